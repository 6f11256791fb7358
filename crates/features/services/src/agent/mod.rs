//! `quorate agent`: DNS and the catalog from a copy that outlives the process, and the registration of
//! the services in a folder of files.
//!
//! Start with [`Agent::start`].

pub(crate) mod cache_file;
mod consul;
mod files;
mod journal;
mod json;

use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;

use tokio::sync::watch;

use crate::follow::Source;
use crate::layout::Prefixes;
use crate::metrics::Counters;
use crate::register::{Instances, Publisher};
use crate::server::{AgentParts, Host, Ports, Server};
use crate::settings::Settings;
use cache_file::CacheFile;
use client::Client as _;
pub use files::ReadDocuments;

/// The settings of an agent.
pub struct Options {
    pub cluster: client::Options,
    pub settings: Settings,
    /// The folder of the copy.
    pub data_dir: PathBuf,
    /// The folder with the files of services.
    pub services_dir: Option<PathBuf>,
    pub read_documents: ReadDocuments,
    /// Returns this host's address, for Consul service definitions that name none.
    pub own_host: Box<dyn Fn() -> Option<String>>,
}

/// An agent that has started. When it is dropped, its instances stay until their leases end, so that a
/// restart takes none away.
pub struct Agent {
    registry: Registry,
    instances: watch::Sender<Instances>,
    counters: Arc<Counters>,
    prefixes: Prefixes,
    services_dir: Option<PathBuf>,
    read_documents: ReadDocuments,
    own_host: Box<dyn Fn() -> Option<String>>,
}

/// The owner of the one connection to the cluster. The files and checks stay on the caller's thread, so
/// that they cannot delay DNS.
enum Registry {
    Server(Server),
    /// Without a listener, the agent follows only its own keys.
    Alone(Box<Source>),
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
            read_documents,
            own_host,
        } = options;
        if let Some(folder) = &services_dir {
            std::fs::read_dir(folder)
                .map_err(|why| format!("--services-dir {}: {why}", folder.display()))?;
        }
        let source = Source::lasting(cluster)?;
        let prefixes = settings.prefixes.clone();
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
            let server = Server::with(settings, ports, source, Host::standalone(), Some(parts));
            Registry::Server(server?)
        } else {
            Registry::Alone(Box::new(source))
        };
        Ok(Agent {
            registry,
            instances,
            counters,
            prefixes,
            services_dir,
            read_documents,
            own_host,
        })
    }

    /// Serves the catalog, and keeps the services of the folder registered.
    ///
    /// # Errors
    /// The server's thread has ended.
    pub async fn run(&self) -> Result<Infallible, String> {
        machine::service_manager::tell_ready();
        let serve = async {
            match &self.registry {
                Registry::Server(server) => server.accept().await,
                Registry::Alone(source) => {
                    let instances = self.instances.subscribe();
                    Ok(Publisher::new(source, &self.counters, instances)
                        .run_alone()
                        .await)
                }
            }
        };
        let check = async {
            let folder = self.services_dir.as_ref()?;
            let checks = files::follow(
                &self.instances,
                &self.counters,
                &self.prefixes,
                folder,
                self.read_documents,
                &*self.own_host,
            );
            Some(checks.await)
        };
        tokio::select! {
            ended = serve => ended,
            Some(never) = check => match never {},
        }
    }
}
