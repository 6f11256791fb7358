//! Sorts keys into instances of services and records of SkyDNS.

use std::collections::BTreeSet;

use bytes::Bytes;
use client::concurrency::end_of_prefix;

use crate::marker;
use crate::names;

/// The prefix if no option names one.
pub const PREFIX: &str = "services";
pub(crate) const SKYDNS: &[u8] = b"/skydns/";

/// Each prefix costs two v3 watches and one v2 connection.
const PREFIXES_MAX: usize = 64;

/// The key prefixes of services. A leading slash is optional in each key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Prefixes {
    /// Each with a trailing slash, and no leading one.
    paths: BTreeSet<String>,
    /// The prefixes in their order, each with a leading slash if it was given one. New
    /// registrations use the first.
    given: Vec<String>,
}

impl Prefixes {
    /// Reads a comma-separated list, such as `services,/micro/registry/`.
    ///
    /// # Errors
    /// A prefix is empty, or there are too many.
    pub fn parse(text: &str) -> Result<Prefixes, String> {
        let empty = || format!("the prefix is empty; the default is {PREFIX}");
        let mut paths = BTreeSet::new();
        let mut given = Vec::new();
        for item in text
            .split(',')
            .map(str::trim)
            .filter(|item| !item.is_empty())
        {
            let path = match item.trim_matches('/') {
                "" => return Err(empty()),
                path => format!("{path}/"),
            };
            let root = if item.starts_with('/') { "/" } else { "" };
            let spelled = format!("{root}{path}");
            if paths.insert(path) {
                given.push(spelled);
            }
        }
        if paths.len() > PREFIXES_MAX {
            return Err(format!("at most {PREFIXES_MAX} prefixes are supported"));
        }
        if given.is_empty() {
            return Err(empty());
        }
        Ok(Prefixes { paths, given })
    }

    /// The `prefix` parameters of a URL's query, or else `usual`.
    ///
    /// # Errors
    /// The query is malformed, or the prefix is empty.
    pub fn in_query(query: Option<&str>, usual: &str) -> Result<Prefixes, String> {
        let mut given = Vec::new();
        go::url::parse_query(query.unwrap_or_default().as_bytes(), |name, value| {
            if name == b"prefix" {
                given.push(String::from_utf8_lossy(&value).into_owned());
            }
        })?;
        if given.is_empty() {
            return Prefixes::parse(usual);
        }
        Prefixes::parse(&given.join(","))
    }

    /// The preferred key of a new registration.
    pub fn key(&self, service: &str, id: &str) -> String {
        format!("{}{service}/{id}", self.given[0])
    }

    /// The keys that a registrar would prefer with each of the prefixes.
    pub(crate) fn keys(&self, service: &str, id: &str) -> Vec<String> {
        let given = self.given.iter();
        given
            .map(|prefix| format!("{prefix}{service}/{id}"))
            .collect()
    }

    /// The value of `--services-prefix` that gives these prefixes.
    pub fn to_flag(&self) -> String {
        let given = self.given.iter();
        Vec::from_iter(given.map(|prefix| prefix.trim_end_matches('/'))).join(",")
    }

    /// The paths that are not below another one.
    fn outermost(&self) -> impl Iterator<Item = &String> {
        self.paths.iter().filter(|path| {
            let is_above = |other: &String| other != *path && path.starts_with(other.as_str());
            !self.paths.iter().any(is_above)
        })
    }

    pub(crate) fn are_nested(&self) -> bool {
        self.outermost().count() < self.paths.len()
    }

    /// The disjoint v2 directories: the keys of each, and the path and query that read it.
    pub(crate) fn v2_directories(&self) -> impl Iterator<Item = (Span, String)> {
        self.outermost().map(|path| {
            let parts: Vec<_> = path
                .split_terminator('/')
                .map(go::url::path_escape)
                .collect();
            let target = format!("/v2/keys/{}?recursive=true", parts.join("/"));
            (Span::below(format!("/{path}").as_bytes()), target)
        })
    }

    /// The paths and queries of the requests that read all v2 services.
    pub fn v2_targets(&self) -> Vec<String> {
        self.v2_directories().map(|(_, target)| target).collect()
    }

    /// The ranges of the v3 keys.
    pub fn spans(&self) -> Vec<Span> {
        let starts = self
            .outermost()
            .flat_map(|path| [format!("/{path}"), path.clone()]);
        starts.map(|start| Span::below(start.as_bytes())).collect()
    }

    /// The ranges in which a service, whose name is in lowercase, can have keys.
    pub(crate) fn folders(&self, name: &str) -> Vec<Span> {
        let mut starts = Vec::new();
        for path in &self.paths {
            // See `locate` for go-zero's keys.
            let last = path.trim_end_matches('/').rsplit('/').next();
            let is_own = path != &format!("{PREFIX}/")
                && last.is_some_and(|last| last.eq_ignore_ascii_case(name));
            let folder = if is_own {
                path
            } else {
                &format!("{path}{name}/")
            };
            starts.extend([format!("/{folder}"), folder.clone()]);
        }
        starts
            .iter()
            .map(|start| Span::below(start.as_bytes()))
            .collect()
    }

