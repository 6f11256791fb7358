//! Crashes, restores and record faults, and the cases that the protocol cannot detect.

use crate::model::{Event, Scenario, State, Step, require, spend};
use crate::node::{Disk, Id, Node, Payload, count};
use crate::store::{Io, RecordFault, version};
use crate::witness::{Request, Response, Role};

/// The undetected cases of decision 0023. Searches omit these and nothing else.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Exclusion {
    /// The holder's disk is rolled back to a copy that has the record's term and index.
    RecentHolderDisk,
    /// The holder's disk is rolled back, and predates the witness or its first read fails.
    UnreadRecord,
    /// A disk is rolled back while a message, store write or acknowledgement of it is pending.
    DiskInFlight,
    /// A confirmed member overwrites a restored record, having seen nothing that contradicts it.
    UnrecognizedCopy,
    /// A restore brings back the version that a pending write expects.
    RecordInFlight,
    /// More than one of the disks and the record are restored.
    SecondRestore,
    /// Anything is restored although cold starts are allowed.
    ColdStart,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Fault {
    /// Restarts a member. Downtime is a period in which it takes no step.
    Crash(Id),
    CopyDisk(Id),
    RestoreDisk,
    LoseDisk(Id),
    RecordFault(RecordFault),
    RestoreRecord(usize),
}

impl Scenario {
    pub(crate) fn faults(&self, state: &State) -> Vec<Fault> {
        let (budget, mut all) = (state.budget, Vec::new());
        for &id in self.members() {
            all.extend((budget.crashes > 0).then_some(Fault::Crash(id)));
            if budget.restored_disks > 0 {
                all.push(Fault::LoseDisk(id));
                all.extend(state.disk_copy.is_none().then_some(Fault::CopyDisk(id)));
            }
        }
        all.extend(state.disk_copy.is_some().then_some(Fault::RestoreDisk));
        if budget.corrupt_records > 0 {
            let kinds = [
                RecordFault::Deleted,
                RecordFault::DeletedUnnoticed,
                RecordFault::Corrupt,
                RecordFault::Foreign,
                RecordFault::Retired,
            ];
            all.extend(kinds.map(Fault::RecordFault));
        }
        all.extend((0..state.store.copies.len()).map(Fault::RestoreRecord));
        all
    }
}

