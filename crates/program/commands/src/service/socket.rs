//! Decides whether a command goes through the agent's socket.

use std::path::Path;

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches};
use cli::flags::{self, Given as _};
use ctl::agent_conf::{AgentConf, OF_SERVICE};
use ctl::session::Session;
use services::register::AgentSocket;

pub(super) fn flag() -> Arg {
    flags::text(
        "agent-socket",
        "use the agent at this socket instead of the cluster",
    )
    .value_name("PATH")
}

/// The socket of the flag. Otherwise the service's, if this process has no connection of its own:
/// it may not read the agent's key, or it is in a container.
pub(super) fn chosen(given: &ArgMatches) -> Option<AgentSocket> {
    let named = given.text("agent-socket");
    if !named.is_empty() {
        return Some(AgentSocket::at(named.as_ref()));
    }
    let usual = Path::new(AgentSocket::DEFAULT);
    // The agent's settings reach a command as if they were on its line.
    let are_agents = || {
        let endpoints = given.list("endpoints").join(",");
        let conf = AgentConf::read(OF_SERVICE.as_ref());
        conf.is_ok_and(|conf| conf.flag("endpoints") == Some(&endpoints))
    };
    let has_none = || match given.value_source("endpoints") {
        Some(ValueSource::CommandLine) if !are_agents() => false,
        Some(ValueSource::DefaultValue) if !Path::new(OF_SERVICE).exists() => {
            given.text("discovery-srv").is_empty()
        }
        _ => !rustix::process::geteuid().is_root() && Session::new(given).is_err(),
    };
    (usual.exists() && has_none()).then(|| AgentSocket::at(usual))
}
