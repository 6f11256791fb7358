//! Decodes requests in which a field's wire type differs from the schema. Go skips such a field as
//! unknown, but `prost` rejects the whole message.
//!
//! This fallback runs only for rejected requests, and needs no schema. A single field is itself a
//! valid message, so each field is decoded separately. Nested messages are split in the same way.

use bytes::{Buf, Bytes, BytesMut};
use prost::encoding::{WireType, decode_key, decode_varint, encode_key, encode_varint, skip_field};
use prost::{DecodeError, Message};

/// Depth up to which nested messages are split. Deeper mismatches are refused. This bounds the
/// work, because each level is decoded again.
const DEPTH_MAX: usize = 8;

/// Decodes a message that the library refused because of `why`, without the fields that don't
/// match.
///
/// # Errors
/// `why`, or another fault of the message.
pub(crate) fn decode_rest<M: Message + Default>(
    message: &Bytes,
    why: DecodeError,
) -> Result<M, DecodeError> {
    if !is_mismatch(&why) {
        return Err(why);
    }
    let check = |message| M::decode(message).map(drop);
    M::decode(fitting(check, &mut Vec::new(), message.clone())?)
}

/// Whether a field has the wrong wire type. The library shows this only in the error's text.
fn is_mismatch(why: &DecodeError) -> bool {
    let text = why.to_string();
    text.contains("invalid wire type: ") && text.contains(" (expected ")
}

/// Returns the fields of `content` that match the schema. `content` is that of the nested message
/// that the fields `path` lead to.
fn fitting(
    check: fn(Bytes) -> Result<(), DecodeError>,
    path: &mut Vec<u32>,
    mut content: Bytes,
) -> Result<Bytes, DecodeError> {
    let mut kept = BytesMut::new();
    while content.has_remaining() {
        let mut rest = content.clone();
        let (tag, kind) = decode_key(&mut rest)?;
        let value = rest.clone();
        skip_field(kind, tag, &mut rest, Default::default())?;
        let field = content.split_to(content.len() - rest.len());
        match check(within(path, &field)) {
            Ok(()) => kept.extend_from_slice(&field),
            Err(why) if !is_mismatch(&why) => return Err(why),
            Err(why) => {
                // Check whether the mismatch is the field itself or something in it.
                let empty = empty_field(tag);
                if kind != WireType::LengthDelimited || check(within(path, &empty)).is_err() {
                    continue;
                }
                if path.len() == DEPTH_MAX {
                    return Err(why);
                }
                let mut inner = value.slice(..value.len() - rest.len());
                decode_varint(&mut inner)?;
                path.push(tag);
                let inner = fitting(check, path, inner);
                path.pop();
                put_field(&mut kept, tag, &inner?);
            }
        }
    }
    Ok(kept.freeze())
}

/// Builds a whole message that contains only `field`, at the position `path`.
fn within(path: &[u32], field: &[u8]) -> Bytes {
    let mut message = BytesMut::from(field);
    for tag in path.iter().rev() {
        let content = message.split();
        put_field(&mut message, *tag, &content);
    }
    message.freeze()
}

fn empty_field(tag: u32) -> BytesMut {
    let mut field = BytesMut::new();
    put_field(&mut field, tag, &[]);
    field
}

fn put_field(message: &mut BytesMut, tag: u32, content: &[u8]) {
    encode_key(tag, WireType::LengthDelimited, message);
    encode_varint(content.len() as u64, message);
    message.extend_from_slice(content);
}

#[cfg(test)]
mod tests {
    use super::super::frame::decode;
    use super::*;
    use proto::etcdserverpb as pb;

    /// A field of the wire type varint.
    fn number(tag: u32, value: u64) -> Vec<u8> {
        let mut field = Vec::new();
        encode_key(tag, WireType::Varint, &mut field);
        encode_varint(value, &mut field);
        field
    }

    #[test]
    fn a_field_of_another_wire_type_is_passed_over_wherever_it_stands() {
        // The key of a range is a byte string, and its limit a number.
        let limit = number(3, 7);
        let message = [number(1, 5), b"\x1a\x01x".to_vec(), limit.clone()].concat();
        let range: pb::RangeRequest = decode(message.clone().into()).expect("decoded");
        assert_eq!((&range.key[..], range.limit), (&b""[..], 7));

        // The same within an operation of a transaction, next to a valid one.
        let mut transaction = BytesMut::new();
        for content in [&message, &limit] {
            let mut operation = BytesMut::new();
            put_field(&mut operation, 1, content);
            put_field(&mut transaction, 2, &operation);
        }
        let decoded: pb::TxnRequest = decode(transaction.freeze()).expect("decoded");
        let operation = pb::RequestOp {
            request: Some(pb::request_op::Request::RequestRange(range)),
        };
        assert_eq!(decoded.success, [operation.clone(), operation]);
    }

    #[test]
    fn other_mistakes_are_refused_as_before() {
        let mismatched = number(1, 5);
        for broken in [&b"\x1a\x05x"[..], b"\x0b", b"\x0f", b"\x0a\xff"] {
            for message in [broken.to_vec(), [&mismatched, broken].concat()] {
                assert!(decode::<pb::RangeRequest>(message.into()).is_err());
            }
        }
        // A mismatch below the allowed depth.
        let operation = [&[1, 2][..], &[4, 2].repeat(10)].concat();
        for (depth, is_decoded) in [(2, true), (8, true), (10, false)] {
            let path: Vec<_> = operation[..depth].iter().rev().copied().collect();
            let decoded = decode::<pb::TxnRequest>(within(&path, &mismatched));
            assert_eq!(decoded.is_ok(), is_decoded, "{depth}");
        }
    }
}
