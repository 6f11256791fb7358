//! Disks that the data outgrows. Whatever has happened, deleting and compacting must restore writes.

use cluster::Voters;
use proto::etcdserverpb as pb;
use replica::DiskHealth;
use storage::datadir::Layout;
use storage::disk::{Disk as _, Open};

use super::machine::Machine;
use super::{Event, World};
use crate::checker::history::{Outcome, Request};

/// Time within which each step of the operator must succeed.
const STEP_US: u64 = 60_000_000;
/// Time for which clients go on after the alarm.
const FULL_US: u64 = 3_000_000;
/// Ticks at which a download begins that is never read, per thousand.
const STALLED_DOWNLOADS: u64 = 4;
const GROWTH_BYTES: u64 = 1 << 20;
const DOWNLOADS_MAX: usize = 4;

impl World {
    /// Gives a member's disk its planned size, if there is one.
    pub(super) fn reset_capacity(&mut self, member: usize) {
        let capacity = self.plan.disk_bytes.get(member).copied();
        (self.machines[member].disk).faults(|faults| faults.capacity_bytes = capacity);
    }

    /// Call it at each tick.
    pub(super) fn maybe_stall_download(&mut self, member: usize) {
        if !self.plan.disk_bytes.is_empty() && self.rng.housekeeping.chance(STALLED_DOWNLOADS) {
            let life = self.life(member);
            if life.downloads.len() < DOWNLOADS_MAX {
                life.downloads.push(life.view.lent());
            }
        }
    }

    /// Fills the disks. The operator deletes all keys and compacts, and then a put must succeed. The disks grow
    /// afterwards, because a minority may lack the room to catch up.
    pub(super) fn check_deleting_restores_writes(&mut self) {
        // Without compactions, the history soon fills the disks.
        let compactions = std::mem::take(&mut self.plan.compactions);
        self.run_while(STEP_US, |world| !world.has_alarm());
        self.run_until(self.now_us + FULL_US);
        self.plan.compactions = compactions;

        self.workload.is_over = true;
        self.run_while(STEP_US, |world| {
            world.clients.iter().any(|client| client.op.is_some())
        });
        if self.has_alarm() {
            self.links.count("deletion on a full disk");
        }

        let delete = |_: &World| {
            Request::Delete(pb::DeleteRangeRequest {
                key: "\0".into(),
                range_end: "\0".into(),
                ..Default::default()
            })
        };
        let compact = |world: &World| Request::Compact {
            revision: world.workload.revision,
        };
        let is_restored = self.persist("deletion", delete, |it| matches!(it, Outcome::Delete(_)))
            && self.persist("compaction", compact, |it| {
                // An attempt without a response may have succeeded.
                matches!(it, Outcome::Compacted { .. } | Outcome::Rejected(_))
            })
            && self.persist("put", Self::unique_put, |it| matches!(it, Outcome::Put(_)));
        if !is_restored {
            return;
        }

        self.plan.disk_bytes.clear();
        (0..self.machines.len()).for_each(|member| self.reset_capacity(member));
        self.workload.is_over = false;
        for client in 0..self.plan.clients {
            self.schedule(0, Event::Next { client });
        }
    }

    /// A member that faults or a smaller disk have left behind can apply no deletion, and asks for
    /// room instead. It gets that only if the others are no quorum.
    fn grow_disks_that_were_left_behind(&mut self) {
        let last = self.ledger.index_last();
        let is_behind = |machine: &Machine| {
            let life = machine.life.as_ref();
            life.is_none_or(|life| {
                // With a full data directory, a member takes entries only until its backlog is full.
                let is_blocked = life.log.is_held()
                    || life.status.disk == DiskHealth::ReadOnly && life.replica.backlog_room() == 0;
                is_blocked || life.status.applied < last
            })
        };
        let behind: Vec<_> = self.machines.iter().map(is_behind).collect();
        let has_quorum = Voters::count(behind.iter().map(|is_behind| !is_behind)).has_quorum();
        if has_quorum || !self.plan.may_leave_members_behind {
            return;
        }

        self.links.count("quorum that needs room");
        for member in (0..behind.len()).filter(|member| behind[*member]) {
            self.plan.disk_bytes[member] += GROWTH_BYTES;
            self.reset_capacity(member);
        }
    }

    fn has_alarm(&self) -> bool {
        let mut lives = self.machines.iter().filter_map(|it| it.life.as_ref());
        lives.any(|life| life.view.alarms().is_on(pb::AlarmType::Nospace))
    }

    /// Lists the size of each disk and of its files.
    fn files(&self) -> String {
        let mut text = String::new();
        for (machine, capacity) in self.machines.iter().zip(&self.plan.disk_bytes) {
            let free = machine.disk.free_space("/".as_ref()).unwrap_or(0);
            text += &format!("\ndisk {}, {free} of {capacity} bytes free:", machine.id);
            let layout = Layout::new("data", None);
            for dir in [layout.wal_dir(), layout.store_dir()] {
                for name in machine.disk.list(&dir).unwrap_or_default() {
                    let file = machine.disk.open(&dir.join(&name), Open::Read);
                    let bytes = file.and_then(|file| file.len()).unwrap_or(0);
                    text += &format!(" {} {bytes},", name.trim_start_matches('0'));
                }
            }
        }
        text
    }

    fn unique_put(&self) -> Request {
        Request::Put(pb::PutRequest {
            key: "a/00".into(),
            value: format!("restored {}", self.history.ops.len()).into(),
            ..Default::default()
        })
    }

    /// Repeats a call until its outcome `is_done`. Each failure moves the client to another member.
    fn persist(
        &mut self,
        name: &str,
        request: impl Fn(&World) -> Request,
        is_done: impl Fn(&Outcome) -> bool,
    ) -> bool {
        let end_us = self.now_us + STEP_US;
        while self.failure.is_none() && !self.is_over {
            if self.now_us > end_us {
                let (standings, files) = (self.standings(), self.files());
                self.fail_liveness(format!("no {name} on small disks: {standings}; {files}"));
                break;
            }
            let op = self.history.ops.len();
            self.call_now(0, request(self));
            self.run_while(STEP_US, |world| world.clients[0].op.is_some());
            if is_done(&self.history.ops[op].outcome) {
                return true;
            }
            self.grow_disks_that_were_left_behind();
        }
        false
    }
}
