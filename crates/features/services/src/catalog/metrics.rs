//! The metrics of DNS, the mirror and registration, in Prometheus's text format.

use std::fmt::Display;

use transport::metrics::{Counter, Lines, Page};

use crate::counters::{Counters, RCODES};
use crate::shared_mirror::SharedMirror;

/// The instances that are counted between two pauses.
const SLICE: usize = 2_000;

/// The number of instances of each health.
async fn count(mirror: &SharedMirror, pause: impl AsyncFn()) -> [(&'static str, u64); 3] {
    let mut health = [("passing", 0), ("failing", 0), ("drained", 0)];
    let names = mirror
        .served()
        .map(|it| Vec::from_iter(it.shared_names().cloned()));
    let mut work = 0;
    for service in names.unwrap_or_default() {
        for entry in mirror
            .served()
            .iter()
            .flat_map(|it| it.entries_of(&service))
        {
            work += 1;
            for (name, count) in &mut health {
                *count += u64::from(*name == entry.instance.health());
            }
        }
        if work >= SLICE {
            work = 0;
            pause().await;
        }
    }
    health
}

/// The page at `/metrics`.
pub(super) async fn page(
    mirror: &SharedMirror,
    counters: &Counters,
    pause: impl AsyncFn(),
) -> String {
    let health = count(mirror, pause).await;
    let (mut unconfirmed, mut skipped) = (0, 0);
    if let Some(directory) = mirror.served() {
        unconfirmed = directory.unconfirmed().len();
        skipped = directory.skipped_keys();
    }
    let syncs = mirror.state().syncs();
    let responses = RCODES
        .into_iter()
        .zip(counters.responses.iter().map(Counter::get));

    let mut page = Page::default();
    gauge(
        &mut page,
        "quorate_services_age_seconds",
        "Seconds since a member with a quorum confirmed the served instances. Up to 5 is normal.",
        mirror.age_ms() as f64 / 1e3,
    );
    gauge(
        &mut page,
        "quorate_services_healthy",
        "1 if the catalog's `/health` returns 200.",
        u64::from(mirror.problem().is_none()),
    );
    page.metric(
        "quorate_agent_problems",
        "gauge",
        "Number of current problems, which `/health` and `quorate status` describe.",
        by_label("kind", mirror.environment.problems.counts()),
    );
    page.metric(
        "quorate_services_instances",
        "gauge",
        "Number of known instances in the whole cluster.",
        by_label("health", health),
    );
    gauge(
        &mut page,
        "quorate_services_unconfirmed_keys",
        "Number of vanished keys that are served until their grace period ends.",
        unconfirmed,
    );
    gauge(
        &mut page,
        "quorate_services_skipped_keys",
        "Number of keys that are not served for lack of memory.",
        skipped,
    );
    page.metric(
        "quorate_services_syncs_total",
        "counter",
        "Total number of times that all keys were loaded, or the watch was resumed.",
        by_label("kind", [("load", syncs.loads), ("resume", syncs.resumes)]),
    );
    page.metric(
        "quorate_agent_probes_total",
        "counter",
        "Total number of connections to instances whose hosts have lost the cluster.",
        by_label(
            "result",
            ["reached", "unreached"]
                .into_iter()
                .zip(mirror.probe_counts()),
        ),
    );
    page.metric(
        "quorate_dns_responses_total",
        "counter",
        "Total number of DNS responses.",
        by_label("rcode", responses),
    );
    page.metric(
        "quorate_agent_checks_total",
        "counter",
        "Total number of health check rounds of this host's instances.",
        by_label(
            "result",
            [
                ("passed", counters.checks_passed.get()),
                ("failed", counters.checks_failed.get()),
            ],
        ),
    );
    page.metric(
        "quorate_agent_renewals_total",
        "counter",
        "Total number of lease renewals. After `lost`, the instances are registered again.",
        by_label(
            "result",
            [
                ("renewed", counters.renewals.get()),
                ("lost", counters.leases_lost.get()),
            ],
        ),
    );
    page.metric("quorate_agent_instances", "gauge", "Number of this host's instances. `pending`: the last write failed, or no renewal has succeeded for a TTL.", by_label("state", [
            ("registered", counters.registered.get()),
            ("pending", counters.unregistered.get()),
        ]));
    page.text().to_owned()
}

fn gauge(page: &mut Page, name: &str, help: &str, value: impl Display) {
    page.metric(name, "gauge", help, |lines| lines.put(&[], value));
}

/// Writes one line for each value of a label.
fn by_label(
    label: &str,
    samples: impl IntoIterator<Item = (&'static str, u64)>,
) -> impl FnOnce(&mut Lines) {
    move |lines| {
        for (text, value) in samples {
            lines.put(&[(label, text)], value);
        }
    }
}
