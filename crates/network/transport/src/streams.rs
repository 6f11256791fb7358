//! Gets answers that last, such as watches, through reverse proxies.
//!
//! nginx collects an answer until its buffer is full, unless [`UNBUFFERED`] tells it not to. It ends
//! an answer that is quiet for `proxy_read_timeout`, a minute by default. So a quiet stream sends a
//! filler that its readers ignore.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _};
use http::{HeaderName, HeaderValue, Response, Version};

use crate::grpc::body::Body;

pub const UNBUFFERED: (&str, &str) = ("X-Accel-Buffering", "no");
/// Time without a message after which a stream sends its filler.
pub const QUIET_MAX: Duration = Duration::from_secs(15);
/// Filler of server-sent events: a comment.
pub const EVENTS_FILLER: &[u8] = b":\n\n";
/// Filler of JSON values. It becomes part of the next line, so readers of lines see no empty one.
pub const JSON_FILLER: &[u8] = b" ";

/// The filler of JSON values for a client, if it may have one. Clients of HTTP/1.1 such as etcd3gw
/// take each chunk for a message. HTTP/1.0, which nginx uses by default, has no chunks.
pub fn json_filler(version: Version) -> Option<&'static [u8]> {
    (version == Version::HTTP_10).then_some(JSON_FILLER)
}

/// Makes `messages` the body of a response. Each item must be whole messages.
pub fn respond_with(
    response: &mut Response<Body>,
    messages: impl Stream<Item = Bytes> + 'static,
    filler: Option<&'static [u8]>,
) {
    respond_with_parts(response, messages.map(Ok), filler);
}

/// Like [`respond_with`], for items that end wherever a filler may stand. An error breaks the answer
/// off.
pub fn respond_with_parts(
    response: &mut Response<Body>,
    parts: impl Stream<Item = io::Result<Bytes>> + 'static,
    filler: Option<&'static [u8]>,
) {
    let name = HeaderName::from_bytes(UNBUFFERED.0.as_bytes()).expect("a constant");
    let value = HeaderValue::from_static(UNBUFFERED.1);
    response.headers_mut().insert(name, value);
    *response.body_mut() = Body::Parts(match filler {
        Some(filler) => Box::pin(filled(parts, filler)),
        None => Box::pin(parts),
    });
}

fn filled(
    parts: impl Stream<Item = io::Result<Bytes>>,
    filler: &'static [u8],
) -> impl Stream<Item = io::Result<Bytes>> {
    futures_util::stream::unfold(Box::pin(parts), move |mut parts| async move {
        let next = tokio::time::timeout(QUIET_MAX, parts.next()).await;
        Some((next.unwrap_or(Some(Ok(Bytes::from_static(filler))))?, parts))
    })
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_quiet_stream_is_filled_between_its_messages_where_readers_allow_it() {
        for (filler, expected) in [
            (Some(EVENTS_FILLER), "a:\n\n:\n\nbc"),
            (json_filler(Version::HTTP_10), "a  bc"),
            (json_filler(Version::HTTP_11), "abc"),
            (json_filler(Version::HTTP_2), "abc"),
        ] {
            let messages = futures_util::stream::iter([(0, "a"), (40, "b"), (14, "c")]);
            let messages = messages.then(async |(pause_s, text)| {
                tokio::time::sleep(Duration::from_secs(pause_s)).await;
                Bytes::from(text)
            });
            let mut response = Response::new(Body::Empty);
            respond_with(&mut response, messages, filler);
            let body = response.into_body().collect().await.expect("a body");
            assert_eq!(body.to_bytes(), expected);
        }
    }
}
