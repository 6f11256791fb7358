//! Sorts keys into instances of services and records of SkyDNS.

use bytes::Bytes;
use client::concurrency::end_of_prefix;

use crate::names;

/// The prefix if no option names one.
pub const PREFIX: &str = "services";
pub(crate) const SKYDNS: &[u8] = b"/skydns/";

/// The prefix of the keys of services. A slash before it is optional in each key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Prefix {
    /// With a slash at its end, and none at its beginning.
    path: String,
    /// Whether keys are written with a slash before it.
    is_rooted: bool,
}

impl Prefix {
    /// Reads `services`, `/microservices/` or `kitex/registry-etcd`.
    ///
    /// # Errors
    /// It is empty.
    pub fn parse(text: &str) -> Result<Prefix, String> {
        match text.trim().trim_matches('/') {
            "" => Err(format!("the prefix is empty; the usual one is {PREFIX}")),
            path => Ok(Prefix {
                path: format!("{path}/"),
                is_rooted: text.trim().starts_with('/'),
            }),
        }
    }

    /// The parameter `prefix` of a URL's query, or else `usual`.
    ///
    /// # Errors
    /// The query is malformed, or the prefix is empty.
    pub fn in_query(query: Option<&str>, usual: &str) -> Result<Prefix, String> {
        let mut text = usual.to_owned();
        go::url::parse_query(query.unwrap_or_default().as_bytes(), |name, value| {
            if name == b"prefix" {
                text = String::from_utf8_lossy(&value).into_owned();
            }
        })?;
        Prefix::parse(&text)
    }

    pub(crate) fn key(&self, service: &str, id: &str) -> String {
        let root = if self.is_rooted { "/" } else { "" };
        format!("{root}{}{service}/{id}", self.path)
    }

    /// The path and query of the request that reads all services of the v2 API.
    pub fn v2_target(&self) -> String {
        let parts = self.path.split_terminator('/').map(go::url::path_escape);
        format!(
            "/v2/keys/{}?recursive=true",
            parts.collect::<Vec<_>>().join("/")
        )
    }

    pub(crate) fn spans(&self) -> Vec<Span> {
        let rooted = format!("/{}", self.path);
        vec![
            Span::below(rooted.as_bytes()),
            Span::below(self.path.as_bytes()),
        ]
    }

    /// The name and the id in a key. `None`: the key is elsewhere.
    pub(crate) fn split<'a>(&self, key: &'a [u8]) -> Option<Result<(&'a str, &'a str), String>> {
        let key = key.strip_prefix(b"/").unwrap_or(key);
        let rest = key.strip_prefix(self.path.as_bytes())?;
        let Ok(rest) = str::from_utf8(rest) else {
            return Some(Err("the key is not UTF-8".to_owned()));
        };
        Some(match rest.split_once('/') {
            Some((name, id)) if !id.is_empty() => names::check_service(name).map(|()| (name, id)),
            _ => Err(format!("the key has no id: write {}NAME/ID", self.path)),
        })
    }
}

impl Default for Prefix {
    fn default() -> Self {
        Prefix::parse(PREFIX).expect("it is not empty")
    }
}

/// The keys from `start` to before `end`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Span {
    pub start: Bytes,
    pub end: Bytes,
}

impl Span {
    pub(crate) fn below(prefix: &[u8]) -> Span {
        Span {
            start: Bytes::copy_from_slice(prefix),
            end: end_of_prefix(prefix).into(),
        }
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        *self.start <= *key && *key < *self.end
    }

    /// The part of it that is in a range as etcd writes it: without an end one key, with the end 0
    /// all keys from the first.
    pub(crate) fn within(&self, key: &[u8], range_end: &[u8]) -> Option<Span> {
        let end = match range_end {
            [] => [key, &[0]].concat().into(),
            [0] => self.end.clone(),
            end => Bytes::copy_from_slice(end),
        };
        let start = self.start.clone().max(Bytes::copy_from_slice(key));
        let end = self.end.clone().min(end);
        (start < end).then_some(Span { start, end })
    }

    /// The same keys in order, each in one span.
    pub(crate) fn joined(mut spans: Vec<Span>) -> Vec<Span> {
        spans.sort();
        let mut joined: Vec<Span> = Vec::new();
        for span in spans {
            match joined.last_mut() {
                Some(last) if span.start <= last.end => last.end = span.end.max(last.end.clone()),
                _ => joined.push(span),
            }
        }
        joined
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_has_a_name_and_an_id_with_or_without_a_leading_slash() {
        let prefix = Prefix::parse("/kitex/registry/").expect("a prefix");
        assert_eq!(prefix.key("web", "1"), "/kitex/registry/web/1");
        for key in ["kitex/registry/web/a/b", "/kitex/registry/web/a/b"] {
            assert_eq!(prefix.split(key.as_bytes()), Some(Ok(("web", "a/b"))));
        }
        assert_eq!(prefix.split(b"kitex/registry2/web/1"), None);
        for key in [
            "kitex/registry/web",
            "kitex/registry/web/",
            "kitex/registry/a b/1",
        ] {
            assert!(
                matches!(prefix.split(key.as_bytes()), Some(Err(_))),
                "{key}"
            );
        }
    }

    #[test]
    fn permissions_are_cut_to_the_prefix_and_joined() {
        let all = Span::below(b"s/");
        let permitted = [("s/a/", "s/a0"), ("s/a/1", ""), ("s/x", "\0"), ("t", "u")];
        let parts = permitted.map(|(key, end)| all.within(key.as_bytes(), end.as_bytes()));
        let last = Span {
            start: "s/x".into(),
            end: "s0".into(),
        };
        assert_eq!(
            Span::joined(parts.into_iter().flatten().collect()),
            [Span::below(b"s/a/"), last]
        );
    }
}
