//! Small HTTP/1.1 requests, and the responses to them, without header maps.
//!
//! [`SmallRequest::read`] accepts only what needs no second thought: one request that is there as a
//! whole, with headers that change nothing. The HTTP library handles everything else, errors
//! included. A response has the same bytes as one that the library writes.

use std::cell::RefCell;
use std::fmt::Write as _;
use std::future::Future;
use std::pin::Pin;
use std::time::SystemTime;

use http::StatusCode;

/// Larger requests are not small.
pub const BYTES_MAX: usize = 16 << 10;
/// More headers than any usual client sends.
const HEADERS_MAX: usize = 12;
const FORM: &[u8] = b"application/x-www-form-urlencoded";
const LENGTH_HEADER: &[u8] = b"\r\nContent-Length: ";

/// The whole response, headers included.
pub type SmallAnswer = Pin<Box<dyn Future<Output = Vec<u8>>>>;

/// A request with a clean path, without escapes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SmallRequest<'a> {
    pub method: &'a str,
    pub path: &'a str,
    /// As it arrived, with its escapes.
    pub query: &'a str,
    /// An encoded form. Empty if there is none.
    pub form: &'a [u8],
}

impl<'a> SmallRequest<'a> {
    /// Reads a request that is all of `data`. `None`: it is not small, incomplete, or wrong.
    pub fn read(data: &'a [u8]) -> Option<Self> {
        let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
        let mut head = httparse::Request::new(&mut headers);
        let Ok(httparse::Status::Complete(size)) = head.parse(data) else {
            return None;
        };
        let (mut hosts, mut length, mut kind) = (0, None, None);
        for header in head.headers.iter() {
            let is = |name: &str| header.name.eq_ignore_ascii_case(name);
            if is("host") {
                hosts += 1;
            } else if is("content-length") && length.is_none() {
                length = Some(number(header.value)?);
            } else if is("content-type") && kind.is_none() {
                kind = Some(header.value);
            } else if is("connection") && header.value.eq_ignore_ascii_case(b"keep-alive") {
                // The default.
            } else if !["accept", "accept-encoding", "user-agent"]
                .into_iter()
                .any(is)
            {
                return None;
            }
        }
        let (method, body) = (head.method?, &data[size..]);
        let has_form = match method {
            "PUT" | "POST" => kind == Some(FORM),
            _ => false,
        };
        let is_whole = body.len() == length.unwrap_or(0) && (has_form || body.is_empty());
        let (path, query) = head.path?.split_once('?').unwrap_or((head.path?, ""));
        let is_small = head.version == Some(1) && hosts == 1 && is_whole && is_clean(path);
        (is_small && query.bytes().all(is_plain_in_query)).then_some(SmallRequest {
            method,
            path,
            query,
            form: body,
        })
    }
}

fn number(digits: &[u8]) -> Option<usize> {
    let is_number = digits.iter().all(u8::is_ascii_digit);
    str::from_utf8(digits)
        .ok()?
        .parse()
        .ok()
        .filter(|_| is_number)
}

/// Whether nothing would decode or redirect this path.
fn is_clean(path: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.~/".contains(&byte);
    path.starts_with('/')
        && path.bytes().all(is_plain)
        && !path.contains("//")
        && !path.contains("/.")
}

fn is_plain_in_query(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"-_.~/=&%+,:".contains(&byte)
}

/// Writes a response. Headers are written as they are given.
#[derive(Debug)]
pub struct SmallResponse(Vec<u8>);

impl SmallResponse {
    /// `bytes` is the expected size of the body.
    pub fn new(status: StatusCode, bytes: usize) -> Self {
        let mut text = Vec::with_capacity(640 + bytes);
        text.extend_from_slice(b"HTTP/1.1 ");
        text.extend_from_slice(status.as_str().as_bytes());
        text.push(b' ');
        let reason = status.canonical_reason().unwrap_or("<none>");
        text.extend_from_slice(reason.as_bytes());
        SmallResponse(text)
    }

    #[inline]
    pub fn header(&mut self, name: &str, value: &str) {
        for part in ["\r\n", name, ": ", value] {
            self.0.extend_from_slice(part.as_bytes());
        }
    }

    pub fn number(&mut self, name: &str, value: u64) {
        self.header(name, itoa::Buffer::new().format(value));
    }

    /// Adds the last headers and the body.
    pub fn finish(mut self, body: &[u8]) -> Vec<u8> {
        self.number("Content-Length", body.len() as u64);
        self.0.extend_from_slice(b"\r\nDate: ");
        push_date(&mut self.0);
        self.0.extend_from_slice(b"\r\n\r\n");
        self.0.extend_from_slice(body);
        self.0
    }
}

/// Adds the header for the last response of a connection.
pub fn announce_end(response: &mut Vec<u8>) {
    let length = response.windows(LENGTH_HEADER.len());
    let at = length.into_iter().position(|part| part == LENGTH_HEADER);
    let at = at.expect("a small response has a length");
    response.splice(at..at, *b"\r\nConnection: close");
}

