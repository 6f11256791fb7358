//! The bytes of a segment file: header, records, footer. `docs/internals/formats/segments.md` draws them.
//!
//! Pure functions between bytes and values. Nothing here reads a file. No input can make it panic,
//! or allocate more than the input's own length.

use bytes::Bytes;
use prost::Message;
use prost::encoding::{decode_varint, encode_varint};

use super::codec::Codec;
use super::frames::Frames;
use super::{RecordMeta, Revision};
use crate::planted;

/// Bytes of the segment header.
pub(super) const HEADER_BYTES: u64 = 32;
/// Bytes of a record before its payload.
pub const RECORD_HEADER_BYTES: usize = 20;
/// Bytes of the footer before its entries.
pub(super) const FOOTER_HEADER_BYTES: usize = 24;
/// The format version of rewritten files, and the newest that this program reads.
pub(super) const VERSION: u32 = 3;
/// The format version of the files that checkpoints write. Version 3 changes only compressed frames.
const VERSION_UNCOMPRESSED: u32 = 2;
/// Footers of this version have neither sums nor frames.
pub(super) const VERSION_FIRST: u32 = 1;
/// The largest payload of a record. Requests are far smaller: etcd limits them to 1.5 MiB by
/// default, and gRPC has its own limit.
pub(super) const PAYLOAD_BYTES_MAX: usize = 1 << 30;

const HEADER_MAGIC: [u8; 8] = *b"QRTSEGMT";
const FOOTER_MAGIC: [u8; 8] = *b"QRTSEGFT";
const TOMBSTONE: u32 = 1 << 31;
/// The largest `sub` of a revision: the top bit of its field is the tombstone mark.
pub(super) const SUB_MAX: i64 = (TOMBSTONE - 1) as i64;

const FLAG_TOMBSTONE: u8 = 1;
const FLAG_SUB: u8 = 2;
const FLAG_LEASE: u8 = 4;
/// This record created the key: `create_revision` equals the revision, and `version` is 1.
const FLAG_FIRST: u8 = 8;
const FLAGS_ALL: u8 = 15;

/// Identifies a segment file. A rewrite keeps the sequence and raises the generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SegmentId {
    pub sequence: u64,
    pub generation: u32,
}

impl SegmentId {
    /// The file name. Names sorted by bytes are in the order of their sequences.
    pub(super) fn file_name(self) -> String {
        format!("seg-{:016x}-{:08x}.seg", self.sequence, self.generation)
    }

    /// Parses a file name; `None` if it is not a segment's.
    pub(super) fn parse(name: &str) -> Option<SegmentId> {
        let (sequence, generation) = name
            .strip_prefix("seg-")?
            .strip_suffix(".seg")?
            .split_once('-')?;
        let id = SegmentId {
            sequence: u64::from_str_radix(sequence, 16).ok()?,
            generation: u32::from_str_radix(generation, 16).ok()?,
        };
        (id.file_name() == name).then_some(id)
    }
}

/// The content of a file's header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Header {
    pub id: SegmentId,
    pub version: u32,
    pub salt: u32,
    /// Its checksum, from which those of all records and of the footer start. So bytes from another
    /// segment, another generation, or another member's file of the same name never pass the check.
    pub seed: u32,
}

impl Header {
    /// The header of a new file without compression.
    pub(super) fn new(id: SegmentId, salt: u32) -> Header {
        Header::of_version(id, salt, VERSION_UNCOMPRESSED)
    }

    pub(super) fn codec(&self) -> Codec {
        match self.version {
            ..=2 => Codec::Zstandard,
            _ => Codec::Lz4,
        }
    }

    pub(super) fn of_version(id: SegmentId, salt: u32, version: u32) -> Header {
        let header = Header {
            id,
            version,
            salt,
            seed: 0,
        };
        Header {
            seed: crc32c::crc32c(&header.encode()[..28]),
            ..header
        }
    }

    pub(super) fn encode(&self) -> [u8; HEADER_BYTES as usize] {
        let mut header = [0; HEADER_BYTES as usize];
        header[..8].copy_from_slice(&HEADER_MAGIC);
        header[8..12].copy_from_slice(&self.version.to_le_bytes());
        header[12..16].copy_from_slice(&self.salt.to_le_bytes());
        header[16..24].copy_from_slice(&self.id.sequence.to_le_bytes());
        header[24..28].copy_from_slice(&self.id.generation.to_le_bytes());
        header[28..].copy_from_slice(&self.seed.to_le_bytes());
        header
    }
}

/// Ways in which a header can be wrong.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum HeaderError {
    /// Written by a newer program.
    Version(u32),
    /// The header is missing or corrupt.
    Corrupt(&'static str),
    /// A sound header, but of another segment.
    Other(SegmentId),
}

