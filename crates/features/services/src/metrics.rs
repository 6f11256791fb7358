//! The metrics of DNS, the mirror and registration, in Prometheus's text format.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::mirror::Mirror;

/// The DNS response codes that have their own counter, by their number. All others count as the last.
const RCODES: [&str; 7] = [
    "NOERROR", "FORMERR", "SERVFAIL", "NXDOMAIN", "NOTIMP", "REFUSED", "other",
];

/// A counter or a gauge.
#[derive(Debug, Default)]
pub(crate) struct Number(AtomicU64);

impl Number {
    pub(crate) fn increment(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn set(&self, value: usize) {
        self.0.store(value as u64, Ordering::Relaxed);
    }

    fn get(&self) -> f64 {
        self.0.load(Ordering::Relaxed) as f64
    }
}

/// The numbers that the threads of an agent share.
#[derive(Debug, Default)]
pub struct Counters {
    responses: [Number; RCODES.len()],
    pub(crate) checks_passed: Number,
    pub(crate) checks_failed: Number,
    pub(crate) renewals: Number,
    pub(crate) leases_lost: Number,
    pub(crate) registered: Number,
    pub(crate) unregistered: Number,
}

impl Counters {
    pub(crate) fn count_dns(&self, response: &[u8]) {
        if let Some(flags) = response.get(3) {
            self.responses[usize::from(flags & 0xf).min(RCODES.len() - 1)].increment();
        }
    }
}

/// The page at `/metrics`.
pub(crate) fn page(mirror: &Mirror, counters: &Counters) -> String {
    let mut health = [("passing", 0.0), ("failing", 0.0), ("drained", 0.0)];
    let (mut unconfirmed, mut skipped) = (0, 0);
    if let Some(directory) = mirror.served() {
        for entry in (directory.services()).flat_map(|(_, service)| service.entries()) {
            for (name, count) in &mut health {
                *count += f64::from(*name == entry.instance.health());
            }
        }
        unconfirmed = directory.unconfirmed_count();
        skipped = directory.overflow;
    }
    let responses = RCODES
        .into_iter()
        .zip(counters.responses.iter().map(Number::get));

    let mut page = Page::default();
    page.one(
        "quorate_services_age_seconds",
        "Seconds since a member with a quorum confirmed the served instances. Up to 5 is normal.",
        mirror.age_ms() as f64 / 1e3,
    );
    page.one(
        "quorate_services_healthy",
        "1 if the catalog's `/health` returns 200.",
        f64::from(mirror.problem().is_none()),
    );
    page.several(
        "quorate_services_instances",
        "Number of known instances in the whole cluster.",
        "health",
        health,
    );
    page.one(
        "quorate_services_unconfirmed_keys",
        "Number of vanished keys that are served until their grace period ends.",
        unconfirmed as f64,
    );
    page.one(
        "quorate_services_skipped_keys",
        "Number of keys that are not served for lack of memory.",
        skipped as f64,
    );
    page.several(
        "quorate_services_syncs_total",
        "Total number of times that all keys were loaded, or the watch was resumed.",
        "kind",
        [
            ("load", mirror.loads.get() as f64),
            ("resume", mirror.resumes.get() as f64),
        ],
    );
    page.several(
        "quorate_dns_responses_total",
        "Total number of DNS responses.",
        "rcode",
        responses,
    );
    page.several(
        "quorate_agent_checks_total",
        "Total number of health check rounds of this host's instances.",
        "result",
        [
            ("passed", counters.checks_passed.get()),
            ("failed", counters.checks_failed.get()),
        ],
    );
    page.several(
        "quorate_agent_renewals_total",
        "Total number of lease renewals. After `lost`, the instances are registered again.",
        "result",
        [
            ("renewed", counters.renewals.get()),
            ("lost", counters.leases_lost.get()),
        ],
    );
    page.several(
        "quorate_agent_instances",
        "Number of this host's instances. `pending`: the last write failed, or no renewal has succeeded for a TTL.",
        "state",
        [
            ("registered", counters.registered.get()),
            ("pending", counters.unregistered.get()),
        ],
    );
    page.0
}

#[derive(Default)]
struct Page(String);

impl Page {
    fn describe(&mut self, name: &str, help: &str) {
        let is_counter = name.ends_with("_total");
        let kind = if is_counter { "counter" } else { "gauge" };
        self.0 += &format!("# HELP {name} {help}\n# TYPE {name} {kind}\n");
    }

    fn one(&mut self, name: &str, help: &str, value: f64) {
        self.describe(name, help);
        self.0 += &format!("{name} {value}\n");
    }

    fn several(
        &mut self,
        name: &str,
        help: &str,
        label: &str,
        samples: impl IntoIterator<Item = (&'static str, f64)>,
    ) {
        self.describe(name, help);
        for (text, value) in samples {
            self.0 += &format!("{name}{{{label}=\"{text}\"}} {value}\n");
        }
    }
}
