//! The facts of a host that lists and summaries show.

use crate::host::{Host, State};

/// A host writes its own version, so a longer one is truncated.
const VERSION_CHARS_MAX: usize = 64;

impl Host {
    pub fn version(&self) -> Option<&str> {
        let version = self.agent.as_ref()?.version.as_str();
        let end = version.char_indices().nth(VERSION_CHARS_MAX);
        Some(end.map_or(version, |(end, _)| &version[..end])).filter(|text| !text.is_empty())
    }

    /// The expiry of its certificate. `None`: the members know of no valid one.
    pub fn expires(&self) -> Option<u64> {
        let expires = self.enrollment.as_ref()?.expires;
        (expires > 0 && self.state() != State::Revoked).then_some(expires)
    }

    /// The number of instances that its agent last reported.
    pub fn instance_count(&self) -> Option<usize> {
        let agent = self.agent.as_ref()?;
        Some(agent.instance_count.max(agent.instances.len()))
    }

    /// The number of problems that its agent last reported.
    pub fn problem_count(&self) -> Option<usize> {
        let agent = self.agent.as_ref()?;
        Some(agent.problem_count.max(agent.problems.len()))
    }

    /// The service and the ID of each instance that its record lists.
    pub fn instances(&self) -> impl Iterator<Item = (&str, &str)> {
        let listed = self.agent.iter().flat_map(|agent| &agent.instances);
        listed.filter_map(|instance| instance.split_once('/'))
    }
}
