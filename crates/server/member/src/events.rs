//! Logs events of the cluster: changes of leader, members and version.
//!
//! The lines are those of etcd and its raft, word for word, because operators search for them.
//! Every member writes each one once. Source: upstream
//! `server/etcdserver/api/membership/cluster.go`; raft `node.go` and `raft.go`.

use std::sync::atomic::Ordering;
use std::time::Duration;

use cluster::state::Reason;
use logging::{Level, LogRecord};
use metrics::Metrics;
use prost::Message;
use proto::etcdserverpb::{AlarmType, InternalRaftRequest};
use proto::raftpb::Entry;
use replica::{DiskHealth, DiskReport, DiskState, Pressure};
use replica::{Status, Ticket};
use state::membership::id_to_hex;
use state::version::Version;
use state::{Fact, ReadView};

use crate::Member;
use crate::notices::Topic;

/// Logs changes of this member's role in raft, and of the leader. Call it before `now` is stored in
/// [`Member::raft`].
pub(crate) fn log_role_change(member: &Member, now: &Status) {
    let me = member.member_id;
    let before = member.raft.get();

    // A term has at most one leader. So a leader that becomes a follower in the same term has
    // stepped down by itself.
    let has_given_up = before.is_leader && !now.is_leader && before.term == now.term;
    if has_given_up && !member.view.load().members().removed.contains(&me) {
        tracing::warn!("{me:x} stepped down to follower since quorum is not active");
    }

    for line in role_lines(me, &before, now) {
        tracing::info!("{line}");
    }
}

fn role_lines(me: u64, before: &Status, now: &Status) -> Vec<String> {
    let mut lines = Vec::new();
    let term = now.term;
    if now.is_leader && (!before.is_leader || before.term != term) {
        lines.push(format!("{me:x} became leader at term {term}"));
    } else if before.is_leader && !now.is_leader {
        lines.push(format!("{me:x} became follower at term {term}"));
    }
    if now.is_candidate && !before.is_candidate {
        let term = before.term;
        lines.push(format!("{me:x} is starting a new election at term {term}"));
    }

    let from = before.leader;
    let to = now.leader;
    match (from, to) {
        _ if from == to => {}
        (0, _) => lines.push(format!(
            "raft.node: {me:x} elected leader {to:x} at term {term}"
        )),
        (_, 0) => lines.push(format!(
            "raft.node: {me:x} lost leader {from:x} at term {term}"
        )),
        _ => lines.push(format!(
            "raft.node: {me:x} changed leader from {from:x} to {to:x} at term {term}"
        )),
    }
    lines
}

/// Logs the cluster changes in an applied batch, and counts its leases. `before` is the view before
/// the batch.
pub(crate) fn log_applied(member: &Member, before: &ReadView, facts: &[Fact]) {
    let mut version = before.cluster_version().version;
    let note = |text: &str| {
        LogRecord::new(Level::Info, text)
            .with("cluster-id", id_to_hex(member.cluster_id))
            .with("local-member-id", id_to_hex(member.member_id))
    };

    for fact in facts {
        count_lease(&member.metrics, fact);
        let note = match fact {
            Fact::MemberAdded(added) => note("added member")
                .with("added-peer-id", id_to_hex(added.id))
                .with("added-peer-peer-urls", added.peer_urls())
                .with("added-peer-is-learner", added.is_learner),
            Fact::MemberRemoved { id } => {
                // A member added by the same batch is not in the view yet.
                let removed = before.members().get(*id).cloned().unwrap_or_default();
                note("removed member")
                    .with("removed-remote-peer-id", id_to_hex(*id))
                    .with("removed-remote-peer-urls", removed.peer_urls())
                    .with("removed-remote-peer-is-learner", removed.is_learner)
            }
            Fact::MemberUpdated(updated) => note("updated member")
                .with("updated-remote-peer-id", id_to_hex(updated.id))
                .with("updated-remote-peer-urls", updated.peer_urls())
                .with("updated-remote-peer-is-learner", updated.is_learner),
            Fact::MemberPromoted(promoted) => {
                note("promote member").with("promoted-member-id", id_to_hex(promoted.id))
            }
            Fact::WitnessSet(Some(witness)) => note("added witness")
                .with("witness-id", id_to_hex(witness.id))
                .with("url", witness.url.clone()),
            Fact::WitnessSet(None) => note("removed witness"),
            Fact::ClusterVersionSet(now) => match version.replace(*now) {
                None => {
                    note("set initial cluster version").with("cluster-version", release_line(*now))
                }
                // The leader's duties and its monitor may both set the version of a new cluster.
                Some(version) if version == *now => continue,
                Some(version) => note("updated cluster version")
                    .with("from", release_line(version))
                    .with("to", release_line(*now)),
            },
            Fact::DowngradeSet(None) => {
                // A new member also applies old entries, even those of completed downgrades. Ignore
                // them while it has not published its name.
                let is_started = before
                    .members()
                    .get(member.member_id)
                    .is_some_and(|own| own.is_started());
                if is_started && before.cluster_version().downgrade_target.is_some() {
                    member.downgrade_cancelled.store(true, Ordering::Relaxed);
                }
                continue;
            }
            Fact::AlarmRaised { member: id, kind } => alarm_raised(member, *id, *kind),
            Fact::AlarmCleared { member: id, kind } => note("alarm disarmed")
                .with("alarm", alarm_name(*kind))
                .with("from", id_to_hex(*id)),
            Fact::Quarantine { member: id, is_on } => quarantined(member, *id, *is_on),
            _ => continue,
        };
        logging::note(&note);
    }
}

