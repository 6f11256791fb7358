//! Proposes the requests that a member makes by itself. They go through the log like those of
//! clients.
//!
//! The leader expires leases, compacts history and sets the cluster's version. Every member
//! publishes its name and addresses, and raises and ends its alarm NOSPACE. Duties get facts and
//! the time, and return proposals. They never change state directly. A duty of a deposed leader has
//! no effect: its requests are dropped unless they enter its own log at once.

mod compactor;
mod leases;
mod pauses;
mod quota_alarm;
mod v2_clock;

use proto::etcdserverpb::{
    AlarmRequest, AlarmType, CompactionRequest, InternalRaftRequest, LeaseCheckpoint,
    LeaseCheckpointRequest, LeaseRevokeRequest, RequestHeader,
};
use state::quota::Usage;
use state::{Fact, ReadView, membership};

pub use compactor::AutoCompaction;
use compactor::Compactor;
use leases::Leases;
pub use leases::Renewal;
use quota_alarm::QuotaAlarm;
use v2_clock::V2Clock;

use crate::{MemberId, Now};

/// Time after which a duty repeats a request that has had no effect.
const REPEAT_US: u64 = 5_000_000;

/// Settings of a member's duties.
#[derive(Clone, Debug)]
pub struct Config {
    pub member: MemberId,
    /// Name and client URLs that this member publishes.
    pub name: String,
    pub client_urls: Vec<String>,
    /// Version that this member, as leader, gives to a cluster without one, as `X.Y.0`. `None` if
    /// the server decides, which can ask the other members for theirs.
    pub cluster_version: Option<String>,
    /// Election timeout. A new leader extends all leases by it.
    pub election_us: u64,
    pub auto_compaction: AutoCompaction,
    /// Size of the history in bytes above which this member's alarm NOSPACE stays; see
    /// [`Usage::is_healed`]. `None`: an operator must end it, as in etcd.
    pub quota_heals_at_bytes: Option<u64>,
    /// Largest error of the remaining time of a lease in the log, in microseconds. Source: upstream
    /// `defaultLeaseCheckpointInterval`.
    pub lease_checkpoint_us: u64,
}

impl Config {
    /// A member without name and URLs, with etcd's defaults.
    pub fn new(member: MemberId) -> Config {
        Config {
            member,
            name: String::new(),
            client_urls: Vec::new(),
            cluster_version: None,
            election_us: 1_000_000,
            auto_compaction: AutoCompaction::Off,
            quota_heals_at_bytes: None,
            lease_checkpoint_us: 300_000_000,
        }
    }
}

/// Whether a leader writes lease checkpoints, which record remaining times in the log.
///
/// A member of etcd with default settings renews a lease only for the remaining time in the log, so
/// that the lease ends early. So there must be none while such a member may become leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseCheckpoints {
    /// Write them.
    Write,
    /// Write none, and keep those that are there.
    Keep,
    /// Write none, and replace those that are there by the whole TTL.
    Remove,
}

/// A request, and whether only a leader may make it.
#[derive(Debug)]
pub struct Proposal {
    pub request: InternalRaftRequest,
    pub leader_only: bool,
}

/// State of one member's duties.
#[derive(Debug)]
pub struct Duties {
    config: Config,
    is_leader: bool,
    leases: Leases,
    compactor: Compactor,
    v2_clock: V2Clock,
    cluster_version_known: bool,
    published: bool,
    /// This member's proposal for a pending lineage; otherwise empty.
    lineage: String,
    quota_alarm: QuotaAlarm,
    is_quarantined: bool,
    lease_checkpoints: LeaseCheckpoints,
    /// Revision of the auth store while authentication is enabled.
    auth_revision: Option<u64>,
    is_auth_unsettled: bool,
    /// Time of the last requests of [`Duties::introduce`].
    asked_us: Option<u64>,
}

impl Duties {
    /// The duties of a member whose state is empty.
    pub fn new(config: Config) -> Self {
        Duties {
            is_leader: false,
            leases: Leases::new(config.election_us, config.lease_checkpoint_us),
            compactor: Compactor::new(config.auto_compaction),
            v2_clock: V2Clock::default(),
            cluster_version_known: false,
            published: false,
            lineage: String::new(),
            quota_alarm: QuotaAlarm::new(config.member, config.quota_heals_at_bytes),
            is_quarantined: false,
            lease_checkpoints: LeaseCheckpoints::Keep,
            auth_revision: None,
            is_auth_unsettled: false,
            asked_us: None,
            config,
        }
    }

