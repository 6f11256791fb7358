//! Converts JSON into the binary encoding of a message, in one pass and without a tree.
//!
//! The text is a value that [`super::scan`] has accepted, so only its strings, types and names can
//! be wrong. Texts of errors are those of etcd 3.7. Source: protobuf-go, `encoding/protojson`.

use base64::Engine as _;
use base64::alphabet;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use go::quote;
use prost::encoding::{WireType, encode_key, encode_varint};
use proto::nested::DEPTH_MAX;
use proto::schema::{Field, Kind, Message};

/// Messages within each other in the deepest transaction that gRPC takes: the outermost one, two for
/// each one within, and two for an operation in the innermost.
const MESSAGES_MAX: usize = 2 * DEPTH_MAX + 3;
/// Bytes that are left free for the length of a message, which is known after it is written.
const LENGTH_BYTES: usize = 5;

/// Converts a value.
///
/// # Errors
/// The text that etcd answers.
pub fn message(text: &[u8], schema: &Message) -> Result<Vec<u8>, String> {
    let mut reader = Reader {
        text,
        at: 0,
        out: Vec::with_capacity(text.len()),
        depth: 0,
    };
    reader
        .message(schema)
        .map_err(|why| format!("proto: {why}"))?;
    Ok(reader.out)
}

struct Reader<'a> {
    text: &'a [u8],
    /// What comes next is never a blank, a comma or a colon.
    at: usize,
    out: Vec<u8>,
    depth: usize,
}

/// A value without parts, or the beginning of one with parts.
enum Token {
    String(String),
    /// A number, `true`, `false`, `null`, or a bracket.
    Other,
}

impl<'a> Reader<'a> {
    fn message(&mut self, schema: &Message) -> Result<(), String> {
        self.depth += 1;
        if self.depth > MESSAGES_MAX {
            return Err("exceeded max recursion depth".to_owned());
        }
        self.enter(b'{')?;
        let mut seen = 0_u128;
        let mut seen_oneofs = 0_u64;
        while !self.leave(b'}') {
            let begin = self.at;
            let name = self.string()?;
            let raw = self.raw(begin);
            self.skip_blanks();
            let by_json_name = schema
                .fields
                .iter()
                .position(|field| field.json_name == name);
            let by_name = || schema.fields.iter().position(|field| field.name == name);
            let Some(index) = by_json_name.or_else(by_name) else {
                self.skip_value()?;
                continue;
            };
            let field = &schema.fields[index];
            if seen & 1 << index != 0 {
                return Err(self.error(begin, &format!("duplicate field {raw}")));
            }
            seen |= 1 << index;
            if self.text[self.at..].starts_with(b"null") {
                self.skip_value()?;
                continue;
            }
            if field.is_list {
                self.enter(b'[')?;
                while !self.leave(b']') {
                    self.value(field)?;
                }
                continue;
            }
            if let Some(oneof) = field.oneof {
                if seen_oneofs & 1 << oneof != 0 {
                    let name = schema.oneofs[oneof as usize];
                    let why = format!("error parsing {raw}, oneof {name} is already set");
                    return Err(self.error(begin, &why));
                }
                seen_oneofs |= 1 << oneof;
            }
            self.value(field)?;
        }
        self.depth -= 1;
        Ok(())
    }

    /// Converts a value of a field.
    fn value(&mut self, field: &Field) -> Result<(), String> {
        let Some(message) = field.kind.message() else {
            return self.scalar(field);
        };
        encode_key(field.number, WireType::LengthDelimited, &mut self.out);
        let begin = self.out.len() + LENGTH_BYTES;
        self.out.resize(begin, 0);
        self.message(message)?;
        let mut length = self.out.len() - begin;
        // Numbers may have more digits than they need, and so nothing has to be moved.
        for digit in &mut self.out[begin - LENGTH_BYTES..begin] {
            *digit = (length & 0x7f) as u8 | 0x80;
            length >>= 7;
        }
        self.out[begin - 1] &= 0x7f;
        Ok(())
    }

