//! The questions that a selection answers.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::directory::{Directory, Entry, Unknown};
use crate::layout::Span;
use crate::names::{Address, quoted};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Query {
    /// The passing instances.
    Service { name: String, tag: Option<String> },
    /// The names of the services that have keys, if they are valid in DNS.
    Services,
    /// A key, which is not empty.
    Key(String),
    /// The keys with a prefix, which is not empty.
    Keys(String),
}

impl Query {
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
    Instances(Vec<Target>),
    /// Sorted.
    Names(Vec<String>),
    Value(Option<String>),
    /// By their keys without the prefix.
    Values(BTreeMap<String, String>),
    /// The user may not read all of it.
    Denied,
    /// It could not be read or kept, for this reason.
    Unknown(String),
    /// This key, in quotes, or its value is not UTF-8.
    NotText(String),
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

/// The instances of a service's SRV records. `name` is in lowercase.
pub(super) fn targets(
    directory: &Directory,
    name: &str,
    tag: Option<&str>,
) -> Result<Vec<Target>, Unknown> {
    let is_wanted = |Entry { instance, .. }: &Entry| {
        instance.is_passing() && tag.is_none_or(|tag| instance.has_tag(tag))
    };
    let mut targets = BTreeMap::new();
    for entry in directory.find(name, is_wanted)? {
        let instance = &entry.instance;
        let address = Address {
            host: instance.address.host.clone(),
            port: instance.port_for(tag),
        };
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
    Ok(targets.into_values().collect())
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
