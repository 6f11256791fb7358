//! `quorate agent`: DNS and the catalog from a copy that outlives the process, and the registration of
//! the services in a folder of files.
//!
//! Start with [`Agent::start`].

pub(crate) mod cache_file;
mod consul;
mod files;
mod json;

use std::convert::Infallible;
use std::path::PathBuf;

use crate::follow::Source;
use crate::layout::Prefixes;
use crate::server::{Host, Ports, Server};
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
    server: Option<Server>,
    /// A connection apart from the server's, which belongs to another thread.
    source: Source,
    prefixes: Prefixes,
    services_dir: Option<PathBuf>,
    read_documents: ReadDocuments,
    own_host: Box<dyn Fn() -> Option<String>>,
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
        let (source, prefixes) = (Source::new(cluster.clone())?, settings.prefixes.clone());
        let mut server = None;
        if settings.listens() {
            let ports = Ports::bind(&settings)
                .await
                .map_err(|(option, why)| format!("--{option}: {why}"))?;
            let copy = CacheFile::open(&data_dir, source.user().unwrap_or_default());
            let copy = copy.map_err(|why| format!("--data-dir {}: {why}", data_dir.display()))?;
            server = Some(Server::with_copy(
                settings,
                ports,
                Source::new(cluster)?,
                Host::standalone(),
                Some(copy),
            )?);
        }
        Ok(Agent {
            server,
            source,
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
        let accept = async { Some(self.server.as_ref()?.accept().await) };
        let register = async {
            let folder = self.services_dir.as_ref()?;
            Some(
                files::register(
                    &self.source,
                    &self.prefixes,
                    folder,
                    self.read_documents,
                    &*self.own_host,
                )
                .await,
            )
        };
        tokio::select! {
            Some(ended) = accept => ended,
            Some(never) = register => match never {},
            else => std::future::pending().await,
        }
    }
}
