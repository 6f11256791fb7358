//! Asks other members about their backups, and reports the settings that have no effect.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use backup::{Policy, Retention};
use futures_util::future::join_all;

use crate::Member;
use crate::backups::Backups;
use crate::notices::{Notices, Topic};

const TIMEOUT: Duration = Duration::from_secs(1);
const POLL_EVERY: Duration = Duration::from_secs(2);

async fn ask(member: &Member, id: u64) -> Option<health::Backups> {
    let urls = member.view.load().members().get(id)?.peer_urls().to_vec();
    let report = member
        .peer_client
        .report((id, &urls), member.identity(), TIMEOUT);
    report.await.ok()?.backups?
}

/// See [`backup::Host::other_policies`].
pub(super) async fn policies(member: &Member) -> Vec<Option<Policy>> {
    let voters = member.other_voters();
    let reports = join_all(voters.iter().map(|voter| ask(member, voter.id))).await;
    reports
        .into_iter()
        .map(|report| Some(policy_of(report?.policy?)))
        .collect()
}

fn policy_of(policy: health::BackupPolicy) -> Policy {
    Policy {
        recipients: policy.recipients,
        retention: Retention::from_periods(policy.retention),
        explicit_retention: policy.explicit_retention,
    }
}

/// Follows the leader's upload position, and maintains the notices. Returns only if backups are
/// disabled.
pub async fn monitor(member: Arc<Member>) {
    let Some(backups) = &member.backups else {
        return;
    };
    if let Some(why) = &backups.ignored_setting {
        member.notices().report(
            Topic::BUCKET_SETTING,
            "backups ignore a setting of the bucket",
            why,
        );
    }

    let mut reported = None;
    loop {
        tokio::time::sleep(POLL_EVERY).await;
        follow_leader(&member, backups).await;

        let status = backups.status();
        match status.vanished_before {
            Some(point) => member.notices().report(
                Topic::VANISHED_BACKUPS,
                "the backup directory lacks this cluster's earlier backups. Check that its storage is \
                 mounted. If you have deleted them on purpose, restart this member",
                &format!("nothing before revision {} is there", point.revision),
            ),
            None => member.notices().clear(Topic::VANISHED_BACKUPS),
        }

        let retention = status.retention_override;
        if std::mem::replace(&mut reported, retention) != retention {
            report_retention(member.notices(), retention);
        }
    }
}

async fn follow_leader(member: &Member, backups: &Backups) {
    let raft = member.raft.get();
    if !raft.is_leader
        && backups.with(|uploader, _| uploader.awaits_upload()) == Some(true)
        && let Some(leader) = ask(member, raft.leader).await
        && let Some(position) = leader.position
        && Path::new(&leader.url) == Path::new(&backups.archive.location().to_string())
    {
        backups.with(|uploader, _| uploader.set_position(position));
    }
}

fn report_retention(notices: &Notices, recorded: Option<Retention>) {
    notices.clear(Topic::RETENTION);
    if let Some(Retention {
        log_ms,
        days,
        weeks,
    }) = recorded
    {
        let log = go::show_elapsed(Duration::from_millis(log_ms));
        notices.report(
            Topic::RETENTION,
            "backups keep the longer retention that the repository records, until every voter \
             sets these options",
            &format!(
                "ETCD_BACKUP_KEEP_LOG={log} ETCD_BACKUP_KEEP_DAILY={days} \
                 ETCD_BACKUP_KEEP_WEEKLY={weeks}"
            ),
        );
    }
}
