//! `quorate agent`: DNS and the catalog from a copy that outlives the process, and the registration of
//! the services in a folder of files.
//!
//! ```text
//! folder --> document --> definition, consul --> version --> files --> follow --> checks
//!                                                   |          ^
//!                                                 saved       host
//! ```
//!
//! Start with [`Agent::start`]. [`Validation`] reads the same files without an agent.

mod consul;
mod definition;
mod document;
mod files;
mod folder;
mod follow;
mod host;
mod json;
mod saved;
mod service;
mod validate;
mod version;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use tokio::sync::watch;

use crate::cache::CacheFile;
use crate::counters::Counters;
use crate::environment::Environment;
use crate::follow::Source;
use crate::problems::Problems;
use crate::register::{Instances, Publisher};
use crate::server::{AgentParts, Ports, Server};
use crate::settings::Settings;
use client::Client as _;
use follow::ServicesDir;
pub use host::HostAddress;
use host::Locator;
pub use validate::{Validation, Verdict, outer_keys};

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
    pub problems: Problems,
    /// `None`: the agent writes no record, and its instances name no host.
    pub host: Option<hosts::HostId>,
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
}

/// The owner of the one connection to the cluster. The files and checks stay on the caller's thread, so
/// that they cannot delay DNS.
enum Registry {
    Server(Server),
    /// Without a listener, the agent follows only its own keys.
    Alone(Box<Source>),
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
            settings,
            data_dir,
            services_dir,
            address,
            problems,
            host: _,
            lockout,
        } = options;
        // Release 0.5.0 leaves no trace of an agent without listeners.
        let may_have_run = has_served(&data_dir) || !settings.listens();
        let services_dir = services_dir.map(|path| {
            let prefixes = settings.prefixes.clone();
            let locator = Locator::new(address, &cluster);
            ServicesDir::open(&path, &data_dir, may_have_run, prefixes, locator)
                .map_err(|why| format!("--services-dir {}: {why}", path.display()))
        });
        let services_dir = services_dir.transpose()?;
        let source = Source::lasting(cluster)?;
        let instances = watch::Sender::default();
        let counters = Arc::<Counters>::default();
        let registry = if settings.listens() {
            let ports = Ports::bind(&settings)
                .await
                .map_err(|(option, why)| format!("--{option}: {why}"))?;
            let cache = CacheFile::open(&data_dir, source.user().unwrap_or_default());
            let parts = AgentParts {
                cache: cache.map_err(|why| format!("--data-dir {}: {why}", data_dir.display()))?,
                instances: instances.subscribe(),
                counters: counters.clone(),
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
            Registry::Alone(Box::new(source))
        };
        Ok(Agent {
            registry,
            instances,
            counters,
            problems,
            services_dir,
        })
    }

    /// Serves the catalog, and keeps the services of the folder registered.
    ///
    /// # Errors
    /// The server's thread has ended.
    pub async fn run(&self) -> Result<!, String> {
        machine::service_manager::tell_ready();
        let serve = async {
            match &self.registry {
                Registry::Server(server) => server.accept().await,
                Registry::Alone(source) => {
                    let instances = self.instances.subscribe();
                    Publisher::new(source, &self.counters, &self.problems, instances)
                        .run_alone()
                        .await
                }
            }
        };
        let check = async {
            let folder = self.services_dir.as_ref()?;
            let checks = folder.follow(&self.instances, &self.counters, &self.problems);
            checks.await
        };
        tokio::select! {
            ended = serve => ended,
            Some(never) = check => never,
        }
    }
}
