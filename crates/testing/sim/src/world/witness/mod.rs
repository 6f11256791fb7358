//! Two members and a witness (decision 0023): its store, the operator, and the checks.

mod liveness;
mod operator;
mod store;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use replica::workers::LogJob;
use replica::{Status, witness};
use storage::wal;

use super::World;
use super::bit_rot::WAL;
pub(super) use store::StoreEvent;

/// The state outside the machines.
#[derive(Default)]
pub(super) struct Witnesses {
    store: store::Store,
    /// Witnesses whose removal was requested.
    leaving: BTreeSet<u64>,
    /// Removed witnesses, each with the end of the longest log after its removal.
    removed: BTreeMap<u64, u64>,
    /// The highest commit index, and the last term in which a leader advanced it.
    committed: (u64, u64),
    /// Consecutive turns in which the operator found the only current copy of the log corrupt.
    stranded_turns: u64,
    /// The member that must not restart during the failover check.
    pub held_down: Option<usize>,
}

/// The state of one machine, which outlives its processes.
#[derive(Default)]
pub(super) struct Local {
    pub config: witness::Config,
    /// Index and term of the last entry given to the log worker, and of the last durable one.
    submitted: (u64, u64),
    durable: (u64, u64),
    /// The current fault of the store for this machine, and the time at which it ends.
    fault: Option<(store::Fault, u64)>,
    requests: u64,
}

impl Local {
    pub(crate) fn log_submitted(&mut self, jobs: &[LogJob]) {
        for job in jobs {
            let restart = job.restart.as_ref().map(|to| (to.index, to.term));
            let last = job.entries.last().map(|last| (last.index(), last.term()));
            self.submitted = last.or(restart).unwrap_or(self.submitted);
        }
    }

    pub(crate) fn log_synced(&mut self) {
        self.durable = self.submitted;
    }
}

impl World {
    /// Reads the end of a started member's log from its disk.
    pub(super) fn read_durable_log(&mut self, member: usize) {
        let machine = &mut self.machines[member];
        // The record can't know of a wipe. The member must not take part, which `send` checks.
        if self.plan.witness.is_none() || machine.is_wiped {
            return;
        }
        let disk = machine.disk.fork();
        disk.faults(|faults| *faults = Default::default());
        let log = wal::read(&disk, Path::new(WAL)).expect("the member has started from this log");
        let term = log.entries.last().map(|last| last.term());
        let term = term.or(log.marker.map(|marker| marker.term));
        machine.witness.submitted = (log.last_index, term.unwrap_or(0));
        machine.witness.log_synced();
        self.check_in_sync();
    }

    /// Checks a member's new status.
    pub(super) fn witness_observes(&mut self, member: usize, status: &Status) {
        let is_alone = |status: Option<witness::Status>| status.is_some_and(|now| now.is_alone);
        if is_alone(status.witness) && !is_alone(self.witness_status(member)) {
            self.links.count("leader alone");
            self.note(member, "leads alone", status.term, status.committed);
        }
        use witness::Problem::{DiskRolledBack, RecordRolledBack};
        let problem = status.witness.and_then(|status| status.problem);
        if matches!(problem, Some(DiskRolledBack | RecordRolledBack)) {
            let id = member + 1;
            self.fail(format!("member {id} reports {problem:?} without a cause"));
        }
        let (index, term) = &mut self.witnesses.committed;
        if status.committed > *index {
            *index = status.committed;
            if status.is_leader {
                *term = status.term;
            }
            self.check_in_sync();
        }
    }

    /// Checks that every member in the in-sync set durably has every committed entry. By Raft's log
    /// matching, it suffices to compare index and term of its last entry.
    fn check_in_sync(&mut self) {
        let committed = self.witnesses.committed;
        let violation = (self.witnesses.store.records.values())
            .filter(|(record, _)| !self.ids_removed.contains(&record.witness))
            .flat_map(|(record, _)| &record.in_sync)
            .map(|id| (*id, self.machines[*id as usize - 1].witness.durable))
            .find(|(_, durable)| durable.0 < committed.0 || durable.1 < committed.1);
        if let Some((id, durable)) = violation {
            self.fail(format!(
                "in-sync member {id} lacks a committed entry: \
                 its log ends at {durable:?}, before {committed:?}"
            ));
        }
    }

    fn witness_status(&self, member: usize) -> Option<witness::Status> {
        self.machines[member].life.as_ref()?.status.witness
    }
}
