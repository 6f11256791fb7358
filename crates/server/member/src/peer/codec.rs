//! Encodes and decodes the frames of the two streams between members, and the head of a snapshot.
//!
//! ```text
//! message stream   | size: u64 BE | raftpb.Message |     MsgHeartbeat from 0 to 0: keepalive
//!
//! msgapp stream    | 0 |                                 keepalive
//!                  | 1 | count: u64 BE | count x (size: u64 BE | raftpb.Entry) | commit: u64 BE |
//!                  | 2 | size: u64 BE | raftpb.Message |
//!
//! snapshot body    | size: u64 BE | raftpb.Message | the backend file, up to the end |
//! ```
//! A frame of kind 1 continues the frame before it: each side of a connection remembers the term
//! and the last index, and derives the rest of the message from them.
//!
//! Received bytes are not trusted. Memory is allocated only for bytes that have arrived, and any
//! deviation from this format ends the connection. Sent frames follow it exactly, because etcd
//! panics on a frame that it can't read. Source: upstream
//! `server/etcdserver/api/rafthttp/{msg_codec,msgappv2_codec}.go`.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Message as _;
use proto::raftpb::{Entry, Message, MessageType};

/// Largest message on a stream, in bytes. Source: upstream `readBytesLimit`.
pub(crate) const STREAM_FRAME_MAX: u64 = 512 << 20;
/// Largest message before a snapshot, in bytes. Source: upstream (3.6 and
/// later) `snapshotLimitByte`.
pub(crate) const SNAPSHOT_MESSAGE_MAX: u64 = 64 << 20;
/// Largest buffer that a decoder keeps between frames.
const BUFFER_BYTES_KEPT: usize = 512 << 10;

/// The two streams between members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Log entries from a leader.
    MsgApp,
    /// All other messages, and log entries while the other stream is closed.
    Message,
}

impl Kind {
    pub(crate) const ALL: [Kind; 2] = [Kind::MsgApp, Kind::Message];

    /// Name of the stream in its path.
    pub(crate) fn path(self) -> &'static str {
        match self {
            Kind::MsgApp => "msgapp",
            Kind::Message => "message",
        }
    }

    /// Name of the stream in log lines.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Kind::MsgApp => "stream MsgApp v2",
            Kind::Message => "stream Message",
        }
    }
}

/// A decoded frame.
#[derive(Debug, PartialEq)]
pub(crate) enum Frame {
    /// A keepalive.
    Alive,
    Message(Box<Message>),
}

/// Reasons to end a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Malformed {
    #[error("failed to parse type {0} in msgappv2 stream")]
    FrameKind(u8),
    #[error("rafthttp: error limit exceeded")]
    TooLarge,
    #[error("the length of a frame does not match its content")]
    Content,
    #[error("entries are not consecutive")]
    Gap,
}

const FRAME_ALIVE: u8 = 0;
const FRAME_ENTRIES: u8 = 1;
const FRAME_MESSAGE: u8 = 2;

/// Type of a message. An unknown type counts as `MsgHup`, which is never accepted from the network.
pub(crate) fn kind_of(message: &Message) -> MessageType {
    message
        .r#type
        .map_or(Ok(MessageType::MsgHup), MessageType::try_from)
        .unwrap_or(MessageType::MsgHup)
}

/// Approximate memory of a message, in bytes. Looks only at the lengths of its entries.
pub(crate) fn weight(message: &Message) -> usize {
    let entries = message.entries.iter();
    64 + entries
        .map(|entry| 48 + entry.data.as_ref().map_or(0, Bytes::len))
        .sum::<usize>()
}

/// Encodes the frames of one connection.
#[derive(Debug)]
pub(crate) struct Encoder {
    kind: Kind,
    /// Term and last index of the frame before, which the reader remembers, too.
    at: Option<(u64, u64)>,
}

impl Encoder {
    pub(crate) fn new(kind: Kind) -> Encoder {
        Encoder { kind, at: None }
    }

    /// Appends the frame of a message.
    pub(crate) fn message(&mut self, message: &Message, out: &mut BytesMut) {
        if self.kind == Kind::MsgApp {
            assert_eq!(
                kind_of(message),
                MessageType::MsgApp,
                "only entries go over their stream"
            );
            if self.continues(message) {
                return self.entries(message, out);
            }
            out.put_u8(FRAME_MESSAGE);
            self.at = follows(message);
        }
        put_message(message, out);
    }

