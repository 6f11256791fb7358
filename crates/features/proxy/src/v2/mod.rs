//! The proxy on each host: HTTP requests to this machine reach whichever member answers.
//!
//! It asks the members for their client URLs and follows their changes ([`members`]), passes
//! requests on ([`forward`]), and lets members rest that fail ([`endpoints`]). Source: upstream 3.4
//! `etcdmain/etcd.go`, `startProxy`, `proxy/httpproxy/`.

mod endpoints;
mod forward;
mod health;
mod local_response;
mod members;
mod metrics;
mod upstream;
mod wire;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use machine::service_manager;
use tokio::signal::unix::{SignalKind, signal};
use transport::dial::Dialer;
use transport::listen::{Listener, Security, SocketOptions};
use transport::tls::{Acceptor, Address, Connector, Setup, TlsIdentities};
use transport::url::Url;

use crate::bypass::Bypass;
use endpoints::Endpoints;
use forward::Forwarder;
use health::Health;
use members::Members;
use metrics::Metrics;
use upstream::Upstream;

/// Handshakes that a TLS listener accepts at once follow from this number of connections.
const CONNECTIONS_TLS: usize = 4096;

/// Everything that the proxy is told.
#[derive(Clone, Debug)]
pub struct Options {
    pub listen: Vec<Url>,
    pub reuse_port: bool,
    /// Only GET is passed on.
    pub readonly: bool,
    /// Allowed host names and origins. Those of the members count, too.
    pub host_whitelist: Vec<String>,
    pub own_names: Vec<String>,
    pub cors: Vec<String>,
    /// Folder for the list of members; it is created.
    pub folder: PathBuf,
    pub source: Source,
    /// For clients of the proxy.
    pub clients_tls: Setup,
    /// For requests to the client URLs of members.
    pub upstream_tls: Setup,
    /// For requests to the peer URLs of members.
    pub members_tls: Setup,
    pub timing: Timing,
}

/// First knowledge of the members. A list in the folder is newer and wins.
#[derive(Clone, Debug)]
pub enum Source {
    Peers(Vec<Url>),
    /// SRV records of a domain, with a suffix for the service's name.
    Srv {
        domain: String,
        name: String,
    },
    /// A discovery URL, and an HTTP proxy or nothing.
    Discovery {
        url: String,
        proxy: String,
    },
}

/// Time limits; `None` for no limit.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// A member that failed rests for so long.
    pub failure_wait: Duration,
    pub refresh_interval: Duration,
    pub dial: Option<Duration>,
    pub read: Option<Duration>,
    pub write: Option<Duration>,
}

/// Runs the proxy until a signal comes, and returns its number.
///
/// # Errors
/// The proxy cannot start. The text is for the log.
pub fn run(options: &Options) -> Result<i32, String> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .map_err(|why| format!("cannot start the event loop: {why}"))?;
    let ended = runtime.block_on(serve(options));
    // Open requests end with the process, as in etcd.
    runtime.shutdown_background();
    ended
}

async fn serve(options: &Options) -> Result<i32, String> {
    let handle = |kind| signal(kind).map_err(|why| format!("cannot handle signals: {why}"));
    let mut interrupt = handle(SignalKind::interrupt())?;
    let mut terminate = handle(SignalKind::terminate())?;
    tracing::info!("v2 API proxy starting");
    let clients_tls = Setup {
        is_http1_only: true,
        ..options.clients_tls.clone()
    };
    let (clients, notes) = TlsIdentities::load(&clients_tls, &options.upstream_tls)?;
    let (members, more) = TlsIdentities::load(&Setup::default(), &options.members_tls)?;
    notes.iter().chain(&more).for_each(logging::note);
    let mut listeners = Vec::new();
    for url in &options.listen {
        listeners.push(bind(url, options.reuse_port, &clients).await?);
    }
    let timing = options.timing;
    let upstream = |identity| {
        let dial = timing.dial.unwrap_or(Duration::MAX);
        Upstream::new(Dialer::new(dial, None, Connector::new(identity)), timing)
    };
    let health = Health {
        upstream: upstream(clients.members.clone()),
        endpoints: Arc::new(Endpoints::new(timing.failure_wait)),
    };
    let forwarder = Arc::new(Forwarder {
        upstream: health.upstream.clone(),
        endpoints: health.endpoints.clone(),
        bypass: Bypass::new(health),
        metrics: Metrics::default(),
        readonly: options.readonly,
        host_whitelist: options.host_whitelist.clone(),
        own_names: options.own_names.clone(),
        cors: options.cors.clone(),
    });
    let follow = async {
        let found = Members::find(options, upstream(members.members.clone())).await?;
        found.follow(&forwarder).await;
        Ok(())
    };
    for (url, _) in &listeners {
        tracing::info!(host = %url, "v2 proxy started listening on client requests");
    }
    service_manager::tell_ready();
    let accept = listeners
        .iter()
        .map(|(_, listener)| accept_all(listener, &forwarder));
    tokio::select! {
        _ = interrupt.recv() => Ok(SignalKind::interrupt().as_raw_value()),
        _ = terminate.recv() => Ok(SignalKind::terminate().as_raw_value()),
        failed = follow => failed.and(Err("the member refresh task exited".to_owned())),
        _ = futures_util::future::join_all(accept) => Err("the listeners closed".to_owned()),
        () = clients.watch() => Err("the TLS reload task has exited".to_owned()),
        () = members.watch() => Err("the TLS reload task has exited".to_owned()),
    }
}

async fn bind(url: &Url, reuse_port: bool, tls: &TlsIdentities) -> Result<(Url, Listener), String> {
    let listener = Listener::bind(url, SocketOptions { reuse_port }).await;
    let mut listener = listener.map_err(|why| why.explain("listen-client-urls"))?;
    if url.is_tls() {
        let acceptor = Acceptor::new(tls.clients.clone(), Address::Any, CONNECTIONS_TLS)
            .map_err(|why| format!("cannot listen on TLS for {url}: {why}"))?;
        listener.secure(Security::Tls(acceptor));
    }
    Ok((url.clone(), listener))
}

/// Accepts for ever.
async fn accept_all(listener: &Listener, forwarder: &Arc<Forwarder>) {
    loop {
        let (accepted, forwarder) = (listener.next().await, forwarder.clone());
        tokio::spawn(async move {
            // On the heap, so that an open connection keeps no place for its handshake. A failure
            // was logged where it matters.
            if let Ok(Some((stream, remote))) = Box::pin(accepted.open()).await {
                forwarder.serve(stream, &remote).await;
            }
        });
    }
}
