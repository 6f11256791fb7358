//! The states of an uploader.
//!
//! ```text
//!                                            ┌──────────── Uploading ────────────┐
//!           elected           timeline chosen│           full backup stored      │
//! Follower ────────► Listing ───────────────►│ NeedsFullBackup ────► Streaming   │
//!    ▲                │  ▲                   │                 ◄────             │
//!    │                │  │ new term, or a    │      gap, corruption, alarm       │
//!    │                │  │ foreign repository└──────┬─────────┬──────────────────┘
//!    │                │  └──────────────────────────┘         │
//!    └────────────────┴──────────── deposed ──────────────────┘
//! ```
//!
//! Each change of [`State`] begins an epoch, and results of older jobs are ignored. A change of
//! [`Phase`] does not: the log is uploaded in both phases.

use super::cursor::Cursor;
use super::standby::Standby;

pub(super) enum State {
    /// Keeps recent entries, and checks its access to the repository.
    Follower(Standby),
    /// Leads, but writes nothing until a listing has shown which timeline to use.
    Listing(Leadership),
    Uploading(Leadership, Box<Cursor>),
}

/// Whether an upload of the log advances the restorable point.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// Not until a full backup at or after this index is stored.
    NeedsFullBackup { min_index: u64 },
    /// The stored log continues a trusted full backup without a gap.
    Streaming,
}

#[derive(Clone, Copy)]
pub(super) struct Leadership {
    pub(super) term: u64,
    /// By [`super::Now::mono_ms`].
    pub(super) since_ms: u64,
}

impl State {
    pub(super) fn leadership(&self) -> Option<Leadership> {
        match self {
            State::Follower(_) => None,
            State::Listing(leadership) | State::Uploading(leadership, _) => Some(*leadership),
        }
    }

    pub(super) fn cursor(&self) -> Option<&Cursor> {
        match self {
            State::Uploading(_, cursor) => Some(cursor),
            _ => None,
        }
    }

    pub(super) fn cursor_mut(&mut self) -> Option<&mut Cursor> {
        match self {
            State::Uploading(_, cursor) => Some(cursor),
            _ => None,
        }
    }
}