    /// Appends a keepalive.
    pub(crate) fn alive(&self, out: &mut BytesMut) {
        match self.kind {
            Kind::MsgApp => out.put_u8(FRAME_ALIVE),
            Kind::Message => put_message(&link_heartbeat(), out),
        }
    }

    /// Whether the reader can derive everything except entries and commit index.
    fn continues(&self, message: &Message) -> bool {
        let (term, index) = (message.term(), message.index());
        self.at == Some((term, index))
            && message.log_term() == term
            && message.context.is_none()
            && message
                .entries
                .iter()
                .zip(index + 1..)
                .all(|(entry, index)| entry.index() == index)
    }

    fn entries(&mut self, message: &Message, out: &mut BytesMut) {
        out.put_u8(FRAME_ENTRIES);
        out.put_u64(message.entries.len() as u64);
        for entry in &message.entries {
            let size = entry.encoded_len();
            out.reserve(size + 8);
            out.put_u64(size as u64);
            entry.encode(out).expect(GROWS);
        }
        out.put_u64(message.commit());
        self.at = Some((
            message.term(),
            message.index() + message.entries.len() as u64,
        ));
    }
}

/// Appends the size of a message and the message: a frame of the message stream,
/// or the head of a snapshot.
pub(crate) fn put_message(message: &Message, out: &mut BytesMut) {
    let size = message.encoded_len();
    out.reserve(size + 8);
    out.put_u64(size as u64);
    message.encode(out).expect(GROWS);
}

const GROWS: &str = "a buffer that grows has room";

fn link_heartbeat() -> Message {
    Message {
        r#type: Some(MessageType::MsgHeartbeat as i32),
        to: Some(0),
        from: Some(0),
        ..Default::default()
    }
}

fn is_link_heartbeat(message: &Message) -> bool {
    kind_of(message) == MessageType::MsgHeartbeat && message.from() == 0 && message.to() == 0
}

/// Term and last index after a complete message.
fn follows(message: &Message) -> Option<(u64, u64)> {
    let last = message.entries.last();
    let index = last.map_or(message.index(), Entry::index);
    Some((message.term(), index))
}

/// Decodes the frames of one connection, from pieces of any size.
///
/// Each frame gets an allocation of its exact size. Its entries keep that allocation alive, and the
/// limits of the log count only their lengths.
#[derive(Debug)]
pub(crate) struct Decoder {
    kind: Kind,
    local: u64,
    remote: u64,
    at: Option<(u64, u64)>,
    /// Beginning of an incomplete frame.
    partial: Vec<u8>,
    scan: Scan,
}

/// Progress in finding the end of the current frame, so that no entry is looked at twice.
#[derive(Debug, Default)]
struct Scan {
    /// Offset just after the last complete entry.
    at: usize,
    /// Number of entries from `at` on; `None` before their count has arrived.
    entries: Option<u64>,
}

/// Result of [`Scan::go_on`].
enum Extent {
    /// The frame's size in bytes.
    Whole(usize),
    /// A lower bound of the size, while more is not known.
    AtLeast(usize),
}

impl Decoder {
    /// Decodes messages from `remote` to `local`.
    pub(crate) fn new(kind: Kind, local: u64, remote: u64) -> Decoder {
        Decoder {
            kind,
            local,
            remote,
            at: None,
            partial: Vec::new(),
            scan: Scan::default(),
        }
    }

    /// Consumes `piece` up to the end of the next frame. `None`: more bytes are needed.
    ///
    /// # Errors
    /// [`Malformed`]. The connection must be closed.
    pub(crate) fn next_frame(&mut self, piece: &mut &[u8]) -> Result<Option<Frame>, Malformed> {
        loop {
            let is_partial = !self.partial.is_empty();
            let seen = if is_partial { &self.partial } else { *piece };
            match self.scan.go_on(self.kind, seen)? {
                Extent::Whole(size) if size <= seen.len() => {
                    self.scan = Scan::default();
                    let frame = Bytes::copy_from_slice(&seen[..size]);
                    piece.advance(size - self.partial.len());
                    self.partial.clear();
                    if self.partial.capacity() > BUFFER_BYTES_KEPT {
                        self.partial = Vec::new();
                    }
                    return self.parse(frame).map(Some);
                }
                _ if piece.is_empty() => return Ok(None),
                Extent::Whole(size) | Extent::AtLeast(size) => {
                    let count = (size - self.partial.len()).min(piece.len());
                    self.partial.extend_from_slice(&piece[..count]);
                    piece.advance(count);
                }
            }
        }
    }

