//! The store, and the calls to the protocol that `raft_core::witnessing` makes in a real member.

use std::sync::Arc;

use crate::faults::Exclusion;
use crate::model::{Event, Step, require, spend};
use crate::node::Id;
use crate::witness::{Context, Problem, Record, Request, Response, Role, Stored};

/// A member's request in flight.
#[derive(Clone, Debug, Default, PartialEq, Hash)]
pub(crate) enum Io {
    #[default]
    Idle,
    Sent(Request),
    Executed(Request, Response),
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Latency {
    /// Completes the round.
    Prompt,
    /// Reads, and leaves the write in flight.
    SlowWrite,
    /// The store executes the request now, and its response arrives later.
    Slow,
    /// The request fails. A write may be applied at any later time.
    Timeout,
}

/// A fault injected into the witness's record.
#[derive(Clone, Copy, Debug, PartialEq, Hash)]
pub(crate) enum RecordFault {
    Deleted,
    /// Deleted while the members were out of contact with the store.
    DeletedUnnoticed,
    Corrupt,
    Foreign,
    Retired,
}

#[derive(Clone, Debug, PartialEq, Hash)]
pub(crate) struct Store {
    pub record: Record,
    pub corruption: Option<RecordFault>,
    pub late_writes: Vec<Request>,
    /// Earlier records that can be restored.
    pub copies: Vec<Record>,
    /// The current record is such a copy.
    pub is_restored: bool,
    pub highest_term: u64,
}

impl Default for Store {
    fn default() -> Store {
        Store {
            record: Record::new(Id::W.raw()),
            corruption: None,
            late_writes: Vec::new(),
            copies: Vec::new(),
            is_restored: false,
            highest_term: 0,
        }
    }
}

/// Depends only on the contents, like an ETag of S3, so a restore brings an old version back.
pub(crate) fn version(record: &Record) -> String {
    let numbers = [record.term, record.sequence, record.index];
    numbers
        .iter()
        .chain(&record.in_sync)
        .map(|n| char::from(b'0' + *n as u8))
        .collect()
}

impl Step<'_> {
    pub(crate) fn store_mut(&mut self) -> &mut Store {
        Arc::make_mut(&mut self.state.store)
    }

    fn context(&self, id: Id, is_partner_late: bool) -> Context {
        let partner = self
            .voters(id)
            .iter()
            .find(|voter| ![id, Id::W].contains(voter));
        self.node(id).context(partner.copied(), is_partner_late)
    }

    /// Ends a member's step: gives Raft the responses of the witness, and commits.
    pub(crate) fn settle(&mut self, id: Id, is_partner_late: bool) {
        if !self.scenario.slow_disks {
            self.node_mut(id).sync();
        }
        self.advance_commit(id);
        let context = self.context(id, is_partner_late);
        let node = self.node_mut(id);
        let reached = node.commit.min(node.durable());
        let Some(protocol) = &mut node.protocol else {
            return;
        };
        if node.barrier.take_if(|index| *index <= reached).is_some() {
            protocol.confirm();
            node.history.was_current = true;
        }
        node.is_holder = protocol.observe(&context);
        if node.is_holder && node.role == Role::Candidate {
            let (is_cold, has_restarted) = (!node.history.was_current, node.started_with.0 > 0);
            let led_last = self.state.leaders.iter().flatten().last() == Some(&id);
            self.note(Event::Takeover, !led_last);
            self.note(Event::HolderResumes, led_last && has_restarted);
            self.note(Event::ColdTakeover, is_cold);
            self.note(Event::NewMemberTakesOver, id == Id::C);
            self.become_leader(id);
            self.settle(id, true);
        } else if let Some(index) = protocol.acknowledge(&context) {
            node.matched[Id::W as usize] = index as usize;
            self.advance_commit(id);
            self.finish_read(id, Event::ReadAlone);
        }
    }

    /// Begins or continues a member's round.
    pub(crate) fn use_store(
        &mut self,
        id: Id,
        latency: Latency,
        is_partner_late: bool,
    ) -> Option<()> {
        if self.node(id).io == Io::Idle {
            let protocol = self.node(id).protocol.as_ref()?;
            let is_needed = !protocol.is_confirmed()
                || protocol.needs_round(&self.context(id, is_partner_late));
            require(self.voters(id).contains(&id) && (is_needed || self.scenario.polls))?;
            if latency != Latency::Prompt {
                spend(&mut self.state.budget.store_faults)?;
            }
        }
        let node = self.node_mut(id);
        let (request, response) = match std::mem::take(&mut node.io) {
            Io::Idle => (node.protocol.as_mut()?.begin(), None),
            Io::Sent(request) => (request, None),
            Io::Executed(request, response) => (request, Some(response)),
        };
        // The read after a write matters only for the stamp, which exposes a restore.
        let may_pause = response.is_some() && self.scenario.budget.restored_records > 0;
        let response = match response {
            Some(response) => require(matches!(latency, Latency::Prompt | Latency::SlowWrite))
                .map(|()| response)?,
            None if latency == Latency::Timeout => {
                self.postpone(request.clone());
                Response::Unavailable
            }
            None => self.execute(&request),
        };
        if latency == Latency::Slow {
            self.node_mut(id).io = Io::Executed(request, response);
            return Some(());
        }
        self.respond(id, &request, response, is_partner_late)?;
        match (&self.node(id).io, latency) {
            (Io::Sent(Request::Write { .. }), Latency::SlowWrite) => Some(()),
            (_, Latency::SlowWrite) => None,
            (Io::Sent(_), _) if !may_pause => self.use_store(id, Latency::Prompt, is_partner_late),
            _ => Some(()),
        }
    }

