//! The state of a connection and of its streams.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use crate::frame::{self, PREFACE, flag, kind};
use crate::head::Heads;
use crate::hpack::encode::Encoder;
use crate::output::Output;
use crate::pings::Strikes;
use crate::receive::{Block, Payload};
use crate::send::{Client, Unsent};
use crate::{Broken, Code};

/// Window of every new stream and connection without a setting. Source: RFC 9113, section 6.9.2.
const WINDOW_DEFAULT: u32 = 65_535;
/// Streams of which we remember that we ended them before the client did.
const ENDED_MAX: usize = 100;
/// Requests that a client may give up at once. Each answer and each millisecond adds one.
const RESET_BUDGET: u32 = 1_000;
pub(crate) const RESET_BUDGET_MAX: u32 = 100_000;

/// Limits for a client.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Requests at the same time.
    pub streams_max: u32,
    /// Bytes of a body that wait to be read, for one stream and for all.
    pub stream_window: u32,
    pub connection_window: u32,
    /// Size of the headers of a request, as HPACK counts it.
    pub header_bytes_max: usize,
    /// Shortest interval between the pings of a client with a call in progress.
    pub ping_gap_min: Duration,
}

/// A connection whose streams each hold a `T` of the caller.
pub struct Connection<T> {
    pub(crate) limits: Limits,
    pub(crate) phase: Phase,

    /// Bytes of the preface that have arrived.
    pub(crate) preface: usize,
    pub(crate) has_settings: bool,
    /// The beginning of a frame, if the rest has not arrived.
    pub(crate) held: Vec<u8>,
    /// The DATA frame whose payload arrives.
    pub(crate) payload: Option<Payload>,
    /// The headers that arrive in several frames.
    pub(crate) block: Option<Block>,
    pub(crate) heads: Heads,
    pub(crate) strikes: Strikes,
    /// How many more requests the client may give up at once.
    pub(crate) reset_budget: u32,
    /// The time up to which milliseconds were added.
    pub(crate) calmed: Duration,
    /// Time of the last call of [`Connection::next`].
    pub(crate) now: Duration,
    pub(crate) received: Window,

    pub(crate) streams: BTreeMap<u32, Stream<T>>,
    /// The newest stream of the client.
    pub(crate) newest: u32,
    pub(crate) ended: VecDeque<u32>,

    pub(crate) output: Output,
    pub(crate) encoder: Encoder,
    pub(crate) client: Client,
    /// Streams that could send, if the connection could.
    pub(crate) ready: VecDeque<u32>,
    /// Long answers whose turn came while the rest of the window was kept for short ones.
    pub(crate) held_back: VecDeque<u32>,
    /// Streams that have room for more data again.
    pub(crate) roomy: Vec<u32>,
    /// Bytes of all answers that wait in their streams.
    pub(crate) unsent: usize,
    /// The part of them whose answers are complete.
    pub(crate) unsent_complete: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    Open,
    /// The client was asked to open no more streams, and may not have read that yet.
    Leaving,
    /// New streams are refused.
    Closing,
    /// Nothing more is read or written.
    Over,
}

pub(crate) struct Stream<T> {
    pub own: T,
    pub opened: Duration,
    pub received: Window,
    /// Bytes of the body that were not read yet.
    pub unread: u32,
    /// Bytes of the body that must still come, if the client named its length.
    pub content_left: Option<u64>,
    /// Whether the client has sent all of its request.
    pub is_whole: bool,
    /// Whether the beginning of the answer was sent.
    pub is_begun: bool,
    /// Bytes of the answer's body that were sent.
    pub sent: u64,
    /// Bytes that the client takes before it must open the window again.
    pub window: i64,
    /// The part of the answer that waits for a window.
    pub unsent: Option<Box<Unsent>>,
}

/// The window that the client may fill.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Window {
    left: u32,
    /// Bytes that were read since the last WINDOW_UPDATE.
    credit: u32,
    size: u32,
}

impl Window {
    pub(crate) fn new(size: u32) -> Self {
        Window {
            left: size,
            credit: 0,
            size,
        }
    }