    fn parse(&mut self, mut frame: Bytes) -> Result<Frame, Malformed> {
        if self.kind == Kind::MsgApp {
            match frame.get_u8() {
                FRAME_ALIVE => return Ok(Frame::Alive),
                FRAME_ENTRIES => return self.parse_entries(frame),
                _ => {}
            }
        }

        frame.advance(8);
        let message = Message::decode(frame).map_err(|_| Malformed::Content)?;
        if is_link_heartbeat(&message) {
            return Ok(Frame::Alive);
        }

        if self.kind == Kind::MsgApp {
            if kind_of(&message) != MessageType::MsgApp {
                return Err(Malformed::Content);
            }
            self.at = follows(&message);
        }
        Ok(Frame::Message(Box::new(message)))
    }

    fn parse_entries(&mut self, mut frame: Bytes) -> Result<Frame, Malformed> {
        let (term, index) = self.at.ok_or(Malformed::Gap)?;
        // Limited by the size of the frame, since every entry takes at least eight bytes.
        let count = frame.get_u64() as usize;
        let mut entries = Vec::with_capacity(count);
        for expected in (index + 1..).take(count) {
            let size = frame.get_u64() as usize;
            let entry = Entry::decode(frame.split_to(size)).map_err(|_| Malformed::Content)?;
            if entry.index() != expected {
                return Err(Malformed::Gap);
            }
            entries.push(entry);
        }

        self.at = Some((term, index + count as u64));
        Ok(Frame::Message(Box::new(Message {
            r#type: Some(MessageType::MsgApp as i32),
            to: Some(self.local),
            from: Some(self.remote),
            term: Some(term),
            log_term: Some(term),
            index: Some(index),
            commit: Some(frame.get_u64()),
            entries,
            ..Default::default()
        })))
    }
}

impl Scan {
    /// Finds the size of the frame at the beginning of `seen`. A later call with more bytes of the
    /// same frame continues the search.
    fn go_on(&mut self, kind: Kind, seen: &[u8]) -> Result<Extent, Malformed> {
        if kind == Kind::Message {
            return Ok(match length_at(seen, 0)? {
                Some(size) => Extent::Whole(8 + size),
                None => Extent::AtLeast(8),
            });
        }
        match seen.first() {
            None => Ok(Extent::AtLeast(1)),
            Some(&FRAME_ALIVE) => Ok(Extent::Whole(1)),
            Some(&FRAME_MESSAGE) => Ok(match length_at(seen, 1)? {
                Some(size) => Extent::Whole(9 + size),
                None => Extent::AtLeast(9),
            }),
            Some(&FRAME_ENTRIES) => self.entries(seen),
            Some(&kind) => Err(Malformed::FrameKind(kind)),
        }
    }

    fn entries(&mut self, seen: &[u8]) -> Result<Extent, Malformed> {
        let mut left = match self.entries {
            Some(left) => left,
            None => {
                let Some(count) = length_at(seen, 1)? else {
                    return Ok(Extent::AtLeast(9));
                };
                self.at = 9;
                count as u64
            }
        };

        while left > 0 {
            let Some(size) = length_at(seen, self.at)? else {
                break;
            };
            let at = self.at + 8 + size;
            if at as u64 > STREAM_FRAME_MAX {
                return Err(Malformed::TooLarge);
            }
            if at > seen.len() {
                break;
            }
            self.at = at;
            left -= 1;
        }
        self.entries = Some(left);

        // The commit index follows the last entry.
        if left == 0 {
            return Ok(Extent::Whole(self.at + 8));
        }
        let size = length_at(seen, self.at)?.unwrap_or(0);
        Ok(Extent::AtLeast(self.at + 8 + size))
    }
}

/// The length at `at`; `None` if its eight bytes have not all arrived.
fn length_at(seen: &[u8], at: usize) -> Result<Option<usize>, Malformed> {
    let Some(bytes) = seen.get(at..at + 8) else {
        return Ok(None);
    };
    let length = u64::from_be_bytes(bytes.try_into().expect("eight bytes"));
    if length > STREAM_FRAME_MAX {
        return Err(Malformed::TooLarge);
    }
    Ok(Some(length as usize))
}

/// Checks the size of the message before a snapshot.
///
/// # Errors
/// It exceeds [`SNAPSHOT_MESSAGE_MAX`].
pub(crate) fn message_size(size: u64) -> Result<usize, Malformed> {
    if size > SNAPSHOT_MESSAGE_MAX {
        return Err(Malformed::TooLarge);
    }
    Ok(size as usize)
}

#[cfg(test)]
mod tests;
