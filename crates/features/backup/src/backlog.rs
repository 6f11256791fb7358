//! Encodes entries whose time of acknowledgement is not known exactly: those that are read back
//! from the WAL, and those of an earlier leader.

use bytes::Bytes;
use proto::raftpb::Entry;

use crate::Point;
use crate::content::{Reader, put_entry, put_late_entry};
use crate::name::{differ, mark_of};

/// The member's WAL.
pub trait LocalLog {
    /// The committed entries from index `first` to `last`. `None`: some are unavailable.
    fn read(&self, first: u64, last: &Point) -> Option<Vec<Entry>>;
}

/// The entries of one upload that are not in memory.
pub(crate) struct Backlog {
    /// The end of the uploaded log.
    pub(crate) after: Point,
    /// An entry gets the time of the first of these that includes it.
    pub(crate) points: Vec<Point>,
}

impl Backlog {
    /// Returns the encoded entries, and the mark of the last one. `None`: the WAL lacks them, or
    /// has another history than the repository.
    pub(crate) fn read(&self, log: &dyn LocalLog) -> Option<(Bytes, u32)> {
        let is_at = |entry: &Entry, point: &Point| {
            entry.term() == point.term && !differ(mark_of(entry), point.mark)
        };
        let last = self.points.last()?;
        let entries = log.read(self.after.index, last)?;
        if !is_at(entries.first()?, &self.after) || !is_at(entries.last()?, last) {
            return None;
        }
        let mut encoded = Vec::new();
        for entry in &entries[1..] {
            let position = self
                .points
                .partition_point(|point| point.index < entry.index());
            put_late_entry(&mut encoded, self.points[position].time_ms, entry);
        }
        Some((encoded.into(), mark_of(entries.last()?)))
    }
}

/// Flags the entries of a chunk that precede `term`. Their leader may have acknowledged them long
/// before this member applied them. Also flags all entries up to the index `late`.
pub(crate) fn flag_late(chunk: &mut Bytes, term: u64, late: u64) {
    let (mut reader, mut encoded) = (Reader(&chunk[..]), Vec::new());
    while let Some((time_ms, entry)) = reader.entry().expect("the tail has encoded it") {
        if entry.term() < term || entry.index() <= late {
            put_late_entry(&mut encoded, time_ms, &entry);
        } else if encoded.is_empty() {
            return;
        } else {
            put_entry(&mut encoded, time_ms, &entry);
        }
    }
    *chunk = encoded.into();
}
