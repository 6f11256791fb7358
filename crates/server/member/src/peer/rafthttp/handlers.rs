//! Answers the requests below `/raft`, after checking their sender.
//!
//! Status codes and texts are etcd's. There are limits that etcd lacks: on the time for a piece of a
//! body, the size of a message, and the memory of all messages being received. Source: upstream
//! `server/etcdserver/api/rafthttp/http.go`.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use prost::Message as _;
use proto::raftpb::{Message, MessageType};
use replica::Input;
use state::membership::{id_from_hex, id_to_hex};
use tokio::time::{Instant, timeout, timeout_at};
use transport::url::Url;

use super::body::Body;
use super::headers::{self, CLUSTER_ID, RAFT_TO, SERVER_VERSION, text_of, version_value};
use super::membership::STRANGERS_MAX;
use super::removal;
use super::running::{Context, Running};
use super::stream_out::StreamBody;
use super::{probe, report, snapshot_in};
use crate::Member;
use crate::peer::codec::{self, Kind};
use crate::peer::lineage;
use crate::peer::response::{Rejection, TEXT, allow, not_found, refuse, with_type};
use crate::peer_versions::{OLD_ETCD, PeerVersion};

/// Time limit for the body of a message.
const BODY: Duration = Duration::from_secs(60);
/// Largest body of a message, in bytes.
const MESSAGE_MAX: usize = 64 << 20;
/// Limit in bytes for all bodies that are being received. A message that exceeds it is rejected.
const ARRIVING_MAX: usize = 256 << 20;
/// Response to a message that this member can't accept.
const UNPROCESSED: &str = "error processing raft message";

/// State shared by the connections of one listener.
pub(crate) struct Handlers {
    context: Rc<Context>,
    peers: Rc<RefCell<BTreeMap<u64, Running>>>,
    /// Bytes of messages being received.
    arriving: Cell<usize>,
    /// Snapshots being received: 0 or 1.
    snapshots: Cell<usize>,
}

/// A share of a counter. Dropping it gives the share back.
struct Held<'a> {
    of: &'a Cell<usize>,
    count: usize,
}

impl Held<'_> {
    /// Adds `more` to the share. Returns false, and adds nothing, if the
    /// counter would exceed `max`.
    fn add(&mut self, more: usize, max: usize) -> bool {
        let sum = self.of.get() + more;
        let is_room = sum <= max;
        if is_room {
            self.of.set(sum);
            self.count += more;
        }
        is_room
    }
}

impl Drop for Held<'_> {
    fn drop(&mut self) {
        self.of.set(self.of.get() - self.count);
    }
}

/// Records which program a peer runs.
fn note_program(member: &Arc<Member>, peer: u64, program: PeerVersion) {
    let is_quorate = program == PeerVersion::Quorate;
    member.links.set_is_quorate(peer, is_quorate);
    let peers = member.peers();
    if member
        .peer_versions
        .note(peer, program, |id| peers.contains(&id))
    {
        let member = member.clone();
        tokio::task::spawn_blocking(move || member.peer_versions.save());
    }
}

fn held(of: &Cell<usize>) -> Held<'_> {
    Held { of, count: 0 }
}

impl Handlers {
    pub(super) fn new(context: Rc<Context>, peers: Rc<RefCell<BTreeMap<u64, Running>>>) -> Self {
        Handlers {
            context,
            peers,
            arriving: Cell::new(0),
            snapshots: Cell::new(0),
        }
    }

    /// Reports an unknown sender to the startup checks, even if its request is then rejected.
    pub(crate) fn note_sender(&self, request: &http::HeaderMap) {
        if let Some((from, urls)) = headers::sender(request)
            && self.is_unknown(from)
        {
            let urls = urls.iter().map(Url::to_string).collect();
            self.context.member.gate.note_stranger(urls);
        }
    }

    /// Answers `/raft` and every path below it.
    pub(crate) async fn answer(
        &self,
        request: Request<Incoming>,
        certified: Option<u64>,
    ) -> Result<Response<Body>, Rejection> {
        if request.uri().path() == "/raft/probing" {
            return Ok(with_type(TEXT, probe::answer()).map(Body::from));
        }
        self.context.member.gate.pass().await;
        match request.uri().path() {
            "/raft" => self.message(request, certified).await,
            "/raft/snapshot" => self.snapshot(request, certified).await,
            path if path.starts_with("/raft/stream/") => self.stream(&request),
            _ => Err(not_found()),
        }
    }