/// Checks a header.
pub(super) fn decode_header(bytes: &[u8], expected: SegmentId) -> Result<Header, HeaderError> {
    if bytes.len() < HEADER_BYTES as usize {
        return Err(HeaderError::Corrupt("the file is shorter than a header"));
    }
    if bytes[..8] != HEADER_MAGIC {
        return Err(HeaderError::Corrupt("invalid segment header"));
    }
    let seed = crc32c::crc32c(&bytes[..28]);
    if u32_at(bytes, 28) != seed {
        return Err(HeaderError::Corrupt("header checksum mismatch"));
    }
    let version = u32_at(bytes, 8);
    if !(VERSION_FIRST..=VERSION).contains(&version) {
        return Err(HeaderError::Version(version));
    }
    let id = SegmentId {
        sequence: u64_at(bytes, 16),
        generation: u32_at(bytes, 24),
    };
    if id == expected {
        Ok(Header {
            id,
            version,
            salt: u32_at(bytes, 12),
            seed,
        })
    } else {
        Err(HeaderError::Other(id))
    }
}

/// Appends one record to `out`. `offset` is the record's place in the file.
pub(super) fn encode_record(
    out: &mut Vec<u8>,
    seed: u32,
    offset: u64,
    revision: Revision,
    tombstone: bool,
    payload: &[u8],
) {
    assert!(offset >= HEADER_BYTES, "a record lies behind the header");
    assert!(
        payload.len() <= PAYLOAD_BYTES_MAX
            && (0..=SUB_MAX).contains(&revision.sub)
            && revision.main >= 0
    );
    let start = out.len();
    out.extend_from_slice(&[0; 4]);
    out.extend_from_slice(&(payload.len() as u32).to_le_bytes());
    out.extend_from_slice(&(revision.main as u64).to_le_bytes());
    out.extend_from_slice(&pack_sub(revision.sub, tombstone).to_le_bytes());
    out.extend_from_slice(payload);
    let crc = record_crc(seed, offset, &out[start + 4..]);
    out[start..start + 4].copy_from_slice(&crc.to_le_bytes());
}

/// The decoded header of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RecordHead {
    pub revision: Revision,
    pub tombstone: bool,
    pub payload_bytes: usize,
}

impl RecordHead {
    /// Bytes of the whole record.
    pub(super) fn record_bytes(&self) -> usize {
        RECORD_HEADER_BYTES + self.payload_bytes
    }
}

/// Checks the record at the beginning of `bytes`. `offset` is its place in the file. The error says
/// what is wrong.
pub(super) fn decode_record(
    bytes: &[u8],
    seed: u32,
    offset: u64,
) -> Result<RecordHead, &'static str> {
    if bytes.len() < RECORD_HEADER_BYTES {
        return Err("a record header is truncated");
    }
    let payload_bytes = u32_at(bytes, 4) as usize;
    if payload_bytes > PAYLOAD_BYTES_MAX || bytes.len() - RECORD_HEADER_BYTES < payload_bytes {
        return Err("a record length exceeds the available data");
    }
    let checksum = record_crc(seed, offset, &bytes[4..RECORD_HEADER_BYTES + payload_bytes]);
    planted!(DamageIsServed: checksum = u32_at(bytes, 0));
    if checksum != u32_at(bytes, 0) {
        return Err("checksum mismatch");
    }
    claimed_head(bytes).ok_or("a revision is out of range")
}

/// The header of the record at the beginning of `bytes`, without checking the checksum. `None`
/// unless `bytes` has the whole record.
pub(super) fn claimed_head(bytes: &[u8]) -> Option<RecordHead> {
    let payload_bytes = peek_record_bytes(bytes)? - RECORD_HEADER_BYTES;
    let (sub, tombstone) = unpack_sub(u32_at(bytes, 16));
    let main = i64::try_from(u64_at(bytes, 8)).ok()?;
    Some(RecordHead {
        revision: Revision { main, sub },
        tombstone,
        payload_bytes,
    })
}

/// The bits in which the stored checksum of this whole record differs from the computed one.
pub(super) fn checksum_error(record: &[u8], seed: u32, offset: u64) -> u32 {
    record_crc(seed, offset, &record[4..]) ^ u32_at(record, 0)
}

/// Bytes of this record according to its length field, without checking the checksum.
/// [`super::verify()`] uses it to continue past corruption.
pub(super) fn claimed_record_bytes(bytes: &[u8]) -> Option<u64> {
    let payload = (bytes.len() >= RECORD_HEADER_BYTES).then(|| u32_at(bytes, 4))?;
    Some(RECORD_HEADER_BYTES as u64 + u64::from(payload))
}

/// The same, if `bytes` has all of it.
pub(super) fn peek_record_bytes(bytes: &[u8]) -> Option<usize> {
    let claimed = claimed_record_bytes(bytes)?;
    (claimed <= bytes.len() as u64).then_some(claimed as usize)
}

