//! Sends snapshots to members that fell behind: the raft message, then the rows of the latest view.
//!
//! The rows are encoded during the transfer, as a backend file or as [`rows`]. The view is pinned,
//! so writes continue. Memory is bounded, and there is no temporary file. Source: upstream
//! `server/etcdserver/api/rafthttp/snapshot_sender.go`.

use std::io;
use std::ops::ControlFlow;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::{TryStreamExt as _, stream};
use http_body::Frame;
use http_body_util::StreamBody;
use proto::raftpb::Message;
use replica::snapshots::{announcement, index_of};
use state::ReadView;
use state::membership::id_to_hex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout};

use super::error::{NO_ANSWER, PeerError};
use super::running::Peer;
use super::snapshot_in::DATA_BYTES;
use super::{pipeline, report, rows};
use crate::backend_file::{Blob, file_of, no_thread, spawn};
use crate::peer::codec;

/// Time limit for the peer to install a snapshot that was sent completely. Each write
/// has its own, shorter limit.
const TIMEOUT: Duration = Duration::from_secs(600);
const REFUSED_PAUSE: Duration = Duration::from_secs(2);
const PATH: &str = "/raft/snapshot";
/// Content type of a backend file.
const FILE: &str = "application/octet-stream";
/// Pieces of rows that may wait for a slow peer.
const PIECES_AHEAD: usize = 4;

/// Sends the snapshots that raft asks for, until the peer is removed.
pub(crate) async fn send_for_ever(peer: Rc<Peer>) {
    while let Some(message) = peer.links().next_snapshot(peer.id).await {
        // Reports the result to raft when dropped, even if this task is aborted. Until then, raft
        // sends nothing else to the peer.
        let mut reported = Reported {
            peer: peer.clone(),
            is_sent: false,
        };

        let began = Instant::now();
        let sent = &peer.metrics.snapshots_sent;
        let _in_flight = sent.begin();
        match send(&peer, *message).await {
            Ok(()) => {
                reported.is_sent = true;
                sent.succeeded.inc();
                sent.took.observe(began.elapsed());
                peer.activate();
            }
            Err(why) => {
                sent.failed.inc();
                peer.metrics.sent_failures.inc();
                if matches!(why, PeerError::Removed) {
                    peer.context.report_removed();
                }
                peer.request_failed("sendMsgSnap", "post", &why.to_string());
                report::unreachable(&peer.context.member, peer.id);
            }
        }
    }
}

struct Reported {
    peer: Rc<Peer>,
    is_sent: bool,
}

impl Drop for Reported {
    fn drop(&mut self) {
        report::snapshot_sent(&self.peer.context.member, self.peer.id, self.is_sent);
    }
}

async fn send(peer: &Peer, message: Message) -> Result<(), PeerError> {
    if let Err(why) = peer.context.member.verify_copy(peer.id).await {
        tracing::error!(
            "remote-peer-id" = id_to_hex(peer.id),
            "not sending snapshot: {why}"
        );
        // Raft asks again at once, and each attempt starts a comparison of the data.
        tokio::time::sleep(REFUSED_PAUSE).await;
        return Err(PeerError::Content(why.to_string()));
    }

    let view = Arc::new(peer.context.member.view.load().lent());
    let bytes = view.live_bytes();
    let takes_rows = peer.takes_rows.get();
    let message = if takes_rows {
        announcement(&view, message, true)
    } else {
        with_document(view.clone(), message).await?
    };
    let (form, pieces) = if takes_rows {
        (rows::ROWS, rows_of(view, ()))
    } else {
        (FILE, file_of(view, ()))
    };
    let pieces = pieces.map_err(|status| PeerError::Content(status.to_string()))?;

    let index = index_of(&message);
    let log = |text: &'static str| {
        let peer = id_to_hex(peer.id);
        tracing::info!("snapshot-index" = index, "remote-peer-id" = peer, "{text}");
    };
    log("sending database snapshot");
    let posted = post(peer, &message, (form, bytes), pieces).await;
    match &posted {
        Ok(()) => log("sent database snapshot"),
        Err(why) => tracing::warn!(
            "snapshot-index" = index,
            "remote-peer-id" = id_to_hex(peer.id),
            error = why.to_string(),
            "failed to send database snapshot"
        ),
    }
    posted
}

