//! HPACK: headers as indices into tables that both sides keep. Source: RFC 7541.
//!
//! [`Decoder`] is complete. [`encode`] writes the headers of answers.

pub mod encode;
mod huffman;

use std::collections::VecDeque;

/// Initial size of both tables, and our limit for the client's.
pub const TABLE_BYTES: usize = 4096;
/// Counted for each entry beside its texts. Source: section 4.1.
const ENTRY_BYTES: usize = 32;
const INTEGER_MAX: usize = 1 << 24;

/// A block that does not follow the RFC. The tables of both sides differ from now on, so the
/// connection is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Malformed(pub &'static str);

/// A header in the form in which its receiver needs it. It is made once, and copied each time the
/// client names its index.
pub trait Field: Clone {
    fn new(name: &[u8], value: &[u8]) -> Self;
    fn name(&self) -> &[u8];
}

/// Decodes the blocks of one connection, in their order.
pub struct Decoder<F> {
    /// Entries with their sizes, the newest first.
    table: VecDeque<(F, usize)>,
    size: usize,
    size_max: usize,
    changes: u64,
    /// Texts of the current header.
    name: Vec<u8>,
    value: Vec<u8>,
}

impl<F> Default for Decoder<F> {
    fn default() -> Self {
        Decoder {
            table: VecDeque::new(),
            size: 0,
            size_max: TABLE_BYTES,
            changes: 0,
            name: Vec::new(),
            value: Vec::new(),
        }
    }
}

impl<F: Field> Decoder<F> {
    /// Number of changes of the table. Between two changes the same block has the same meaning.
    pub fn changes(&self) -> u64 {
        self.changes
    }

    /// Passes each header of a whole block to `each`, with its size.
    pub fn decode(
        &mut self,
        mut block: &[u8],
        mut each: impl FnMut(F, usize),
    ) -> Result<(), Malformed> {
        let mut is_first = true;
        while let Some(&first) = block.first() {
            match first {
                0x80.. => {
                    let index = integer(&mut block, 7)?;
                    let (field, size) = self.indexed(index)?;
                    each(field, size);
                }
                0x40..0x80 => {
                    let (field, size) = self.literal(&mut block, 6)?;
                    self.insert(field.clone(), size);
                    each(field, size);
                }
                0x20..0x40 if is_first => {
                    let size = integer(&mut block, 5)?;
                    if size > TABLE_BYTES {
                        return Err(Malformed("a table larger than allowed"));
                    }
                    self.size_max = size;
                    self.changes += 1;
                    self.evict(0);
                    // Others may follow.
                    continue;
                }
                0x20..0x40 => return Err(Malformed("a change of the table behind a header")),
                _ => {
                    let (field, size) = self.literal(&mut block, 4)?;
                    each(field, size);
                }
            }
            is_first = false;
        }
        Ok(())
    }

    fn indexed(&self, index: usize) -> Result<(F, usize), Malformed> {
        match lookup(index) {
            Some((name, value)) => Ok((
                F::new(name.as_bytes(), value.as_bytes()),
                name.len() + value.len() + ENTRY_BYTES,
            )),
            None => dynamic(&self.table, index).cloned(),
        }
    }

    fn literal(&mut self, block: &mut &[u8], bits: u32) -> Result<(F, usize), Malformed> {
        let index = integer(block, bits)?;
        self.name.clear();
        self.value.clear();
        if index == 0 {
            text(block, &mut self.name)?;
        } else if let Some((name, _)) = lookup(index) {
            self.name.extend_from_slice(name.as_bytes());
        } else {
            let (field, _) = dynamic(&self.table, index)?;
            self.name.extend_from_slice(field.name());
        }
        text(block, &mut self.value)?;
        let size = self.name.len() + self.value.len() + ENTRY_BYTES;
        Ok((F::new(&self.name, &self.value), size))
    }

