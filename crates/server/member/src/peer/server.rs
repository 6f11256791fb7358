//! Serves the peer port: listens, accepts connections, and routes each request by its path.
//!
//! [`routes`] lists the paths and their authorization.
//!
//! There are limits that etcd lacks: on connections, and on the time for a header. Source: upstream
//! `server/etcdserver/api/etcdhttp/peer.go`.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use config::Config;
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode, header};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use state::membership::{Member as ClusterMember, id_from_hex, id_to_hex};
use tokio::sync::Semaphore;
use transport::dial;
use transport::listen::{Accepted, Listener, Remote, Security, SocketOptions, Stream};
use transport::origins::{self, Access, Target};
use transport::timed::Timed;
use transport::tls::{Acceptor, Address, TlsIdentity};
use transport::url::Url;

use super::client::{PeerClient, UNKNOWN_SENDER, proof};
use super::handlers;
use super::lineage;
use super::rafthttp::{self, Body};
use super::repair::protocol::{CLUSTER_ID, RepairRequest, SERVER_FROM};
use super::repair::serve as repair;
use super::response::{Rejection, TEXT, not_found, refuse, with_type};
use super::routes::{self, Route};
use crate::Member;
use crate::certificates::enrollment::Joining;

mod binding;
mod starting;
mod waiting;

pub use waiting::Waiting;

/// Time limit per peer URL for a member to confirm its request.
const PROOF_TIMEOUT: Duration = Duration::from_secs(2);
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
    is_managed: bool,
}

