//! Follows the keys of the v2 API, where it is served.
//!
//! Each request waits for one event. A stream would be cheaper, but etcd's does not go on after an event
//! from the past.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use http::{Response, StatusCode};
use serde::Deserialize;
use tokio::sync::Mutex;
use tokio::time::timeout;
use transport::http_client::{Connection, read_body};

use super::Source;
use super::source::CALL_MAX;
use crate::directory::{Api, Key, Lifetime};
use crate::layout::Span;
use crate::mirror::Mirror;

/// A request waits this long for an event. The next one shows whether the server is still there, and
/// whether the user may still read.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// The same without any key to protect. Each timeout costs a connection.
const EMPTY_WAIT_MAX: Duration = Duration::from_secs(60);
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(1);
/// Pause before a server that refuses is asked again.
const PAUSE_AFTER_REFUSAL: Duration = Duration::from_secs(25);
/// Largest response that is not that of all keys: an event, or one key with its folder.
const EVENT_BYTES_MAX: usize = 8 << 20;
/// Source: etcd 3.4 `etcdserver/api/v2error`.
const KEY_NOT_FOUND: u32 = 100;

/// Each with its value.
type Keys = Vec<(String, String, Lifetime)>;

#[derive(Deserialize)]
struct Event {
    #[serde(default)]
    action: String,
    node: Option<Node>,
    #[serde(rename = "errorCode")]
    error_code: Option<u32>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Node {
    #[serde(default)]
    key: String,
    #[serde(default)]
    value: String,
    #[serde(default)]
    dir: bool,
    ttl: Option<i64>,
    expiration: Option<serde::de::IgnoredAny>,
    #[serde(default)]
    modified_index: u64,
    #[serde(default)]
    nodes: Vec<Node>,
}

impl Node {
    /// `None` without a TTL. The server rounds it up, and leaves it out when it has passed.
    fn ends_ms(&self, asked_ms: u64) -> Option<u64> {
        let left_s = u64::try_from(self.ttl.unwrap_or(0))
            .unwrap_or(0)
            .saturating_sub(1);
        self.expiration
            .map(|_| asked_ms.saturating_add(left_s.saturating_mul(1_000)))
    }

    /// A key ends with the folders above it, too.
    fn collect(self, asked_ms: u64, above_ms: Option<u64>, keys: &mut Keys) {
        let ends_ms = above_ms.into_iter().chain(self.ends_ms(asked_ms)).min();
        if !self.dir {
            keys.push((
                self.key,
                self.value,
                ends_ms.map_or(Lifetime::Lasting, |ms| Lifetime::Until { ms }),
            ));
        }
        for node in self.nodes {
            node.collect(asked_ms, ends_ms, keys);
        }
    }

