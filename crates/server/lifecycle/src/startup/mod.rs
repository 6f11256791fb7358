//! Executes [`cluster::startup`], which decides whether and how a member may start.
//!
//! `opening` runs its first half, before any thread starts, and `guard` the second. With automatic
//! membership, `auto` chooses the identity.

mod auto;
mod effects;
mod guard;
mod opening;

use std::sync::Arc;
use std::time::Duration;

use client::{Vantage, dialable};
use cluster::Survey;
use cluster::startup::{Options, Search, Waits};
use config::Config;
use limits::memory::Memory;
use member::notices::Notices;
use member::peer::client::PeerClient;
use member::peer::client::survey::Query;
use member::peer::{Ports, Waiting};
use replica::boot::Booted;
use state::membership::Member;
use storage::datadir::Layout;
use storage::disk::Disk;
use storage::fault::Fault;
use tokio::runtime::Runtime;
use tokio::sync::watch;
use transport::listen::Listener;
use transport::url::Url;

use crate::bootstrap::Bootstrapped;
use crate::{Control, data_dir, installation, settings};
pub(super) use auto::{Auto, secret_keys};
pub(super) use effects::{fence, markers};
pub(super) use guard::Guard;

/// Everything needed to open or create a member's data.
pub(super) struct Starter<'a> {
    pub config: &'a Config,
    pub disk: Arc<dyn Disk>,
    pub peer_client: &'a PeerClient,
    pub memory: &'a Memory,
    pub notices: &'a Notices,
    pub ports: &'a Ports,
    pub metrics_listeners: Vec<&'a Listener>,
    pub client_listeners: Vec<&'a Listener>,
    pub has_root_password: bool,
    pub runtime: &'a Runtime,
    pub control: &'a Control,
    pub auto: Option<Auto<'a>>,
}

/// A member whose data is open.
pub(super) struct Opened {
    pub beginning: Bootstrapped,
    pub booted: Booted,
    /// The corruption that was repaired.
    pub repaired: Vec<Fault>,
    pub guard: Guard,
    /// Whether `auto` has created this member as a learner or as the first voter.
    pub is_forming: bool,
}

impl Starter<'_> {
    fn layout(&self) -> Layout {
        data_dir::layout(self.config)
    }

    fn options(&self) -> Options {
        let config = self.config;
        let own_urls = &config.urls.advertise_peer;
        let is_public = |url: &Url| url.is_tls() || !(url.is_loopback() || url.is_socket());
        let others = config
            .bootstrap
            .initial_cluster
            .iter()
            .filter(|(name, _)| config.names_cluster() && **name != config.name);
        let configured = others
            .flat_map(|(_, urls)| urls)
            .filter(|url| !own_urls.contains(url));

        Options {
            data_dir: config.data_dir.display().to_string(),
            own_urls: installation::peer_urls(config),
            configured_urls: configured.map(Url::to_string).collect(),
            joins: config.bootstrap.existing,
            is_automatic: self.auto.as_ref().is_some_and(|auto| auto.applies(self)),
            forces: config.force_new_cluster,
            is_first_start: self.control.is_first_start(),
            expects_peers: own_urls.iter().any(is_public),
            token_hash: settings::token_hash(config),
            repository: settings::repository(config),
            waits: Waits {
                election: config.waits.election,
                new_force: config.waits.new_force,
                leftover_force: config.waits.leftover_force,
                silence: config.waits.silence,
                election_timeout: Duration::from_millis(
                    config.raft.heartbeat_ms * config.raft.election_ticks() as u64,
                ),
            },
            endpoints,
        }
    }

    fn waiting(&self) -> Waiting {
        let installation = installation::of(self.config, Some(std::process::id()));
        Waiting::new(self.control.state.clone(), installation)
    }

    /// The body of a thread that serves probes and `quorate status` until `working` has no
    /// receiver.
    fn probe_server<'s>(
        &'s self,
        waiting: &'s Waiting,
        working: &'s watch::Sender<()>,
        has_auth: bool,
    ) -> impl FnOnce() + Send + 's {
        let runtime = self.runtime;
        let metrics: &'s [&'s Listener] = &self.metrics_listeners;
        let clients: &'s [&'s Listener] = &self.client_listeners;
        let needs_password = has_auth || self.has_root_password;
        move || {
            runtime.block_on(until_closed(working, async {
                tokio::join!(
                    waiting.serve_probes(metrics),
                    waiting.serve_status(clients, needs_password)
                );
            }));
        }
    }
}

async fn until_closed(working: &watch::Sender<()>, serve: impl Future<Output = ()>) {
    tokio::select! {
        () = working.closed() => {}
        () = serve => {}
    }
}

fn endpoints(member: &Member) -> Vec<String> {
    dialable(&member.client_urls, member.peer_urls(), Vantage::Peer)
}

async fn survey(client: &PeerClient, member_id: u64, search: Search, is_waiting: bool) -> Survey {
    let query = Query {
        timeout: search.timeout,
        follows_lists: search.follows_lists,
        member_id,
        // The restored cluster beside which a member waits may not know its address.
        names_sender: is_waiting,
    };
    client.survey(search.urls, query).await
}
