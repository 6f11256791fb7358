//! The final, fault-free phase of a run. Within a time limit, the cluster must recover, all members
//! must converge, and every watcher must catch up.

use proto::etcdserverpb as pb;
use state::quota;

use super::World;
use super::edge::range_response;
use super::machine::{Life, Machine};
use crate::checker::model::Model;

/// Time within which the cluster must recover. It covers a paused member and the longest election.
const RECOVER_US: u64 = 40_000_000;
/// Successful calls per client after which the cluster counts as recovered.
const SUCCESSES: u64 = 4;
/// Time within which all defragmentations must then end, while clients go on.
const DEFRAGMENT_US: u64 = 20_000_000;
/// Time within which the cluster must come to rest after the last call, or at least deliver more
/// events to watchers that are behind.
const SETTLE_US: u64 = 300_000_000;
/// How many times it may only come nearer. With the slowest hubs, many watchers that are far behind
/// need up to ten minutes.
const SETTLE_ROUNDS: usize = 5;
/// Interval between two checks of a condition.
const LOOK_US: u64 = 200_000;
/// While the leader's disk is full, clients typically pause at most this long, and this many calls
/// of a thousand concern leases. A quiet world makes too few calls to tell a stall from idleness.
const BUSY_THINK_US: u64 = 100_000;
const BUSY_LEASES: u64 = 300;

impl World {
    pub(super) fn liveness_phase(&mut self) {
        self.note(0, "all faults end", 0, 0);
        self.heal_all();
        self.check_witness_liveness();
        if !self.plan.disk_bytes.is_empty() {
            self.check_deleting_restores_writes();
        }
        if self.failure.is_some() || self.is_over {
            return;
        }
        for member in 0..self.machines.len() {
            if self.machines[member].life.is_some() {
                self.defragment_twice(member);
            }
        }
        let wanted = self.workload.successes + SUCCESSES * self.plan.clients as u64;
        let recovered = self.run_while(RECOVER_US, |world| world.workload.successes < wanted);
        if self.is_over {
            return;
        }
        if self.failure.is_none() && !recovered {
            return self.fail_liveness(format!("no recovery: {}", self.standings()));
        }
        self.run_while(RECOVER_US, World::is_v2_unsettled);
        let ended = self.run_while(DEFRAGMENT_US, |world| world.defragmenting().is_some());
        if self.failure.is_none()
            && !ended
            && let Some(member) = self.defragmenting()
        {
            return self
                .fail_liveness(format!("a defragmentation of member {member} does not end"));
        }
        if self.plan.leader_stays_full {
            let member = self.choose_member();
            self.check_stall(member);
            self.work_while_leader_is_full();
        }
        if self.failure.is_some() || self.is_over {
            return;
        }
        self.workload.is_over = true;
        let settled = self.settles();
        if self.is_over {
            return;
        }
        if self.failure.is_none() && !settled {
            return self.fail_liveness(format!(
                "the cluster does not come to rest: {}",
                self.standings()
            ));
        }
        self.run_while(SETTLE_US, |world| {
            world.corruption().is_some() || !world.is_settled()
        });
        if let Some(corruption) = self.corruption().filter(|_| !self.is_over) {
            return self.fail_liveness(format!("damage is not repaired: {corruption}"));
        }
        if self.failure.is_none()
            && !self.is_over
            && let Err(why) = self.compare()
        {
            self.fail(why);
        }
        self.watchers_must_be_done();
    }

    fn corruption(&self) -> Option<storage::fault::Fault> {
        let mut members = self.members().filter(|machine| !machine.is_lost);
        members.find_map(|machine| self.corruption_in_store(machine.id as usize - 1))
    }

    /// Waits until the cluster is at rest. False if it stops before.
    fn settles(&mut self) -> bool {
        for _ in 0..SETTLE_ROUNDS {
            let before = self.delivered_events();
            if self.run_while(SETTLE_US, |world| !world.is_settled()) {
                return true;
            }
            if self.is_over || self.failure.is_some() || self.delivered_events() == before {
                return false;
            }
        }
        false
    }

    /// Number of events that the hubs have sent.
    fn delivered_events(&self) -> u64 {
        let lives = self
            .machines
            .iter()
            .filter_map(|machine| machine.life.as_ref());
        lives.map(|life| life.hub.stats().events).sum()
    }

    /// Checks that writes and leases go on while the leader's disk stays full and all others have
    /// room.
    fn work_while_leader_is_full(&mut self) {
        let Some(leader) = self.leader() else { return };
        self.plan.think_us = self.plan.think_us.min(BUSY_THINK_US);
        self.plan.leases = self.plan.leases.max(BUSY_LEASES);
        self.leave_room(leader, 0);
        // The log uses up its reserved space first.
        self.run_while(RECOVER_US, |world| {
            let life = world.machines[leader].life.as_ref();
            life.is_some_and(|life| !life.log.is_held())
        });
        let clients = self.plan.clients as u64;
        let (writes, renewals) = (self.workload.writes, self.workload.renewals);
        let goes_on = self.run_while(RECOVER_US, |world| {
            world.workload.writes < writes + SUCCESSES * clients
                || world.workload.renewals < renewals + clients
        });
        if self.failure.is_none() && !self.is_over && !goes_on {
            let (writes, renewals) = (
                self.workload.writes - writes,
                self.workload.renewals - renewals,
            );
            return self.fail_liveness(format!(
                "only {writes} writes and {renewals} renewals of leases while member {}, the leader, had no room: {}",
                leader + 1,
                self.standings()
            ));
        }
        self.make_room(leader);
    }

