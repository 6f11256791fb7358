//! Removes the members whose pods are beyond the StatefulSet's replica count, one at a time.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use proto::error::RpcError;
use replica::{MemberId, Request};
use state::membership::{Member as ClusterMember, id_to_hex};
use tokio::time::{sleep, timeout};

use super::{RETRY, WaitLog};
use crate::Member;
use crate::cluster::changes;
use crate::peer::client::auto::Probe;
use crate::roster::{Roster, StatefulSet};

/// Longest time for which a surplus pod delays its shutdown.
const LINGER: Duration = Duration::from_secs(60);

/// A member as the leader sees it.
#[derive(Clone, Copy, Debug)]
pub struct Observed {
    pub id: u64,
    pub is_voter: bool,
    /// It responds, follows a leader, and its data is not known to be corrupt.
    pub is_healthy: bool,
    pub is_surplus: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Done,
    Remove(u64),
    TransferLeadership(u64),
    /// The remaining members would have no quorum.
    Blocked,
}

/// Chooses the leader's next step. Unhealthy members go first, so no step lowers the share of
/// healthy voters below that of the first or the final membership.
pub fn next_step(members: &[Observed], leader: u64) -> Step {
    let surplus = members.iter().filter(|member| member.is_surplus);
    let Some(next) = surplus
        .clone()
        .min_by_key(|member| (member.is_voter, member.is_healthy))
    else {
        return Step::Done;
    };
    let remaining = members
        .iter()
        .filter(|member| member.is_voter && !member.is_surplus);
    let healthy: Vec<_> = remaining
        .clone()
        .filter(|member| member.is_healthy)
        .collect();
    if !next.is_voter {
        Step::Remove(next.id)
    } else if 2 * healthy.len() <= remaining.count() {
        Step::Blocked
    } else if surplus.clone().any(|member| member.id == leader) {
        Step::TransferLeadership(healthy[0].id)
    } else {
        Step::Remove(next.id)
    }
}

pub(super) async fn run(member: &Arc<Member>, roster: &Roster) {
    let Some(set) = &roster.statefulset else {
        return;
    };
    let (mut leaders, mut log) = (member.raft.leaders(), WaitLog::default());
    loop {
        leaders.borrow_and_update();
        let mut pause = member.settings().waits.scale_check;
        if member.raft.get().is_leader {
            let message = "cannot scale the cluster";
            match reconcile(member, roster, set).await {
                Ok(Step::Done) => {}
                Ok(Step::Blocked) => log.report(
                    message,
                    "the remaining pods would have no quorum; repair them, or restore the \
                     replica count",
                ),
                Ok(_) => pause = RETRY,
                Err(why) => log.report(message, &why),
            }
        } else {
            set.forget_replicas();
        }
        let _ = timeout(pause, leaders.changed()).await;
    }
}

/// Takes one step, and returns it.
async fn reconcile(
    member: &Arc<Member>,
    roster: &Roster,
    set: &StatefulSet,
) -> Result<Step, String> {
    let replicas = set.refresh().await?;
    let is_surplus = |other: &ClusterMember| {
        set.ordinal(other.peer_urls())
            .is_some_and(|ordinal| is_surplus(ordinal, replicas))
    };
    if !member
        .view
        .load()
        .members()
        .members
        .values()
        .any(is_surplus)
    {
        return Ok(Step::Done);
    }
    let text = |why: &RpcError| why.text.to_owned();
    let _changing = roster.changing.lock().await;
    member.ask(Request::ReadBarrier).await.map_err(text)?;
    let members = member.view.load().members().list();
    let health = join_all(members.iter().map(|other| is_healthy(member, other))).await;
    let observed = members
        .iter()
        .zip(health)
        .map(|(other, is_healthy)| Observed {
            id: other.id,
            is_voter: !other.is_learner,
            is_healthy,
            is_surplus: is_surplus(other),
        });
    let step = next_step(&observed.collect::<Vec<_>>(), member.member_id);
    match step {
        // A former leader would forward the change, and its view may be outdated.
        _ if !member.raft.get().is_leader => return Ok(Step::Done),
        Step::Remove(id) => {
            changes::remove_unchecked(member, id).await.map_err(text)?;
            tracing::info!(
                "member-id" = id_to_hex(id),
                replicas,
                "removed a surplus member"
            );
        }
        Step::TransferLeadership(id) => {
            let target = MemberId(id);
            member
                .ask(Request::MoveLeader { target })
                .await
                .map_err(text)?;
        }
        Step::Done | Step::Blocked => {}
    }
    Ok(step)
}

