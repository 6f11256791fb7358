//! Receives snapshots: the raft message, then [`rows`] or a backend file.
//!
//! ```text
//!   connection --pieces--> thread --rows--------------> segments beside the live ones --> replica
//!                                 --file, until whole--> its rows, the same way
//! ```
//! One snapshot is received at a time. At most [`PIECES_AHEAD`] pieces wait for the disk, so a slow
//! disk slows the sender down. An incomplete snapshot leaves nothing behind. Source: upstream
//! `server/etcdserver/api/rafthttp/http.go`, `snapshotHandler`.

use std::ops::ControlFlow;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use http::{HeaderName, Request, StatusCode, header};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use prost::Message as _;
use proto::raftpb::{Message, MessageType};
use replica::Input;
use replica::snapshots::index_of;
use state::membership::id_to_hex;
use storage::bolt::Entry;
use storage::fault::{Fault, FaultKind};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout};

use super::headers::{program, text_of};
use super::rows::{self, Rows};
use super::running::Context;
use crate::Member;
use crate::notices::Topic;
use crate::peer::codec::{self, Malformed};
use crate::peer_versions::PeerVersion;
use crate::threads::snapshots::{self, Form, SnapshotReceiver};

/// Pieces that may wait for the disk. One read from the connection makes one piece.
const PIECES_AHEAD: usize = 16;

/// The header with the size of the sender's live data. etcd sends none.
pub(super) const DATA_BYTES: HeaderName = HeaderName::from_static("x-quorate-data-bytes");

/// Status and text that reject a snapshot.
pub(crate) type SnapshotError = (StatusCode, String);

/// Receives the snapshot in a request. The caller has checked the sender. `room` reserves memory
/// for the Raft message that precedes the data, and returns false if none is left.
///
/// # Errors
/// The answer to the sender, in etcd's words where etcd has some.
pub(crate) async fn receive(
    context: &Context,
    request: Request<Incoming>,
    room: impl FnMut(usize) -> bool,
    admit: impl FnOnce(&Message) -> Result<(), SnapshotError>,
) -> Result<(), SnapshotError> {
    let began = Instant::now();
    let is_rows = text_of(request.headers(), &header::CONTENT_TYPE) == rows::ROWS;
    let sender = program(request.headers());
    let data_bytes = text_of(request.headers(), &DATA_BYTES).parse().unwrap_or(0);

    let mut body = ChunkReader {
        body: request.into_body(),
        rest: Bytes::new(),
        timeout: context.timeouts.read,
    };
    let message = body.message(room).await.map_err(|why| {
        tracing::warn!(
            "local-member-id" = id_to_hex(context.own.member_id),
            error = why,
            "failed to decode Raft message"
        );
        let text = format!("failed to decode raft message ({why})");
        (StatusCode::BAD_REQUEST, text)
    })?;

    let from = message.from();
    let metrics = context.member.links.metrics(from);
    metrics.received_bytes.add(message.encoded_len() as u64);
    if codec::kind_of(&message) != MessageType::MsgSnap {
        metrics.snapshots_received.failed.inc();
        let text = "wrong raft message type".to_owned();
        return Err((StatusCode::BAD_REQUEST, text));
    }
    admit(&message)?;

    let _in_flight = metrics.snapshots_received.begin();
    let index = index_of(&message);
    let log = |text: &'static str, bytes: u64| {
        tracing::info!(
            "local-member-id" = id_to_hex(context.own.member_id),
            "remote-snapshot-sender-id" = id_to_hex(from),
            "incoming-snapshot-index" = index,
            "incoming-snapshot-size-bytes" = bytes,
            took = format!("{:?}", began.elapsed()),
            "{text}"
        );
    };

    log("receiving database snapshot", 0);
    match save(context, body, message, (is_rows, data_bytes), sender).await {
        Ok(bytes) => {
            log("received and saved database snapshot", bytes);
            metrics.received_bytes.add(bytes);
            metrics.snapshots_received.succeeded.inc();
            metrics.snapshots_received.took.observe(began.elapsed());
            Ok(())
        }
        Err(why) => {
            tracing::warn!(
                "local-member-id" = id_to_hex(context.own.member_id),
                "remote-snapshot-sender-id" = id_to_hex(from),
                "incoming-snapshot-index" = index,
                error = why,
                "failed to save incoming database snapshot"
            );
            metrics.snapshots_received.failed.inc();
            let text = format!("failed to save KV snapshot ({why})");
            Err((StatusCode::INTERNAL_SERVER_ERROR, text))
        }
    }
}

/// Reads a request body in chunks, with a timeout.
struct ChunkReader {
    body: Incoming,
    rest: Bytes,
    timeout: Duration,
}

impl ChunkReader {
    /// The next piece; `None` at the end.
    async fn next(&mut self) -> Result<Option<Bytes>, String> {
        if !self.rest.is_empty() {
            return Ok(Some(std::mem::take(&mut self.rest)));
        }
        loop {
            let frame = timeout(self.timeout, self.body.frame()).await;
            let frame = frame.map_err(|_| "the sender has stopped".to_owned())?;
            let Some(frame) = frame else {
                return Ok(None);
            };
            let frame = frame.map_err(|why| format!("connection lost: {why}"))?;
            if let Ok(data) = frame.into_data()
                && !data.is_empty()
            {
                return Ok(Some(data));
            }
        }
    }