/// Every member counts the grants and revocations that it applies, including expirations. Source:
/// upstream `server/lease/lessor.go`.
fn count_lease(metrics: &Metrics, fact: &Fact) {
    match fact {
        Fact::LeaseGranted { ttl_s, .. } => {
            metrics.leases_granted.inc();
            let ttl_s = u64::try_from(*ttl_s).unwrap_or(0);
            metrics.lease_ttls.observe(Duration::from_secs(ttl_s));
        }
        Fact::LeaseRevoked { .. } => metrics.leases_revoked.inc(),
        _ => {}
    }
}

fn alarm_name(kind: i32) -> &'static str {
    AlarmType::try_from(kind).map_or("UNKNOWN", |kind| kind.as_str_name())
}

fn alarm_raised(member: &Member, id: u64, kind: i32) -> LogRecord {
    let to_do = match AlarmType::try_from(kind) {
        Ok(AlarmType::Nospace) if id == state::quota::DISK_ALARM_ID => {
            "no quorum has enough disk space, and all members reject new data; free disk space, or \
             delete keys and compact old revisions. `quorate status` shows how much is needed"
        }
        Ok(AlarmType::Nospace) if member.settings().nospace_heals => {
            "its data has reached --quota-backend-bytes, and all members reject new data; delete \
             keys and compact old revisions, then the alarm clears automatically"
        }
        Ok(AlarmType::Nospace) => {
            "its data has reached --quota-backend-bytes, and all members reject new data; delete keys and compact old revisions, then run \
             `etcdctl alarm disarm`"
        }
        Ok(AlarmType::Corrupt) => {
            "the members' data differs, and all members reject writes; see `etcdctl endpoint hashkv --cluster`"
        }
        _ => "unknown alarm type",
    };

    LogRecord::new(Level::Warn, "alarm raised")
        .with("alarm", alarm_name(kind))
        .with("from", id_to_hex(id))
        .with("hint", to_do)
}

fn quarantined(member: &Member, id: u64, is_on: bool) -> LogRecord {
    let note = if !is_on {
        LogRecord::new(Level::Info, "the member is serving clients again")
    } else if id == member.member_id {
        let text = "this member's data differs from the majority; it no longer serves clients";
        LogRecord::new(Level::Error, text)
    } else {
        let text = "a member's data differs from the majority; it no longer serves clients";
        LogRecord::new(Level::Error, text)
    };

    let note = note.with("member-id", id_to_hex(id));
    if is_on {
        note.with("hint", member.explain_for(id, &Reason::Quarantined.into()))
    } else {
        note
    }
}

/// Writes a debug line for each expired lease whose revocation is in `entries`, which are about to
/// be applied. Only the leader that proposed the revocation writes it: no call waits for such a
/// proposal.
pub(crate) fn log_expiring(member: &Member, entries: &[(Entry, Option<Ticket>)]) {
    if !tracing::enabled!(tracing::Level::DEBUG) || !member.raft.get().is_leader {
        return;
    }

    for (entry, _) in entries.iter().filter(|(_, ticket)| ticket.is_none()) {
        let data = entry.data.clone().unwrap_or_default();
        let Ok(request) = InternalRaftRequest::decode(data) else {
            continue;
        };

        // The upper 16 bits are the id of the proposing member, see `replica::ids`.
        let proposer = request.header.map_or(0, |header| header.id >> 48);
        if let Some(revoke) = request.lease_revoke
            && proposer == member.member_id & 0xffff
        {
            let view = member.view.load();
            let lease = view.leases().get(revoke.id);
            tracing::debug!(
                "lease-id" = format!("{:016x}", revoke.id),
                ttl = lease.map(|lease| lease.ttl_s),
                keys = view.leases().keys(revoke.id).len(),
                reason = "not kept alive within its TTL",
                "lease expired"
            );
        }
    }
}

fn release_line(version: Version) -> String {
    format!("{}.{}", version.major, version.minor)
}

