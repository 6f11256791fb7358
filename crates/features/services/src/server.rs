//! Runs DNS and the catalog, and the tasks that keep their directory current, on one thread.

mod connections;

use std::rc::Rc;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::watch;
use transport::listen::{BindError, Listener, SocketOptions};
use transport::{Protocols, Transport};

use crate::cache::CacheFile;
use crate::catalog::Catalog;
use crate::catalog::local::LocalApi;
use crate::counters::Counters;
use crate::dns::Responder;
use crate::dns::sockets::{Dns, Port};
use crate::environment::Environment;
use crate::follow::Source;
use crate::limits::ConnectionLimits;
use crate::mirror::Input;
use crate::register::{AgentLink, Instances, Publisher};
use crate::selection::TemplateSocket;
use crate::settings::Settings;
use crate::shared_mirror::SharedMirror;
use connections::Connections;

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
    pub link: AgentLink,
    pub local: Option<LocalApi>,
    pub templates: Option<TemplateSocket>,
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
        environment: Environment,
    ) -> Result<Server, String> {
        Server::with(settings, ports, source, environment, None)
    }

    pub(crate) fn with(
        settings: Settings,
        Ports { dns, catalog }: Ports,
        source: Source,
        environment: Environment,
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
            connections_max: ConnectionLimits::of_process().catalog,
            streams_max: 16,
            receive_window: 64 << 10,
            keepalive_interval: None,
            keepalive_timeout: Duration::from_secs(20),
            ping_gap_min: Duration::from_secs(5),
            header_timeout: Duration::from_secs(120),
        };
        let parts = Arc::new(Mutex::new(Some((
            settings,
            dns,
            source,
            environment,
            agent,
        ))));
        let transport = Transport::start(&limits, move |_| {
            let parts = parts.lock().unwrap_or_else(PoisonError::into_inner).take();
            let (settings, dns, source, environment, agent) = parts.expect("there is one thread");
            // For the tasks of connections.
            environment.boundary.adopt_thread();
            let source = Rc::new(source.within(environment.limits));
            let zones = settings.zones;
            let mirror =
                SharedMirror::new(settings.prefixes, !zones.skydns.is_empty(), environment);
            let mirror = Rc::new(if agent.is_some() {
                mirror.with_probes()
            } else {
                mirror
            });
            if let Some(agent) = &agent {
                agent.cache.restore(&mirror);
                mirror.apply(Input::Withdrawn(
                    agent.link.withdrawals.borrow().served_keys(),
                ));
            }
            let counters = agent.as_ref().map(|agent| agent.counters.clone());
            let counters = counters.unwrap_or_default();
            let datacenter = settings.has_consul.then(|| zones.datacenter.clone());
            let local = agent.as_ref().and_then(|agent| agent.local.clone());
            let responder = Responder::new(zones, mirror.environment.limits.memo_bytes);
            let server = Dns::new(mirror.clone(), counters.clone(), responder);
            let urgent = server.clone();
            let catalog = Catalog::new(
                mirror.clone(),
                source.clone(),
                counters,
                datacenter,
                local,
                Box::new(move || urgent.answer_waiting()),
            );
            (Rc::new(Connections(catalog.into())), async move {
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
    pub async fn accept(&self) -> Result<!, String> {
        self.accept_at(self.catalog.as_ref()).await
    }

    pub(crate) async fn accept_at(&self, listener: Option<&Listener>) -> Result<!, String> {
        match (&self.transport, listener) {
            (Some(transport), Some(listener)) => transport.serve(listener, Protocols::Http).await,
            _ => std::future::pending().await,
        }
    }
}

/// Keeps the mirror current, and for an agent also its cache and its registrations. Never returns.
async fn run(mirror: &SharedMirror, source: &Source, agent: Option<&AgentParts>) {
    let environment = &mirror.environment;
    let sessions = async {
        loop {
            let publisher = agent.map(|agent| {
                let instances = agent.instances.clone();
                Publisher::new(source, &agent.counters, &environment.problems, instances)
                    .for_agent(&agent.link)
            });
            let publisher = publisher.as_ref();
            let publish = async { publisher?.run_beside(Some(mirror)).await };
            let both = async {
                tokio::select! {
                    never = mirror.follow(source, publisher.map(Publisher::subscriber)) => never,
                    Some(never) = publish => never,
                }
            };

            // It ends only with a panic, which may have left the directory half changed.
            let _ = environment.boundary.run_async(both).await;
            mirror.discard();
            tokio::time::sleep(environment.boundary.backoff()).await;
        }
    };
    let keep = async {
        let cache = &agent?.cache;
        environment.restarting(|| cache.keep(mirror)).await
    };
    let feed = async {
        let socket = agent?.templates.as_ref()?;
        let serve = || socket.serve(Some((mirror, source)), &environment.problems);
        environment.restarting(serve).await
    };
    tokio::select! {
        () = sessions => {}
        Some(never) = feed => never,
        Some(never) = keep => never,
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if let Some(transport) = self.transport.take() {
            transport.stop(Duration::ZERO);
        }
    }
}