/// Completes the message for a member of etcd. Runs on its own thread: keys of the v2 API can make
/// many megabytes of JSON, and the calling thread also sends heartbeats.
async fn with_document(view: Arc<ReadView>, message: Message) -> Result<Message, PeerError> {
    let (done, complete) = oneshot::channel();
    let body = move || {
        // The peer may be gone by now.
        let _ = done.send(announcement(&view, message, false));
    };
    spawn("snapshot-v2", Box::new(body))
        .map_err(|why| PeerError::Content(no_thread(&why).to_string()))?;
    let complete = complete.await;
    complete.map_err(|_| PeerError::Content("failed to encode the snapshot's v2 store".into()))
}

/// Encodes the rows of a view on a new thread. The number beside each piece is 0 only for the last.
/// The thread holds `place` until it ends.
pub(crate) fn rows_of(
    view: Arc<ReadView>,
    place: impl Send + 'static,
) -> Result<mpsc::Receiver<Blob>, crate::Error> {
    let (pieces, inbox) = mpsc::channel(PIECES_AHEAD);
    let body = move || {
        let _place = place;
        let written = rows::write(&view, |piece, is_last| {
            let sent = pieces.blocking_send(Ok((piece, u64::from(!is_last))));
            match sent {
                Ok(()) => ControlFlow::Continue(()),
                Err(_) => ControlFlow::Break(()),
            }
        });
        if let Err(fault) = written {
            // Fails only if the transfer was aborted.
            let _ = pieces.blocking_send(Err(fault.into()));
        }
    };
    spawn("snapshot-rows", Box::new(body)).map_err(|why| no_thread(&why))?;
    Ok(inbox)
}

/// Sends the message and the pieces. The number beside a piece is 0 only for the last; without that
/// one, the snapshot is incomplete.
async fn post(
    peer: &Peer,
    message: &Message,
    (form, bytes): (&'static str, u64),
    mut pieces: mpsc::Receiver<Blob>,
) -> Result<(), PeerError> {
    // Wait for the first piece before connecting. To compute the size of a file, all keys are
    // walked first, and the peer could time out.
    let mut next = pieces.recv().await;
    let mut connection = peer.connect().await?;
    let url = connection.url.clone();

    let (outbox, mut body) = mpsc::channel(1);
    let body = stream::poll_fn(move |cx| body.poll_recv(cx)).map_ok(Frame::data);
    let mut request = pipeline::request(peer, PATH, form, StreamBody::new(body));
    request.headers_mut().insert(DATA_BYTES, bytes.into());

    let feeding = async move {
        let mut head = BytesMut::new();
        codec::put_message(message, &mut head);
        if outbox.send(Ok(head.freeze())).await.is_err() {
            return;
        }
        loop {
            let (piece, left) = match next {
                Some(Ok((piece, left))) => (Ok(piece), left),
                // Break the connection, so that the peer cannot accept an incomplete snapshot.
                Some(Err(status)) => (Err(status.into()), 0),
                None => (Err(io::Error::other("the snapshot is truncated")), 0),
            };
            peer.metrics
                .sent_bytes
                .add(piece.as_ref().map_or(0, Bytes::len) as u64);
            let is_over = piece.is_err() || left == 0;
            if outbox.send(piece).await.is_err() || is_over {
                return;
            }
            next = pieces.recv().await;
        }
    };
    let answering = async {
        let answer = connection.http.send(request).await?;
        pipeline::check(peer, PATH, answer).await
    };

    // A rejection may arrive before everything was sent.
    let answered = {
        tokio::pin!(feeding, answering);
        tokio::select! {
            answered = &mut answering => answered,
            () = &mut feeding => timeout(TIMEOUT, answering)
                .await
                .unwrap_or(Err(NO_ANSWER)),
        }
    };
    if answered.is_err() {
        peer.urls.borrow_mut().failed(&url);
    }
    answered
}