    /// Reads `size` bytes. The next read begins after them.
    async fn exactly(
        &mut self,
        size: usize,
        room: &mut impl FnMut(usize) -> bool,
    ) -> Result<Bytes, String> {
        let mut whole = BytesMut::new();
        while whole.len() < size {
            let ended = if whole.is_empty() {
                "EOF"
            } else {
                "unexpected EOF"
            };
            let mut piece = self.next().await?.ok_or(ended)?;
            let taken = piece.split_to(piece.len().min(size - whole.len()));
            if !room(taken.len()) {
                return Err("too much inbound peer data".to_owned());
            }
            whole.extend_from_slice(&taken);
            self.rest = piece;
        }
        Ok(whole.freeze())
    }

    async fn message(&mut self, mut room: impl FnMut(usize) -> bool) -> Result<Message, String> {
        let mut head = self.exactly(8, &mut room).await?;
        let size = codec::message_size(head.get_u64());
        let size = size.map_err(|why: Malformed| why.to_string())?;
        let message = self.exactly(size, &mut room).await?;
        Message::decode(message).map_err(|why| why.to_string())
    }
}

/// Passes the body to a thread that stores it. Returns its size in bytes.
async fn save(
    context: &Context,
    mut body: ChunkReader,
    message: Message,
    (is_rows, data_bytes): (bool, u64),
    sender: PeerVersion,
) -> Result<u64, String> {
    let door = context.snapshots.clone();
    let member = context.member.clone();
    let (pieces, inbox) = mpsc::channel(PIECES_AHEAD);
    let (done, outcome) = oneshot::channel();
    let mut arriving = BodyReceiver { inbox, bytes: 0 };

    let take = move || {
        // Clients should not wait for a download that is bound to fail. It is still tried, because
        // the file system may compress it.
        let index = index_of(&message);
        if let Some(missing) = door.missing_bytes(data_bytes)
            && missing > snapshots::allowance(data_bytes)
        {
            report_no_room(&member, index, Some(missing));
        }

        let taken = if is_rows {
            take_rows(&door, &mut arriving, message)
        } else {
            take_file(&door, &mut arriving, message, sender)
        };
        match &taken {
            Ok(()) => member.notices().clear(Topic::SNAPSHOT_SPACE),
            Err(why) if why.is_lack_of_room() => {
                report_no_room(&member, index, door.missing_bytes(data_bytes));
                door.wait_for_room(data_bytes);
            }
            Err(_) => {}
        }
        let taken = taken.map_err(|why| why.to_string());
        // Fails only if the request was dropped meanwhile.
        let _ = done.send(taken.map(|()| arriving.bytes));
    };
    std::thread::Builder::new()
        .name("snapshot-in".into())
        .spawn(take)
        .map_err(|why| format!("cannot spawn snapshot thread: {why}"))?;

    loop {
        let piece = body.next().await?;
        let is_end = piece.is_none();
        // Sending fails if the thread has given up; `outcome` has the reason.
        if pieces.send(piece).await.is_err() || is_end {
            break;
        }
    }
    outcome
        .await
        .unwrap_or_else(|_| Err("member stopping".to_owned()))
}

fn report_no_room(member: &Member, index: u64, missing_bytes: Option<u64>) {
    member.report(Input::NoRoomForSnapshot(index));
    let amount = missing_bytes.map_or("room".to_owned(), |bytes| {
        format!("{} MiB more", bytes.div_ceil(1 << 20))
    });
    let message = format!(
        "this member cannot catch up, because the leader's snapshot does not fit beside its own data. \
         It needs {amount}: free or add disk space, or replace the member"
    );
    member.notices().report(Topic::SNAPSHOT_SPACE, &message, "");
}

/// The snapshot thread's end of the body channel. `None` marks the end of the body. If the channel
/// closes earlier, the sender has aborted.
struct BodyReceiver {
    inbox: mpsc::Receiver<Option<Bytes>>,
    bytes: u64,
}

impl BodyReceiver {
    fn next(&mut self) -> Result<Option<Bytes>, Fault> {
        let piece = self.inbox.blocking_recv();
        let piece = piece.ok_or_else(|| broken(&"the sender aborted"))?;
        self.bytes += piece.as_ref().map_or(0, Bytes::len) as u64;
        Ok(piece)
    }
}

fn broken(why: &dyn std::fmt::Display) -> Fault {
    let text = format!("a snapshot from a peer: {why}");
    Fault::new(FaultKind::Corrupted, text)
}

/// Stores rows as they arrive.
fn take_rows(
    door: &SnapshotReceiver,
    arriving: &mut BodyReceiver,
    message: Message,
) -> Result<(), snapshots::SnapshotError> {
    door.take(message, Form::Rows, |take| {
        let mut rows = Rows::default();
        let mut flow = ControlFlow::Continue(());
        while let Some(piece) = arriving.next()? {
            let fed = rows.feed(piece, |bucket, key, value| {
                flow = take(bucket, key, value);
                flow
            });
            fed.map_err(|why| broken(&why))?;
            if flow.is_break() {
                return Ok(());
            }
        }
        rows.finish().map_err(|why| broken(&why))
    })
}

/// Collects a backend file, then stores its rows.
fn take_file(
    door: &SnapshotReceiver,
    arriving: &mut BodyReceiver,
    message: Message,
    sender: PeerVersion,
) -> Result<(), snapshots::SnapshotError> {
    let mut file = door.incoming_file()?;
    while let Some(piece) = arriving.next()? {
        file.append(&piece)?;
    }

    let reader = file.reader()?;
    door.take(message, Form::File { sender }, |take| {
        reader.for_each(|entry| match entry {
            // Ignore a bucket whose name is not UTF-8: etcd has none, and unknown
            // buckets are ignored anyway.
            Entry::Row { bucket, key, value } => match std::str::from_utf8(bucket) {
                Ok(bucket) => take(bucket, key, Bytes::copy_from_slice(value)),
                Err(_) => ControlFlow::Continue(()),
            },
            _ => ControlFlow::Continue(()),
        })
    })
}
