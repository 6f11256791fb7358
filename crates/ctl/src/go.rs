//! Values in the form that Go's libraries read and print, which etcd's tools show and accept.

use std::time::Duration;

use ::go::read_bool;
use ::go::read_duration;
use ::go::{NumberError, read_int, read_uint};

/// The value of a flag: decimal, `0x10`, `0b10`, `0o10` or `010`, with `_` between digits.
pub(crate) fn int(text: &str) -> Result<i64, String> {
    read_int(text).map_err(|why| no_number("ParseInt", text, why))
}

/// As [`int`], without a sign.
pub(crate) fn uint(text: &str) -> Result<u64, String> {
    read_uint(text).map_err(|why| no_number("ParseUint", text, why))
}

/// A number among the arguments, which is always decimal.
pub(crate) fn decimal(text: &str) -> Result<i64, String> {
    use std::num::IntErrorKind::{NegOverflow, PosOverflow};
    text.parse::<i64>().map_err(|why| match why.kind() {
        PosOverflow | NegOverflow => no_number("ParseInt", text, NumberError::Range),
        _ => no_number("ParseInt", text, NumberError::Syntax),
    })
}

fn no_number(parser: &str, text: &str, why: NumberError) -> String {
    let (text, why) = (quote(text.as_bytes()), why.strconv_text());
    format!("strconv.{parser}: parsing {text}: {why}")
}

/// A number in hexadecimal, as ids are printed. `kind` is Go's name of the parser.
pub(crate) fn hex(text: &str, kind: &str) -> Result<u64, String> {
    use std::num::IntErrorKind::PosOverflow;
    // Rust accepts a plus sign, Go a sign only for `ParseInt`.
    let (digits, is_negative) = match (kind, text.strip_prefix('-')) {
        ("ParseInt", Some(digits)) => (digits, true),
        _ => (text, false),
    };
    let failed = |why| no_number(kind, text, why);
    let number = match u64::from_str_radix(digits, 16) {
        Ok(number) if !digits.starts_with('+') => number,
        Err(why) if *why.kind() == PosOverflow => return Err(failed(NumberError::Range)),
        _ => return Err(failed(NumberError::Syntax)),
    };
    if kind == "ParseInt" && i64::try_from(number).is_err() {
        return Err(failed(NumberError::Range));
    }
    Ok(if is_negative {
        number.wrapping_neg()
    } else {
        number
    })
}

/// As [`int`], for `true` and `false`.
pub(crate) fn boolean(text: &str) -> Result<bool, String> {
    read_bool(text).ok_or_else(|| no_number("ParseBool", text, NumberError::Syntax))
}

/// Parses a duration as Go writes it: `10s`, `1m30s`, `500ms`, `0`. A negative one counts as 0.
pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    let nanos = read_duration(text)?;
    Ok(Duration::from_nanos(u64::try_from(nanos).unwrap_or(0)))
}

/// Go's text of a duration: `2.1ms`, `1m0.5s`.
pub(crate) fn show_duration(duration: Duration) -> String {
    let nanos = duration.as_nanos();
    let plain = |unit: u128, name: &str| {
        let fraction = format!("{:09}", nanos % unit * (1_000_000_000 / unit));
        let fraction = fraction.trim_end_matches('0');
        let point = if fraction.is_empty() { "" } else { "." };
        format!("{}{point}{fraction}{name}", nanos / unit)
    };
    match nanos {
        0 => "0s".to_owned(),
        1..1_000 => format!("{nanos}ns"),
        1_000..1_000_000 => plain(1_000, "\u{b5}s"),
        1_000_000..1_000_000_000 => plain(1_000_000, "ms"),
        _ => {
            let minutes = duration.as_secs() / 60;
            let seconds = duration - Duration::from_secs(minutes * 60);
            let seconds = match seconds.subsec_nanos() {
                0 => format!("{}s", seconds.as_secs()),
                fraction => {
                    let fraction = format!("{fraction:09}");
                    format!("{}.{}s", seconds.as_secs(), fraction.trim_end_matches('0'))
                }
            };
            match (minutes / 60, minutes % 60) {
                (0, 0) => seconds,
                (0, minutes) => format!("{minutes}m{seconds}"),
                (hours, minutes) => format!("{hours}h{minutes}m{seconds}"),
            }
        }
    }
}

/// Go's `%q`: the bytes in quotes, with escapes for what cannot be printed.
pub(crate) fn quote(bytes: &[u8]) -> String {
    let mut out = String::with_capacity(bytes.len() + 2);
    out.push('"');
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            match character {
                '"' => out.push_str("\\\""),
                '\\' => out.push_str("\\\\"),
                '\x07' => out.push_str("\\a"),
                '\x08' => out.push_str("\\b"),
                '\x0c' => out.push_str("\\f"),
                '\n' => out.push_str("\\n"),
                '\r' => out.push_str("\\r"),
                '\t' => out.push_str("\\t"),
                '\x0b' => out.push_str("\\v"),
                character if is_printable(character) => out.push(character),
                character => match character as u32 {
                    code @ 0..0x80 => out.push_str(&format!("\\x{code:02x}")),
                    code @ 0x80..0x1_0000 => out.push_str(&format!("\\u{code:04x}")),
                    code => out.push_str(&format!("\\U{code:08x}")),
                },
            }
        }
        let invalid = chunk.invalid().iter();
        invalid.for_each(|byte| out.push_str(&format!("\\x{byte:02x}")));
    }
    out.push('"');
    out
}

