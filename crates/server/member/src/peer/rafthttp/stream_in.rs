//! Reads messages from a peer: this member connects, and the peer writes them into its answer.
//!
//! Source: upstream `server/etcdserver/api/rafthttp/stream.go`, `streamReader`.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use backoff::Backoff;
use http::{HeaderMap, StatusCode, header};
use replica::Input;
use state::lineage::Tag;
use state::membership::id_to_hex;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use transport::dial::Stream;
use transport::http_client;
use transport::http_stream::{self, BodyReader};
use transport::timed::Timed;
use transport::url::Url;

use super::error::{NO_ANSWER, PeerError, precondition};
use super::flow_control::FlowControl;
use super::headers::{CLUSTER_ID, PreconditionError, RAFT_TO, hex};
use super::running::{Peer, reject_unsupported};
use super::{removal, report};
use crate::Member;
use crate::peer::codec::{Decoder, Frame, Kind};
use crate::peer::lineage;
use crate::peer_versions::OLD_ETCD;

/// Minimum time between two attempts to connect. Source: upstream `DialRetryFrequency`.
const RETRY: Duration = Duration::from_millis(100);
/// Longest time between two attempts, reached after several failures. If the peer connects to this
/// member, the next attempt follows at once.
const RETRY_MAX: Duration = Duration::from_millis(500);
/// Starts a quarter above [`RETRY`], which jitter therefore never undercuts.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(125), RETRY_MAX);
/// Maximum size of one socket read with TLS, in bytes: a typical batch of large entries.
const READ_AHEAD_BYTES: usize = 64 << 10;
/// Longest reason for a refusal that is kept.
const REASON_BYTES_MAX: usize = 1 << 10;

/// A stream, and the peer's lineage when it began.
struct Opened {
    body: BodyReader,
    lineage: Tag,
}

/// Reads until the peer is removed. Reconnects when a connection ends.
pub(crate) async fn read_for_ever(peer: Rc<Peer>, kind: Kind) {
    let (local, remote) = peer.ids();
    tracing::info!(
        "stream-reader-type" = kind.name(),
        "local-member-id" = local,
        "remote-peer-id" = remote,
        "started stream reader with remote peer"
    );

    let mut backoff = BACKOFF;
    let mut was_connected = false;
    loop {
        let began = Instant::now();
        let mut retry = RETRY;
        match dial(&peer, kind).await {
            Err(why) => {
                if matches!(why, PeerError::Removed) {
                    peer.context.report_removed();
                }
                // The port refuses connections, so the process has ended; a partition would be
                // silent. If the peer was the leader, an election can begin early.
                if was_connected && why.is_refused() {
                    was_connected = false;
                    report::gone(&peer.context.member, peer.id);
                }
                peer.deactivate(kind.name(), "dial", &why.to_string());
                retry = backoff.pause();
            }
            Ok(stream) => {
                backoff = BACKOFF;
                was_connected = true;
                peer.activate();
                tracing::info!(
                    "stream-reader-type" = kind.name(),
                    "local-member-id" = local,
                    "remote-peer-id" = remote,
                    "established TCP streaming connection with remote peer"
                );

                let why = read_and_renew(&peer, kind, stream).await;
                let error = why.as_ref().map_or("EOF".to_owned(), PeerError::to_string);
                tracing::warn!(
                    "stream-reader-type" = kind.name(),
                    "local-member-id" = local,
                    "remote-peer-id" = remote,
                    error,
                    "lost TCP streaming connection with remote peer"
                );
                if let Some(why) = why {
                    peer.deactivate(kind.name(), "read", &why.to_string());
                }
            }
        }

        let left = retry.saturating_sub(began.elapsed());
        tokio::select! {
            () = sleep(left) => {}
            () = peer.came_by_itself(kind) => sleep(RETRY.saturating_sub(began.elapsed())).await,
        }
    }
}

/// Like [`read`], but opens the next connection before the managed certificates of this one expire.
/// The peer then closes the old stream cleanly, and no message is lost.
async fn read_and_renew(peer: &Peer, kind: Kind, mut stream: Opened) -> Option<PeerError> {
    let member = &peer.context.member;
    let mut trust = member.tls.members.trust_changes();
    loop {
        // Outside the `LocalSet`, which would add a second scheduler to each message.
        let mut reader = JoinSet::new();
        reader.spawn(read(member.clone(), peer.id, kind, stream));
        let mut ended = std::pin::pin!(async { reader.join_all().await.pop().flatten() });
        let Some(managed) = &member.settings().managed else {
            return ended.await;
        };

        // Each certificate has about half of its lifetime left at a handshake.
        let due = Duration::from_secs(managed.lifetime / 3);
        tokio::select! {
            why = &mut ended => return why,
            _ = timeout(due, trust.changed()) => {}
        }

        match dial(peer, kind).await {
            Ok(next) => stream = next,
            Err(_) => return ended.await,
        }
        let _ = timeout(transport::tls::GRACE, ended).await;
        peer.activate();
    }
}

async fn dial(peer: &Peer, kind: Kind) -> Result<Opened, PeerError> {
    reject_unsupported(&peer.context.member, peer.id)?;
    let url = peer.urls.borrow().pick().ok_or(PeerError::NoUrl)?;
    let dialed = dial_at(peer, kind, &url).await;
    if dialed.is_err() {
        peer.urls.borrow_mut().failed(&url);
    }
    dialed
}

