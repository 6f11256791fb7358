//! Connections and requests to other members, and the choice among their peer URLs.

use std::cell::RefCell;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Request, Response, StatusCode};
use http_body_util::Full;
use tokio::time::timeout;
use transport::dial::Dialer;
use transport::http_client::{self, Incoming};
use transport::timed::Timed;
use transport::url::Url;

use super::headers::{CLUSTER_ID, Refusal, text_of};

/// Largest answer that is not a stream, in bytes.
const ANSWER_BYTES_MAX: usize = 64 << 10;

/// The peer URLs of a member, and the one in use.
#[derive(Debug)]
pub struct Urls {
    urls: Vec<Url>,
    picked: usize,
}

/// Shared by all tasks that dial one peer.
pub type Picker = Rc<RefCell<Urls>>;

impl Urls {
    pub fn new(urls: Vec<Url>) -> Urls {
        Urls { urls, picked: 0 }
    }

    pub fn all(&self) -> &[Url] {
        &self.urls
    }

    pub fn update(&mut self, urls: Vec<Url>) {
        if self.urls != urls {
            *self = Urls::new(urls);
        }
    }

    /// The URL in use; `None` if the member has none, and so cannot be reached.
    pub fn pick(&self) -> Option<Url> {
        self.urls.get(self.picked).cloned()
    }

    /// Switches to the next URL after `url` failed. Does nothing if another
    /// task has already switched.
    pub fn failed(&mut self, url: &Url) {
        if self.urls.get(self.picked) == Some(url) {
            self.picked = (self.picked + 1) % self.urls.len();
        }
    }
}

/// Time limits of a connection.
#[derive(Clone, Copy, Debug)]
pub struct Timeouts {
    pub read: Duration,
    pub write: Duration,
}

/// Reasons why a request failed.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    #[error("the member has no peer URL that can be used")]
    NoUrl,
    #[error(transparent)]
    Http(#[from] http_client::Error),
    #[error("{0}")]
    Late(&'static str),
    /// The text is etcd's.
    #[error("the member has been permanently removed from the cluster")]
    Removed,
    #[error("{}", .0.text())]
    Refused(Refusal),
    #[error("unhandled error {0:?} when precondition failed")]
    Precondition(String),
    #[error("peer {0} failed to find local node {1}")]
    Unknown(String, String),
    #[error("unexpected http status {0} while posting to {1:?}")]
    Status(StatusCode, String),
    #[error("unhandled http status {0}")]
    StreamStatus(u16),
    #[error("{0}")]
    Content(String),
}

pub const NO_ANSWER: Failure = Failure::Late("the peer did not answer in time");

impl Failure {
    /// Whether the peer's machine refused the connection, because no process listens on the port.
    pub fn is_refused(&self) -> bool {
        matches!(self, Failure::Http(http_client::Error::Dial(why)) if why.kind() == io::ErrorKind::ConnectionRefused)
    }
}

/// A connection for one request after the other. Dropping it closes it.
pub struct Connection {
    pub url: Url,
    pub http: http_client::Connection,
}

impl Connection {
    /// Connects. With `silence` set, the connection breaks when nothing arrives for that long.
    ///
    /// # Errors
    /// The peer cannot be reached.
    pub async fn open(
        url: Url,
        dialer: &Dialer,
        timeouts: Timeouts,
        silence: Option<Duration>,
    ) -> Result<Connection, Failure> {
        let stream = dialer.dial(&url).await.map_err(http_client::Error::Dial)?;
        let stream = Timed::new(stream, silence, timeouts.write);
        let http = http_client::Connection::new_local(stream, http_client::host_of(&url)).await?;
        Ok(Connection { url, http })
    }

    /// Sends a whole request and waits for the head of its answer.
    ///
    /// # Errors
    /// The connection broke, or the head took longer than `within`.
    pub async fn request(
        &mut self,
        request: Request<Bytes>,
        within: Duration,
    ) -> Result<Response<Incoming>, Failure> {
        let answer = timeout(within, self.http.send(request.map(Full::new))).await;
        Ok(answer.map_err(|_| NO_ANSWER)??)
    }
}

/// Reads an answer of at most 64 KiB.
///
/// # Errors
/// The connection broke, the answer took longer than `within`, or it is too long.
pub async fn read_short(body: Incoming, within: Duration) -> Result<Bytes, Failure> {
    let body = timeout(within, http_client::read_body(body, ANSWER_BYTES_MAX)).await;
    Ok(body.map_err(|_| Failure::Late("the answer did not end in time"))??)
}

/// Translates the text of an answer with status 412.
pub fn precondition(body: &[u8]) -> Failure {
    let text = String::from_utf8_lossy(body);
    let text = text.strip_suffix('\n').unwrap_or(&text);
    let refusal = Refusal::ALL
        .into_iter()
        .find(|refusal| refusal.text() == text);
    refusal.map_or_else(|| Failure::Precondition(text.to_owned()), Failure::Refused)
}

/// Id of the sender's cluster, from the headers of an answer.
pub fn cluster_of(headers: &HeaderMap) -> String {
    text_of(headers, &CLUSTER_ID).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn url(text: &str) -> Url {
        Url::parse(text).expect("a URL")
    }

    #[test]
    fn the_next_url_is_picked_once_whoever_says_that_one_failed() {
        let (one, two) = (url("http://a:1"), url("http://b:2"));
        let mut urls = Urls::new(vec![one.clone(), two.clone()]);
        assert_eq!(urls.pick(), Some(one.clone()));
        urls.failed(&one);
        urls.failed(&one);
        assert_eq!(urls.pick(), Some(two.clone()));
        urls.update(vec![one.clone(), two.clone()]);
        assert_eq!(urls.pick(), Some(two.clone()), "nothing has changed");
        urls.failed(&two);
        assert_eq!(urls.pick(), Some(one.clone()));
        urls.update(vec![two.clone()]);
        assert_eq!(urls.pick(), Some(two));
        assert_eq!(Urls::new(vec![]).pick(), None);
    }

    #[test]
    fn the_texts_of_refusals_are_understood() {
        let known = precondition(b"cluster ID mismatch\n");
        assert!(matches!(
            known,
            Failure::Refused(Refusal::ClusterIdMismatch)
        ));
        let other = precondition(b"to field mismatch\n");
        assert_eq!(
            other.to_string(),
            "unhandled error \"to field mismatch\" when precondition failed"
        );
    }
}
