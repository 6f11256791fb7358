//! The bytes of a catalog file: a header, then frames. `docs/internals/formats/catalog.md` draws them.
//!
//! The head of a frame has its own checksum. So the length in it can be trusted before the payload
//! is read, and an intact frame after a corrupt one can be found. The checksum of the payload is
//! chained: it covers all payloads since the header, so a frame is valid only after exactly those
//! frames.

use bytes::Bytes;
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint, key_len, uint32};

use super::{Commit, Table};
use crate::segments::SegmentEnd;

/// Bytes of the file header.
pub(super) const HEADER_BYTES: usize = 32;
/// Bytes of a frame before its payload.
pub(super) const HEAD_BYTES: usize = 20;
/// The format version this program writes, and the newest it reads.
pub(super) const VERSION: u32 = 2;
/// Has the same bytes. Its readers do not know the marks of dead records.
const VERSION_FIRST: u32 = 1;
/// The largest payload of a frame.
pub(super) const PAYLOAD_BYTES_MAX: u64 = 1 << 30;

/// Tags and lengths of one op take at most this.
const OP_OVERHEAD_BYTES_MAX: usize = 20;

const MAGIC: [u8; 8] = *b"QRTCATLG";

/// The payload of a frame: changes of tables and, if the frame is a commit, a [`Mark`]. Frames
/// without a mark occur only in the base at the beginning of a generation.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Frame {
    #[prost(message, optional, tag = "1")]
    pub mark: Option<Mark>,
    #[prost(bool, tag = "2")]
    pub clear: bool,
    #[prost(message, repeated, tag = "3")]
    pub ops: Vec<FrameOp>,
}

/// The part of a commit that makes data valid: applied index and ends of the segments.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Mark {
    #[prost(uint64, tag = "1")]
    pub index: u64,
    #[prost(uint64, tag = "2")]
    pub term: u64,
    #[prost(message, repeated, tag = "3")]
    pub segments: Vec<FrameSegment>,
}

/// A [`SegmentEnd`] as encoded.
#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct FrameSegment {
    #[prost(uint64, tag = "1")]
    pub sequence: u64,
    #[prost(uint32, tag = "2")]
    pub generation: u32,
    #[prost(uint64, tag = "3")]
    pub end: u64,
    #[prost(uint32, tag = "4")]
    pub records: u32,
    #[prost(bool, tag = "5")]
    pub sealed: bool,
}

/// An [`super::Op`] as encoded.
#[derive(Clone, PartialEq, Message)]
pub(super) struct FrameOp {
    #[prost(uint32, tag = "1")]
    pub table: u32,
    #[prost(bytes = "bytes", tag = "2")]
    pub key: Bytes,
    #[prost(bytes = "bytes", optional, tag = "3")]
    pub value: Option<Bytes>,
}

/// An [`super::Op`] whose bytes are elsewhere.
pub(super) type OpRef<'a> = (Table, &'a [u8], Option<&'a [u8]>);

/// Appends the bytes of one of [`Frame::ops`]. A [`FrameOp`] would need a copy of key and value.
fn encode_op((table, key, value): OpRef<'_>, out: &mut Vec<u8>) {
    let fields = [(2, Some(key).filter(|key| !key.is_empty())), (3, value)];
    let fields = fields.map(|(tag, bytes)| Some((tag, bytes?)));
    let size = |(tag, bytes): &(u32, &[u8])| {
        key_len(*tag) + encoded_len_varint(bytes.len() as u64) + bytes.len()
    };
    let sizes: usize = fields.iter().flatten().map(size).sum();
    let table = table as u32;
    encode_key(3, WireType::LengthDelimited, out);
    encode_varint((uint32::encoded_len(1, &table) + sizes) as u64, out);
    let end = out.len() + uint32::encoded_len(1, &table) + sizes;
    uint32::encode(1, &table, out);
    for (tag, bytes) in fields.into_iter().flatten() {
        encode_key(tag, WireType::LengthDelimited, out);
        encode_varint(bytes.len() as u64, out);
        out.extend_from_slice(bytes);
    }
    assert_eq!(out.len(), end, "an op has the length that stands before it");
}

