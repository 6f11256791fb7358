//! The raft log on disk: hard state, entries and snapshot markers, in segments that are written
//! once and in order.
//!
//! It keeps the only durable promise of a member. [`Wal::append`] turns one batch into one write
//! and at most one sync. When it returns `Ok` for a batch with `sync`, the batch survives every
//! crash. [`Wal::open`] returns everything that was promised, perhaps followed by some later writes
//! that were not, in order.
//!
//! It never retries a failed write or sync: from then on every call returns the same fault. It
//! never guesses about corruption: it truncates a torn tail, and otherwise refuses to open and
//! reports the location ([`salvage`] and [`replace()`] repair it). It never reads a clock and never
//! starts a thread: the caller runs the preparation of a spare segment ([`SpareJob`]) elsewhere.
//!
//! # How it hangs together
//!
//! ```text
//!   0000000000000007-00000000000a1f20.wal   whole, synced, ends where the next one says it ends
//!   0000000000000008-00000000000b0001.wal   active: records, then zeros or stale bytes
//!   0000000000000003.spare                  allocated and synced, becomes segment 9
//! ```
//!
//! - Every record carries the checksum of the record before it and the *tag* of its segment. So
//!   neither a stale record of a recycled file nor a record after a torn one can pass as the next.
//! - Every record says up to which byte its segment was synced when the record was written. If a
//!   later record says that the offset of a bad record was synced, that record is corrupt;
//!   otherwise it is a torn tail. The module `recover` has the full rules.
//! - A segment gets its name only after its opening (header, hard state, marker) and the whole
//!   previous segment are synced. So each segment can be read without the older ones, and only the
//!   last one may have a torn tail.
//! - Space is allocated in advance: records overwrite zeros or stale bytes. So the disk can be full
//!   only when a new segment is needed and no spare is ready, and this is found out before anything
//!   of the batch is written. See [`Wal::append`].
//!
//! The first segment is small ([`Options::head_bytes`]), so that a new member serves after a few
//! milliseconds; the spare after it has full size. While the spare is written, a full segment grows in
//! small steps: that takes one sync, and a new segment takes four.
//!
//! The byte layout is in `docs/internals/formats/wal.md`. Start with [`Wal::append`] (`writer.rs`), then
//! `recover.rs`.

mod record;
mod recover;
mod replace;
mod segment;
mod writer;

#[cfg(test)]
mod tests;

use std::path::Path;

use proto::raftpb::{ConfState, Entry, HardState};

use crate::disk::Disk;
use crate::fault::Fault;

pub use recover::intact::{Intact, LogEnd, read_intact};
pub use recover::range::read_range;
pub use recover::salvage::{Salvaged, salvage};
pub use recover::{Tail, Verified};
pub use replace::replace;
pub(crate) use segment::{Name, segment_name};
pub use segment::{Spare, SpareJob};
pub use writer::{Space, Wal};

/// Returns the content of the log in `dir` as [`Wal::open`] would, without changing anything.
///
/// # Errors
/// As [`Wal::open`].
pub fn read(disk: &dyn Disk, dir: &Path) -> Result<Recovered, Fault> {
    Ok(recover::scan(disk, dir)?.recovered)
}

/// The member that owns a log. Stored in every segment; a member never reads another member's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Identity {
    /// The cluster's id.
    pub cluster_id: u64,
    /// The member's id.
    pub member_id: u64,
}

impl Identity {
    /// Whether `etcdctl backup` has made the ids. It draws both from one counter.
    #[must_use]
    pub fn is_of_backup(self) -> bool {
        self.cluster_id == self.member_id.wrapping_add(1)
    }
}

/// Sizes of segments. The defaults are for production; tests and the simulator use smaller ones.
/// Files written with other sizes can still be read.
#[derive(Clone, Debug)]
pub struct Options {
    /// Size of a segment prepared as a spare. 4 KiB to 1 GiB.
    pub segment_bytes: u64,
    /// Size of the first segment, and of the steps in which a segment grows while a spare is written.
    /// 4 KiB to `segment_bytes`.
    pub head_bytes: u64,
    /// When segments are released, up to this many times `segment_bytes` are kept as spares.
    /// One spare is always prepared, even if this is 0.
    pub spares_max: usize,
    /// Spares are prepared until all files together have this size, within `spares_max`.
    pub reserve_bytes: u64,
}

impl Default for Options {
    fn default() -> Options {
        // Each new file is written twice, first with zeros. Small files are recycled sooner, and
        // their number and size follow the load.
        Options {
            spares_max: 32,
            ..Options::with_segment_bytes(2 << 20, 1 << 20)
        }
    }
}

