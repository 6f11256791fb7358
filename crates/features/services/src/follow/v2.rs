//! Follows the keys of the v2 API, where it is served.
//!
//! Each request waits for one event. A stream would be cheaper, but etcd's does not go on after an event
//! from the past.

pub(crate) mod tree;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use client::Endpoint;
use http::{Response, StatusCode};
use tokio::sync::Mutex;
use tokio::time::timeout;
use transport::http_client::{Connection, Error, read_body};

use super::Source;
use super::source::CALL_MAX;
use crate::layout::{Prefixes, Span};
use crate::update::{V2Failure, V2Update};

/// A request waits this long for an event. The next one shows whether the server is still there, and
/// whether the user may still read.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// The same without any key to protect. Each timeout costs a connection.
const EMPTY_WAIT_MAX: Duration = Duration::from_secs(60);
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(1);
/// Pause after a response that a retry would not change.
const PAUSE_AFTER_REFUSAL: Duration = Duration::from_secs(25);
/// Largest response that is not that of all keys: an event, or one key with its folder.
const EVENT_BYTES_MAX: usize = 8 << 20;

/// A user of the keys.
pub(crate) trait Subscriber {
    fn take_v2(&self, update: V2Update<'_>);

    /// The time on the clock by which its keys expire.
    fn now_ms(&self) -> u64;

    /// The limit for the response with all keys of a directory.
    fn page_bytes_max(&self) -> usize;
}

/// Sends a GET on a connection of its own.
pub(crate) async fn get_once(
    source: &Source,
    target: &str,
    bytes_max: usize,
) -> Result<Response<Bytes>, V2Failure> {
    let mut connection = connect(source, &source.endpoint().await).await?;
    get(source, &mut connection, target, bytes_max).await
}

async fn connect(source: &Source, endpoint: &Endpoint) -> Result<Connection, V2Failure> {
    let connection = source.http.connect(endpoint).await;
    connection.map_err(|why| V2Failure::Disconnected(why.text))
}

async fn get(
    source: &Source,
    connection: &mut Connection,
    target: &str,
    bytes_max: usize,
) -> Result<Response<Bytes>, V2Failure> {
    let request = source.v2_request(target).map_err(V2Failure::Unusable)?;
    let response = timeout(CALL_MAX, connection.fetch(request, bytes_max)).await;
    match response.map_err(|why| V2Failure::Unavailable(why.to_string()))? {
        Ok(response) if [500, 503, 504].contains(&response.status().as_u16()) => {
            Err(V2Failure::Unavailable(response.status().to_string()))
        }
        Ok(response) => Ok(response),
        Err(why @ Error::TooLarge(_)) => Err(V2Failure::Unusable(why.to_string())),
        Err(why) => Err(disconnected(why)),
    }
}

fn disconnected(why: impl ToString) -> V2Failure {
    V2Failure::Disconnected(why.to_string())
}

/// The state that the followers of all prefixes share.
struct Shared<'a> {
    source: &'a Source,
    subscriber: &'a dyn Subscriber,
    /// The directories whose first read has not ended.
    unread: RefCell<BTreeSet<Span>>,
    /// Held during a full read, so that only one large response is in memory.
    reading: Mutex<()>,
}

impl Shared<'_> {
    fn mark_read(&self, span: &Span) {
        let mut unread = self.unread.borrow_mut();
        if unread.remove(span) && unread.is_empty() {
            self.subscriber.take_v2(V2Update::Loaded);
        }
    }
}

/// Reads the keys below `prefixes`, and keeps `subscriber` up to date.
pub(crate) async fn follow(source: &Source, prefixes: &Prefixes, subscriber: &dyn Subscriber) -> ! {
    let directories: Vec<_> = prefixes.v2_directories().collect();
    let shared = Shared {
        source,
        subscriber,
        unread: RefCell::new(directories.iter().map(|(span, _)| span.clone()).collect()),
        reading: Mutex::new(()),
    };
    let followers = directories
        .iter()
        .map(|(span, target)| follow_directory(&shared, span, target));
    futures_util::future::join_all(followers).await;
    unreachable!("there is a prefix, and its follower never ends")
}

