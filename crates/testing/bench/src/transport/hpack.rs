//! HPACK (RFC 7541): encodes header blocks of requests, and names the headers of responses.
//!
//! The encoder knows only the few headers of a gRPC request. It indexes each once, so that a
//! repeated request costs about seven bytes. The crate `http2` decodes responses.
//!
//! Start with [`Encoder::request`] and [`Header`].

use http2::hpack::encode::{integer, text};
use http2::hpack::{Field, TABLE_BYTES};
use std::sync::Arc;

/// A header of a response, as far as the outcome of a call depends on it.
#[derive(Debug, Clone)]
pub enum Header {
    HttpStatus(u32),
    /// `None`: not a number.
    GrpcStatus(Option<u32>),
    GrpcMessage(Arc<[u8]>),
    /// Any other header, by its name.
    Other(Arc<[u8]>),
}

impl Field for Header {
    fn new(name: &[u8], value: &[u8]) -> Header {
        match name {
            b":status" => Header::HttpStatus(number(value).unwrap_or(0)),
            b"grpc-status" => Header::GrpcStatus(number(value)),
            b"grpc-message" => Header::GrpcMessage(value.into()),
            _ => Header::Other(name.into()),
        }
    }

    fn name(&self) -> &[u8] {
        match self {
            Header::HttpStatus(_) => b":status",
            Header::GrpcStatus(_) => b"grpc-status",
            Header::GrpcMessage(_) => b"grpc-message",
            Header::Other(name) => name,
        }
    }
}

fn number(text: &[u8]) -> Option<u32> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// Encodes request headers, using the peer's dynamic table while the peer allows the default size.
pub struct Encoder {
    authority: String,
    token: Option<String>,
    /// Position of each header in the order of insertion; `None` before its first use.
    inserted: Vec<Option<usize>>,
    count: usize,
    indexing: bool,
    /// The peer shrank its table. The next block must begin with the announcement that we use none
    /// of it (RFC 7541 4.2).
    announce_empty: bool,
}

impl Encoder {
    /// `token`, if present, is sent as the `token` header of etcd's authentication.
    pub fn new(authority: &str, token: Option<&str>) -> Encoder {
        Encoder {
            authority: authority.to_owned(),
            token: token.map(str::to_owned),
            inserted: Vec::new(),
            count: 0,
            indexing: true,
            announce_empty: false,
        }
    }

    /// Applies the peer's SETTINGS_HEADER_TABLE_SIZE. If it is smaller than the default, this
    /// connection stops indexing and sends our few headers as literals.
    pub fn peer_table_size(&mut self, size: usize) {
        if size < TABLE_BYTES && self.indexing {
            self.indexing = false;
            self.announce_empty = true;
        }
    }

    /// Appends the header block of a request for `path`. `slot` is a small number that identifies
    /// `path`, which saves comparing the text.
    pub fn request(&mut self, slot: usize, path: &str, out: &mut Vec<u8>) {
        if std::mem::take(&mut self.announce_empty) {
            out.push(0x20);
        }
        out.extend_from_slice(&[0x83, 0x86]); // :method POST, :scheme http
        let authority = std::mem::take(&mut self.authority);
        let token = self.token.take();
        self.header(slot + 5, Name::Index(4), path.as_bytes(), out);
        self.header(0, Name::Index(1), authority.as_bytes(), out);
        self.header(1, Name::Index(31), b"application/grpc", out);
        self.header(2, Name::Literal(b"te"), b"trailers", out);
        self.header(3, Name::Index(58), b"quorate-bench", out);
        if let Some(token) = &token {
            self.header(4, Name::Literal(b"token"), token.as_bytes(), out);
        }
        self.authority = authority;
        self.token = token;
    }

    fn header(&mut self, slot: usize, name: Name<'_>, value: &[u8], out: &mut Vec<u8>) {
        if self.inserted.len() <= slot {
            self.inserted.resize(slot + 1, None);
        }
        if let (true, Some(at)) = (self.indexing, self.inserted[slot]) {
            integer(62 + (self.count - 1 - at), 7, 0x80, out);
            return;
        }
        let (flag, bits) = if self.indexing { (0x40, 6) } else { (0x00, 4) };
        match name {
            Name::Index(index) => integer(index, bits, flag, out),
            Name::Literal(name) => {
                out.push(flag);
                text(name, out);
            }
        }
        text(value, out);
        if self.indexing {
            self.inserted[slot] = Some(self.count);
            self.count += 1;
        }
    }
}

enum Name<'a> {
    Index(usize),
    Literal(&'a [u8]),
}

#[cfg(test)]
mod tests {
    use super::*;
    use http2::hpack::{Decoder, Malformed};

    #[derive(Clone)]
    struct Pair(Vec<u8>, Vec<u8>);

    impl Field for Pair {
        fn new(name: &[u8], value: &[u8]) -> Pair {
            Pair(name.to_vec(), value.to_vec())
        }

        fn name(&self) -> &[u8] {
            &self.0
        }
    }

    fn decode(decoder: &mut Decoder<Pair>, block: &[u8]) -> Result<Vec<String>, Malformed> {
        let mut seen = Vec::new();
        decoder.decode(block, |Pair(n, v), _| {
            seen.push(format!(
                "{}={}",
                String::from_utf8_lossy(&n),
                String::from_utf8_lossy(&v)
            ))
        })?;
        Ok(seen)
    }

    #[test]
    fn a_repeated_request_is_a_few_bytes_and_means_the_same() {
        let mut e = Encoder::new("127.0.0.1:2379", Some("secret"));
        let mut d = Decoder::default();
        let mut block = Vec::new();
        e.request(0, "/etcdserverpb.KV/Put", &mut block);
        let first = decode(&mut d, &block).unwrap();
        assert!(
            first.contains(&":path=/etcdserverpb.KV/Put".to_owned())
                && first.contains(&"token=secret".to_owned()),
            "{first:?}"
        );
        block.clear();
        e.request(3, "/etcdserverpb.KV/Txn", &mut block);
        assert!(
            decode(&mut d, &block)
                .unwrap()
                .contains(&":path=/etcdserverpb.KV/Txn".to_owned())
        );
        block.clear();
        e.request(0, "/etcdserverpb.KV/Put", &mut block);
        assert_eq!(block.len(), 8);
        assert_eq!(decode(&mut d, &block).unwrap(), first);
    }

    #[test]
    fn a_peer_with_a_small_table_gets_literals() {
        let mut e = Encoder::new("h", None);
        let mut d = Decoder::default();
        e.request(0, "/a", &mut Vec::new());
        e.peer_table_size(0);
        for _ in 0..2 {
            let mut block = Vec::new();
            e.request(0, "/a", &mut block);
            let seen = decode(&mut d, &block).unwrap();
            assert_eq!(
                seen[..4],
                [":method=POST", ":scheme=http", ":path=/a", ":authority=h"]
            );
            // Only the announcement has changed the table, so it is empty.
            assert_eq!(d.changes(), 1);
        }
    }
}
