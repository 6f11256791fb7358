//! Reads the elements of DER one after another. It never recurses and never copies.

pub(crate) const BOOLEAN: u8 = 0x01;
pub(crate) const INTEGER: u8 = 0x02;
pub(crate) const BIT_STRING: u8 = 0x03;
pub(crate) const OCTET_STRING: u8 = 0x04;
pub(crate) const OID: u8 = 0x06;
pub(crate) const SEQUENCE: u8 = 0x30;
pub(crate) const SET: u8 = 0x31;
/// A whole element of the type NULL.
pub(crate) const NULL: &[u8] = &[0x05, 0];

/// The tag `[number]` of an element that holds bytes.
pub(crate) const fn primitive(number: u8) -> u8 {
    0x80 | number
}

/// The tag `[number]` of an element that holds elements.
pub(crate) const fn constructed(number: u8) -> u8 {
    0xa0 | number
}

/// The bytes that are not read yet. A method returns `None` if the next element is malformed or has
/// another tag.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reader<'a>(pub &'a [u8]);

impl<'a> Reader<'a> {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether the next element has this tag.
    pub(crate) fn is_at(&self, tag: u8) -> bool {
        self.0.first() == Some(&tag)
    }

    /// Tag and content of the next element.
    pub(crate) fn any(&mut self) -> Option<(u8, &'a [u8])> {
        let (&[tag, first], rest) = self.0.split_first_chunk()?;
        let (length, rest) = match first {
            // Certificates have no tags of several bytes.
            _ if tag & 0x1f == 0x1f => return None,
            0..=0x7f => (usize::from(first), rest),
            0x81..=0x84 => {
                let (digits, rest) = rest.split_at_checked(usize::from(first & 0x7f))?;
                let push = |length, digit: &u8| length << 8 | usize::from(*digit);
                let length = digits.iter().fold(0, push);
                let is_shortest = digits[0] != 0 && length >= 0x80;
                is_shortest.then_some((length, rest))?
            }
            _ => return None,
        };
        let (content, rest) = rest.split_at_checked(length)?;
        self.0 = rest;
        Some((tag, content))
    }

    /// Content of the next element.
    pub(crate) fn read(&mut self, tag: u8) -> Option<&'a [u8]> {
        let (found, content) = self.any()?;
        (found == tag).then_some(content)
    }

    /// Content of the next element, or `Some(None)` if no element with this tag is next.
    pub(crate) fn optional(&mut self, tag: u8) -> Option<Option<&'a [u8]>> {
        match self.is_at(tag) {
            true => self.read(tag).map(Some),
            false => Some(None),
        }
    }

    /// The elements inside the next one.
    pub(crate) fn enter(&mut self, tag: u8) -> Option<Reader<'a>> {
        self.read(tag).map(Reader)
    }

    /// The next sequence with its header, and the elements inside it.
    pub(crate) fn whole_sequence(&mut self) -> Option<(&'a [u8], Reader<'a>)> {
        let before = self.0;
        let inner = self.enter(SEQUENCE)?;
        Some((&before[..before.len() - self.0.len()], inner))
    }

    /// The items of the next sequence. `item` reads one of them.
    pub(crate) fn list<T>(
        &mut self,
        mut item: impl FnMut(&mut Self) -> Option<T>,
    ) -> Option<Vec<T>> {
        let (mut inner, mut items) = (self.enter(SEQUENCE)?, Vec::new());
        while !inner.is_empty() {
            items.push(item(&mut inner)?);
        }
        Some(items)
    }

    /// A boolean that is false if it is absent.
    pub(crate) fn flag(&mut self) -> Option<bool> {
        match self.optional(BOOLEAN)? {
            None | Some([0]) => Some(false),
            Some([0xff]) => Some(true),
            Some(_) => None,
        }
    }

    /// The encoded arcs of an object identifier. Each identifier has only one encoding.
    pub(crate) fn oid(&mut self) -> Option<&'a [u8]> {
        let oid = self.read(OID)?;
        let mut arcs = oid.split_inclusive(|byte| byte & 0x80 == 0);
        (oid.last()? & 0x80 == 0 && arcs.all(|arc| arc[0] != 0x80)).then_some(oid)
    }

    /// An integer of any size, in two's complement. It has at least one byte.
    pub(crate) fn integer(&mut self, tag: u8) -> Option<&'a [u8]> {
        match self.read(tag)? {
            [] | [0, 0..0x80, ..] | [0xff, 0x80..=0xff, ..] => None,
            digits => Some(digits),
        }
    }

    pub(crate) fn i64(&mut self, tag: u8) -> Option<i64> {
        let digits = self.integer(tag).filter(|digits| digits.len() <= 8)?;
        let sign = -i64::from(digits[0] >> 7);
        let push = |number: i64, digit: &u8| number << 8 | i64::from(*digit);
        Some(digits.iter().fold(sign, push))
    }

    /// A string of bits, filled with zeros to whole bytes.
    pub(crate) fn bits(&mut self) -> Option<&'a [u8]> {
        let (&unused, bytes) = self.read(BIT_STRING)?.split_first()?;
        let last = bytes.last().unwrap_or(&0xff);
        (unused < 8 && last.trailing_zeros() >= u32::from(unused)).then_some(bytes)
    }
}
