//! The gRPC proxy: serves the v3 API, and passes it on to a cluster.
//!
//! [`server`] and [`json`] make calls of requests, and [`calls`] answers them: through the [`cache`]
//! and the [`namespace`], with shared watches ([`watch`]) and renewals ([`leases`]). One thread does
//! all of that, so no lock is contended.
//!
//! Clients share one connection to a member. So every answer is read from it at once, whether its
//! client reads or not. Source: upstream `server/etcdmain/grpc_proxy.go`, `server/proxy/grpcproxy/`.

mod cache;
mod calls;
mod json;
mod leases;
mod members;
mod monitoring;
mod namespace;
mod open;
mod options;
mod server;
mod shared;
mod unfinished;
mod watch;

use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use client::http1::Http;
use client::{Endpoint, Relay};
use futures_util::Stream;
use logging::{Level, LogConfig, Logger};
use machine::service_manager;
use rustix::process::{Resource, getrlimit};
use tokio::sync::Semaphore;
use transport::grpc::status::Status;
use transport::listen::{Listener, Security, SocketOptions};
use transport::tls::{Acceptor, Address, Setup, TlsIdentities, not_offered};
use transport::url::Url;
use transport::{Protocols, Transport};

pub use options::Options;

/// Time that a call waits for a connection to a member.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);
/// Files that clients' connections leave to everything else.
const FILES_RESERVED: u64 = 64;

/// The messages of a client, without their prefixes.
type Requests = Pin<Box<dyn Stream<Item = Result<Bytes, Status>>>>;

/// The state that all calls share.
struct Proxy {
    options: Arc<Options>,
    relay: Arc<Relay>,
    /// For the members' metrics.
    http: Http,
    cache: cache::Cache,
    watches: watch::Watches,
    leases: leases::Leases,
    /// Permits for calls, by the address of their connection's `Caller`.
    permits: shared::Shared<usize, Semaphore>,
    snapshots: Arc<Semaphore>,
    open: open::Open,
    unfinished: Arc<transport::unfinished::Budget>,
    metrics: monitoring::Metrics,
}

/// Runs the proxy until a signal ends the process.
pub fn run(options: Options) -> Result<!, String> {
    let log = Logger::open(&LogConfig {
        level: if options.debug {
            Level::Debug
        } else {
            Level::Info
        },
        ..LogConfig::default()
    });
    log.map_err(|why| format!("cannot open the log: {why}"))?
        .install();
    if options.pprof {
        tracing::warn!("--enable-pprof has no effect: the gRPC proxy serves no profiles");
    }
    let runtime = transport::runtime()?;
    runtime.block_on(serve(Arc::new(options)))
}

