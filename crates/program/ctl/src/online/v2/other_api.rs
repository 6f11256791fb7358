//! Explains an empty result whose key exists in the other API.
//!
//! `etcdctl` selects the API by the command's name, so `set` followed by `get` seems to lose a key.
//! The lookup happens only at a terminal. If it fails or times out, there is no note.

use std::io::{IsTerminal as _, stderr, stdout};
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use client::Channel;
use client::concurrency::end_of_prefix;
use client::http1::Http;
use http::{Method, Request};
use serde_json::{Value, json};

use super::keys::{canonical, path};
use super::node::KeysResponse;
use super::session::{Call, Session as V2Session};
use crate::online::session::Session as V3Session;

/// The longest delay that a lookup adds.
const TIMEOUT: Duration = Duration::from_secs(1);
/// The v2 API cannot paginate a directory.
const LISTING_BYTES_MAX: usize = 16 << 20;

/// Prints a note if the v2 API has the key or prefix for which a v3 command found nothing.
pub async fn print_v2_note(session: &V3Session, channel: &Channel, key: &[u8], end: &[u8]) {
    let (key, is_prefix) = match (key, end) {
        (_, []) => (key, false),
        ([0], [0]) => (&[][..], true),
        _ if end == end_of_prefix(key) => (key, true),
        _ => return,
    };
    if let Some(note) = at_terminal(find_in_v2(session, channel, key, is_prefix)).await {
        eprintln!("{note}");
    }
}

/// A note if the v3 API has the key or directory for which a v2 command found nothing.
pub(super) async fn v3_note(session: &V2Session, key: &str) -> Option<String> {
    at_terminal(find_in_v3(session, key)).await
}

/// Checks both outputs, because a script that captures a value often leaves stderr on the terminal.
async fn at_terminal(lookup: impl Future<Output = Option<String>>) -> Option<String> {
    if !stdout().is_terminal() || !stderr().is_terminal() {
        return None;
    }
    tokio::time::timeout(TIMEOUT, lookup).await.ok()?
}

async fn find_in_v2(
    session: &V3Session,
    channel: &Channel,
    key: &[u8],
    is_prefix: bool,
) -> Option<String> {
    // A prefix may end in the middle of a name, so its matches are in the parent's listing.
    let key = canonical(str::from_utf8(key).ok()?);
    let lists_parent = is_prefix || key == "/";
    let target = if lists_parent {
        key.rsplit_once('/')?.0
    } else {
        &key
    };

    let http = Http::new(session.options.tls.as_ref(), TIMEOUT).ok()?;
    let mut connection = http.connect(&channel.endpoint().await).await.ok()?;
    let request = Request::get(path(target, &[])).body(Bytes::new()).ok()?;
    let response = connection.fetch(request, LISTING_BYTES_MAX).await.ok()?;
    let mut node = KeysResponse::read(&response).ok()??.node;
    if lists_parent {
        let mut children = node.nodes?.into_iter();
        node = children.find(|child| child.key.starts_with(&key))?;
    }

    let command = if node.dir { "ls" } else { "get" };
    Some(note(2, node.key.as_bytes(), command))
}

/// Uses the JSON gateway, which the session's endpoints and certificates already reach.
async fn find_in_v3(session: &V2Session, key: &str) -> Option<String> {
    for (start, end) in v3_ranges(key) {
        let request = json!({
            "key": BASE64_STANDARD.encode(start),
            "range_end": BASE64_STANDARD.encode(&end),
            "limit": 1,
            "keys_only": true,
            "serializable": true,
        });
        let call = Call::json(Method::POST, "/v3/kv/range", request.to_string());
        let response = session.send(&call).await.ok()?;
        let response: Value = serde_json::from_slice(response.body()).ok()?;

        if let Some(found) = response["kvs"][0]["key"].as_str() {
            let command = if end.is_empty() {
                "get"
            } else {
                "get --prefix"
            };
            return Some(note(3, &BASE64_STANDARD.decode(found).ok()?, command));
        }
    }
    None
}

/// The v3 keys that a v2 path can mean: itself or its content, with or without the leading slash.
fn v3_ranges(path: &str) -> Vec<(Vec<u8>, Vec<u8>)> {
    let path = canonical(path);
    let name = path.trim_matches('/');
    if name.is_empty() {
        return vec![(vec![0], vec![0])];
    }

    let mut ranges = Vec::new();
    for key in [format!("/{name}"), name.to_owned()] {
        let prefix = format!("{key}/").into_bytes();
        let end = end_of_prefix(&prefix);
        ranges.extend([(key.into_bytes(), Vec::new()), (prefix, end)]);
    }
    ranges
}

fn note(api: u8, key: &[u8], command: &str) -> String {
    format!(
        "note: {} exists in the v{api} API, which has separate keys. \
         To read it, use \"{command}\" with ETCDCTL_API={api}.",
        go::quote(key)
    )
}
