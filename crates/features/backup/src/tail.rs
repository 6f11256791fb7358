//! The newest applied entries, encoded for an upload. Every member keeps them, because it may be the next
//! leader.

use std::collections::VecDeque;

use bytes::Bytes;
use proto::raftpb::Entry;

use crate::content::{self, Reader};
use crate::name::{differ, mark_of};
use crate::{JUMP_MS, Now, Point};

/// Entries are dropped in units of about this size.
const CHUNK_BYTES: usize = 128 << 10;
/// A chunk costs this much besides its entries.
const CHUNK_OVERHEAD: usize = 128;

/// Whole batches of entries.
struct Chunk {
    /// Empty while the chunk is the open one.
    bytes: Bytes,
    first: u64,
    last: Point,
    /// The clock jumped back before its first entry.
    is_after_jump: bool,
    /// Time of its first change of the data, and the index of its last one.
    change: Option<(u64, u64)>,
}

/// Encoded log entries for one upload.
pub(crate) struct UploadBatch {
    pub(crate) chunks: Vec<Bytes>,
    pub(crate) first_ms: u64,
    pub(crate) last: Point,
    pub(crate) is_after_jump: bool,
}

pub(crate) struct Tail {
    /// The point before the first entry.
    pub(crate) start: Point,
    pub(crate) last: Point,
    /// No entry after this index has changed the data.
    pub(crate) changed: u64,
    /// Size of all entries since the member's start.
    pub(crate) total_bytes: u64,
    pub(crate) bytes: usize,
    chunks: VecDeque<Chunk>,
    /// The entries of the last chunk, while it takes more.
    open: Vec<u8>,
}

impl Tail {
    pub(crate) fn new(start: Point, total_bytes: u64) -> Tail {
        Tail {
            start,
            last: start,
            changed: start.index,
            total_bytes,
            bytes: 0,
            chunks: VecDeque::new(),
            open: Vec::new(),
        }
    }

    /// Adds a batch that leads to `revision`. Returns by how much the clock has jumped back.
    pub(crate) fn push(
        &mut self,
        entries: &[Entry],
        revision: i64,
        is_change: bool,
        now: Now,
    ) -> Option<u64> {
        let (first, last) = (entries.first()?, entries.last()?);
        assert_eq!(first.index(), self.last.index + 1, "the log has no gap");
        let count = last.index() - self.last.index;
        assert_eq!(count, entries.len() as u64, "a batch has no gap");
        let back_ms = self.last.time_ms.saturating_sub(now.wall_ms);
        let jump = (back_ms > JUMP_MS).then_some(back_ms);
        let time_ms = now.wall_ms + jump.map_or(back_ms, |_| 0);
        if jump.is_some() || self.open.len() >= CHUNK_BYTES {
            self.close();
        }
        if self.open.is_empty() {
            self.bytes += CHUNK_OVERHEAD;
            self.chunks.push_back(Chunk {
                bytes: Bytes::new(),
                first: first.index(),
                last: self.last,
                is_after_jump: jump.is_some(),
                change: None,
            });
        }
        let before = self.open.len();
        for entry in entries {
            content::put_entry(&mut self.open, time_ms, entry);
        }
        self.bytes += self.open.len() - before;
        self.total_bytes += (self.open.len() - before) as u64;
        self.last = Point {
            index: last.index(),
            term: last.term(),
            revision,
            time_ms,
            mark: mark_of(last),
        };
        let chunk = self.chunks.back_mut().expect("the open one");
        chunk.last = self.last;
        if is_change {
            self.changed = last.index();
            let since = chunk.change.map_or(now.mono_ms, |(since, _)| since);
            chunk.change = Some((since, self.changed));
        }
        jump
    }

    /// Ends the open chunk. The buffer stays for the next one.
    pub(crate) fn close(&mut self) {
        if let Some(chunk) = self.chunks.back_mut().filter(|_| !self.open.is_empty()) {
            chunk.bytes = Bytes::copy_from_slice(&self.open);
            self.open.clear();
            self.open.shrink_to(2 * CHUNK_BYTES);
        }
    }

    /// Drops the oldest chunks while `goes` says so of the tail's size and their last point.
    pub(crate) fn trim(&mut self, goes: impl Fn(usize, &Point) -> bool) {
        while let Some(chunk) = self.chunks.front()
            && !chunk.bytes.is_empty()
            && goes(self.bytes, &chunk.last)
        {
            assert_eq!(chunk.first, self.start.index + 1, "chunks leave no gap");
            self.bytes -= chunk.bytes.len() + CHUNK_OVERHEAD;
            self.start = chunk.last;
            self.chunks.pop_front();
        }
    }

    /// Whether the point belongs to this history. `None`: it is older than the tail.
    pub(crate) fn has(&mut self, point: &Point) -> Option<bool> {
        if point.index == self.start.index {
            let is_alike = (point.term, point.revision) == (self.start.term, self.start.revision);
            return Some(is_alike && !differ(point.mark, self.start.mark));
        }
        if point.index < self.start.index {
            return None;
        }
        self.close();
        let chunk = (self.chunks.iter()).find(|chunk| chunk.last.index >= point.index);
        Some(chunk.is_some_and(|chunk| {
            let (_, entry) = first_of(&from(chunk, point.index));
            entry.term() == point.term && !differ(mark_of(&entry), point.mark)
        }))
    }

    /// Time of the first change after `index`, or a little earlier.
    pub(crate) fn first_change_after(&self, index: u64) -> Option<u64> {
        let mut changes = self.chunks.iter().filter_map(|chunk| chunk.change);
        let change = changes.find(|(_, last)| *last > index);
        change.map(|(since, _)| since)
    }

    /// The entries after `index`, up to about `bytes_max` or a jump of the clock.
    pub(crate) fn cut(&mut self, index: u64, bytes_max: usize) -> UploadBatch {
        assert!((self.start.index..self.last.index).contains(&index));
        self.close();
        let mut later = (self.chunks.iter()).skip_while(|chunk| chunk.last.index <= index);
        let first = later.next().expect("it ends after the index");
        let bytes = from(first, index + 1);
        let mut size = bytes.len();
        let mut cut = UploadBatch {
            first_ms: first_of(&bytes).0,
            chunks: vec![bytes],
            last: first.last,
            is_after_jump: first.is_after_jump,
        };
        for chunk in later {
            if chunk.is_after_jump || size >= bytes_max {
                break;
            }
            size += chunk.bytes.len();
            cut.chunks.push(chunk.bytes.clone());
            cut.last = chunk.last;
        }
        cut
    }
}

/// The entries of a closed chunk from `index` on.
fn from(chunk: &Chunk, index: u64) -> Bytes {
    let mut reader = Reader(&chunk.bytes[..]);
    for _ in chunk.first..index {
        reader.entry().expect("the tail has encoded it");
    }
    chunk.bytes.slice_ref(reader.0)
}

fn first_of(bytes: &[u8]) -> (u64, Entry) {
    let entry = Reader(bytes).entry().ok().flatten();
    entry.expect("the tail has encoded it")
}
