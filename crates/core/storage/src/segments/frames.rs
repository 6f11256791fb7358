//! Compression of rewritten segments.
//!
//! ```text
//!   plain    | record | record | record | record | small records …     |
//!   stored   | zstd      | zstd     | small records …     |
//! ```
//!
//! Everything else works with the offsets that records have without compression. A [`Frames`] leads from
//! those to the file. Decision 0016 has the measurements behind the sizes.

use std::io::{self, Read as _};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use zstd::bulk::{Compressor, Decompressor};

use super::format::{HEADER_BYTES, PAYLOAD_BYTES_MAX};
use crate::disk::{self, File};
use crate::fault::Fault;
use crate::paced::PacedFile;

/// A frame ends with the record that brings it to this size.
pub(super) const FRAME_BYTES: usize = 16 << 10;
/// Smaller records are not compressed: a read of one would have to unpack dozens.
pub(super) const RECORD_BYTES_MIN: usize = 512;
const LEVEL: i32 = 1;
/// Idle decompressors that are kept. Each has about 100 KiB.
const IDLE_MAX: usize = 4;

/// Maps an uncompressed offset to its offset in the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct FrameOffset {
    plain: u32,
    stored: u32,
}

/// The borders of a segment's frames. Empty if its records lie in the file as they were appended.
#[derive(Clone, Debug, Default)]
pub(super) struct Frames(Arc<[FrameOffset]>);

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
        Some(Frames(places.into()))
    }

    /// The plain and the stored offset of the end of the last record.
    pub(super) fn end(&self) -> Option<(u64, u64)> {
        let end = self.0.last()?;
        Some((end.plain.into(), end.stored.into()))
    }

    /// The frames that have some of these plain bytes, and the part of the file that is needed of them.
    fn around(&self, offset: u64, length: usize) -> (&[FrameOffset], std::ops::Range<u64>) {
        let end = offset + length as u64;
        if self.0.is_empty() {
            return (&[], offset..end);
        }
        let first = self.0.partition_point(|at| u64::from(at.plain) <= offset);
        let last = self.0.partition_point(|at| u64::from(at.plain) < end);
        assert!(0 < first && first <= last && last < self.0.len());
        let places = &self.0[first - 1..=last];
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
        decompressors: &DecompressorPool,
    ) -> io::Result<Vec<u8>> {
        let (places, range) = self.around(offset, length);
        let mut stored = vec![0; (range.end - range.start) as usize];
        disk::read_exact_at(file, range.start, &mut stored)?;
        if places.windows(2).all(is_plain) {
            return Ok(stored);
        }
        let (mut rest, mut plain, mut frame) =
            (&stored[..], Vec::with_capacity(length), Vec::new());
        for borders in places.windows(2) {
            let skip = offset.saturating_sub(borders[0].plain.into()) as usize;
            let frame_bytes = (borders[1].plain - borders[0].plain) as usize;
            let wanted = (frame_bytes - skip).min(length - plain.len());
            if is_plain(borders) {
                plain.extend_from_slice(&rest[..wanted]);
                rest = &rest[wanted..];
                continue;
            }
            let packed;
            (packed, rest) = rest.split_at((borders[1].stored - borders[0].stored) as usize);
            decompressors.unpack(packed, frame_bytes, &mut frame)?;
            plain.extend_from_slice(&frame[skip..skip + wanted]);
        }
        assert_eq!((plain.len(), rest.len()), (length, 0));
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

/// The content and the stored size of the compressed frame with which `stored` begins.
pub(super) fn unpack_first(stored: &[u8]) -> Option<(Bytes, usize)> {
    let bytes = zstd::zstd_safe::find_frame_compressed_size(stored).ok()?;
    // Decompress as a stream, because a corrupt frame may claim any size.
    let frame = zstd::stream::read::Decoder::with_buffer(&stored[..bytes]).ok()?;
    let mut plain = Vec::new();
    let most = (FRAME_BYTES + PAYLOAD_BYTES_MAX) as u64;
    frame.take(most).read_to_end(&mut plain).ok()?;
    (plain.len() > bytes).then(|| (plain.into(), bytes))
}

/// Decompressors shared by a store's readers. Creating one costs more than decompressing a frame.
#[derive(Default)]
pub(super) struct DecompressorPool(Mutex<Vec<Decompressor<'static>>>);

impl DecompressorPool {
    fn unpack(&self, packed: &[u8], bytes: usize, out: &mut Vec<u8>) -> io::Result<()> {
        let idle = || self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let taken = idle().pop();
        let mut unpacker = taken.map_or_else(Decompressor::new, Ok)?;
        out.clear();
        out.reserve(bytes);
        let unpacked = unpacker.decompress_to_buffer(packed, out);
        let mut idle = idle();
        if idle.len() < IDLE_MAX {
            idle.push(unpacker);
        }
        match unpacked {
            Ok(length) if length == bytes => Ok(()),
            _ => Err(io::ErrorKind::InvalidData.into()),
        }
    }
}

/// A reusable zstd context for compressing frames.
#[derive(Default)]
pub(super) struct FrameCompressor(Option<Compressor<'static>>);

impl FrameCompressor {
    /// `None` if that saves less than an eighth.
    pub(super) fn pack(&mut self, plain: &[u8]) -> Option<Vec<u8>> {
        if self.0.is_none() {
            self.0 = Compressor::new(LEVEL).ok();
        }
        let packed = self.0.as_mut()?.compress(plain).ok()?;
        (packed.len() < plain.len() - plain.len() / 8).then_some(packed)
    }
}

/// Writes the records of a new file as frames.
pub(super) struct FrameWriter<'a> {
    file: PacedFile<'a>,
    packer: FrameCompressor,
    /// The frame that is being filled, and the number of its records.
    frame: Vec<u8>,
    records: usize,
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
            packer: FrameCompressor::default(),
            frame: Vec::new(),
            records: 0,
            pending: header.to_vec(),
            offset: 0,
            sizes: Vec::new(),
        }
    }

    /// Adds the record that `encode` appends.
    pub(super) fn push(&mut self, encode: impl FnOnce(&mut Vec<u8>)) -> Result<(), Fault> {
        assert!(self.frame.len() < FRAME_BYTES, "a full frame is closed");
        encode(&mut self.frame);
        self.records += 1;
        if self.frame.len() >= FRAME_BYTES {
            self.close_frame();
        }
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
        self.close_frame();
        self.write()?;
        let footer = footer(&self.sizes);
        self.file.write_at(self.offset, &footer)?;
        self.file.finish()?;
        let frames = Frames::new(&self.sizes).expect("a segment has less than 4 GiB");
        assert!(frames.end().is_none_or(|(_, end)| end == self.offset));
        Ok((frames, footer.len() as u64))
    }

    fn close_frame(&mut self) {
        let Some(average) = self.frame.len().checked_div(self.records) else {
            return;
        };
        let packed = (average >= RECORD_BYTES_MIN).then(|| self.packer.pack(&self.frame));
        let packed = packed.flatten();
        let stored = packed.as_ref().unwrap_or(&self.frame);
        self.pending.extend_from_slice(stored);
        let size = (self.frame.len() as u64, stored.len() as u64);
        add_size(&mut self.sizes, size);
        self.frame.clear();
        self.records = 0;
    }

    fn write(&mut self) -> Result<(), Fault> {
        self.file.write_at(self.offset, &self.pending)?;
        self.offset += self.pending.len() as u64;
        self.pending.clear();
        Ok(())
    }
}