    /// Restarts from a state that was not reached entry by entry: at a start, or after a snapshot
    /// was installed, which never happens to a leader.
    pub fn restore(&mut self, view: &ReadView) {
        assert!(!self.is_leader, "a leader's state follows its own log");
        self.leases = Leases::new(self.config.election_us, self.config.lease_checkpoint_us);
        for (id, lease) in view.leases().all() {
            self.leases.known(id, lease.ttl_s, lease.remaining_s);
        }

        self.auth_known(view.auth().is_enabled(), view.auth().revision());
        self.is_auth_unsettled = view.auth().is_unsettled();
        self.v2_keys_expire(view.v2().expiring() > 0);
        self.quota_alarm.restore(view);
        self.is_quarantined = view.alarms().is_quarantined(self.config.member.0);
        self.cluster_version_known = view.cluster_version().version.is_some();
        let config = &self.config;
        self.published = view.members().get(config.member.0).is_some_and(|member| {
            member.name == config.name && member.client_urls == config.client_urls
        });
    }

    /// Adds `change` to the request that publishes this member.
    pub(crate) fn propose_lineage(&mut self, change: &state::lineage::Change) {
        self.lineage = change.encode();
    }

    fn auth_known(&mut self, enabled: bool, revision: u64) {
        self.auth_revision = enabled.then_some(revision);
    }

    /// Notes whether any v2 key has a TTL.
    pub fn v2_keys_expire(&mut self, some_do: bool) {
        self.v2_clock.is_needed = some_do;
    }

    /// Sets whether the log may get entries of the v2 API. Without them, no v2 key expires.
    pub fn allow_v2_entries(&mut self, are_allowed: bool) {
        self.v2_clock.is_stopped = !are_allowed;
    }

    /// Notes the size of the history.
    pub fn files_resized(&mut self, usage: Usage) {
        self.quota_alarm.resized(usage);
    }

    /// Sets whether a quorum has disk space. `None`: this member does not know.
    pub fn set_quorum_room(&mut self, has_room: Option<bool>) {
        self.quota_alarm.quorum_has_room = has_room;
    }

    /// Sets whether this member writes, keeps or removes lease checkpoints while it leads.
    pub fn set_lease_checkpoints(&mut self, wanted: LeaseCheckpoints) {
        self.lease_checkpoints = wanted;
    }

    /// Whether this member must not serve clients, because its data differs from that of a majority.
    pub fn is_quarantined(&self) -> bool {
        self.is_quarantined
    }

    /// Notes that the process has not run for this time, which may extend leases.
    pub fn paused(&mut self, pause_us: u64) {
        self.leases.paused(pause_us);
    }

    /// Notes an applied change.
    pub fn observe(&mut self, now: Now, fact: &Fact) {
        self.quota_alarm.observe(fact);
        match fact {
            Fact::LeaseGranted { id, ttl_s } => self.leases.granted(now, *id, *ttl_s),
            Fact::LeaseRevoked { id } => self.leases.revoked(*id),
            Fact::LeaseCheckpointed { id, remaining_s } => {
                self.leases.checkpointed(now, *id, *remaining_s)
            }
            Fact::ClusterVersionSet(_) => self.cluster_version_known = true,
            Fact::MemberAttributesSet(member) if member.id == self.config.member.0 => {
                self.published = member.name == self.config.name
                    && member.client_urls == self.config.client_urls;
            }
            Fact::AuthChanged { enabled, revision } => self.auth_known(*enabled, *revision),
            Fact::AuthSettled => self.is_auth_unsettled = false,
            Fact::Quarantine { member, is_on } if *member == self.config.member.0 => {
                self.is_quarantined = *is_on;
            }
            _ => {}
        }
    }

    /// Notes that this member became leader, or no longer leads.
    pub fn leadership(&mut self, now: Now, is_leader: bool) {
        assert_ne!(
            self.is_leader, is_leader,
            "the clocks of leases start once in a leadership"
        );
        self.is_leader = is_leader;
        if is_leader {
            self.leases.promote(now);
        } else {
            self.leases.demote();
        }
        self.asked_us = None;
    }

