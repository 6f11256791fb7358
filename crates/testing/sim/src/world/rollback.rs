//! Rolls back all members but one, as a restore of volume snapshots does.
//!
//! A second world with the same seed runs past the moment of the snapshots. One of its processes,
//! the survivor, then replaces its twin in this world, whose members have restarted from that
//! moment. They stay under all the usual checks. The survivor must serve no linearizable read,
//! apply none of their entries, and stop if their term is new to it.

use proto::raftpb;
use replica::workers::LogJob;
use replica::{Effect, Input, Now, Request, Ticket};
use storage::fault::FaultKind;

use super::World;
use super::machine::Life;
use crate::plan::TICK_US;

/// Fewest entries that the rollback discards. Far more than are ever in flight.
const LOST_ENTRIES: u64 = 300;
/// Time limit of each phase.
const PHASE_US: u64 = 600_000_000;
/// Ticks for which the survivor is connected.
const CONTACT_TICKS: u64 = 50;

/// A process with committed entries that the cluster has lost.
pub(super) struct Survivor {
    pub member: usize,
    life: Life,
    now: Now,
    committed: u64,
    /// Appends are lost before this time, so that a read index can overtake them.
    appends_from_us: u64,
}

impl World {
    /// Replaces the safety phase.
    pub(super) fn rollback_phase(&mut self) {
        let snapshot_us = self.rng.faults.between(3_000_000, 20_000_000);
        let mut future = World::new(self.plan.clone());
        future.start();
        for world in [&mut *self, &mut future] {
            world.run_until(snapshot_us);
            world.commit(20);
        }
        let fork = self.ledger.index_last();
        // After an election in the lost time, the restored members use its term again.
        let may_reuse_term = self.rng.faults.chance(400);
        if may_reuse_term {
            future.restart_all();
        }
        future.commit(LOST_ENTRIES);
        let old_term = self.term();
        let Some(mut survivor) = future.take_survivor() else {
            return self.fail(format!("before the rollback: {:?}", future.failure));
        };
        let survivor_term = survivor.life.status.term;

        self.links.count("rollback");
        self.cut_power(survivor.member);
        self.machines[survivor.member].is_lost = true;
        // The survivor cannot receive snapshots.
        self.plan.log_keep_entries = 1 << 20;
        self.plan.log_keep_bytes = 1 << 30;
        self.restart_all();
        // With a higher term, the survivor would depose the leader.
        while self.term() < survivor_term && self.failure.is_none() {
            self.restart_all();
        }
        let is_term_new = survivor_term <= old_term;
        if is_term_new {
            let entries = *self.rng.faults.pick(&[0, 0, 2 * LOST_ENTRIES]);
            self.commit(entries);
        } else if self.ledger.index_last() > fork + LOST_ENTRIES / 3 {
            // Only the data comparison, which is not simulated, finds a long log of a reused term.
            return;
        }

        survivor.appends_from_us = self.now_us + self.rng.faults.below(5 * TICK_US);
        self.survivor = Some(survivor);
        for tick in 1..=CONTACT_TICKS {
            self.step_survivor(Input::Client(Ticket(u64::MAX - tick), Request::ReadBarrier));
            self.run_until(self.now_us + TICK_US);
        }
        if self.survivor.take().is_some() && is_term_new {
            self.fail("a diverged member keeps running");
        }
    }

    fn commit(&mut self, entries: u64) {
        let wanted = self.ledger.index_last() + entries;
        if !self.run_while(PHASE_US, |world| world.ledger.index_last() < wanted) {
            self.fail_liveness(format!("no progress: {}", self.standings()));
        }
    }

    fn term(&self) -> u64 {
        let lives = self.machines.iter().filter_map(|m| m.life.as_ref());
        lives.map(|life| life.status.term).max().unwrap_or(0)
    }

    fn restart_all(&mut self) {
        for member in 0..self.machines.len() {
            if !self.machines[member].is_lost {
                self.cut_power(member);
                self.boot(member);
            }
        }
        self.run_while(PHASE_US, |world| world.leader().is_none());
        self.commit(1);
    }

    /// Takes a process that is up to date and between two jobs.
    fn take_survivor(&mut self) -> Option<Survivor> {
        let member = self.rng.faults.below(self.machines.len() as u64) as usize;
        let wanted = self.ledger.index_last();
        // An idle replica with unapplied commits is installing a snapshot. The survivor has no
        // workers to finish that, so it would ignore all messages.
        let is_ready = |life: &Life| {
            life.replica.is_idle() && life.status.applied >= wanted.max(life.status.committed)
        };
        let is_busy = |world: &World| !world.machines[member].life.as_ref().is_some_and(is_ready);
        if !self.run_while(PHASE_US, is_busy) || self.failure.is_some() {
            return None;
        }
        let machine = &mut self.machines[member];
        let life = machine.life.take()?;
        Some(Survivor {
            member,
            now: machine.clock.read(self.now_us),
            committed: life.status.committed,
            life,
            appends_from_us: 0,
        })
    }

    pub(super) fn step_survivor(&mut self, input: Input) {
        let Some(survivor) = &mut self.survivor else {
            return;
        };
        match &input {
            Input::Peer(message)
                if message.r#type() == raftpb::MessageType::MsgApp
                    && self.now_us < survivor.appends_from_us =>
            {
                return;
            }
            Input::Client(..) => survivor.now.monotonic_us += TICK_US,
            _ => {}
        }
        let mut effects = Vec::new();
        let replica = &mut survivor.life.replica;
        replica.step(survivor.now, [input], &mut effects);
        let member = survivor.member;
        if replica.status().committed > survivor.committed {
            return self.fail("a diverged member commits entries");
        }
        for effect in effects {
            match effect {
                // Its clients are not part of this world.
                Effect::Send(_, message) if message.r#type() == raftpb::MessageType::MsgProp => {}
                Effect::Send(_, message) => self.send(member, &message),
                Effect::Persist(job) => self.persist_for_survivor(job),
                Effect::Reply(Ticket(ticket), Ok(_)) if ticket >= u64::MAX - CONTACT_TICKS => {
                    self.fail("stale read on a diverged member");
                }
                Effect::Stop(fault) => {
                    assert_eq!(fault.kind(), FaultKind::Identity, "{fault}");
                    self.links.count("diverged member stopped");
                    self.survivor = None;
                }
                _ => {}
            }
        }
    }

    /// The survivor never restarts, so its log need not be written.
    fn persist_for_survivor(&mut self, job: LogJob) {
        let Some(member) = self.survivor.as_ref().map(|survivor| survivor.member) else {
            return;
        };
        for message in &job.messages {
            self.send(member, message);
        }
        self.step_survivor(Input::Persisted { number: job.number });
    }
}
