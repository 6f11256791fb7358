//! Builds the head of a request from its headers, and checks it. Source: RFC 9113, section 8.

use std::rc::Rc;

use bytes::Bytes;
use http::request::Parts;
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Uri, Version, header};

use crate::hpack::{self, Decoder, Malformed};

/// Heads that are kept, because clients repeat their requests.
const KEPT_MAX: usize = 4;

/// A header of a request.
#[derive(Clone, Debug)]
pub(crate) enum Field {
    Method(Method),
    Scheme,
    Path(PathAndQuery),
    /// `None`: not a valid value. As in Go, such a name is accepted and ignored.
    Authority(Option<HeaderValue>),
    Other(HeaderName, HeaderValue),
    /// A header that no request may have, with its name.
    Forbidden(Bytes),
}

impl hpack::Field for Field {
    fn new(name: &[u8], value: &[u8]) -> Self {
        Field::read(name, value).unwrap_or_else(|| Field::Forbidden(Bytes::copy_from_slice(name)))
    }

    fn name(&self) -> &[u8] {
        match self {
            Field::Method(_) => b":method",
            Field::Scheme => b":scheme",
            Field::Path(_) => b":path",
            Field::Authority(_) => b":authority",
            Field::Other(name, _) => name.as_str().as_bytes(),
            Field::Forbidden(name) => name,
        }
    }
}

impl Field {
    fn read(name: &[u8], value: &[u8]) -> Option<Self> {
        Some(match name {
            b":method" => Field::Method(Method::from_bytes(value).ok()?),
            b":scheme" => Field::Scheme,
            b":path" if value.is_empty() => return None,
            b":path" => {
                let path = PathAndQuery::from_maybe_shared(Bytes::copy_from_slice(value));
                Field::Path(path.ok()?)
            }
            b":authority" => Field::Authority(HeaderValue::from_bytes(value).ok()),
            _ => {
                let name = HeaderName::from_lowercase(name).ok()?;
                let is_allowed = match name {
                    header::TE => value == b"trailers",
                    _ => !hpack::encode::FORBIDDEN.contains(&name),
                };
                if !is_allowed {
                    return None;
                }
                Field::Other(name, HeaderValue::from_bytes(value).ok()?)
            }
        })
    }
}

/// Reason for refusing a request without its handler.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HeadError {
    Malformed,
    /// The headers are larger than allowed.
    TooLarge,
}

/// The head of a request, and the length of its body if the client names it.
#[derive(Clone, Debug)]
pub(crate) struct Head {
    pub parts: Rc<Parts>,
    pub content_length: Option<u64>,
}

/// Reads the heads of a connection's requests.
#[derive(Default)]
pub(crate) struct Heads {
    decoder: Decoder<Field>,
    /// Heads with their blocks, the newest last. Valid until the table changes.
    kept: Vec<(Box<[u8]>, Head)>,
    /// Number of changes of the table when they were made.
    changes: u64,
}

impl Heads {
    /// Reads a block that begins a request.
    pub(crate) fn read(
        &mut self,
        block: &[u8],
        bytes_max: usize,
    ) -> Result<Result<Head, HeadError>, Malformed> {
        if self.changes == self.decoder.changes()
            && let Some((_, head)) = self.kept.iter().rev().find(|(known, _)| **known == *block)
        {
            return Ok(Ok(head.clone()));
        }
        let before = self.decoder.changes();
        let mut draft = Draft::default();
        let mut size = 0;
        self.decoder.decode(block, |field, bytes| {
            size += bytes;
            if size <= bytes_max {
                draft.add(field);
            }
        })?;
        if size > bytes_max {
            return Ok(Err(HeadError::TooLarge));
        }
        let Some(head) = draft.finish() else {
            return Ok(Err(HeadError::Malformed));
        };
        let now = self.decoder.changes();
        if self.changes != now {
            self.kept.clear();
            self.changes = now;
        }
        // A block that changes the table means something else when it comes again.
        if before == now {
            if self.kept.len() == KEPT_MAX {
                self.kept.remove(0);
            }
            self.kept.push((block.into(), head.clone()));
        }
        Ok(Ok(head))
    }

    /// Reads the block behind a body. Its headers are ignored.
    pub(crate) fn read_trailers(
        &mut self,
        block: &[u8],
    ) -> Result<Result<(), HeadError>, Malformed> {
        let mut outcome = Ok(());
        self.decoder.decode(block, |field, _| {
            if !matches!(field, Field::Other(..)) {
                outcome = Err(HeadError::Malformed);
            }
        })?;
        Ok(outcome)
    }
}

/// A request whose headers are being read.
#[derive(Default)]
struct Draft {
    method: Option<Method>,
    path: Option<PathAndQuery>,
    authority: Option<HeaderValue>,
    has_scheme: bool,
    headers: HeaderMap,
    content_length: Option<u64>,
    is_wrong: bool,
}

