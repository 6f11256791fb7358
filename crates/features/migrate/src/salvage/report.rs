//! How salvaged data may differ from the member's.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::PathBuf;

use bytes::Bytes;
use proto::mvccpb::KeyValue;
use storage::segments::{Lost, Revision};
use storage::wal::LogEnd;

/// Everything that a salvage may have changed. Revisions are those of the salvaged data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// The key and the revision of each lost value, oldest first. It is a deletion now.
    pub values: Vec<(Bytes, i64)>,
    /// Lost changes of unknown keys, oldest first.
    pub unreadable: Vec<Unreadable>,
    /// Those changes may concern each key that was last written before this revision, and each key
    /// that is absent.
    pub unverified_before: Option<i64>,
    /// The keys that differ, or may differ, for another reason.
    pub keys: BTreeMap<Bytes, Finding>,
    /// The leases that may have been granted or revoked only on one side.
    pub leases: BTreeSet<i64>,
    /// The history after this revision may differ, because the effect of an entry was unknown.
    pub guessed_after: Option<i64>,
    /// The writes after this revision may have had other revisions on the member.
    pub renumbered_after: Option<i64>,
    /// The requests after this revision are applied, although they may never have been committed.
    pub uncommitted_after: Option<i64>,
    /// Unless it is intact, any writes after the salvaged ones may be lost.
    pub log: LogEnd,
}

/// The reason why a report names a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Finding {
    /// Its current value is lost, so it is absent.
    ValueLost,
    /// Its last intact value has a lease that has ended, so it is absent. A lost write may have given
    /// it another value and lease.
    LeaseEnded,
    /// A write may have had another result, so it may be missing, outdated, or present although
    /// deleted.
    Uncertain,
    /// Its value and lease are right, but its version and create revision may be wrong.
    Recounted,
}

/// Records of unknown keys, between two known ones. `None`: no record is on that side.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unreadable {
    pub file: PathBuf,
    /// Offsets without compression.
    pub bytes: Range<u64>,
    pub after: Option<Revision>,
    pub before: Option<Revision>,
}

impl Unreadable {
    pub(super) fn of(lost: Lost) -> Option<Unreadable> {
        match lost {
            Lost::Value { .. } => None,
            Lost::Records {
                file,
                bytes,
                after,
                before,
            } => Some(Unreadable {
                file,
                bytes,
                after,
                before,
            }),
        }
    }
}

impl Report {
    /// Whether the existence, the value or the lease of this key may differ from the member's.
    /// `saved` is the key in the salvaged data.
    #[must_use]
    pub fn covers(&self, key: &[u8], saved: Option<&KeyValue>) -> bool {
        let is_unverified = |before| saved.is_none_or(|pair| pair.mod_revision < before);
        let is_named = |finding: &Finding| *finding != Finding::Recounted;
        self.log != LogEnd::Intact
            || self.unverified_before.is_some_and(is_unverified)
            || self.keys.get(key).is_some_and(is_named)
    }

    /// Whether the version or a revision of this salvaged key may differ from the member's.
    #[must_use]
    pub fn covers_numbers(&self, saved: &KeyValue) -> bool {
        self.covers(&saved.key, Some(saved))
            || self.keys.contains_key(&saved.key)
            || (self.renumbered_after).is_some_and(|after| saved.mod_revision > after)
    }

    /// Whether the data, with its history, is the member's as of the end of the log.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.values.is_empty()
            && self.unreadable.is_empty()
            && self.guessed_after.is_none()
            && self.uncommitted_after.is_none()
            && self.log == LogEnd::Intact
    }
}