thread_local! {
    /// The last second and its text, for the header `Date`.
    static DATE: RefCell<(u64, String)> = RefCell::default();
}

fn push_date(text: &mut Vec<u8>) {
    let now = SystemTime::now();
    let second = now.duration_since(SystemTime::UNIX_EPOCH);
    let second = second.unwrap_or_default().as_secs();
    DATE.with_borrow_mut(|(last, date)| {
        if *last != second || date.is_empty() {
            *last = second;
            date.clear();
            write!(date, "{}", httpdate::HttpDate::from(now)).expect("memory takes any text");
        }
        text.extend_from_slice(date.as_bytes());
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    const GET: &[u8] = b"GET /v2/keys/a?x=%20 HTTP/1.1\r\nHost: h\r\nAccept: */*\r\n\r\n";
    const PUT: &[u8] = b"PUT /v2/keys/a HTTP/1.1\r\nhost: h\r\nConnection: Keep-Alive\r\n\
        Content-Type: application/x-www-form-urlencoded\r\nContent-Length: 7\r\n\r\nvalue=1";

    #[test]
    fn a_request_is_small_when_it_is_there_as_a_whole_and_nothing_else() {
        let get = SmallRequest::read(GET).expect("small");
        assert_eq!(
            (get.method, get.path, get.query),
            ("GET", "/v2/keys/a", "x=%20")
        );
        let put = SmallRequest::read(PUT).expect("small");
        assert_eq!((put.method, put.form), ("PUT", &b"value=1"[..]));
        for whole in [GET, PUT] {
            for end in 0..whole.len() {
                assert_eq!(SmallRequest::read(&whole[..end]), None, "{end}");
            }
            assert_eq!(SmallRequest::read(&[whole, b"G"].concat()), None);
        }
    }

    #[test]
    fn what_the_library_would_treat_in_another_way_is_not_small() {
        let read = |text: &str| SmallRequest::read(text.as_bytes()).is_some();
        assert!(read("GET /a HTTP/1.1\r\nHost: h\r\n\r\n"));
        for other in [
            "GET /a HTTP/1.0\r\nHost: h\r\n\r\n",
            "GET /a HTTP/1.1\r\n\r\n",
            "GET /a HTTP/1.1\r\nHost: h\r\nHost: h\r\n\r\n",
            "GET /a HTTP/1.1\r\nHost: h\r\nConnection: close\r\n\r\n",
            "GET /a HTTP/1.1\r\nHost: h\r\nConnection: Upgrade\r\nUpgrade: x\r\n\r\n",
            "GET /a HTTP/1.1\r\nHost: h\r\nAuthorization: Basic YTph\r\n\r\n",
            "GET /a HTTP/1.1\r\nHost: h\r\nOrigin: http://h\r\n\r\n",
            "GET /a HTTP/1.1\r\nHost: h\r\nContent-Length: 1\r\n\r\na",
            "PUT /a HTTP/1.1\r\nHost: h\r\nContent-Length: 1\r\n\r\na",
            "PUT /a HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
            "PUT /a HTTP/1.1\r\nHost: h\r\nExpect: 100-continue\r\n\r\n",
            "GET /a%20b HTTP/1.1\r\nHost: h\r\n\r\n",
            "GET //a HTTP/1.1\r\nHost: h\r\n\r\n",
            "GET /a/../b HTTP/1.1\r\nHost: h\r\n\r\n",
            "GET http://h/a HTTP/1.1\r\nHost: h\r\n\r\n",
            "GET /a?b#c HTTP/1.1\r\nHost: h\r\n\r\n",
            "OPTIONS * HTTP/1.1\r\nHost: h\r\n\r\n",
        ] {
            assert!(!read(other), "{other}");
        }
    }

    #[test]
    fn a_response_names_its_length_and_the_end_of_the_connection() {
        let mut response = SmallResponse::new(StatusCode::NOT_FOUND, 2);
        response.header("A", "b");
        response.number("N", 7);
        let mut text = response.finish(b"{}");
        let whole = String::from_utf8(text.clone()).expect("a text");
        let head = "HTTP/1.1 404 Not Found\r\nA: b\r\nN: 7\r\nContent-Length: 2\r\nDate: ";
        assert!(whole.starts_with(head), "{whole}");
        assert!(whole.ends_with(" GMT\r\n\r\n{}"), "{whole}");
        announce_end(&mut text);
        let text = String::from_utf8(text).expect("a text");
        assert!(text.contains("\r\nN: 7\r\nConnection: close\r\nContent-Length: 2\r\n"));
    }

    #[test]
    fn changed_requests_never_panic() {
        fuzz::target("http1-small", &[GET, PUT], |data| {
            let _ = SmallRequest::read(data);
        });
    }
}
