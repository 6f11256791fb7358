//! One HTTP/1.1 client connection for the v2 API and the JSON gateway, without socket and clock.
//!
//! One request is on its way at a time, as with etcd's own clients of that API. The connection is
//! kept alive. An answer is read when it has arrived completely. Its size is bounded by
//! [`ANSWER_BYTES_MAX`].

use super::{Broken, Events, Outcome, Protocol};
use std::borrow::Cow;
use std::io::Write;

/// Largest answer: headers and body.
pub const ANSWER_BYTES_MAX: usize = 128 * 1024;

/// A client connection. See the module's documentation.
pub struct Conn {
    out: Vec<u8>,
    authority: String,
    /// A request was sent and not yet answered.
    waiting: bool,
}

impl Conn {
    /// Starts a GET request. The last one must have been answered.
    pub fn get(&mut self, path: &[u8]) {
        self.start("GET ", path);
        self.out.extend_from_slice(b"\r\n\r\n");
    }

    /// Starts a PUT request with an encoded form as its body. The last request must have been
    /// answered.
    pub fn put(&mut self, path: &[u8], form: &[u8]) {
        self.start("PUT ", path);
        self.body("application/x-www-form-urlencoded", form);
    }

    /// Starts a POST request with a JSON body. The last request must have been answered.
    pub fn post(&mut self, path: &[u8], json: &[u8]) {
        self.start("POST ", path);
        self.body("application/json", json);
    }

    fn body(&mut self, kind: &str, body: &[u8]) {
        let length = body.len();
        let _ = write!(
            self.out,
            "\r\nContent-Type: {kind}\r\nContent-Length: {length}\r\n\r\n"
        );
        self.out.extend_from_slice(body);
    }

    fn start(&mut self, method: &str, path: &[u8]) {
        debug_assert!(!self.waiting, "one request at a time");
        self.waiting = true;
        for part in [
            method.as_bytes(),
            path,
            b" HTTP/1.1\r\nHost: ",
            self.authority.as_bytes(),
        ] {
            self.out.extend_from_slice(part);
        }
    }
}

impl Protocol for Conn {
    const ALPN: &str = "http/1.1";

    fn new(authority: &str, _token: Option<&str>) -> Conn {
        Conn {
            out: Vec::with_capacity(1024),
            authority: authority.to_owned(),
            waiting: false,
        }
    }

    fn ready(&self) -> bool {
        true
    }

    fn out(&self) -> &[u8] {
        &self.out
    }

    fn clear_out(&mut self) {
        self.out.clear();
    }

    fn feed(&mut self, bytes: &[u8], events: &mut impl Events<Self>) -> Result<usize, Broken> {
        let mut used = 0;
        while let Some(answer) = Answer::read(&bytes[used..])? {
            if !std::mem::take(&mut self.waiting) {
                return Err(Broken::Protocol("an answer without a request"));
            }
            used += answer.size;
            events.end(self, 0, answer.outcome());
        }
        Ok(used)
    }

    fn lose(&mut self, events: &mut impl Events<Self>) {
        if std::mem::take(&mut self.waiting) {
            events.end(self, 0, Outcome::Lost);
        }
    }
}

/// A complete answer.
#[derive(Debug, PartialEq, Eq)]
pub struct Answer<'a> {
    /// HTTP status.
    pub status: u32,
    /// The body.
    pub body: Cow<'a, [u8]>,
    /// Bytes of the whole answer.
    size: usize,
}

impl Answer<'_> {
    /// Reads the answer at the beginning of `bytes`; `None` while it is incomplete.
    pub fn read(bytes: &[u8]) -> Result<Option<Answer<'_>>, Broken> {
        let answer = Answer::complete(bytes)?;
        if answer.is_none() && bytes.len() > ANSWER_BYTES_MAX {
            return Err(Broken::Protocol("answer larger than allowed"));
        }
        Ok(answer)
    }

    fn complete(bytes: &[u8]) -> Result<Option<Answer<'_>>, Broken> {
        let mut at = 0;
        let Some(first) = line(bytes, &mut at) else {
            return Ok(None);
        };
        let status = first
            .strip_prefix(b"HTTP/1.1 ")
            .and_then(|rest| number(rest.get(..3)?, 10))
            .ok_or(Broken::Protocol("the answer is not HTTP/1.1"))?;
        let (mut length, mut chunked) = (None, false);
        loop {
            let Some(header) = line(bytes, &mut at) else {
                return Ok(None);
            };
            if header.is_empty() {
                break;
            }
            if let Some(value) = value_of(header, b"content-length:") {
                length = number(value, 10);
            } else if let Some(value) = value_of(header, b"transfer-encoding:") {
                chunked = value.eq_ignore_ascii_case(b"chunked");
            }
        }
        let body = match length {
            _ if chunked => chunks(bytes, &mut at)?.map(Cow::Owned),
            Some(length) => {
                let body = bytes.get(at..at + length);
                at += length;
                body.map(Cow::Borrowed)
            }
            None => {
                return Err(Broken::Protocol(
                    "an answer whose length is missing or too large",
                ));
            }
        };
        Ok(body.map(|body| Answer {
            status: status as u32,
            body,
            size: at,
        }))
    }

    fn outcome(&self) -> Outcome {
        if (200..300).contains(&self.status) {
            Outcome::Ok {
                bytes: self.body.len() as u64,
            }
        } else {
            let body = String::from_utf8_lossy(&self.body);
            Outcome::Http(self.status, body.trim_end().to_owned())
        }
    }
}