    /// The name and the id in a key, after its longest prefix. The id may be empty.
    pub(crate) fn locate<'a>(&self, key: &'a [u8]) -> Option<(&'a [u8], &'a [u8])> {
        let key = key.strip_prefix(b"/").unwrap_or(key);
        let path = self
            .paths
            .iter()
            .rfind(|path| key.starts_with(path.as_bytes()))?;
        let (directory, rest) = (&key[..path.len() - 1], &key[path.len()..]);
        let is_slash = |byte: &u8| *byte == b'/';
        Some(match rest.iter().position(is_slash) {
            Some(at) => (&rest[..at], &rest[at + 1..]),
            // go-zero writes `NAME/NUMBER` without a prefix, so its name is given as one.
            None if directory != PREFIX.as_bytes() && is_number_or_its_marker(rest) => {
                (directory.rsplit(is_slash).next()?, rest)
            }
            None => (rest, &[][..]),
        })
    }

    /// Whether a key belongs to a service, whose name matches in any case.
    pub(crate) fn is_of(&self, service: &str, key: &[u8]) -> bool {
        let parts = self.locate(key);
        parts.is_some_and(|(name, _)| name.eq_ignore_ascii_case(service.as_bytes()))
    }

    /// The validated name and id in a key. `None`: the key is elsewhere.
    pub(crate) fn split<'a>(&self, key: &'a [u8]) -> Option<Result<(&'a str, &'a str), String>> {
        let (name, id) = self.locate(key)?;
        Some(match (str::from_utf8(name), str::from_utf8(id)) {
            (Ok(_), Ok("")) => Err("the key has no ID: expected PREFIX/NAME/ID".to_owned()),
            (Ok(name), Ok(id)) => names::check_service(name).map(|()| (name, id)),
            _ => Err("the key is not UTF-8".to_owned()),
        })
    }
}

fn is_number_or_its_marker(id: &[u8]) -> bool {
    let digits = id.iter().take_while(|byte| byte.is_ascii_digit()).count();
    let rest = &id[digits..];
    let is_marker =
        digits > 0 && rest.starts_with(b"@") && rest.ends_with(marker::SUFFIX.as_bytes());
    rest.is_empty() || is_marker
}

impl Default for Prefixes {
    fn default() -> Self {
        Prefixes::parse(PREFIX).expect("it is not empty")
    }
}

/// The keys from `start` to before `end`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
pub struct Span {
    pub start: Bytes,
    pub end: Bytes,
}

impl Span {
    /// Whether it has all keys of `other`.
    pub(crate) fn covers(&self, other: &Span) -> bool {
        self.start <= other.start && other.end <= self.end
    }

    pub(crate) fn overlaps(&self, other: &Span) -> bool {
        self.start < other.end && other.start < self.end
    }

    /// Its keys that none of `others` has.
    pub(crate) fn without(&self, others: &[Span]) -> Vec<Span> {
        let (mut rest, mut start) = (Vec::new(), self.start.clone());
        let others = others.iter().filter(|other| other.overlaps(self));
        for other in Span::joined(others.cloned().collect()) {
            let start = std::mem::replace(&mut start, other.end);
            rest.push(Span {
                start,
                end: other.start,
            });
        }
        rest.push(Span {
            start,
            end: self.end.clone(),
        });
        rest.retain(|span| span.start < span.end);
        rest
    }

    pub(crate) fn below(prefix: &[u8]) -> Span {
        Span {
            start: Bytes::copy_from_slice(prefix),
            end: end_of_prefix(prefix).into(),
        }
    }

    pub(crate) fn of_key(key: &[u8]) -> Span {
        Span {
            start: Bytes::copy_from_slice(key),
            end: [key, &[0]].concat().into(),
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
        let prefixes = Prefixes::parse("/kitex/registry/").expect("a prefix");
        assert_eq!(prefixes.key("web", "1"), "/kitex/registry/web/1");
        for key in ["kitex/registry/web/a/b", "/kitex/registry/web/a/b"] {
            assert_eq!(prefixes.split(key.as_bytes()), Some(Ok(("web", "a/b"))));
        }
        assert_eq!(prefixes.split(b"kitex/registry2/web/1"), None);
        for key in [
            "kitex/registry/web",
            "kitex/registry/web/",
            "kitex/registry/a b/1",
        ] {
            assert!(
                matches!(prefixes.split(key.as_bytes()), Some(Err(_))),
                "{key}"
            );
        }
    }

    #[test]
    fn the_longest_of_several_prefixes_applies() {
        let prefixes = Prefixes::parse("services, /services/eu/,user.rpc,dev/pay.rpc,services,");
        let prefixes = prefixes.expect("prefixes");
        assert_eq!(prefixes.key("web", "1"), "services/web/1");
        assert_eq!(prefixes.v2_targets().len(), 3);
        for (key, expected) in [
            ("services/eu/web/1", Some(("web", "1"))),
            ("services/europe/1", Some(("europe", "1"))),
            ("services/a:b/1", Some(("a:b", "1"))),
            ("user.rpc/7587", Some(("user.rpc", "7587"))),
            ("dev/pay.rpc/7587", Some(("pay.rpc", "7587"))),
            ("user.rpc/7@drained", Some(("user.rpc", "7@drained"))),
            ("user.rpc/config", None),
            ("user.rpc/", None),
            ("services/7587", None),
        ] {
            assert_eq!(
                prefixes.split(key.as_bytes()).expect(key).ok(),
                expected,
                "{key}"
            );
        }
        let many: String = (0..=PREFIXES_MAX)
            .map(|number| number.to_string() + ",")
            .collect();
        for text in ["", ",", "a,/", &many] {
            assert!(Prefixes::parse(text).is_err(), "{text}");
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
