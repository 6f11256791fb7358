//! Compares all data of all members, and so finds the [`Verdict`] on this one. Also
//! settles the index of the v2 store.
//!
//! The member that compares writes a mark into the log, and asks all others for their digest at that
//! entry ([`state::digest`]). [`replica::digests`] draws the conclusions. Members of etcd have no
//! digests, so nothing is compared while one belongs to the cluster.
//!
//! A member compares after its start, when the last member of etcd has left, before it copies its
//! data, and periodically while it leads.

use std::sync::Arc;
use std::time::Duration;

use backoff::Backoff;
use cluster::state::{Cause, Reason};
use config::{Checks, InitialCheck};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use http::StatusCode;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{AlarmRequest, AlarmType, InternalRaftRequest, V2RenumberRequest};
use replica::corruption::ANY_MEMBER;
use replica::digests::{self, Agreement, Findings, Part, Participant};
use replica::{MemberId, Reply};
use state::digest::{self, Digest};
use state::membership::id_to_hex;
use tokio::time::{Instant, sleep, timeout};

use super::corruption::{blame, show};
use crate::notices::Topic;
use crate::peer::client::RequestError;
use crate::verdict::CopyRefusal;
use crate::{Member, Verdict, reads};

/// Interval at which the leader checks whether the v2 index can be settled.
const SETTLE_INTERVAL: Duration = Duration::from_millis(250);
/// Interval at which a member checks whether a comparison is due.
const POLL: Duration = Duration::from_secs(1);
/// Pauses after inconclusive comparisons.
const RETRY: Backoff = Backoff::new(POLL, Duration::from_secs(60));
/// Without `--corrupt-check-time`, the leader pauses for this multiple of its digest's duration.
const REST_FACTOR: u32 = 200;
/// Longest time for which clients wait for the first comparison, unless members disagree.
const FIRST_TIMEOUT: Duration = Duration::from_secs(5);

/// Waits for the first comparison of a member that has restarted, so that it serves no data that
/// the others could have refuted.
pub async fn before_serving(member: &Member) {
    // The leader may be known before this member has connected to it.
    let connected = async {
        while member
            .peers()
            .iter()
            .all(|id| member.connected_for(*id).is_none())
        {
            sleep(Duration::from_millis(2)).await;
        }
    };
    if !member.raft.leads_alone()
        && matches!(member.verdict(), Verdict::Unknown | Verdict::Disputed)
    {
        let _ = timeout(POLL, connected).await;
    }
    let _ = timeout(FIRST_TIMEOUT, member.verify()).await;

    // Clients are refused based on the replica's status, which lags behind the view.
    let is_refusing = || {
        let view = member.view.load();
        member.raft.is_quarantined() || view.alarms().is_on(AlarmType::Corrupt)
    };
    let is_doubtful = || match member.verdict() {
        Verdict::Differs => !is_refusing(),
        verdict => verdict == Verdict::Disputed,
    };

    if member.verdict() == Verdict::Disputed {
        tracing::error!("not serving clients: {}", CopyRefusal::Disputed);
    }
    if member.view.load().alarms().is_quarantined(member.member_id) {
        let facts = "this member is quarantined and serves no clients";
        tracing::error!(
            "{}",
            member.explain(&Cause::new(Reason::Quarantined, facts))
        );
    }

    while is_doubtful() {
        sleep(Duration::from_millis(20)).await;
    }
    member.refresh_state();
}

/// Compares whenever it is due or requested, for as long as the member runs.
pub(crate) async fn run(member: &Arc<Member>, checks: &Checks) {
    tokio::join!(
        schedule(member, checks),
        settle(member),
        member.marks.hash_for_ever()
    );
}

