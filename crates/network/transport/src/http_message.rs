//! Heads of HTTP/1 messages, and where their bodies end.
//!
//! The library `httparse` reads the heads. What two readers could understand differently is an
//! error: a request must not hide another one from the proxy. Source: RFC 9112.

use httparse::Status;

const HEADERS_MAX: usize = 100;

/// The bytes are no HTTP/1, or ambiguous.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Malformed;

/// Names and values in their order, as they were written.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Headers(Vec<(String, Vec<u8>)>);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    pub method: String,
    /// Path and query.
    pub path: String,
    pub is_http_1_1: bool,
    pub headers: Headers,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Response {
    pub status: u16,
    pub reason: String,
    pub is_http_1_1: bool,
    pub headers: Headers,
}

/// The end of a body.
#[derive(Debug, PartialEq, Eq)]
pub enum Framing {
    /// After so many bytes.
    Length(u64),
    Chunked(Chunks),
    /// With the connection.
    UntilClose,
}

impl From<&http::HeaderMap> for Headers {
    fn from(map: &http::HeaderMap) -> Self {
        let lines = map
            .iter()
            .map(|(name, value)| (name.to_string(), value.as_bytes().to_vec()));
        Headers(lines.collect())
    }
}

impl Headers {
    pub fn values<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a [u8]> {
        let is_named = move |(own, _): &&(String, Vec<u8>)| own.eq_ignore_ascii_case(name);
        self.0.iter().filter(is_named).map(|(_, value)| &value[..])
    }

    pub fn first(&self, name: &str) -> Option<&[u8]> {
        let found = self
            .0
            .iter()
            .find(|(own, _)| own.eq_ignore_ascii_case(name));
        found.map(|(_, value)| &value[..])
    }

    /// Whether one of the comma separated words of a header is this one.
    pub fn has_word(&self, name: &str, word: &str) -> bool {
        self.words(name).any(|own| own.eq_ignore_ascii_case(word))
    }

    pub fn words<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        let texts = self
            .values(name)
            .filter_map(|value| std::str::from_utf8(value).ok());
        texts.flat_map(|text| text.split(',')).map(str::trim)
    }

    pub fn remove(&mut self, name: &str) {
        self.0.retain(|(own, _)| !own.eq_ignore_ascii_case(name));
    }

    pub fn add(&mut self, name: &str, value: impl Into<Vec<u8>>) {
        self.0.push((name.to_owned(), value.into()));
    }

    /// Replaces all values of a header.
    pub fn set(&mut self, name: &str, value: &str) {
        self.remove(name);
        self.add(name, value);
    }

    /// Adds the lines and the empty one that ends them.
    pub fn write(&self, out: &mut Vec<u8>) {
        for (name, value) in &self.0 {
            out.extend_from_slice(name.as_bytes());
            out.extend_from_slice(b": ");
            out.extend_from_slice(value);
            out.extend_from_slice(b"\r\n");
        }
        out.extend_from_slice(b"\r\n");
    }

    fn read(parsed: &[httparse::Header<'_>]) -> Self {
        let owned = |header: &httparse::Header<'_>| (header.name.to_owned(), header.value.to_vec());
        Headers(parsed.iter().map(owned).collect())
    }

    /// What the headers say about the body; `None` if they say nothing.
    fn framing(&self) -> Result<Option<Framing>, Malformed> {
        // `words` would pass over these, and the body would count as empty.
        let mut values = self
            .values("content-length")
            .chain(self.values("transfer-encoding"));
        if values.any(|value| !value.is_ascii()) {
            return Err(Malformed);
        }
        let mut lengths = self.words("content-length");
        let length = lengths.next();
        if lengths.any(|other| Some(other) != length) {
            return Err(Malformed);
        }
        let mut encodings = self.words("transfer-encoding");
        match (encodings.next(), length) {
            (None, None) => Ok(None),
            (Some(chunked), None) if chunked.eq_ignore_ascii_case("chunked") => {
                let is_last = encodings.next().is_none();
                is_last
                    .then(|| Some(Framing::Chunked(Chunks::default())))
                    .ok_or(Malformed)
            }
            (None, Some(digits)) if digits.bytes().all(|byte| byte.is_ascii_digit()) => {
                let length = digits.parse().map_err(|_| Malformed)?;
                Ok(Some(Framing::Length(length)))
            }
            _ => Err(Malformed),
        }
    }
}

impl Request {
    /// The head that `data` begins with, and its length; `None` if it is not complete.
    pub fn read(data: &[u8]) -> Result<Option<(Self, usize)>, Malformed> {
        let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
        let mut parsed = httparse::Request::new(&mut headers);
        let Status::Complete(length) = parsed.parse(data).map_err(|_| Malformed)? else {
            return Ok(None);
        };
        let target = parsed.path.unwrap_or_default();
        // Some clients write the whole URL, as to any proxy.
        let path = match target.split_once("://") {
            Some((scheme, rest)) if !scheme.contains('/') => {
                rest.find('/').map_or("/", |at| &rest[at..])
            }
            _ => target,
        };
        let request = Request {
            method: parsed.method.unwrap_or_default().to_owned(),
            path: path.to_owned(),
            is_http_1_1: parsed.version == Some(1),
            headers: Headers::read(parsed.headers),
        };
        Ok(Some((request, length)))
    }

