//! Serves the peer port: listens, accepts connections, and routes each request by its path.
//!
//! There are limits that etcd lacks: on connections, and on the time for a header. Source: upstream
//! `server/etcdserver/api/etcdhttp/peer.go`.

use std::convert::Infallible;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use config::Config;
use http::{HeaderValue, Request, Response, header};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::sync::Semaphore;
use transport::dial;
use transport::listen::{Accepted, Listener, Security, SocketOptions};
use transport::origins::{self, Access, Lists};
use transport::timed::Timed;
use transport::tls::{Acceptor, Address, TlsIdentity};
use transport::url::Url;

use super::copies::Wanted;
use super::handlers;
use super::rafthttp::{self, Body};
use super::response::{Rejection, refuse};
use crate::Member;

/// Open connections per listener: two streams, four posts and a probe for each of some dozens of
/// members. Further connections are closed at once.
const CONNECTIONS_MAX: usize = 512;
/// Time limit for the header of a request, and for the pause between two requests.
const HEADER: Duration = Duration::from_secs(10);
/// Bounds TLS handshakes as if a listener had this many connections: at most half may be pending.
const HANDSHAKES_MAX: usize = 256;

/// Listeners for the peer URLs, and the event loop that will serve them.
pub struct Ports {
    pub(super) runtime: tokio::runtime::Runtime,
    pub(super) listeners: Vec<(Listener, Url)>,
}

impl Ports {
    /// Binds the configured peer URLs. Connections wait until [`super::Peers::start`].
    ///
    /// # Errors
    /// An address is in use or does not exist. Scripts look for the text.
    pub fn bind(config: &Config) -> Result<Ports, String> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(|why| format!("no event loop: {why}"))?;
        let options = SocketOptions {
            reuse_port: config.socket.reuse_port,
        };
        let mut listeners = Vec::new();
        for url in &config.urls.listen_peer {
            let listener = runtime.block_on(Listener::bind(url, options))?;
            listeners.push((listener, url.clone()));
        }
        Ok(Ports { runtime, listeners })
    }

    /// The listeners, in the order of the configured URLs.
    pub fn listeners(&self) -> impl Iterator<Item = &(Listener, Url)> {
        self.listeners.iter()
    }

    /// Enables TLS for the listeners with an `https` URL.
    ///
    /// # Errors
    /// There is no certificate to serve with.
    pub fn secure(&mut self, side: &Arc<TlsIdentity>) -> Result<(), String> {
        for (listener, url) in self.listeners.iter_mut().filter(|(_, url)| url.is_tls()) {
            let acceptor = Acceptor::new(side.clone(), Address::Checked, HANDSHAKES_MAX)
                .map_err(|why| format!("cannot listen on TLS for {}: {why}", url.host_port()))?;
            listener.secure(Security::Tls(acceptor));
        }
        Ok(())
    }
}

/// State shared by the connections of one listener.
struct Port {
    member: Arc<Member>,
    raft: rafthttp::Handlers,
    write_timeout: Duration,
    connections: Semaphore,
}

/// Accepts connections for ever.
pub(crate) async fn accept_for_ever(
    listener: Listener,
    url: Url,
    member: Arc<Member>,
    raft: rafthttp::Handlers,
    write_timeout: Duration,
) {
    tracing::info!(address = listener.address(), url = %url, "serving peer traffic");
    let port = Rc::new(Port {
        member,
        raft,
        write_timeout,
        connections: Semaphore::new(CONNECTIONS_MAX),
    });
    loop {
        match listener.accept().await {
            Ok(accepted) => {
                let port = port.clone();
                tokio::task::spawn_local(async move { port.serve(accepted).await });
            }
            Err(why) => {
                tracing::warn!(error = %why, "a connection of a peer was not accepted");
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

impl Port {
    async fn serve(&self, accepted: Accepted) {
        // Count established connections only: the TLS listener itself limits pending handshakes.
        // Errors are already logged.
        let Ok(Some((stream, _))) = Box::pin(accepted.open()).await else {
            return;
        };
        let Ok(_open) = self.connections.try_acquire() else {
            return;
        };
        if let Some(stream) = stream.tcp()
            && dial::prepare(stream).is_err()
        {
            return;
        }
        let io = TokioIo::new(Timed::new(stream, None, self.write_timeout));
        let service = service_fn(|request| async {
            let answer = self.answer_unless_refused(request).await;
            Ok::<_, Infallible>(answer)
        });
        // Errors are logged elsewhere: by the stream on this connection, or
        // by the peer that dialled.
        let _ = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(HEADER)
            .serve_connection(io, service)
            .await;
    }

    /// Web pages can reach this port, too. Members use any host name, so only pages are checked.
    async fn answer_unless_refused(&self, request: Request<Incoming>) -> Response<Body> {
        let settings = self.member.settings();
        let lists = Lists {
            hosts: &settings.host_whitelist,
            origins: &settings.cors,
        };
        let access = {
            let sender = origins::sender(&request, false);
            sender.may_be_page().then(|| lists.check(&sender))
        };
        let answer = match access.as_ref().and_then(|access| access.refusal(false)) {
            Some(refusal) => Err(refuse(refusal.status, refusal.body.trim_end())),
            None => self.answer(request).await,
        };
        let mut answer = answer.unwrap_or_else(|rejection| rejection.map(Body::from));
        let headers = answer.headers_mut();
        let nosniff = HeaderValue::from_static("nosniff");
        headers.insert(header::X_CONTENT_TYPE_OPTIONS, nosniff);
        if let Some(access) = access.filter(Access::is_restricted) {
            access.add_headers(headers);
        }
        answer
    }

    async fn answer(&self, request: Request<Incoming>) -> Result<Response<Body>, Rejection> {
        let path = request.uri().path();
        if path == "/raft" || path.starts_with("/raft/") {
            return self.raft.answer(request).await;
        }
        if let Some(wanted) = Wanted::parse(path) {
            return super::donation::answer(
                &self.member,
                wanted,
                request.method(),
                request.headers(),
            )
            .await;
        }
        let answer = handlers::answer(&self.member, request).await?;
        Ok(answer.map(Body::from))
    }
}
