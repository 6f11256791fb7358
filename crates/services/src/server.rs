//! Runs DNS and the catalog, and the tasks that keep their directory current, on one thread.

use std::convert::Infallible;
use std::rc::Rc;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use transport::listen::{Listener, SocketOptions};
use transport::{Protocols, Transport};

use crate::agent::copy::CopyFile;
use crate::catalog::Catalog;
use crate::dns::Responder;
use crate::dns::sockets::{Dns, Port};
use crate::follow::{Mirror, Source};
use crate::settings::{Mistake, Settings};

/// Prometheus has a connection for each service. More wait in the kernel's queue.
const CONNECTIONS_MAX: usize = 2_048;

/// The bound sockets. Queries wait in them until the server starts.
pub struct Ports {
    dns: Vec<Port>,
    catalog: Option<Listener>,
}

impl Ports {
    /// Connections are accepted only while the runtime of this call runs.
    ///
    /// # Errors
    /// An address is taken, or not of this machine.
    pub async fn bind(settings: &Settings) -> Result<Ports, Mistake> {
        let mut ports = Ports {
            dns: Vec::new(),
            catalog: None,
        };
        for url in &settings.listen_dns {
            let port = Port::bind(url).await;
            ports
                .dns
                .push(port.map_err(|why| Mistake("listen-dns", why))?);
        }
        if let Some(url) = &settings.listen_catalog {
            let listener = Listener::bind(url, SocketOptions::default()).await;
            ports.catalog = Some(listener.map_err(|why| Mistake("listen-catalog", why))?);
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
    pub fn start(settings: Settings, ports: Ports, source: Source) -> Result<Server, String> {
        Server::with_copy(settings, ports, source, None)
    }

    pub(crate) fn with_copy(
        settings: Settings,
        Ports { dns, catalog }: Ports,
        source: Source,
        copy: Option<CopyFile>,
    ) -> Result<Server, String> {
        for port in &dns {
            tracing::info!(
                address = port.address(),
                domain = settings.zones.domain,
                "serving DNS"
            );
        }
        if let Some(listener) = &catalog {
            tracing::info!(
                address = listener.address(),
                "serving the catalog of services"
            );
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
        let parts = Arc::new(Mutex::new(Some((settings, dns, source, copy))));
        let transport = Transport::start(&limits, move |_| {
            let parts = parts.lock().unwrap_or_else(PoisonError::into_inner).take();
            let (settings, dns, source, copy) = parts.expect("there is one thread");
            let zones = settings.zones;
            let mirror = Rc::new(Mirror::new(settings.prefix, !zones.skydns.is_empty()));
            copy.iter().for_each(|copy| copy.restore(&mirror));
            let datacenter = settings.has_consul.then(|| zones.datacenter.clone());
            let catalog = Rc::new(Catalog::new(mirror.clone(), datacenter));
            (catalog, async move {
                let has_dns = !dns.is_empty();
                let server = Dns::new(mirror.clone(), Responder::new(zones));
                dns.into_iter().for_each(|port| server.serve(port));
                let keep = async { Some(copy?.keep(&mirror).await) };
                tokio::select! {
                    never = mirror.follow(&source) => match never {},
                    never = mirror.learn_expiries(&source), if has_dns => match never {},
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