/// Reports a change of the disk's health. Call it before the status is published.
pub(crate) fn log_disk_change(member: &Member, health: DiskHealth) {
    let before = member.raft.disk();
    if health == before {
        return;
    }

    member.notices().clear(Topic::SLOW_DISK);
    if member.raft.rejects_writes() && matches!(health, DiskHealth::Healthy | DiskHealth::Slow) {
        tracing::info!("the disk has caught up: serving clients again");
    }

    match health {
        DiskHealth::Healthy => {}
        DiskHealth::Slow => member.notices().report(
            Topic::SLOW_DISK,
            "the disk is much slower than those of the other members, which delays this \
             member's clients. Check its load, or replace it",
            "",
        ),
        DiskHealth::ReadOnly => tracing::warn!(
            "a disk is stalled or full: sending writes to the other members. Check the disk"
        ),
        DiskHealth::Stalled => tracing::warn!(
            "the disk completes no writes while other members commit: sending clients to them \
             until it has caught up. Check the disk"
        ),
    }
}

/// Publishes the report, and names a disk that has become stalled or full.
pub(crate) fn report_disks(member: &Member, report: DiskReport) {
    let before = member.raft.disks();
    member.raft.set_disks(report);

    if report.blocking == DiskState::Full && before.blocking != DiskState::Full {
        tracing::error!("the disk is full: writes wait for free space; reads continue");
    }
    if report.states.wal == DiskState::Stalled && before.states.wal != DiskState::Stalled {
        tracing::warn!("the disk of the WAL is stalled: it completes no writes. Check the disk");
    }

    report_space(member);

    let message = match report.states.data {
        DiskState::Working => return member.notices().clear(Topic::DATA_DISK),
        DiskState::Stalled => {
            "the disk of the data directory is stalled. This member accepts writes only \
             while they fit into its memory. Check the disk"
        }
        DiskState::Full => {
            "the disk of the data directory is full. This member accepts writes only \
             while they fit into its memory. Free up space"
        }
    };
    member.notices().report(Topic::DATA_DISK, message, "");
}

/// Call it every second too: a notice takes a new text only after a while.
pub(crate) fn report_space(member: &Member) {
    let report = member.raft.disks();
    if report.pressure < Pressure::Lacking {
        return member.notices().clear(Topic::DISK_SPACE);
    }

    let mib = report.needed_bytes.div_ceil(1 << 20);
    let remedy = if mib == 0 && report.states.data == DiskState::Full {
        "The file system has refused the last checkpoint, which the member retries".to_owned()
    } else if mib == 0 {
        "The member is removing compacted key history".to_owned()
    } else if member.raft.is_withdrawn() {
        format!(
            "It needs {mib} MiB more to catch up: free or add disk space, or replace the member"
        )
    } else {
        format!("It needs {mib} MiB more: free or add disk space, or delete keys and compact")
    };
    let message = format!(
        "the disk of the data directory has no room for new data beside its reserve for deletions. {remedy}"
    );
    member.notices().report(Topic::DISK_SPACE, &message, "");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leases_are_counted_when_they_are_applied() {
        let metrics = Metrics::default();
        count_lease(&metrics, &Fact::LeaseGranted { id: 7, ttl_s: 60 });
        count_lease(&metrics, &Fact::LeaseRevoked { id: 7 });
        let counts = (metrics.leases_granted.get(), metrics.leases_revoked.get());
        assert_eq!(counts, (1, 1));
    }

    #[test]
    fn who_leads_is_told_in_the_words_of_etcds_raft() {
        let mut before = Status::default();
        let mut reported = Vec::new();
        // Term, leader, whether this member (0xa) leads, whether it is a candidate.
        for (term, leader, is_leader, is_candidate) in [
            (1, 0, false, true),
            (2, 0, false, true),
            (2, 10, true, false),
            (2, 10, true, false),
            (3, 11, false, false),
            (4, 12, false, false),
            (4, 0, false, true),
            (5, 10, true, false),
            (5, 0, false, false),
        ] {
            let now = Status {
                term,
                leader,
                is_leader,
                is_candidate,
                ..Status::default()
            };
            reported.extend(role_lines(10, &before, &now));
            before = now;
        }
        let expected = [
            "a is starting a new election at term 0",
            "a became leader at term 2",
            "raft.node: a elected leader a at term 2",
            "a became follower at term 3",
            "raft.node: a changed leader from a to b at term 3",
            "raft.node: a changed leader from b to c at term 4",
            "a is starting a new election at term 4",
            "raft.node: a lost leader c at term 4",
            "a became leader at term 5",
            "raft.node: a elected leader a at term 5",
            "a became follower at term 5",
            "raft.node: a lost leader a at term 5",
        ];
        assert_eq!(reported, expected);
    }
}
