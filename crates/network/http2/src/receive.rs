//! Makes frames of the client to [`Event`]s.

use std::rc::Rc;
use std::time::Duration;

use http::request::Parts;

use crate::connection::{Connection, Phase, RESET_BUDGET_MAX, Stream, Window};
use crate::frame::{self, HEAD_BYTES, Head, PAYLOAD_MAX, PREFACE, flag, kind};
use crate::head::HeadError;
use crate::hpack::Malformed;
use crate::{Broken, Code};

/// Largest block of headers, as it is sent. A larger one can't be read, so it ends the connection.
const BLOCK_BYTES_MAX: usize = 64 << 10;
/// Frames that one block may be split into.
const BLOCK_FRAMES_MAX: u32 = 64;
/// A request that is given up later was not opened for that: the client had a deadline.
const HASTE: Duration = Duration::from_millis(100);
/// Streams whose windows a client may change at the price of one request that it gives up.
const RESIZED_MAX: usize = 1_000;

/// Something that the caller must know.
#[derive(Debug)]
pub enum Event<'a, T> {
    /// A request has begun. Without a body it is whole.
    Request {
        stream: u32,
        head: Rc<Parts>,
        is_whole: bool,
    },
    /// Part of a body. The caller reports with [`Connection::read`] when it needs it no more.
    Data {
        stream: u32,
        data: &'a [u8],
        is_last: bool,
    },
    /// The client has given the request up, or broke a rule with it.
    Gone { stream: u32, own: T },
}

/// The DATA frame whose payload arrives.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Payload {
    stream: u32,
    /// Bytes that are still to come, with the padding.
    left: usize,
    padding: usize,
    /// The next byte is the length of the padding.
    is_padding_next: bool,
    is_last: bool,
    /// The stream is over, so the payload is ignored.
    is_obsolete: bool,
}

/// A block of headers whose end has not arrived.
#[derive(Debug)]
pub(crate) struct Block {
    stream: u32,
    is_last: bool,
    bytes: Vec<u8>,
    frames: u32,
}

type Outcome<'a, T> = Result<Option<Event<'a, T>>, Broken>;

fn broken<V>(code: Code, why: &'static str) -> Result<V, Broken> {
    Err(Broken { code, why })
}

impl From<Malformed> for Broken {
    fn from(malformed: Malformed) -> Self {
        Broken {
            code: Code::Compression,
            why: malformed.0,
        }
    }
}

