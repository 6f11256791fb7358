//! Sets the cluster's version: the leader asks all members for theirs, and raises it to the lowest.
//!
//! A raised cluster never accepts an older member again. So while a member can't be asked, the
//! version stays. A downgrade that the operator has announced lowers it by one minor version.
//! Source: upstream `server/etcdserver/version/monitor.go`, `server/etcdserver/server.go`
//! (`monitorClusterVersions`, `monitorDowngrade`).

use std::sync::Arc;

use futures_util::future::join;
use proto::etcdserverpb::InternalRaftRequest;
use proto::membershippb::DowngradeInfoSetRequest;
use state::membership::{self, id_to_hex};
use state::version::Version;

use crate::Member;

/// First version of a cluster, if not all of its members can be asked. Source:
/// upstream `MinClusterVersion`.
const UNDECIDED: Version = Version::new(3, 0, 0);

/// Maintains the cluster's version, and reports peers that are too old. Never returns.
pub async fn run(member: Arc<Member>) {
    join(maintain(&member), super::old_peers::monitor(&member)).await;
}

/// Checks the versions and the lineage ID, periodically and when the leader changes.
async fn maintain(member: &Arc<Member>) {
    let mut leaders = member.raft.leaders();
    let mut adoption = super::lineage::Adoption::default();
    loop {
        leaders.borrow_and_update();
        if member.raft.get().is_leader {
            look(member).await;
        }
        adoption.attempt(member).await;
        let _ =
            tokio::time::timeout(member.settings().waits.version_check, leaders.changed()).await;
    }
}

async fn look(member: &Arc<Member>) {
    let reported = versions(member).await;
    let view = member.view.load_full();
    let agreed = view.cluster_version();
    let target = agreed.downgrade_target.as_deref().and_then(Version::parse);

    if let Some(version) = decide(agreed.version, target, lowest(&reported)) {
        let from = agreed
            .version
            .map_or("".to_owned(), |version| version.to_string());
        tracing::info!("cluster-version" = %version, from, "setting the cluster version");
        propose(member, membership::set_version(&version.to_string())).await;
    } else if let Some(target) = target
        && is_downgraded(&reported, target)
    {
        tracing::info!("cluster-version" = %target, "the cluster has been downgraded");
        let request = InternalRaftRequest {
            downgrade_info_set: Some(DowngradeInfoSetRequest::default()),
            ..Default::default()
        };
        propose(member, request).await;
    }
}

/// Version of each member; `None` for one that can't be asked.
async fn versions(member: &Arc<Member>) -> Vec<Option<Version>> {
    let others = member.view.load().members().list();
    let mut reported = vec![Some(member.version_for_peers())];
    for other in others.iter().filter(|other| other.id != member.member_id) {
        let timeout = member.settings().request_timeout;
        match member.peer_client.version(other.peer_urls(), timeout).await {
            Ok(versions) => reported.push(Version::parse(&versions.server)),
            Err(why) => {
                let id = id_to_hex(other.id);
                tracing::warn!("remote-member-id" = id, error = %why, "failed to get version");
                reported.push(None);
            }
        }
    }
    reported
}

/// The lowest minor version; `None` if one is unknown.
fn lowest(reported: &[Option<Version>]) -> Option<Version> {
    let known: Option<Vec<Version>> = reported.iter().copied().collect();
    known?.into_iter().map(Version::minor_only).min()
}

/// The next version of the cluster; `None` if it stays as it is.
fn decide(
    agreed: Option<Version>,
    target: Option<Version>,
    lowest: Option<Version>,
) -> Option<Version> {
    let Some(agreed) = agreed else {
        return Some(lowest.unwrap_or(UNDECIDED));
    };
    let lowest = lowest?;
    match target {
        Some(target) => {
            let target = target.minor_only();
            let is_one_below = |from: Version| {
                (from.major, from.minor.checked_sub(1)) == (target.major, Some(target.minor))
            };
            // Some members may run the older version already.
            (is_one_below(agreed) && (is_one_below(lowest) || lowest == target)).then_some(target)
        }
        None => (agreed.major == lowest.major && agreed < lowest).then_some(lowest),
    }
}

fn is_downgraded(reported: &[Option<Version>], target: Version) -> bool {
    reported
        .iter()
        .all(|version| version.is_some_and(|v| v.minor_only() == target.minor_only()))
}

/// Proposes a decision. If that fails, the next check decides again.
async fn propose(member: &Member, request: InternalRaftRequest) {
    if let Err(why) = member.propose(request).await {
        tracing::warn!(error = why.text, "failed to set the cluster version");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn version(minor: u32) -> Version {
        Version::new(3, minor, 0)
    }

    #[test]
    fn a_cluster_rises_to_the_lowest_of_all_and_only_when_all_are_known() {
        let reported = [Some(Version::new(3, 7, 1)), Some(Version::new(3, 5, 30))];
        assert_eq!(lowest(&reported), Some(version(5)));
        assert_eq!(lowest(&[Some(version(7)), None]), None);
        for (agreed, lowest, expected) in [
            (None, None, Some(UNDECIDED)),
            (None, Some(version(5)), Some(version(5))),
            (Some(UNDECIDED), Some(version(7)), Some(version(7))),
            (Some(version(5)), Some(version(5)), None),
            (Some(version(5)), Some(version(7)), Some(version(7))),
            (Some(version(7)), Some(version(5)), None),
            (Some(version(5)), None, None),
        ] {
            assert_eq!(
                decide(agreed, None, lowest),
                expected,
                "{agreed:?} {lowest:?}"
            );
        }
    }

    #[test]
    fn an_announced_downgrade_goes_one_down_and_no_further() {
        let target = Some(version(6));
        let down = |agreed, lowest| decide(Some(version(agreed)), target, Some(version(lowest)));
        assert_eq!(down(7, 7), target);
        assert_eq!(down(6, 7), None);
        assert_eq!(down(7, 5), None);
        assert_eq!(
            decide(Some(version(7)), Some(version(5)), Some(version(7))),
            None
        );
        assert!(is_downgraded(&[Some(Version::new(3, 6, 2))], version(6)));
        assert!(!is_downgraded(&[Some(version(6)), None], version(6)));
    }
}