    fn scalar(&mut self, field: &Field) -> Result<(), String> {
        let begin = self.at;
        let token = self.token()?;
        let raw = self.raw(begin);
        let text = match &token {
            Token::String(text) => Some(text),
            Token::Other => None,
        };
        let number = match field.kind {
            Kind::Bytes | Kind::String => {
                let bytes = match field.kind {
                    Kind::Bytes => text.and_then(|text| from_base64(text)),
                    _ => text.map(|text| text.as_bytes().to_vec()),
                };
                if let Some(bytes) = bytes {
                    encode_key(field.number, WireType::LengthDelimited, &mut self.out);
                    encode_varint(bytes.len() as u64, &mut self.out);
                    self.out.extend(bytes);
                    return Ok(());
                }
                None
            }
            Kind::Bool => match raw {
                "true" => Some(1),
                "false" => Some(0),
                _ => None,
            },
            Kind::Enum(_) => match text {
                Some(text) => {
                    let mut values = field.kind.values().iter();
                    let known = values.find(|(_, name)| name == text);
                    let Some((number, _)) = known else {
                        return Ok(());
                    };
                    Some(i64::from(*number).cast_unsigned())
                }
                None => signed(raw, i32::MIN.into(), i32::MAX.into()),
            },
            kind => {
                let digits = text.map_or(raw, String::as_str);
                match kind {
                    Kind::Int32 => signed(digits, i32::MIN.into(), i32::MAX.into()),
                    Kind::Int64 => signed(digits, i64::MIN, i64::MAX),
                    Kind::Uint32 => unsigned(digits, u32::MAX.into()),
                    _ => unsigned(digits, u64::MAX),
                }
            }
        };
        let Some(number) = number else {
            let (kind, name) = (name_of(field.kind), field.json_name);
            let why = format!("invalid value for {kind} field {name}: {raw}");
            return Err(self.error(begin, &why));
        };
        encode_key(field.number, WireType::Varint, &mut self.out);
        encode_varint(number, &mut self.out);
        Ok(())
    }

    /// Reads over a value of any kind. Strings in it are checked as well.
    fn skip_value(&mut self) -> Result<(), String> {
        let mut open = 0;
        loop {
            match self.text[self.at] {
                b'{' | b'[' => open += 1,
                b'}' | b']' => open -= 1,
                _ => {}
            }
            self.token()?;
            if open == 0 {
                return Ok(());
            }
        }
    }

    /// Reads an opening bracket.
    fn enter(&mut self, bracket: u8) -> Result<(), String> {
        let begin = self.at;
        if self.text[begin] == bracket {
            self.at += 1;
            self.skip_blanks();
            return Ok(());
        }
        self.token()?;
        let why = format!("unexpected token {}", self.raw(begin));
        Err(self.syntax_error(begin, &why))
    }

    /// Reads a closing bracket, if one comes next.
    fn leave(&mut self, bracket: u8) -> bool {
        let is_next = self.text[self.at] == bracket;
        if is_next {
            self.at += 1;
            self.skip_blanks();
        }
        is_next
    }

    fn token(&mut self) -> Result<Token, String> {
        let token = match self.text[self.at] {
            b'"' => Token::String(self.string()?),
            b'{' | b'}' | b'[' | b']' => {
                self.at += 1;
                Token::Other
            }
            _ => {
                let is_part = |byte: &u8| byte.is_ascii_alphanumeric() || b"+-.".contains(byte);
                let rest = &self.text[self.at..];
                self.at += rest.iter().take_while(|byte| is_part(byte)).count();
                Token::Other
            }
        };
        self.skip_blanks();
        Ok(token)
    }

    fn skip_blanks(&mut self) {
        let rest = &self.text[self.at..];
        let is_blank = |byte: &&u8| b" \t\r\n,:".contains(byte);
        self.at += rest.iter().take_while(is_blank).count();
    }