    /// Returns the proposals that are due. `revision` is the newest applied one.
    pub fn tick(&mut self, now: Now, revision: i64) -> Vec<Proposal> {
        let mut due = Vec::new();
        let may_repeat = self
            .asked_us
            .is_none_or(|asked| now.monotonic_us >= asked + REPEAT_US);
        if may_repeat {
            self.introduce(now, &mut due);
        }

        if let Some((action, member)) = self.quota_alarm.tick(now, self.is_leader) {
            due.push(Proposal {
                request: InternalRaftRequest {
                    alarm: Some(AlarmRequest {
                        action: action as i32,
                        member_id: member,
                        alarm: AlarmType::Nospace as i32,
                    }),
                    ..Default::default()
                },
                leader_only: member != self.config.member.0,
            });
        }

        if self.is_leader {
            due.extend(self.lease_checkpoint(now));
            due.extend(self.v2_clock.tick(now).map(|request| Proposal {
                request,
                leader_only: true,
            }));
        }

        let compaction = self.compactor.tick(now, revision, self.is_leader);
        due.extend(compaction.map(|revision| Proposal {
            request: InternalRaftRequest {
                compaction: Some(CompactionRequest {
                    revision,
                    physical: false,
                }),
                ..Default::default()
            },
            leader_only: true,
        }));
        due
    }

    /// Time at which [`Duties::revokes`] has something to do.
    pub fn next_expiry_us(&self) -> Option<u64> {
        self.leases.next_us()
    }

    /// Proposals to revoke the leases whose time is up.
    pub fn revokes(&mut self, now: Now) -> Vec<Proposal> {
        let expired = self.leases.expired(now).into_iter();
        let revoke = |id| Proposal {
            request: InternalRaftRequest {
                header: Some(self.header()),
                lease_revoke: Some(LeaseRevokeRequest { id }),
                ..Default::default()
            },
            leader_only: true,
        };
        expired.map(revoke).collect()
    }

    fn lease_checkpoint(&mut self, now: Now) -> Option<Proposal> {
        let due = match self.lease_checkpoints {
            LeaseCheckpoints::Write => self.leases.checkpoints(now),
            LeaseCheckpoints::Keep => return None,
            LeaseCheckpoints::Remove => self.leases.shortened(),
        };
        let due = due.into_iter();
        let checkpoints: Vec<_> = due
            .map(|(id, remaining_ttl)| LeaseCheckpoint { id, remaining_ttl })
            .collect();
        (!checkpoints.is_empty()).then(|| Proposal {
            request: InternalRaftRequest {
                lease_checkpoint: Some(LeaseCheckpointRequest { checkpoints }),
                ..Default::default()
            },
            leader_only: true,
        })
    }

    /// Renews the lease.
    pub fn lease_renew(&mut self, now: Now, id: i64) -> Renewal {
        self.leases.renew(now, id)
    }

    /// Granted TTL in seconds, unless the lease is being revoked.
    pub fn lease_ttl_s(&self, id: i64) -> Option<i64> {
        self.leases.ttl_s(id)
    }

    /// Notes that the log entry at `index`, which this leader has written, revokes the lease.
    pub fn revoke_logged(&mut self, id: i64, index: u64) {
        self.leases.revoke_logged(id, index);
    }

    /// Notes that all log entries up to `index` are applied.
    pub fn applied(&mut self, index: u64) {
        self.leases.applied(index);
    }

    /// Whether the lease exists, and no log entry that this leader has not applied revokes it.
    pub fn is_certain(&self, id: i64) -> bool {
        self.leases.is_certain(id)
    }

    /// Granted and remaining seconds.
    pub fn lease_time(&self, now: Now, id: i64) -> Option<(i64, i64)> {
        self.leases.time(now, id)
    }