impl Draft {
    fn add(&mut self, field: Field) {
        // Each of the first four comes once, before all others.
        let is_late = !self.headers.is_empty();
        self.is_wrong |= match field {
            Field::Method(method) => is_late || self.method.replace(method).is_some(),
            Field::Scheme => is_late || std::mem::replace(&mut self.has_scheme, true),
            Field::Path(path) => is_late || self.path.replace(path).is_some(),
            Field::Authority(name) => {
                let is_repeated = self.authority.is_some();
                self.authority = name;
                is_late || is_repeated
            }
            Field::Forbidden(_) => true,
            Field::Other(name, value) => {
                if name == header::CONTENT_LENGTH {
                    let length = value.to_str().ok().and_then(|text| text.parse().ok());
                    let is_other = self.content_length.is_some() && self.content_length != length;
                    self.content_length = length;
                    self.is_wrong |= length.is_none() || is_other;
                }
                self.headers.append(name, value);
                false
            }
        };
    }

    fn finish(mut self) -> Option<Head> {
        if self.is_wrong || !self.has_scheme {
            return None;
        }
        if let Some(authority) = self.authority
            && !self.headers.contains_key(header::HOST)
        {
            self.headers.insert(header::HOST, authority);
        }
        let mut request = Request::new(());
        *request.method_mut() = self.method?;
        *request.uri_mut() = Uri::from(self.path?);
        *request.version_mut() = Version::HTTP_2;
        *request.headers_mut() = self.headers;
        Some(Head {
            parts: Rc::new(request.into_parts().0),
            content_length: self.content_length,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A block of headers without indices.
    fn block(headers: &[(&str, &str)]) -> Vec<u8> {
        let mut block = Vec::new();
        for (name, value) in headers {
            block.push(0);
            for text in [name, value] {
                block.push(u8::try_from(text.len()).expect("a short text"));
                block.extend_from_slice(text.as_bytes());
            }
        }
        block
    }

    const GOOD: [(&str, &str); 3] = [(":method", "POST"), (":scheme", "http"), (":path", "/a?b")];

    fn read(more: &[(&str, &str)]) -> Result<Head, HeadError> {
        let headers = [&GOOD, more].concat();
        let head = Heads::default().read(&block(&headers), 1000);
        head.expect("a good block")
    }

    #[test]
    fn a_request_has_its_method_path_and_headers_whatever_its_authority_holds() {
        for authority in [
            "localhost:2379",
            "#initially=[http://127.0.0.1:2379]",
            "/a/socket",
        ] {
            let head = read(&[
                (":authority", authority),
                ("te", "trailers"),
                ("a", "1"),
                ("a", "2"),
            ]);
            let parts = head.expect("a good request").parts;
            assert_eq!((&parts.method, parts.uri.path()), (&Method::POST, "/a"));
            assert_eq!(parts.uri.query(), Some("b"));
            assert_eq!(parts.headers[header::HOST], authority);
            assert_eq!(parts.headers.get_all("a").iter().count(), 2);
        }
    }

    #[test]
    fn what_the_rfc_calls_malformed_is_refused() {
        for wrong in [
            &[("Upper", "a")][..],
            &[("connection", "close")],
            &[("te", "gzip")],
            &[(":method", "GET")],
            &[(":unknown", "a")],
            &[("a", "1"), (":authority", "b")],
            &[("a", "line\nline")],
            &[("content-length", "-1")],
            &[("content-length", "1"), ("content-length", "2")],
        ] {
            assert_eq!(
                read(wrong).expect_err("refused"),
                HeadError::Malformed,
                "{wrong:?}"
            );
        }
        for missing in 0..3 {
            let mut headers = GOOD.to_vec();
            headers.remove(missing);
            let head = Heads::default().read(&block(&headers), 1000);
            assert_eq!(
                head.expect("a block").expect_err("refused"),
                HeadError::Malformed
            );
        }
        let long = "x".repeat(100);
        let many = vec![("a", &long[..]); 10];
        assert_eq!(read(&many).expect_err("refused"), HeadError::TooLarge);
    }

    #[test]
    fn a_repeated_block_gives_the_same_head_until_the_table_changes() {
        let mut heads = Heads::default();
        let mut read = |block: &[u8]| heads.read(block, 1000).expect("a block").expect("a head");
        let path = |head: &Head| head.parts.uri.path().to_owned();
        // Method and scheme by index, and a path that goes into the table.
        assert_eq!(path(&read(b"\x83\x86\x44\x02/a")), "/a");
        let first = read(b"\x83\x86\xbe");
        let second = read(b"\x83\x86\xbe");
        assert!(Rc::ptr_eq(&first.parts, &second.parts));
        assert_eq!(path(&read(b"\x83\x86\x44\x02/b")), "/b");
        assert_eq!(path(&read(b"\x83\x86\xbe")), "/b");
        assert_eq!(path(&read(b"\x83\x86\xbf")), "/a");
    }
}
