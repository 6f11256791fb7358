//! Reports that the cluster in `--initial-cluster` has not formed: a member is missing, this one is
//! a separate cluster, or an added one has bootstrapped its own. None of these stops the member.

use std::time::Duration;

use cluster::identity::is_separate;
use config::Config;
use health::{Finding, Installation};
use member::Member;
use member::cluster::survey::own_status;
use member::notices::Topic;
use member::overview::{added_as_new, missing_founders, token_differs};
use tokio::time::sleep;

const INTERVAL: Duration = Duration::from_millis(250);
const ADDED_INTERVAL: Duration = Duration::from_secs(2);

/// The number of members that the operator expects from the first start on.
pub(crate) fn configured_members(config: &Config) -> usize {
    // These clusters begin with one member, and grow by themselves.
    if config.bootstrap.auto.is_enabled || config.managed_dir.is_some() {
        return 1;
    }
    config.bootstrap.initial_cluster.len()
}

/// The finding of `quorate status` about a separate cluster, in one line.
pub(crate) fn separate_message(config: &Config, installation: &Installation) -> String {
    let Finding {
        message,
        advice,
        commands,
        ..
    } = Finding::separate_cluster(&config.name, installation);
    format!("{message} {advice} `{}`", commands.join("; "))
}

/// Keeps each notice for as long as its cause lasts.
pub(crate) async fn report(member: &Member, config: &Config) -> ! {
    tokio::select! {
        never = report_formation(member, config) => never,
        never = report_added(member) => never,
    }
}

async fn report_added(member: &Member) -> ! {
    loop {
        match added_as_new(member) {
            Some(url) => {
                let Finding {
                    message, advice, ..
                } = Finding::added_as_new(&url);
                member
                    .notices()
                    .report(Topic::ADDED_AS_NEW, &format!("{message} {advice}"), "");
            }
            None => member.notices().clear(Topic::ADDED_AS_NEW),
        }
        sleep(ADDED_INTERVAL).await;
    }
}

async fn report_formation(member: &Member, config: &Config) -> ! {
    let notices = member.notices();
    while member.state().admitted_at().is_none() {
        let token = token_differs(member).map(|(url, other_url)| {
            let finding = Finding::token_differs(&url, &other_url);
            format!("{} {}", finding.message, finding.advice)
        });
        match token.or_else(|| missing_founders(member)) {
            Some(reason) => notices.report(Topic::FOUNDERS, &reason, ""),
            None => notices.clear(Topic::FOUNDERS),
        }
        sleep(INTERVAL).await;
    }
    notices.clear(Topic::FOUNDERS);

    let is_alone = || {
        let own = own_status(member).process();
        let has_removed = !member.view.load().members().removed.is_empty();
        is_separate(&own, has_removed, configured_members(config))
    };
    // Repeat the notice, because a waiting peer fills the log with cluster ID mismatches.
    let message = separate_message(config, &member.settings().installation);
    while is_alone() {
        notices.report(Topic::SEPARATE, &message, "");
        sleep(INTERVAL).await;
    }
    notices.clear(Topic::SEPARATE);
    std::future::pending().await
}