/// The line at `at`, without its end. Moves `at` behind it.
fn line<'a>(bytes: &'a [u8], at: &mut usize) -> Option<&'a [u8]> {
    let rest = &bytes[*at..];
    let end = memchr::memchr(b'\n', rest)?;
    *at += end + 1;
    Some(rest[..end].strip_suffix(b"\r").unwrap_or(&rest[..end]))
}

/// The value of a header with this name, which is in lower case and ends in a colon.
fn value_of<'a>(header: &'a [u8], name: &[u8]) -> Option<&'a [u8]> {
    let (start, value) = header.split_at_checked(name.len())?;
    start.eq_ignore_ascii_case(name).then(|| value.trim_ascii())
}

/// At most [`ANSWER_BYTES_MAX`], so that sums with it do not overflow.
fn number(digits: &[u8], radix: u32) -> Option<usize> {
    let number = usize::from_str_radix(std::str::from_utf8(digits).ok()?, radix).ok()?;
    (number <= ANSWER_BYTES_MAX).then_some(number)
}

/// The content of a chunked body at `at`. Moves `at` behind it.
fn chunks(bytes: &[u8], at: &mut usize) -> Result<Option<Vec<u8>>, Broken> {
    let mut body = Vec::new();
    loop {
        let Some(size) = line(bytes, at) else {
            return Ok(None);
        };
        let size = size.split(|b| *b == b';').next().unwrap_or_default();
        let size = number(size.trim_ascii(), 16).ok_or(Broken::Protocol("size of a chunk"))?;
        if size > 0 {
            let Some(chunk) = bytes.get(*at..*at + size) else {
                return Ok(None);
            };
            body.extend_from_slice(chunk);
            *at += size;
        }
        // After a chunk comes an empty line. After the last one, trailers may come before it.
        loop {
            match line(bytes, at) {
                None => return Ok(None),
                Some([]) => break,
                Some(_) if size == 0 => {}
                Some(_) => return Err(Broken::Protocol("end of a chunk")),
            }
        }
        if size == 0 {
            return Ok(Some(body));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Default)]
    struct Seen(Vec<Outcome>);

    impl Events<Conn> for Seen {
        fn message(&mut self, _: &mut Conn, _: u32, _: &[u8]) {}
        fn end(&mut self, _: &mut Conn, _: u32, outcome: Outcome) {
            self.0.push(outcome);
        }
    }

    const PLAIN: &[u8] =
        b"HTTP/1.1 201 Created\r\nX-Etcd-Index: 4\r\ncontent-LENGTH: 5\r\n\r\nhello";
    const CHUNKED: &[u8] = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n\
        3\r\nhel\r\n2;x=y\r\nlo\r\n0\r\nTrailer: 1\r\n\r\n";

    #[test]
    fn requests_are_written_as_servers_expect_them() {
        let mut conn = Conn::new("h:1", None);
        conn.get(b"/v2/keys/a");
        assert_eq!(conn.out, b"GET /v2/keys/a HTTP/1.1\r\nHost: h:1\r\n\r\n");
        conn.out.clear();
        conn.waiting = false;
        conn.put(b"/v2/keys/a", b"value=1");
        let text = String::from_utf8(std::mem::take(&mut conn.out)).unwrap();
        assert!(text.starts_with("PUT /v2/keys/a HTTP/1.1\r\nHost: h:1\r\n"));
        assert!(text.ends_with("\r\nContent-Length: 7\r\n\r\nvalue=1"));
    }

    #[test]
    fn an_answer_counts_when_its_last_byte_has_arrived() {
        for answer in [PLAIN, CHUNKED] {
            let (mut conn, mut seen) = (Conn::new("h", None), Seen::default());
            conn.get(b"/");
            for end in 0..answer.len() {
                assert_eq!(conn.feed(&answer[..end], &mut seen), Ok(0), "{end}");
            }
            assert_eq!(conn.feed(answer, &mut seen), Ok(answer.len()));
            assert_eq!(seen.0, [Outcome::Ok { bytes: 5 }]);
            assert_eq!(Answer::read(answer).unwrap().unwrap().body[..], *b"hello");
        }
    }

    #[test]
    fn a_status_that_means_failure_comes_with_the_body() {
        let (mut conn, mut seen) = (Conn::new("h", None), Seen::default());
        conn.get(b"/");
        let answer = b"HTTP/1.1 404 Not Found\r\nContent-Length: 3\r\n\r\nno\n";
        conn.feed(answer, &mut seen).unwrap();
        conn.get(b"/");
        conn.lose(&mut seen);
        conn.lose(&mut seen);
        assert_eq!(seen.0, [Outcome::Http(404, "no".into()), Outcome::Lost]);
    }

    #[test]
    fn what_is_not_an_answer_ends_the_connection() {
        let endless = [b"HTTP/1.1 200 OK\r\nX: ".as_slice(), &[b'x'; 200_000]].concat();
        let huge = b"HTTP/1.1 200 OK\r\nContent-Length: 18446744073709551615\r\n\r\n";
        for (bytes, why) in [
            (&b"SSH-2.0-x\r\n"[..], "not HTTP/1.1"),
            (b"HTTP/1.1 200 OK\r\n\r\n", "length is missing"),
            (huge, "or too large"),
            (&endless, "larger than allowed"),
            (PLAIN, "without a request"),
        ] {
            let mut conn = Conn::new("h", None);
            let error = conn.feed(bytes, &mut Seen::default()).unwrap_err();
            assert!(error.to_string().contains(why), "{error}");
        }
    }
}