async fn serve(options: Arc<Options>) -> Result<!, String> {
    let (identities, notes) = TlsIdentities::load(&options.listen_tls, &Setup::default())?;
    notes.iter().for_each(logging::note);
    for suite in not_offered(&options.listen_tls.cipher_suites) {
        tracing::warn!(suite, "this cipher suite is insecure and is not offered");
    }
    let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let connections_max = files.saturating_sub(FILES_RESERVED).clamp(8, 1 << 20) as usize;
    let bind = async |option: &str, url: &Url, address| {
        let listener = Listener::bind(url, SocketOptions::default()).await;
        let mut listener = listener.map_err(|why| why.explain(option))?;
        if url.is_tls() {
            let acceptor = Acceptor::new(identities.clients.clone(), address, connections_max);
            let acceptor = acceptor.map_err(|why| format!("cannot listen on TLS for {url}: {why}"));
            listener.secure(Security::Tls(acceptor?));
        }
        Ok::<_, String>(listener)
    };
    let clients = bind("listen-addr", &options.listen, Address::Any).await?;
    let address = options.listen.host_port();
    tracing::info!(address, "listening for gRPC proxy client requests");
    let mut metrics = None;
    if let Some(url) = &options.metrics {
        metrics = Some(bind("metrics-addr", url, Address::Checked).await?);
        tracing::info!(address = %url, "gRPC proxy listening for metrics");
    }
    let relay = Arc::new(relay(&options).await?);
    let http = Http::new(options.member_tls.as_ref(), DIAL_TIMEOUT)?;
    let limits = transport::Options {
        threads: 1,
        connections_max,
        streams_max: options.streams_max,
        receive_window: 16 << 20,
        keepalive_interval: options.ping_interval,
        keepalive_timeout: options.ping_timeout,
        ping_gap_min: options.ping_gap_min,
        header_timeout: Duration::from_secs(300),
    };
    let shared = options.clone();
    let transport = Transport::start(&limits, move |_| {
        let proxy = Rc::new(Proxy {
            options: shared.clone(),
            relay: relay.clone(),
            http: http.clone(),
            cache: cache::Cache::new(shared.is_ordered),
            watches: watch::Watches::default(),
            leases: leases::Leases::default(),
            permits: shared::Shared::default(),
            snapshots: Arc::new(Semaphore::new(calls::SNAPSHOTS_MAX)),
            open: open::Open::default(),
            unfinished: transport::unfinished::Budget::new(0),
            metrics: monitoring::Metrics::default(),
        });
        proxy.fit_to_memory_limit();
        (proxy.clone(), async move {
            tokio::join!(
                members::register(&proxy),
                members::follow(&proxy),
                proxy.follow_memory_limit()
            );
        })
    });
    let transport = transport.map_err(|why| format!("cannot start a thread: {why}"))?;
    tracing::info!(address, "started gRPC proxy");
    service_manager::tell_ready();
    tokio::select! {
        ended = accept_all(Some(clients), Protocols::Both, &transport) => ended,
        ended = accept_all(metrics, Protocols::Metrics, &transport) => ended,
        () = identities.watch() => Err("the TLS reload task has exited".to_owned()),
    }
}

impl Proxy {
    fn fit_to_memory_limit(&self) {
        let limit = machine::memory::limit();
        self.open.limit.set(limit);
        self.unfinished
            .resize(machine::shares::Share::ProxyUnfinished.usize_of(limit));
    }

    async fn follow_memory_limit(&self) {
        loop {
            tokio::time::sleep(Duration::from_secs(1)).await;
            if machine::memory::is_readable() {
                self.fit_to_memory_limit();
            }
        }
    }
}

/// The way to the members: those of the SRV records, or else those of `--endpoints`.
async fn relay(options: &Options) -> Result<Relay, String> {
    let tls = options.member_tls.clone().unwrap_or_default();
    // Members would take every client without a token for the user of this name.
    let name = tls.common_name()?;
    if let Some((file, _)) = tls.certificate.as_ref().filter(|_| !name.is_empty()) {
        let file = file.display();
        return Err(format!("cert has non empty Common Name ({name}): {file}"));
    }
    if tls.skips_verification {
        tracing::warn!("--insecure-skip-tls-verify: member certificates are not verified");
    }
    let mut endpoints = Vec::new();
    if !options.discovery_srv.is_empty() {
        let (domain, name) = (&options.discovery_srv, &options.discovery_srv_name);
        let found = crate::srv::discover(domain, name, options.insecure_discovery, tls.authorities);
        endpoints.extend(found.await?.iter().map(|found| found.url.to_string()));
    }
    if endpoints.is_empty() {
        endpoints.clone_from(&options.endpoints);
    }
    if endpoints.is_empty() {
        return Err("etcdclient: no available endpoints".to_owned());
    }
    let endpoints = endpoints.iter().map(|text| Endpoint::parse(text));
    let settings = client::Options {
        spreads: true,
        tls: options.member_tls.clone(),
        dial_timeout: DIAL_TIMEOUT,
        keepalive: options.dial_keepalive,
        message_bytes_max: (options.send_bytes_max, options.receive_bytes_max),
        ..client::Options::to(endpoints.collect::<Result<_, _>>()?)
    };
    Relay::new(settings, options.pings_when_idle)
}

async fn accept_all(
    listener: Option<Listener>,
    protocols: Protocols,
    transport: &Transport,
) -> Result<!, String> {
    match listener {
        Some(listener) => transport.serve(&listener, protocols).await,
        None => std::future::pending().await,
    }
}
