//! `quorate status`: [`probe`] queries the members, the crate `health` draws the conclusions, and
//! [`render`] formats them.

mod agent;
mod hosts;
mod local;
mod probe;
mod render;
#[cfg(test)]
mod tests;

use std::io::IsTerminal as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use cli::flags::{self, Given as _};
use cli::{CommandError, say, show};
use ctl::Format;
use health::{Finding, Health, Probe, Read, Tool, shell_quote};

use crate::local::connection;
use crate::shared_flags::is_given;
use crate::table::{Action, Connection, Invocation, Row};
use crate::terminal::CLEAR_SCREEN;
use probe::Prober;

/// Time limit for all requests of one report. It leaves time to start and exit within 3 seconds.
const TIMEOUT: Duration = Duration::from_millis(2500);
const WATCH_INTERVAL: Duration = Duration::from_secs(2);
/// The packages install the manual here.
const MANUAL: &str = "/usr/share/doc/quorate/docs";
const EXIT_DEGRADED: u8 = 1;
const EXIT_UNAVAILABLE: u8 = 2;

pub(crate) const ROW: Row = Row {
    name: "status",
    summary: "Check a cluster's health and suggest fixes",
    usage: "[flags] [FILE]",
    description: "\
Shows the members, leader, lag, failure tolerance, size, memory, alarms, backups and certificate
expiry of a Quorate or etcd cluster, and a remedy for each problem. It also sums up the application
hosts, which do not affect the result. One endpoint is enough. It works without a quorum. Unless
--command-timeout is set, it finishes within 3 seconds.

FILE is a member's configuration file or static pod manifest. It replaces the endpoints, and
supplies the default certificates.

On a host with an agent but no member, it reports on that agent.",
    flags: || {
        vec![
            connection::dir_flag(),
            flags::switch("watch", "repeat every 2 seconds until interrupted"),
            flags::rest(),
        ]
    },
    connection: Connection::Used(&["write-out"]),
    examples: &[
        ("Check the local cluster", "quorate status"),
        (
            "Follow a rolling upgrade",
            "quorate status --watch --endpoints 10.0.0.1:2379,10.0.0.2:2379",
        ),
        ("Print a report for a script", "quorate status -w json"),
    ],
    exit_statuses: &[
        (0, "Healthy, possibly with advice"),
        (EXIT_DEGRADED, "Degraded, but accepting writes"),
        (
            EXIT_UNAVAILABLE,
            "The cluster cannot write or be reached, has split in two, or a flag is invalid",
        ),
    ],
    usage_status: EXIT_UNAVAILABLE,
    action: Action::Run(run),
    ..Row::DEFAULT
};

fn run(call: &Invocation<'_>) -> Result<(), CommandError> {
    // A script must not mistake an error for a degraded cluster.
    match report(call).map_err(|why| why.with_code(EXIT_UNAVAILABLE))? {
        Health::Healthy => Ok(()),
        Health::Degraded => Err(CommandError::bare("", EXIT_DEGRADED)),
        Health::Unavailable | Health::Unknown => Err(CommandError::bare("", EXIT_UNAVAILABLE)),
    }
}

