//! Requests to members, on connections that are kept for the next request.
//!
//! This is not `transport::http_client`, because a proxy has thousands of long polls. There each
//! connection keeps a task and hyper's buffers while it waits; here it keeps neither ([`Wire`]).

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use transport::dial::{Dialer, Stream};
use transport::go_errors;
use transport::timed::Timed;
use transport::url::Url;

use super::Timing;
use super::wire::Wire;
use transport::http_message::{Framing, Response};

/// Idle connections that are kept to one member. Source: upstream `DefaultMaxIdleConnsPerHost`.
const IDLE_MAX: usize = 128;
/// Largest head of an answer.
const HEAD_BYTES_MAX: usize = 64 << 10;
/// Bytes of a 503 response that are searched for its reason.
const REASON_BYTES_MAX: usize = 4 << 10;
/// What counts as no limit for a write.
const FOR_EVER: Duration = Duration::from_secs(365 * 24 * 3600);

/// Connections to members. Clones share the idle ones.
#[derive(Clone)]
pub(crate) struct Upstream {
    dialer: Dialer,
    timing: Timing,
    /// By URL. Locked only to take one or to put it back.
    idle: Arc<Mutex<BTreeMap<Url, Vec<Connection>>>>,
}

pub(crate) type Connection = Wire<Timed<Stream>>;

/// Why a member gave no answer.
#[derive(Debug)]
pub(crate) struct UpstreamError {
    pub why: String,
    /// The member may have carried out the request.
    pub was_sent: bool,
}

/// An answer whose body is still to come. Dropped before its end, it closes the connection, and the
/// member ends the request.
pub(crate) struct UpstreamResponse {
    pub head: Response,
    pub body: Framing,
    pub connection: Connection,
}

impl UpstreamResponse {
    /// Whether the member has refused the request without carrying it out. Waits for the body of a
    /// 503, which may arrive after the head, and does not consume it.
    pub(crate) async fn is_out_of_service(&mut self, method: &str) -> bool {
        if self.head.status != 503 {
            return false;
        }
        loop {
            let Ok(mut framing) = self.head.framing(method) else {
                return false;
            };
            let mut reason = Vec::new();
            let data = self.connection.data();
            let parsed = framing.follow(data, |part: &[u8]| reason.extend_from_slice(part));
            if String::from_utf8_lossy(&reason).contains(proto::error::OUT_OF_SERVICE.text) {
                return true;
            }

            let is_complete = parsed.is_err() || framing.is_end() || data.len() > REASON_BYTES_MAX;
            if is_complete || self.connection.more().await.is_err() {
                return false;
            }
        }
    }
}

impl Upstream {
    pub(crate) fn new(dialer: Dialer, timing: Timing) -> Self {
        Upstream {
            dialer,
            timing,
            idle: Arc::default(),
        }
    }

    /// Sends a whole request and receives the head of the answer.
    ///
    /// # Errors
    /// There is no connection, it broke before the answer, or the answer is no HTTP.
    pub(crate) async fn send(
        &self,
        url: &Url,
        method: &str,
        request: &[u8],
    ) -> Result<UpstreamResponse, UpstreamError> {
        while let Some(mut connection) = self.take_idle(url) {
            if !connection.is_quiet() {
                // The member has closed it.
                continue;
            }
            match exchange(connection, method, request).await {
                // The member closed it at the same moment.
                Err(_) if method == "GET" => {}
                answered => return answered,
            }
        }
        // On the heap, so that a request that waits does not keep the place of the handshake.
        let stream = Box::pin(self.dialer.dial(url)).await;
        let stream = stream.map_err(|why| UpstreamError {
            why: go_errors::of_io(&why),
            was_sent: false,
        })?;
        let write = self.timing.write.unwrap_or(FOR_EVER);
        let stream = Timed::new(stream, self.timing.read, write);
        exchange(Wire::new(stream), method, request).await
    }