    /// The text of the token that began at `begin` and was just read.
    fn raw(&self, begin: usize) -> &'a str {
        let text = self.text[begin..self.at].trim_ascii_end();
        let text = text
            .strip_suffix(b":")
            .or(text.strip_suffix(b","))
            .unwrap_or(text);
        // Strings were checked when they were read.
        str::from_utf8(text.trim_ascii_end()).unwrap_or_default()
    }

    /// Reads a string, without the blanks behind it.
    fn string(&mut self) -> Result<String, String> {
        let begin = self.at;
        let mut plain = Vec::new();
        let mut rest = &self.text[begin + 1..];
        loop {
            let end = rest.iter().position(|byte| matches!(byte, b'"' | b'\\'));
            let end = end.ok_or("unexpected EOF")?;
            plain.extend_from_slice(&rest[..end]);
            let escape = &rest[end..];
            if escape[0] == b'"' {
                rest = &escape[1..];
                break;
            }
            let (letter, length) = match escape[1] {
                b'b' => ('\u{8}', 2),
                b'f' => ('\u{c}', 2),
                b'n' => ('\n', 2),
                b'r' => ('\r', 2),
                b't' => ('\t', 2),
                b'u' => self.unicode(begin, escape)?,
                other => (char::from(other), 2),
            };
            plain.extend_from_slice(letter.encode_utf8(&mut [0; 4]).as_bytes());
            rest = &escape[length..];
        }
        self.at = self.text.len() - rest.len();
        String::from_utf8(plain).map_err(|_| self.syntax_error(begin, "invalid UTF-8 in string"))
    }

    /// Reads `\uXXXX`, or two of them that are one letter, and their length.
    fn unicode(&self, begin: usize, escape: &[u8]) -> Result<(char, usize), String> {
        let code = |escape: &[u8]| {
            let digits = str::from_utf8(escape.strip_prefix(b"\\u")?).ok()?;
            u16::from_str_radix(digits, 16).ok()
        };
        let first = code(&escape[..6]).ok_or("unexpected EOF")?;
        if let Some(letter) = char::from_u32(first.into()) {
            return Ok((letter, 6));
        }
        let second = escape.get(6..12).ok_or("unexpected EOF")?;
        let pair = code(second).and_then(|second| char::decode_utf16([first, second]).next()?.ok());
        let wrong = || {
            let shown = quote(&*String::from_utf8_lossy(second));
            self.syntax_error(begin, &format!("invalid escape code {shown} in string"))
        };
        Ok((pair.ok_or_else(wrong)?, 12))
    }

    fn syntax_error(&self, at: usize, why: &str) -> String {
        format!("syntax error {}", self.error(at, why))
    }

    fn error(&self, at: usize, why: &str) -> String {
        let before = &self.text[..at];
        let line = before.iter().filter(|byte| **byte == b'\n').count() + 1;
        let last = before
            .rsplit(|byte| *byte == b'\n')
            .next()
            .unwrap_or_default();
        let column = String::from_utf8_lossy(last).chars().count() + 1;
        format!("(line {line}:{column}): {why}")
    }
}

fn name_of(kind: Kind) -> &'static str {
    match kind {
        Kind::Bool => "bool",
        Kind::Int32 => "int32",
        Kind::Int64 => "int64",
        Kind::Uint32 => "uint32",
        Kind::Uint64 => "uint64",
        Kind::String => "string",
        Kind::Bytes => "bytes",
        Kind::Enum(_) => "enum",
        Kind::Message(_) => "message",
    }
}

/// Reads either alphabet, with padding or without. As until etcd 3.5, line breaks do not count.
fn from_base64(text: &str) -> Option<Vec<u8>> {
    if text.contains(['\r', '\n']) {
        return from_base64(&text.replace(['\r', '\n'], ""));
    }
    let is_padded = text.len().is_multiple_of(4);
    let settings = GeneralPurposeConfig::new()
        .with_decode_allow_trailing_bits(true)
        .with_decode_padding_mode(if is_padded {
            DecodePaddingMode::RequireCanonical
        } else {
            DecodePaddingMode::RequireNone
        });
    let letters = if text.contains(['-', '_']) {
        &alphabet::URL_SAFE
    } else {
        &alphabet::STANDARD
    };
    let engine = GeneralPurpose::new(letters, settings);
    engine.decode(text).ok()
}

fn signed(text: &str, min: i64, max: i64) -> Option<u64> {
    let (is_negative, size) = whole(text)?;
    let number = if is_negative {
        -i128::from(size)
    } else {
        size.into()
    };
    let number = i64::try_from(number).ok()?;
    (min..=max)
        .contains(&number)
        .then_some(number.cast_unsigned())
}

fn unsigned(text: &str, max: u64) -> Option<u64> {
    let (is_negative, size) = whole(text)?;
    // Go refuses a minus sign, except before zero.
    (size <= max && !(is_negative && size > 0)).then_some(size)
}