/// Packs `sub` and the tombstone mark into one word.
pub(super) fn pack_sub(sub: i64, tombstone: bool) -> u32 {
    sub as u32 | if tombstone { TOMBSTONE } else { 0 }
}

/// The reverse of [`pack_sub`].
pub(super) fn unpack_sub(word: u32) -> (i64, bool) {
    (i64::from(word & !TOMBSTONE), word & TOMBSTONE != 0)
}

fn record_crc(seed: u32, offset: u64, bytes: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c_append(seed, &offset.to_le_bytes()), bytes)
}

/// The fields of `mvccpb.KeyValue` that the key index needs, with etcd's field numbers. Decoding
/// skips the value without copying it.
#[derive(Clone, PartialEq, Message)]
pub(super) struct KeyMeta {
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    #[prost(int64, tag = "2")]
    pub create_revision: i64,
    #[prost(int64, tag = "4")]
    pub version: i64,
    #[prost(int64, tag = "6")]
    pub lease: i64,
}

impl KeyMeta {
    /// The record's description. It borrows the key from `self`.
    pub(super) fn as_meta(&self, revision: Revision, tombstone: bool) -> RecordMeta<'_> {
        RecordMeta {
            revision,
            tombstone,
            key: &self.key,
            create_revision: self.create_revision,
            version: self.version,
            lease: self.lease,
        }
    }
}

/// The size of the key with which a payload begins.
pub(super) fn key_bytes(kv: &[u8]) -> u64 {
    let length = kv
        .strip_prefix(&[0x0a])
        .map(|mut rest| decode_varint(&mut rest));
    length
        .and_then(Result::ok)
        .unwrap_or(0)
        .min(kv.len() as u64)
}

/// The size of a record's payload, and its CRC-32C. Files of the first version have no sums.
pub(super) type Payload = (usize, Option<u32>);

pub(super) fn payload_of(kv: &[u8]) -> Payload {
    (kv.len(), Some(crc32c::crc32c(kv)))
}

/// Writes the entries of a footer, one for each record, in order.
pub(super) struct FooterWriter {
    header: Header,
    body: Vec<u8>,
    key: Vec<u8>,
    main: i64,
    records: u32,
}

impl FooterWriter {
    pub(super) fn new(header: Header) -> FooterWriter {
        FooterWriter {
            header,
            body: vec![0; FOOTER_HEADER_BYTES],
            key: Vec::new(),
            main: 0,
            records: 0,
        }
    }

    /// Adds the next record: flags, difference to the previous revision, payload size, the key
    /// without the prefix it shares with the previous key, and the fields that the index needs.
    pub(super) fn push(&mut self, meta: &RecordMeta, (payload_bytes, sum): Payload) {
        let Revision { main, sub } = meta.revision;
        assert!(main >= self.main, "revision {main} follows {}", self.main);
        let first = meta.create_revision == main && meta.version == 1;
        let flag = |on: bool, bit: u8| if on { bit } else { 0 };
        self.body.push(
            flag(meta.tombstone, FLAG_TOMBSTONE)
                | flag(sub != 0, FLAG_SUB)
                | flag(meta.lease != 0, FLAG_LEASE)
                | flag(first, FLAG_FIRST),
        );
        encode_varint(main.wrapping_sub(self.main) as u64, &mut self.body);
        if sub != 0 {
            encode_varint(sub as u64, &mut self.body);
        }
        encode_varint(payload_bytes as u64, &mut self.body);
        let shared = self
            .key
            .iter()
            .zip(meta.key)
            .take_while(|(a, b)| a == b)
            .count();
        encode_varint(shared as u64, &mut self.body);
        encode_varint((meta.key.len() - shared) as u64, &mut self.body);
        self.body.extend_from_slice(&meta.key[shared..]);
        if !first {
            encode_varint(meta.create_revision as u64, &mut self.body);
            encode_varint(meta.version as u64, &mut self.body);
        }
        if meta.lease != 0 {
            encode_varint(meta.lease as u64, &mut self.body);
        }
        if self.header.version > VERSION_FIRST {
            let sum = sum.expect("only files of the first version lack sums");
            self.body.extend_from_slice(&sum.to_le_bytes());
        }
        self.key.truncate(shared);
        self.key.extend_from_slice(&meta.key[shared..]);
        self.main = main;
        self.records += 1;
    }

    /// The finished footer. `frames` has the plain and the stored size of each frame.
    pub(super) fn finish(mut self, frames: &[(u64, u64)]) -> Vec<u8> {
        assert!(frames.is_empty() || self.header.version > VERSION_FIRST);
        for &(plain, stored) in frames {
            encode_varint(plain, &mut self.body);
            encode_varint(stored, &mut self.body);
        }
        let length = (self.body.len() - FOOTER_HEADER_BYTES) as u64;
        self.body[..8].copy_from_slice(&FOOTER_MAGIC);
        self.body[8..12].copy_from_slice(&self.records.to_le_bytes());
        self.body[16..24].copy_from_slice(&length.to_le_bytes());
        let crc = footer_crc(self.header.seed, &self.body);
        self.body[12..16].copy_from_slice(&crc.to_le_bytes());
        self.body
    }
}

