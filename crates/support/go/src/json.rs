//! JSON strings, byte for byte as the encoders of etcd write them.
//!
//! Source: Go `encoding/json`, `appendString`; zap, `zapcore/json_encoder.go`.

/// Whose escapes a string gets. With all of them a byte that is not UTF-8 becomes `\ufffd`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoder {
    /// `encoding/json`. It also escapes `<`, `>`, `&`, U+2028 and U+2029, for scripts in web pages.
    Standard,
    /// `encoding/json` before Go 1.22, which has `\u0008` and `\u000c` for `\b` and `\f`.
    Legacy,
    /// The logger zap: as [`Encoder::Legacy`], but it escapes only what JSON requires.
    Zap,
}

/// A buffer for JSON.
pub trait Output {
    /// Appends whole characters in UTF-8.
    fn put(&mut self, text: &[u8]);
}

impl Output for Vec<u8> {
    #[inline]
    fn put(&mut self, text: &[u8]) {
        self.extend_from_slice(text);
    }
}

impl Output for String {
    fn put(&mut self, text: &[u8]) {
        self.push_str(str::from_utf8(text).expect("only whole characters are put"));
    }
}

impl Encoder {
    /// Appends `text` in quotes.
    pub fn write_string(self, out: &mut impl Output, mut text: &[u8]) {
        out.put(b"\"");
        loop {
            let (plain, rest) = text.split_at(count_plain(text));
            out.put(plain);
            let Some(first) = rest.first() else { break };
            if first.is_ascii() {
                self.write_ascii(out, *first);
                text = &rest[1..];
            } else {
                let end = rest.iter().position(u8::is_ascii).unwrap_or(rest.len());
                self.write_non_ascii(out, &rest[..end]);
                text = &rest[end..];
            }
        }
        out.put(b"\"");
    }

    fn write_ascii(self, out: &mut impl Output, byte: u8) {
        let hex = |digit: u8| b"0123456789abcdef"[usize::from(digit)];
        match byte {
            b'"' | b'\\' => out.put(&[b'\\', byte]),
            b'\n' => out.put(b"\\n"),
            b'\r' => out.put(b"\\r"),
            b'\t' => out.put(b"\\t"),
            0x08 if self == Encoder::Standard => out.put(b"\\b"),
            0x0c if self == Encoder::Standard => out.put(b"\\f"),
            b'<' | b'>' | b'&' if self == Encoder::Zap => out.put(&[byte]),
            b'<' | b'>' | b'&' | ..b' ' => {
                out.put(&[b'\\', b'u', b'0', b'0', hex(byte >> 4), hex(byte & 15)]);
            }
            _ => out.put(&[byte]),
        }
    }

    fn write_non_ascii(self, out: &mut impl Output, text: &[u8]) {
        for chunk in text.utf8_chunks() {
            for c in chunk.valid().chars() {
                match c {
                    '\u{2028}' if self != Encoder::Zap => out.put(b"\\u2028"),
                    '\u{2029}' if self != Encoder::Zap => out.put(b"\\u2029"),
                    _ => out.put(c.encode_utf8(&mut [0; 4]).as_bytes()),
                }
            }
            for _ in chunk.invalid() {
                out.put(b"\\ufffd");
            }
        }
    }
}

/// Number of bytes before the first that may have to be escaped.
#[inline]
fn count_plain(text: &[u8]) -> usize {
    // Numbers instead of truths, and no branch within a block: so the compiler compares many bytes
    // at once.
    let special = |byte: u8| {
        b"\"\\<>&"
            .iter()
            .fold(u8::from(!(b' '..=b'~').contains(&byte)), |any, other| {
                any | u8::from(byte == *other)
            })
    };
    let (blocks, _) = text.as_chunks::<32>();
    let is_plain = |block: &&[u8; 32]| block.iter().fold(0, |any, b| any | special(*b)) == 0;
    let start = blocks.iter().take_while(is_plain).count() * 32;
    let rest = text[start..].iter();
    start + rest.take_while(|byte| special(**byte) == 0).count()
}