    fn respond(
        &mut self,
        id: Id,
        request: &Request,
        response: Response,
        is_partner_late: bool,
    ) -> Option<()> {
        let is_deceived = self.track_response(id, request, &response)?;
        let context = self.context(id, is_partner_late);
        let protocol = self.node_mut(id).protocol.as_mut()?;
        let next = protocol.handle(&context, response);
        let (has_pre_vote, problem) = (protocol.take_pre_vote(), protocol.status(&context).problem);
        if context.role == Role::Leader && protocol.is_superseded(context.term) {
            self.step_down(id);
        } else if has_pre_vote {
            self.campaign(id, false)?;
            self.note(Event::WitnessPreVote, true);
        }
        if let Some(write @ Request::Write { .. }) = &next {
            spend(&mut self.state.budget.store_writes)?;
            self.exclude(Exclusion::UnrecognizedCopy, is_deceived)?;
            self.note(
                Event::RecordRepaired,
                problem == Some(Problem::RecordRolledBack),
            );
            let is_named = self.state.store.record.in_sync.contains(&id.raw());
            self.note(
                Event::VoteAfterHolderRemoved,
                context.role == Role::Candidate && context.partner.is_none() && !is_named,
            );
            let may_restart = self.state.budget.crashes + self.state.budget.restored_disks > 0;
            let disk = &mut self.node_mut(id).disk;
            disk.last_release = write
                .release()
                .or(disk.last_release)
                .filter(|_| may_restart);
        }
        for (event, cause) in [
            (Event::OutOfSync, Problem::OutOfSync),
            (Event::ColdStartRefused, Problem::ColdStart),
            (Event::RecordRollbackDetected, Problem::RecordRolledBack),
            (Event::MissingRecord, Problem::Missing),
            (Event::ForeignRecord, Problem::Foreign),
        ] {
            self.note(
                event,
                context.role == Role::Candidate && problem == Some(cause),
            );
        }
        if problem == Some(Problem::DiskRolledBack) {
            assert!(
                self.state.has_restored,
                "a false alarm would stop the member"
            );
            self.note(Event::DiskRollbackDetected, true);
        }
        self.node_mut(id).io = next.map_or(Io::Idle, Io::Sent);
        if self.scenario.accepts_stamps {
            self.accept_stamp(id, &context);
        }
        self.settle(id, is_partner_late);
        Some(())
    }

    /// Lets the partner confirm a leader that doubts a stamp, at the earliest possible moment.
    fn accept_stamp(&mut self, id: Id, context: &Context) -> Option<()> {
        let stamp = self.node(id).protocol.as_ref()?.doubted_stamp()?.to_owned();
        let partner = &self.state.nodes[context.partner?.id as usize - 1];
        require(partner.term <= context.term || self.scenario.defect == "StampNotConfirmed")?;
        self.node_mut(id)
            .protocol
            .as_mut()?
            .accept_stamp(stamp.as_bytes());
        self.note(Event::StampAccepted, true);
        Some(())
    }

    pub(crate) fn abandon_request(&mut self, id: Id) {
        if let Io::Sent(request) = std::mem::take(&mut self.node_mut(id).io) {
            self.postpone(request);
        }
    }

    fn postpone(&mut self, request: Request) {
        if request != Request::Read {
            self.store_mut().late_writes.push(request);
            self.store_mut().late_writes.sort();
        }
    }

    pub(crate) fn apply_late_write(&mut self, index: usize) -> Option<()> {
        let write = self.store_mut().late_writes.remove(index);
        let response = self.execute(&write);
        self.note(Event::LateWriteApplied, response == Response::Written);
        self.note(Event::LateWriteRejected, response == Response::Conflict);
        Some(())
    }

    fn execute(&mut self, request: &Request) -> Response {
        let Request::Write { record, expected } = request else {
            return self.read_record();
        };
        let store = &self.state.store;
        let is_expected = store.corruption.is_none() && *expected == version(&store.record);
        if !is_expected && !self.scenario.ignores_conditions {
            return Response::Conflict;
        }
        let store = self.store_mut();
        let old = std::mem::replace(&mut store.record, record.clone());
        (store.is_restored, store.highest_term) = (false, store.highest_term.max(record.term));
        let ends_hold = old.in_sync.len() == 1 && old.in_sync != record.in_sync;
        self.note(Event::Release, ends_hold && record.in_sync.len() == 2);
        self.note(
            Event::HolderReplaced,
            ends_hold && record.in_sync.len() == 1,
        );
        if self.state.budget.restored_records > 0 {
            self.store_mut().copies.push(old);
        }
        Response::Written
    }

    fn read_record(&self) -> Response {
        let store = &self.state.store;
        let mut record = store.record.clone();
        match store.corruption {
            None => {}
            Some(RecordFault::Deleted) => return Response::Missing,
            Some(RecordFault::DeletedUnnoticed) => return Response::MissingAfterSilence,
            Some(RecordFault::Corrupt) => return Response::Corrupt,
            Some(RecordFault::Retired) => record.is_retired = true,
            // Another cluster with the same member IDs, whose record would allow any vote.
            Some(RecordFault::Foreign) => {
                record = Record {
                    in_sync: vec![Id::A.raw(), Id::B.raw()],
                    ..Record::new(9)
                };
            }
        }
        // Stamps matter only between equal records, and only a restore repeats a record.
        let is_restamped = store.is_restored && !self.scenario.keeps_stamp;
        let modified = if is_restamped { "restored" } else { "" }.to_owned();
        Response::Read(Stored {
            version: version(&record),
            record,
            modified,
        })
    }
}
