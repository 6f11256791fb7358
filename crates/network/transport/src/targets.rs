//! Escapes what no URL may contain, but curl and Python send as it is: `curl 'HOST/v2/keys/a?value={"x":1}'`.
//!
//! Go's servers accept it, and the HTTP library answers 400. So the first line of each request is
//! changed before the library sees it. Source: Go `net/http`, `readRequest`; `net/url`, `parse`.

use std::borrow::Cow;

use percent_encoding::{AsciiSet, percent_encode};

/// These, and all that is not ASCII. `#` begins a fragment only in a browser's address line. To a
/// server it is part of the path.
const ESCAPED: &AsciiSet = &AsciiSet::EMPTY
    .add(b'"')
    .add(b'<')
    .add(b'>')
    .add(b'`')
    .add(b'#');

/// What the next byte from a client belongs to. The first line may arrive in any number of parts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum RequestLineState {
    /// The first line up to the URL.
    Method,
    /// Behind the blank that ends the method.
    BeforeUrl,
    Url,
    #[default]
    Other,
}

impl RequestLineState {
    /// The same bytes with escapes in the URL of the first line. `None`: they need none. Then stands
    /// behind them.
    pub(crate) fn escape(&mut self, data: &[u8]) -> Option<Vec<u8>> {
        let begin = match self {
            RequestLineState::Method => self.pass_method(data)?,
            RequestLineState::BeforeUrl => self.begin_url(data, 0)?,
            RequestLineState::Url => 0,
            RequestLineState::Other => return None,
        };
        let ends = |byte: &u8| matches!(byte, b' ' | b'\r' | b'\n');
        let length = data[begin..].iter().position(ends);
        if length.is_some() {
            *self = RequestLineState::Other;
        }
        let end = length.map_or(data.len(), |length| begin + length);
        let url = &data[begin..end];
        let escaped = Cow::from(percent_encode(url, ESCAPED));
        let is_changed = escaped.len() > url.len();
        is_changed.then(|| [&data[..begin], escaped.as_bytes(), &data[end..]].concat())
    }

    /// Returns where the URL begins.
    fn pass_method(&mut self, data: &[u8]) -> Option<usize> {
        let length = data.iter().take_while(|byte| byte.is_ascii_uppercase());
        let length = length.count();
        if *data.get(length)? != b' ' {
            *self = RequestLineState::Other;
            return None;
        }
        self.begin_url(data, length + 1)
    }

    /// Returns `at` if a path or a whole URL begins there. Anything else is no request.
    fn begin_url(&mut self, data: &[u8], at: usize) -> Option<usize> {
        *self = match data.get(at) {
            None => RequestLineState::BeforeUrl,
            Some(b'/' | b'h' | b'H') => RequestLineState::Url,
            Some(_) => RequestLineState::Other,
        };
        (*self == RequestLineState::Url).then_some(at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads in parts of this size.
    fn escaped(data: &[u8], size: usize) -> Vec<u8> {
        let mut place = RequestLineState::Method;
        let parts = data.chunks(size);
        let parts = parts.map(|part| place.escape(part).unwrap_or(part.to_vec()));
        parts.collect::<Vec<_>>().concat()
    }

    #[test]
    fn only_the_url_of_a_request_is_escaped() {
        let request = b"PUT /a<\xff#?v={\"x\":1} HTTP/1.1\r\nA: \"b\"\r\n\r\n<c>";
        let expected = b"PUT /a%3C%FF%23?v={%22x%22:1} HTTP/1.1\r\nA: \"b\"\r\n\r\n<c>";
        for size in 1..=request.len() {
            assert_eq!(escaped(request, size), expected, "parts of {size}");
        }
        for other in [
            "GET /a%3C HTTP/1.1\r\n",
            "{\"a\": \"b\" HTTP/1.1\n",
            "A \"b\" HTTP/1.1\n",
        ] {
            let whole = other.as_bytes();
            assert_eq!(escaped(whole, whole.len()), whole, "{other}");
        }
    }

    #[test]
    fn changed_request_lines_are_escaped_alike_in_any_pieces() {
        fuzz::target("http1-line", &[b"PUT /a<\xff#?v=1 HTTP/1.1\r\n"], |line| {
            assert_eq!(escaped(line, 1), escaped(line, usize::MAX));
        });
    }
}
