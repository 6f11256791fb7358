//! Keys and directories in answers, and their three forms of output.

use bytes::Bytes;
use cli::say;
use http::{Response, StatusCode};
use serde::Deserialize;

use super::session::{Error, parse};
use crate::print::json::{self, Object};

/// The answer to a request about keys.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct KeysResponse {
    pub(super) action: String,
    pub(super) node: Node,
    pub(super) prev_node: Option<Node>,
    /// The index of the cluster, from the headers.
    #[serde(skip)]
    pub(super) index: u64,
}

/// A key or a directory.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Node {
    pub(super) key: String,
    pub(super) dir: bool,
    pub(super) value: String,
    pub(super) nodes: Option<Vec<Node>>,
    created_index: u64,
    pub(super) modified_index: u64,
    expiration: Option<String>,
    ttl: i64,
}

/// An error in etcd's form.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct ErrorBody {
    error_code: i64,
    message: String,
    cause: String,
    index: u64,
}

impl KeysResponse {
    /// Reads an answer. `None`: it is empty, as when a server ends a watch.
    pub(super) fn read(answer: &Response<Bytes>) -> Result<Option<KeysResponse>, Error> {
        let body = answer.body();
        if !matches!(answer.status(), StatusCode::OK | StatusCode::CREATED) {
            let why: ErrorBody = parse(body)?;
            let ErrorBody {
                error_code,
                message,
                cause,
                index,
            } = why;
            let text = format!("{error_code}: {message} ({cause}) [{index}]");
            return Err(Error::KeysResponse(text));
        }
        if body.is_empty() {
            return Ok(None);
        }
        let mut read: KeysResponse = parse(body)?;
        let index = answer.headers().get("x-etcd-index");
        let index = index.and_then(|index| index.to_str().ok()?.parse().ok());
        read.index = index.unwrap_or(0);
        Ok(Some(read))
    }

    /// Prints the answer in the format of `--output`.
    pub(super) fn print(&self, format: &str) {
        let previous = self.prev_node.as_ref().map(|node| node.value.as_str());
        let is_delete = self.action == "delete";
        match format {
            "simple" if is_delete => say!("PrevNode.Value: {}", previous.unwrap_or_default()),
            "simple" => say!("{}", self.node.value),
            "extended" => {
                say!("Key: {}", self.node.key);
                say!("Created-Index: {}", self.node.created_index);
                say!("Modified-Index: {}", self.node.modified_index);
                if let Some(previous) = previous {
                    say!("PrevNode.Value: {previous}");
                }
                say!("TTL: {}\nIndex: {}", self.node.ttl, self.index);
                if !is_delete {
                    say!("\n{}", self.node.value);
                }
            }
            "json" => {
                let previous = self.prev_node.as_ref().map(Node::json);
                let answer = Object::new()
                    .always("action", json::text(&self.action))
                    .always("node", self.node.json())
                    .always("prevNode", previous.unwrap_or_else(|| "null".to_owned()));
                say!("{}", answer.end());
            }
            other => eprintln!("Unsupported output format: {other}"),
        }
    }
}

impl Node {
    fn json(&self) -> String {
        let nodes = self.nodes.as_ref().map(|nodes| {
            let nodes: Vec<String> = nodes.iter().map(Node::json).collect();
            json::list(&nodes)
        });
        Object::new()
            .always("key", json::text(&self.key))
            .plain("dir", self.dir)
            .always("value", json::text(&self.value))
            .always("nodes", nodes.unwrap_or_else(|| "null".to_owned()))
            .always("createdIndex", self.created_index)
            .always("modifiedIndex", self.modified_index)
            .message("expiration", self.expiration.as_deref().map(json::text))
            .plain("ttl", self.ttl)
            .end()
    }
}
