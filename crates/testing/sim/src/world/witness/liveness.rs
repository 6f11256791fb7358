//! Checks after all faults have ended: both members become ready, they rarely contact the store,
//! and either one continues without the other.

use super::operator::voters;
use super::store::TIMEOUT_US;
use crate::world::{Event, Heal, World};

/// The limit for both members to become ready, including the replacement of one.
const READY_US: u64 = 150_000_000;
/// The limit for a survivor to commit again, in addition to [`FAILOVER_REQUESTS`] round trips.
const FAILOVER_US: u64 = 2_700_000;
const FAILOVER_REQUESTS: u64 = 4;
/// The limit for further writes. Clients may first wait for their timeout.
const WRITES_US: u64 = 60_000_000;
const REQUESTS_PER_MINUTE_MAX: u64 = 2;
/// The limit for both members to report a store that refuses writes: two checks.
const READ_ONLY_US: u64 = 100_000_000;

impl World {
    pub(in crate::world) fn check_witness_liveness(&mut self) -> Option<()> {
        let plan = self.plan.witness?;
        // Pauses and requests outlast the faults.
        self.run_until(self.now_us + 2 * TIMEOUT_US);
        let pair = self.wait_until_ready()?;
        // Undetected corruption may stop a member at any time.
        if pair.iter().any(|at| self.machines[*at].is_impaired()) {
            return None;
        }
        if self.rng.witness.chance(100) {
            self.check_request_budget(pair);
            self.check_read_only_store(pair)?;
        }
        let first = self.rng.witness.below(2) as usize;
        if self.rng.witness.chance(300) {
            self.check_stall(pair[first]);
            self.wait_until_ready()?;
        }
        let limit_us = FAILOVER_US + FAILOVER_REQUESTS * plan.round_trip_us;
        self.check_failover(pair[first], pair[1 - first], limit_us)?;
        self.wait_until_ready().map(drop)
    }

    fn check_request_budget(&mut self, pair: [usize; 2]) {
        // The last round may still be running.
        self.run_until(self.now_us + 1_000_000);
        for member in pair {
            self.machines[member].witness.requests = 0;
        }
        self.run_until(self.now_us + 60_000_000);
        let counts = pair.map(|member| self.machines[member].witness.requests);
        if counts.iter().any(|count| *count > REQUESTS_PER_MINUTE_MAX) {
            self.fail(format!("{counts:?} witness requests in a healthy minute"));
        }
        self.links.count("request budget checked");
    }

    fn check_read_only_store(&mut self, pair: [usize; 2]) -> Option<()> {
        self.witnesses.store.is_read_only = true;
        self.require(READ_ONLY_US, "a read-only store is not reported", |world| {
            let mut statuses = pair.iter().filter_map(|at| world.witness_status(*at));
            statuses.all(|status| !status.is_ready && status.problem.is_some())
        })?;
        self.links.count("read-only store checked");
        self.witnesses.store.is_read_only = false;
        self.wait_until_ready().map(drop)
    }

    fn check_failover(&mut self, victim: usize, survivor: usize, limit_us: u64) -> Option<()> {
        self.witnesses.held_down = Some(victim);
        self.crash(victim);
        self.require(limit_us, "the survivor does not take over", |world| {
            let status = world.witness_status(survivor);
            status.is_some_and(|status| status.is_alone)
        })?;
        let wanted = self.ledger.index_last() + 4;
        self.require(WRITES_US, "the survivor commits no writes", |world| {
            world.ledger.index_last() >= wanted
        })?;
        self.links.count("failover checked");
        self.witnesses.held_down = None;
        self.schedule(0, Event::Heal(Heal::Restart(victim)));
        Some(())
    }

    fn wait_until_ready(&mut self) -> Option<[usize; 2]> {
        self.require(READY_US, "the members do not become ready", |world| {
            world.ready_pair().is_some()
        })?;
        self.ready_pair()
    }

    /// The two voters, if both report that they are ready and no removal is pending.
    fn ready_pair(&self) -> Option<[usize; 2]> {
        let known = self.newest_members()?;
        let pair: [u64; 2] = voters(&known).try_into().ok()?;
        let witness = known.witness()?;
        let is_ready = |id: u64| {
            let life = self.machines[id as usize - 1].life.as_ref();
            life.is_some_and(|life| {
                life.view.members().witness() == Some(witness)
                    && life.status.witness.is_some_and(|status| status.is_ready)
                    && !self.is_leaving(id)
            })
        };
        (!self.is_leaving(witness.id) && pair.into_iter().all(is_ready))
            .then(|| pair.map(|id| id as usize - 1))
    }

    /// Runs until the condition holds. `None` if the run has ended or failed instead.
    fn require(&mut self, limit_us: u64, why: &str, holds: impl Fn(&World) -> bool) -> Option<()> {
        if !self.run_while(limit_us, |world| !holds(world)) && !self.is_over {
            let known = self.newest_members().unwrap_or_default();
            let records = &self.witnesses.store.records;
            let record = known.witness().map(|witness| &records[&witness.id]);
            self.fail_liveness(format!("{why}: {record:?}, {}", self.standings()));
        }
        (self.failure.is_none() && !self.is_over).then_some(())
    }
}