    /// Handles `POST /raft`: one message.
    async fn message(
        &self,
        request: Request<Incoming>,
        certified: Option<u64>,
    ) -> Result<Response<Body>, Rejection> {
        let context = &self.context;
        allow(request.method(), Method::POST)?;
        let cluster = |refused: Rejection| with(refused, CLUSTER_ID, context.own.cluster());
        self.check(&request).map_err(cluster)?;
        let from = self.sender(&request);

        let unreadable = |text| {
            tracing::warn!(
                "local-member-id" = id_to_hex(context.own.member_id),
                "remote-peer-id" = from.map(id_to_hex),
                "failed to read Raft message"
            );
            if let Some(from) = from {
                context.member.links.metrics(from).received_failures.inc();
            }
            cluster(refuse(StatusCode::BAD_REQUEST, text))
        };
        let body = self.read(request.into_body(), MESSAGE_MAX).await;
        let body = body.ok_or_else(|| unreadable("error reading raft message"))?;
        let bytes = body.len() as u64;
        let message =
            Message::decode(body).map_err(|_| unreadable("error unmarshalling raft message"))?;
        let metrics = context.member.links.metrics(message.from());
        metrics.received_bytes.add(bytes);
        self.admit(&message, certified).map_err(cluster)?;

        // Snapshots have a path of their own. Without the data that follows there, drop the
        // message.
        let is_for_raft = codec::kind_of(&message) != MessageType::MsgSnap
            // The only member has added no other, so an unknown sender is of another lineage.
            && !(context.member.raft.reads_are_local() && self.is_unknown(message.from()));
        if is_for_raft
            && report::received(&context.member, vec![Input::Peer(Box::new(message))]) > 0
        {
            metrics.received_failures.inc();
            return Err(cluster(refuse(
                StatusCode::INTERNAL_SERVER_ERROR,
                UNPROCESSED,
            )));
        }
        Ok(self.done())
    }

    /// Handles `POST /raft/snapshot`.
    async fn snapshot(
        &self,
        request: Request<Incoming>,
        certified: Option<u64>,
    ) -> Result<Response<Body>, Rejection> {
        let context = &self.context;
        allow(request.method(), Method::POST)?;
        let cluster = |refused: Rejection| with(refused, CLUSTER_ID, context.own.cluster());
        self.check(&request).map_err(cluster)?;
        self.sender(&request);

        // Accept one snapshot at a time. The leader retries a rejected one.
        let mut place = held(&self.snapshots);
        let mut forbidden = None;
        let admit = |message: &Message| {
            if let Err(refused) = self.admit(message, certified) {
                forbidden = Some(refused);
                return Err((StatusCode::FORBIDDEN, String::new()));
            }
            if !place.add(1, 1) {
                let text = "failed to save KV snapshot (another one is in progress)".to_owned();
                return Err((StatusCode::INTERNAL_SERVER_ERROR, text));
            }
            Ok(())
        };

        let mut arriving = held(&self.arriving);
        let room = |bytes: usize| arriving.add(bytes, ARRIVING_MAX);
        if let Err((code, text)) = snapshot_in::receive(context, request, room, admit).await {
            let refused = forbidden.unwrap_or_else(|| refuse(code, &text));
            return Err(cluster(refused));
        }
        Ok(self.done())
    }

    /// The answer to an accepted message: 204, without a body.
    fn done(&self) -> Response<Body> {
        let mut done = Response::new(Body::empty());
        *done.status_mut() = StatusCode::NO_CONTENT;
        let cluster = self.context.own.cluster();
        done.headers_mut().insert(CLUSTER_ID, cluster);
        done
    }