    /// Adds an entry. One that is larger than the table only empties it. Source: section 4.4.
    fn insert(&mut self, field: F, size: usize) {
        self.changes += 1;
        self.evict(size);
        if size <= self.size_max {
            self.size += size;
            self.table.push_front((field, size));
        }
        assert!(self.size <= self.size_max);
    }

    fn evict(&mut self, room: usize) {
        while self.size + room > self.size_max
            && let Some((_, size)) = self.table.pop_back()
        {
            self.size -= size;
        }
        assert_eq!(self.size == 0, self.table.is_empty());
    }
}

fn lookup(index: usize) -> Option<(&'static str, &'static str)> {
    STATIC.get(index.checked_sub(1)?).copied()
}

fn dynamic<F>(table: &VecDeque<(F, usize)>, index: usize) -> Result<&(F, usize), Malformed> {
    let place = index.checked_sub(STATIC.len() + 1);
    let entry = place.and_then(|place| table.get(place));
    entry.ok_or(Malformed("an index outside of the tables"))
}

/// Reads a number that begins in the last `bits` bits of the first byte. Source: section 5.1.
fn integer(block: &mut &[u8], bits: u32) -> Result<usize, Malformed> {
    let mut next = || -> Result<usize, Malformed> {
        let (&byte, rest) = block
            .split_first()
            .ok_or(Malformed("a number without an end"))?;
        *block = rest;
        Ok(usize::from(byte))
    };
    let limit = (1 << bits) - 1;
    let mut value = next()? & limit;
    if value < limit {
        return Ok(value);
    }
    for shift in [0, 7, 14, 21] {
        let byte = next()?;
        value += (byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return if value <= INTEGER_MAX {
                Ok(value)
            } else {
                Err(Malformed("a number too large"))
            };
        }
    }
    Err(Malformed("a number too large"))
}

/// Reads a text and appends it to `text`. Source: section 5.2.
fn text(block: &mut &[u8], text: &mut Vec<u8>) -> Result<(), Malformed> {
    let is_coded = block.first().is_some_and(|first| first & 0x80 != 0);
    let length = integer(block, 7)?;
    let (bytes, rest) = block
        .split_at_checked(length)
        .ok_or(Malformed("a text without an end"))?;
    *block = rest;
    if is_coded {
        huffman::decode(bytes, text)
    } else {
        text.extend_from_slice(bytes);
        Ok(())
    }
}

/// Source: appendix A.
#[rustfmt::skip]
const STATIC: [(&str, &str); 61] = [
    (":authority", ""), (":method", "GET"), (":method", "POST"), (":path", "/"), (":path", "/index.html"), (":scheme", "http"), (":scheme", "https"),
    (":status", "200"), (":status", "204"), (":status", "206"), (":status", "304"), (":status", "400"), (":status", "404"), (":status", "500"),
    ("accept-charset", ""), ("accept-encoding", "gzip, deflate"), ("accept-language", ""), ("accept-ranges", ""), ("accept", ""),
    ("access-control-allow-origin", ""), ("age", ""), ("allow", ""), ("authorization", ""), ("cache-control", ""), ("content-disposition", ""),
    ("content-encoding", ""), ("content-language", ""), ("content-length", ""), ("content-location", ""), ("content-range", ""), ("content-type", ""),
    ("cookie", ""), ("date", ""), ("etag", ""), ("expect", ""), ("expires", ""), ("from", ""), ("host", ""), ("if-match", ""), ("if-modified-since", ""),
    ("if-none-match", ""), ("if-range", ""), ("if-unmodified-since", ""), ("last-modified", ""), ("link", ""), ("location", ""), ("max-forwards", ""),
    ("proxy-authenticate", ""), ("proxy-authorization", ""), ("range", ""), ("referer", ""), ("refresh", ""), ("retry-after", ""), ("server", ""),
    ("set-cookie", ""), ("strict-transport-security", ""), ("transfer-encoding", ""), ("user-agent", ""), ("vary", ""), ("via", ""),
    ("www-authenticate", ""),
];

#[cfg(test)]
mod tests;
