//! Runs DNS and the catalog, and the tasks that keep their directory current, on one thread.

use std::convert::Infallible;
use std::rc::Rc;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use contain::Boundary;
use transport::listen::{BindError, Listener, SocketOptions};
use transport::{Protocols, Transport};

use crate::agent::cache_file::CacheFile;
use crate::catalog::Catalog;
use crate::dns::Responder;
use crate::dns::sockets::{Dns, Port};
use crate::follow::{Mirror, Source};
use crate::limits::Limits;
use crate::settings::Settings;

/// Prometheus has a connection for each service. More wait in the kernel's queue.
const CONNECTIONS_MAX: usize = 2_048;

/// What the process around a server gives it.
pub struct Host {
    pub limits: Limits,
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
        Server::with_copy(settings, ports, source, host, None)
    }

    pub(crate) fn with_copy(
        settings: Settings,
        Ports { dns, catalog }: Ports,
        source: Source,
        host: Host,
        copy: Option<CacheFile>,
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
        let parts = Arc::new(Mutex::new(Some((settings, dns, source, host, copy))));
        let transport = Transport::start(&limits, move |_| {
            let parts = parts.lock().unwrap_or_else(PoisonError::into_inner).take();
            let (settings, dns, source, host, copy) = parts.expect("there is one thread");
            // For the tasks of connections.
            host.boundary.adopt_thread();
            let source = source.within(host.limits);
            let zones = settings.zones;
            let mirror = Rc::new(Mirror::new(
                settings.prefixes,
                !zones.skydns.is_empty(),
                host,
            ));
            copy.iter().for_each(|copy| copy.restore(&mirror));
            let datacenter = settings.has_consul.then(|| zones.datacenter.clone());
            let catalog = Rc::new(Catalog::new(mirror.clone(), datacenter));
            (catalog, async move {
                let has_dns = !dns.is_empty();
                let server = Dns::new(
                    mirror.clone(),
                    Responder::new(zones, mirror.host.limits.memo_bytes),
                );
                dns.into_iter().for_each(|port| server.serve(port));
                let host = &mirror.host;
                let follow = async {
                    loop {
                        // It ends only with a panic, which may have left the directory half changed.
                        let _ = host.boundary.run_async(mirror.follow(&source)).await;
                        mirror.forget();
                        tokio::time::sleep(host.boundary.backoff()).await;
                    }
                };
                let keep = async {
                    let copy = copy.as_ref()?;
                    Some(host.restarting(|| copy.keep(&mirror)).await)
                };
                tokio::select! {
                    () = follow => {}
                    never = host.restarting(|| mirror.learn_expiries(&source)), if has_dns => match never {},
                    Some(never) = keep => match never {},
                }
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

impl Drop for Server {
    fn drop(&mut self) {
        if let Some(transport) = self.transport.take() {
            transport.stop(Duration::ZERO);
        }
    }
}