/// Close to Go's `strconv.IsPrint`: the blank is the only space, and marks without a shape and
/// private characters do not count.
fn is_printable(character: char) -> bool {
    let is_shapeless = matches!(character as u32,
        0xad | 0x200b..=0x200f | 0x202a..=0x202e | 0x2060..=0x206f | 0xfeff | 0xfff9..=0xfffb
        | 0xe000..=0xf8ff | 0xe0000..);
    character == ' ' || !(character.is_control() || character.is_whitespace() || is_shapeless)
}

/// Reads a text in double quotes at the start of `text`; returns it and what follows. `None`: there
/// is none, or an escape is unknown.
pub(crate) fn unquote(text: &str) -> Option<(Vec<u8>, &str)> {
    let mut rest = text.strip_prefix('"')?;
    let mut out = Vec::new();
    loop {
        let character = rest.chars().next()?;
        rest = &rest[character.len_utf8()..];
        match character {
            '"' => return Some((out, rest)),
            '\n' => return None,
            '\\' => rest = unescape(rest, &mut out)?,
            character => out.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes()),
        }
    }
}

/// Reads what follows a backslash.
fn unescape<'a>(text: &'a str, out: &mut Vec<u8>) -> Option<&'a str> {
    let kind = text.chars().next()?;
    let rest = &text[kind.len_utf8()..];
    let number = |text: &'a str, length, radix| {
        let digits = text.get(..length)?;
        let is_plain = digits.chars().all(|digit| digit.is_digit(radix));
        let number = u32::from_str_radix(digits, radix).ok()?;
        is_plain.then_some((number, &text[length..]))
    };
    let simple = match kind {
        'a' => 7,
        'b' => 8,
        'f' => 12,
        'n' => b'\n',
        'r' => b'\r',
        't' => b'\t',
        'v' => 11,
        '\\' | '"' => kind as u8,
        'x' => {
            let (byte, rest) = number(rest, 2, 16)?;
            out.push(u8::try_from(byte).ok()?);
            return Some(rest);
        }
        '0'..='7' => {
            let (byte, rest) = number(text, 3, 8)?;
            out.push(u8::try_from(byte).ok()?);
            return Some(rest);
        }
        'u' | 'U' => {
            let (code, rest) = number(rest, if kind == 'u' { 4 } else { 8 }, 16)?;
            let character = char::from_u32(code)?;
            out.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
            return Some(rest);
        }
        _ => return None,
    };
    out.push(simple);
    Some(rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_those_of_go() {
        for (text, ms) in [
            ("10s", 10_000),
            ("0", 0),
            ("1m30s", 90_000),
            ("1.5h", 5_400_000),
            ("20ms", 20),
            ("+1s", 1_000),
            ("-1s", 0),
        ] {
            assert_eq!(duration(text), Ok(Duration::from_millis(ms)), "{text}");
        }
        for text in ["", "5", "s", "5 s", "--1s", "1d", "."] {
            assert!(duration(text).is_err(), "{text}");
        }
        for (nanos, text) in [
            (0, "0s"),
            (17, "17ns"),
            (1_500, "1.5\u{b5}s"),
            (2_000_000, "2ms"),
            (2_000_100, "2.0001ms"),
            (1_500_000_000, "1.5s"),
            (60_000_000_000, "1m0s"),
            (3_661_000_000_001, "1h1m1.000000001s"),
        ] {
            assert_eq!(show_duration(Duration::from_nanos(nanos)), text);
        }
    }

    #[test]
    fn quoted_texts_are_those_of_go_and_read_back() {
        for (bytes, text) in [
            (&b"a b"[..], r#""a b""#),
            (b"\x00\n\"\\\x7f", r#""\x00\n\"\\\x7f""#),
            ("\u{fc}\u{2713}".as_bytes(), "\"\u{fc}\u{2713}\""),
            ("\u{a0}\u{200b}".as_bytes(), r#""\u00a0\u200b""#),
            (b"\xffa\xc3", r#""\xffa\xc3""#),
        ] {
            assert_eq!(quote(bytes), text);
            assert_eq!(unquote(text), Some((bytes.to_vec(), "")), "{text}");
        }
        assert_eq!(unquote(r#""\101" = 1"#), Some((b"A".to_vec(), " = 1")));
        for text in ["", "a", "\"a", r#""\q""#, r#""\x1""#] {
            assert_eq!(unquote(text), None, "{text}");
        }
    }

    #[test]
    fn ids_are_hexadecimal() {
        assert_eq!(
            hex("8e9e05c52164694d", "ParseUint"),
            Ok(0x8e9e_05c5_2164_694d)
        );
        assert_eq!(hex("-1", "ParseInt"), Ok(u64::MAX));
        assert_eq!(
            hex("zz", "ParseInt"),
            Err("strconv.ParseInt: parsing \"zz\": invalid syntax".to_owned())
        );
        assert_eq!(
            hex("8e9e05c52164694d", "ParseInt"),
            Err("strconv.ParseInt: parsing \"8e9e05c52164694d\": value out of range".to_owned())
        );
        assert!(hex("-1", "ParseUint").is_err() && hex("+1", "ParseUint").is_err());
    }
}