impl Mark {
    pub(super) fn of(commit: &Commit) -> Mark {
        let segments = commit.segments.iter().map(|end| {
            let SegmentEnd {
                sequence,
                generation,
                end,
                records,
                sealed,
            } = *end;
            FrameSegment {
                sequence,
                generation,
                end,
                records,
                sealed,
            }
        });
        Mark {
            index: commit.applied.0,
            term: commit.applied.1,
            segments: segments.collect(),
        }
    }

    pub(super) fn segment_ends(&self) -> Vec<SegmentEnd> {
        let ends = self.segments.iter().map(|segment| {
            let FrameSegment {
                sequence,
                generation,
                end,
                records,
                sealed,
            } = *segment;
            SegmentEnd {
                sequence,
                generation,
                end,
                records,
                sealed,
            }
        });
        ends.collect()
    }
}

/// Position in the chain of frames.
#[derive(Clone, Copy, Debug)]
pub(super) struct FrameWriter {
    /// Checksum of the file header. The checksums of frame heads start from it.
    seed: u32,
    /// The checksum of the last payload, or the seed.
    chain: u32,
    /// The number of the next frame, from 1.
    number: u64,
    pub version: u32,
}

/// A frame head whose checksum is right.
#[derive(Clone, Copy, Debug)]
pub(super) struct Head {
    pub payload_bytes: u64,
    pub number: u64,
    crc: u32,
}

/// Ways in which a file header can be wrong.
pub(super) enum HeaderError {
    Version(u32),
    Corrupt(&'static str),
}

impl FrameWriter {
    /// The header of a new generation, and the writer for its first frame.
    pub(super) fn begin(generation: u64) -> ([u8; HEADER_BYTES], FrameWriter) {
        FrameWriter::of_version(generation, VERSION)
    }

    fn of_version(generation: u64, version: u32) -> ([u8; HEADER_BYTES], FrameWriter) {
        let mut header = [0; HEADER_BYTES];
        header[..8].copy_from_slice(&MAGIC);
        header[8..12].copy_from_slice(&version.to_le_bytes());
        header[16..24].copy_from_slice(&generation.to_le_bytes());
        let seed = crc32c::crc32c(&header[..28]);
        header[28..].copy_from_slice(&seed.to_le_bytes());
        (
            header,
            FrameWriter {
                seed,
                chain: seed,
                number: 1,
                version,
            },
        )
    }

    /// Checks the header of an existing generation.
    pub(super) fn resume(header: &[u8], generation: u64) -> Result<FrameWriter, HeaderError> {
        if header.len() < HEADER_BYTES || header[..8] != MAGIC {
            return Err(HeaderError::Corrupt("invalid catalog header"));
        }
        if crc32c::crc32c(&header[..28]) != u32_at(header, 28) {
            return Err(HeaderError::Corrupt("header checksum mismatch"));
        }
        let version = u32_at(header, 8);
        if !(VERSION_FIRST..=VERSION).contains(&version) {
            return Err(HeaderError::Version(version));
        }
        let (expected, writer) = FrameWriter::of_version(generation, version);
        if header[..HEADER_BYTES] != expected {
            return Err(HeaderError::Corrupt(
                "the header belongs to another generation",
            ));
        }
        Ok(writer)
    }