fn is_surplus(ordinal: usize, replicas: usize) -> bool {
    replicas > 0 && ordinal >= replicas
}

async fn is_healthy(member: &Member, other: &ClusterMember) -> bool {
    if other.id == member.member_id {
        return !member.raft.is_quarantined();
    }
    for url in other.peer_urls() {
        if let Probe::Member { cluster, .. } = member.peer_client.probe(url, 0).await {
            // etcd sends no report.
            let follows = (cluster.log)
                .is_none_or(|log| log.member_id == other.id && log.has_leader && !log.is_corrupt);
            return follows && cluster.id == member.cluster_id;
        }
    }
    false
}

/// Delays the shutdown of a surplus pod, whose vote the removals may need. The caller stops waiting
/// when the member is removed.
pub async fn linger(member: &Member) {
    let roster = member.settings().roster.as_ref();
    let Some(set) = roster.and_then(|roster| roster.statefulset.as_ref()) else {
        return;
    };
    let must_stay = |replicas| is_surplus(set.own_ordinal, replicas);
    if set.own_ordinal == 0 || !replicas_at_shutdown(set).await.is_some_and(must_stay) {
        return;
    }
    tracing::info!("the StatefulSet was scaled down; running until this member is removed");
    let until_reverted = async {
        while set.refresh().await.map_or(true, must_stay) {
            sleep(member.settings().waits.scale_check).await;
        }
    };
    if timeout(LINGER, until_reverted).await.is_err() {
        tracing::warn!(
            "stopping without having been removed; if the cluster has no quorum now, restore \
             the replica count"
        );
    }
}

/// Retries, because a surplus pod that stops early may take the quorum with it.
async fn replicas_at_shutdown(set: &StatefulSet) -> Option<usize> {
    for pause in [Duration::ZERO, RETRY, 10 * RETRY] {
        sleep(pause).await;
        if let Ok(replicas) = set.refresh().await {
            return Some(replicas);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn has_quorum(members: &[Observed]) -> bool {
        let voters = members.iter().filter(|member| member.is_voter);
        2 * voters.clone().filter(|member| member.is_healthy).count() > voters.count()
    }

    #[test]
    fn every_scale_down_of_six_members_keeps_the_quorum_and_finishes_if_it_can() {
        for bits in 0..1_u32 << 18 {
            let member = |id: u64| {
                let [is_voter, is_healthy, is_surplus] =
                    [0, 1, 2].map(|bit| bits >> (3 * id + bit) & 1 == 1);
                Observed {
                    id,
                    is_voter,
                    is_healthy,
                    is_surplus,
                }
            };
            let (mut members, mut leader): (Vec<_>, _) = ((0..6).map(member).collect(), 0);
            if !(members[0].is_voter && members[0].is_healthy && has_quorum(&members)) {
                continue;
            }
            let mut wanted = members.clone();
            wanted.retain(|member| !member.is_surplus);
            for _ in 0..7 {
                match next_step(&members, leader) {
                    Step::Remove(id) => {
                        assert!(id != leader && member(id).is_surplus);
                        assert!(has_quorum(&wanted) || !member(id).is_voter);
                        members.retain(|member| member.id != id);
                    }
                    Step::TransferLeadership(id) => leader = id,
                    Step::Done | Step::Blocked => break,
                }
                assert!(
                    has_quorum(&members) && member(leader).is_healthy,
                    "{bits:o}"
                );
            }
            assert_eq!(
                members.len() == wanted.len(),
                has_quorum(&wanted),
                "{bits:o}"
            );
        }
    }
}
