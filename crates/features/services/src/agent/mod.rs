//! `quorate agent`: DNS and the catalog from a copy that outlives the process, and the registration of
//! the services in a folder of files and of local programs.
//!
//! ```text
//! folder --> document --> definition, consul --> version --> files --> follow --> checks
//!                                                   |          ^
//!                                                 saved   host, local
//! ```
//!
//! Start with [`Agent::start`]. [`Validation`] reads the same files without an agent.

mod consul;
mod definition;
mod disk;
mod document;
mod files;
mod folder;
mod follow;
mod hcl;
mod host;
mod json;
mod lease_file;
mod local;
mod saved;
mod service;
mod standalone;
mod validate;
mod version;
mod withdrawal_file;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use hosts::Activity;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::cache::CacheFile;
use crate::counters::Counters;
use crate::environment::Environment;
use crate::follow::Source;
use crate::problems::{Kind, Problems, Reporter};
use crate::register::{AgentLink, Instances, Publisher};
use crate::selection::{self, TemplateSocket};
use crate::server::{AgentParts, Ports, Server};
use crate::settings::Settings;
use client::Client as _;
use follow::ServicesDir;
pub use host::HostAddress;
use host::Locator;
use lease_file::LeaseFile;
pub use local::Access;
use local::{Context, Local};
pub use validate::{Validation, Verdict, outer_keys};
use withdrawal_file::WithdrawalFile;

/// Time for the cluster to take the last word of an agent that stops, and of a host that leaves.
const STOP_MAX: Duration = Duration::from_secs(2);
const LEAVE_MAX: Duration = Duration::from_secs(3);
/// The interval at which the host's address is determined for its record.
const LOCATE_EVERY: Duration = Duration::from_secs(2);

/// The settings of an agent.
pub struct Options {
    pub cluster: client::Options,
    pub settings: Settings,
    /// The folder of the copy.
    pub data_dir: PathBuf,
    /// The folder with the files of services.
    pub services_dir: Option<PathBuf>,
    /// The address of the services that name none.
    pub address: HostAddress,
    pub access: Access,
    pub problems: Problems,
    /// `None`: the agent writes no record, and its instances name no host.
    pub host: Option<hosts::HostId>,
    /// False: it only serves lookups, and writes nothing to the cluster.
    pub registers: bool,
    /// See [`Environment::lockout`].
    pub lockout: watch::Receiver<Option<String>>,
}

/// An agent that has started. When it is dropped, its instances stay until their leases end, so that a
/// restart takes none away.
pub struct Agent {
    registry: Registry,
    instances: watch::Sender<Instances>,
    counters: Arc<Counters>,
    problems: Problems,
    services_dir: Option<ServicesDir>,
    local: Option<Local>,
    socket: Option<transport::listen::Listener>,
    locator: Locator,
    link: AgentLink,
    lease_file: Option<LeaseFile>,
    withdrawal_file: Option<WithdrawalFile>,
    departure: Reporter,
}

/// The owner of the one connection to the cluster. The files and checks stay on the caller's thread, so
/// that they cannot delay DNS.
enum Registry {
    Server(Server),
    /// Without a listener, the agent follows only its own keys.
    Alone(Box<Source>, Option<TemplateSocket>),
}

/// Whether an agent with this data directory has ever read the services of a cluster.
pub fn has_served(data_dir: &Path) -> bool {
    data_dir.join(crate::cache::NAME).exists()
}

impl Agent {
    /// Answers DNS from the last copy. It does not wait for the cluster.
    ///
    /// # Errors
    /// A port, a folder or a certificate can't be used.
    pub async fn start(options: Options) -> Result<Agent, String> {
        let Options {
            cluster,
            mut settings,
            access,
            data_dir,
            services_dir,
            address,
            problems,
            host,
            registers,
            lockout,
        } = options;
        let locator = Locator::new(address, &cluster);
        let services_dir = services_dir.filter(|_| registers).map(|path| {
            let prefixes = settings.prefixes.clone();
            ServicesDir::open(&path, &data_dir, prefixes)
                .map_err(|why| format!("--services-dir {}: {why}", path.display()))
        });
        let has_api = access.admits_any() && registers;
        let without_files =
            || has_api.then(|| ServicesDir::without_files(settings.prefixes.clone()));
        let services_dir = services_dir.transpose()?.or_else(without_files);
        settings.has_consul |= access.has_consul;
        let identity = selection::identity(&cluster, &settings.prefixes);
        // Without this socket, templates follow the cluster themselves.
        let templates = || TemplateSocket::bind(&data_dir, identity).ok();
        let source = Source::lasting(cluster)?;
        let instances = watch::Sender::<Instances>::default();
        if services_dir.is_none() {
            instances.send_modify(|all| all.expect([].iter()));
        }
        let has_data_dir = settings.listens() || services_dir.is_some();
        let lease_file = has_data_dir.then(|| LeaseFile::open(&data_dir, host.as_ref()));
        let lease_file = lease_file.flatten().filter(|_| registers);
        let (run, leases) = match &lease_file {
            Some(file) => (file.run.clone(), file.found.clone()),
            None => (format!("{:016x}", fastrand::u64(..)), Default::default()),
        };
        let link = AgentLink::new(host.filter(|_| registers), run, leases);
        let withdrawal_file = (has_data_dir && registers).then(|| WithdrawalFile::open(&data_dir));
        if let Some(file) = &withdrawal_file {
            link.withdrawals.send_replace(file.found.clone());
        }
        let counters = Arc::<Counters>::default();
        let (mut local, mut socket) = (None, None);
        let registry = if settings.listens() || has_api {
            let ports = Ports::bind(&settings)
                .await
                .map_err(|(option, why)| why.explain_with_option(option))?;
            let cache = CacheFile::open(&data_dir, source.user().unwrap_or_default());
            let cache = cache.map_err(|why| format!("--data-dir {}: {why}", data_dir.display()))?;
            let mut api = None;
            if has_api {
                socket = access.bind().await?;
                (local, api) = Some(Local::open(access, &data_dir, &problems)).unzip();
            }
            let parts = AgentParts {
                cache,
                local: api,
                templates: templates(),
                instances: instances.subscribe(),
                counters: counters.clone(),
                link: link.clone(),
            };
            let server = Server::with(
                settings,
                ports,
                source,
                Environment {
                    problems: problems.clone(),
                    lockout: Box::new(move || lockout.borrow().clone()),
                    ..Environment::standalone()
                },
                Some(parts),
            );
            Registry::Server(server?)
        } else {
            Registry::Alone(Box::new(source), templates())
        };
        Ok(Agent {
            registry,
            instances,
            counters,
            departure: problems.reporter(Kind::Registration, ""),
            problems,
            services_dir,
            local,
            socket,
            locator,
            link,
            lease_file,
            withdrawal_file,
        })
    }

