//! Compares the data that has no revisions: v2 keys, users, leases and members. Also settles the
//! index of the v2 store.
//!
//! The member that compares writes a mark into the log, and asks all others for their digest at that
//! entry ([`state::digest`]). [`replica::digests`] draws the conclusions. Members of etcd have no
//! digests, so nothing is compared while one belongs to the cluster.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use config::{Checks, InitialCheck};
use proto::etcdserverpb::{InternalRaftRequest, V2RenumberRequest};
use replica::corruption::ANY_MEMBER;
use replica::digests::{self, Part};
use replica::{MemberId, Reply};
use state::digest::{self, Digest};
use state::membership::id_to_hex;

use super::corruption::{OWN_CHECK_PAUSE, OWN_CHECKS_MAX, blame, show};
use crate::Member;

/// Interval at which the leader looks whether the v2 index can be settled.
const SETTLE_INTERVAL: Duration = Duration::from_millis(250);

/// Compares at the times of the other checks, for as long as the member runs.
pub(crate) async fn run(member: &Member, checks: &Checks) {
    let has_warned = &AtomicBool::new(false);
    let own = async {
        if checks.initial_corrupt == InitialCheck::Off {
            return;
        }
        for _ in 0..OWN_CHECKS_MAX {
            tokio::time::sleep(OWN_CHECK_PAUSE).await;
            if compare(member, has_warned).await.is_some() {
                return;
            }
        }
    };
    let leaders = async {
        let Some(period) = checks.corrupt.into_iter().chain(checks.compact_hash).min() else {
            return;
        };
        let mut compared = None;
        loop {
            tokio::time::sleep(period).await;
            // An idle cluster writes nothing.
            let is_new = compared != Some(member.view.load().applied().0);
            if member.raft.get().is_leader && is_new {
                compared = compare(member, has_warned).await;
            }
        }
    };
    tokio::join!(own, leaders, settle(member), member.marks.hash_for_ever());
}

/// Settles the v2 index when the last member without a v2 store has left, so that reads agree on it.
/// A write does not wait for this: it carries the same request.
async fn settle(member: &Member) {
    loop {
        tokio::time::sleep(SETTLE_INTERVAL).await;
        if member.raft.get().is_leader
            && let Some(request) = member.v2_settlement()
        {
            renumber(member, request).await;
        }
    }
}

/// Compares all members. Returns the mark, unless the comparison must be repeated. `has_warned`:
/// different passwords are logged once.
async fn compare(member: &Member, has_warned: &AtomicBool) -> Option<u64> {
    let can_compare = member.links.are_all_quorate() == Some(true)
        && member.may_renumber_v2()
        && !member.peers().is_empty()
        && member.raft.has_leader()
        && !member.raft.is_quarantined()
        && !member.view.load().v2().is_unsettled()
        && !member.view.load().auth().is_unsettled();
    if !can_compare {
        return None;
    }
    let Ok(Reply::Applied(applied)) = member.propose(digest::mark()).await else {
        return None;
    };
    let (me, mark) = (MemberId(member.member_id), applied.index);
    let timeout = member.settings().request_timeout;
    let own = tokio::time::timeout(timeout, member.marks.digest(mark));
    let (own, others) = tokio::join!(own, ask_others(member, mark));
    let found = digests::compare(mark, (me, own.ok()??), &others);
    let is_leader = member.raft.get().is_leader;
    for (part, members) in &found.different {
        let (data, ids) = (part.name(), show(members));
        if *part == Part::Passwords {
            if has_warned.swap(true, Ordering::Relaxed) {
                continue;
            }
            tracing::warn!(
                "peer-ids" = ids,
                "members have different hashes of a password. Members of etcd up to 3.4 leave that \
                 behind; `etcdctl user passwd` for each user ends it"
            );
            continue;
        }
        tracing::error!(
            data,
            index = mark,
            "peer-ids" = ids,
            "quorum-exist" = members[..] != [ANY_MEMBER],
            "members have different data"
        );
        for different in members.iter().filter(|id| is_leader || **id == me) {
            blame(member, *different).await;
        }
    }
    if let Some(request) = found.renumbering {
        renumber(member, request).await;
        return None;
    }
    if found.is_complete && found.different.is_empty() {
        let text = "compared v2 keys, users, leases and members on whole cluster";
        tracing::info!(index = mark, "{text}");
    }
    found.is_complete.then_some(mark)
}

async fn renumber(member: &Member, request: V2RenumberRequest) {
    let request = InternalRaftRequest {
        v2_renumber: Some(request),
        ..digest::carrier()
    };
    match member.propose(request).await {
        Ok(_) => tracing::info!(
            index = member.view.load().v2().index(),
            "all members count the index of the v2 API from the same number"
        ),
        Err(why) => tracing::warn!(error = why.text, "the v2 index could not be settled"),
    }
}

/// Digests of the other members that are in service. `None`: the member has not answered.
async fn ask_others(member: &Member, mark: u64) -> Vec<(MemberId, Option<Digest>)> {
    let view = member.view.load_full();
    let others = view.members().members.values();
    let others = others
        .filter(|other| other.id != member.member_id && !view.alarms().is_quarantined(other.id));
    let asked = others.map(async |other| {
        let (urls, timeout) = (other.peer_urls(), member.settings().request_timeout);
        let digest = member
            .peer_client
            .digest(urls, member.cluster_id, mark, timeout);
        let digest = digest.await.inspect_err(|why| {
            let peer = id_to_hex(other.id);
            tracing::warn!("remote-peer-id" = peer, error = %why, "failed digest request");
        });
        (MemberId(other.id), digest.ok())
    });
    futures_util::future::join_all(asked).await
}
