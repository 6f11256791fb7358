//! Writes the headers of answers.
//!
//! The two headers that every gRPC answer has are entries of the client's table after their first
//! use. All others are sent as texts, because they are rare.

use http::{HeaderMap, HeaderName, StatusCode, header};

use super::{STATIC, TABLE_BYTES};

/// Headers of gRPC's answers that never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Common {
    /// `content-type: application/grpc`
    Grpc,
    /// `grpc-status: 0`
    Success,
}

/// Headers that belong to one connection, which HTTP/2 forbids. Source: RFC 9113, section 8.2.2.
pub const FORBIDDEN: [HeaderName; 5] = [
    header::CONNECTION,
    HeaderName::from_static("keep-alive"),
    HeaderName::from_static("proxy-connection"),
    header::TRANSFER_ENCODING,
    header::UPGRADE,
];

/// Knows what the client's table contains.
#[derive(Debug, Default)]
pub struct Encoder {
    /// In the order of their first use.
    inserted: Vec<Common>,
    /// The client has a smaller table than usual, so we do without.
    is_plain: bool,
    /// The next block must say so.
    must_announce: bool,
}

impl Encoder {
    /// Applies the client's setting for the size of its table.
    pub fn resize(&mut self, bytes: usize) {
        if bytes < TABLE_BYTES && !self.is_plain {
            self.is_plain = true;
            self.must_announce = true;
        }
    }

    /// Must be called once for each block, before its headers.
    pub fn begin(&mut self, out: &mut Vec<u8>) {
        if std::mem::take(&mut self.must_announce) {
            // The size of the table is 0 from now on.
            out.push(0x20);
        }
    }

    pub fn status(&self, status: StatusCode, out: &mut Vec<u8>) {
        let place = STATIC
            .iter()
            .position(|(name, value)| *name == ":status" && *value == status.as_str());
        match place {
            Some(place) => out.push(0x80 | (place + 1) as u8),
            None => {
                out.push(0x08);
                text(status.as_str().as_bytes(), out);
            }
        }
    }

    pub fn common(&mut self, header: Common, out: &mut Vec<u8>) {
        assert!(
            !self.must_announce,
            "a block begins with the size of the table"
        );
        if let Some(place) = self.inserted.iter().position(|known| *known == header)
            && !self.is_plain
        {
            let index = STATIC.len() + self.inserted.len() - place;
            out.push(0x80 | index as u8);
            return;
        }
        let flag = if self.is_plain { 0 } else { 0x40 };
        match header {
            Common::Grpc => {
                integer(31, if self.is_plain { 4 } else { 6 }, flag, out);
                text(b"application/grpc", out);
            }
            Common::Success => {
                out.push(flag);
                text(b"grpc-status", out);
                text(b"0", out);
            }
        }
        if !self.is_plain {
            self.inserted.push(header);
        }
    }

    /// Headers or trailers.
    pub fn headers(&self, headers: &HeaderMap, out: &mut Vec<u8>) {
        for (name, value) in headers {
            if !FORBIDDEN.contains(name) {
                out.push(0);
                text(name.as_str().as_bytes(), out);
                text(value.as_bytes(), out);
            }
        }
    }
}

/// Writes a number behind `flag`, which leaves `bits` bits of the first byte. Source: RFC 7541,
/// section 5.1.
pub fn integer(value: usize, bits: u32, flag: u8, out: &mut Vec<u8>) {
    let limit = (1 << bits) - 1;
    assert_eq!(usize::from(flag) & limit, 0, "the flag overlaps the number");
    if value < limit {
        out.push(flag | value as u8);
        return;
    }
    out.push(flag | limit as u8);
    let mut rest = value - limit;
    while rest >= 0x80 {
        out.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    out.push(rest as u8);
}

/// Writes a text without Huffman coding. Source: RFC 7541, section 5.2.
pub fn text(text: &[u8], out: &mut Vec<u8>) {
    integer(text.len(), 7, 0, out);
    out.extend_from_slice(text);
}
