//! Keeps the quota of a learner or a joining member from blocking the cluster's writes.
//!
//! A member may raise NOSPACE only once it votes, has caught up, and has had room for the data. If the
//! data exceeds its quota before that, it stops instead.

use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cluster::Voters;
use proto::etcdserverpb::AlarmType;
use state::membership::Member as ClusterMember;
use state::quota::healed_bytes;
use storage::datadir::marker_files::MarkerFile;
use storage::disk::OsDisk;
use storage::human;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::survey;
use crate::Member;
use crate::notices::Topic;

const POLL: Duration = Duration::from_millis(100);
/// Polling interval in long-lived states: a read replica, or a voter that cannot stop.
const SLOW_POLL: Duration = Duration::from_secs(1);

/// Decides whether the member may raise NOSPACE from the start. Call it before the member applies
/// entries. `members` are those of its log.
pub fn at_start(member: &Member, members: &[ClusterMember]) {
    let is_established = members
        .iter()
        .any(|own| own.id == member.member_id && own.is_started() && !own.is_learner);
    let may_raise = is_established && !has_marker(&member.settings().member_dir);
    member.may_raise_nospace.store(may_raise, Ordering::Relaxed);
}

/// Whether the data exceeds this member's quota, although the voters have room for it.
pub(super) fn is_too_small(member: &Member) -> bool {
    let view = member.view.load();
    // With equal quotas, a read replica may reach its own just before the voters do.
    let bytes = if member.is_read_replica() {
        healed_bytes(view.counted_bytes())
    } else {
        view.counted_bytes()
    };
    member
        .limits
        .quota_bytes
        .is_some_and(|quota| bytes >= quota)
        && !view.alarms().is_on(AlarmType::Nospace)
}

/// Returns only if the member must stop, with the message for the operator.
pub async fn watch(member: &Member) -> String {
    let member_dir = &member.settings().member_dir;
    let mut is_marked = has_marker(member_dir);
    let mut is_defragmented = false;
    while !member.may_raise_nospace() {
        sleep(if member.is_read_replica() {
            SLOW_POLL
        } else {
            POLL
        })
        .await;

        // A member that has applied its own client URLs has caught up.
        let own = member.view.load().members().get(member.member_id).cloned();
        let Some(own) = own.filter(|own| !own.client_urls.is_empty()) else {
            continue;
        };

        // The quota of the only voter is the cluster's.
        let is_accepted = member.is_below_quota(0) || member.is_sole_voter();
        let needs_marker = !is_accepted;
        if is_marked != needs_marker {
            is_marked = needs_marker;
            set_marker(member_dir, is_marked).await;
        }
        if is_accepted {
            member
                .may_raise_nospace
                .store(!own.is_learner, Ordering::Relaxed);
        }

        if is_accepted || !is_too_small(member) {
            is_defragmented = false;
        } else if !is_defragmented {
            // The log may have a compaction whose space is not free yet.
            is_defragmented = member.ask(replica::Request::ReadBarrier).await.is_ok()
                && member.defragment().await.is_ok();
        } else if own.is_learner || is_dispensable(member).await {
            return advice(member);
        } else {
            member.notices().report(
                Topic::QUOTA,
                "running above the quota, because the quorum needs this member",
                &advice(member),
            );
            sleep(SLOW_POLL).await;
        }
    }
    std::future::pending().await
}

/// Whether the other voters have a quorum while this one is down.
async fn is_dispensable(member: &Member) -> bool {
    let others = member.other_voters();
    let survey = survey::of(member, &others).await;
    let voters = Voters::of(&others, |other| {
        survey.can_acknowledge(member.cluster_id, other)
    });
    voters.with_member(false).has_quorum()
}

fn advice(member: &Member) -> String {
    format!(
        "the cluster's data ({}) exceeds this member's quota ({}). Restart it with the \
         --quota-backend-bytes of the other members, or run `etcdctl member remove {:x}`",
        human::size(member.view.load().counted_bytes()),
        human::size(member.settings().quota_shown),
        member.member_id
    )
}

/// Without the marker, a restart would turn a new voter into an established one.
fn has_marker(member_dir: &Path) -> bool {
    MarkerFile::OverQuota
        .read(&OsDisk, member_dir)
        .is_ok_and(|text| text.is_some())
}

async fn set_marker(member_dir: &Path, is_wanted: bool) {
    let dir = member_dir.to_owned();
    let update = move || {
        if is_wanted {
            MarkerFile::OverQuota.write(&OsDisk, &dir, "1\n")
        } else {
            MarkerFile::OverQuota.remove(&OsDisk, &dir)
        }
    };
    if let Ok(Err(error)) = spawn_blocking(update).await {
        tracing::warn!(%error, "cannot record whether the data fits the quota");
    }
}
