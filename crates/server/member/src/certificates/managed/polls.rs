//! Remembers the agents that have polled this member, so that a rotation locks no running one out.

use std::collections::BTreeMap;
use std::sync::{MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use ca::usage::AgentUsage;

use super::Managed;

/// Beyond this, a new host evicts another one, which returns with its next poll.
const HOSTS_MAX: usize = 20_000;
/// Hosts that a member names to the others.
const NAMED_MAX: usize = 10;

#[derive(Default)]
pub(super) struct Polls {
    /// The later of the start of this member's service and the last change of its CAs.
    since: Option<Instant>,
    /// By host name: the time of its last poll, if that had a certificate of an old CA.
    hosts: BTreeMap<String, Option<Instant>>,
}

impl Managed {
    /// The longest time between two polls of an agent.
    pub(crate) fn poll_interval(&self) -> Duration {
        self.settle_time()
    }

    pub(crate) fn record_poll(&self, host: &str, has_old_ca: bool) {
        let hosts = &mut self.polls().hosts;
        if hosts.len() >= HOSTS_MAX && !hosts.contains_key(host) {
            hosts.pop_first();
        }
        hosts.insert(host.to_owned(), has_old_ca.then(Instant::now));
    }

    pub(crate) fn has_polled(&self, host: &str) -> bool {
        self.polls().hosts.contains_key(host)
    }

    pub(super) fn restart_polls(&self) {
        self.polls().since = Some(Instant::now());
    }

    pub(super) fn agent_usage(&self) -> AgentUsage {
        let (polls, window) = (self.polls(), self.poll_interval() * 3 / 2);
        let hosts = polls.hosts.iter();
        let outdated = hosts.filter(|(_, at)| at.is_some_and(|at| at.elapsed() < window));
        AgentUsage {
            is_settled: polls.since.is_some_and(|since| since.elapsed() >= window),
            outdated: Vec::from_iter(outdated.take(NAMED_MAX).map(|(host, _)| host.clone())),
        }
    }

    fn polls(&self) -> MutexGuard<'_, Polls> {
        self.polls.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
