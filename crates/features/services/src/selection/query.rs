//! The questions that a selection answers.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::directory::{Directory, Entry, Unknown};
use crate::layout::Span;
use crate::names::{is_dns_name, quoted};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Query {
    /// The passing instances.
    Service { name: String, tag: Option<String> },
    /// The names of the registered services, if they are valid in DNS.
    Services,
    /// A key, which is not empty.
    Key(String),
    /// The keys with a prefix, which is not empty.
    Keys(String),
}

impl Query {
    pub fn reads_keys(&self) -> bool {
        matches!(self, Query::Key(_) | Query::Keys(_))
    }

    /// The name of its service, in lowercase.
    pub fn service(&self) -> Option<String> {
        match self {
            Query::Service { name, .. } => Some(name.to_ascii_lowercase()),
            _ => None,
        }
    }

    /// Its plain keys.
    pub(super) fn span(&self) -> Option<Span> {
        match self {
            Query::Key(key) => Some(Span::of_key(key.as_bytes())),
            Query::Keys(prefix) => Some(Span::below(prefix.as_bytes())),
            Query::Service { .. } | Query::Services => None,
        }
    }
}

impl fmt::Display for Query {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Query::Service { name, tag: None } => write!(f, "service {}", quoted(name)),
            Query::Service {
                name,
                tag: Some(tag),
            } => write!(f, "service {} with tag {}", quoted(name), quoted(tag)),
            Query::Services => f.write_str("the list of services"),
            Query::Key(key) => write!(f, "key {}", quoted(key)),
            Query::Keys(prefix) => write!(f, "prefix {}", quoted(prefix)),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// One for each address, sorted by it.
    Instances(#[serde(with = "shared")] Arc<[Target]>),
    /// No instance of any health has this name and tag.
    Absent {
        /// A near match, such as `service "web"`.
        similar: Option<String>,
    },
    /// Sorted.
    Names(Vec<String>),
    Value(Option<String>),
    /// By their keys without the prefix.
    Values(BTreeMap<String, String>),
    /// The user may not read all of it.
    Denied,
    /// The user may read nothing, for this reason.
    Refused(String),
    /// It could not be read or kept, for this reason.
    Unknown(String),
    /// This key, in quotes, or its value is not UTF-8.
    NotText(String),
}

/// An update copies each answer several times, so its instances are shared.
mod shared {
    use super::{Arc, Deserialize, Serialize, Target};

    pub(super) fn serialize<S: serde::Serializer>(
        all: &[Target],
        to: S,
    ) -> Result<S::Ok, S::Error> {
        all.serialize(to)
    }

    pub(super) fn deserialize<'de, D: serde::Deserializer<'de>>(
        from: D,
    ) -> Result<Arc<[Target]>, D::Error> {
        Vec::deserialize(from).map(Arc::from)
    }
}

impl Answer {
    /// The reason why this does not answer `query`, if it does not.
    pub fn fault(&self, query: &Query) -> Option<String> {
        Some(match self {
            Answer::Denied => {
                format!("permission denied for {query}; grant read access to the user")
            }
            Answer::Refused(why) => format!(
                "permission denied for {query}, because the cluster denies access: {why}; check \
                 the user's password and permissions"
            ),
            Answer::Unknown(why) => format!("cannot read {query}: {why}"),
            Answer::NotText(key) => format!("key {key} is not UTF-8 text"),
            _ => return None,
        })
    }
}

impl From<Unknown> for Answer {
    fn from(why: Unknown) -> Answer {
        match why {
            Unknown::Denied => Answer::Denied,
            why => Answer::Unknown(why.to_string()),
        }
    }
}

/// An instance to which clients are sent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Target {
    /// Only letters, digits and `-_.:`, so that it is one word in any file.
    pub id: String,
    pub address: String,
    pub host: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    pub weight: u16,
    pub priority: u16,
    pub tags: Vec<String>,
    pub metadata: BTreeMap<String, String>,
}

/// A service that does not fit into memory is listed, so that it is not taken for gone.
pub(super) fn names(directory: &Directory) -> Result<Answer, Unknown> {
    let names = directory.names().chain(directory.evicted());
    let names = BTreeSet::from_iter(names.filter(|name| is_dns_name(name)));
    match directory.doubt(None).filter(|_| names.is_empty()) {
        Some(why) => Err(why),
        None => Ok(Answer::Names(
            names.into_iter().map(str::to_owned).collect(),
        )),
    }
}

/// The instances of a service's SRV records. `name` is in lowercase.
pub(super) fn targets(
    directory: &Directory,
    name: &str,
    tag: Option<&str>,
) -> Result<Answer, Unknown> {
    let has_tag = |entry: &Entry| tag.is_none_or(|tag| entry.instance.has_tag(tag));
    let is_wanted = |entry: &Entry| entry.instance.is_passing() && has_tag(entry);
    let mut targets = BTreeMap::new();
    for entry in directory.find(name, is_wanted)? {
        let instance = &entry.instance;
        let address = instance.address_for(tag);
        let target = Target {
            id: as_word(&entry.id),
            address: address.to_string(),
            host: address.host.to_string(),
            port: address.port,
            weight: instance.weight,
            priority: instance.priority,
            tags: instance.tags.clone(),
            metadata: instance.metadata.iter().cloned().collect(),
        };
        targets
            .entry((address.host, address.port))
            .or_insert(target);
    }
    if targets.is_empty() && directory.find(name, has_tag)?.is_empty() {
        let similar = similar_service(directory, name, tag);
        return Ok(Answer::Absent { similar });
    }
    Ok(Answer::Instances(targets.into_values().collect()))
}

fn similar_service(directory: &Directory, name: &str, tag: Option<&str>) -> Option<String> {
    fn is_similar(one: &str, other: &str) -> bool {
        let shares_end = one.bytes().next() == other.bytes().next()
            || one.bytes().last() == other.bytes().last();
        shares_end
            && one.len().abs_diff(other.len()) <= 1
            && strsim::osa_distance(one, other) <= 1 + one.len() / 8
    }

    let entries = directory.find(name, |_| true).ok()?;
    match tag.filter(|_| !entries.is_empty()) {
        Some(tag) => {
            let mut tags = entries.iter().flat_map(|entry| &entry.instance.tags);
            let found = tags.find(|own| is_similar(tag, own))?;
            Some(format!("the tag {}", quoted(found)))
        }
        None => {
            let found = directory.names().find(|own| is_similar(name, own))?;
            Some(format!("service {}", quoted(found)))
        }
    }
}

fn as_word(id: &str) -> String {
    let mut word = String::new();
    for byte in id.bytes() {
        if byte.is_ascii_alphanumeric() || b"-_.:".contains(&byte) {
            word.push(byte.into());
        } else {
            word += &format!("_{byte:02X}");
        }
    }
    word
}
