//! Reads a JSON document piece by piece, so that a deeply nested one needs no stack.

use serde::de::DeserializeOwned;

/// A position in a document.
pub(super) struct Reader<'d> {
    rest: &'d [u8],
    /// Whether the next field is the first of its object.
    is_first: bool,
}

impl<'d> Reader<'d> {
    pub(crate) fn new(document: &'d [u8]) -> Reader<'d> {
        Reader {
            rest: document,
            is_first: true,
        }
    }

    /// Enters the object that begins here.
    pub(crate) fn open_object(&mut self) -> Result<(), String> {
        self.expect(b'{')?;
        self.is_first = true;
        Ok(())
    }

    /// The name of the next field of the current object, whose value must be read next. At the end
    /// of the object, consumes the closing brace and returns `None`.
    pub(crate) fn next_field(&mut self) -> Result<Option<String>, String> {
        let is_first = std::mem::replace(&mut self.is_first, false);
        if self.peek() == Some(b'}') {
            self.expect(b'}')?;
            return Ok(None);
        }

        if !is_first {
            self.expect(b',')?;
        }
        let name = self.parse()?;
        self.expect(b':')?;
        Ok(Some(name))
    }

    /// Reads the value that begins here. It must not be nested deeply.
    pub(crate) fn parse<T: DeserializeOwned>(&mut self) -> Result<T, String> {
        serde_json::from_slice(self.value()?).map_err(|error| error.to_string())
    }

    pub(crate) fn skip(&mut self) -> Result<(), String> {
        self.value().map(drop)
    }

    /// Skips the value if it is `null`.
    pub(crate) fn skip_null(&mut self) -> bool {
        self.peek();
        let rest = self.rest.strip_prefix(b"null");
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    /// The bytes of the value that begins here. Finds its end by counting brackets.
    fn value(&mut self) -> Result<&'d [u8], String> {
        self.peek();

        let mut depth = 0u64;
        let mut is_text = false;
        let mut at = 0;
        while let Some(byte) = self.rest.get(at) {
            match byte {
                b'\\' if is_text => at += 1,
                b'"' => is_text = !is_text,
                _ if is_text => {}
                b'{' | b'[' => depth += 1,
                b'}' | b']' | b',' | b':' if depth == 0 => break,
                b'}' | b']' => depth -= 1,
                _ => {}
            }
            at += 1;
        }

        if is_text || depth > 0 || at == 0 || at > self.rest.len() {
            return Err("truncated document".to_owned());
        }
        let (value, rest) = self.rest.split_at(at);
        self.rest = rest;
        Ok(value)
    }

    fn peek(&mut self) -> Option<u8> {
        self.rest = self.rest.trim_ascii_start();
        self.rest.first().copied()
    }

    fn expect(&mut self, byte: u8) -> Result<(), String> {
        if self.peek() != Some(byte) {
            let found = self.rest.first().map_or(0, |found| *found);
            return Err(format!(
                "expected '{}', found '{}'",
                byte.escape_ascii(),
                found.escape_ascii()
            ));
        }
        self.rest = &self.rest[1..];
        Ok(())
    }
}
