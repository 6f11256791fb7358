//! `quorate console`: serves the web console on this machine.

use std::path::{Path, PathBuf};
use std::time::Duration;

use cli::flags::{self, Given as _};
use cli::{CommandError, say};
use client::{Endpoint, Vantage, dialable};
use config::{Config, Env};
use lifecycle::registration::known_urls;
use member::peer::client::survey::Query;

use crate::local::address::local_url;
use crate::local::connection;
use crate::local::installation::{SERVICE_CONF, read_config};
use crate::local::peers::Peers;
use crate::table::{Action, Connection, Invocation, Row};

/// A member that hangs delays the start by this time.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) const ROW: Row = Row {
    name: "console",
    summary: "Open a cluster in the web console",
    description: "\
Serves the web console for a Quorate or etcd cluster on 127.0.0.1 and prints a single-use link.
This process holds the client certificate and the password, so the browser needs neither. It runs
until it is interrupted.",
    flags: || {
        vec![
            connection::dir_flag(),
            flags::number("port", "port on 127.0.0.1 (default: any free port)"),
        ]
    },
    connection: Connection::Used(&[]),
    examples: &[
        ("Open the local cluster", "quorate console"),
        (
            "Open a cluster that requires TLS and a password",
            "quorate console --endpoints https://10.0.0.1:2379 --cacert ca.pem --user root",
        ),
    ],
    exit_statuses: &[
        (1, "The console cannot start, or a flag is invalid"),
        (2, "No endpoints"),
        (128, "Invalid or conflicting arguments"),
    ],
    action: Action::Run(run),
    ..Row::DEFAULT
};

fn run(call: &Invocation<'_>) -> Result<(), CommandError> {
    let given = call.given;
    let port = u16::try_from(given.number("port"));
    let port = port.map_err(|_| "--port must be a number from 0 to 65535".to_owned())?;
    let announce = |link: &str| say!("Open this link, which works once: {link}");

    // Typed endpoints may be tunnels or proxies, so they are the only ones in use.
    let mut options = connection::session(call)?.options;
    let dir = given.get_one::<String>("dir");
    let follows_members = dir.is_some() || call.line.typed_values("endpoints").is_empty();
    if follows_members && let Some(config) = own_member(dir, &options.endpoints) {
        for other in voters(&config).unwrap_or_default() {
            if !options.endpoints.contains(&other) {
                options.endpoints.push(other);
            }
        }
    }

    let Err(why) = console::standalone::run(options, follows_members, port, announce);
    Err(why.into())
}

/// The configuration of this machine's managed member, if that is the only endpoint.
fn own_member(dir: Option<&String>, endpoints: &[Endpoint]) -> Option<Config> {
    let conf = dir.map_or(PathBuf::from(SERVICE_CONF), |dir| {
        Path::new(dir).join("etcd.conf")
    });
    let config = read_config(&conf, &Env::without_variables()).ok()?;
    let is_endpoint = endpoints == [Endpoint::in_list(&local_url(&config))];
    (config.managed_dir.is_some() && is_endpoint).then_some(config)
}

/// Asks the member's peers, so that the console also starts while that member is down. The
/// cluster's own CA rules out that another cluster responds.
fn voters(config: &Config) -> Result<Vec<Endpoint>, String> {
    let survey = Peers::new(config)?.survey(known_urls(config), Query::within(SURVEY_TIMEOUT))?;
    let members = survey.clusters().flat_map(|(_, cluster)| &cluster.members);
    let urls = members
        .filter(|member| !member.is_learner)
        .flat_map(|voter| dialable(&voter.client_urls, voter.peer_urls(), Vantage::Peer));
    Ok(urls.map(|url| Endpoint::in_list(&url)).collect())
}