async fn dial_at(peer: &Peer, kind: Kind, url: &Url) -> Result<Opened, PeerError> {
    let (dialer, timeouts) = (&peer.context.dialer, peer.context.timeouts);
    let socket = dialer.dial_reading_ahead(url, READ_AHEAD_BYTES).await;
    let socket = socket.map_err(http_client::Error::Dial)?;
    let socket = Box::new(Timed::new(socket, Some(timeouts.read), timeouts.write));
    let response = timeout(timeouts.read, request(peer, kind, url, socket)).await;
    response.map_err(|_| NO_ANSWER)?
}

async fn request(peer: &Peer, kind: Kind, url: &Url, socket: Stream) -> Result<Opened, PeerError> {
    let (local, remote) = peer.ids();
    let host = http_client::host_of(url)
        .parse()
        .map_err(http_client::Error::Host)?;
    let mut headers = HeaderMap::from_iter([(header::HOST, host), (RAFT_TO, hex(peer.id))]);
    peer.introduce(&mut headers);
    let path = format!("/raft/stream/{}/{local}", kind.path());
    let (head, body) = http_stream::get(socket, &path, &headers).await?;

    let theirs = head.headers.first(CLUSTER_ID.as_str()).unwrap_or_default();
    let theirs = String::from_utf8_lossy(theirs);
    let is_member = theirs == id_to_hex(peer.context.own.cluster_id);

    match StatusCode::from_u16(head.status) {
        Ok(StatusCode::OK | StatusCode::GONE) if !is_member => {
            Err(PeerError::NotMember(head.status))
        }
        Ok(StatusCode::OK) => {
            let lineage = Tag::parse(
                head.headers
                    .first(lineage::TAG.as_str())
                    .unwrap_or_default(),
            );
            Ok(Opened { body, lineage })
        }
        Ok(status @ StatusCode::GONE) => {
            if removal::is_reported(status, &read_reason(body).await?) {
                return Err(PeerError::Removed);
            }
            Err(PeerError::StreamStatus(head.status))
        }
        Ok(StatusCode::NOT_FOUND) => Err(PeerError::Unknown(remote, local)),
        Ok(StatusCode::PRECONDITION_FAILED) => {
            let why = precondition(&read_reason(body).await?);
            log_refused(peer, &why, &theirs);
            Err(why)
        }
        _ => Err(PeerError::StreamStatus(head.status)),
    }
}

async fn read_reason(mut body: BodyReader) -> Result<Vec<u8>, PeerError> {
    let mut text = Vec::new();
    while text.len() < REASON_BYTES_MAX && body.read(|more| text.extend_from_slice(more)).await? {}
    text.truncate(REASON_BYTES_MAX);
    Ok(text)
}

fn log_refused(peer: &Peer, why: &PeerError, theirs: &str) {
    let (local, remote) = peer.ids();
    match why {
        PeerError::Refused(PreconditionError::IncompatibleVersion) => tracing::warn!(
            "local-member-id" = local,
            "remote-peer-id" = remote,
            error = %why,
            hint = OLD_ETCD,
            "request sent was ignored by remote peer due to server version incompatibility"
        ),
        PeerError::Refused(PreconditionError::ClusterIdMismatch) => tracing::warn!(
            "remote-peer-id" = remote,
            "remote-peer-cluster-id" = theirs,
            "local-member-id" = local,
            "local-member-cluster-id" = id_to_hex(peer.context.own.cluster_id),
            error = %why,
            "request sent was ignored by remote peer due to cluster ID mismatch"
        ),
        _ => {}
    }
}

/// Reads until the stream ends. Returns the error, or `None` if the peer ended it.
async fn read(
    member: Arc<Member>,
    peer: u64,
    kind: Kind,
    Opened { mut body, lineage }: Opened,
) -> Option<PeerError> {
    let mut flow_control = FlowControl::default();
    let mut decoder = Decoder::new(kind, member.member_id, peer);
    let metrics = member.links.metrics(peer);
    loop {
        let mut messages = Vec::new();
        let mut malformed = None;
        let mut bytes = 0;
        let decode = |mut piece: &[u8]| {
            bytes += piece.len();
            while malformed.is_none() {
                match decoder.next_frame(&mut piece) {
                    Ok(Some(Frame::Message(message))) => messages.push(Input::Peer(message)),
                    Ok(Some(Frame::Alive)) => {}
                    Ok(None) => break,
                    Err(why) => malformed = Some(why),
                }
            }
        };
        match body.read(decode).await {
            Ok(true) => {}
            Ok(false) => return None,
            Err(why) => return Some(why.into()),
        }

        if let Err(why) = reject_unsupported(&member, peer) {
            return Some(why);
        }
        if !member.lineage_tag().accepts(lineage) {
            return Some(PeerError::Refused(PreconditionError::LineageMismatch));
        }

        metrics.received_bytes.add(bytes as u64);
        if !messages.is_empty() {
            if kind == Kind::MsgApp {
                metrics.appends_received.add(messages.len(), bytes);
                flow_control
                    .pause_until(|| member.has_room_for(&messages))
                    .await;
            }
            hand_over(&member, peer, messages);
        }
        if let Some(why) = malformed {
            return Some(PeerError::Content(why.to_string()));
        }
    }
}

fn hand_over(member: &Member, peer: u64, messages: Vec<Input>) {
    let dropped = report::received(member, messages);
    if dropped > 0 {
        let metrics = member.links.metrics(peer);
        metrics.received_failures.add(dropped as u64);
        let (local, remote) = (id_to_hex(member.member_id), id_to_hex(peer));
        tracing::warn!(
            "local-member-id" = local,
            "remote-peer-id" = remote,
            dropped,
            "dropped internal Raft message since receiving buffer is full (overloaded network)"
        );
    }
}