    fn has_folder_with_ttl(&self) -> bool {
        self.dir && self.expiration.is_some() || self.nodes.iter().any(Node::has_folder_with_ttl)
    }
}

/// The keys and values in the answer to a GET. `None`: it is a refusal, or not of the v2 API.
pub(crate) fn keys(answer: &[u8], asked_ms: u64) -> Option<Keys> {
    Some(tree(answer, asked_ms)?.0)
}

/// The same, and whether a folder has a TTL.
fn tree(answer: &[u8], asked_ms: u64) -> Option<(Keys, bool)> {
    let (event, mut keys) = (serde_json::from_slice::<Event>(answer).ok()?, Vec::new());
    if event.error_code == Some(KEY_NOT_FOUND) {
        return Some((keys, false));
    }
    let root = event.node?;
    let has_folder_with_ttl = root.has_folder_with_ttl();
    root.collect(asked_ms, None, &mut keys);
    Some((keys, has_folder_with_ttl))
}

/// Sends a GET on a connection of its own.
pub(super) async fn get_once(
    source: &Source,
    target: &str,
    bytes_max: usize,
) -> Option<Response<Bytes>> {
    let mut connection = source.http.connect(&source.endpoint().await).await.ok()?;
    get(source, &mut connection, target, bytes_max).await.ok()
}

async fn get(
    source: &Source,
    connection: &mut Connection,
    target: &str,
    bytes_max: usize,
) -> Result<Response<Bytes>, String> {
    let answer = connection.fetch(source.v2_request(target)?, bytes_max);
    let answer = timeout(CALL_MAX, answer)
        .await
        .map_err(|why| why.to_string())?;
    answer.map_err(|why| why.to_string())
}

enum End {
    ReadAgain,
    /// The API is not served, or not to this user.
    Refused,
}

/// The state that the followers of all prefixes share.
struct Shared {
    /// The directories whose first read has not ended.
    unread: RefCell<BTreeSet<Span>>,
    /// Held during a full read, so that only one large response is in memory.
    reading: Mutex<()>,
}

impl Shared {
    fn mark_read(&self, mirror: &Mirror, span: &Span) {
        let mut unread = self.unread.borrow_mut();
        unread.remove(span);
        if unread.is_empty() {
            mirror.set_known(Api::V2);
        }
    }
}

pub(crate) async fn follow(mirror: &Mirror, source: &Source) -> Infallible {
    let directories: Vec<_> = mirror.prefixes.v2_directories().collect();
    loop {
        let shared = Shared {
            unread: RefCell::new(directories.iter().map(|(span, _)| span.clone()).collect()),
            reading: Mutex::new(()),
        };
        let followers = directories
            .iter()
            .map(|(span, target)| follow_directory(mirror, source, &shared, span, target));
        tokio::select! {
            () = mirror.review.notified() => {}
            _ = futures_util::future::join_all(followers) => unreachable!("followers never end"),
        }
    }
}

async fn follow_directory(
    mirror: &Mirror,
    source: &Source,
    shared: &Shared,
    span: &Span,
    target: &str,
) -> Infallible {
    loop {
        let pause = match session(mirror, source, shared, span, target).await {
            Ok(End::ReadAgain) => continue,
            Ok(End::Refused) => {
                mirror.change(|directory| directory.retain(Api::V2, Some(span), |_| false));
                PAUSE_AFTER_REFUSAL
            }
            Err(why) => {
                tracing::debug!(error = why, "failed to read v2 keys");
                PAUSE_AFTER_FAILURE
            }
        };
        // The keys of v3 must not wait for ever.
        shared.mark_read(mirror, span);
        tokio::time::sleep(pause).await;
    }
}

async fn session(
    mirror: &Mirror,
    source: &Source,
    shared: &Shared,
    span: &Span,
    target: &str,
) -> Result<End, String> {
    // etcd serves v2 to anyone while v3 refuses.
    if mirror.is_refused() {
        return Ok(End::Refused);
    }
    if !mirror.has_read_v3() {
        return std::future::pending().await;
    }
    // A watch of v2 is silent at a member that is cut off. That of v3 notices it, and moves on.
    let endpoint = source.endpoint().await;
    let connect = async || source.http.connect(&endpoint).await.map_err(|why| why.text);
    let mut connection = connect().await?;
    let reading = shared.reading.lock().await;
    let asked_ms = mirror.now_ms();
    let answer = get(
        source,
        &mut connection,
        target,
        mirror.limits.get().v2_bytes,
    )
    .await?;
    if answer.status().is_server_error() {
        return Err(answer.status().to_string());
    }
    let (Some((all, has_folder_with_ttl)), Some(mut index)) =
        (tree(answer.body(), asked_ms), index_of(&answer))
    else {
        return Ok(End::Refused);
    };
    let grace = mirror.grace_end_ms();
    mirror.change(|directory| {
        let kept: BTreeSet<&[u8]> = all.iter().map(|(key, ..)| key.as_bytes()).collect();
        for key in directory.keys_except(Api::V2, Some(span), |key| kept.contains(key)) {
            directory.vanish(&key, grace);
        }
        for (key, value, lifetime) in &all {
            let key = key.as_bytes();
            mirror.report(
                key,
                directory.put(Api::V2, key, value.as_bytes(), *lifetime),
            );
        }
    });
    let is_empty = all.is_empty();
    let wait_max = if is_empty { EMPTY_WAIT_MAX } else { WAIT_MAX };
    drop((all, answer, reading));
    shared.mark_read(mirror, span);
    loop {
        let asked_ms = mirror.now_ms();
        let request = source.v2_request(&format!("{target}&wait=true&waitIndex={}", index + 1))?;
        let head = timeout(
            CALL_MAX,
            connection.send(request.map(http_body_util::Full::new)),
        )
        .await;
        let head = head
            .map_err(|why| why.to_string())?
            .map_err(|why| why.to_string())?;
        if head.status() != StatusCode::OK {
            return Ok(End::ReadAgain);
        }
        let began_at = index_of(&head).unwrap_or(index);
        let Ok(body) = timeout(wait_max, read_body(head.into_body(), EVENT_BYTES_MAX)).await else {
            // A lower index is that of other data, such as a restored backup.
            if began_at < index {
                return Ok(End::ReadAgain);
            }
            (index, connection) = (began_at, connect().await?);
            continue;
        };
        let event = serde_json::from_slice(&body.map_err(|why| why.to_string())?);
        let Event { action, node, .. } = event.map_err(|why| why.to_string())?;
        // An event has neither the content of a folder, nor the TTL of the folder above its key.
        // After a long wait, the permission must be checked again too.
        let Some(node) = node.filter(|node| !node.dir && !has_folder_with_ttl && !is_empty) else {
            return Ok(End::ReadAgain);
        };
        index = node.modified_index;
        let grace = mirror.grace_end_ms().filter(|_| action == "expire");
        mirror.change(|directory| match action.as_str() {
            "delete" | "compareAndDelete" | "expire" => {
                let key = Key {
                    api: Api::V2,
                    bytes: node.key.into(),
                };
                directory.vanish(&key, grace);
            }
            _ => {
                let lifetime = node
                    .ends_ms(asked_ms)
                    .map_or(Lifetime::Lasting, |ms| Lifetime::Until { ms });
                let key = node.key.as_bytes();
                mirror.report(
                    key,
                    directory.put(Api::V2, key, node.value.as_bytes(), lifetime),
                );
            }
        });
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_ends_with_its_folder_and_no_later_than_the_server_says() {
        let answer = br#"{"action":"get","node":{"key":"/services","dir":true,"nodes":[
            {"key":"/services/a","dir":true,"expiration":"x","ttl":10,"nodes":[
                {"key":"/services/a/1","value":"a:1"},
                {"key":"/services/a/2","value":"a:2","expiration":"x","ttl":3}]},
            {"key":"/services/b","dir":true,"nodes":[{"key":"/services/b/1","value":"b:1"}]}]}}"#;
        let lives: Vec<_> = keys(answer, 500)
            .expect("keys")
            .into_iter()
            .map(|(.., lifetime)| lifetime)
            .collect();
        assert_eq!(
            lives,
            [
                Lifetime::Until { ms: 9_500 },
                Lifetime::Until { ms: 2_500 },
                Lifetime::Lasting
            ]
        );
    }

    #[test]
    fn a_missing_folder_is_no_refusal() {
        assert_eq!(keys(br#"{"errorCode":100}"#, 0), Some(Vec::new()));
        assert_eq!(keys(br#"{"errorCode":110}"#, 0), None);
        assert_eq!(keys(b"404 page not found", 0), None);
    }
}
