//! Stalls one disk of an otherwise healthy cluster. Its member, and no other, must leave client
//! service while the others commit, and must return afterwards. A failed data disk must not stop
//! the commits.

use replica::{DiskHealth, DiskState, Disks, Input};

use super::World;
use super::clients::record_member;
use super::machine::Machine;
use crate::checker::history::{Op, Request};

const STALL_US: u64 = 16_000_000;
/// Time for a member to withdraw once the others have committed an entry that it lacks.
const WITHDRAW_US: u64 = 7_000_000;
const RETURN_US: u64 = 30_000_000;
/// Time for some client to send a put to a member with a working disk.
const PICK_US: u64 = 120_000_000;

impl World {
    pub(super) fn block_data_disk(&mut self, member: usize, state: DiskState) {
        self.links.count("blocked data disk");
        let end_us = self.now_us + self.rng.faults.between(500_000, STALL_US);
        self.machines[member].data_fault = (state, end_us);
    }

    pub(super) fn is_data_disk_blocked(&self, member: usize) -> bool {
        self.machines[member].data_fault.1 > self.now_us
    }

    /// Samples the disks as the server does, whose probe also finds the fault of an idle one.
    pub(super) fn report_disks(&mut self, member: usize) {
        let data_fault = self
            .is_data_disk_blocked(member)
            .then_some(self.machines[member].data_fault.0);
        let is_wal_stalled = self.machines[member].stalled_until_us > self.now_us;
        let life = self.life(member);
        let has_logged = std::mem::take(&mut life.has_logged);

        let wal = if life.log.is_held() {
            DiskState::Full
        } else if !has_logged && (is_wal_stalled || life.log_running.is_some()) {
            DiskState::Stalled
        } else {
            DiskState::Working
        };
        let data = data_fault
            .or(life.store.lacks_room().then_some(DiskState::Full))
            .unwrap_or_default();
        self.input(member, Input::Disks(Disks { wal, data }));
        self.maybe_stall_download(member);
    }

    fn check_data_disk(&mut self, member: usize) {
        let state = *self.rng.faults.pick(&[DiskState::Stalled, DiskState::Full]);
        self.machines[member].data_fault = (state, u64::MAX);
        self.run_until(self.now_us + STALL_US);

        let index = self.ledger.index_last();
        let is_unchanged = |world: &World| world.ledger.index_last() == index;

        // Clients pick a machine at random after each timeout, so they may miss the working ones.
        let calls = self.history.ops.len();
        self.run_while(PICK_US, |world| {
            let puts_elsewhere = |op: &Op| {
                let called = record_member(op);
                let is_working = called != member && world.machines[called].life.is_some();
                is_working && matches!(op.request, Request::Put(_))
            };
            is_unchanged(world) && !world.history.ops[calls..].iter().any(puts_elsewhere)
        });

        let commits = self.run_while(RETURN_US, is_unchanged);
        let leads = self.machines[member].leads();
        if self.failure.is_none() && !self.is_over && (leads || !commits) {
            self.fail_liveness(format!(
                "the data disk of machine {member} holds up the cluster: {}",
                self.standings()
            ));
        }
        self.machines[member].data_fault = Default::default();
    }

    pub(super) fn check_stall(&mut self, member: usize) {
        self.wait_for_return();
        let end_us = self.now_us + STALL_US;
        self.machines[member].stalled_until_us = end_us;
        let lacks_nothing = |world: &World| {
            let life = world.machines[member].life.as_ref();
            life.is_none_or(|life| {
                life.log_running.is_none() || life.status.applied >= world.ledger.index_last()
            })
        };
        // A write from before the stall may still end, and quiet clients may write nothing.
        self.run_until(self.now_us + 500_000);
        if self.run_while(STALL_US / 2, lacks_nothing) {
            self.links.count("stall checked");
            self.run_until(self.now_us + WITHDRAW_US);
            self.expect_withdrawn(&[member]);
            self.run_until(end_us);
            self.expect_withdrawn(&[member]);
        }
        self.run_until(end_us);
        self.wait_for_return();
        self.expect_withdrawn(&[]);

        // The stalled member leads no more, so take the one that does.
        let leader = self.machines.iter().position(Machine::leads);
        self.check_data_disk(leader.unwrap_or(member));
        self.wait_for_return();
        self.expect_withdrawn(&[]);
    }

    /// Gives the withdrawn members time to return under load.
    fn wait_for_return(&mut self) {
        let is_recovering = |world: &World| !world.withdrawn().is_empty();
        self.run_while(RETURN_US, is_recovering);
    }

    fn expect_withdrawn(&mut self, expected: &[usize]) {
        if self.failure.is_none() && !self.is_over && self.withdrawn() != expected {
            self.fail(format!(
                "machines {expected:?} should be out of service: {}",
                self.standings()
            ));
        }
    }

    fn withdrawn(&self) -> Vec<usize> {
        let stalled = self.members().filter(|machine| {
            machine
                .life
                .as_ref()
                .is_some_and(|life| life.status.disk == DiskHealth::Stalled)
        });
        stalled.map(|machine| machine.id as usize - 1).collect()
    }
}