impl Step<'_> {
    pub(crate) fn exclude(&self, case: Exclusion, applies: bool) -> Option<()> {
        require(!applies || self.scenario.admits == Some(case))
    }

    pub(crate) fn inject(&mut self, fault: Fault) -> Option<()> {
        match fault {
            Fault::Crash(id) => {
                spend(&mut self.state.budget.crashes)?;
                let old = self.node(id).clone();
                self.note(Event::UnsyncedEntryLost, old.durable() < old.log.len());
                self.start(id, old.disk);
                self.node_mut(id).history.must_read = old.history.must_read;
            }
            Fault::CopyDisk(id) => self.state.disk_copy = Some((id, self.node(id).disk.clone())),
            Fault::RestoreDisk => {
                let (id, disk) = self.state.disk_copy.take()?;
                self.restore_disk(id, disk)?;
            }
            Fault::LoseDisk(id) => {
                require(self.state.disk_copy.is_none())?;
                self.restore_disk(id, Disk::default())?;
            }
            Fault::RecordFault(corruption) => {
                spend(&mut self.state.budget.corrupt_records)?;
                self.store_mut().corruption = Some(corruption);
            }
            Fault::RestoreRecord(index) => self.restore_record(index)?,
        }
        Some(())
    }

    pub(crate) fn start(&mut self, id: Id, disk: Disk) {
        self.abandon_request(id);
        let configuration = count(&disk.log[..disk.commit], Payload::Change);
        let voters = self.scenario.configurations[configuration];
        *self.node_mut(id) = Node {
            term: disk.term,
            vote: disk.vote,
            log: disk.log.clone(),
            commit: disk.commit,
            started_with: (disk.term, disk.log.len() as u64),
            started_with_witness: voters.contains(&id) && voters.contains(&Id::W),
            disk,
            ..Node::default()
        };
        self.configure(id, configuration);
    }

    fn begin_restore(&mut self) -> Option<()> {
        let is_second = std::mem::replace(&mut self.state.has_restored, true);
        self.exclude(Exclusion::SecondRestore, is_second)?;
        self.exclude(Exclusion::ColdStart, self.scenario.cold_start)
    }

    fn restore_disk(&mut self, id: Id, disk: Disk) -> Option<()> {
        spend(&mut self.state.budget.restored_disks)?;
        self.begin_restore()?;
        self.start(id, disk);
        let State {
            store,
            nodes,
            delayed,
            ..
        } = &self.state;
        let (record, disk) = (&store.record, &self.node(id).disk);
        let is_holder = record.in_sync == [id.raw()];
        let is_recent = disk.term >= record.term && disk.log.len() as u64 >= record.index;
        self.exclude(Exclusion::RecentHolderDisk, is_holder && is_recent)?;
        let knows_witness = self.node(id).started_with_witness;
        self.exclude(Exclusion::UnreadRecord, is_holder && !knows_witness)?;
        let names_it = |write: &Request| match write {
            Request::Write { record, .. } => record.in_sync.contains(&id.raw()),
            Request::Read | Request::TestWrite => false,
        };
        let is_in_flight = store.late_writes.iter().any(names_it)
            || delayed
                .iter()
                .any(|message| message.from == id || message.to == id)
            || nodes
                .iter()
                .any(|node| node.matched[id as usize] > node.commit);
        self.exclude(Exclusion::DiskInFlight, is_in_flight)?;
        self.node_mut(id).history.must_read = is_holder;
        Some(())
    }

    fn restore_record(&mut self, index: usize) -> Option<()> {
        spend(&mut self.state.budget.restored_records)?;
        self.begin_restore()?;
        let store = self.store_mut();
        store.record = std::mem::take(&mut store.copies).swap_remove(index);
        (store.is_restored, store.corruption) = (true, None);
        let version = version(&store.record);
        let expects_it = |request: &Request| match request {
            Request::Write { expected, .. } => *expected == version,
            Request::Read | Request::TestWrite => false,
        };
        let is_in_flight = store.late_writes.iter().any(expects_it)
            || self.state.nodes.iter().any(|node| match &node.io {
                Io::Sent(request) => expects_it(request),
                Io::Executed(_, Response::Read(stored)) => stored.version == version,
                _ => false,
            });
        self.exclude(Exclusion::RecordInFlight, is_in_flight)
    }

    /// Updates a process's history. Returns whether a write that follows this response is a case
    /// of [`Exclusion::UnrecognizedCopy`].
    pub(crate) fn track_response(
        &mut self,
        id: Id,
        request: &Request,
        response: &Response,
    ) -> Option<bool> {
        let (store, node) = (&self.state.store, self.node(id));
        let is_read = matches!(response, Response::Read(_)) && store.corruption.is_none();
        let is_first = node.protocol.as_ref()?.is_fenced();
        self.exclude(
            Exclusion::UnreadRecord,
            node.history.must_read && is_first && !is_read,
        )?;
        let is_newest_leader = node.role == Role::Leader && node.term >= store.highest_term;
        let is_restored = store.is_restored;
        let history = &mut self.node_mut(id).history;
        match (request, response) {
            (Request::Write { record, .. }, Response::Written) => {
                history.seen = (record.position(), None);
            }
            (_, Response::Read(stored)) if stored.record.witness == Id::W.raw() => {
                let ((newest, stamp), position) = (&history.seen, stored.record.position());
                let is_same = stamp.as_ref().is_none_or(|stamp| *stamp == stored.modified);
                history.was_current |= !is_restored && stored.record.in_sync == [id.raw()];
                if position > *newest || (position == *newest && is_same) {
                    history.seen = (position, Some(stored.modified.clone()));
                    return Some(is_restored && history.was_current && !is_newest_leader);
                }
            }
            _ => {}
        }
        Some(false)
    }
}
