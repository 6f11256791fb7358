//! Reads the headers of a call.

use std::str::Utf8Error;
use std::time::Duration;

use http::{HeaderMap, HeaderValue};
use proto::error;

use super::compression::Encoding;
use super::status::Status;

/// With the value `true`, a watch stream gets its events in few messages.
pub const MERGE_EVENTS: &str = "quorate-merge-events";

/// The headers that affect a call. Texts share the memory of the headers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Metadata {
    /// Time until the client gives up.
    pub timeout: Option<Duration>,
    /// Compression of messages in both directions.
    pub encoding: Encoding,
    /// Whether the client wants an error if this member has no leader.
    pub wants_leader: bool,
    /// See [`MERGE_EVENTS`].
    pub merges_events: bool,
    /// Token of the user that makes the call.
    pub token: Option<HeaderValue>,
    client_version: Option<HeaderValue>,
}

impl Metadata {
    /// Reads the headers of a call that arrives at a gRPC server.
    ///
    /// # Errors
    /// [`Self::read`] fails, or the deadline has already expired.
    pub fn accept(headers: &HeaderMap) -> Result<Self, Status> {
        let metadata = Self::read(headers)?;

        // etcd's Go client retries even a write if our timer for its deadline fires before its own.
        // The retry has a timeout of zero, and must not apply the write again.
        if metadata.timeout == Some(Duration::ZERO) {
            return Err(Status::from(&error::CONTEXT_DEADLINE_EXCEEDED));
        }
        Ok(metadata)
    }

    /// Reads and checks the headers of a call.
    ///
    /// # Errors
    /// The timeout is malformed, or the encoding is unknown here. The texts are grpc-go's.
    pub fn read(headers: &HeaderMap) -> Result<Self, Status> {
        let [
            mut timeout_text,
            mut encoding,
            mut token,
            mut authorization,
            mut has_leader,
            mut version,
            mut merges,
        ] = [None; 7];
        // One pass over a few headers is cheaper than a hash for each name. Source of the names:
        // upstream `api/v3rpc/rpctypes/metadatafields.go`.
        for (name, value) in headers {
            let known: &mut Option<&HeaderValue> = match name.as_str() {
                "grpc-timeout" => &mut timeout_text,
                "grpc-encoding" => &mut encoding,
                "token" => &mut token,
                "authorization" => &mut authorization,
                "hasleader" => &mut has_leader,
                "client-api-version" => &mut version,
                MERGE_EVENTS => &mut merges,
                _ => continue,
            };
            known.get_or_insert(value);
        }
        let timeout = match timeout_text {
            Some(value) => {
                let text = String::from_utf8_lossy(value.as_bytes());
                let malformed = |why| Status::internal(format!("malformed grpc-timeout: {why}"));
                Some(timeout(&text).map_err(malformed)?)
            }
            None => None,
        };
        let encoding = match encoding {
            Some(value) => Encoding::of(value.as_bytes()).ok_or_else(|| {
                let name = String::from_utf8_lossy(value.as_bytes()).into_owned();
                Status::unimplemented(format!(
                    "grpc: Decompressor is not installed for grpc-encoding {name:?}"
                ))
            })?,
            None => Encoding::Identity,
        };
        Ok(Metadata {
            timeout,
            encoding,
            wants_leader: has_leader.is_some_and(|value| value == "true"),
            merges_events: merges.is_some_and(|value| value == "true"),
            token: token.or(authorization).cloned(),
            client_version: version.cloned(),
        })
    }

    /// The version of the client's library, if the client sends it.
    ///
    /// # Errors
    /// It is not UTF-8.
    pub fn client_version(&self) -> Result<Option<&str>, Utf8Error> {
        let version = self.client_version.as_ref();
        version
            .map(|version| str::from_utf8(version.as_bytes()))
            .transpose()
    }
}

/// Parses up to eight digits and a unit, with grpc-go's error texts. Source: gRPC over HTTP/2,
/// "Timeout".
fn timeout(text: &str) -> Result<Duration, String> {
    if text.len() < 2 {
        return Err(format!("transport: timeout string is too short: {text:?}"));
    }
    if text.len() > 9 {
        return Err(format!("transport: timeout string is too long: {text:?}"));
    }
    let unit: fn(u64) -> Duration = match text.as_bytes()[text.len() - 1] {
        b'H' => |count| Duration::from_secs(count * 3600),
        b'M' => |count| Duration::from_secs(count * 60),
        b'S' => Duration::from_secs,
        b'm' => Duration::from_millis,
        b'u' => Duration::from_micros,
        b'n' => Duration::from_nanos,
        _ => {
            return Err(format!(
                "transport: timeout unit is not recognized: {text:?}"
            ));
        }
    };
    go::parse_uint(&text[..text.len() - 1], 10).map(unit)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(name: &'static str, value: &[u8]) -> Result<Metadata, Status> {
        let mut headers = HeaderMap::new();
        headers.insert(name, HeaderValue::from_bytes(value).expect("a value"));
        Metadata::read(&headers)
    }

    #[test]
    fn timeouts_are_digits_and_a_unit_and_nothing_else() {
        assert_eq!(timeout("15S"), Ok(Duration::from_secs(15)));
        assert_eq!(
            timeout("99999999H"),
            Ok(Duration::from_secs(99_999_999 * 3600))
        );
        for wrong in [
            "",
            "S",
            "1",
            "-1S",
            "+1S",
            "1s",
            "123456789n",
            "1 S",
            "1\u{fc}",
        ] {
            assert!(timeout(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn an_encoding_is_known_or_refused_by_its_name() {
        let refused = read("grpc-encoding", b"snappy").expect_err("no snappy here");
        assert_eq!(
            refused.message,
            "grpc: Decompressor is not installed for grpc-encoding \"snappy\""
        );
        let encoding = |name| read("grpc-encoding", name).expect("known").encoding;
        assert_eq!(encoding(b"identity"), Encoding::Identity);
        assert_eq!(encoding(b"gzip"), Encoding::Gzip);
    }

    #[test]
    fn a_client_version_must_be_utf8() {
        let read = |value| read("client-api-version", value).expect("any bytes are taken");
        assert_eq!(read("3.7ü".as_bytes()).client_version(), Ok(Some("3.7ü")));
        assert!(read(b"\xff\xfe").client_version().is_err());
        assert_eq!(Metadata::default().client_version(), Ok(None));
    }

    #[test]
    fn a_token_comes_under_either_of_etcds_names() {
        for name in ["token", "authorization"] {
            let token = read(name, b"abc.7").expect("a good header").token;
            assert_eq!(token, Some(HeaderValue::from_static("abc.7")));
        }
    }

    #[test]
    fn changed_headers_never_panic() {
        let samples: [&[u8]; 3] = [b"15S", b"99999999H", b"gzip, identity"];
        fuzz::target("grpc-metadata", &samples, |value| {
            let Ok(value) = HeaderValue::from_bytes(value) else {
                return;
            };
            for name in ["grpc-timeout", "grpc-encoding", "client-api-version"] {
                let headers =
                    HeaderMap::from_iter([(http::HeaderName::from_static(name), value.clone())]);
                if let Ok(metadata) = Metadata::read(&headers) {
                    let _ = metadata.client_version();
                }
            }
        });
    }
}