/// Reads a whole number, which may be written as `5.0` or `1e3`: whether it has a minus sign, and
/// its size.
fn whole(text: &str) -> Option<(bool, u64)> {
    let end = text.find(|c: char| !c.is_ascii_alphanumeric() && !"+-._".contains(c));
    let text = &text[..end.unwrap_or(text.len())];
    let (is_negative, text) = match text.strip_prefix('-') {
        Some(text) => (true, text),
        None => (false, text),
    };
    let (digits, exponent) = match text.split_once(['e', 'E']) {
        Some((digits, exponent)) => (digits, exponent.parse::<i32>().ok()?),
        None => (text, 0),
    };
    let (before, after) = digits.split_once('.').unwrap_or((digits, "0"));
    let is_number = |digits: &str| !digits.is_empty() && digits.bytes().all(|b| b.is_ascii_digit());
    let has_extra_zero = before.len() > 1 && before.starts_with('0');
    if !is_number(before) || !is_number(after) || has_extra_zero {
        return None;
    }
    let after = after.trim_end_matches('0');
    let digits = format!("{before}{after}");
    let digits = digits.trim_start_matches('0');
    if digits.is_empty() {
        return Some((is_negative, 0));
    }
    // The zeros that are missing at the end, or too many there.
    let shift = exponent.checked_sub(i32::try_from(after.len()).ok()?)?;
    let shifted = match usize::try_from(shift) {
        Ok(zeros) if digits.len() + zeros <= 20 => format!("{digits}{}", "0".repeat(zeros)),
        Ok(_) => return None,
        Err(_) => {
            let cut = usize::try_from(shift.unsigned_abs()).ok()?;
            let (kept, dropped) = digits.split_at_checked(digits.len().checked_sub(cut)?)?;
            if dropped.bytes().any(|digit| digit != b'0') {
                return None;
            }
            kept.to_owned()
        }
    };
    Some((is_negative, shifted.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use proto::etcdserverpb as pb;
    use proto::methods::Method;
    use proto::schema;

    use super::super::scan::Scanner;
    use super::*;

    fn read<M: prost::Message + Default>(method: Method, text: &str) -> Result<M, String> {
        let binary = message(text.as_bytes(), schema::of(method).0)?;
        Ok(M::decode(&binary[..]).expect("what we write can be read"))
    }

    fn range(text: &str) -> Result<pb::RangeRequest, String> {
        read(Method::Range, text)
    }

    #[test]
    fn both_names_both_alphabets_and_numbers_as_text_are_read() {
        let expected = pb::RangeRequest {
            key: vec![0xfb, 0xff].into(),
            range_end: vec![0xfb, 0xff].into(),
            limit: -5,
            revision: 3000,
            sort_order: 2,
            serializable: true,
            ..Default::default()
        };
        let text = r#" {"key":"+/8=", "rangeEnd" : "-_8", "limit":"-5","revision":3.0e3,
            "sort_order":"DESCEND","sort_target":"NEW","unknown":[{"a":"}"},2],"count_only":null,
            "serializable":true }"#;
        assert_eq!(range(text.trim_start()), Ok(expected));
    }

    #[test]
    fn messages_inside_of_messages_are_read() {
        let text = r#"{"compare":[{"target":"MOD","mod_revision":"5","key":"YQ=="}],
            "success":[{"requestPut":{"key":"YQ==","value":"Yg=="}},{"request_range":{}}]}"#;
        let txn: pb::TxnRequest = read(Method::Txn, text).expect("a transaction");
        assert_eq!((txn.compare.len(), txn.success.len()), (1, 2));
        let put = match &txn.success[0].request {
            Some(pb::request_op::Request::RequestPut(put)) => put,
            other => panic!("{other:?}"),
        };
        assert_eq!((&put.key[..], &put.value[..]), (&b"a"[..], &b"b"[..]));
    }

    #[test]
    fn mistakes_are_named_as_in_etcd() {
        for (text, why) in [
            (
                r#"{"limit":"x"}"#,
                r#"(line 1:10): invalid value for int64 field limit: "x""#,
            ),
            (
                "{\n \"limit\": 1.5}",
                "(line 2:11): invalid value for int64 field limit: 1.5",
            ),
            (
                r#"{"limit":" 5"}"#,
                r#"(line 1:10): invalid value for int64 field limit: " 5""#,
            ),
            (
                r#"{"key":"*"}"#,
                r#"(line 1:8): invalid value for bytes field key: "*""#,
            ),
            (
                r#"{"key":{}}"#,
                "(line 1:8): invalid value for bytes field key: {",
            ),
            (
                r#"{"rangeEnd":"","range_end":""}"#,
                r#"(line 1:16): duplicate field "range_end""#,
            ),
            (
                r#"{"keysOnly":1}"#,
                "(line 1:13): invalid value for bool field keysOnly: 1",
            ),
            ("null", "syntax error (line 1:1): unexpected token null"),
            (r#"{"key":"\ud800"}"#, "unexpected EOF"),
            (
                r#"{"key":"\ud800abcdef"}"#,
                r#"syntax error (line 1:8): invalid escape code "abcdef" in string"#,
            ),
        ] {
            assert_eq!(range(text), Err(format!("proto: {why}")), "{text}");
        }
        let twice = r#"{"success":[{"request_put":{},"request_range":{}}]}"#;
        let why = "proto: (line 1:31): error parsing \"request_range\", \
                   oneof etcdserverpb.RequestOp.request is already set";
        let outcome: Result<pb::TxnRequest, _> = read(Method::Txn, twice);
        assert_eq!(outcome, Err(why.to_owned()));
    }

    #[test]
    fn whole_numbers_are_read_in_every_spelling_and_no_others() {
        for (text, expected) in [
            ("0", Some(0)),
            ("-0", Some(0)),
            ("5.00", Some(5)),
            ("1.25e2", Some(125)),
            ("1200E-2", Some(12)),
            ("9223372036854775807", Some(i64::MAX)),
            ("-9223372036854775808", Some(i64::MIN)),
            ("9223372036854775808", None),
            ("1e19", None),
            ("1e2147483647", None),
            ("1e-2147483648", None),
            ("1.5", None),
            ("12e-2", None),
            ("01", None),
            ("+1", None),
            ("", None),
        ] {
            let number = signed(text, i64::MIN, i64::MAX).map(u64::cast_signed);
            assert_eq!(number, expected, "{text}");
        }
        assert_eq!(unsigned("18446744073709551615", u64::MAX), Some(u64::MAX));
        assert_eq!(unsigned("-1", u64::MAX), None);
    }

    #[test]
    fn transactions_may_be_nested_as_deep_as_in_grpc() {
        // The innermost transaction contains a put.
        let nested = |depth: usize| {
            let begin = "{\"success\":[{\"request_txn\":".repeat(depth - 1);
            let put = "{\"success\":[{\"request_put\":{}}]}";
            let text = format!("{begin}{put}{}", "}]}".repeat(depth - 1));
            message(text.as_bytes(), schema::of(Method::Txn).0)
        };
        let deepest = nested(DEPTH_MAX + 1).expect("the deepest transaction");
        assert!(proto::nested::txn(deepest.into()).is_some());
        let too_deep = Err("proto: exceeded max recursion depth".to_owned());
        assert_eq!(nested(DEPTH_MAX + 2), too_deep);
        // What does not end is refused for its depth, too.
        let text = "{\"success\":[{\"request_txn\":".repeat(500);
        let outcome = message(text.as_bytes(), schema::of(Method::Txn).0);
        assert_eq!(outcome, too_deep);
    }

    #[test]
    fn changed_texts_are_refused_or_become_messages() {
        let samples: [&[u8]; 4] = [
            br#"{"compare":[{"target":"MOD","mod_revision":"4","key":"YQ=="}],"success":[{"request_put":{"key":"Yw==","value":"MQ=="}},{"requestRange":{"key":"Yw=="}}],"failure":[{"request_txn":{}}]}"#,
            br#"{"success":[{"request_delete_range":{"key":"_-8=","prev_kv":true,"range_end":null}}]}"#,
            br#"{"success":[{"request_range":{"limit":1e2,"revision":-5,"sort_order":2,"sort_target":"MOD"}}]}"#,
            br#"{ "failure" : [ { "request_put" : { "key" : "YQ\u003d=", "lease" : "9223372036854775807" } } ] }"#,
        ];
        let (mut good, mut bad) = (0, 0);
        fuzz::target("gateway-json", &samples, |text| {
            let end = Scanner::default().read(text);
            let Ok(Some(end)) = end else {
                return;
            };
            match message(text[..end].trim_ascii_start(), schema::of(Method::Txn).0) {
                Ok(message) => {
                    let decoded = pb::TxnRequest::decode(&*message);
                    let nested = proto::nested::txn(message.into());
                    assert_eq!(nested, Some(decoded.expect("a message")));
                    good += 1;
                }
                Err(_) => bad += 1,
            }
        });
        assert!(good > 30 && bad > 30, "{good} good, {bad} bad");
    }
}