    /// Takes bytes that arrive. Returns whether they are allowed.
    pub(crate) fn take(&mut self, bytes: u32) -> bool {
        let left = self.left.checked_sub(bytes);
        self.left = left.unwrap_or(0);
        left.is_some()
    }

    /// Returns by how much to open the window, after `bytes` were read. That is worth a frame when
    /// half of it is used up.
    pub(crate) fn give(&mut self, bytes: u32) -> Option<u32> {
        self.credit += bytes;
        assert!(
            self.credit <= self.size - self.left,
            "more was read than has arrived"
        );
        if self.credit < self.size / 2 {
            return None;
        }
        self.left += self.credit;
        Some(std::mem::take(&mut self.credit))
    }

    /// Bytes that arrived and were not read.
    #[cfg(test)]
    pub(crate) fn missing(&self) -> u32 {
        self.size - self.left - self.credit
    }
}

impl<T: Default> Connection<T> {
    pub fn new(limits: Limits) -> Self {
        let mut connection = Connection {
            limits,
            phase: Phase::Open,
            preface: 0,
            has_settings: false,
            held: Vec::new(),
            payload: None,
            block: None,
            heads: Heads::default(),
            strikes: Strikes::new(limits.ping_gap_min),
            reset_budget: RESET_BUDGET,
            calmed: Duration::ZERO,
            now: Duration::ZERO,
            received: Window::new(limits.connection_window.max(WINDOW_DEFAULT)),
            streams: BTreeMap::new(),
            newest: 0,
            ended: VecDeque::new(),
            output: Output::default(),
            encoder: Encoder::default(),
            client: Client::default(),
            ready: VecDeque::new(),
            held_back: VecDeque::new(),
            roomy: Vec::new(),
            unsent: 0,
            unsent_complete: 0,
        };
        connection.greet();
        connection
    }

    /// Sends our settings. Source: RFC 9113, section 6.5.2.
    fn greet(&mut self) {
        let settings = [
            (3, self.limits.streams_max),
            (4, self.limits.stream_window),
            (6, self.limits.header_bytes_max as u32),
        ];
        let mut payload = Vec::with_capacity(18);
        for (name, value) in settings {
            payload.extend_from_slice(&u16::to_be_bytes(name));
            payload.extend_from_slice(&value.to_be_bytes());
        }
        frame::put(self.output.own(), kind::SETTINGS, 0, 0, &payload);
        let more = self.limits.connection_window.saturating_sub(WINDOW_DEFAULT);
        if more > 0 {
            self.open_window(0, more);
        }
    }
}

impl<T> Connection<T> {
    /// Whether the client has sent enough to recognize its protocol.
    pub fn is_decided(&self) -> bool {
        self.preface == PREFACE.len()
    }

    /// The caller's value of a stream. `None`: the stream is over.
    pub fn stream(&mut self, id: u32) -> Option<&mut T> {
        self.streams.get_mut(&id).map(|stream| &mut stream.own)
    }

    /// Number of requests that are not answered.
    pub fn streams(&self) -> usize {
        self.streams.len()
    }

    /// Bytes for the client.
    pub fn output(&mut self) -> &mut Output {
        &mut self.output
    }

    /// Whether everything is answered and sent, after a request to shut down or a broken rule.
    pub fn is_done(&self) -> bool {
        let is_over = match self.phase {
            Phase::Open | Phase::Leaving => false,
            Phase::Closing => self.streams.is_empty(),
            Phase::Over => true,
        };
        is_over && self.output.is_empty()
    }

    /// Asks the client to open no more streams. Those that are open go on.
    pub fn shut_down(&mut self) {
        if self.phase == Phase::Open {
            self.phase = Phase::Leaving;
            // Streams that are on their way are still answered. The answer to the ping shows that
            // there are no more.
            self.goaway(u32::MAX >> 1, Code::NoError, "");
            self.ping();
        }
    }

    /// Refuses new streams while this many are open, whatever limit the client has learned.
    pub fn limit_streams(&mut self, streams_max: u32) {
        self.limits.streams_max = streams_max;
    }

