//! `quorate agent`: DNS, the service catalog, health checks and the TCP gateway.

pub(crate) mod enrollment;
mod renewal;
pub(crate) mod report;

use std::ffi::OsString;
use std::path::PathBuf;

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches};
use cli::CommandError;
use cli::command_line::{CommandLine, Syntax};
use cli::flags::{Given as _, duration, list, switch, text};
use ctl::Signals;
use ctl::session::Session;
use proxy::gateway::Gateway;
use services::Settings;
use services::agent::{Agent, Options};
use tokio::signal::unix::{SignalKind, signal};

use crate::table::{Action, Connection, Invocation, Row};
use crate::{runtime, service};
use enrollment::Enrollment;

/// The default addresses.
pub(crate) const DNS: &str = "127.0.0.1:8600";
pub(crate) const CATALOG: &str = "127.0.0.1:8500";
pub(crate) const GATEWAY: &str = "127.0.0.1:23790";

pub(crate) const ROW: Row = Row {
    name: "agent",
    summary: "Serve DNS and run health checks on each host",
    description: "\
Serves DNS, the service catalog and the TCP gateway, and registers and checks the services of
this host. It responds from a local copy of the services, even after a restart during a cluster
outage. An empty address, as in `--listen-gateway=`, disables a listener. For a cluster from
`quorate init`, `quorate join` sets the agent up.

Each file in `--services-dir` is either a Consul JSON service definition, or YAML with the flags
of `quorate service register` as keys:

  name: web
  address: 10.0.0.7:8080
  check: http://10.0.0.7:8080/health",
    flags,
    connection: Connection::Used(&[]),
    examples: &[(
        "Serve DNS and register this host's services",
        "quorate agent --endpoints 10.0.0.1:2379,10.0.0.2:2379 --services-dir services.d",
    )],
    exit_statuses: &[
        (0, "Stopped by SIGINT or SIGTERM"),
        (1, "The agent failed, or a flag is invalid"),
        (2, "No endpoints"),
        (128, "Invalid or conflicting arguments"),
    ],
    action: Action::Run(run),
    ..Row::DEFAULT
};

fn flags() -> Vec<Arg> {
    vec![
        text("data-dir", "directory for the local copy of the services")
            .default_value("agent.quorate"),
        text(
            "services-dir",
            "directory of service definitions to register and check",
        ),
        text(
            "advertise-address",
            "address for Consul service definitions without one (default: that of the default \
             route)",
        ),
        list("listen-dns", "addresses for DNS over UDP and TCP").default_value(DNS),
        text("listen-catalog", "address for the HTTP catalog")
            .default_value(CATALOG)
            .value_name("ADDR"),
        text(
            "listen-gateway",
            "address for the TCP gateway to the cluster",
        )
        .default_value(GATEWAY)
        .value_name("ADDR"),
        text("dns-domain", "DNS domain of the services").default_value("quorate"),
        duration("dns-ttl", "maximum TTL of DNS records").default_value("5s"),
        list(
            "dns-recursor",
            "resolvers, as IP[:PORT], for host names in other zones",
        ),
        list(
            "dns-skydns-zone",
            "zones whose records are stored under /skydns, as for CoreDNS",
        ),
        switch(
            "enable-consul-catalog",
            "also serve the read-only routes of Consul's catalog API",
        ),
        text(
            "services-datacenter",
            "datacenter in Consul names and responses",
        )
        .default_value("dc1")
        .value_name("NAME"),
        service::prefix_flag(),
    ]
}

fn run(call: &Invocation<'_>) -> Result<(), CommandError> {
    (call.allocator.use_small_pages)();
    runtime::with_log(serve(call.given))
}

/// Checks flags without starting anything.
pub(crate) fn check_options(words: &[&str]) -> Result<(), String> {
    let table = ROW.command().args(ROW.connection_flags());
    let words = Vec::from_iter(words.iter().map(OsString::from));
    let given = CommandLine::read(table, Syntax::Cobra, &words).matches()?;
    settings(&given).map(drop)
}

fn settings(given: &ArgMatches) -> Result<Settings, String> {
    let text = |name| given.text(name).to_owned();
    let list = |name| given.list(name).into_iter().map(str::to_owned).collect();
    let settings = Settings::new(&services::Given {
        listen_dns: list("listen-dns"),
        listen_catalog: text("listen-catalog"),
        dns_domain: text("dns-domain"),
        dns_ttl: given.duration("dns-ttl"),
        dns_recursor: list("dns-recursor"),
        dns_skydns_zone: list("dns-skydns-zone"),
        enable_consul_catalog: given.is_on("enable-consul-catalog"),
        datacenter: text("services-datacenter"),
        prefix: given.list("services-prefix").join(","),
    });
    settings.map_err(|why| why.to_string())
}

async fn serve(given: &ArgMatches) -> Result<(), CommandError> {
    let text = |name| given.text(name).to_owned();
    let settings = settings(given).map_err(CommandError::bad_args)?;
    let cluster = Session::new(given)?.options;
    let is_for_root = |why: std::io::Error| why.kind() == std::io::ErrorKind::PermissionDenied;
    if given.value_source("endpoints") == Some(ValueSource::DefaultValue)
        && std::fs::File::open(ctl::agent_conf::DEFAULTS).is_err_and(is_for_root)
    {
        tracing::warn!(
            "the agent has no endpoints or certificate of its own. For a cluster from `quorate \
             init`, run `quorate token create --agent GROUP` on a member, and `quorate join` here"
        );
    }
    // The certificate may still be valid, so the agent starts anyway.
    let enrollment = Enrollment::of(&cluster).unwrap_or_else(|error| {
        tracing::warn!(error, "the certificate will not be renewed");
        None
    });
    let enrollment = enrollment.filter(|own| own.is_in(given.text("data-dir").as_ref()));
    let follows_members = cluster.endpoints_file.is_some();
    let mut signals = Signals::catch()?;
    // People send it after they have changed a file, which the agent notices by itself.
    let _hangups = signal(SignalKind::hangup()).map_err(|why| why.to_string())?;
    let gateway = match given.text("listen-gateway") {
        "" => None,
        address => {
            let servers: Vec<_> = cluster
                .endpoints
                .iter()
                .filter_map(client::Endpoint::host_port)
                .collect();
            let gateway = Gateway::bind(address, &servers).await;
            Some(gateway.map_err(|why| format!("--listen-gateway: {why}"))?)
        }
    };
    let advertised = text("advertise-address");
    let agent = Agent::start(Options {
        cluster,
        settings,
        data_dir: text("data-dir").into(),
        services_dir: Some(text("services-dir"))
            .filter(|path| !path.is_empty())
            .map(PathBuf::from),
        read_documents: config::read_documents,
        own_host: Box::new(move || match advertised.trim() {
            "" => (config::Env::without_variables().default_host)(),
            host => Some(host.to_owned()),
        }),
    });
    let agent = agent.await?;
    let renew = async {
        let gateway = gateway.as_ref().filter(|_| follows_members);
        Some(renewal::run(enrollment.as_ref()?, gateway).await)
    };
    tokio::select! {
        Some(never) = renew => match never {},
        () = signals.next() => Ok(()),
        Err(why) = agent.run() => Err(why.into()),
        Some(never) = async { Some(gateway.as_ref()?.serve().await) } => match never {},
    }
}
