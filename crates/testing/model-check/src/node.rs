//! The state of one member.

use crate::raft::Read;
use crate::store::Io;
use crate::witness::{Context, Partner, Position, Protocol, Role};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Id {
    A,
    B,
    C,
    /// The witness.
    W,
}

impl Id {
    pub(crate) fn raw(self) -> u64 {
        self as u64 + 1
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Payload {
    /// The first entry of a leader.
    Empty,
    /// A client's write, which revokes the only lease.
    Revoke,
    /// Advances to the scenario's next configuration.
    Change,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Entry {
    pub term: u64,
    pub payload: Payload,
}

/// The index and term of the last entry.
pub(crate) fn end(log: &[Entry]) -> (u64, u64) {
    (log.len() as u64, log.last().map_or(0, |entry| entry.term))
}

pub(crate) fn count(log: &[Entry], payload: Payload) -> usize {
    log.iter().filter(|entry| entry.payload == payload).count()
}

pub(crate) fn common_prefix(a: &[Entry], b: &[Entry]) -> usize {
    a.iter().zip(b).take_while(|(a, b)| a == b).count()
}

#[derive(Clone, Debug, Default, PartialEq, Hash)]
pub(crate) struct Disk {
    pub term: u64,
    pub vote: Option<Id>,
    pub log: Vec<Entry>,
    /// The last membership change known to be committed. A restart forgets later commits.
    pub commit: usize,
    pub last_release: Option<Position>,
}

#[derive(Clone, Debug, Default, PartialEq, Hash)]
pub(crate) struct Node {
    pub disk: Disk,
    pub role: Role,
    pub term: u64,
    pub vote: Option<Id>,
    pub log: Vec<Entry>,
    pub commit: usize,
    /// The number of applied membership changes.
    pub configuration: usize,
    /// A leader's acknowledgements, by [`Id`].
    pub matched: [usize; 4],
    pub read: Option<Read>,
    /// The read index that confirms this process.
    pub barrier: Option<usize>,
    pub protocol: Option<Protocol>,
    /// The last result of [`Protocol::observe`].
    pub is_holder: bool,
    pub started_with: (u64, u64),
    pub started_with_witness: bool,
    pub io: Io,
    pub history: History,
}

/// Facts about a process that define the exclusions, tracked independently of the protocol.
#[derive(Clone, Debug, Default, PartialEq, Hash)]
pub(crate) struct History {
    /// The newest record that it saw, and the stamp if it read one.
    pub seen: (Position, Option<String>),
    /// It led, passed its barrier, or read that it is the holder before any restore.
    pub was_current: bool,
    /// Its disk was rolled back while it was the holder.
    pub must_read: bool,
}

impl Node {
    pub(crate) fn is_fenced(&self) -> bool {
        self.started_with_witness && self.protocol.as_ref().is_some_and(Protocol::is_fenced)
    }

    pub(crate) fn durable(&self) -> usize {
        common_prefix(&self.log, &self.disk.log)
    }

    pub(crate) fn is_synced(&self) -> bool {
        (self.term, self.vote, &self.log) == (self.disk.term, self.disk.vote, &self.disk.log)
    }

    pub(crate) fn sync(&mut self) {
        (self.disk.term, self.disk.vote) = (self.term, self.vote);
        self.disk.log.clone_from(&self.log);
        let mut committed = self.log[..self.commit].iter();
        let change = committed.rposition(|entry| entry.payload == Payload::Change);
        self.disk.commit = change.map_or(0, |position| position + 1);
    }

    pub(crate) fn enter(&mut self, term: u64, role: Role) {
        self.vote = self.vote.filter(|_| term == self.term);
        (self.term, self.role, self.matched, self.read) = (term, role, [0; 4], None);
    }

    pub(crate) fn append(&mut self, payload: Payload) {
        let term = self.term;
        self.log.push(Entry { term, payload });
    }

    pub(crate) fn is_of_current_term(&self, index: usize) -> bool {
        self.log
            .get(..index)
            .is_some_and(|log| end(log).1 == self.term)
    }

    pub(crate) fn serves_reads(&self) -> bool {
        self.role == Role::Leader && self.is_of_current_term(self.commit)
    }

    pub(crate) fn has_unapplied_change(&self) -> bool {
        count(&self.log[..self.commit], Payload::Change) > self.configuration
    }

    pub(crate) fn context(&self, partner: Option<Id>, is_partner_late: bool) -> Context {
        Context {
            role: self.role,
            term: self.term,
            is_term_durable: self.disk.term == self.term,
            last: end(&self.log),
            durable: end(&self.log[..self.durable()]),
            committed: self.commit as u64,
            partner: partner.map(|id| Partner {
                id: id.raw(),
                matched: self.matched[id as usize] as u64,
                has_current_term: self.is_of_current_term(self.matched[id as usize]),
            }),
            is_partner_late,
        }
    }
}
