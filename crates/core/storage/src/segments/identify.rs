//! Identifies a corrupt record that no footer describes.
//!
//! The index needs the record's revision and key, and a repair needs the size and the sum of its
//! payload. If only one byte is wrong, the checksum shows which one, and so gives all of these. The
//! corrected value is never served: larger damage can resemble one wrong byte.

use prost::Message as _;

use super::format::{self, KeyMeta, Payload, RECORD_HEADER_BYTES, RecordHead};

/// In larger records, only a single bit is located. That keeps the chance that larger damage passes
/// for it at 0.1% or less up to 512 KiB, and it matters only if that damage has changed the key.
const ANY_BYTE_MAX: usize = 16 << 10;
/// CRC-32C's polynomial, in reflected bit order.
const POLYNOMIAL: u32 = 0x82f6_3b78;
/// The bytes of a record's checksum, and those of its length.
const CHECKSUM: std::ops::Range<usize> = 0..4;
const LENGTH: std::ops::Range<usize> = 4..8;

/// What a footer would say about a record.
pub(super) struct Identity {
    pub head: RecordHead,
    pub payload: Payload,
    pub meta: KeyMeta,
}

/// Identifies the corrupt record at the beginning of `bytes`, which reach to the valid end of the
/// file. `None` unless exactly one change of one byte gives it a valid checksum.
pub(super) fn identify(bytes: &[u8], seed: u32, offset: u64) -> Option<Identity> {
    let header: [u8; RECORD_HEADER_BYTES] = *bytes.first_chunk()?;
    let located = format::peek_record_bytes(bytes).map(|length| {
        locate(
            length,
            format::checksum_error(&bytes[..length], seed, offset),
        )
    });
    // A wrong length changes which bytes the checksum covers, so try each one.
    let lengths = LENGTH.flat_map(|at| (1..=u8::MAX).map(move |bits| (at, bits)));

    let errors = located.into_iter().flatten().chain(lengths);
    let mut found = errors.filter_map(|(at, bits)| {
        let mut header = header;
        if LENGTH.contains(&at) {
            header[at] ^= bits;
        }
        let length = usize::try_from(format::claimed_record_bytes(&header)?).ok()?;
        if length > ANY_BYTE_MAX && !bits.is_power_of_two() {
            return None;
        }

        let mut record = bytes.get(..length)?.to_vec();
        record[at] ^= bits;
        let head = format::decode_record(&record, seed, offset).ok()?;
        let kv = &record[RECORD_HEADER_BYTES..];
        Some(Identity {
            head,
            payload: format::payload_of(kv),
            meta: KeyMeta::decode(kv).ok()?,
        })
    });
    found.next().filter(|_| found.next().is_none())
}

/// The header of a dead record with any damage, if an intact record follows where it claims to end.
/// No reader needs more of it.
pub(super) fn skip_dead(bytes: &[u8], seed: u32, offset: u64) -> Option<Identity> {
    let head = format::claimed_head(bytes)?;
    let (record, rest) = bytes.split_at(head.record_bytes());
    format::decode_record(rest, seed, offset + record.len() as u64).ok()?;
    Some(Identity {
        head,
        payload: format::payload_of(&record[RECORD_HEADER_BYTES..]),
        meta: KeyMeta::default(),
    })
}

/// The positions and the wrong bits of single bytes that would cause this error in the checksum of
/// a record of `length` bytes.
fn locate(length: usize, mut error: u32) -> Vec<(usize, u8)> {
    let in_checksum = CHECKSUM.zip(error.to_le_bytes());
    let mut found: Vec<_> = in_checksum
        .filter(|(at, bits)| u32::from(*bits) << (8 * at) == error)
        .collect();

    // A CRC is linear. Run it backward over the error, until that fits into the current byte.
    for at in (LENGTH.end..length).rev() {
        error = before_byte(error);
        found.extend(u8::try_from(error).ok().map(|bits| (at, bits)));
    }
    found
}

/// The offset below 4 GiB at which this whole record has a valid checksum. Any bytes have one, so
/// the result proves nothing.
pub(super) fn offset_of(record: &[u8], seed: u32) -> u32 {
    let covered = size_of::<u64>() + record.len() - CHECKSUM.end;
    let error = format::checksum_error(record, seed, 0);
    (0..covered).fold(error, |error, _| before_byte(error))
}

/// The error of a CRC one byte earlier.
fn before_byte(error: u32) -> u32 {
    (0..u8::BITS).fold(error, |error, _| match error >> 31 {
        0 => error << 1,
        _ => (error ^ POLYNOMIAL) << 1 | 1,
    })
}