    /// Publishes this member, and settles the auth revision. As leader also sets the version of a
    /// cluster that has none.
    fn introduce(&mut self, now: Now, due: &mut Vec<Proposal>) {
        if self.is_auth_unsettled {
            due.push(Proposal {
                request: state::auth::settlement(),
                leader_only: false,
            });
            self.asked_us = Some(now.monotonic_us);
        }

        if !self.published {
            due.push(Proposal {
                request: InternalRaftRequest {
                    history: self.lineage.clone(),
                    ..membership::publish(
                        self.config.member.0,
                        &self.config.name,
                        &self.config.client_urls,
                    )
                },
                leader_only: false,
            });
            self.asked_us = Some(now.monotonic_us);
        }

        if self.is_leader
            && !self.cluster_version_known
            && let Some(version) = &self.config.cluster_version
        {
            due.push(Proposal {
                request: membership::set_version(version),
                leader_only: true,
            });
            self.asked_us = Some(now.monotonic_us);
        }
    }

    /// The header of a lease revocation. It names root if authentication is enabled, because only
    /// root may delete some keys, and members check permissions when they apply the entry.
    /// Source: upstream `auth.WithRoot`.
    fn header(&self) -> RequestHeader {
        let auth_revision = self.auth_revision.unwrap_or(0);
        let username = match self.auth_revision {
            Some(_) => state::auth::ROOT.to_owned(),
            None => String::new(),
        };
        RequestHeader {
            username,
            auth_revision,
            ..Default::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(monotonic_us: u64) -> Now {
        Now::at(monotonic_us)
    }

    /// Those of a member that has published itself.
    fn duties(auto_compaction: AutoCompaction) -> Duties {
        let mut duties = Duties::new(Config {
            member: MemberId(1),
            name: String::new(),
            client_urls: Vec::new(),
            cluster_version: None,
            election_us: 0,
            auto_compaction,
            ..Config::new(MemberId(1))
        });
        duties.published = true;
        duties
    }

    #[test]
    fn leaders_that_change_often_compact_all_the_same() {
        const MINUTE_US: u64 = 60_000_000;
        let retention_us = 60 * MINUTE_US;
        let mut duties = duties(AutoCompaction::Periodic { retention_us });
        let mut compacted = Vec::new();
        for minute in 0..200 {
            let now = at(minute * MINUTE_US);
            if minute % 20 == 0 {
                duties.leadership(now, minute % 40 == 0);
            }
            for proposal in duties.tick(now, minute as i64) {
                let compaction = proposal.request.compaction.expect("nothing else is due");
                compacted.push((minute, compaction.revision));
            }
        }
        assert_eq!(compacted, [(80, 18), (160, 96)]);
    }

    #[test]
    fn a_pause_of_the_leader_postpones_an_expiry_by_its_length() {
        let mut duties = duties(AutoCompaction::Off);
        duties.leadership(at(0), true);
        for id in [5, 6] {
            duties.observe(at(0), &Fact::LeaseGranted { id, ttl_s: 10 });
        }

        duties.paused(15_000_000);
        assert!(duties.revokes(at(18_000_000)).is_empty());
        assert_eq!(duties.lease_time(at(18_000_000), 5), Some((10, 7)));
        assert_eq!(duties.lease_renew(at(18_000_000), 6), Renewal::Done(10));
        for due_us in [25_000_000, 28_000_000] {
            assert_eq!(duties.next_expiry_us(), Some(due_us));
            assert_eq!(duties.revokes(at(due_us)).len(), 1);
            duties.observe(at(due_us), &Fact::LeaseRevoked { id: 5 });
        }
    }

    #[test]
    fn leases_are_revoked_as_root_while_permissions_are_checked() {
        let mut duties = duties(AutoCompaction::Off);
        let mut revoked_as = |id: i64, from: u64, enabled: bool| {
            let granted = Fact::LeaseGranted { id, ttl_s: 1 };
            let changed = Fact::AuthChanged {
                enabled,
                revision: 7,
            };
            duties.leadership(at(from), true);
            duties.observe(at(from), &granted);
            duties.observe(at(from), &changed);
            let due = duties.revokes(at(from + 2_000_000));
            let [Proposal { request, .. }] = &due[..] else {
                panic!("{due:?}")
            };
            assert_eq!(request.lease_revoke, Some(LeaseRevokeRequest { id }));
            duties.observe(at(from), &Fact::LeaseRevoked { id });
            duties.leadership(at(from + 2_000_000), false);
            let header = request.header.clone().expect("a header");
            (header.username, header.auth_revision)
        };
        assert_eq!(revoked_as(5, 1_000_000, true), ("root".to_owned(), 7));
        assert_eq!(revoked_as(6, 9_000_000, false), (String::new(), 0));
    }
}
