//! The witness of a two-member cluster: one record in an external store that stands in for a third
//! Raft voter. Decision 0023 has the protocol and its safety argument.
//!
//! [`Protocol`] makes every decision that safety depends on, and uses no time. `timers` decides when
//! to use it, and `raft_core::witnessing` turns its decisions into the third voter's responses.

mod protocol;
#[cfg(test)]
mod tests;
pub(crate) mod timers;

pub use protocol::{Context, Partner, Protocol, Role, Startup};
use state::membership::Witness;
pub use timers::REFRESH_US;

/// The contents of the store.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Record {
    /// The [`Witness::id`] that this record belongs to.
    pub witness: u64,
    /// The Raft term of the last writer.
    pub term: u64,
    /// Increases with every write.
    pub sequence: u64,
    /// The members that have every committed entry, ascending. A single one is the *holder*.
    pub in_sync: Vec<u64>,
    /// A committed index that is durable on all of them. It exposes rolled-back disks.
    pub index: u64,
    /// The witness was removed, and never votes again.
    pub is_retired: bool,
}

impl Record {
    /// The record to store before the witness is added to the cluster.
    #[must_use]
    pub fn new(witness: u64) -> Record {
        Record {
            witness,
            term: 0,
            sequence: 0,
            in_sync: Vec::new(),
            index: 0,
            is_retired: false,
        }
    }

    #[must_use]
    pub fn position(&self) -> Position {
        Position {
            witness: self.witness,
            term: self.term,
            sequence: self.sequence,
        }
    }
}

/// Orders the records of one witness.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Position {
    pub witness: u64,
    pub term: u64,
    pub sequence: u64,
}

/// A record as it was read.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Stored {
    pub record: Record,
    /// The store's token for a conditional write, such as an ETag.
    pub version: String,
    /// Changes with every write, even of the same bytes: a revision, or a modification time.
    pub modified: String,
}

/// An operation on the store.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Request {
    Read,
    /// Replace the record if its version is still `expected`.
    Write {
        record: Record,
        expected: String,
    },
    /// A write whose condition cannot hold. [`Response::Conflict`] shows that the store accepts writes.
    TestWrite,
}

impl Request {
    /// The position that must be durable on this member's disk before the request is sent. The
    /// next process gets it as [`Config::last_release`].
    #[must_use]
    pub fn release(&self) -> Option<Position> {
        match self {
            Request::Write { record, .. } if record.in_sync.len() > 1 => Some(record.position()),
            _ => None,
        }
    }
}

/// A request and its destination.
#[derive(Clone, Debug)]
pub struct Call {
    pub witness: Witness,
    pub request: Request,
}

/// The result of a [`Request`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Response {
    Read(Stored),
    Written,
    /// The condition of a write failed. An earlier attempt at the same write may have succeeded.
    Conflict,
    Missing,
    /// Missing, and last read so long ago that it may have been retired before it was deleted.
    MissingAfterSilence,
    Corrupt,
    /// Any other failure. A write may have been applied, or may still be.
    Unavailable,
}

/// A member's own settings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Config {
    /// Lets an in-sync member take over although it has not reached the other one since it started.
    /// This trusts that neither its disk nor the record was restored from a copy.
    pub allows_cold_start: bool,
    /// See [`Request::release`].
    pub last_release: Option<Position>,
    /// This process is not at the member's listed address, so the original may still hold the record.
    pub may_be_copy: bool,
}

/// A reason why the witness would not vote for this member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Problem {
    /// Reads or writes fail.
    Unreachable,
    Missing,
    Corrupt,
    /// The record belongs to another cluster.
    Foreign,
    Retired,
    /// The record was restored from a copy.
    RecordRolledBack,
    /// This member's disk lacks what the record says it wrote alone.
    DiskRolledBack,
    /// The other member may have committed entries without this one.
    OutOfSync,
    /// This member has not reached the other one since it started.
    ColdStart,
}

/// This member's knowledge of the witness, as of its last request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// This member leads and commits without the other one, so new writes have one copy.
    pub is_alone: bool,
    /// Both members are in sync, and this one would continue if the other one failed.
    pub is_ready: bool,
    pub problem: Option<Problem>,
}
