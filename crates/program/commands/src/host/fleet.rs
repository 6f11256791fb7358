//! Reads the hosts, and finds those that an operator has named.

use cli::{CommandError, harmless};
use client::Error;
use hosts::{Host, HostId};
use proto::error::Code;
use services::{Source, VisibleHosts, enumerate, needing_read};

/// The hosts that the user may read, sorted by group and name.
pub(super) struct Fleet {
    pub hosts: Vec<Host>,
    pub visible: VisibleHosts,
}

impl Fleet {
    pub(super) async fn read(source: &Source) -> Result<Fleet, CommandError> {
        let mut hosts = Vec::new();
        let visible = source.read_hosts(|host| hosts.push(host)).await;
        let visible = visible.map_err(|why| explained(needing_read(why)))?;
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
        format!("found no {kind} \"{name}\", but {}", VisibleHosts::PARTIAL)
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

/// A refusal explains itself, so it is printed without its gRPC code.
pub(super) fn explained(why: Error) -> CommandError {
    match why {
        Error::Status(status)
            if matches!(
                status.code,
                Code::PermissionDenied | Code::FailedPrecondition
            ) =>
        {
            harmless(&status.message).into()
        }
        other => other.into(),
    }
}