async fn follow_directory(shared: &Shared<'_>, span: &Span, target: &str) -> ! {
    loop {
        let Err(why) = session(shared, span, target).await else {
            continue;
        };
        tracing::debug!(error = %why, "failed to read v2 keys");
        shared.subscriber.take_v2(V2Update::Failed(span, &why));
        // The keys of v3 must not wait for ever.
        shared.mark_read(span);
        let pause = match why {
            V2Failure::Disconnected(_) | V2Failure::Unavailable(_) => PAUSE_AFTER_FAILURE,
            _ => PAUSE_AFTER_REFUSAL,
        };
        tokio::time::sleep(pause).await;
    }
}

/// `Ok`: the keys must be read again.
async fn session(shared: &Shared<'_>, span: &Span, target: &str) -> Result<(), V2Failure> {
    let Shared {
        source, subscriber, ..
    } = *shared;
    // A watch of v2 is silent at a member that is cut off. That of v3 notices it, and moves on.
    let endpoint = source.endpoint().await;
    let mut connection = connect(source, &endpoint).await?;
    let reading = shared.reading.lock().await;
    let asked_ms = subscriber.now_ms();
    let answer = get(source, &mut connection, target, subscriber.page_bytes_max()).await?;
    let (all, has_folder_with_ttl) = tree::read(answer.body(), asked_ms)?;
    let mut index = index_of(&answer).ok_or(V2Failure::NotServed)?;
    subscriber.take_v2(V2Update::Page(span, &all));
    let is_empty = all.is_empty();
    let wait_max = if is_empty { EMPTY_WAIT_MAX } else { WAIT_MAX };
    drop((all, answer, reading));
    shared.mark_read(span);

    loop {
        let asked_ms = subscriber.now_ms();
        let request = source.v2_request(&format!("{target}&wait=true&waitIndex={}", index + 1));
        let request = request.map_err(V2Failure::Unusable)?;
        let head = timeout(
            CALL_MAX,
            connection.send(request.map(http_body_util::Full::new)),
        )
        .await;
        let head = head.map_err(disconnected)?.map_err(disconnected)?;
        if head.status() != StatusCode::OK {
            return Ok(());
        }
        let began_at = index_of(&head).unwrap_or(index);
        let Ok(body) = timeout(wait_max, read_body(head.into_body(), EVENT_BYTES_MAX)).await else {
            // A lower index is that of other data, such as a restored backup.
            if began_at < index {
                return Ok(());
            }
            (index, connection) = (began_at, connect(source, &endpoint).await?);
            continue;
        };
        let event = serde_json::from_slice(&body.map_err(disconnected)?);
        let tree::Event { action, node, .. } = event.map_err(disconnected)?;
        // An event has neither the content of a folder, nor the TTL of the folder above its key.
        // After a long wait, the permission must be checked again too.
        let Some(node) = node.filter(|node| !node.dir && !has_folder_with_ttl && !is_empty) else {
            return Ok(());
        };
        index = node.modified_index;
        match action.as_str() {
            "delete" | "compareAndDelete" => subscriber.take_v2(V2Update::Deleted(&node.key)),
            "expire" => subscriber.take_v2(V2Update::Expired(&node.key)),
            _ => {
                let mut keys = Vec::new();
                node.collect(asked_ms, None, &mut keys);
                (keys.iter()).for_each(|one| subscriber.take_v2(V2Update::Put(one)));
            }
        }
    }
}

fn index_of<B>(answer: &Response<B>) -> Option<u64> {
    answer
        .headers()
        .get("x-etcd-index")?
        .to_str()
        .ok()?
        .parse()
        .ok()
}