impl Ports {
    /// Binds the configured peer URLs. Connections wait until [`super::Peers::start`].
    ///
    /// # Errors
    /// An address is in use or does not exist. Scripts look for the text.
    pub fn bind(config: &Config) -> Result<Ports, String> {
        let runtime = transport::runtime()?;
        let options = SocketOptions {
            reuse_port: config.socket.reuse_port,
        };
        let mut listeners = Vec::new();
        for url in &config.urls.listen_peer {
            let listener = runtime.block_on(Listener::bind(url, options));
            let listener = listener.map_err(|why| why.explain("listen-peer-urls"))?;
            listeners.push((listener, url.clone()));
        }
        Ok(Ports {
            runtime,
            listeners,
            is_managed: config.managed_dir.is_some(),
        })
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
    /// See [`super::Options::known`].
    known: Vec<ClusterMember>,
    raft: rafthttp::Handlers,
    write_timeout: Duration,
    connections: Semaphore,
    joining: Joining,
}

/// Accepts connections for ever.
pub(crate) async fn accept_for_ever(
    listener: Listener,
    url: Url,
    member: Arc<Member>,
    known: Vec<ClusterMember>,
    raft: rafthttp::Handlers,
    write_timeout: Duration,
) {
    tracing::info!(address = listener.address(), url = %url, "serving peer traffic");
    let port = Rc::new(Port {
        member,
        known,
        raft,
        write_timeout,
        connections: Semaphore::new(CONNECTIONS_MAX),
        joining: Joining::for_members(),
    });
    loop {
        match listener.accept().await {
            Ok(accepted) => {
                let port = port.clone();
                tokio::task::spawn_local(async move { port.serve(accepted).await });
            }
            Err(why) => {
                tracing::warn!(error = %why, "failed to accept a peer connection");
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

impl Port {
    async fn serve(&self, accepted: Accepted) {
        // Count established connections only: the TLS listener itself limits pending handshakes.
        // Errors are already logged.
        let Ok(Some((stream, remote))) = Box::pin(accepted.open()).await else {
            return;
        };
        let serving = self.serve_open(stream, &remote);
        match &remote.review {
            None => serving.await,
            Some(review) => tokio::select! {
                () = serving => {}
                () = review.until_peer_rejected() => {}
            },
        }
    }

    async fn serve_open(&self, stream: Stream, remote: &Remote) {
        let certified = match (&self.member.settings().managed, &remote.certificate) {
            (None, _) => None,
            (Some(_), Some(names)) => {
                Some(ca::Binding::parse(&names.common_name).unwrap_or_default())
            }
            (Some(managed), None) => {
                return Box::pin(self.joining.serve(&self.member, managed, stream, remote)).await;
            }
        };

        let Ok(_open) = self.connections.try_acquire() else {
            return;
        };
        if let Some(stream) = stream.tcp()
            && dial::prepare(stream).is_err()
        {
            return;
        }

        // A stream's response bypasses hyper: the service hands it over and never completes, and
        // `stream_writer` takes the socket.
        let mut socket = Timed::new(stream, None, self.write_timeout);
        let (divert, mut diverted) = tokio::sync::mpsc::channel(1);
        let service = service_fn(|request: Request<Incoming>| async {
            let version = request.version();
            let answer = self.answer_unless_refused(request, certified).await;
            let (mut head, body) = answer.into_parts();
            let Body::Stream(body) = body else {
                return Ok::<_, !>(Response::from_parts(head, body));
            };
            head.version = version;
            let _ = divert.try_send((head, body));
            std::future::pending().await
        });

        // Errors are logged elsewhere: by the stream on this connection, or
        // by the peer that dialled.
        let requests = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(HEADER)
            .serve_connection(TokioIo::new(&mut socket), service);
        let stream = tokio::select! {
            _ = requests => None,
            stream = diverted.recv() => stream,
        };
        if let Some((head, body)) = stream {
            rafthttp::stream_writer::serve(Box::new(socket), &head, *body).await;
        }
    }

    /// Web pages can reach this port, too. Members use any host name, so only pages are checked.
    async fn answer_unless_refused(
        &self,
        request: Request<Incoming>,
        certified: Option<ca::Binding>,
    ) -> Response<Body> {
        let lists = self.member.settings().origin_lists();
        let access = {
            let sender = origins::sender(&request, false);
            sender.may_be_browser().then(|| lists.check(&sender))
        };
        let refusal = access
            .as_ref()
            .and_then(|access| access.refusal(Target::Ordinary));
        let answer = match refusal {
            Some(refusal) => Err(refuse(refusal.status, refusal.body.trim_end())),
            None => self.answer(request, certified).await,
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

    /// `certified` is the member in the caller's managed certificate.
    async fn answer(
        &self,
        request: Request<Incoming>,
        certified: Option<ca::Binding>,
    ) -> Result<Response<Body>, Rejection> {
        if let Some(certified) = certified {
            binding::check(&self.member, &request, certified)?;
        }

        let path = request.uri().path();
        let (route, access, rest) = routes::find(path).ok_or_else(not_found)?;
        let member = &self.member;
        // A restarted member sends no Raft request until a peer has seen its history, and one
        // that waits beside a restored cluster only surveys it.
        if matches!(route, Route::Raft | Route::History | Route::Members) {
            self.raft.note_sender(request.headers());
        }
        if access != routes::Access::Any
            && lineage::is_mismatch(member.lineage_tag(), member.cluster_id, request.headers())
        {
            return Err(refuse(StatusCode::PRECONDITION_FAILED, lineage::MISMATCH));
        }

        // The caller relies on this member's list, which is outdated during the replay.
        if route == Route::History && member.own_lineage.is_replaying(&member.view.load()) {
            return Err(refuse(
                StatusCode::SERVICE_UNAVAILABLE,
                &super::client::starting(member.cluster_id),
            ));
        }

        let certified = certified.map(|own| own.member_id);
        let response = match (route, access) {
            (_, routes::Access::Member) => {
                // An added member must be able to report why it has not got the member list yet.
                let is_blank = member.view.load().members().members.is_empty();
                let known = if is_blank && route == Route::Report {
                    &self.known[..]
                } else {
                    &[]
                };
                let caller = identify(member, request.headers(), known).await?;
                let method = request.method();
                if route == Route::Repair {
                    let wanted = RepairRequest::parse(path).ok_or_else(not_found)?;
                    return repair::answer(member, wanted, caller, method, request.headers()).await;
                }
                handlers::answer_member(member, caller, method, route, rest).await
            }
            (Route::Raft, _) => return self.raft.answer(request, certified).await,
            (Route::Proof, _) => confirm(&member.peer_client, path),
            _ => handlers::answer(member, request, certified).await,
        };
        Ok(response?.map(Body::from))
    }
}

/// Returns the id of the member that has sent a request with these headers. See [`proof`].
/// It must be in the member list, or in `known`.
async fn identify(
    member: &Member,
    headers: &HeaderMap,
    known: &[ClusterMember],
) -> Result<u64, Rejection> {
    let text = |name| {
        headers
            .get(name)
            .and_then(|value: &HeaderValue| value.to_str().ok())
    };
    if text(CLUSTER_ID).and_then(id_from_hex) != Some(member.cluster_id) {
        return Err(refuse(
            StatusCode::PRECONDITION_FAILED,
            "cluster ID mismatch",
        ));
    }

    let view = member.view.load_full();
    let id = text(SERVER_FROM).and_then(id_from_hex);
    let id = id.filter(|id| *id != member.member_id);
    let find = |id| (view.members().get(id)).or_else(|| known.iter().find(|it| it.id == id));
    let Some(named) = id.and_then(find).cloned() else {
        return Err(refuse(StatusCode::FORBIDDEN, UNKNOWN_SENDER));
    };
    drop(view);

    let number = text(proof::PROOF).unwrap_or_default();
    let client = &member.peer_client;
    let checked = client.check_proof((named.id, named.peer_urls()), number, PROOF_TIMEOUT);
    checked.await.map(|()| named.id).map_err(|why| {
        let status = if why.may_pass() {
            StatusCode::SERVICE_UNAVAILABLE
        } else {
            StatusCode::FORBIDDEN
        };
        let id = id_to_hex(named.id);
        let urls = named.peer_urls().join(",");
        let text = format!(
            "member {id} has not confirmed this request at {urls} ({why}); it must run Quorate \
             at these peer URLs"
        );
        refuse(status, &text)
    })
}

/// Answers `GET /members/proof/…`.
fn confirm(client: &PeerClient, path: &str) -> Result<Response<Bytes>, Rejection> {
    if client.confirms(path) {
        Ok(with_type(TEXT, path.to_owned()))
    } else {
        Err(refuse(
            StatusCode::NOT_FOUND,
            "no such request is in flight",
        ))
    }
}
