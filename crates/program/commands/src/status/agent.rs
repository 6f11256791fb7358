//! `quorate status` on an application host.

use std::io::IsTerminal as _;
use std::path::Path;

use cli::command_line::{CommandLine, Syntax};
use cli::flags::Given as _;
use cli::{CommandError, say, show};
use ctl::Format;
use ctl::agent_conf::{self, AgentConf};
use ctl::session::Session;
use health::Health;

use super::{CLEAR_SCREEN, TIMEOUT, WATCH_INTERVAL};
use crate::local::agent::report::Report;
use crate::runtime::block_on;
use crate::table::Invocation;

/// The agent that the command is about: that of `--dir`, or the one whose endpoints it has got.
pub(super) fn in_use(call: &Invocation<'_>) -> Result<Option<AgentConf>, String> {
    if !call.args().is_empty() || !call.line.typed_values("endpoints").is_empty() {
        return Ok(None);
    }
    if let Some(dir) = call.given.get_one::<String>("dir").map(Path::new) {
        let path = dir.join(agent_conf::NAME);
        let is_agent = path.exists() && !dir.join("etcd.conf").exists();
        return is_agent.then(|| AgentConf::read(&path)).transpose();
    }
    let conf = AgentConf::locate().and_then(|path| AgentConf::read(&path).ok());
    let is_used = |conf: &AgentConf| {
        let given = |flag| {
            call.line
                .values(flag)
                .last()
                .and_then(|value| value.to_str())
        };
        let mut flags = ["endpoints", "discovery-srv"].into_iter();
        flags.all(|flag| given(flag) == conf.flag(flag))
    };
    Ok(conf.filter(is_used))
}

pub(super) fn report(call: &Invocation<'_>, conf: &AgentConf) -> Result<Health, CommandError> {
    let format = Session::new(call.given)?.format();
    let limit = match call.line.values("command-timeout")[..] {
        [] => TIMEOUT,
        _ => call.given.duration("command-timeout"),
    };
    let is_watching = call.given.is_on("watch");
    loop {
        let options = connection(conf)?;
        let report = block_on(async { Ok(Report::gather(conf, &options, limit).await?) })?;
        match format {
            Format::Json => say!("{}", serde_json::json!(report)),
            _ if is_watching && std::io::stdout().is_terminal() => {
                show!("{CLEAR_SCREEN}{}", report.text());
            }
            _ => show!("{}", report.text()),
        }
        if !is_watching {
            return Ok(report.health);
        }
        std::thread::sleep(WATCH_INTERVAL);
    }
}

/// The agent's own connection, whatever this command's flags and variables say.
fn connection(conf: &AgentConf) -> Result<client::Options, CommandError> {
    let mut line = CommandLine::read(ctl::etcdctl::table(), Syntax::Cobra, &["version".into()]);
    for flag in ctl::session::flags() {
        let name = flag.get_id().as_str();
        if let Some(value) = conf.flag(name).filter(|value| !value.is_empty()) {
            line.set(name.to_owned(), value.into());
        }
    }
    Ok(Session::new(&line.matches()?)?.options)
}
