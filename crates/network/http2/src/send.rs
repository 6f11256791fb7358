//! Makes answers to frames, as far as the client's windows allow.

use std::collections::VecDeque;

use bytes::Bytes;
use http::{HeaderMap, StatusCode};

use crate::connection::{Connection, Stream};
use crate::frame::{HEAD_BYTES, Head, PAYLOAD_MAX, flag, kind};
use crate::hpack::encode::{Common, Encoder};
use crate::output::Output;

/// Data waits in its stream while this much is on its way to the socket.
const OUTPUT_MAX: usize = 256 << 10;
/// A stream with more unsent data has no room for more.
const UNSENT_MAX: usize = 256 << 10;
/// Streams that are over, and may stand in `Connection::ready` still.
const READY_SPARE: usize = 100;
const WINDOW_MAX: i64 = (1 << 31) - 1;
/// Bytes of a large window of the connection that long answers leave for short ones.
const RESERVE: i64 = 1 << 20;

/// The beginning of an answer.
#[derive(Clone, Copy, Debug)]
pub enum Start<'a> {
    /// Status 200 and gRPC's content type.
    Grpc,
    Http(StatusCode, &'a HeaderMap),
}

/// The end of an answer.
#[derive(Debug)]
pub enum End {
    /// The data was all.
    Plain,
    /// A gRPC call that succeeded.
    Success,
    Trailers(HeaderMap),
}

/// Limits that the client sets with its settings and windows.
#[derive(Debug)]
pub(crate) struct Client {
    /// Window of new streams.
    pub stream_window: i64,
    pub window: i64,
    /// The largest that the window has been.
    window_max: i64,
}

impl Client {
    /// How much of the connection's window a stream may use. Part of a large one is left for short
    /// answers: a client that does not read long ones yet may wait for a short one first.
    fn open_for(&self, unsent: &Unsent, sent: u64) -> i64 {
        let is_short = sent + unsent.bytes as u64 <= PAYLOAD_MAX as u64;
        if is_short {
            self.window
        } else {
            self.open_for_long()
        }
    }

    fn open_for_long(&self) -> i64 {
        if self.window_max < 8 * RESERVE {
            self.window
        } else {
            self.window - RESERVE
        }
    }
}

impl Default for Client {
    fn default() -> Self {
        Client {
            stream_window: 65_535,
            window: 65_535,
            window_max: 65_535,
        }
    }
}

/// The part of an answer that waits.
#[derive(Debug, Default)]
pub(crate) struct Unsent {
    data: VecDeque<Bytes>,
    pub bytes: usize,
    end: Option<End>,
    /// Whether the stream stands in `Connection::ready` or `Connection::held_back`.
    is_ready: bool,
}

impl Unsent {
    pub(crate) fn complete_bytes(&self) -> usize {
        if self.end.is_some() { self.bytes } else { 0 }
    }
}

impl<T> Connection<T> {
    /// Begins an answer. `is_last`: it has neither data nor trailers.
    pub fn start(&mut self, id: u32, start: Start<'_>, is_last: bool) {
        let Some(stream) = self.streams.get_mut(&id) else {
            return;
        };
        assert!(!stream.is_begun, "an answer begins once");
        stream.is_begun = true;
        let encoder = &mut self.encoder;
        block(&mut self.output, id, is_last, |out| {
            encoder.begin(out);
            match start {
                Start::Grpc => {
                    encoder.status(StatusCode::OK, out);
                    encoder.common(Common::Grpc, out);
                }
                Start::Http(status, headers) => {
                    encoder.status(status, out);
                    encoder.headers(headers, out);
                }
            }
        });
        self.strikes.sent();
        if is_last {
            self.finish(id);
        }
    }

    /// Sends part of a body, or lets it wait for a window.
    pub fn send(&mut self, id: u32, data: Bytes) {
        let Some(stream) = self.streams.get_mut(&id) else {
            return;
        };
        assert!(stream.is_begun, "data before the head of an answer");
        if !data.is_empty() {
            let unsent = stream.unsent.get_or_insert_default();
            unsent.bytes += data.len();
            self.unsent += data.len();
            self.unsent_complete += unsent.end.as_ref().map_or(0, |_| data.len());
            unsent.data.push_back(data);
            self.go_on(id);
        }
    }