async fn schedule(member: &Arc<Member>, checks: &Checks) {
    let period = checks.corrupt.into_iter().chain(checks.compact_hash).min();
    let mut comparer = Comparer {
        member,
        has_warned: false,
        digest_took: Duration::ZERO,
    };

    // The time of the next attempt, while this member has no conclusive comparison of its own.
    let mut owed = (checks.initial_corrupt != InitialCheck::Off).then(|| Instant::now() + POLL);
    let mut retry = RETRY;
    let mut last = Instant::now();
    // The mark of the last comparison, if that was complete and conclusive.
    let mut compared = None;

    // The operator vouches for this member's data.
    if checks.initial_corrupt == InitialCheck::Off {
        member.forget_verdict();
    }
    loop {
        // A sole voter, or a cluster with an etcd member, cannot end a dispute by comparing. A
        // comparison follows when the last etcd member has left.
        if member.verdicts.is_disputed() && (member.is_sole_voter() || has_etcd(member)) {
            member.forget_verdict();
        }

        let poll = period.map_or(POLL, |period| period.min(POLL));
        let is_requested = timeout(poll, member.verdicts.requested()).await.is_ok();
        if has_etcd(member) && period.is_some() {
            owed = Some(Instant::now());
        }

        let rest = match checks.corrupt {
            Some(_) => Duration::ZERO,
            None => comparer.digest_took * REST_FACTOR,
        };
        let is_periodic = period.is_some_and(|period| last.elapsed() >= period.max(rest))
            && member.raft.get().is_leader
            // An idle cluster writes nothing.
            && compared != Some(member.view.load().applied().0);
        let is_owed = owed.is_some_and(|due| due <= Instant::now());
        if !(is_requested || is_periodic || is_owed) {
            continue;
        }

        member.verdicts.begin();
        if !can_compare(member) {
            member.conclude(Agreement::Unknown, 0);
            continue;
        }
        let is_keys_only = is_unsettled(member);
        let found = comparer.compare(is_keys_only).await;
        last = Instant::now();

        let is_settled =
            |found: &Findings| found.is_complete && found.renumbering.is_none() && !is_keys_only;
        compared = (found.as_ref())
            .filter(|(found, _)| is_settled(found) && found.agreement != Agreement::Unknown)
            .map(|(_, mark)| *mark);

        // Schedule the next attempt, if one is needed.
        match found {
            Some((found, _)) if found.agreement == Agreement::Agrees && !is_keys_only => {
                owed = found.renumbering.map(|_| last);
                retry = RETRY;
            }
            // An alarm now holds the verdict, so no retry is needed.
            Some(_) if member.verdicts.last().is_none() && member.verdict() == Verdict::Differs => {
                owed = None;
            }
            _ if owed.is_some() || member.verdicts.last().is_some() => {
                // Clients may be waiting for the end of a dispute.
                if member.verdicts.is_disputed() {
                    retry = RETRY;
                }
                owed = Some(last + retry.pause());
            }
            _ => {}
        }
    }
}

fn has_etcd(member: &Member) -> bool {
    let mut peers = member.peers().into_iter();
    peers.any(|id| member.runs_quorate(id) == Some(false))
}

fn can_compare(member: &Member) -> bool {
    let view = member.view.load();
    !has_etcd(member)
        && view.members().members.len() > 1
        && member.raft.has_leader()
        && !view.alarms().is_quarantined(member.member_id)
}

/// Whether members may differ in v2 indexes or the auth revision, as they do after a migration.
fn is_unsettled(member: &Member) -> bool {
    let view = member.view.load();
    !member.may_renumber_v2() || view.v2().is_unsettled() || view.auth().is_unsettled()
}

/// Settles the v2 index when the last member without a v2 store has left, so that reads agree on it.
/// A write does not wait for this: it carries the same request.
async fn settle(member: &Member) {
    loop {
        let interval = if is_unsettled(member) {
            SETTLE_INTERVAL
        } else {
            2 * POLL
        };
        tokio::time::sleep(interval).await;
        if member.raft.get().is_leader
            && let Some(request) = member.v2_settlement()
        {
            renumber(member, request).await;
        }
    }
}

struct Comparer<'a> {
    member: &'a Arc<Member>,
    /// Whether different password hashes have been reported, which happens only once.
    has_warned: bool,
    digest_took: Duration,
}

impl Comparer<'_> {
    /// Compares all members, acts on the findings, and concludes the verdict. Also returns the mark.
    async fn compare(&mut self, is_keys_only: bool) -> Option<(Findings, u64)> {
        let member = self.member;
        let Some((found, mark)) = self.collect(is_keys_only).await else {
            member.conclude(Agreement::Unknown, 0);
            return None;
        };

        let passwords_match = found
            .different
            .iter()
            .all(|(part, _)| *part != Part::Passwords);
        if !is_keys_only && passwords_match {
            self.has_warned = false;
            member.notices().clear(Topic::PASSWORDS);
        }

        let mut is_alarmed = true;
        for (part, members) in &found.different {
            let data = part.name();
            let ids = show(members);
            if *part == Part::Passwords {
                if !std::mem::replace(&mut self.has_warned, true) {
                    member.notices().report(
                        Topic::PASSWORDS,
                        "members have different password hashes, as left by etcd 3.4 and older; \
                         run `etcdctl user passwd` for each user to fix this",
                        &format!("members {ids}"),
                    );
                }
                continue;
            }
            tracing::error!(
                data,
                index = mark,
                "peer-ids" = ids,
                "quorum-exist" = members[..] != [ANY_MEMBER],
                "members have different data"
            );
            for different in members {
                is_alarmed &= blame(member, *different).await;
            }
        }

        if found.agreement == Agreement::Disputed && !member.verdicts.is_disputed() {
            tracing::error!(index = mark, "{}", CopyRefusal::Disputed);
        }
        // From here on the alarm holds the verdict, so that `alarm disarm` ends it.
        match found.agreement {
            Agreement::Differs if is_alarmed => member.forget_verdict(),
            agreement => member.conclude(agreement, mark),
        }

        if let Some(request) = found.renumbering {
            renumber(member, request).await;
        } else if found.is_complete && found.agreement == Agreement::Agrees {
            if found.different.is_empty() && !is_keys_only {
                let text = "compared v2 keys, users, leases and members on whole cluster";
                tracing::info!(index = mark, keys = "same", "{text}");
            }
            disarm_removed(member).await;
        }
        Some((found, mark))
    }

    /// Gathers the digests at a new mark. The verdict does not wait for the slowest member.
    async fn collect(&mut self, is_keys_only: bool) -> Option<(Findings, u64)> {
        let member = self.member;
        let comparable = |digest: Digest| {
            if is_keys_only {
                Digest {
                    keys: digest.keys,
                    ..Digest::default()
                }
            } else {
                digest
            }
        };

        let Ok(Reply::Applied(applied)) = member.propose(digest::mark()).await else {
            return None;
        };
        let mark = applied.index;
        let limit = member.settings().request_timeout;

        let view = member.view.load_full();
        let own = view.members().get(member.member_id)?;
        let others = view.members().members.values();
        let others = others.filter(|m| m.id != own.id && !view.alarms().is_quarantined(m.id));
        let participant = |one: &state::membership::Member| Participant {
            id: MemberId(one.id),
            is_learner: one.is_learner,
            digest: None,
        };
        let mut all = vec![participant(own)];
        all.extend(others.clone().map(participant));

        // Ask only connected members: the port of a starting one would keep the request waiting.
        let asked = (1..).zip(others);
        let asked = asked.filter(|(_, other)| member.connected_for(other.id).is_some());
        let asked = asked.map(async |(at, other)| (at, ask(member, other, mark).await));
        let mut asked: FuturesUnordered<_> = asked.collect();

        let begun = Instant::now();
        let own = timeout(limit, reads::digest_at(member, mark));
        let own = async { (own.await.ok().flatten(), begun.elapsed()) };
        let ((own, took), mut next) = tokio::join!(own, asked.next());
        all[0].digest = Some(comparable(own?));
        self.digest_took = took;

        while let Some((at, digest)) = next {
            all[at].digest = digest.map(comparable);
            if digests::compare(mark, &all).agreement != Agreement::Agrees {
                next = asked.next().await;
                continue;
            }

            // The verdict is known. Wait for the remaining members only until another comparison is
            // requested, and leave that request for `schedule`.
            member.conclude(Agreement::Agrees, mark);
            next = tokio::select! {
                biased;
                next = asked.next() => next,
                () = member.verdicts.requested() => {
                    member.verdicts.request();
                    None
                }
            };
        }
        Some((digests::compare(mark, &all), mark))
    }
}

