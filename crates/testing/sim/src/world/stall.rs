//! Stalls one disk of an otherwise healthy cluster. Its member, and no other, must leave client
//! service while the others commit, and must return afterwards.

use replica::DiskHealth;

use super::World;

const STALL_US: u64 = 12_000_000;
/// Time for a member to withdraw once the others have committed an entry that it lacks.
const WITHDRAW_US: u64 = 3_000_000;
const RETURN_US: u64 = 30_000_000;

impl World {
    pub(super) fn check_stall(&mut self, member: usize) {
        let is_recovering = |world: &World| !world.withdrawn().is_empty();
        self.run_while(RETURN_US, is_recovering);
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
        self.run_while(RETURN_US, is_recovering);
        self.expect_withdrawn(&[]);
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
