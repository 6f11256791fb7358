//! Reads the responses of the v2 API. Pure.

use std::fmt;

use serde::Deserialize;
use serde::de::{DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};

use crate::directory::Lifetime;
use crate::update::{V2Failure, V2Key};

/// Deeper directories are skipped. Each level takes two of the 128 that the parser allows.
const DEPTH_MAX: usize = 60;
/// Stands for the content of a skipped directory. It is no address, so it is listed as ignored.
const TOO_DEEP: &str = "<too many nested directories>";
/// Source: etcd 3.4 `etcdserver/api/v2error`.
const KEY_NOT_FOUND: u32 = 100;
const UNAUTHORIZED: u32 = 110;

#[derive(Deserialize)]
pub(super) struct Event {
    #[serde(default)]
    pub action: String,
    pub node: Option<Node>,
    #[serde(rename = "errorCode")]
    error_code: Option<u32>,
}

#[derive(Default)]
pub(super) struct Node {
    pub key: String,
    value: String,
    pub dir: bool,
    ttl: Option<i64>,
    expiration: Option<IgnoredAny>,
    pub modified_index: u64,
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
    pub(super) fn collect(self, asked_ms: u64, above_ms: Option<u64>, keys: &mut Vec<V2Key>) {
        let ends_ms = above_ms.into_iter().chain(self.ends_ms(asked_ms)).min();
        if !self.dir || self.value == TOO_DEEP {
            keys.push(V2Key {
                key: self.key,
                value: self.value,
                lifetime: ends_ms.map_or(Lifetime::Lasting, |ms| Lifetime::Until { ms }),
            });
        }
        for node in self.nodes {
            node.collect(asked_ms, ends_ms, keys);
        }
    }

    fn has_folder_with_ttl(&self) -> bool {
        self.dir && self.expiration.is_some() || self.nodes.iter().any(Node::has_folder_with_ttl)
    }
}

/// The keys in the response to a recursive GET, and whether a folder has a TTL.
pub(crate) fn read(body: &[u8], asked_ms: u64) -> Result<(Vec<V2Key>, bool), V2Failure> {
    let event = serde_json::from_slice::<Event>(body).map_err(|why| {
        match body.starts_with(br#"{"action":"#) {
            true => V2Failure::Unusable(why.to_string()),
            false => V2Failure::NotServed,
        }
    })?;
    let root = match event.error_code {
        None => event.node.ok_or(V2Failure::NotServed)?,
        Some(KEY_NOT_FOUND) => return Ok((Vec::new(), false)),
        Some(UNAUTHORIZED) => return Err(V2Failure::Denied),
        Some(code) => return Err(V2Failure::Unusable(format!("error {code}"))),
    };
    let (mut keys, has_folder_with_ttl) = (Vec::new(), root.has_folder_with_ttl());
    root.collect(asked_ms, None, &mut keys);
    Ok((keys, has_folder_with_ttl))
}

impl<'de> Deserialize<'de> for Node {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Node, D::Error> {
        NodeAt(0).deserialize(deserializer)
    }
}

/// Readers of a node, and of a list of them, at a depth.
struct NodeAt(usize);
struct NodesAt(usize);

impl<'de> DeserializeSeed<'de> for NodeAt {
    type Value = Node;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Node, D::Error> {
        deserializer.deserialize_map(self)
    }
}

impl<'de> Visitor<'de> for NodeAt {
    type Value = Node;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a node")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<Node, A::Error> {
        let mut node = Node::default();
        while let Some(name) = fields.next_key()? {
            match name {
                "key" => node.key = fields.next_value()?,
                "value" => node.value = fields.next_value()?,
                "dir" => node.dir = fields.next_value()?,
                "ttl" => node.ttl = fields.next_value()?,
                "expiration" => node.expiration = fields.next_value()?,
                "modifiedIndex" => node.modified_index = fields.next_value()?,
                "nodes" if self.0 < DEPTH_MAX => {
                    node.nodes = fields.next_value_seed(NodesAt(self.0 + 1))?;
                }
                name => {
                    fields.next_value::<IgnoredAny>()?;
                    if name == "nodes" {
                        node.value = TOO_DEEP.to_owned();
                    }
                }
            }
        }
        Ok(node)
    }
}

impl<'de> DeserializeSeed<'de> for NodesAt {
    type Value = Vec<Node>;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Vec<Node>, D::Error> {
        deserializer.deserialize_seq(self)
    }
}

impl<'de> Visitor<'de> for NodesAt {
    type Value = Vec<Node>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list of nodes")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Vec<Node>, A::Error> {
        let mut nodes = Vec::new();
        while let Some(node) = items.next_element_seed(NodeAt(self.0))? {
            nodes.push(node);
        }
        Ok(nodes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(body: &[u8], asked_ms: u64) -> Result<Vec<V2Key>, V2Failure> {
        Ok(read(body, asked_ms)?.0)
    }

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
            .map(|one| one.lifetime)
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
    fn a_missing_folder_differs_from_a_denial_a_missing_api_and_a_broken_response() {
        assert_eq!(keys(br#"{"errorCode":100}"#, 0), Ok(Vec::new()));
        assert_eq!(keys(br#"{"errorCode":110}"#, 0), Err(V2Failure::Denied));
        assert_eq!(keys(b"404 page not found", 0), Err(V2Failure::NotServed));
        let cut = keys(br#"{"action":"get","node":{"#, 0);
        assert!(matches!(cut, Err(V2Failure::Unusable(_))), "{cut:?}");
    }

    #[test]
    fn a_deep_directory_hides_no_other_key() {
        for (depth, value) in [
            (DEPTH_MAX - 1, "a:2"),
            (DEPTH_MAX, TOO_DEEP),
            (50_000, TOO_DEEP),
        ] {
            let body = format!(
                r#"{{"action":"get","node":{{"dir":true,"nodes":[{}{{"value":"a:2"}}{},{{"value":"a:1"}}]}}}}"#,
                r#"{"dir":true,"nodes":["#.repeat(depth),
                "]}".repeat(depth)
            );
            let keys = keys(body.as_bytes(), 0).expect("keys");
            assert!(
                keys.iter().map(|one| &one.value).eq([value, "a:1"]),
                "{depth}"
            );
        }
    }
}
