//! Runs DNS and the catalog, and the tasks that keep their directory current, on one thread.

use std::convert::Infallible;
use std::rc::Rc;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use contain::Boundary;
use tokio::sync::watch;
use transport::listen::{BindError, Listener, SocketOptions};
use transport::{Protocols, Transport};

use crate::agent::cache_file::CacheFile;
use crate::catalog::Catalog;
use crate::dns::Responder;
use crate::dns::sockets::{Dns, Port};
use crate::follow::Source;
use crate::limits::Limits;
use crate::metrics::Counters;
use crate::mirror::Mirror;
use crate::register::{Instances, Publisher};
use crate::settings::Settings;

/// Prometheus has a connection for each service. More wait in the kernel's queue.
const CONNECTIONS_MAX: usize = 2_048;

/// What the process around a server gives it.
pub struct Host {
    /// The limits at the start.
    pub limits: Limits,
    /// The limits under the current memory limit, if that is known.
    pub current_limits: Box<dyn Fn() -> Option<Limits> + Send>,
    /// Contains the panics of DNS and the catalog.
    pub boundary: Boundary,
    /// Whether the source's data is wrong or outdated, so that nothing may be served. It must not block.
    pub is_wrong: Box<dyn Fn() -> bool + Send>,
    /// Called with whether the source refuses the credentials. It must not block.
    pub on_refusal: Box<dyn Fn(bool) + Send>,
}

impl Host {
    /// For a process without a member. It learns of wrong data from the cluster's alarms.
    pub(crate) fn standalone() -> Host {
        Host {
            limits: Limits::of_process(),
            current_limits: Box::new(|| machine::memory::is_readable().then(Limits::of_process)),
            boundary: Boundary::new("services"),
            is_wrong: Box::new(|| false),
            on_refusal: Box::new(|_| {}),
        }
    }

    /// Runs a task, and after each panic and its backoff a new one.
    pub(crate) async fn restarting<F: Future>(&self, mut task: impl FnMut() -> F) -> F::Output {
        loop {
            match self.boundary.run_async(task()).await {
                Ok(output) => return output,
                Err(_) => tokio::time::sleep(self.boundary.backoff()).await,
            }
        }
    }
}

/// The bound sockets. Queries wait in them until the server starts.
pub struct Ports {
    dns: Vec<Port>,
    catalog: Option<Listener>,
}

impl Ports {
    /// Connections are accepted only while the runtime of this call runs.
    ///
    /// # Errors
    /// The option whose address cannot be bound, and the cause.
    pub async fn bind(settings: &Settings) -> Result<Ports, (&'static str, BindError)> {
        let mut ports = Ports {
            dns: Vec::new(),
            catalog: None,
        };
        for url in &settings.listen_dns {
            let port = Port::bind(url).await;
            ports.dns.push(port.map_err(|why| ("listen-dns", why))?);
        }
        if let Some(url) = &settings.listen_catalog {
            let listener = Listener::bind(url, SocketOptions::default()).await;
            ports.catalog = Some(listener.map_err(|why| ("listen-catalog", why))?);
        }
        Ok(ports)
    }
}

/// The additions of an agent to its server.
pub(crate) struct AgentParts {
    pub cache: CacheFile,
    pub instances: watch::Receiver<Instances>,
    pub counters: Arc<Counters>,
}

/// DNS and the catalog. Dropping it ends their thread.
pub struct Server {
    /// `None` only during the drop.
    transport: Option<Transport>,
    catalog: Option<Listener>,
}

impl Server {
    /// Answers queries from now on. The catalog needs [`Server::accept`], too.
    ///
    /// # Errors
    /// The operating system has refused the thread.
    pub fn start(
        settings: Settings,
        ports: Ports,
        source: Source,
        host: Host,
    ) -> Result<Server, String> {
        Server::with(settings, ports, source, host, None)
    }

    pub(crate) fn with(
        settings: Settings,
        Ports { dns, catalog }: Ports,
        source: Source,
        host: Host,
        agent: Option<AgentParts>,
    ) -> Result<Server, String> {
        for port in &dns {
            tracing::info!(
                address = port.address(),
                domain = settings.zones.domain,
                "serving DNS"
            );
        }
        if let Some(listener) = &catalog {
            tracing::info!(address = listener.address(), "serving the service catalog");
        }
        let limits = transport::Options {
            threads: 1,
            connections_max: CONNECTIONS_MAX,
            streams_max: 16,
            receive_window: 64 << 10,
            keepalive_interval: None,
            keepalive_timeout: Duration::from_secs(20),
            ping_gap_min: Duration::from_secs(5),
            header_timeout: Duration::from_secs(120),
        };
        let parts = Arc::new(Mutex::new(Some((settings, dns, source, host, agent))));
        let transport = Transport::start(&limits, move |_| {
            let parts = parts.lock().unwrap_or_else(PoisonError::into_inner).take();
            let (settings, dns, source, host, agent) = parts.expect("there is one thread");
            // For the tasks of connections.
            host.boundary.adopt_thread();
            let source = source.within(host.limits);
            let zones = settings.zones;
            let mirror = Rc::new(Mirror::new(
                settings.prefixes,
                !zones.skydns.is_empty(),
                host,
            ));
            agent.iter().for_each(|agent| agent.cache.restore(&mirror));
            let counters = agent.as_ref().map(|agent| agent.counters.clone());
            let counters = counters.unwrap_or_default();
            let datacenter = settings.has_consul.then(|| zones.datacenter.clone());
            let catalog = Rc::new(Catalog::new(mirror.clone(), counters.clone(), datacenter));
            (catalog, async move {
                let server = Dns::new(
                    mirror.clone(),
                    counters,
                    Responder::new(zones, mirror.host.limits.memo_bytes),
                );
                dns.into_iter().for_each(|port| server.serve(port));
                run(&mirror, &source, agent.as_ref()).await;
            })
        });
        let transport = transport.map_err(|why| format!("cannot start a thread: {why}"))?;
        Ok(Server {
            transport: Some(transport),
            catalog,
        })
    }

    /// Accepts the connections of the catalog.
    ///
    /// # Errors
    /// The thread has ended.
    pub async fn accept(&self) -> Result<Infallible, String> {
        match (&self.transport, &self.catalog) {
            (Some(transport), Some(listener)) => transport.serve(listener, Protocols::Http).await,
            _ => std::future::pending().await,
        }
    }
}

/// Keeps the mirror current, and for an agent also its cache and its registrations. Never returns.
async fn run(mirror: &Mirror, source: &Source, agent: Option<&AgentParts>) {
    let host = &mirror.host;
    let sessions = async {
        loop {
            let publisher =
                agent.map(|agent| Publisher::new(source, &agent.counters, agent.instances.clone()));
            let publisher = publisher.as_ref();
            let publish = async { Some(publisher?.run_beside(Some(mirror)).await) };
            let both = async {
                tokio::select! {
                    never = mirror.follow(source, publisher.map(Publisher::subscriber)) => never,
                    Some(never) = publish => never,
                }
            };

            // It ends only with a panic, which may have left the directory half changed.
            let _ = host.boundary.run_async(both).await;
            mirror.forget();
            tokio::time::sleep(host.boundary.backoff()).await;
        }
    };
    let keep = async {
        let cache = &agent?.cache;
        Some(host.restarting(|| cache.keep(mirror)).await)
    };
    tokio::select! {
        () = sessions => {}
        Some(never) = keep => match never {},
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if let Some(transport) = self.transport.take() {
            transport.stop(Duration::ZERO);
        }
    }
}