    pub fn framing(&self) -> Result<Framing, Malformed> {
        Ok(self.headers.framing()?.unwrap_or(Framing::Length(0)))
    }

    /// Whether the client goes on with the connection after the answer.
    pub fn keeps_alive(&self) -> bool {
        if self.is_http_1_1 {
            !self.headers.has_word("connection", "close")
        } else {
            self.headers.has_word("connection", "keep-alive")
        }
    }
}

impl Response {
    /// As [`Request::read`].
    pub fn read(data: &[u8]) -> Result<Option<(Self, usize)>, Malformed> {
        let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
        let mut parsed = httparse::Response::new(&mut headers);
        let Status::Complete(length) = parsed.parse(data).map_err(|_| Malformed)? else {
            return Ok(None);
        };
        let response = Response {
            status: parsed.code.unwrap_or(0),
            reason: parsed.reason.unwrap_or_default().to_owned(),
            is_http_1_1: parsed.version == Some(1),
            headers: Headers::read(parsed.headers),
        };
        Ok(Some((response, length)))
    }

    /// The end of the body of an answer to `method`.
    pub fn framing(&self, method: &str) -> Result<Framing, Malformed> {
        if method == "HEAD" || matches!(self.status, 204 | 304) {
            return Ok(Framing::Length(0));
        }
        Ok(self.headers.framing()?.unwrap_or(Framing::UntilClose))
    }
}

impl Framing {
    pub fn is_end(&self) -> bool {
        match self {
            Framing::Length(left) => *left == 0,
            Framing::Chunked(chunks) => *chunks == Chunks::End,
            Framing::UntilClose => false,
        }
    }

    /// Follows the next bytes. Returns how many of them belong to the body, and passes on its
    /// content.
    pub fn follow(
        &mut self,
        data: &[u8],
        mut content: impl FnMut(&[u8]),
    ) -> Result<usize, Malformed> {
        match self {
            Framing::Length(left) => {
                let count = usize::try_from(*left).unwrap_or(usize::MAX).min(data.len());
                *left -= count as u64;
                content(&data[..count]);
                Ok(count)
            }
            Framing::Chunked(chunks) => chunks.follow(data, content),
            Framing::UntilClose => {
                content(data);
                Ok(data.len())
            }
        }
    }
}

/// Position in a chunked body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Chunks {
    /// In the line with the size: the number so far, whether it has a digit, and whether it has
    /// ended.
    Size(u64, bool, bool),
    /// So many bytes are left of the chunk.
    Data(u64),
    /// In the line end after a chunk.
    DataEnd,
    /// In a line behind the last chunk, after so many bytes of it.
    Trailer(u32),
    End,
}

impl Default for Chunks {
    fn default() -> Self {
        Chunks::Size(0, false, false)
    }
}

impl Chunks {
    fn follow(&mut self, data: &[u8], mut content: impl FnMut(&[u8])) -> Result<usize, Malformed> {
        let mut at = 0;
        while at < data.len() && *self != Chunks::End {
            if let Chunks::Data(left) = *self {
                let count = usize::try_from(left)
                    .unwrap_or(usize::MAX)
                    .min(data.len() - at);
                content(&data[at..at + count]);
                at += count;
                let left = left - count as u64;
                *self = if left == 0 {
                    Chunks::DataEnd
                } else {
                    Chunks::Data(left)
                };
                continue;
            }
            *self = self.next(data[at])?;
            at += 1;
        }
        Ok(at)
    }

