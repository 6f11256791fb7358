//! Converts messages from their binary encoding into JSON, as etcd 3.7 writes it: names as declared,
//! bytes as base64, 64-bit numbers as text, and no fields that have their default value.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Buf as _;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use proto::schema::{Field, Kind, Message};

use super::write_string;

/// Appends a message. `None`: `binary` is not the encoding of such a message.
pub fn message(out: &mut Vec<u8>, binary: &[u8], schema: &Message) -> Option<()> {
    let mut writer = Writer::begin(out, schema);
    writer.fields(out, binary)?;
    writer.end(out)
}

/// Writes a message whose fields arrive one after the other.
pub struct Writer<'a> {
    schema: &'a Message,
    /// The field that was written last. The values of a list follow each other.
    last: Option<&'a Field>,
    /// An inner message that has begun, and the bytes that it lacks.
    inner: Option<(Box<Writer<'a>>, usize)>,
}

impl<'a> Writer<'a> {
    pub fn begin(out: &mut Vec<u8>, schema: &'a Message) -> Self {
        out.push(b'{');
        Writer {
            schema,
            last: None,
            inner: None,
        }
    }

    /// Appends the next fields. They may end between two fields of an inner message. `None`: they
    /// are malformed.
    pub fn fields(&mut self, out: &mut Vec<u8>, mut binary: &[u8]) -> Option<()> {
        while !binary.is_empty() {
            if let Some((mut inner, lacking)) = self.inner.take() {
                let fields;
                (fields, binary) = binary.split_at(lacking.min(binary.len()));
                inner.fields(out, fields)?;
                match lacking - fields.len() {
                    0 => inner.end(out)?,
                    lacking => self.inner = Some((inner, lacking)),
                }
                continue;
            }
            let (number, wire) = decode_key(&mut binary).ok()?;
            let mut fields = self.schema.fields.iter();
            let Some(field) = fields.find(|field| field.number == number) else {
                skip(wire, number, &mut binary)?;
                continue;
            };
            self.name(out, field);
            match wire {
                WireType::LengthDelimited => {
                    let length = usize::try_from(decode_varint(&mut binary).ok()?).ok()?;
                    let Some((value, rest)) = binary.split_at_checked(length) else {
                        let inner = Writer::begin(out, field.kind.message()?);
                        self.inner = Some((Box::new(inner), length));
                        continue;
                    };
                    binary = rest;
                    with_length(out, value, field.kind)?;
                }
                WireType::Varint => plain(out, decode_varint(&mut binary).ok()?, field.kind),
                _ => skip(wire, number, &mut binary)?,
            }
        }
        Some(())
    }

    /// Appends what comes before a value of this field.
    fn name(&mut self, out: &mut Vec<u8>, field: &'a Field) {
        let last = self.last.replace(field);
        let goes_on = field.is_list && last.is_some_and(|last| last.number == field.number);
        if !goes_on {
            end_list(out, last);
        }
        if last.is_some() {
            out.push(b',');
        }
        if !goes_on {
            out.extend(b"\"");
            out.extend(field.name.as_bytes());
            out.extend(if field.is_list { &b"\":["[..] } else { b"\":" });
        }
    }

    /// `None`: an inner message is not complete.
    pub fn end(self, out: &mut Vec<u8>) -> Option<()> {
        self.inner.is_none().then(|| {
            end_list(out, self.last);
            out.push(b'}');
        })
    }
}

fn skip(wire: WireType, number: u32, binary: &mut &[u8]) -> Option<()> {
    skip_field(wire, number, binary, DecodeContext::default()).ok()
}

fn end_list(out: &mut Vec<u8>, last: Option<&Field>) {
    if last.is_some_and(|last| last.is_list) {
        out.push(b']');
    }
}