    /// Runs while the condition holds, for at most `most_us`. False if it still holds then.
    pub(super) fn run_while(&mut self, most_us: u64, condition: impl Fn(&World) -> bool) -> bool {
        let end_us = self.now_us + most_us;
        while condition(self) {
            if self.now_us >= end_us || self.failure.is_some() || self.is_over {
                return false;
            }
            self.run_until(self.now_us + LOOK_US);
            // The answer to the addition of a member may have been lost, so start new members here
            // too.
            self.start_members();
        }
        true
    }

    /// Whether nothing moves any more: no call is running, every member has applied everything,
    /// short leases are gone, no alarm is left that must end by itself, and watchers have read
    /// everything.
    fn is_settled(&self) -> bool {
        let last = self.ledger.index_last();
        let is_done = |machine: &Machine| {
            machine.is_lost
                || machine.life.as_ref().is_some_and(|life| {
                    let status = life.status;
                    let has_short_lease =
                        life.view.leases().all().any(|(_, lease)| lease.ttl_s < 30);
                    status.leader != 0
                        && status.disk != replica::DiskHealth::Stalled
                        && (status.applied, status.committed) == (last, last)
                        && life.view.applied().0 == last
                        && !life.scheduler.is_sweeping()
                        && !life.scheduler.is_hub_behind()
                        && !has_short_lease
                        && life.view.v2().expiring() == 0
                        && !self.has_needless_alarm(machine.id, life)
                })
        };
        self.clients.iter().all(|client| client.op.is_none())
            && self.members().all(is_done)
            && self.watchers_are_quiet()
    }

    /// Whether the alarm NOSPACE blocks writes although this member has room, or would have room
    /// without dead data.
    fn has_needless_alarm(&self, id: u64, life: &Life) -> bool {
        if (life.view.alarms()).has(quota::DISK_ALARM_ID, pb::AlarmType::Nospace) {
            return true;
        }
        let Some(quota) = self.plan.quota_bytes() else {
            return false;
        };
        let has_alarm = life.view.alarms().has(id, pb::AlarmType::Nospace);
        let has_capacity = life.view.usage().is_healed(quota::healed_bytes(quota));
        let state = life.scheduler.worker().state();
        has_alarm && (has_capacity || state.is_blocked_by_dead_records())
    }

    /// The machines that belong to the cluster.
    pub(super) fn members(&self) -> impl Iterator<Item = &super::machine::Machine> {
        let known = self.newest_members().unwrap_or_default();
        self.machines
            .iter()
            .filter(move |machine| known.members.contains_key(&machine.id))
    }

    pub(super) fn standings(&self) -> String {
        let mut text = format!("log ends at {}, ", self.ledger.index_last());
        for machine in self.members() {
            text += &match &machine.life {
                None => format!("member {} is down; ", machine.id),
                Some(life) => format!(
                    "member {}: {:?}, leases {}, alarms {:?} at {} bytes, pressure {:?}, watch {:?}; ",
                    machine.id,
                    life.status,
                    life.view.leases().all().count(),
                    life.view.alarms().get(0),
                    life.view.file_bytes(),
                    life.pressure,
                    life.hub.stats()
                ),
            };
        }
        text += &format!(
            "calls waiting {}",
            self.clients
                .iter()
                .filter(|client| client.op.is_some())
                .count()
        );
        text
    }

    /// Checks that all members hold the same state, and that it follows from the log of changes.
    fn compare(&self) -> Result<(), String> {
        let mut expected = None;
        for machine in self.members().filter(|machine| !machine.is_lost) {
            let life = machine.life.as_ref().ok_or("a member is down")?;
            let view = &life.view;
            let id = machine.id;
            let (kv_hash, hash) = match (view.hash_kv(0), view.hash()) {
                (Ok(kv_hash), Ok(hash)) => (kv_hash, hash),
                // The member detects its corrupt files only now.
                _ if machine.has_rotted && self.machines.len() == 1 => continue,
                (Err(error), _) => return Err(format!("member {id}: {error}")),
                (_, Err(error)) => return Err(format!("member {id}: {error}")),
            };
            let found = (
                view.revision(),
                view.compact_revision(),
                kv_hash.hash,
                hash,
                view.leases().all().collect::<Vec<_>>(),
                (view.v2().index(), view.v2().get(b"/1", true)),
                view.mark().digest(),
            );
            let expected = expected.get_or_insert_with(|| found.clone());
            if *expected != found {
                return Err(format!(
                    "member {id} differs from member 1: {found:?}, not {expected:?}"
                ));
            }
            if view.revision() != self.ledger.revision_last() {
                return Err(format!(
                    "member {id} is at revision {}, not {}",
                    view.revision(),
                    self.ledger.revision_last()
                ));
            }
            life.scheduler.worker().state().segments().check();
        }
        self.compare_with_model()
    }

    fn compare_with_model(&self) -> Result<(), String> {
        let mut model = Model::default();
        for revision in self.ledger.log() {
            model.follow(revision);
        }
        let everything = pb::RangeRequest {
            key: "\0".into(),
            range_end: "\0".into(),
            ..Default::default()
        };
        let expected = model.range(&everything, self.ledger.revision_last());
        for machine in self.members() {
            let Some(life) = &machine.life else { continue };
            let found = match life.view.range(&everything) {
                Ok(found) => found,
                Err(_) if machine.has_rotted && self.machines.len() == 1 => continue,
                Err(error) => return Err(format!("member {}: {error}", machine.id)),
            };
            let found = range_response(found);
            if found.kvs != expected.kvs {
                return Err(format!(
                    "member {} holds other keys than its log of changes tells",
                    machine.id
                ));
            }
        }
        Ok(())
    }
}