    /// Handles `GET /raft/stream/`: the peer reads our messages for it from the answer.
    fn stream(&self, request: &Request<Incoming>) -> Result<Response<Body>, Rejection> {
        let (context, own) = (&self.context, &self.context.own);
        let version = context.member.version_for_peers();
        allow(request.method(), Method::GET)?;
        let refused = |refused: Rejection| {
            let refused = with(refused, CLUSTER_ID, own.cluster());
            with(refused, SERVER_VERSION, version_value(version))
        };
        let refuse = |code, text| refused(refuse(code, text));
        self.check(request).map_err(refused)?;

        let (kind, from) = request.uri().path()["/raft/stream/".len()..]
            .split_once('/')
            .and_then(|(kind, from)| Some((kind_named(kind)?, from)))
            .ok_or_else(|| refuse(StatusCode::NOT_FOUND, "invalid path"))?;
        let from =
            id_from_hex(from).ok_or_else(|| refuse(StatusCode::NOT_FOUND, "invalid from"))?;

        let local = id_to_hex(own.member_id);
        let remote = id_to_hex(from);
        if self.is_removed(from) {
            tracing::warn!(
                "local-member-id" = local,
                "remote-peer-id-from" = remote,
                "rejected stream from remote peer because it was removed"
            );
            return Err(refused(removal::reject_stream(own.cluster_id)));
        }
        if !self.is_member(from) {
            let urls = headers::urls_of(text_of(request.headers(), &headers::PEER_URLS));
            self.note_stranger(from, urls.unwrap_or_default());
            tracing::warn!(
                "local-member-id" = local,
                "remote-peer-id-from" = remote,
                "cluster-id" = id_to_hex(own.cluster_id),
                "failed to find remote peer in cluster"
            );
            return Err(refuse(StatusCode::NOT_FOUND, "error sender not found"));
        }
        let to = text_of(request.headers(), &RAFT_TO);
        if to != local {
            tracing::warn!(
                "local-member-id" = local,
                "remote-peer-id-header" = to,
                "remote-peer-id-from" = remote,
                "ignored streaming request; ID mismatch"
            );
            return Err(refuse(StatusCode::PRECONDITION_FAILED, "to field mismatch"));
        }

        let theirs = lineage::tag_in(request.headers());
        let body = StreamBody::attach(
            context.member.clone(),
            from,
            theirs,
            kind,
            context.timeouts.read,
        )
        .ok_or_else(|| refuse(StatusCode::NOT_FOUND, "error sender not found"))?;

        note_program(&context.member, from, headers::program(request.headers()));
        let peers = context.member.peers();
        (context.member.placement).peer_connected(from, request.headers(), &peers);
        if let Some(running) = self.peers.borrow().get(&from) {
            running.peer.has_come();
        }

        let mut answer = Response::new(Body::Stream(Box::new(body)));
        let headers = answer.headers_mut();
        headers.insert(SERVER_VERSION, version_value(version));
        headers.insert(CLUSTER_ID, own.cluster());
        lineage::announce(context.member.lineage_tag(), headers);
        Ok(answer)
    }

    /// Rejects senders of another cluster and of an incompatible version. Also notes whether the
    /// sender accepts snapshots as rows.
    fn check(&self, request: &Request<Incoming>) -> Result<(), Rejection> {
        let own = &self.context.own;
        let version = self.context.member.version_for_peers();
        let from = id_from_hex(text_of(request.headers(), &headers::SERVER_FROM));
        if let Some(from) = from
            && text_of(request.headers(), &CLUSTER_ID) == id_to_hex(own.cluster_id)
            && let Some(running) = self.peers.borrow().get(&from)
        {
            (running.peer.takes_rows).set(headers::is_quorate(request.headers()));
            running.peer.note_witness_support(request.headers());
            let supported = running.peer.check_witness_support();
            supported.map_err(|why| refuse(StatusCode::PRECONDITION_FAILED, &why.to_string()))?;
        }

        own.check(request.headers(), version).map_err(|refusal| {
            let headers = request.headers();
            tracing::warn!(
                "local-member-id" = id_to_hex(own.member_id),
                "local-member-cluster-id" = id_to_hex(own.cluster_id),
                "local-member-server-version" = version.to_string(),
                "remote-peer-server-name" = text_of(headers, &headers::SERVER_FROM),
                "remote-peer-server-version" = text_of(headers, &SERVER_VERSION),
                "remote-peer-cluster-id" = text_of(headers, &CLUSTER_ID),
                hint = headers::is_old_etcd(headers).then_some(OLD_ETCD),
                "request {}",
                refusal.text()
            );
            refuse(StatusCode::PRECONDITION_FAILED, refusal.text())
        })
    }