fn with_length(out: &mut Vec<u8>, mut value: &[u8], kind: Kind) -> Option<()> {
    match kind {
        Kind::Message(_) => {
            let schema = kind.message().expect("it is one");
            return message(out, value, schema);
        }
        Kind::String => write_string(out, value),
        Kind::Bytes => {
            out.push(b'"');
            let begin = out.len();
            out.resize(begin + value.len().div_ceil(3) * 4, 0);
            let written = STANDARD.encode_slice(value, &mut out[begin..]);
            out.truncate(begin + written.expect("there is room for it"));
            out.push(b'"');
        }
        // A list of numbers comes as one value.
        _ => {
            while value.has_remaining() {
                plain(out, decode_varint(&mut value).ok()?, kind);
                if value.has_remaining() {
                    out.push(b',');
                }
            }
        }
    }
    Some(())
}

fn plain(out: &mut Vec<u8>, value: u64, kind: Kind) {
    let signed = value.cast_signed();
    let text = match kind {
        Kind::Bool => (value != 0).to_string(),
        Kind::Int32 | Kind::Uint32 => signed.to_string(),
        Kind::Int64 => format!("\"{signed}\""),
        Kind::Enum(_) => {
            let mut values = kind.values().iter();
            match values.find(|(number, _)| i64::from(*number) == signed) {
                Some((_, name)) => format!("\"{name}\""),
                None => signed.to_string(),
            }
        }
        _ => format!("\"{value}\""),
    };
    out.extend(text.into_bytes());
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use proto::etcdserverpb as pb;
    use proto::methods::Method;
    use proto::mvccpb::{Event, KeyValue};
    use proto::schema;

    use super::*;

    fn write(method: Method, answer: &impl prost::Message) -> String {
        let mut out = Vec::new();
        let written = message(&mut out, &answer.encode_to_vec(), schema::of(method).1);
        written.expect("our own message");
        String::from_utf8(out).expect("text")
    }

    #[test]
    fn answers_look_as_those_of_etcd() {
        let kv = |key: &'static str| KeyValue {
            key: key.into(),
            mod_revision: 7,
            ..Default::default()
        };
        let range = pb::RangeResponse {
            header: Some(pb::ResponseHeader {
                cluster_id: u64::MAX,
                ..Default::default()
            }),
            kvs: vec![kv("a"), kv("ab")],
            more: true,
            count: -1,
        };
        assert_eq!(
            write(Method::Range, &range),
            r#"{"header":{"cluster_id":"18446744073709551615"},"kvs":[{"key":"YQ==","mod_revision":"7"},{"key":"YWI=","mod_revision":"7"}],"more":true,"count":"-1"}"#
        );
        let watch = pb::WatchResponse {
            events: vec![Event {
                r#type: 1,
                kv: Some(kv("a")),
                prev_kv: None,
            }],
            ..Default::default()
        };
        assert_eq!(
            write(Method::Watch, &watch),
            r#"{"events":[{"type":"DELETE","kv":{"key":"YQ==","mod_revision":"7"}}]}"#
        );
        let member = pb::Member {
            id: 5,
            peer_ur_ls: vec!["http://a".into(), "b\"".into()],
            ..Default::default()
        };
        let list = pb::MemberListResponse {
            header: None,
            members: vec![member, pb::Member::default()],
        };
        assert_eq!(
            write(Method::MemberList, &list),
            r#"{"members":[{"ID":"5","peerURLs":["http://a","b\""]},{}]}"#
        );
        let hash = pb::HashKvResponse {
            hash: u32::MAX,
            ..Default::default()
        };
        assert_eq!(write(Method::HashKV, &hash), r#"{"hash":4294967295}"#);
    }

    #[test]
    fn half_a_message_is_an_error() {
        let whole = pb::RangeResponse {
            kvs: vec![KeyValue::default(); 3],
            count: 300,
            ..Default::default()
        };
        let binary = whole.encode_to_vec();
        let outcome = message(
            &mut Vec::new(),
            &binary[..binary.len() - 1],
            schema::of(Method::Range).1,
        );
        assert_eq!(outcome, None);
        let cut = message(&mut Vec::new(), &[0x12, 9, 0], schema::of(Method::Range).1);
        assert_eq!(cut, None);
    }
}