fn report(call: &Invocation<'_>) -> Result<Health, CommandError> {
    if let Some(conf) = agent::in_use(call)? {
        return agent::report(call, &conf);
    }
    let mut session = connection::session(call)?;
    let mut flags = connection_flags(call);
    let conf = match (&call.args()[..], call.given.get_one::<String>("dir")) {
        ([], None) => {
            if !is_given(call.given, "endpoints") && !is_given(call.given, "discovery-srv") {
                flags += &local::leave_default_endpoint(&mut session);
            }
            None
        }
        ([], Some(dir)) => Some(Path::new(dir).join("etcd.conf")),
        ([file], None) if !flags.contains(" --endpoints=") => {
            flags += &local::connect(&mut session, Path::new(file))?;
            Some(PathBuf::from(file))
        }
        _ => {
            return Err(CommandError::bad_args(
                "expected only one of FILE, --dir and --endpoints",
            ));
        }
    };

    if matches!(session.format(), Format::Fields | Format::Protobuf) {
        return Err("--write-out must be simple, table or json"
            .to_owned()
            .into());
    }
    let timeout = match call.line.values("command-timeout")[..] {
        [] => TIMEOUT,
        _ => call.given.duration("command-timeout"),
    };
    let is_screen = std::io::stdout().is_terminal()
        && std::env::var_os("TERM").is_none_or(|term| term != "dumb");
    let has_color = is_screen && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
    let is_watching = call.given.is_on("watch");

    let prober = Prober::new(session.options.clone())?;
    loop {
        let begun = std::time::Instant::now();
        let probes = local::probe(&prober, conf.as_deref(), timeout)?;
        let now = UNIX_EPOCH.elapsed().unwrap_or_default();
        let mut diagnosis = health::diagnose(&probes, now.as_secs() as i64);

        // If two histories conflict, equal IDs do not prove that a member belongs to this cluster.
        let findings = &diagnosis.state.assessment.findings;
        let detour =
            detour(&probes, &flags).filter(|_| !findings.iter().any(Finding::is_split_brain));
        let flags = detour.as_ref().unwrap_or(&flags);
        for finding in &mut diagnosis.state.assessment.findings {
            for command in &mut finding.commands {
                *command = connected(command, finding.remedy.tool(), call, flags);
            }
        }

        let hosts = diagnosis.cluster.and_then(|id| prober.take_hosts(id));
        let mut text = render::text(&diagnosis, hosts.as_ref(), has_color);
        if text.contains("docs/") && Path::new(MANUAL).is_dir() {
            text += &format!("\nThe manual is in {MANUAL}.\n");
        }
        if begun.elapsed() >= timeout && diagnosis.state.assessment.health == Health::Unavailable {
            text += "\nSome checks timed out. Before you act, repeat them with a longer \
                     --command-timeout.\n";
        }

        match session.format() {
            Format::Json => {
                let mut report = serde_json::json!(diagnosis);
                if let Some(hosts) = hosts {
                    report["hosts"] = serde_json::json!(hosts);
                }
                say!("{report}");
            }
            _ if is_watching => {
                let clear = if is_screen { CLEAR_SCREEN } else { "" };
                say!("{clear}{}\n{text}", go::rfc3339::seconds(now));
            }
            _ => show!("{text}"),
        }

        if !is_watching {
            return Ok(diagnosis.state.assessment.health);
        }
        std::thread::sleep(WATCH_INTERVAL);
    }
}

/// Returns `flags` with the endpoint of a member that serves, if none of the given endpoints does.
/// For example, a member that has moved cannot receive a snapshot before its `member update`.
fn detour(probes: &[Probe], flags: &str) -> Option<String> {
    let serving = || {
        probes
            .iter()
            .filter(|probe| probe.read == Some(Read::Served))
    };
    if serving().any(|probe| probe.advertiser.is_none()) {
        return None;
    }

    // `etcdctl` rejects `--endpoints` together with either of these variables.
    let variables = ["ETCDCTL_ENDPOINTS", "ETCDCTL_DISCOVERY_SRV"];
    if flags.contains(" --discovery-srv=")
        || variables
            .iter()
            .any(|name| std::env::var_os(name).is_some())
    {
        return None;
    }

    // Another cluster may run at a member's address.
    let other = serving().find(|probe| probe.member() == probe.advertiser)?;
    let kept: Vec<_> = flags
        .split(' ')
        .filter(|word| !word.starts_with("--endpoints="))
        .collect();
    Some(format!(
        "{} --endpoints={}",
        kept.join(" "),
        shell_quote(&other.endpoint)
    ))
}

/// Completes a suggested command, so that it reaches the same cluster.
fn connected(command: &str, tool: Tool, call: &Invocation<'_>, flags: &str) -> String {
    let dir = call.given.get_one::<String>("dir");
    match (tool, dir.map(|dir| shell_quote(dir))) {
        (Tool::Etcdctl, Some(dir)) => {
            format!("QUORATE_ETCDCTL_CONF={dir}/etcdctl.conf quorate {command}")
        }
        (Tool::Etcdctl, None) => format!("quorate {command}{flags}"),
        (Tool::Cert, Some(dir)) => format!("{command} --dir {dir}"),
        (Tool::Cert, None) => format!("{command}{flags}"),
        (Tool::Other, _) => command.to_owned(),
    }
}

/// The connection flags that the user typed, without secrets. Variables and defaults files apply
/// to a suggested command anyway.
fn connection_flags(call: &Invocation<'_>) -> String {
    let mut flags = String::new();
    for name in [
        "endpoints",
        "discovery-srv",
        "discovery-srv-name",
        "insecure-discovery",
        "cacert",
        "cert",
        "key",
        "insecure-transport",
        "insecure-skip-tls-verify",
        "user",
    ] {
        let is_typed = call.words.iter().any(|word| {
            let word = word.to_string_lossy();
            word.split('=').next() == Some(&format!("--{name}"))
                || name == "discovery-srv" && word.starts_with("-d")
        });
        for value in call.line.values(name).into_iter().filter(|_| is_typed) {
            let value = value.to_string_lossy();
            let value = match value.split_once(':') {
                Some((user, _password)) if name == "user" => user,
                _ => &value,
            };
            flags += &format!(" --{name}={}", shell_quote(value));
        }
    }
    flags
}