    /// Sends a ping.
    pub fn ping(&mut self) {
        frame::put(self.output.own(), kind::PING, 0, 0, b"quorate?");
    }

    /// Ends the connection because of a broken rule.
    pub(crate) fn fail(&mut self, broken: Broken) {
        self.goaway(self.newest, broken.code, broken.why);
        self.phase = Phase::Over;
        self.streams.clear();
        (self.unsent, self.unsent_complete) = (0, 0);
    }

    pub(crate) fn goaway(&mut self, newest: u32, code: Code, why: &str) {
        let mut payload = newest.to_be_bytes().to_vec();
        payload.extend_from_slice(&(code as u32).to_be_bytes());
        payload.extend_from_slice(why.as_bytes());
        frame::put(self.output.own(), kind::GOAWAY, 0, 0, &payload);
    }

    /// Ends a stream, whether it is known or not.
    pub(crate) fn reset(&mut self, id: u32, code: Code) -> Option<T> {
        assert_ne!(id, 0, "the connection is no stream");
        let code = (code as u32).to_be_bytes();
        frame::put(self.output.own(), kind::RST_STREAM, 0, id, &code);
        if self.ended.len() == ENDED_MAX {
            self.ended.pop_front();
        }
        self.ended.push_back(id);
        self.remove(id)
    }

    /// Ends an answer that cannot be completed. The client sees an error.
    pub fn break_off(&mut self, id: u32) {
        if self.streams.contains_key(&id) {
            self.reset(id, Code::Internal);
        }
    }

    /// Forgets a stream.
    pub(crate) fn remove(&mut self, id: u32) -> Option<T> {
        let stream = self.streams.remove(&id)?;
        if self.streams.is_empty() {
            // An empty map may keep room for eleven streams, a third of an idle connection's memory.
            self.streams = BTreeMap::new();
        }
        self.give_back(stream.unread);
        if let Some(unsent) = stream.unsent {
            self.unsent -= unsent.bytes;
            self.unsent_complete -= unsent.complete_bytes();
        }
        assert!(self.unsent_complete <= self.unsent);
        assert!(
            self.unsent == 0 || !self.streams.is_empty(),
            "unsent bytes have no stream"
        );
        Some(stream.own)
    }

    /// Forgets a stream after its answer.
    pub(crate) fn finish(&mut self, id: u32) {
        self.reset_budget = RESET_BUDGET_MAX.min(self.reset_budget + 1);
        let is_whole = self.streams.get(&id).is_some_and(|stream| stream.is_whole);
        // As in grpc-go: the client need not send the rest of its request.
        let _ = if is_whole {
            self.remove(id)
        } else {
            self.reset(id, Code::NoError)
        };
    }

    /// The caller has read part of a body, so that the client may send more.
    pub fn read(&mut self, id: u32, bytes: usize) {
        let bytes = u32::try_from(bytes).expect("bodies wait within a window");
        let Some(stream) = self.streams.get_mut(&id) else {
            return;
        };
        assert!(
            bytes <= stream.unread,
            "{bytes} bytes read of {}",
            stream.unread
        );
        stream.unread -= bytes;
        if !stream.is_whole
            && let Some(more) = stream.received.give(bytes)
        {
            self.open_window(id, more);
        }
        self.give_back(bytes);
    }

    pub(crate) fn give_back(&mut self, bytes: u32) {
        if let Some(more) = self.received.give(bytes) {
            self.open_window(0, more);
        }
    }

    fn open_window(&mut self, stream: u32, more: u32) {
        let more = more.to_be_bytes();
        frame::put(self.output.own(), kind::WINDOW_UPDATE, 0, stream, &more);
    }

    /// Counts a ping, and answers it.
    pub(crate) fn answer_ping(&mut self, payload: &[u8]) -> Result<(), Broken> {
        if self.strikes.ping(self.now, !self.streams.is_empty()) {
            return Err(Broken {
                code: Code::EnhanceYourCalm,
                why: "too_many_pings",
            });
        }
        frame::put(self.output.own(), kind::PING, flag::ACK, 0, payload);
        Ok(())
    }
}
