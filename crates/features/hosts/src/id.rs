//! The name of a host, and its keys.

use std::fmt;

use ca::protocol::check_name;
use serde::Deserialize;

use crate::owner::Owner;

/// Precedes `GROUP/NAME/PART` in every key of a host.
pub const PREFIX: &str = "quorate/hosts/";
/// The entry of `Meta` in which an instance or a drain marker names its host.
pub const METADATA_NAME: &str = "quorate_host";
/// The group of the hosts that have not joined with a token. No group may have this name.
const NO_GROUP: &str = "-";

/// A host's group and name. Its text is `GROUP/NAME`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostId {
    group: String,
    name: String,
}

/// One key of a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// [`crate::Absence`], written by the leader.
    Absence,
    /// [`crate::Agent`], written by the agent.
    Agent,
    /// Exists on the agent's lease. Only agents interpret its value.
    Alive,
    /// [`crate::Drain`], written by an operator.
    Drain,
    /// [`crate::Enrollment`], written by the members.
    Enrollment,
}

impl Part {
    const ALL: [Part; 5] = [
        Part::Absence,
        Part::Agent,
        Part::Alive,
        Part::Drain,
        Part::Enrollment,
    ];

    fn name(self) -> &'static str {
        match self {
            Part::Absence => "absence",
            Part::Agent => "agent",
            Part::Alive => "alive",
            Part::Drain => "drain",
            Part::Enrollment => "enrollment",
        }
    }
}

impl HostId {
    /// `group` is `None` for a host that has not joined with a token. A name matches in any case.
    ///
    /// # Errors
    /// The group or the name is invalid.
    pub fn new(group: Option<&str>, name: &str) -> Result<HostId, String> {
        group.map(check_name).transpose()?;
        check_name(name)?;
        Ok(HostId {
            group: group.unwrap_or(NO_GROUP).to_owned(),
            name: name.to_ascii_lowercase(),
        })
    }

    /// Reads `GROUP/NAME`.
    pub fn parse(text: &str) -> Option<HostId> {
        let (group, name) = text.split_once('/')?;
        HostId::new(Some(group).filter(|group| *group != NO_GROUP), name).ok()
    }

    /// `None`: the key is not exactly one that [`HostId::key`] returns.
    pub fn of_key(key: &[u8]) -> Option<(HostId, Part)> {
        let rest = str::from_utf8(key).ok()?.strip_prefix(PREFIX)?;
        let (host, part) = rest.rsplit_once('/')?;
        let part = Part::ALL.into_iter().find(|one| one.name() == part)?;
        let id = HostId::parse(host).filter(|id| host.ends_with(&id.name))?;
        Some((id, part))
    }

    /// The host that the value of an instance or a drain marker names.
    pub fn in_value(value: &[u8]) -> Option<HostId> {
        #[derive(Deserialize)]
        struct Value {
            #[serde(rename = "Meta")]
            metadata: Metadata,
        }
        #[derive(Deserialize)]
        struct Metadata {
            quorate_host: String,
        }
        let value: Value = serde_json::from_slice(value).ok()?;
        HostId::parse(&value.metadata.quorate_host)
    }

    pub fn group(&self) -> Option<&str> {
        Some(self.group.as_str()).filter(|group| *group != NO_GROUP)
    }

    /// In lowercase.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Whether an operator's `NAME` or `GROUP/NAME` means this host.
    pub fn is_called(&self, text: &str) -> bool {
        match text.split_once('/') {
            Some((group, name)) => group == self.group && name.eq_ignore_ascii_case(&self.name),
            None => text.eq_ignore_ascii_case(&self.name),
        }
    }

    /// `None`: no member can verify this host, so it owns nothing.
    pub fn owner(&self) -> Option<Owner> {
        let identity = ca::agent::Identity {
            user: &ca::agent::user(self.group()?),
            host: &ca::agent::host_id(&self.name),
            epoch: 0,
        };
        Some(Owner::of(&identity))
    }

    /// The prefix of the keys of a group's hosts.
    pub fn group_prefix(group: &str) -> String {
        format!("{PREFIX}{group}/")
    }

    /// The prefix of its keys.
    pub fn prefix(&self) -> String {
        format!("{PREFIX}{self}/")
    }

    pub fn key(&self, part: Part) -> String {
        self.prefix() + part.name()
    }
}

impl fmt::Display for HostId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.group, self.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_has_one_spelling_of_each_key() {
        for group in [Some("Apps"), None] {
            let id = HostId::new(group, "App7").unwrap();
            for part in Part::ALL {
                let key = id.key(part);
                assert_eq!(HostId::of_key(key.as_bytes()), Some((id.clone(), part)));
            }
            assert_eq!((id.group(), id.name()), (group, "app7"));
            assert_eq!(id.owner().is_some(), group.is_some());
        }
        for rest in ["a/B/agent", "a/b/c/agent", "a/b/other", "a//agent", "a/b"] {
            assert_eq!(HostId::of_key(format!("{PREFIX}{rest}").as_bytes()), None);
        }
    }

    #[test]
    fn a_value_names_its_host_in_its_metadata() {
        let value =
            serde_json::json!({"Addr": "a:1", "Meta": {METADATA_NAME: "apps/app7", "a": 1}});
        let found = HostId::in_value(value.to_string().as_bytes());
        assert_eq!(found, HostId::parse("apps/app7"));
        assert!(found.is_some());
        assert_eq!(HostId::in_value(b"10.0.0.1:80"), None);
    }
}