    /// Serves the catalog, and keeps the services of the folder registered, until `stop`. It then
    /// withdraws the instances that fail a last check, and leaves the others to their leases.
    ///
    /// # Errors
    /// The server's thread has ended.
    pub async fn run(&self, stop: impl Future<Output = ()>) -> Result<(), String> {
        machine::service_manager::tell_ready();
        let serve = async {
            match &self.registry {
                Registry::Server(server) => tokio::select! {
                    ended = server.accept() => ended,
                    ended = server.accept_at(self.socket.as_ref()) => ended,
                },
                Registry::Alone(source, templates) => {
                    let instances = self.instances.subscribe();
                    let publisher =
                        Publisher::new(source, &self.counters, &self.problems, instances);
                    let publisher = publisher.for_agent(&self.link);
                    let feed = async { templates.as_ref()?.serve(None, &self.problems).await };
                    tokio::select! {
                        never = publisher.run_alone() => never,
                        Some(never) = feed => never,
                    }
                }
            }
        };
        let check_until_stopped = async {
            let check = async {
                let folder = self.services_dir.as_ref()?;
                let local = self.local.as_ref().map(|local| Context {
                    local,
                    folder,
                    locator: &self.locator,
                    instances: &self.instances,
                    progress: &self.link.progress,
                });
                local.inspect(|local| local.restore());
                let files = folder.follow(
                    &self.locator,
                    &self.instances,
                    &self.counters,
                    &self.problems,
                );
                tokio::select! {
                    biased;
                    never = files => never,
                    Some(never) = async { local?.run(&self.problems).await } => never,
                }
            };
            tokio::select! {
                () = stop => {}
                Some(never) = check => never,
            }
            self.stop().await;
        };
        tokio::select! {
            biased;
            never = self.locator.follow_members() => never,
            never = self.follow_address() => never,
            Some(never) = async { self.lease_file.as_ref()?.keep(&self.link.leases).await } => never,
            Some(never) = async { self.withdrawal_file.as_ref()?.keep(&self.link.withdrawals, &self.problems).await } => never,
            Err(why) = serve => Err(why),
            () = check_until_stopped => Ok(()),
        }
    }

    async fn follow_address(&self) -> ! {
        loop {
            let address = self.locator.locate().address.unwrap_or_default();
            if self.instances.borrow().address != address {
                self.instances.send_modify(|all| all.address = address);
            }
            sleep(LOCATE_EVERY).await;
        }
    }

    async fn stop(&self) {
        let is_running = |all: &Instances| all.activity == Activity::Running && all.is_complete();
        if !is_running(&self.instances.borrow()) {
            return;
        }
        if let Some(folder) = &self.services_dir {
            folder.check_last(&self.instances, &self.counters).await;
        }
        self.link
            .announce(&self.instances, Activity::Stopped, STOP_MAX)
            .await;
    }

    /// Withdraws all instances until the agent is restarted. Lookups continue, and so must
    /// [`Agent::run`]. The instances of `service register` follow the record.
    ///
    /// # Errors
    /// The cluster has not confirmed it in time. The agent keeps trying.
    pub async fn leave(&self) -> Result<(), String> {
        self.departure.report(
            "this host has left, so none of its instances is registered",
            "`quorate host leave` has run",
            "restart the agent, unless the host is shutting down",
        );
        if self
            .link
            .announce(&self.instances, Activity::Left, LEAVE_MAX)
            .await
        {
            return Ok(());
        }
        Err(format!(
            "the cluster has not confirmed the withdrawal within {} seconds",
            LEAVE_MAX.as_secs()
        ))
    }
}
