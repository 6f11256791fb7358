//! The outcome of a call: a code and a message in the trailers.

use std::borrow::Cow;

use http::{HeaderMap, HeaderName, HeaderValue};
use proto::error::{Code, RpcError};

/// Reason why a call failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    pub code: Code,
    pub message: Cow<'static, str>,
}

pub const GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");
pub const GRPC_MESSAGE: HeaderName = HeaderName::from_static("grpc-message");

impl Status {
    pub fn new(code: Code, message: impl Into<Cow<'static, str>>) -> Self {
        Status {
            code,
            message: message.into(),
        }
    }

    pub fn internal(message: impl Into<Cow<'static, str>>) -> Self {
        Status::new(Code::Internal, message)
    }

    pub fn unimplemented(message: impl Into<Cow<'static, str>>) -> Self {
        Status::new(Code::Unimplemented, message)
    }

    /// Trailers with this outcome.
    pub fn trailers(&self) -> HeaderMap {
        let mut trailers = HeaderMap::with_capacity(2);
        self.write_to(&mut trailers);
        trailers
    }

    /// Adds this outcome to the trailers, or to the headers if the call failed before its first
    /// message.
    pub fn write_to(&self, headers: &mut HeaderMap) {
        headers.insert(
            GRPC_STATUS,
            HeaderValue::from(u16::from(self.code.number())),
        );
        if !self.message.is_empty() {
            let encoded = percent_encode(&self.message);
            let value =
                HeaderValue::from_str(&encoded).expect("percent-encoded text is visible ASCII");
            headers.insert(GRPC_MESSAGE, value);
        }
    }
}

impl Status {
    /// Reads the outcome that a server sent in its trailers (or in its headers, if the call failed
    /// before the first message). `None`: these headers say nothing about it.
    pub fn read(headers: &HeaderMap) -> Option<Result<(), Status>> {
        let number = headers.get(GRPC_STATUS)?.to_str().ok();
        let number = number.and_then(|text| text.parse().ok());
        let code = number.map_or(Code::Unknown, Code::from_number);
        if code == Code::Ok {
            return Some(Ok(()));
        }
        let text = headers.get(GRPC_MESSAGE);
        let message = text.map_or_else(String::new, |text| percent_decode(text.as_bytes()));
        Some(Err(Status::new(code, message)))
    }
}

impl From<&'static RpcError> for Status {
    fn from(error: &'static RpcError) -> Self {
        Status::new(error.code, error.text)
    }
}

/// Trailers of a call that succeeded.
pub fn ok_trailers() -> HeaderMap {
    let mut trailers = HeaderMap::with_capacity(1);
    trailers.insert(GRPC_STATUS, HeaderValue::from_static("0"));
    trailers
}

/// Encodes a message as gRPC requires: bytes outside printable ASCII, and the percent sign, as
/// `%XX`.
fn percent_encode(text: &str) -> Cow<'_, str> {
    let is_plain = |b: u8| (b' '..=b'~').contains(&b) && b != b'%';
    if text.bytes().all(is_plain) {
        return Cow::Borrowed(text);
    }
    let mut encoded = String::with_capacity(text.len() + 16);
    for byte in text.bytes() {
        if is_plain(byte) {
            encoded.push(char::from(byte));
        } else {
            encoded.push_str(&format!("%{byte:02X}"));
        }
    }
    Cow::Owned(encoded)
}

/// Reverses [`percent_encode`]. What is no valid escape stays as it is.
fn percent_decode(text: &[u8]) -> String {
    let mut plain = Vec::with_capacity(text.len());
    let mut rest = text;
    while let [first, tail @ ..] = rest {
        let digits = tail.get(..2).and_then(|two| str::from_utf8(two).ok());
        let escaped = digits.and_then(|digits| u8::from_str_radix(digits, 16).ok());
        (rest, _) = match escaped.filter(|_| *first == b'%') {
            Some(byte) => (&tail[2..], plain.push(byte)),
            None => (tail, plain.push(*first)),
        };
    }
    String::from_utf8_lossy(&plain).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_outside_ascii_are_percent_encoded() {
        let mut headers = HeaderMap::new();
        Status::new(Code::Unknown, "50% für\n").write_to(&mut headers);
        assert_eq!(headers[GRPC_MESSAGE], "50%25 f%C3%BCr%0A");
        assert_eq!(headers[GRPC_STATUS], "2");
        let read = Status::read(&headers).expect("an outcome");
        assert_eq!(read, Err(Status::new(Code::Unknown, "50% für\n")));
        assert_eq!(Status::read(&ok_trailers()), Some(Ok(())));
        assert_eq!(Status::read(&HeaderMap::new()), None);
    }

    #[test]
    fn a_catalogue_error_keeps_its_code_and_text() {
        let status = Status::from(&proto::error::COMPACTED);
        assert_eq!(status.code, Code::OutOfRange);
        assert_eq!(
            status.message,
            "etcdserver: mvcc: required revision has been compacted"
        );
    }

    #[test]
    fn changed_messages_never_panic() {
        let samples: [&[u8]; 2] = [b"50%25 f%C3%BCr%0A", b"%"];
        fuzz::target("grpc-status", &samples, |text| {
            percent_decode(text);
        });
    }
}
