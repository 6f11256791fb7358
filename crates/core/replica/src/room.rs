//! Assesses the free space of the data directory's disk.
//!
//! Freeing space takes space: a deletion writes tombstones, a rewrite copies live records, and only
//! a checkpoint removes the old file. The *reserve* is the room for those steps, and the *headroom*
//! is the free space beyond it. As the headroom shrinks, the member takes the mildest action that
//! suffices; [`Pressure`] lists them.

use storage::segments::Space;

/// A larger headroom has no other effect, so it need not be reported.
const HEADROOM_MAX: u64 = 4 << 30;
/// On a small disk, a segment takes this part of the store's space. The reserve includes one.
const SEGMENTS_PER_DISK: u64 = 32;

/// The shortage of disk space. Each level includes the actions of those before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pressure {
    #[default]
    None,
    /// Files with little dead data are rewritten too, and the WAL keeps one spare file.
    Tight,
    /// The WAL keeps no entries for other members or backups. Stalled downloads end.
    Short,
    /// The reserve is in use. The leader raises NOSPACE if the quorum needs this member.
    Lacking,
    /// Dead data waits for the room to remove it. The WAL gives up its last spare file.
    Exhausted,
}

/// The result of an assessment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Room {
    pub pressure: Pressure,
    pub headroom_bytes: u64,
    /// The additional space that would end [`Pressure::Lacking`]. 0 if the member frees enough by
    /// itself.
    pub needed_bytes: u64,
}

impl Default for Room {
    fn default() -> Room {
        Room {
            pressure: Pressure::None,
            headroom_bytes: HEADROOM_MAX,
            needed_bytes: 0,
        }
    }
}

/// The facts of an assessment, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Usage {
    pub free: u64,
    pub segments: Space,
    /// See [`state::State::deletion_bytes`].
    pub deletion: u64,
    /// The size of a file of the WAL, which may be on the same disk.
    pub wal_segment: u64,
    /// Set while a checkpoint has found no room: the size of its changes to the catalog.
    pub postponed: Option<u64>,
}

impl Usage {
    /// `before` is the last result: a lack of room ends only once there is a margin.
    pub(crate) fn assess(&self, before: Pressure) -> Room {
        let segments = &self.segments;
        let headroom = self.headroom();
        let margin = self.margin();
        let is_lacking = self.postponed.is_some()
            || headroom == 0
            || before >= Pressure::Lacking && headroom < margin;

        // The first rewrite needs its room before it frees any.
        let first_step = self.checkpoint_bytes() + segments.rewrite_min;
        let is_exhausted =
            segments.reclaimable > self.wal_growth() && self.free < first_step + self.wal_growth();
        let pressure = match (is_lacking, is_exhausted) {
            (true, true) => Pressure::Exhausted,
            (true, false) => Pressure::Lacking,
            _ if headroom < margin => Pressure::Short,
            _ if headroom < 2 * margin => Pressure::Tight,
            _ => Pressure::None,
        };

        let at_end = self.checkpoint_bytes() + self.reserve() + margin;
        let wanted = first_step.max(at_end.saturating_sub(segments.reclaimable));
        let needed = wanted.saturating_sub(self.free) * u64::from(is_lacking);
        Room {
            pressure,
            headroom_bytes: headroom.min(HEADROOM_MAX),
            // In whole files, because the WAL grows and shrinks meanwhile.
            needed_bytes: needed.next_multiple_of(self.wal_segment.max(1)),
        }
    }

    /// Whether a checkpoint fits if it writes no dead records.
    pub(crate) fn fits_checkpoint(&self) -> bool {
        self.checkpoint_bytes() <= self.free
    }

    /// The most that a rewrite may write. While a view holds replaced files, a rewrite may free
    /// nothing, so it must leave the margin.
    pub(crate) fn rewrite_bytes_max(&self, has_held_files: bool) -> u64 {
        if has_held_files {
            self.headroom().saturating_sub(self.margin())
        } else {
            (self.free).saturating_sub(self.segments.unflushed + self.commit_bytes())
        }
    }

    pub(crate) fn segment_bytes_max(&self) -> u64 {
        let capacity = self.free.saturating_add(self.segments.stored);
        (capacity / SEGMENTS_PER_DISK).max(self.wal_segment / 8)
    }

    fn headroom(&self) -> u64 {
        (self.free).saturating_sub(self.segments.unflushed + self.reserve())
    }

    fn reserve(&self) -> u64 {
        self.deletion + self.segments.rewrite_max + self.wal_growth()
    }

    fn margin(&self) -> u64 {
        self.wal_growth() + self.segments.rewrite_max / 2
    }

    /// One more file and its spare.
    fn wal_growth(&self) -> u64 {
        2 * self.wal_segment
    }

    fn checkpoint_bytes(&self) -> u64 {
        self.segments.unflushed_live + self.commit_bytes()
    }

    /// Includes an allowance for the marks of dead records, and for partly used blocks.
    fn commit_bytes(&self) -> u64 {
        self.postponed.unwrap_or(0) + self.wal_segment / 8
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Its reserve is 30 MiB, and its margin 16.
    fn usage(free_mib: u64) -> Usage {
        Usage {
            free: free_mib * MIB,
            segments: Space {
                stored: 500 * MIB,
                rewrite_max: 24 * MIB,
                ..Space::default()
            },
            deletion: 2 * MIB,
            wal_segment: 2 * MIB,
            postponed: None,
        }
    }

    #[test]
    fn the_pressure_rises_in_steps_and_a_lack_ends_only_with_a_margin() {
        use Pressure::{Lacking, None, Short, Tight};
        let mut pressure = None;
        for (free_mib, expected) in [
            (62, None),
            (61, Tight),
            (45, Short),
            (31, Short),
            (30, Lacking),
            (45, Lacking),
            (46, Tight),
        ] {
            pressure = usage(free_mib).assess(pressure).pressure;
            assert_eq!(pressure, expected, "{free_mib} MiB");
        }
    }

    #[test]
    fn the_needed_room_ends_the_lack() {
        let room = usage(10).assess(Pressure::None);
        assert_eq!(room.needed_bytes, 38 * MIB);
        assert!(usage(10 + 38).assess(room.pressure).pressure < Pressure::Lacking);
    }

    #[test]
    fn a_disk_full_of_dead_data_needs_only_the_room_for_its_first_rewrite() {
        let mut full = usage(1);
        (full.segments.reclaimable, full.segments.rewrite_min) = (200 * MIB, 8 * MIB);
        let room = full.assess(Pressure::None);
        assert_eq!(
            (room.pressure, room.needed_bytes),
            (Pressure::Exhausted, 8 * MIB)
        );

        full.free += room.needed_bytes;
        assert_eq!(full.assess(room.pressure).needed_bytes, 0);
        assert!(full.rewrite_bytes_max(false) >= full.segments.rewrite_min);
    }

    #[test]
    fn a_file_system_without_a_size_has_room() {
        let boundless = Usage {
            free: u64::MAX,
            ..usage(0)
        };
        assert_eq!(boundless.assess(Pressure::Lacking), Room::default());
        assert!(boundless.segment_bytes_max() > 24 * MIB);
    }
}