impl<T: Default> Connection<T> {
    /// Reads received bytes up to the next event, and cuts them off from `input`. `None`: all of
    /// them are read. `now` is the time since any moment that is the same for the whole connection.
    ///
    /// # Errors
    /// The client broke a rule. [`Connection::output`] holds the reason, and the connection is over
    /// when that is sent.
    pub fn next<'a>(&mut self, input: &mut &'a [u8], now: Duration) -> Outcome<'a, T> {
        if self.phase == Phase::Over {
            *input = &[];
            return Ok(None);
        }
        self.now = now;
        let outcome = self.advance(input);
        assert!(
            input.is_empty() || !matches!(outcome, Ok(None)),
            "the caller would drop received bytes"
        );
        if let Err(why) = &outcome {
            self.fail(*why);
        }
        outcome
    }

    fn advance<'a>(&mut self, input: &mut &'a [u8]) -> Outcome<'a, T> {
        if !self.is_decided() {
            let rest = &PREFACE[self.preface..];
            let count = rest.len().min(input.len());
            if input[..count] != rest[..count] {
                return broken(Code::Protocol, "no HTTP/2 preface");
            }
            self.preface += count;
            *input = &input[count..];
        }
        loop {
            if let Some(payload) = self.payload.take() {
                let event = self.payload(payload, input)?;
                if event.is_some() || self.payload.is_some() {
                    return Ok(event);
                }
            }
            let Some((head, bytes)) = self.frame(input)? else {
                return Ok(None);
            };
            let event = match (head.kind, &bytes) {
                (kind::DATA, _) => self.data(head)?,
                (_, Bytes::Arrived(payload)) => self.other(head, payload)?,
                (_, Bytes::Held(frame)) => self.other(head, &frame[HEAD_BYTES..])?,
            };
            if event.is_some() {
                return Ok(event);
            }
        }
    }

    /// Takes the next frame from `input`: of DATA the head, and all of others.
    fn frame<'a>(&mut self, input: &mut &'a [u8]) -> Result<Option<(Head, Bytes<'a>)>, Broken> {
        if self.held.is_empty() {
            let Some((head, rest)) = input.split_first_chunk::<HEAD_BYTES>() else {
                self.held.extend_from_slice(std::mem::take(input));
                return Ok(None);
            };
            let head = Head::read(head);
            self.check(head)?;
            if head.kind == kind::DATA {
                *input = rest;
                return Ok(Some((head, Bytes::Arrived(&[]))));
            }
            if let Some((payload, rest)) = rest.split_at_checked(head.length) {
                *input = rest;
                return Ok(Some((head, Bytes::Arrived(payload))));
            }
        }
        loop {
            let head = self.held.first_chunk().map(Head::read);
            let length = head.map_or(HEAD_BYTES, |head| HEAD_BYTES + head.length);
            assert!(
                length <= HEAD_BYTES + PAYLOAD_MAX,
                "the head of a held frame is checked"
            );
            let missing = length.saturating_sub(self.held.len());
            let (next, rest) = input.split_at(missing.min(input.len()));
            self.held.extend_from_slice(next);
            *input = rest;
            if next.len() < missing {
                return Ok(None);
            }
            let Some(head) = head else {
                // Now the head is there.
                let head = Head::read(self.held.first_chunk().expect("a whole head"));
                self.check(head)?;
                if head.kind == kind::DATA {
                    self.held = Vec::new();
                    return Ok(Some((head, Bytes::Arrived(&[]))));
                }
                continue;
            };
            return Ok(Some((head, Bytes::Held(std::mem::take(&mut self.held)))));
        }
    }

    /// Checks whether a frame may come now.
    fn check(&self, head: Head) -> Result<(), Broken> {
        if head.length > PAYLOAD_MAX {
            return broken(Code::FrameSize, "a frame larger than allowed");
        }
        if !self.has_settings && (head.kind != kind::SETTINGS || head.has(flag::ACK)) {
            return broken(Code::Protocol, "the first frame must be SETTINGS");
        }
        let continues = self.block.as_ref().map(|block| block.stream);
        let is_next = match continues {
            Some(stream) => head.kind == kind::CONTINUATION && head.stream == stream,
            None => head.kind != kind::CONTINUATION,
        };
        if is_next {
            Ok(())
        } else {
            broken(Code::Protocol, "a frame between HEADERS and CONTINUATION")
        }
    }

    fn other(&mut self, head: Head, payload: &[u8]) -> Outcome<'static, T> {
        match head.kind {
            kind::HEADERS => return self.headers(head, payload),
            kind::CONTINUATION => return self.continuation(head, payload),
            kind::RST_STREAM => return self.rst_stream(head, payload),
            kind::WINDOW_UPDATE => return self.window_update(head, payload),
            kind::PRIORITY => return self.priority(head, payload),
            kind::SETTINGS => self.settings(head, payload)?,
            kind::PING if head.stream != 0 => return broken(Code::Protocol, "PING of a stream"),
            kind::PING if payload.len() != 8 => return broken(Code::FrameSize, "PING of 8 bytes"),
            kind::PING if !head.has(flag::ACK) => self.answer_ping(payload)?,
            kind::PING if self.phase == Phase::Leaving => {
                self.phase = Phase::Closing;
                self.goaway(self.newest, Code::NoError, "");
            }
            kind::PUSH_PROMISE => return broken(Code::Protocol, "clients push nothing"),
            kind::GOAWAY if head.stream != 0 => {
                return broken(Code::Protocol, "GOAWAY of a stream");
            }
            // The client opens no more streams, and closes the connection itself. Unknown kinds
            // have no meaning here.
            _ => {}
        }
        self.idle()?;
        Ok(None)
    }

    /// Counts a frame that brings nothing.
    fn idle(&mut self) -> Result<(), Broken> {
        if self.strikes.idle() {
            return broken(Code::EnhanceYourCalm, "too many frames without a purpose");
        }
        Ok(())
    }

    fn is_unopened(&self, stream: u32) -> bool {
        stream > self.newest || stream.is_multiple_of(2)
    }

    /// Ends a stream because of a broken rule that concerns only the stream.
    fn refuse(&mut self, stream: u32, code: Code) -> Outcome<'static, T> {
        self.given_up(stream)?;
        let own = self.reset(stream, code);
        Ok(own.map(|own| Event::Gone { stream, own }))
    }

    /// Counts a request that the client ends at once, with RST_STREAM or by breaking a rule.
    fn given_up(&mut self, stream: u32) -> Result<(), Broken> {
        let Some(stream) = self.streams.get(&stream) else {
            return Ok(());
        };
        // A client may end a stream that has lasted, like a watch, at any time.
        if stream.is_begun || self.now.saturating_sub(stream.opened) >= HASTE {
            return Ok(());
        }
        self.spend_reset_budget(1)
    }

    fn spend_reset_budget(&mut self, count: usize) -> Result<(), Broken> {
        let added = self.now.saturating_sub(self.calmed).as_millis() as u32;
        self.calmed += Duration::from_millis(added.into());
        let reset_budget = self
            .reset_budget
            .saturating_add(added)
            .min(RESET_BUDGET_MAX);
        match reset_budget.checked_sub(count as u32) {
            Some(reset_budget) => self.reset_budget = reset_budget,
            None => return broken(Code::EnhanceYourCalm, "too many requests given up"),
        }
        Ok(())
    }

    fn headers(&mut self, head: Head, mut payload: &[u8]) -> Outcome<'static, T> {
        assert!(self.block.is_none(), "a block of headers would be lost");
        if head.has(flag::PADDED) {
            payload = without_padding(payload)?;
        }
        let mut depends_on = None;
        if head.has(flag::PRIORITY) {
            let Some((priority, rest)) = payload.split_first_chunk::<5>() else {
                return broken(Code::FrameSize, "HEADERS without their priority");
            };
            depends_on = Some(dependency(priority));
            payload = rest;
        }
        let is_last = head.has(flag::END_STREAM);
        if !head.has(flag::END_HEADERS) {
            self.block = Some(Block {
                stream: head.stream,
                is_last,
                bytes: payload.to_vec(),
                frames: 1,
            });
            return Ok(None);
        }
        let event = self.whole_block(head.stream, is_last, payload)?;
        if depends_on == Some(head.stream) {
            // Its last event is about its end, which may have come before.
            return Ok(self.refuse(head.stream, Code::Protocol)?.or(event));
        }
        Ok(event)
    }

    fn continuation(&mut self, head: Head, payload: &[u8]) -> Outcome<'static, T> {
        let mut block = self.block.take().expect("checked before");
        assert_eq!(block.stream, head.stream);
        block.bytes.extend_from_slice(payload);
        block.frames += 1;
        if block.bytes.len() > BLOCK_BYTES_MAX || block.frames > BLOCK_FRAMES_MAX {
            return broken(Code::EnhanceYourCalm, "headers larger than allowed");
        }
        if head.has(flag::END_HEADERS) {
            return self.whole_block(block.stream, block.is_last, &block.bytes);
        }
        self.block = Some(block);
        Ok(None)
    }

    fn whole_block(&mut self, id: u32, is_last: bool, block: &[u8]) -> Outcome<'static, T> {
        if id.is_multiple_of(2) {
            return broken(Code::Protocol, "streams of clients have odd numbers");
        }
        if id <= self.newest {
            return self.trailers(id, is_last, block);
        }
        self.newest = id;
        self.strikes.useful();
        let read = self.heads.read(block, self.limits.header_bytes_max)?;
        let head = match read {
            Ok(head) if !is_last || head.content_length.unwrap_or(0) == 0 => head,
            Err(HeadError::TooLarge) => {
                self.refuse_headers(id, is_last);
                return Ok(None);
            }
            Ok(_) | Err(HeadError::Malformed) => return self.refuse(id, Code::Protocol),
        };
        if matches!(self.phase, Phase::Closing)
            || self.streams.len() >= self.limits.streams_max as usize
        {
            return self.refuse(id, Code::RefusedStream);
        }
        let stream = Stream {
            own: T::default(),
            opened: self.now,
            received: Window::new(self.limits.stream_window),
            unread: 0,
            content_left: head.content_length,
            is_whole: is_last,
            is_begun: false,
            sent: 0,
            window: self.client.stream_window,
            unsent: None,
        };
        let old = self.streams.insert(id, stream);
        assert!(old.is_none(), "stream {id} is opened twice");
        Ok(Some(Event::Request {
            stream: id,
            head: head.parts,
            is_whole: is_last,
        }))
    }

    /// Headers behind a body, which end it.
    fn trailers(&mut self, id: u32, is_last: bool, block: &[u8]) -> Outcome<'static, T> {
        let outcome = self.heads.read_trailers(block)?;
        let Some(stream) = self.streams.get_mut(&id) else {
            return if self.ended.contains(&id) {
                Ok(None)
            } else {
                broken(Code::StreamClosed, "HEADERS of a stream that is over")
            };
        };
        if stream.is_whole {
            return self.refuse(id, Code::StreamClosed);
        }
        if !is_last || outcome.is_err() || stream.content_left.is_some_and(|left| left > 0) {
            return self.refuse(id, Code::Protocol);
        }
        stream.is_whole = true;
        Ok(Some(Event::Data {
            stream: id,
            data: &[],
            is_last: true,
        }))
    }

    /// Reads the head of a DATA frame.
    fn data(&mut self, head: Head) -> Outcome<'static, T> {
        assert!(
            self.payload.is_none() && self.block.is_none(),
            "DATA begins within another frame or block"
        );
        let id = head.stream;
        if self.is_unopened(id) {
            return broken(Code::Protocol, "DATA of a stream that was not opened");
        }
        let length = head.length as u32;
        if !self.received.take(length) {
            return broken(Code::FlowControl, "more DATA than the connection's window");
        }
        let refused = match self.streams.get_mut(&id) {
            None if self.ended.contains(&id) => None,
            None => Some(Code::StreamClosed),
            Some(stream) if stream.is_whole => Some(Code::StreamClosed),
            Some(stream) => (!stream.received.take(length)).then_some(Code::FlowControl),
        };
        let event = match refused {
            Some(code) => self.refuse(id, code)?,
            None => None,
        };
        self.payload = Some(Payload {
            stream: id,
            left: head.length,
            padding: 0,
            is_padding_next: head.has(flag::PADDED),
            is_last: head.has(flag::END_STREAM),
            is_obsolete: !self.streams.contains_key(&id),
        });
        if length == 0 && !head.has(flag::END_STREAM) {
            self.idle()?;
        } else {
            self.strikes.useful();
        }
        Ok(event)
    }

    /// Reads what has arrived of a payload. Puts it back if more is to come.
    fn payload<'a>(&mut self, mut payload: Payload, input: &mut &'a [u8]) -> Outcome<'a, T> {
        let id = payload.stream;
        // The stream may have ended in between.
        payload.is_obsolete |= !self.streams.contains_key(&id);
        if payload.is_padding_next {
            let Some((&padding, rest)) = input.split_first() else {
                if payload.left == 0 {
                    return broken(Code::FrameSize, "padding without its length");
                }
                self.payload = Some(payload);
                return Ok(None);
            };
            if usize::from(padding) >= payload.left {
                return broken(Code::Protocol, "more padding than payload");
            }
            *input = rest;
            payload.left -= 1;
            payload.padding = usize::from(padding);
            payload.is_padding_next = false;
            self.skip(id, 1 + payload.padding);
        }
        let content = payload.left.saturating_sub(payload.padding);
        let (data, rest) = input.split_at(content.min(input.len()));
        payload.left -= data.len();
        let padding = match payload.left {
            left if left <= payload.padding => left.min(rest.len()),
            _ => 0,
        };
        *input = &rest[padding..];
        payload.left -= padding;
        let is_last = payload.is_last && payload.left == 0;
        if payload.left > 0 {
            self.payload = Some(payload);
        }
        if payload.is_obsolete {
            self.give_back(data.len() as u32);
            return Ok(None);
        }
        if data.is_empty() && !is_last {
            return Ok(None);
        }
        let stream = self.streams.get_mut(&id).expect("not obsolete");
        assert!(!stream.is_whole, "data behind the end of a request");
        stream.unread += data.len() as u32;
        assert!(
            stream.unread <= self.limits.stream_window,
            "a body waits within its window"
        );
        if let Some(left) = &mut stream.content_left {
            match left.checked_sub(data.len() as u64) {
                Some(rest) if !is_last || rest == 0 => *left = rest,
                _ => return self.refuse(id, Code::Protocol),
            }
        }
        stream.is_whole |= is_last;
        Ok(Some(Event::Data {
            stream: id,
            data,
            is_last,
        }))
    }

    /// Counts padding as read.
    fn skip(&mut self, id: u32, bytes: usize) {
        match self.streams.get_mut(&id) {
            Some(stream) => {
                stream.unread += bytes as u32;
                self.read(id, bytes);
            }
            None => self.give_back(bytes as u32),
        }
    }

    fn rst_stream(&mut self, head: Head, payload: &[u8]) -> Outcome<'static, T> {
        if payload.len() != 4 {
            return broken(Code::FrameSize, "RST_STREAM of 4 bytes");
        }
        if self.is_unopened(head.stream) {
            return broken(Code::Protocol, "RST_STREAM of a stream that was not opened");
        }
        self.given_up(head.stream)?;
        let Some(own) = self.remove(head.stream) else {
            self.idle()?;
            return Ok(None);
        };
        Ok(Some(Event::Gone {
            stream: head.stream,
            own,
        }))
    }

    fn priority(&mut self, head: Head, payload: &[u8]) -> Outcome<'static, T> {
        if head.stream == 0 {
            return broken(Code::Protocol, "PRIORITY of no stream");
        }
        self.idle()?;
        let Ok(priority) = payload.try_into() else {
            return self.refuse(head.stream, Code::FrameSize);
        };
        if dependency(priority) == head.stream {
            return self.refuse(head.stream, Code::Protocol);
        }
        Ok(None)
    }

    fn window_update(&mut self, head: Head, payload: &[u8]) -> Outcome<'static, T> {
        let Ok(more) = payload.try_into().map(u32::from_be_bytes) else {
            return broken(Code::FrameSize, "WINDOW_UPDATE of 4 bytes");
        };
        let more = i64::from(more & (u32::MAX >> 1));
        self.idle()?;
        if head.stream == 0 {
            if more == 0 {
                return broken(Code::Protocol, "a window that does not grow");
            }
            if !self.open_connection(more) {
                return broken(Code::FlowControl, "a window larger than allowed");
            }
            return Ok(None);
        }
        if self.is_unopened(head.stream) {
            return broken(Code::Protocol, "a window of a stream that was not opened");
        }
        if more == 0 {
            return self.refuse(head.stream, Code::Protocol);
        }
        if !self.open_stream(head.stream, more) {
            return self.refuse(head.stream, Code::FlowControl);
        }
        Ok(None)
    }

    fn settings(&mut self, head: Head, payload: &[u8]) -> Result<(), Broken> {
        if head.stream != 0 {
            return broken(Code::Protocol, "SETTINGS of a stream");
        }
        self.has_settings = true;
        if head.has(flag::ACK) {
            return match payload {
                [] => Ok(()),
                _ => broken(Code::FrameSize, "an answer to SETTINGS with settings"),
            };
        }
        if !payload.len().is_multiple_of(6) {
            return broken(Code::FrameSize, "settings of 6 bytes");
        }
        let mut window = None;
        for setting in payload.as_chunks::<6>().0 {
            let name = u16::from_be_bytes([setting[0], setting[1]]);
            let value = u32::from_be_bytes([setting[2], setting[3], setting[4], setting[5]]);
            match name {
                1 => self.encoder.resize(value as usize),
                2 if value > 1 => return broken(Code::Protocol, "ENABLE_PUSH is 0 or 1"),
                4 if value > u32::MAX >> 1 => {
                    return broken(Code::FlowControl, "a window larger than allowed");
                }
                4 => window = Some(i64::from(value)),
                5 if !(PAYLOAD_MAX as u32..1 << 24).contains(&value) => {
                    return broken(Code::Protocol, "frames of that size can't be");
                }
                _ => {}
            }
        }
        // Before the data that the settings allow: the client applies them when it reads this.
        frame::put(self.output.own(), kind::SETTINGS, flag::ACK, 0, &[]);
        if let Some(size) = window {
            self.spend_reset_budget(self.streams.len() / RESIZED_MAX)?;
            if !self.resize_streams(size) {
                return broken(Code::FlowControl, "a window larger than allowed");
            }
        }
        Ok(())
    }
}

/// The payload of a frame.
enum Bytes<'a> {
    Arrived(&'a [u8]),
    /// The whole frame, which arrived in parts.
    Held(Vec<u8>),
}

/// The stream that a priority names.
fn dependency(priority: &[u8; 5]) -> u32 {
    u32::from_be_bytes([priority[0] & 0x7f, priority[1], priority[2], priority[3]])
}

fn without_padding(payload: &[u8]) -> Result<&[u8], Broken> {
    let Some((&padding, rest)) = payload.split_first() else {
        return broken(Code::FrameSize, "padding without its length");
    };
    match rest.len().checked_sub(usize::from(padding)) {
        Some(length) => Ok(&rest[..length]),
        None => broken(Code::Protocol, "more padding than payload"),
    }
}
