//! Derives the state of a host from its keys. Pure.

use proto::mvccpb::KeyValue;
use serde::{Deserialize, Serialize};

use crate::id::{HostId, Part};
use crate::record::{Absence, Activity, Agent, Drain, Enrollment, Record};

/// The instances about which one call may ask for [`Host::has_stranded`].
pub const STRANDED_MAX: usize = 64;

/// The keys of one host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Host {
    pub id: HostId,
    pub agent: Option<Agent>,
    pub enrollment: Option<Enrollment>,
    pub drain: Option<Drain>,
    pub is_alive: bool,
    /// `None` while it is alive, until the leader has noticed, and on etcd.
    pub absent_since: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum State {
    Alive,
    /// The agent has exited, and may return.
    Stopped,
    Left,
    /// The agent's lease has expired without a word.
    Failed,
    Revoked,
    /// Its agent has written no record: it has not started yet, or may not write it.
    Unknown,
}

impl State {
    pub const ALL: [State; 6] = [
        State::Alive,
        State::Stopped,
        State::Left,
        State::Failed,
        State::Revoked,
        State::Unknown,
    ];

    pub fn name(self) -> &'static str {
        match self {
            State::Alive => "alive",
            State::Stopped => "stopped",
            State::Left => "left",
            State::Failed => "failed",
            State::Revoked => "revoked",
            State::Unknown => "unknown",
        }
    }
}

impl Host {
    /// The hosts among keys that are in order. Other keys are skipped.
    pub fn all_in(kvs: &[KeyValue]) -> Vec<Host> {
        let parts = kvs
            .iter()
            .filter_map(|kv| Some((HostId::of_key(&kv.key)?, kv)));
        let parts = Vec::from_iter(parts);
        let of_one = parts.chunk_by(|((one, _), _), ((other, _), _)| one == other);
        of_one.map(Host::of).collect()
    }

    fn of(parts: &[((HostId, Part), &KeyValue)]) -> Host {
        let get = |wanted| {
            let found = parts.iter().find(|((_, part), _)| *part == wanted);
            found.map(|(_, kv)| *kv)
        };
        let revision = |part| get(part).map_or(0, |kv| kv.mod_revision);
        let is_alive = get(Part::Alive).is_some();
        let last_word = revision(Part::Agent).max(revision(Part::Enrollment));
        let absence = get(Part::Absence).filter(|kv| !is_alive && kv.mod_revision > last_word);
        Host {
            id: parts[0].0.0.clone(),
            agent: get(Part::Agent).and_then(|kv| Agent::decode(&kv.value)),
            enrollment: get(Part::Enrollment).and_then(|kv| Enrollment::decode(&kv.value)),
            drain: get(Part::Drain).map(|kv| Drain::decode(&kv.value).unwrap_or_default()),
            is_alive,
            absent_since: absence.and_then(|kv| Some(Absence::decode(&kv.value)?.since)),
        }
    }

    pub fn state(&self) -> State {
        match self.agent.as_ref().map(|agent| agent.activity) {
            _ if self.revoked().is_some() => State::Revoked,
            None => State::Unknown,
            Some(Activity::Stopped) => State::Stopped,
            Some(Activity::Left) => State::Left,
            Some(Activity::Running) if self.is_alive => State::Alive,
            Some(Activity::Running) => State::Failed,
        }
    }

    /// Whether only the expiry of its lease has withdrawn this instance. `id` is that in its key,
    /// which may have a suffix after `@`.
    pub fn has_stranded(&self, service: &str, id: &str) -> bool {
        let is_same = |(own_service, own_id): (&str, &str)| {
            let suffix = id.strip_prefix(own_id);
            own_service.eq_ignore_ascii_case(service)
                && suffix.is_some_and(|suffix| suffix.is_empty() || suffix.starts_with('@'))
        };
        let mut names = self.agent.iter().flat_map(|agent| &agent.instances);
        self.state() == State::Failed
            && self.drain.is_none()
            && names.any(|name| name.split_once('/').is_some_and(is_same))
    }

    /// The start of its state, if that is known.
    pub fn since(&self) -> Option<u64> {
        match self.state() {
            State::Revoked => self.revoked(),
            State::Failed => self.absent_since,
            State::Unknown => None,
            State::Alive | State::Stopped | State::Left => Some(self.agent.as_ref()?.since),
        }
    }

    /// The address that its agent names, or else the one that the members saw.
    pub fn address(&self) -> Option<&str> {
        self.addresses().next()
    }

    /// Whether its agent still has its lease, and is not known at this address.
    pub fn is_alive_elsewhere(&self, address: &str) -> bool {
        self.is_alive && self.addresses().all(|own| own != address)
    }

    fn addresses(&self) -> impl Iterator<Item = &str> {
        let named = self.agent.iter().map(|agent| agent.address.as_str());
        let seen = self.enrollment.iter().map(|one| one.address.as_str());
        named.chain(seen).filter(|address| !address.is_empty())
    }

    fn revoked(&self) -> Option<u64> {
        self.enrollment.as_ref()?.revoked
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Writes the values in this order, and returns the state with its start.
    fn state(writes: &[(Part, &str)]) -> (State, Option<u64>) {
        let id = HostId::parse("apps/app7").unwrap();
        let kv = |(mod_revision, (part, value)): (i64, &(Part, &str))| KeyValue {
            key: id.key(*part).into(),
            value: (*value).to_owned().into(),
            mod_revision,
            ..KeyValue::default()
        };
        let kvs = Vec::from_iter((1..).zip(writes).map(kv));
        let [host] = &Host::all_in(&kvs)[..] else {
            panic!("expected one host")
        };
        (host.state(), host.since())
    }

    #[test]
    fn the_state_follows_from_the_keys_of_format_1() {
        let running = (
            Part::Agent,
            r#"{"format":1,"activity":"running","since":5}"#,
        );
        let stopped = (
            Part::Agent,
            r#"{"format":1,"activity":"stopped","since":6}"#,
        );
        let left = (
            Part::Agent,
            r#"{"format":1,"activity":"left","since":7,"new":1}"#,
        );
        let later = (Part::Agent, r#"{"format":2}"#);
        let alive = (Part::Alive, "");
        let absent = (Part::Absence, r#"{"format":1,"since":8}"#);
        let enrolled = (Part::Enrollment, r#"{"format":1,"expires":99}"#);
        let revoked = (Part::Enrollment, r#"{"format":1,"revoked":9}"#);

        assert_eq!(state(&[enrolled, absent]), (State::Unknown, None));
        assert_eq!(state(&[later, alive]), (State::Unknown, None));
        assert_eq!(state(&[running, absent, alive]), (State::Alive, Some(5)));
        assert_eq!(state(&[running, absent]), (State::Failed, Some(8)));
        assert_eq!(state(&[absent, running]), (State::Failed, None));
        assert_eq!(state(&[stopped, alive]), (State::Stopped, Some(6)));
        assert_eq!(state(&[left, absent]), (State::Left, Some(7)));
        assert_eq!(state(&[running, alive, revoked]), (State::Revoked, Some(9)));
    }
}