impl Options {
    /// Options with these sizes (see the fields) and at most two spares.
    pub fn with_segment_bytes(segment_bytes: u64, head_bytes: u64) -> Options {
        let bounds = 4096..=1 << 30;
        assert!(
            bounds.contains(&segment_bytes),
            "segment_bytes {segment_bytes} outside {bounds:?}"
        );
        assert!(
            (4096..=segment_bytes).contains(&head_bytes),
            "head_bytes {head_bytes} outside 4096..={segment_bytes}"
        );
        Options {
            segment_bytes,
            head_bytes,
            spares_max: 2,
            reserve_bytes: 0,
        }
    }

    /// The limit on space that only saves work: for spares, or for growth while syncs are slow.
    fn slack_bytes(&self) -> u64 {
        self.spares_max as u64 * self.segment_bytes
    }
}

/// The spares that a log keeps while other files need the space. [`Options::reserve_bytes`] always
/// stay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Spares {
    /// Up to [`Options::spares_max`].
    Many,
    One,
    None,
}

/// Content of one [`Wal::append`], written in this order: hard state, marker, entries.
///
/// A crash may keep only the first records of a batch, so the order makes every prefix valid. A
/// vote without its entries is harmless; an entry whose term is newer than the hard state's would
/// not be. A commit index that covers entries of the same batch is written after them.
#[derive(Clone, Copy, Debug, Default)]
pub struct Batch<'a> {
    /// The new hard state, if it changed.
    pub hard_state: Option<&'a HardState>,
    /// A snapshot marker, if there is one to write.
    pub marker: Option<&'a Marker>,
    /// Entries with consecutive indexes. If they begin at or below the last index, they replace the
    /// log from there on.
    pub entries: &'a [Entry],
    /// Whether the batch must be durable on return. If only the commit index changed, no sync is
    /// needed.
    pub sync: bool,
}

/// A snapshot marker: the state up to `index` is durable outside the log.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Marker {
    /// The last index that the snapshot covers.
    pub index: u64,
    /// The term of that entry.
    pub term: u64,
    /// The membership at that index.
    pub conf_state: ConfState,
    /// Whether the log starts again after `index`. True for a snapshot received from another
    /// member, which replaces the log; false for this member's own checkpoint, which does not
    /// change it. Always false in [`Recovered`].
    pub restart: bool,
}

/// Content of a log, returned by [`Wal::open`].
#[derive(Clone, Debug)]
pub struct Recovered {
    /// The member that owns the log.
    pub identity: Identity,
    /// The last hard state, all zero if there is none. Its commit index lies between the marker's
    /// index and the last index.
    pub hard_state: HardState,
    /// The last marker, if any.
    pub marker: Option<Marker>,
    /// The entries in the log, consecutive. They begin at the latest right after the marker. Of those
    /// below the marker before it, only the newest are here ([`forget_covered`]).
    pub entries: Vec<Entry>,
    /// The index of the last entry. If there is no entry after the marker, the marker's index; 0
    /// in an empty log.
    pub last_index: u64,
    /// Whether the log ended cleanly or was torn.
    pub tail: Tail,
    /// Unknown file names in the directory. These files were left alone.
    pub ignored: Vec<String>,
}

impl Recovered {
    /// Whether the log reaches this entry: it has the entry, or a marker at or behind it.
    #[must_use]
    pub fn holds(&self, (index, term): (u64, u64)) -> bool {
        let is_marked = (self.marker.as_ref()).is_some_and(|marker| marker.index >= index);
        let is_entry = |entry: &Entry| (entry.index(), entry.term()) == (index, term);
        is_marked || self.entries.iter().any(is_entry)
    }
}

/// Memory for entries that the store has applied. They only serve members that lag.
const COVERED_BYTES: usize = 4 << 20;
/// Memory of an entry besides its data, here and in raft's log.
const ENTRY_BYTES: usize = 200;

/// Drops the entries below `covered`, but for the newest few MiB. A segment of small entries would
/// take three times its size in memory.
pub fn forget_covered(entries: &mut Vec<Entry>, covered: u64) {
    let below = entries.partition_point(|entry| entry.index() < covered);
    let mut bytes = 0;
    let last_dropped = entries[..below].iter().rposition(|entry| {
        bytes += ENTRY_BYTES + entry.data().len();
        bytes > COVERED_BYTES
    });
    if let Some(last) = last_dropped {
        entries.drain(..=last);
        entries.shrink_to_fit();
    }
}
