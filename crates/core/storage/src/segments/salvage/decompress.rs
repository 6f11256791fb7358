//! Decompresses a corrupt segment file without its footer.
//!
//! The checksum of a record covers its offset without compression, and a corrupt frame hides its
//! size. But the checksum of the next intact record gives that record's offset, and the record after
//! it confirms the offset.

use std::borrow::Cow;

use bytes::Bytes;

use crate::segments::format::{self, HEADER_BYTES, Header, RECORD_HEADER_BYTES};
use crate::segments::identify::offset_of;

/// Corrupt frames are assumed to be compressed by at most this factor, which is LZ4's limit.
const RATIO_MAX: usize = 255;
/// Ten times the size of a segment. It bounds the memory if the header is a wrong guess.
const OFFSET_MAX: usize = 256 << 20;
/// The first byte of every payload with a key.
const KEY_TAG: u8 = 0x0a;

/// The file with each intact record at its offset. The bytes between them are arbitrary.
pub(super) fn decompressed(stored: &[u8], header: Header) -> Bytes {
    let (start, mut rest) = stored.split_at(HEADER_BYTES as usize);
    let mut plain = start.to_vec();
    // Only a rewrite compresses.
    while header.id.generation > 0 && !rest.is_empty() {
        if let Some((frame, stored_bytes)) = frame_at(rest, header, plain.len()) {
            plain.extend_from_slice(&frame);
            rest = &rest[stored_bytes..];
            continue;
        }

        let Some((skipped, offset)) = next_intact(rest, header, plain.len()) else {
            break;
        };
        plain.extend_from_slice(&rest[..skipped]);
        plain.resize(offset, 0);
        rest = &rest[skipped..];
    }
    plain.extend_from_slice(rest);
    plain.into()
}

/// The content and the stored size of the first frame. Of a compressed one, only the encoding is
/// checked.
fn frame_at(stored: &[u8], header: Header, offset: usize) -> Option<(Cow<'_, [u8]>, usize)> {
    if let Ok(head) = format::decode_record(stored, header.seed, offset as u64) {
        return Some((stored[..head.record_bytes()].into(), head.record_bytes()));
    }

    let (frame, stored_bytes) = header.codec().decompress_first(stored)?;
    Some((Vec::from(frame).into(), stored_bytes))
}

/// For a corrupt frame at `offset`: the stored bytes up to the next intact frame, and its offset.
fn next_intact(stored: &[u8], header: Header, offset: usize) -> Option<(usize, usize)> {
    (1..stored.len()).find_map(|skipped| {
        let rest = &stored[skipped..];
        let possible = offset + skipped..=OFFSET_MAX.min(offset + skipped * RATIO_MAX);
        let confirmed = |frame: &[u8], stored_bytes: usize| {
            let head = format::claimed_head(frame)?;
            if head.revision.main == 0 || frame.get(RECORD_HEADER_BYTES) != Some(&KEY_TAG) {
                return None;
            }
            let found = offset_of(&frame[..head.record_bytes()], header.seed) as usize;
            let next = found + frame.len();
            let is_followed = || {
                frame_at(&rest[stored_bytes..], header, next).is_some_and(|(frame, _)| {
                    format::decode_record(&frame, header.seed, next as u64).is_ok()
                })
            };
            (possible.contains(&found) && is_followed()).then_some((skipped, found))
        };

        let as_plain = format::peek_record_bytes(rest).and_then(|n| confirmed(&rest[..n], n));
        as_plain.or_else(|| {
            let (frame, stored_bytes) = header.codec().decompress_first(rest)?;
            confirmed(&frame, stored_bytes)
        })
    })
}
