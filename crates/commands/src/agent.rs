//! The arguments of `quorate agent`, and its life: DNS, the catalog, the checks and the TCP gateway.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{ArgMatches, Command};
use cli::CommandError;
use cli::flags::{self, Given as _};
use ctl::Signals;
use ctl::session::Session;
use proxy::gateway::Gateway;
use services::Settings;
use services::agent::{Agent, Options};
use tokio::signal::unix::{SignalKind, signal};

use super::{own, service};

const HELP: &str = "\
The one process on each host. It answers from its own copy of the services, also after a restart while the
cluster is away. An empty address, as in --listen-gateway='', turns a port off.

Each file in --services-dir has the flags of `quorate service register` as keys:

  name: web
  address: 10.0.0.7:8080
  check: http://10.0.0.7:8080/health

Consul's JSON service definitions are read too.";

/// The command, for completion and the manual page too.
pub(crate) fn command() -> Command {
    use flags::{duration, list, switch, text};
    Command::new("agent")
        .about("Serves DNS, the catalog and the TCP gateway, and checks the services of this host")
        .after_help(HELP)
        .args([
            text("data-dir", "the folder for the last copy of the services")
                .default_value("agent.quorate"),
            text(
                "services-dir",
                "a folder with files of services to register and check",
            ),
text("advertise-address", "address for Consul service definitions without one (default: that of the default route)"),
            list("listen-dns", "addresses for DNS over UDP and TCP")
                .default_value("127.0.0.1:8600"),
            text("listen-catalog", "the address for the catalog over HTTP")
                .default_value("127.0.0.1:8500"),
            text(
                "listen-gateway",
                "the address for the TCP gateway to the cluster",
            )
            .default_value("127.0.0.1:23790"),
            text("dns-domain", "the domain of the services").default_value("quorate"),
            duration("dns-ttl", "the longest TTL of their records").default_value("5s"),
list("dns-recursor", "resolvers, as IP[:PORT], for host names in other zones"),
            list(
                "dns-skydns-zone",
                "zones whose records are below /skydns, as for CoreDNS",
            ),
            switch(
                "enable-consul-catalog",
                "serve the read-only paths of Consul's catalog, too",
            ),
            text(
                "services-datacenter",
                "the datacenter in Consul's names and answers",
            )
            .default_value("dc1"),
            service::prefix_flag(),
        ])
}

pub(crate) fn run(args: &[OsString]) -> Result<(), CommandError> {
    match own::read(command(), args)? {
        Some(given) => own::with_log(serve(&given)),
        None => Ok(()),
    }
}

async fn serve(given: &ArgMatches) -> Result<(), CommandError> {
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
        services_datacenter: text("services-datacenter"),
        services_prefix: given.list("services-prefix").join(","),
    });
    let settings = settings.map_err(|why| CommandError::bad_args(why.to_string()))?;
    let cluster = Session::new(given)?.options;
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
    tokio::select! {
        () = signals.next() => Ok(()),
        Err(why) = agent.run() => Err(why.into()),
        Some(never) = async { Some(gateway?.serve().await) } => match never {},
    }
}