    /// Sends the last part of a body, and ends the answer.
    pub fn end(&mut self, id: u32, data: Bytes, end: End) {
        let Some(stream) = self.streams.get_mut(&id) else {
            return;
        };
        assert!(stream.is_begun, "an answer ends before its head");
        // The usual case: everything leaves at once.
        let fits = data.len() <= PAYLOAD_MAX
            && data.len() as i64 <= stream.window.min(self.client.window)
            && stream.unsent.is_none()
            && self.output.len() < OUTPUT_MAX;
        if fits {
            stream.window -= data.len() as i64;
            self.client.window -= data.len() as i64;
            let is_last = matches!(end, End::Plain);
            if !data.is_empty() || is_last {
                frame(&mut self.output, id, data, is_last);
            }
            trailers(&mut self.output, &mut self.encoder, id, end);
            self.strikes.sent();
            self.finish(id);
            return;
        }
        let unsent = stream.unsent.get_or_insert_default();
        self.unsent_complete += unsent.bytes - unsent.complete_bytes() + data.len();
        unsent.bytes += data.len();
        self.unsent += data.len();
        if !data.is_empty() {
            unsent.data.push_back(data);
        }
        unsent.end = Some(end);
        self.go_on(id);
    }

    /// Whether a stream that is not over has room for more data. Without room,
    /// [`Connection::next_roomy`] names the stream later.
    pub fn has_capacity(&self, id: u32) -> bool {
        let unsent = self.streams.get(&id).and_then(|s| s.unsent.as_ref());
        unsent.is_none_or(|unsent| unsent.bytes < UNSENT_MAX)
    }

    /// Bytes of all answers that wait for the client to open its windows.
    pub fn unsent(&self) -> usize {
        self.unsent
    }

    /// The part of [`Connection::unsent`] whose answers are complete, unlike that of a watch.
    pub fn unsent_complete(&self) -> usize {
        self.unsent_complete
    }

    /// A stream that has room for more data again.
    pub fn next_roomy(&mut self) -> Option<u32> {
        self.roomy.pop()
    }

    /// Lets a stream send, if it has something to send and an open window.
    fn go_on(&mut self, id: u32) {
        if let Some(stream) = self.streams.get_mut(&id)
            && let Some(unsent) = &mut stream.unsent
            && !unsent.is_ready
            && (stream.window > 0 || unsent.data.is_empty())
        {
            unsent.is_ready = true;
            queue(&mut self.ready, id, unsent);
            if self.ready.len() + self.held_back.len() > 2 * self.streams.len() + READY_SPARE {
                // Streams that are over, before one that waits for the connection's window.
                self.ready.retain(|id| self.streams.contains_key(id));
                self.held_back.retain(|id| self.streams.contains_key(id));
            }
            self.resume();
        }
    }

    /// Moves waiting data to the output, one frame of each stream in turn. The caller calls this
    /// after it has sent part of the output.
    ///
    /// It does not go through the streams that wait for the connection's window: there may be very
    /// many, and this runs for each answer.
    pub fn resume(&mut self) {
        while self.output.len() < OUTPUT_MAX
            && let Some(id) = self.next_ready()
        {
            let Some(stream) = self.streams.get_mut(&id) else {
                continue;
            };
            let unsent = stream
                .unsent
                .as_mut()
                .expect("streams that are ready have data");
            assert!(unsent.is_ready, "stream {id} is queued twice");
            let open = self.client.open_for(unsent, stream.sent);
            if !unsent.data.is_empty() && open <= 0 {
                if self.client.window <= 0 {
                    // All streams behind it have data, too: see `queue`.
                    return self.ready.push_front(id);
                }
                self.held_back.push_back(id);
                continue;
            }
            let (before, complete) = (unsent.bytes, unsent.complete_bytes());
            let is_over = step(
                &mut self.output,
                &mut self.encoder,
                &mut self.client,
                id,
                stream,
                open,
            );
            self.strikes.sent();
            let unsent = stream.unsent.as_mut().expect("as before");
            self.unsent -= before - unsent.bytes;
            self.unsent_complete -= complete - unsent.complete_bytes();
            if is_over {
                self.finish(id);
                continue;
            }
            if before >= UNSENT_MAX && unsent.bytes < UNSENT_MAX {
                self.roomy.push(id);
            }
            unsent.is_ready = (!unsent.data.is_empty() && stream.window > 0)
                || unsent.end.is_some() && unsent.data.is_empty();
            if unsent.is_ready {
                queue(&mut self.ready, id, unsent);
            } else if unsent.data.is_empty() {
                stream.unsent = None;
            }
        }
    }

    fn next_ready(&mut self) -> Option<u32> {
        let has_window = self.client.open_for_long() > 0;
        let long = has_window.then(|| self.held_back.pop_front());
        long.flatten().or_else(|| self.ready.pop_front())
    }

    /// Opens the window of the connection. Returns whether it may become that large.
    pub(crate) fn open_connection(&mut self, more: i64) -> bool {
        self.client.window += more;
        self.client.window_max = self.client.window_max.max(self.client.window);
        self.resume();
        self.client.window <= WINDOW_MAX
    }

    /// Opens the window of a stream.
    pub(crate) fn open_stream(&mut self, id: u32, more: i64) -> bool {
        let Some(stream) = self.streams.get_mut(&id) else {
            return true;
        };
        stream.window += more;
        let is_allowed = stream.window <= WINDOW_MAX;
        self.go_on(id);
        is_allowed
    }

