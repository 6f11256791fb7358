//! Reads the hosts, and finds those that an operator has named.

use cli::{CommandError, harmless};
use client::Error;
use hosts::{Host, HostId};
use proto::error;
use services::{Source, VisibleHosts};

/// Maximum number of names in a message.
const NAMED_MAX: usize = 10;

/// The hosts that the user may read, sorted by group and name.
pub(super) struct Fleet {
    pub hosts: Vec<Host>,
    pub visible: VisibleHosts,
}

impl Fleet {
    pub(super) const PARTIAL: &str =
        "this user may read only some hosts, such as those of its own group; use a member for all";

    pub(super) async fn read(source: &Source) -> Result<Fleet, CommandError> {
        let mut hosts = Vec::new();
        let visible = source.read_hosts(|host| hosts.push(host)).await;
        let visible = visible.map_err(|why| {
            needing(
                why,
                &format!("read permission on the prefix {}", hosts::PREFIX),
            )
        })?;
        hosts.sort_by(|one, other| one.id.cmp(&other.id));
        Ok(Fleet { hosts, visible })
    }

    /// The hosts that `NAME` or `GROUP/NAME` can mean. There is at least one.
    pub(super) fn called(&self, text: &str) -> Result<Vec<&Host>, String> {
        let found = Vec::from_iter(self.hosts.iter().filter(|host| host.id.is_called(text)));
        if !found.is_empty() {
            return Ok(found);
        }

        let name = text.rsplit('/').next().unwrap_or(text).to_ascii_lowercase();
        let is_similar = |host: &&Host| {
            let own = host.id.name();
            own.split('.').next() == name.split('.').next()
                || strsim::damerau_levenshtein(own, &name) <= 1
                || host.address() == Some(text)
        };
        let similar = self.hosts.iter().filter(is_similar);
        let advice = match enumerate(similar.map(|host| host.id.to_string())) {
            names if names.is_empty() => "`quorate host list` shows the names".to_owned(),
            names => format!("did you mean {names}?"),
        };
        Err(format!("{}; {advice}", self.unknown("host", text)))
    }

    /// The error for a host or a group that was not found.
    pub(super) fn unknown(&self, kind: &str, name: &str) -> String {
        let name = harmless(name);
        if self.visible.are_all(None) {
            return format!("the cluster knows no {kind} \"{name}\"");
        }
        format!("found no {kind} \"{name}\", but {}", Fleet::PARTIAL)
    }

    /// One host for each name, without repetitions.
    pub(super) fn select(&self, names: &[String]) -> Result<Vec<&Host>, String> {
        let mut selected = Vec::new();
        for name in names {
            let found = self.called(name)?;
            if found.len() > 1 {
                let candidates = enumerate(found.iter().map(|host| as_argument(&host.id)));
                return Err(format!(
                    "several groups have a host \"{name}\"; name one of {candidates}"
                ));
            }
            selected.extend(found);
        }
        selected.sort_by(|one, other| one.id.cmp(&other.id));
        selected.dedup_by(|one, other| one.id == other.id);
        Ok(selected)
    }
}

/// The name of a host without a group begins like a flag.
fn as_argument(id: &HostId) -> String {
    match id.group() {
        Some(_) => id.to_string(),
        None => format!("{id} (after --)"),
    }
}

/// The first few of `texts`, and the number of the others.
pub(super) fn enumerate(texts: impl Iterator<Item = String>) -> String {
    let mut texts = texts.fuse().map(|text| harmless(&text));
    let mut named = Vec::from_iter(texts.by_ref().take(NAMED_MAX)).join(", ");
    if let more @ 1.. = texts.count() {
        named += &format!(" and {more} more");
    }
    named
}

/// Names the missing permission if the call was denied.
pub(super) fn needing(why: Error, permission: &str) -> CommandError {
    if why.is(&error::PERMISSION_DENIED) {
        return format!("{why}: this needs {permission}").into();
    }
    why.into()
}