/// Size of the footer that begins here, according to its header (not checked yet). `None` if this
/// is not a footer header.
pub(super) fn footer_bytes(header: &[u8]) -> Option<u64> {
    (header.len() >= FOOTER_HEADER_BYTES && header[..8] == FOOTER_MAGIC)
        .then(|| u64_at(header, 16).saturating_add(FOOTER_HEADER_BYTES as u64))
}

/// Checks a footer and passes its entries to `each`. Returns the frames. The error says what is
/// wrong. The checksum is checked before the first entry, so an error after some entries means a bug
/// in the writer.
pub(super) fn decode_footer(
    bytes: &[u8],
    header: &Header,
    mut each: impl FnMut(&RecordMeta, Payload),
) -> Result<Frames, &'static str> {
    let is_first = header.version == VERSION_FIRST;
    if footer_bytes(bytes) != Some(bytes.len() as u64) {
        return Err("the footer is missing or truncated");
    }
    if footer_crc(header.seed, bytes) != u32_at(bytes, 12) {
        return Err("footer checksum mismatch");
    }
    let records = u32_at(bytes, 8);
    let mut at = Cursor {
        bytes,
        at: FOOTER_HEADER_BYTES,
    };
    let mut key = Vec::new();
    let mut main = 0i64;
    for _ in 0..records {
        let flags = at.byte()?;
        if flags & !FLAGS_ALL != 0 {
            return Err("a footer entry has unknown flags");
        }
        main = main.wrapping_add(at.varint()? as i64);
        let sub = if flags & FLAG_SUB != 0 {
            at.varint()? as i64
        } else {
            0
        };
        let payload_bytes = at.varint()?;
        let shared = at.varint()?;
        if shared > key.len() as u64
            || payload_bytes > PAYLOAD_BYTES_MAX as u64
            || !(0..=SUB_MAX).contains(&sub)
            || main < 0
        {
            return Err("a footer entry is out of range");
        }
        let suffix = at.varint()?;
        key.truncate(shared as usize);
        key.extend_from_slice(at.take(suffix)?);
        let (create_revision, version) = if flags & FLAG_FIRST != 0 {
            (main, 1)
        } else {
            (at.varint()? as i64, at.varint()? as i64)
        };
        let lease = if flags & FLAG_LEASE != 0 {
            at.varint()? as i64
        } else {
            0
        };
        let tombstone = flags & FLAG_TOMBSTONE != 0;
        let sum = match is_first {
            true => None,
            false => Some(u32_at(at.take(4)?, 0)),
        };
        each(
            &RecordMeta {
                revision: Revision { main, sub },
                tombstone,
                key: &key,
                create_revision,
                version,
                lease,
            },
            (payload_bytes as usize, sum),
        );
    }
    let mut frames = Vec::new();
    while at.at < bytes.len() {
        if is_first {
            return Err("the footer has trailing bytes");
        }
        frames.push((at.varint()?, at.varint()?));
    }
    Frames::new(&frames).ok_or("a frame in the footer is out of range")
}

fn footer_crc(seed: u32, footer: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c_append(seed, &footer[..12]), &footer[16..])
}

struct Cursor<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl<'a> Cursor<'a> {
    fn byte(&mut self) -> Result<u8, &'static str> {
        let byte = *self
            .bytes
            .get(self.at)
            .ok_or("a footer entry is truncated")?;
        self.at += 1;
        Ok(byte)
    }

    fn varint(&mut self) -> Result<u64, &'static str> {
        let mut rest = &self.bytes[self.at..];
        // A number has at most ten bytes.
        let why = match rest.len() {
            ..10 => "a footer entry is truncated",
            _ => "a footer entry has an overlong varint",
        };
        let value = decode_varint(&mut rest).map_err(|_| why)?;
        self.at = self.bytes.len() - rest.len();
        Ok(value)
    }

    fn take(&mut self, count: u64) -> Result<&'a [u8], &'static str> {
        let rest = &self.bytes[self.at..];
        if count > rest.len() as u64 {
            return Err("a footer entry is truncated");
        }
        self.at += count as usize;
        Ok(&rest[..count as usize])
    }
}

/// `at + 4` must be within `bytes`; the caller has checked.
fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("a slice of four bytes"))
}

/// `at + 8` must be within `bytes`; the caller has checked.
fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(
        bytes[at..at + 8]
            .try_into()
            .expect("a slice of eight bytes"),
    )
}
