//! The sockets of a member: binding, TLS, and handing the connections of clients to the threads.

use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::{Duration, Instant};

use config::Config;
use member::peer::Ports;
use tokio::runtime::Runtime;
use tokio::sync::mpsc;
use transport::listen::{Accepted, Listener, Security, SocketOptions};
use transport::tls::{Acceptor, Address, Role, TlsIdentities};
use transport::url::Url;
use transport::{Protocols, Transport};

use super::settings::connections_max;
use super::{Control, StartError, certificates};

/// All listeners of a member.
pub(super) struct Sockets {
    pub peers: Ports,
    pub clients: Vec<Listening>,
}

impl Sockets {
    /// Binds the configured URLs. Connections wait until they are accepted.
    pub(super) fn bind(
        config: &Config,
        runtime: &Runtime,
        control: &Control,
    ) -> Result<Self, StartError> {
        let peers = Ports::bind(config).map_err(StartError::Listen)?;
        peers
            .listeners()
            .for_each(|(listener, _)| control.track(listener));

        let clients = control.unless_stopped(runtime, bind_all(config))?;
        let clients = clients.map_err(StartError::Listen)?;
        clients
            .iter()
            .for_each(|listening| control.track(&listening.listener));
        Ok(Sockets { peers, clients })
    }

    /// Selects the listeners for metrics, or else all others.
    pub(super) fn listeners_of(clients: &[Listening], for_metrics: bool) -> Vec<&Listener> {
        let selected = clients
            .iter()
            .filter(|each| (each.protocols == Protocols::Metrics) == for_metrics);
        selected.map(|each| &each.listener).collect()
    }

    /// Replaces port 0 in the URLs of `config` with the bound port. An advertised URL gets the port
    /// of a listener that was also configured with 0: the one with the same host, or else the
    /// first.
    pub(super) fn name_ports(&self, config: &mut Config) {
        let peers: Vec<_> = self
            .peers
            .listeners()
            .map(|(listener, url)| (listener, url))
            .collect();
        let of = |protocols: &[Protocols]| -> Vec<_> {
            let all = self.clients.iter();
            let wanted = all.filter(|listening| protocols.contains(&listening.protocols));
            wanted
                .map(|listening| (&listening.listener, &listening.urls[0]))
                .collect()
        };

        let urls = &mut config.urls;
        let clients = of(&[Protocols::Both, Protocols::Grpc]);
        let own = config.bootstrap.initial_cluster.get_mut(&config.name);
        name_ports(own.map_or(&mut [], Vec::as_mut_slice), &peers);
        name_ports(&mut urls.listen_peer, &peers);
        name_ports(&mut urls.advertise_peer, &peers);
        name_ports(&mut urls.listen_client, &clients);
        name_ports(&mut urls.advertise_client, &clients);
        name_ports(&mut urls.listen_client_http, &of(&[Protocols::Http]));
        name_ports(&mut urls.listen_metrics, &of(&[Protocols::Metrics]));
    }

    /// Loads the TLS files, and enables TLS for the listeners whose URLs ask for it.
    pub(super) fn secure(
        &mut self,
        config: &Config,
        files: u64,
    ) -> Result<Arc<TlsIdentities>, String> {
        let (clients, members) = (config.tls(Role::Clients), config.tls(Role::Members));
        let (tls, notes) = certificates::load(config, &clients, &members)?;
        let open_port = certificates::open_peer_port(config, &tls);
        notes.iter().chain(&open_port).for_each(logging::note);

        for listening in &mut self.clients {
            listening.secure(&tls, files)?;
        }
        self.peers.secure(&tls.members)?;
        Ok(tls)
    }
}

fn name_ports(urls: &mut [Url], listeners: &[(&Listener, &Url)]) {
    let is_open = |url: &Url| !url.is_socket() && url.port() == Some(0);
    let chosen = || listeners.iter().filter(|(_, url)| is_open(url));
    for url in urls.iter_mut().filter(|url| is_open(url)) {
        let same = chosen().find(|(_, other)| other.names_place_of(url));
        if let Some(port) = same
            .or(chosen().next())
            .and_then(|(listener, _)| listener.port())
        {
            let host = url.host_port().trim_end_matches(|c| c != ':');
            *url = url.with_host(format!("{host}{port}"));
        }
    }
}

