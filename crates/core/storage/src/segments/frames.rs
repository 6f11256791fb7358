//! Compression of rewritten segments.
//!
//! ```text
//!   plain    | record | record | record | record | small records …     |
//!   stored   | LZ4 | LZ4 | record | LZ4 | small records …     |
//! ```
//!
//! Everything else works with the offsets that records have without compression. A [`Frames`] leads from
//! those to the file. Each record is compressed by itself, so a read decompresses only what it returns.

use std::io;
use std::sync::Arc;

use prost::encoding::encoded_len_varint;

use super::codec::{self, Codec, DecompressorPool};
use super::format::HEADER_BYTES;
use super::nonblocking;
use crate::disk::File;
use crate::fault::Fault;
use crate::paced::PacedFile;

/// Maps an uncompressed offset to its offset in the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct FrameOffset {
    plain: u32,
    stored: u32,
}

/// The borders of a segment's frames. Empty if its records lie in the file as they were appended.
#[derive(Clone, Debug, Default)]
pub(super) struct Frames {
    borders: Arc<[FrameOffset]>,
    /// Bytes that compression adds to the footer: the sizes of all frames but the first.
    pub footer_bytes: u64,
}

impl Frames {
    /// From the plain and the stored size of each frame. `None` if they are impossible.
    pub(super) fn new(sizes: &[(u64, u64)]) -> Option<Frames> {
        if sizes.is_empty() {
            return Some(Frames::default());
        }
        let mut end = FrameOffset {
            plain: HEADER_BYTES as u32,
            stored: HEADER_BYTES as u32,
        };
        let mut places = vec![end];
        for &(plain, stored) in sizes {
            if stored == 0 || stored > plain {
                return None;
            }
            end.plain = end.plain.checked_add(u32::try_from(plain).ok()?)?;
            end.stored += stored as u32;
            places.push(end);
        }

        let encoded =
            |&(plain, stored): &(u64, u64)| encoded_len_varint(plain) + encoded_len_varint(stored);
        Some(Frames {
            borders: places.into(),
            footer_bytes: sizes[1..].iter().map(encoded).sum::<usize>() as u64,
        })
    }

    /// The plain and the stored offset of the end of the last record.
    pub(super) fn end(&self) -> Option<(u64, u64)> {
        let end = self.borders.last()?;
        Some((end.plain.into(), end.stored.into()))
    }

    pub(super) fn is_compressed(&self) -> bool {
        self.end().is_some_and(|(plain, stored)| stored < plain)
    }

    /// The frames that have some of these plain bytes, and the part of the file that is needed of them.
    fn around(&self, offset: u64, length: usize) -> (&[FrameOffset], std::ops::Range<u64>) {
        let end = offset + length as u64;
        if self.borders.is_empty() {
            return (&[], offset..end);
        }
        let first = self.borders_until(offset);
        let is_inside = |at: &&FrameOffset| u64::from(at.plain) < end;
        let last = first + self.borders[first..].iter().take_while(is_inside).count();
        assert!(0 < first && first <= last && last < self.borders.len());
        let places = &self.borders[first - 1..=last];
        let (head, tail) = (&places[..2], &places[places.len() - 2..]);
        let mut stored = u64::from(head[0].stored)..u64::from(tail[1].stored);
        if is_plain(head) {
            stored.start += offset - u64::from(head[0].plain);
        }
        if is_plain(tail) {
            stored.end -= u64::from(tail[1].plain) - end;
        }
        (places, stored)
    }

    /// The number of borders at or before a plain offset.
    ///
    /// Most steps of a binary search over all borders miss the CPU's cache. So this first searches
    /// near the place where the border would be if all frames had the same size.
    fn borders_until(&self, offset: u64) -> usize {
        const NEAR: usize = 24;
        let is_before = |at: &FrameOffset| u64::from(at.plain) <= offset;
        let last = self.borders.len() - 1;
        let end = u64::from(self.borders[last].plain);

        let guess = (offset.min(end) * last as u64 / end) as usize;
        let (low, high) = (guess.saturating_sub(NEAR), last.min(guess + NEAR));
        if is_before(&self.borders[low]) && !is_before(&self.borders[high]) {
            return low + self.borders[low..high].partition_point(is_before);
        }
        self.borders.partition_point(is_before)
    }

    /// Evicts the units of the page cache that begin within these bytes. A pass over the file thus
    /// evicts each unit once, and does not discard its own readahead.
    pub(super) fn uncache(&self, file: &dyn File, offset: u64, length: usize) {
        let (_, stored) = self.around(offset, length);
        let start = stored.start.next_multiple_of(crate::disk::CACHE_UNIT_BYTES);
        file.uncache(start, stored.end.saturating_sub(start));
    }

