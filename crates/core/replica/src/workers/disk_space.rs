//! Follows the free space of the data directory between measurements, and limits the store's files
//! to it.
//!
//! Only the store worker measures, because the call can hang with the disk.

use state::State;

use crate::room::{Pressure, Room, Usage};

/// While room is lacking, a segment is rewritten even if this share of it is live.
pub(crate) const LAST_SHARE: f64 = 0.99;

#[derive(Debug, Default)]
pub(crate) struct DiskSpace {
    /// `None` if the file system does not report it.
    free: Option<u64>,
    wal_segment: u64,
    /// See [`Usage::postponed`].
    postponed: Option<u64>,
    /// Bytes of entries since the measurement. The WAL may have taken as much.
    logged: u64,
    /// The same at the last review.
    reviewed: u64,
    /// The size of the segments' files at the measurement. A large deletion writes to them at once.
    stored: Option<u64>,
    usage: Usage,
    room: Room,
}

impl DiskSpace {
    /// With `was_lacking`, the lack ends only once there is a margin.
    pub(crate) fn new(wal_segment: u64, was_lacking: bool) -> DiskSpace {
        let mut space = DiskSpace {
            wal_segment,
            ..DiskSpace::default()
        };
        if was_lacking {
            space.room.pressure = Pressure::Lacking;
        }
        space
    }

    pub(crate) fn room(&self) -> Room {
        self.room
    }

    pub(crate) fn is_postponed(&self) -> bool {
        self.postponed.is_some()
    }

    /// As of the last review.
    pub(crate) fn fits_checkpoint(&self) -> bool {
        self.usage.fits_checkpoint()
    }

    /// Notes the outcome of a checkpoint; see [`Usage::postponed`].
    pub(crate) fn set_postponed(&mut self, postponed: Option<u64>) {
        self.postponed = postponed;
    }

    pub(crate) fn measured(&mut self, free: Option<u64>, state: &mut State) {
        (self.free, self.logged, self.stored) = (free, 0, None);
        self.review(state);
    }

    /// Notes a batch of entries. Most need no review, which visits every segment.
    pub(crate) fn applied(&mut self, bytes: u64, state: &mut State) {
        self.logged += bytes;
        if self.logged - self.reviewed > self.room.headroom_bytes / 16 {
            self.review(state);
        }
    }

    pub(crate) fn review(&mut self, state: &mut State) {
        self.reviewed = self.logged;
        let segments = state.segments().space(LAST_SHARE);
        let stored = *self.stored.get_or_insert(segments.stored);
        // The size of a postponed checkpoint is known.
        let unsaved = state.unsaved_v2_bytes() * u64::from(!self.is_postponed());
        let taken = self.logged + unsaved + segments.stored.saturating_sub(stored);
        self.usage = Usage {
            free: (self.free).map_or(u64::MAX, |free| free.saturating_sub(taken)),
            segments,
            deletion: state.deletion_bytes(),
            wal_segment: self.wal_segment,
            postponed: self.postponed,
        };
        self.room = self.usage.assess(self.room.pressure);
        state.limit_segments(self.usage.segment_bytes_max());
    }

    /// Limits the next rewrite to the free space, unless it may `exceed` that. The estimate can be too
    /// low: the copy is compressed, and a file system may report freed space late.
    pub(crate) fn limit_rewrite(&self, state: &mut State, may_exceed: bool) {
        let has_held_files = state.segments().has_held_files();
        let is_unlimited = self.free.is_none() || may_exceed && !has_held_files;
        state.limit_rewrites(if is_unlimited {
            u64::MAX
        } else {
            self.usage.rewrite_bytes_max(has_held_files)
        });
    }
}
