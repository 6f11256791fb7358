//! The agent of this machine: its options, its enrollment and its condition.

pub(crate) mod enrollment;
pub(crate) mod evidence;
pub(crate) mod host;
pub(crate) mod report;

use std::ffi::OsString;
use std::path::Path;

use clap::ArgMatches;
use cli::command_line::{CommandLine, Syntax};
use cli::flags::Given as _;
use ctl::agent_conf;
use services::Settings;
use services::agent::{Access, HostAddress};

use super::installation::has_begun;
use enrollment::{Enrollment, SERVICE_DIR};

/// The socket in the data directory at which an agent without a catalog lists its problems.
pub(crate) const STATUS_SOCKET: &str = "status.sock";
/// The socket in the data directory at which an agent takes [`LEAVE_REQUEST`].
pub(crate) const LEAVE_SOCKET: &str = "leave.sock";
pub(crate) const LEAVE_REQUEST: &[u8] = b"leave\n";
/// The drop-in of `join --resolved`.
pub(crate) const RESOLVED_CONF: &str = "/etc/systemd/resolved.conf.d/quorate.conf";
pub(crate) const RESOLVED_UNIT: &str = "systemd-resolved.service";
pub(crate) const UNIT: &str = "quorate-agent.service";
/// The default of `--advertise-address`.
pub(crate) const ADDRESS_VARIABLE: &str = "QUORATE_ADVERTISE_ADDRESS";

/// The default addresses.
pub(crate) const DNS: &str = "127.0.0.1:8600";
pub(crate) const CATALOG: &str = "127.0.0.1:8500";
pub(crate) const GATEWAY: &str = "127.0.0.1:23790";

/// The settings that the flags of `quorate agent` give.
pub(crate) fn settings(given: &ArgMatches) -> Result<Settings, String> {
    let text = |name| given.text(name).to_owned();
    let list = |name| given.list(name).into_iter().map(str::to_owned).collect();
    let settings = Settings::new(&services::Given {
        listen_dns: list("listen-dns"),
        listen_catalog: text("listen-catalog"),
        dns_domain: text("dns-domain"),
        dns_ttl: given.duration("dns-ttl"),
        dns_recursor: crate::shared_flags::is_given(given, "dns-recursor")
            .then(|| list("dns-recursor")),
        dns_skydns_zone: list("dns-skydns-zone"),
        enable_consul_catalog: given.is_on("enable-consul-catalog"),
        datacenter: text("services-datacenter"),
        prefix: given.list("services-prefix").join(","),
    });
    settings.map_err(|why| why.to_string())
}

/// The programs that the flags of `quorate agent` let register.
pub(crate) fn access(given: &ArgMatches) -> Result<Access, String> {
    let has_consul = given.is_on("enable-consul-api");
    if has_consul && given.text("listen-catalog").trim().is_empty() {
        return Err(format!(
            "--enable-consul-api: it needs --listen-catalog, such as {CATALOG}"
        ));
    }
    let (users, networks) = (given.list("allow-users"), given.list("allow-networks"));
    Access::new(&users, given.text("listen-socket"), has_consul, &networks)
}

/// Checks the flags of `quorate agent` without starting anything.
pub(crate) fn check_options(words: &[&str]) -> Result<ArgMatches, String> {
    let row = crate::agent::ROW;
    let table = row.command().args(row.connection_flags());
    let words = Vec::from_iter(words.iter().map(OsString::from));
    let given = CommandLine::read(table, Syntax::Cobra, &words).matches()?;
    settings(&given)?;
    access(&given)?;
    let gateway = given.text("listen-gateway");
    let has_port = |(_, port): (&str, &str)| port.parse::<u16>().is_ok();
    if !gateway.is_empty() && !gateway.rsplit_once(':').is_some_and(has_port) {
        return Err(format!(
            "--listen-gateway: invalid listen address {gateway:?}: expected host:port"
        ));
    }
    let address = HostAddress::new(given.text("advertise-address")).check();
    address.map_err(|why| format!("--advertise-address: {why}"))?;
    Ok(given)
}

/// Whether `--dir`, or else this machine, has an agent and no member.
pub(crate) fn is_application_host(given: &ArgMatches) -> bool {
    let dir = given.get_one::<String>("dir").map(Path::new);
    Enrollment::exists(dir.unwrap_or(SERVICE_DIR.as_ref())) && !has_begun(dir)
}

/// Keeps `init` from creating a stray cluster, which this host's commands would then use.
pub(crate) fn refuse_application_host(given: &ArgMatches) -> Result<(), String> {
    if !is_application_host(given) {
        return Ok(());
    }
    Err(match given.get_one::<String>("dir") {
        Some(dir) => format!("{dir} belongs to an agent; choose another --dir"),
        None => format!(
            "this is an application host of an existing cluster; see `quorate status`. To create \
             a separate cluster here anyway, first run `systemctl disable --now quorate-agent`, and \
             delete {} and the files in {SERVICE_DIR}",
            agent_conf::OF_SERVICE
        ),
    })
}

/// The data directory of this host's agent, unless `flag` names another one than its default.
pub(crate) fn data_dir(given: &ArgMatches, flag: &str) -> std::path::PathBuf {
    let conf = agent_conf::AgentConf::locate().filter(|path| path != agent_conf::OF_SERVICE);
    match conf.filter(|_| !crate::shared_flags::is_given(given, flag)) {
        Some(conf) => conf.with_file_name(""),
        None => given.text(flag).into(),
    }
}