    /// Rejects a message that comes from a removed member, or is addressed to another member.
    /// Source: upstream `EtcdServer.Process`.
    fn admit(&self, message: &Message, certified: Option<u64>) -> Result<(), Rejection> {
        let local = self.context.own.member_id;
        let (from, to) = (message.from(), message.to());

        // A follower forwards these with their original sender.
        let is_forwarded = matches!(
            codec::kind_of(message),
            MessageType::MsgProp | MessageType::MsgReadIndex | MessageType::MsgTransferLeader
        );
        if !is_forwarded && certified.is_some_and(|id| id != from) {
            return Err(refuse(StatusCode::UNAUTHORIZED, UNPROCESSED));
        }
        if self.is_removed(from) {
            tracing::warn!(
                "local-member-id" = id_to_hex(local),
                "removed-member-id" = id_to_hex(from),
                "rejected Raft message from removed member"
            );
            return Err(removal::reject_post(self.context.own.cluster_id));
        }
        if to != local {
            tracing::warn!(
                "local-member-id" = id_to_hex(local),
                "mismatch-member-id" = id_to_hex(to),
                "rejected Raft message to mismatch member"
            );
            // Not 403: etcd takes that status for its removal.
            return Err(refuse(StatusCode::INTERNAL_SERVER_ERROR, UNPROCESSED));
        }
        Ok(())
    }

    fn is_removed(&self, id: u64) -> bool {
        let view = self.context.member.view.load();
        view.members().removed.contains(&id)
    }

    /// Whether this id has never been in the applied membership.
    fn is_unknown(&self, id: u64) -> bool {
        !self.is_removed(id) && self.context.member.view.load().members().get(id).is_none()
    }

    fn is_member(&self, id: u64) -> bool {
        let peers = self.peers.borrow();
        peers.get(&id).is_some_and(|running| running.is_member)
    }

    /// Id of the sender; `None` if the headers lack its id or its peer URLs.
    fn sender(&self, request: &Request<Incoming>) -> Option<u64> {
        let (from, urls) = headers::sender(request.headers())?;
        self.note_stranger(from, urls);
        Some(from)
    }

    /// Remembers the URLs of a member that is not a peer yet, so that it can be answered.
    fn note_stranger(&self, from: u64, urls: Vec<Url>) {
        let context = &self.context;
        let is_known = self.peers.borrow().contains_key(&from);
        if is_known || urls.is_empty() || from == context.own.member_id {
            return;
        }
        let mut strangers = context.strangers.borrow_mut();
        if strangers.len() < STRANGERS_MAX {
            strangers.push((from, urls));
            context.member.links.members_changed();
        }
    }

    /// Reads a whole body; `None` if it is too large, too slow, or incomplete.
    async fn read(&self, mut body: Incoming, max: usize) -> Option<Bytes> {
        let mut arriving = held(&self.arriving);
        let mut whole = BytesMut::new();
        let mut only = None;
        let until = Instant::now() + BODY;
        loop {
            let frame = timeout(self.context.timeouts.read, body.frame());
            let Some(frame) = timeout_at(until, frame).await.ok()?.ok()? else {
                return Some(only.unwrap_or_else(|| whole.freeze()));
            };
            let Ok(data) = frame.ok()?.into_data() else {
                continue;
            };
            if arriving.count + data.len() > max || !arriving.add(data.len(), ARRIVING_MAX) {
                return None;
            }

            // Nearly every message arrives in one piece, which needs no copy.
            match only.take() {
                None if whole.is_empty() => only = Some(data),
                first => {
                    whole.extend_from_slice(&first.unwrap_or_default());
                    whole.extend_from_slice(&data);
                }
            }
        }
    }
}

fn kind_named(name: &str) -> Option<Kind> {
    Kind::ALL.into_iter().find(|kind| kind.path() == name)
}

fn with(mut refused: Rejection, name: header::HeaderName, value: HeaderValue) -> Rejection {
    refused.headers_mut().insert(name, value);
    refused
}
