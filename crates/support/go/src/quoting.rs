//! Texts in double quotes, as Go's source code and its `%q` have them.

/// Go's `%q`: the bytes in quotes, with escapes for what cannot be printed.
pub fn quote(text: impl AsRef<[u8]>) -> String {
    let bytes = text.as_ref();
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

/// Go's `strconv.IsPrint`: letters, marks, numbers, punctuation, symbols and the blank. Rust leaves
/// the same ones unescaped, except for marks and the Hangul fillers, and knows a newer Unicode.
fn is_printable(character: char) -> bool {
    matches!(
        character,
        ' '..='~' | '\u{115f}' | '\u{1160}' | '\u{3164}' | '\u{ffa0}'
    ) || unicode_normalization::char::is_combining_mark(character)
        || character.escape_debug().len() == 1
}

/// Reads a text in double quotes at the start of `text`; returns it and what follows. `None`: there
/// is none, or an escape is unknown.
pub fn unquote(text: &str) -> Option<(Vec<u8>, &str)> {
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
}