    /// The position after a byte that is no content.
    fn next(self, byte: u8) -> Result<Self, Malformed> {
        Ok(match (self, byte) {
            (Chunks::Size(0, true, _), b'\n') => Chunks::Trailer(0),
            (Chunks::Size(size, true, _), b'\n') => Chunks::Data(size),
            (Chunks::Size(size, true, _), b';' | b' ' | b'\t' | b'\r') => {
                Chunks::Size(size, true, true)
            }
            (Chunks::Size(size, true, true), _) => Chunks::Size(size, true, true),
            (Chunks::Size(size, _, false), digit) => {
                let digit = char::from(digit).to_digit(16).ok_or(Malformed)?;
                let size = size.checked_mul(16).ok_or(Malformed)?;
                Chunks::Size(size | u64::from(digit), true, false)
            }
            (Chunks::DataEnd, b'\r') => Chunks::DataEnd,
            (Chunks::DataEnd, b'\n') => Chunks::default(),
            (Chunks::Trailer(0), b'\n') => Chunks::End,
            (Chunks::Trailer(length), b'\r') => Chunks::Trailer(length),
            (Chunks::Trailer(_), b'\n') => Chunks::Trailer(0),
            (Chunks::Trailer(length), _) if length < 8192 => Chunks::Trailer(length + 1),
            _ => return Err(Malformed),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(text: &str) -> Result<Request, Malformed> {
        let read = Request::read(text.as_bytes())?;
        let (request, length) = read.expect("a whole head");
        assert_eq!(length, text.len());
        Ok(request)
    }

    #[test]
    fn a_body_ends_where_every_reader_says() {
        let framing = |headers: &str| {
            request(&format!("PUT /a HTTP/1.1\r\n{headers}\r\n")).and_then(|head| head.framing())
        };
        assert_eq!(framing(""), Ok(Framing::Length(0)));
        assert_eq!(framing("Content-Length: 5\r\n"), Ok(Framing::Length(5)));
        assert_eq!(framing("content-length: 5, 5\r\n"), Ok(Framing::Length(5)));
        let chunked = Framing::Chunked(Chunks::default());
        assert_eq!(framing("Transfer-Encoding: Chunked\r\n"), Ok(chunked));
        for headers in [
            "Content-Length: 5\r\nContent-Length: 6\r\n",
            "Content-Length: +5\r\n",
            "Content-Length: 5\r\nTransfer-Encoding: chunked\r\n",
            "Transfer-Encoding: gzip, chunked\r\n",
            "Transfer-Encoding: chunked, chunked\r\n",
        ] {
            assert_eq!(framing(headers), Err(Malformed), "{headers}");
        }
        let no_text = Request::read(b"PUT /a HTTP/1.1\r\nContent-Length: 5\xff\r\n\r\n");
        let (no_text, _) = no_text.expect("well formed").expect("whole");
        assert_eq!(no_text.framing(), Err(Malformed));
        let answer = b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\n";
        let (answer, _) = Response::read(answer).expect("well formed").expect("whole");
        assert_eq!(answer.framing("HEAD"), Ok(Framing::Length(0)));
        assert_eq!(answer.framing("GET"), Ok(Framing::Length(5)));
    }

    #[test]
    fn chunks_are_followed_however_they_arrive() {
        let body = b"3;x=y\r\nabc\r\n0A\r\n0123456789\r\n0\r\nTrailer: x\r\n\r\nGET /";
        for piece in 1..body.len() {
            let (mut framing, mut content) = (Framing::Chunked(Chunks::default()), Vec::new());
            let mut used = 0;
            for part in body.chunks(piece) {
                let add = |data: &[u8]| content.extend_from_slice(data);
                used += framing.follow(part, add).expect("well formed");
            }
            assert!(framing.is_end());
            assert_eq!(content, b"abc0123456789");
            assert_eq!(used, body.len() - 5);
        }
        for wrong in [
            "\r\n",
            "x\r\n",
            "-1\r\n",
            "1\r\nab",
            "11111111111111111\r\n",
        ] {
            let mut framing = Framing::Chunked(Chunks::default());
            assert_eq!(
                framing.follow(wrong.as_bytes(), |_| ()),
                Err(Malformed),
                "{wrong}"
            );
        }
    }

    #[test]
    fn a_whole_url_means_its_path() {
        let path = |target: &str| {
            let head = request(&format!("GET {target} HTTP/1.1\r\n\r\n"));
            head.expect("well formed").path
        };
        assert_eq!(
            path("http://a:1/v2/keys?x=http://b/"),
            "/v2/keys?x=http://b/"
        );
        assert_eq!(path("/v2/keys?x=http://b/"), "/v2/keys?x=http://b/");
        assert_eq!(path("http://a:1"), "/");
    }

    #[test]
    fn changed_messages_never_panic_and_their_bodies_end_alike_in_any_pieces() {
        let samples: [&[u8]; 3] = [
            b"PUT http://h/a?b HTTP/1.1\r\nContent-Length: 3, 3\r\nConnection: close\r\n\r\nabcGET",
            b"PUT /a HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n3;x\r\nabc\r\n0\r\nA: b\r\n\r\nGET",
            b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nA\r\n0123456789\r\n0\r\n\r\n",
        ];
        fuzz::target("proxy-messages", &samples, |data| {
            let follow = |piece| {
                let (framing, mut used) = match (Request::read(data), Response::read(data)) {
                    (Ok(Some((head, size))), _) => (head.framing(), size),
                    (_, Ok(Some((head, size)))) => (head.framing("GET"), size),
                    _ => return Err(Malformed),
                };
                let (mut framing, mut content) = (framing?, Vec::new());
                for part in data[used..].chunks(piece) {
                    used += framing.follow(part, |more| content.extend_from_slice(more))?;
                }
                Ok((used, content, framing.is_end()))
            };
            assert_eq!(follow(1), follow(usize::MAX));
        });
    }
}