    /// Encodes a frame. Returns its bytes and the writer for the frame after it.
    ///
    /// # Panics
    /// If the payload exceeds the format's limit (1 GiB), far more than a checkpoint may gather.
    pub(super) fn frame<'a>(
        &self,
        mark: Option<&Mark>,
        clear: bool,
        ops: impl Iterator<Item = OpRef<'a>> + Clone,
    ) -> (Vec<u8>, FrameWriter) {
        let without_ops = Frame {
            mark: mark.cloned(),
            clear,
            ops: Vec::new(),
        };
        let size = |(_, key, value): OpRef<'_>| {
            OP_OVERHEAD_BYTES_MAX + key.len() + value.map_or(0, <[u8]>::len)
        };
        let sizes: usize = ops.clone().map(size).sum();
        let mut bytes = Vec::with_capacity(HEAD_BYTES + without_ops.encoded_len() + sizes);
        bytes.resize(HEAD_BYTES, 0);
        without_ops.encode(&mut bytes).expect("a vector grows");
        ops.for_each(|op| encode_op(op, &mut bytes));
        let payload_bytes = bytes.len() - HEAD_BYTES;
        assert!(
            payload_bytes <= without_ops.encoded_len() + sizes,
            "ops exceed their estimate"
        );
        assert!(
            payload_bytes as u64 <= PAYLOAD_BYTES_MAX,
            "a commit of {payload_bytes} bytes"
        );
        bytes[4..8].copy_from_slice(&(payload_bytes as u32).to_le_bytes());
        bytes[8..16].copy_from_slice(&self.number.to_le_bytes());
        let chain = crc32c::crc32c_append(self.chain, &bytes[HEAD_BYTES..]);
        bytes[16..20].copy_from_slice(&chain.to_le_bytes());
        let head = crc32c::crc32c_append(self.seed, &bytes[4..HEAD_BYTES]);
        bytes[..4].copy_from_slice(&head.to_le_bytes());
        (
            bytes,
            FrameWriter {
                chain,
                number: self.number + 1,
                ..*self
            },
        )
    }

    /// Decodes the head at the beginning of `bytes` if its checksum is right. The frame number is
    /// not checked.
    pub(super) fn head(&self, bytes: &[u8]) -> Option<Head> {
        let head = bytes.get(..HEAD_BYTES)?;
        if crc32c::crc32c_append(self.seed, &head[4..]) != u32_at(head, 0) {
            return None;
        }
        let payload_bytes = u64::from(u32_at(head, 4));
        let number = u64::from_le_bytes(head[8..16].try_into().expect("a slice of eight bytes"));
        (payload_bytes <= PAYLOAD_BYTES_MAX).then_some(Head {
            payload_bytes,
            number,
            crc: u32_at(head, 16),
        })
    }

    /// The number that the next frame must have.
    pub(super) fn number(&self) -> u64 {
        self.number
    }

    /// Checks a payload against its head. Returns the writer for the frame after it.
    pub(super) fn accept(&self, head: &Head, payload: &[u8]) -> Option<FrameWriter> {
        assert_eq!(payload.len() as u64, head.payload_bytes);
        let chain = crc32c::crc32c_append(self.chain, payload);
        (head.number == self.number && chain == head.crc).then_some(FrameWriter {
            chain,
            number: self.number + 1,
            ..*self
        })
    }
}

/// The caller has checked that the bytes are there.
fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("a slice of four bytes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_has_the_bytes_that_the_library_would_write() {
        let long = vec![7; 20_000];
        let keys = [&b""[..], b"k", &long[..127], &long];
        let values = [None, Some(&b""[..]), Some(&long[..128]), Some(&long)];
        let pairs = keys.map(|key| values.map(|value| (Table::V2, key, value)));
        let ops = pairs.as_flattened().iter().copied();
        let copy = |(table, key, value): OpRef<'_>| FrameOp {
            table: table as u32,
            key: Bytes::copy_from_slice(key),
            value: value.map(Bytes::copy_from_slice),
        };
        let frame = Frame {
            mark: Some(Mark::of(&Commit::default())),
            clear: true,
            ops: ops.clone().map(copy).collect(),
        };
        let (bytes, _) = FrameWriter::begin(1)
            .1
            .frame(frame.mark.as_ref(), true, ops);
        assert!(bytes[HEAD_BYTES..] == frame.encode_to_vec());
    }
}