    /// Sends a GET and receives the whole answer: its status and body.
    pub(crate) async fn get(
        &self,
        url: &Url,
        path: &str,
        bytes_max: usize,
    ) -> Result<(u16, Vec<u8>), String> {
        let request = format!("GET {path} HTTP/1.1\r\nHost: {}\r\n\r\n", url.host_port());
        let answer = self.send(url, "GET", request.as_bytes()).await;
        let mut answer = answer.map_err(|failure| failure.why)?;
        let mut whole = Vec::new();
        loop {
            let add = |data: &[u8]| whole.extend_from_slice(data);
            let data = answer.connection.data();
            let count = answer.body.follow(data, add).map_err(|_| malformed())?;
            answer.connection.skip(count);
            if answer.body.is_end() {
                let status = answer.head.status;
                self.put_back(url, answer);
                return Ok((status, whole));
            }
            if whole.len() > bytes_max {
                return Err(format!("the response is larger than {bytes_max} bytes"));
            }
            let more = answer.connection.more().await;
            more.map_err(|why| go_errors::of_io(&why))?;
        }
    }

    /// Keeps the connection of an answer that has ended, if the member does.
    pub(crate) fn put_back(&self, url: &Url, answer: UpstreamResponse) {
        let head = &answer.head;
        let is_kept = head.is_http_1_1 && !head.headers.has_word("connection", "close");
        if !is_kept || !answer.body.is_end() || !answer.connection.data().is_empty() {
            return;
        }
        let mut idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner);
        let kept = idle.entry(url.clone()).or_default();
        if kept.len() < IDLE_MAX {
            kept.push(answer.connection);
        }
    }

    /// Closes idle connections to members that have gone.
    pub(crate) fn keep_only(&self, urls: &[Url]) {
        let mut idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner);
        idle.retain(|url, _| urls.contains(url));
    }

    fn take_idle(&self, url: &Url) -> Option<Connection> {
        let mut idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner);
        idle.get_mut(url)?.pop()
    }
}

async fn exchange(
    mut connection: Connection,
    method: &str,
    request: &[u8],
) -> Result<UpstreamResponse, UpstreamError> {
    let failed = |why: String| UpstreamError {
        why,
        was_sent: true,
    };
    let sent = connection.write(request).await;
    sent.map_err(|why| failed(go_errors::of_io(&why)))?;
    loop {
        let read = Response::read(connection.data()).map_err(|_| failed(malformed()))?;
        if let Some((head, length)) = read {
            connection.skip(length);
            // Others than 101 only announce the answer, and nobody asks for 101.
            if head.status >= 200 {
                let body = head.framing(method).map_err(|_| failed(malformed()))?;
                return Ok(UpstreamResponse {
                    head,
                    body,
                    connection,
                });
            }
        } else if connection.data().len() > HEAD_BYTES_MAX {
            return Err(failed(malformed()));
        } else {
            let more = connection.more().await;
            more.map_err(|why| failed(go_errors::of_io(&why)))?;
        }
    }
}

fn malformed() -> String {
    "malformed HTTP response".to_owned()
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use tokio::io::AsyncWriteExt as _;

    use super::*;

    #[tokio::test]
    async fn a_refusal_with_a_late_body_is_recognized_and_kept() {
        for (text, is_refusal) in [(proto::error::OUT_OF_SERVICE.text, true), ("other", false)] {
            let (stream, mut member) = tokio::net::UnixStream::pair().expect("sockets");
            let head = b"HTTP/1.1 503 No\r\nTransfer-Encoding: chunked\r\n\r\n";
            member.write_all(head).await.expect("sent");
            let stream: Stream = Box::new(stream);
            let connection = Wire::new(Timed::new(stream, None, FOR_EVER));
            let mut response = exchange(connection, "PUT", b"").await.expect("a head");
            assert_eq!(response.is_out_of_service("PUT").now_or_never(), None);

            let (start, rest) = text.split_at(3);
            let body = format!("3\r\n{start}\r\n{:x}\r\n{rest}\r\n0\r\n\r\n", rest.len());
            member.write_all(body.as_bytes()).await.expect("sent");
            assert_eq!(response.is_out_of_service("PUT").await, is_refusal);
            assert_eq!(response.connection.data(), body.as_bytes());
        }
    }
}