async fn ask(member: &Member, other: &state::membership::Member, mark: u64) -> Option<Digest> {
    let urls = other.peer_urls();
    let limit = member.settings().request_timeout;
    let digest = (member.peer_client).digest(urls, member.identity(), mark, limit);
    let digest = digest.await.inspect_err(|why| {
        let peer = id_to_hex(other.id);
        if is_expected(why, member.cluster_id) {
            tracing::debug!("remote-peer-id" = peer, error = %why, "the peer has no digest yet");
        } else {
            tracing::warn!("remote-peer-id" = peer, error = %why, "failed digest request");
        }
    });

    // Only Quorate has digests. The peer may not have connected to this member yet, and `blame`
    // would then stop the whole cluster instead of quarantining it.
    digest
        .inspect(|_| member.links.set_is_quorate(other.id, true))
        .ok()
}

/// Whether the peer is starting, has not yet applied this member's addition, or runs etcd.
fn is_expected(why: &RequestError, cluster_id: u64) -> bool {
    why.is_starting(cluster_id)
        || why.is_unknown_sender()
        || why.refused_with(StatusCode::NOT_FOUND).is_some()
}

/// Disarms the CORRUPT alarms of removed members. Call it when the remaining members agree.
async fn disarm_removed(member: &Member) {
    let view = member.view.load_full();
    for alarm in view.alarms().get(AlarmType::Corrupt as i32) {
        if view.members().removed.contains(&alarm.member_id) {
            let request = InternalRaftRequest {
                alarm: Some(AlarmRequest {
                    action: AlarmAction::Deactivate as i32,
                    member_id: alarm.member_id,
                    alarm: alarm.alarm,
                }),
                ..Default::default()
            };
            // After a failure, the next comparison tries again.
            let _ = member.propose(request).await;
        }
    }
}

async fn renumber(member: &Member, request: V2RenumberRequest) {
    let request = InternalRaftRequest {
        v2_renumber: Some(request),
        ..digest::carrier()
    };
    match member.propose(request).await {
        Ok(_) => tracing::info!(
            index = member.view.load().v2().index(),
            "synchronized the v2 index across all members"
        ),
        Err(why) => tracing::warn!(error = why.text, "failed to synchronize the v2 index"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::client::{UNKNOWN_SENDER, starting};

    #[test]
    fn a_peer_that_catches_up_or_runs_etcd_causes_no_warning() {
        let warns = |status, text: &str| {
            let text = text.to_owned();
            !is_expected(&RequestError::Refused { status, text }, 7)
        };
        assert!(!warns(StatusCode::FORBIDDEN, UNKNOWN_SENDER));
        assert!(!warns(StatusCode::NOT_FOUND, "404 page not found"));
        assert!(!warns(StatusCode::SERVICE_UNAVAILABLE, &starting(7)));

        assert!(warns(StatusCode::FORBIDDEN, "a failed proof"));
        assert!(warns(StatusCode::SERVICE_UNAVAILABLE, &starting(8)));
    }
}
