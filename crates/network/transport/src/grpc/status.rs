//! The outcome of a call: a code and a message in the trailers.

use std::borrow::Cow;

use http::{HeaderMap, HeaderName, HeaderValue};
use percent_encoding::{AsciiSet, CONTROLS, percent_decode, utf8_percent_encode};
use proto::error::{Code, RpcError};

/// Reason why a call failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    pub code: Code,
    pub message: Cow<'static, str>,
}

pub const GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");
pub const GRPC_MESSAGE: HeaderName = HeaderName::from_static("grpc-message");
/// gRPC requires `%XX` for these in a message, and for all that is not ASCII.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');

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
            let encoded = Cow::from(utf8_percent_encode(&self.message, ESCAPED));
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
        let message = text.map_or_else(String::new, |text| decode_message(text.as_bytes()));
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

/// What is no valid escape stays as it is.
fn decode_message(text: &[u8]) -> String {
    percent_decode(text).decode_utf8_lossy().into_owned()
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
            decode_message(text);
        });
    }
}