    /// Reads plain bytes with one read of the file. A frame that does not unpack is `InvalidData`.
    pub(super) fn read(
        &self,
        file: &dyn File,
        offset: u64,
        length: usize,
        codec: Codec,
        decompressors: &DecompressorPool,
    ) -> io::Result<Vec<u8>> {
        let (places, range) = self.around(offset, length);
        let mut stored = vec![0; (range.end - range.start) as usize];
        nonblocking::read_exact_at(file, range.start, &mut stored)?;
        if places.windows(2).all(is_plain) {
            return Ok(stored);
        }

        let mut plain = vec![0; length];
        let (mut unread, mut unfilled) = (&stored[..], &mut plain[..]);
        for borders in places.windows(2) {
            let skip = offset.saturating_sub(borders[0].plain.into()) as usize;
            let frame_bytes = (borders[1].plain - borders[0].plain) as usize;
            let (source, target);
            (target, unfilled) = unfilled.split_at_mut((frame_bytes - skip).min(unfilled.len()));
            if is_plain(borders) {
                (source, unread) = unread.split_at(target.len());
                target.copy_from_slice(source);
                continue;
            }

            (source, unread) = unread.split_at((borders[1].stored - borders[0].stored) as usize);
            if target.len() == frame_bytes {
                codec.decompress(source, target, decompressors)?;
            } else {
                // A frame of format version 2 has several records.
                let mut frame = vec![0; frame_bytes];
                codec.decompress(source, &mut frame, decompressors)?;
                target.copy_from_slice(&frame[skip..skip + target.len()]);
            }
        }
        assert!(unread.is_empty() && unfilled.is_empty());
        Ok(plain)
    }
}

fn is_plain(borders: &[FrameOffset]) -> bool {
    borders[1].plain - borders[0].plain == borders[1].stored - borders[0].stored
}

/// Notes the plain and the stored size of the next frame.
pub(super) fn add_size(sizes: &mut Vec<(u64, u64)>, (plain, stored): (u64, u64)) {
    match sizes.last_mut() {
        // Any part of a plain frame can be read, so neighbours need only one entry.
        Some(last) if last.0 == last.1 && plain == stored => {
            *last = (last.0 + plain, last.1 + stored);
        }
        _ => sizes.push((plain, stored)),
    }
}

/// Writes the records of a new file as frames.
pub(super) struct FrameWriter<'a> {
    file: PacedFile<'a>,
    /// A buffer for the current record.
    record: Vec<u8>,
    /// Frames that are not written yet. They belong at `offset`.
    pending: Vec<u8>,
    offset: u64,
    sizes: Vec<(u64, u64)>,
}

impl<'a> FrameWriter<'a> {
    pub(super) fn new(file: PacedFile<'a>, header: &[u8]) -> Self {
        assert_eq!(header.len() as u64, HEADER_BYTES);
        FrameWriter {
            file,
            record: Vec::new(),
            pending: header.to_vec(),
            offset: 0,
            sizes: Vec::new(),
        }
    }

    /// Adds the record that `encode` appends.
    pub(super) fn push(&mut self, encode: impl FnOnce(&mut Vec<u8>)) -> Result<(), Fault> {
        self.record.clear();
        encode(&mut self.record);
        let stored = codec::store(&self.record, &mut self.pending);
        add_size(&mut self.sizes, (self.record.len() as u64, stored as u64));

        if self.pending.len() >= super::block::BLOCK_BYTES {
            self.write()?;
        }
        Ok(())
    }

    /// Writes the rest, and behind it what `footer` makes of the frames' sizes. Syncs the file.
    /// Returns the frames and the size of the footer.
    pub(super) fn finish(
        mut self,
        footer: impl FnOnce(&[(u64, u64)]) -> Vec<u8>,
    ) -> Result<(Frames, u64), Fault> {
        self.write()?;
        let footer = footer(&self.sizes);
        self.file.write_at(self.offset, &footer)?;
        self.file.finish()?;
        let frames = Frames::new(&self.sizes).expect("a segment has less than 4 GiB");
        assert!(frames.end().is_none_or(|(_, end)| end == self.offset));
        Ok((frames, footer.len() as u64))
    }

    fn write(&mut self) -> Result<(), Fault> {
        self.file.write_at(self.offset, &self.pending)?;
        self.offset += self.pending.len() as u64;
        self.pending.clear();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_border_is_found_however_the_frames_vary() {
        for count in [1, 2, 50, 300] {
            for (first_half, second_half) in [(10, 10), (10, 12), (3, 90), (90, 3)] {
                let size = |at| {
                    if at < count / 2 {
                        first_half
                    } else {
                        second_half
                    }
                };
                let sizes = Vec::from_iter((0..count).map(|at| (size(at), 1)));
                let frames = Frames::new(&sizes).unwrap();

                for offset in 0..frames.end().unwrap().0 + 2 {
                    let is_before = |at: &FrameOffset| u64::from(at.plain) <= offset;
                    let expected = frames.borders.partition_point(is_before);
                    assert_eq!(frames.borders_until(offset), expected);
                }
            }
        }
    }
}