    /// Changes the windows of all streams, by the client's setting for new ones.
    pub(crate) fn resize_streams(&mut self, size: i64) -> bool {
        let more = size - self.client.stream_window;
        self.client.stream_window = size;
        let mut is_allowed = true;
        for stream in self.streams.values_mut() {
            stream.window += more;
            is_allowed &= stream.window <= WINDOW_MAX;
        }
        let waiting = self
            .streams
            .iter()
            .filter(|(_, stream)| stream.unsent.is_some());
        let waiting: Vec<u32> = waiting.map(|(id, _)| *id).collect();
        waiting.into_iter().for_each(|id| self.go_on(id));
        is_allowed
    }

    /// Refuses a request whose headers are too large. It was never given to the caller.
    pub(crate) fn refuse_headers(&mut self, id: u32, is_whole: bool) {
        let status = StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE;
        let encoder = &mut self.encoder;
        block(&mut self.output, id, true, |out| {
            encoder.begin(out);
            encoder.status(status, out);
        });
        if !is_whole {
            let _ = self.reset(id, crate::Code::NoError);
        }
    }
}

/// Streams that only have their end to send go first: that needs no window, and the client may wait
/// for it before it reads what fills the connection's window.
fn queue(ready: &mut VecDeque<u32>, id: u32, unsent: &Unsent) {
    if unsent.data.is_empty() {
        ready.push_front(id);
    } else {
        ready.push_back(id);
    }
}

/// Sends one frame of data of a stream, or its end. `open` is how much of the connection's window it
/// may use. Returns whether its answer is over.
fn step<T>(
    output: &mut Output,
    encoder: &mut Encoder,
    client: &mut Client,
    id: u32,
    stream: &mut Stream<T>,
    open: i64,
) -> bool {
    let unsent = stream.unsent.as_mut().expect("checked by the caller");
    if let Some(data) = unsent.data.front_mut() {
        let room = stream.window.min(open).clamp(0, PAYLOAD_MAX as i64);
        let part = data.split_to(data.len().min(room as usize));
        if data.is_empty() {
            unsent.data.pop_front();
        }
        unsent.bytes -= part.len();
        assert_eq!(unsent.bytes == 0, unsent.data.is_empty());
        stream.sent += part.len() as u64;
        stream.window -= part.len() as i64;
        client.window -= part.len() as i64;
        let is_last = unsent.data.is_empty() && matches!(unsent.end, Some(End::Plain));
        if !part.is_empty() {
            assert!(
                stream.window >= 0 && client.window >= 0,
                "data beyond the client's windows"
            );
            frame(output, id, part, is_last);
        }
        return is_last;
    }
    match unsent.end.take() {
        Some(End::Plain) => frame(output, id, Bytes::new(), true),
        Some(end) => trailers(output, encoder, id, end),
        None => return false,
    }
    true
}

/// Writes a DATA frame.
fn frame(output: &mut Output, stream: u32, data: Bytes, is_last: bool) {
    assert!(data.len() <= PAYLOAD_MAX, "a frame of {} bytes", data.len());
    let head = Head {
        length: data.len(),
        kind: kind::DATA,
        flags: if is_last { flag::END_STREAM } else { 0 },
        stream,
    };
    head.write(output.own());
    output.push(data);
}

fn trailers(output: &mut Output, encoder: &mut Encoder, id: u32, end: End) {
    if matches!(end, End::Plain) {
        return;
    }
    block(output, id, true, |out| {
        encoder.begin(out);
        match end {
            End::Trailers(trailers) => encoder.headers(&trailers, out),
            _ => encoder.common(Common::Success, out),
        }
    });
}

/// Writes a block of headers, in as many frames as it needs.
fn block(output: &mut Output, stream: u32, is_last: bool, write: impl FnOnce(&mut Vec<u8>)) {
    let out = output.own();
    let start = out.len();
    let mut head = Head {
        length: 0,
        kind: kind::HEADERS,
        flags: flag::END_HEADERS | if is_last { flag::END_STREAM } else { 0 },
        stream,
    };
    head.write(out);
    write(out);
    let length = out.len() - start - HEAD_BYTES;
    if length <= PAYLOAD_MAX {
        out[start..start + 3].copy_from_slice(&(length as u32).to_be_bytes()[1..]);
        return;
    }
    let block = out.split_off(start + HEAD_BYTES);
    out.truncate(start);
    let mut parts = block.chunks(PAYLOAD_MAX).peekable();
    while let Some(part) = parts.next() {
        head.length = part.len();
        if parts.peek().is_some() {
            head.flags &= !flag::END_HEADERS;
        } else {
            head.flags |= flag::END_HEADERS;
        }
        head.write(out);
        out.extend_from_slice(part);
        head.kind = kind::CONTINUATION;
        head.flags = 0;
    }
}
