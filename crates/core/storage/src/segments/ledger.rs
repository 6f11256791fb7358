//! The writer's private data about a segment, mainly which records are dead.
//!
//! Each checkpoint stores the changed marks in the catalog, and a start skips the marked records.
//! So a rewrite may drop a dead tombstone even though older files have versions of its key.

use super::format::SegmentId;

/// The writer's data about one segment.
#[derive(Clone, Debug, Default)]
pub(super) struct Ledger {
    /// One bit for each record, by number; set if the record is dead.
    dead: Vec<u8>,
    pub dead_bytes: u64,
    /// Bytes of the keys that this process has appended. The footer has them all, and is made in
    /// memory.
    pub key_bytes: u64,
    /// Whether the catalog lacks some of the marks.
    pub is_unsaved: bool,
    pub sealed: bool,
    /// Whether compression was tried.
    pub is_packed: bool,
    /// Calls of [`super::Segments::tend`] until the segment may be rewritten again.
    pub rest: u32,
}

impl Ledger {
    pub(super) fn new(sealed: bool) -> Ledger {
        Ledger {
            sealed,
            ..Ledger::default()
        }
    }

    pub(super) fn is_dead(&self, ordinal: u32) -> bool {
        is_marked(&self.dead, ordinal)
    }

    /// Marks a record as dead. Returns `false` if it was marked already.
    pub(super) fn mark(&mut self, ordinal: u32, record_bytes: u64) -> bool {
        if self.is_dead(ordinal) {
            return false;
        }

        let byte = ordinal as usize / 8;
        if self.dead.len() <= byte {
            self.dead.resize(byte + 1, 0);
        }
        self.dead[byte] |= 1 << (ordinal % 8);
        self.dead_bytes += record_bytes;
        self.is_unsaved = true;
        true
    }

    /// The marks, as the catalog keeps them.
    pub(super) fn row(&self) -> Vec<u8> {
        assert!(
            self.dead_bytes > 0,
            "a segment without dead records has no row"
        );
        self.dead.clone()
    }
}

/// Whether a row of marks has this record.
pub(super) fn is_marked(row: &[u8], ordinal: u32) -> bool {
    let byte = row.get(ordinal as usize / 8);
    byte.is_some_and(|byte| byte >> (ordinal % 8) & 1 == 1)
}

/// The key of a segment's marks in [`crate::catalog::Table::Local`].
pub(super) fn row_key(id: SegmentId) -> Vec<u8> {
    [
        &b"dead"[..],
        &id.sequence.to_be_bytes(),
        &id.generation.to_be_bytes(),
    ]
    .concat()
}