/// A listener for clients, its protocols, and its URLs: two if an `http` and an `https` URL have
/// the same address.
pub(super) struct Listening {
    pub listener: Listener,
    pub protocols: Protocols,
    pub urls: Vec<Url>,
}

async fn bind_all(config: &Config) -> Result<Vec<Listening>, String> {
    let options = SocketOptions {
        reuse_port: config.socket.reuse_port,
    };
    let mut listeners = Vec::<Listening>::new();
    let http = &config.urls.listen_client_http;
    let protocols = if http.is_empty() {
        Protocols::Both
    } else {
        Protocols::Grpc
    };

    let clients = config.urls.listen_client.iter().map(|url| (url, protocols));
    for (url, protocols) in clients.chain(http.iter().map(|url| (url, Protocols::Http))) {
        let is_same = |listening: &&mut Listening| listening.urls[0].names_place_of(url);
        if let Some(known) = listeners.iter_mut().find(is_same) {
            known.urls.push(url.clone());
            continue;
        }
        listeners.push(Listening::bind(url, protocols, options).await?);
    }

    for url in &config.urls.listen_metrics {
        listeners.push(Listening::bind(url, Protocols::Metrics, options).await?);
    }
    Ok(listeners)
}

impl Listening {
    async fn bind(url: &Url, protocols: Protocols, options: SocketOptions) -> Result<Self, String> {
        let option = match protocols {
            Protocols::Both | Protocols::Grpc => "listen-client-urls",
            Protocols::Http => "listen-client-http-urls",
            Protocols::Metrics => "listen-metrics-urls",
        };
        let listener = Listener::bind(url, options).await;
        Ok(Listening {
            listener: listener.map_err(|why| why.explain(option))?,
            protocols,
            urls: vec![url.clone()],
        })
    }

    /// Enables TLS if one of the URLs is `https`.
    fn secure(&mut self, tls: &TlsIdentities, files: u64) -> Result<(), String> {
        let is_tls = self.urls.iter().any(Url::is_tls);
        let is_plain = self.urls.iter().any(|url| !url.is_tls());
        if !is_tls {
            return Ok(());
        }

        // Clients may connect from any address with their certificate. For metrics, etcd also
        // compares the address with the certificate.
        let address = match self.protocols {
            Protocols::Both | Protocols::Grpc | Protocols::Http => Address::Any,
            Protocols::Metrics => Address::Checked,
        };
        let acceptor = Acceptor::new(tls.clients.clone(), address, connections_max(files))
            .map_err(|why| format!("cannot listen on TLS for {}: {why}", self.urls[0]))?;
        self.listener.secure(if is_plain {
            Security::Either(acceptor)
        } else {
            Security::Tls(acceptor)
        });
        Ok(())
    }
}

/// Accepts connections forever. After a failure (too many open files, or a client that has
/// disconnected), retries in 5 ms.
pub(super) async fn accept_all(listeners: &[&Listening], transport: &Transport) {
    accept_marked(listeners, None, transport).await;
}

/// See [`Listener::accept_marked`].
pub(super) async fn accept_marked(
    listeners: &[&Listening],
    marker: Option<&str>,
    transport: &Transport,
) {
    let accepting = listeners
        .iter()
        .map(|listening| accept_one(&listening.listener, marker, listening.protocols, transport));
    futures_util::future::join_all(accepting).await;
    // Without listeners, wait forever.
    std::future::pending().await
}

/// Accepts in-process connections until all senders are dropped.
pub(super) async fn accept_local(
    local: &mut mpsc::Receiver<UnixStream>,
    user: Option<&'static str>,
    protocols: Protocols,
    transport: &Transport,
) {
    while let Some(stream) = local.recv().await {
        // On an error, the client sees its connection close.
        let _ = transport
            .accept(Accepted::local(stream, user), protocols)
            .await;
    }
}

async fn accept_one(
    listener: &Listener,
    marker: Option<&str>,
    protocols: Protocols,
    transport: &Transport,
) {
    // Backdated, so that the first failure is logged.
    let mut reported = Instant::now() - Duration::from_secs(60);
    loop {
        let accepted = match listener.accept_marked(marker).await {
            Ok(accepted) => transport.accept(accepted, protocols).await,
            Err(why) => Err(why),
        };
        if let Err(why) = accepted {
            if reported.elapsed() > Duration::from_secs(10) {
                tracing::warn!(error = %why, "failed to accept a connection");
                reported = Instant::now();
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}
