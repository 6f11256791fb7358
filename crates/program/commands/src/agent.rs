//! `quorate agent`: DNS, the service catalog, health checks and the TCP gateway.

mod gateway;
mod leave_socket;
mod renewal;
mod status_socket;
mod tls_files;

use std::path::PathBuf;

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches};
use cli::CommandError;
use cli::flags::{Given as _, duration, list, switch, text};
use ctl::Signals;
use ctl::session::Session;
use proxy::gateway::Gateway;
use services::agent::{Agent, HostAddress, Options};
use services::problems::Problems;
use tokio::signal::unix::{SignalKind, signal};

use crate::local::agent::host::host_id;
use crate::local::agent::{ADDRESS_VARIABLE, CATALOG, DNS, GATEWAY, access, settings};
use crate::table::{Action, Connection, Invocation, Row};
use crate::{runtime, shared_flags};
use renewal::Renewal;

pub(crate) const ROW: Row = Row {
    name: "agent",
    summary: "Serve DNS and run health checks on each host",
    description: "\
Serves DNS, the service catalog and the TCP gateway, and registers and checks the services of
this host. It responds from a local copy of the services, even after a restart during a cluster
outage. An empty address, as in `--listen-gateway=`, disables a listener. For a cluster from
`quorate init`, `quorate join` sets the agent up.

Each file in `--services-dir` is either a Consul service definition, or YAML with the flags of
`quorate service register` as keys:

  name: web
  port: 8080
  check: /health

`quorate check-config` validates these files.",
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
        text(
            "data-dir",
            "directory for the local copy of the services and service files",
        )
        .default_value("agent.quorate"),
        text(
            "services-dir",
            "directory of service definitions to register and check",
        ),
        text(
            "advertise-address",
            "address of services without one; auto: the one that reaches the cluster (default: \
             $QUORATE_ADVERTISE_ADDRESS, or that of the default route)",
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
            "resolvers, as IP[:PORT], for host names in other zones (default: those of the system)",
        ),
        list(
            "dns-skydns-zone",
            "zones whose records are stored under /skydns, as for CoreDNS",
        ),
        switch(
            "enable-consul-catalog",
            "also serve the read-only routes of Consul's catalog API",
        ),
        switch(
            "enable-consul-api",
            "also let local programs register with Consul's API, at the catalog's port",
        ),
        list(
            "allow-networks",
            "further networks, such as that of containers, that may register at that port",
        ),
        list(
            "allow-users",
            "users who may list and register services at the socket, or * for all",
        ),
        text(
            "listen-socket",
            "Unix socket for the users of --allow-users",
        )
        .default_value(services::register::AgentSocket::DEFAULT)
        .value_name("PATH"),
        text(
            "services-datacenter",
            "datacenter in Consul names and responses",
        )
        .default_value("dc1")
        .value_name("NAME"),
        shared_flags::services_prefix_flag(),
    ]
}

fn run(call: &Invocation<'_>) -> Result<(), CommandError> {
    (call.allocator.use_small_pages)();
    runtime::with_log(serve(call.given))
}

async fn serve(given: &ArgMatches) -> Result<(), CommandError> {
    let text = |name| given.text(name).to_owned();
    let settings = settings(given).map_err(CommandError::bad_args)?;
    let access = access(given).map_err(CommandError::bad_args)?;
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
    let problems = Problems::default();
    let renewal = Renewal::new(&cluster, given.text("data-dir").as_ref(), &problems);
    let follows_members = cluster.endpoints_file.is_some();
    let host = host_id(&cluster);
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
            Some(Gateway::bind("listen-gateway", address, &servers).await?)
        }
    };
    let address = match given.text("advertise-address") {
        "" => std::env::var(ADDRESS_VARIABLE).unwrap_or_default(),
        address => address.to_owned(),
    };
    let agent = Agent::start(Options {
        cluster,
        settings,
        access,
        data_dir: text("data-dir").into(),
        services_dir: Some(text("services-dir"))
            .filter(|path| !path.is_empty())
            .map(PathBuf::from),
        address: HostAddress::new(&address),
        problems: problems.clone(),
        host,
        registers: !renewal.is_copy,
        lockout: renewal.lockout(),
    });
    let agent = agent.await?;
    tokio::select! {
        never = renewal.run(gateway.as_ref().filter(|_| follows_members)) => never,
        ended = agent.run(signals.next()) => Ok(ended?),
        never = leave_socket::serve(given.text("data-dir").as_ref(), &agent) => never,
        Some(never) = async { gateway::serve(gateway.as_ref()?, &problems).await } => never,
        never = status_socket::serve(given.text("data-dir").as_ref(), &problems),
            if given.text("listen-catalog").is_empty() => never,
    }
}
