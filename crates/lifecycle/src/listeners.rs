//! Sockets for clients: binding, TLS, and handing accepted connections to the threads.

use std::time::{Duration, Instant};

use config::Config;
use transport::listen::{Listener, Security, SocketOptions};
use transport::tls::{self, Acceptor, Address};
use transport::url::Url;
use transport::{Protocols, Transport};

use super::settings::connections_max;

/// A listener for clients, its protocols, and its URLs: two if an `http` and an `https` URL have
/// the same address.
pub(super) struct Listening {
    pub listener: Listener,
    pub protocols: Protocols,
    pub urls: Vec<Url>,
}

pub(super) async fn bind_all(config: &Config) -> Result<Vec<Listening>, String> {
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
        Ok(Listening {
            listener: Listener::bind(url, options).await?,
            protocols,
            urls: vec![url.clone()],
        })
    }

    /// Enables TLS if one of the URLs is `https`.
    pub(super) fn secure(&mut self, tls: &tls::TlsIdentities, files: u64) -> Result<(), String> {
        let (is_tls, is_plain) = (
            self.urls.iter().any(Url::is_tls),
            self.urls.iter().any(|url| !url.is_tls()),
        );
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

/// Accepts connections for ever. If one fails (too many open files, client
/// gone), continues after 5 ms.
pub(super) async fn accept_all(listeners: &[Listening], transport: &Transport) {
    let accepting = listeners
        .iter()
        .map(|listening| accept_one(&listening.listener, listening.protocols, transport));
    futures_util::future::join_all(accepting).await;
    // Without listeners, wait for ever.
    std::future::pending().await
}

pub(super) async fn accept_one(listener: &Listener, protocols: Protocols, transport: &Transport) {
    let mut reported = Instant::now() - Duration::from_secs(60);
    loop {
        let accepted = match listener.accept().await {
            Ok(accepted) => transport.accept(accepted, protocols).await,
            Err(why) => Err(why),
        };
        if let Err(why) = accepted {
            if reported.elapsed() > Duration::from_secs(10) {
                tracing::warn!(error = %why, "a connection was not accepted");
                reported = Instant::now();
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}
