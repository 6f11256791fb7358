//! A host in the JSON of `host list` and of the console.

use serde::Serialize;

use crate::host::{Host, State};
use crate::record::Drain;

/// Times are Unix seconds. The counts can exceed the lengths of their lists.
#[derive(Serialize)]
pub struct Listed<'a> {
    pub name: &'a str,
    pub group: Option<&'a str>,
    pub address: Option<&'a str>,
    pub state: State,
    pub since: Option<u64>,
    pub version: Option<&'a str>,
    pub certificate_expires: Option<u64>,
    pub instance_count: Option<usize>,
    pub instances: &'a [String],
    pub problem_count: Option<usize>,
    pub problems: &'a [String],
    pub drain: Option<&'a Drain>,
}

impl<'a> Listed<'a> {
    pub fn of(host: &'a Host) -> Self {
        let agent = host.agent.as_ref();
        Listed {
            name: host.id.name(),
            group: host.id.group(),
            address: host.address(),
            state: host.state(),
            since: host.since().filter(|since| *since > 0),
            version: host.version(),
            certificate_expires: host.expires(),
            instance_count: host.instance_count(),
            instances: agent.map_or(&[], |agent| &agent.instances),
            problem_count: host.problem_count(),
            problems: agent.map_or(&[], |agent| &agent.problems),
            drain: host.drain.as_ref(),
        }
    }
}
