//! Answers about many keys, made of ordinary ranges: one level of the tree, a search, the sizes of folders.
//!
//! All ranges are serializable, so the console also works while the cluster has no leader.

mod level;
mod scan;
#[cfg(test)]
mod tests;

use base64::Engine as _;
use bytes::Bytes;
use client::Client;
use client::concurrency::end_of_prefix;
use futures_util::StreamExt as _;
use http::{Response, StatusCode};
use proto::error::Code;
use proto::etcdserverpb::RangeRequest;
use serde_json::json;
use transport::grpc::body::Body;
use transport::grpc::status::Status;

pub use scan::Usage;

/// Bytes of keys and values after which a [`Client`] may end a page.
pub const PAGE_BYTES: usize = 256 << 10;

/// Answers the call with this name below [`crate::API`], if it is one about keys.
/// `with_history` adds the size of the history, which no range reveals.
pub async fn answer(
    client: impl Client + 'static,
    name: &str,
    query: Option<&str>,
    with_history: impl AsyncFnOnce(Usage) -> Result<Usage, Status> + 'static,
) -> Option<Response<Body>> {
    let answer = match (name, Query::parse(query.unwrap_or_default())) {
        ("level" | "search" | "usage", Err(why)) => Err(why),
        ("level", Ok(query)) => level::level(&client, &query)
            .await
            .map(|level| crate::json(&level)),
        ("search", Ok(query)) => Ok(lines(scan::search(client, &query))),
        ("usage", Ok(query)) => Ok(lines(scan::usage(client, &query, with_history))),
        _ => return None,
    };
    Some(answer.unwrap_or_else(|why| transport::json::refuse(&why)))
}

/// A line for each item, as the gateway's streams have them. The work ends when the client leaves.
fn lines(items: scan::Items) -> Response<Body> {
    let line = |item: Result<serde_json::Value, Status>| {
        let line = match item {
            Ok(result) => json!({ "result": result }),
            Err(why) => json!({ "error": { "code": why.code.number(), "message": why.message } }),
        };
        Bytes::from(format!("{line}\n"))
    };
    let mut response = crate::answer(StatusCode::OK, "application/json", "");
    transport::streams::respond_with(&mut response, items.map(line), None);
    response
}

/// The parameters of all calls.
#[derive(Clone, Debug, Default)]
struct Query {
    prefix: Bytes,
    /// The first key, if it is behind the prefix.
    from: Bytes,
    separator: Bytes,
    revision: i64,
    text: Bytes,
    in_values: bool,
}

impl Query {
    fn parse(text: &str) -> Result<Query, Status> {
        let mut query = Query {
            separator: "/".into(),
            ..Query::default()
        };
        for pair in text.split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let bytes = go::url::query_unescape_lenient(value.as_bytes());
            let bytes = Bytes::from(bytes.into_owned());
            let wrong = || Status::new(Code::InvalidArgument, format!("invalid parameter: {pair}"));
            match name {
                "prefix" => query.prefix = bytes,
                "from" => query.from = bytes,
                "separator" => query.separator = bytes,
                "revision" => query.revision = value.parse().map_err(|_| wrong())?,
                "text" => query.text = bytes,
                "values" => query.in_values = value.parse().map_err(|_| wrong())?,
                _ => return Err(wrong()),
            }
        }
        Ok(query)
    }

    /// All keys that are asked for.
    fn range(&self) -> RangeRequest {
        let all = self.below(&self.prefix);
        RangeRequest {
            key: all.key.clone().max(self.from.clone()),
            ..all
        }
    }

    fn below(&self, prefix: &[u8]) -> RangeRequest {
        let (key, range_end) = match prefix {
            [] => (vec![0], vec![0]),
            _ => (prefix.to_vec(), end_of_prefix(prefix)),
        };
        RangeRequest {
            key: key.into(),
            range_end: range_end.into(),
            revision: self.revision,
            serializable: true,
            ..RangeRequest::default()
        }
    }

    /// The folder of a key, with its separator, that begins at `start` at the earliest.
    fn folder_of<'a>(&self, key: &'a [u8], start: usize) -> Option<&'a [u8]> {
        let found = memchr::memmem::find(key.get(start..)?, &self.separator);
        let at = found.filter(|_| !self.separator.is_empty())?;
        Some(&key[..start + at + self.separator.len()])
    }
}

fn base64(bytes: &[u8]) -> String {
    base64::engine::general_purpose::STANDARD.encode(bytes)
}
