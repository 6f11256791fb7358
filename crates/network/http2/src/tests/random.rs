//! Random clients, and random calls of the interface between any two of their bytes.
//!
//! With `QUORATE_MUTATIONS=1000000` there are more of them.

use std::collections::BTreeMap;

use super::*;
use crate::hpack::Decoder;

const ROUNDS: u64 = 1_000;
/// Fewer than the server remembers, so that none of them can break the connection.
const STREAMS_MAX: u32 = 80;

/// A seeded SplitMix64 random number generator.
struct SeededRng(u64);

impl SeededRng {
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((z ^ (z >> 31)) % bound.max(1) as u64) as usize
    }

    fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }

    /// Often a few bytes, seldom many.
    fn size(&mut self) -> usize {
        let bound = [2, 100, 5_000, 40_000, 300_000][self.below(5)];
        self.below(bound)
    }

    fn of(&mut self, streams: impl Iterator<Item = u32>) -> Option<u32> {
        let streams: Vec<u32> = streams.collect();
        let place = self.below(streams.len());
        streams.get(place).copied()
    }
}

/// Bytes of a body. Each place has its own, so that a lost or exchanged part is noticed.
fn body(stream: u32, from: usize, length: usize) -> Vec<u8> {
    let byte = |at: usize| (at ^ (at >> 8)) as u8 ^ stream as u8;
    (from..from + length).map(byte).collect()
}

/// A stream as the client knows it.
#[derive(Default)]
struct Asked {
    /// Bytes that the server may send.
    window: i64,
    got: usize,
    is_answered: bool,
    /// Bytes that the client may send.
    room: i64,
    sent: usize,
    /// Bytes of the request's body that are still to be sent.
    left: usize,
    is_whole: bool,
}

/// A stream as its handler knows it.
#[derive(Default)]
struct Handled {
    unread: usize,
    got: usize,
    is_begun: bool,
    /// The whole answer was given to the connection, which may not have sent it.
    is_over: bool,
    /// Waits until the connection says that there is room.
    is_waiting: bool,
}

struct Session {
    rng: SeededRng,
    /// Bytes are changed on their way to the server.
    is_changed: bool,
    is_broken: bool,
    /// The server was asked to shut down.
    is_leaving: bool,
    server: Connection<()>,
    handled: BTreeMap<u32, Handled>,
    /// Bytes of each answer.
    answers: BTreeMap<u32, usize>,

    asked: BTreeMap<u32, Asked>,
    next: u32,
    to_server: Vec<u8>,
    to_client: Vec<u8>,
    window: i64,
    room: i64,
    /// Size of new windows, as the server has confirmed it, and sizes that it has not confirmed.
    size: i64,
    sizes: Vec<i64>,
    decoder: Decoder<(Vec<u8>, Vec<u8>)>,
    block: Vec<u8>,
}

impl Session {
    fn new(seed: u64, is_changed: bool) -> Self {
        let mut session = Session {
            rng: SeededRng(seed),
            is_changed,
            is_broken: false,
            is_leaving: false,
            server: Connection::new(LIMITS),
            handled: BTreeMap::new(),
            answers: BTreeMap::new(),
            asked: BTreeMap::new(),
            next: 1,
            to_server: PREFACE.to_vec(),
            to_client: Vec::new(),
            window: 65_535,
            room: 65_535,
            size: 65_535,
            sizes: Vec::new(),
            decoder: Decoder::default(),
            block: Vec::new(),
        };
        session.settings();
        session
    }

    fn frame(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        put(&mut self.to_server, kind, flags, stream, payload);
    }

    fn settings(&mut self) {
        let size = self.rng.size() as u32;
        let mut payload = vec![0, 4];
        payload.extend_from_slice(&size.to_be_bytes());
        if self.rng.one_in(4) {
            payload.extend_from_slice(&[0, 1, 0, 0, 0, 0]);
        }
        self.sizes.push(i64::from(size));
        self.frame(kind::SETTINGS, 0, 0, &payload);
    }

    fn open(&mut self) {
        if self.next > 2 * STREAMS_MAX {
            return;
        }
        let stream = self.next;
        self.next += 2;
        let left = self.rng.size();
        let is_whole = self.rng.one_in(3);
        let mut block = POST.to_vec();
        if !is_whole && self.rng.one_in(3) {
            // content-length
            let length = left.to_string();
            block.extend_from_slice(&[0x0f, 0x0d, length.len() as u8]);
            block.extend_from_slice(length.as_bytes());
        }
        let end = if is_whole { flag::END_STREAM } else { 0 };
        let cut = self.rng.below(2 * block.len());
        if cut < block.len() {
            self.frame(kind::HEADERS, end, stream, &block[..cut]);
            self.frame(kind::CONTINUATION, flag::END_HEADERS, stream, &block[cut..]);
        } else {
            self.frame(kind::HEADERS, end | flag::END_HEADERS, stream, &block);
        }
        let asked = Asked {
            window: self.size,
            room: i64::from(LIMITS.stream_window),
            left: if is_whole { 0 } else { left },
            is_whole,
            ..Asked::default()
        };
        self.asked.insert(stream, asked);
    }

    /// Sends part of a body, as large as the windows allow.
    fn data(&mut self) {
        let open = self.asked.iter().filter(|(_, asked)| !asked.is_whole);
        let Some(stream) = self.rng.of(open.map(|(id, _)| *id)) else {
            return;
        };
        let (length, padding) = (self.rng.size(), self.rng.below(300));
        let asked = self.asked.get_mut(&stream).expect("open");
        let room = asked.room.min(self.room).clamp(0, 16_384) as usize;
        let length = length.min(asked.left).min(room);
        let mut payload = body(stream, asked.sent, length);
        let mut flags = 0;
        if padding < 256 && length + 1 + padding <= room {
            payload.insert(0, padding as u8);
            payload.resize(payload.len() + padding, 0);
            flags = flag::PADDED;
        }
        asked.left -= length;
        asked.sent += length;
        asked.room -= payload.len() as i64;
        self.room -= payload.len() as i64;
        asked.is_whole = asked.left == 0 && self.rng.one_in(2);
        let (is_whole, has_trailers) = (asked.is_whole, self.rng.one_in(4));
        if is_whole && !has_trailers {
            flags |= flag::END_STREAM;
        }
        self.frame(kind::DATA, flags, stream, &payload);
        if is_whole && has_trailers {
            let flags = flag::END_HEADERS | flag::END_STREAM;
            self.frame(kind::HEADERS, flags, stream, b"\x40\x01a\x01b");
        }
    }

    fn give_up(&mut self) {
        if let Some(stream) = self.rng.of(self.asked.keys().copied()) {
            self.asked.remove(&stream);
            self.frame(kind::RST_STREAM, 0, stream, &8u32.to_be_bytes());
        }
    }

    fn open_windows(&mut self, stream: Option<u32>, more: usize) {
        let window = match stream {
            Some(stream) => &mut self.asked.get_mut(&stream).expect("open").window,
            None => &mut self.window,
        };
        *window += more as i64 + 1;
        let more = (more as u32 + 1).to_be_bytes();
        self.frame(kind::WINDOW_UPDATE, 0, stream.unwrap_or(0), &more);
    }

    /// The server receives the next bytes.
    fn deliver(&mut self, count: usize) {
        let count = count.min(self.to_server.len());
        let mut bytes: Vec<u8> = self.to_server.drain(..count).collect();
        if self.is_changed && count > 0 && self.rng.one_in(8) {
            let place = self.rng.below(count);
            bytes[place] ^= 1 << self.rng.below(8);
        }
        let mut input = &bytes[..];
        loop {
            match self.server.next(&mut input, Duration::ZERO) {
                Ok(None) => break,
                Ok(Some(Event::Request { stream, .. })) => {
                    self.answers.insert(stream, 0);
                    self.handled.insert(stream, Handled::default());
                }
                Ok(Some(Event::Data { stream, data, .. })) => {
                    let handled = self.handled.get_mut(&stream).expect("open");
                    assert!(self.is_changed || data == body(stream, handled.got, data.len()));
                    handled.got += data.len();
                    handled.unread += data.len();
                }
                Ok(Some(Event::Gone { stream, .. })) => drop(self.handled.remove(&stream)),
                Err(why) => {
                    assert!(self.is_changed, "{why}");
                    self.is_broken = true;
                }
            }
        }
        assert!(input.is_empty());
    }

    fn read(&mut self, stream: u32, bytes: usize) {
        let handled = self.handled.get_mut(&stream).expect("open");
        let bytes = bytes.min(handled.unread);
        handled.unread -= bytes;
        self.server.read(stream, bytes);
    }

    /// A handler sends the beginning, a part, or the end of its answer.
    fn answer(&mut self, stream: u32, length: usize, is_last: bool) {
        let handled = self.handled.get_mut(&stream).expect("open");
        if !handled.is_begun {
            handled.is_begun = true;
            let mut headers = HeaderMap::new();
            let long = "x".repeat(self.rng.size().min(20_000));
            headers.insert("long", HeaderValue::from_str(&long).expect("a value"));
            let start = match self.rng.below(8) {
                0 => Start::Http(StatusCode::NOT_FOUND, &headers),
                _ => Start::Grpc,
            };
            let is_all = self.rng.one_in(16);
            self.server.start(stream, start, is_all);
            handled.is_over = is_all;
            return;
        }
        if handled.is_waiting || handled.is_over {
            return;
        }
        let sent = self.answers.get_mut(&stream).expect("open");
        let data = Bytes::from(body(stream, *sent, length));
        *sent += length;
        if is_last {
            let end = match self.rng.below(3) {
                0 => End::Plain,
                1 => End::Success,
                _ => End::Trailers(HeaderMap::new()),
            };
            self.server.end(stream, data, end);
            handled.is_over = true;
        } else {
            self.server.send(stream, data);
            handled.is_waiting = !self.server.has_capacity(stream);
        }
    }

    /// The socket takes some bytes.
    fn write(&mut self, mut count: usize) {
        while count > 0 && !self.server.output().is_empty() {
            let mut slices = [std::io::IoSlice::new(&[]); 3];
            let used = self.server.output().slices(&mut slices);
            let before = self.to_client.len();
            for slice in &slices[..used] {
                let part = &slice[..slice.len().min(count)];
                self.to_client.extend_from_slice(part);
                count -= part.len();
            }
            let written = self.to_client.len() - before;
            self.server.output().advance(written);
            self.server.resume();
        }
        while let Some(roomy) = self.server.next_roomy() {
            if let Some(handled) = self.handled.get_mut(&roomy) {
                handled.is_waiting = false;
            }
        }
    }

    /// The client reads all whole frames.
    fn receive(&mut self) {
        let bytes = std::mem::take(&mut self.to_client);
        let mut rest = &bytes[..];
        while let Some((head, behind)) = rest.split_first_chunk::<HEAD_BYTES>() {
            let head = Head::read(head);
            let Some((payload, behind)) = behind.split_at_checked(head.length) else {
                break;
            };
            rest = behind;
            self.received(head, payload);
        }
        self.to_client = rest.to_vec();
    }

    fn received(&mut self, head: Head, payload: &[u8]) {
        let number = || i64::from(u32::from_be_bytes(payload.try_into().expect("a number")));
        let is_between = !self.block.is_empty() && head.kind != kind::CONTINUATION;
        assert!(!is_between, "a frame within headers");
        let asked = self.asked.get_mut(&head.stream);
        match head.kind {
            kind::SETTINGS if head.has(flag::ACK) && !self.is_changed => {
                let size = self.sizes.remove(0);
                let more = size - std::mem::replace(&mut self.size, size);
                self.asked.values_mut().for_each(|a| a.window += more);
            }
            kind::WINDOW_UPDATE if head.stream == 0 => self.room += number(),
            kind::WINDOW_UPDATE => {
                if let Some(asked) = asked {
                    asked.room += number();
                }
            }
            kind::DATA if !self.is_changed => {
                let length = payload.len() as i64;
                assert!(
                    length <= self.window.max(0),
                    "more than the connection allows"
                );
                self.window -= length;
                if let Some(asked) = asked {
                    assert!(!asked.is_answered && length <= asked.window.max(0));
                    assert!(payload == body(head.stream, asked.got, payload.len()));
                    asked.window -= length;
                    asked.got += payload.len();
                }
            }
            kind::HEADERS | kind::CONTINUATION => {
                self.block.extend_from_slice(payload);
                if head.has(flag::END_HEADERS) {
                    let block = std::mem::take(&mut self.block);
                    let outcome = self.decoder.decode(&block, |_, _| {});
                    outcome.expect("headers that the client can read");
                }
            }
            kind::RST_STREAM => {
                let Some(asked) = asked else {
                    return;
                };
                asked.is_whole = true;
                if self.is_leaving && !asked.is_answered {
                    assert!(self.is_changed || number() == i64::from(Code::RefusedStream as u32));
                    self.asked.remove(&head.stream);
                    return;
                }
                assert!(self.is_changed || asked.is_answered && number() == 0);
            }
            kind::PING if !head.has(flag::ACK) => self.frame(kind::PING, flag::ACK, 0, payload),
            kind::GOAWAY => assert!(self.is_changed || payload[4..8] == [0; 4]),
            _ => {}
        }
        if matches!(head.kind, kind::DATA | kind::HEADERS)
            && head.has(flag::END_STREAM)
            && let Some(asked) = self.asked.get_mut(&head.stream)
        {
            asked.is_answered = true;
        }
    }

    fn turn(&mut self) {
        let (size, handled) = (self.rng.size(), self.handled.keys().copied());
        match self.rng.below(16) {
            0..2 => self.open(),
            2..5 => self.data(),
            5 if self.rng.one_in(4) => self.give_up(),
            5 => self.settings(),
            6 => {
                let stream = self.rng.of(self.asked.keys().copied());
                self.open_windows(stream, size);
            }
            7 => self.open_windows(None, size),
            8..11 => self.deliver(size),
            11 => {
                if let Some(stream) = self.rng.of(handled) {
                    self.read(stream, size);
                }
            }
            12..14 => {
                if let Some(stream) = self.rng.of(handled) {
                    let is_last = self.rng.one_in(4);
                    self.answer(stream, size, is_last);
                }
            }
            14 if self.rng.one_in(100) => {
                self.is_leaving = true;
                self.server.shut_down();
            }
            14 => self.write(size),
            _ => self.receive(),
        }
    }

    /// Everything is read and answered, while the client opens its windows.
    fn finish(&mut self) {
        for _ in 0..100 {
            let open = self.asked.iter().filter(|(_, asked)| !asked.is_answered);
            for stream in open.map(|(id, _)| *id).collect::<Vec<_>>() {
                self.open_windows(Some(stream), 100_000);
            }
            self.open_windows(None, 1_000_000);
            self.deliver(usize::MAX);
            for stream in self.handled.keys().copied().collect::<Vec<_>>() {
                self.read(stream, usize::MAX);
                self.answer(stream, 1_000, true);
            }
            self.write(usize::MAX);
            self.receive();
            if self.server.streams() == 0 && self.to_server.is_empty() {
                return;
            }
        }
    }
}

#[allow(
    clippy::disallowed_methods,
    reason = "the crate has no environment, but its tests do"
)]
fn rounds() -> u64 {
    let rounds = std::env::var("QUORATE_MUTATIONS");
    rounds.map_or(ROUNDS, |rounds| rounds.parse().expect("a number"))
}

#[test]
fn all_bytes_arrive_in_order_and_all_windows_are_whole_again_whatever_happens_when() {
    for seed in 0..rounds() {
        let mut session = Session::new(seed, false);
        let _shown = ShownAtPanic(seed);
        for _ in 0..session.rng.below(400) {
            session.turn();
        }
        session.finish();
        assert_eq!(session.server.streams(), 0);
        assert!(session.server.output().is_empty() && session.to_client.is_empty());
        assert_eq!(session.server.is_done(), session.is_leaving);
        assert_eq!(session.server.received.missing(), 0);
        for (stream, asked) in &session.asked {
            assert!(asked.is_answered, "stream {stream}");
            assert_eq!(asked.got, session.answers[stream], "stream {stream}");
        }
    }
}

#[test]
fn changed_frames_never_harm_the_server() {
    let mut broken = 0;
    for seed in 0..rounds() {
        let mut session = Session::new(seed, true);
        let _shown = ShownAtPanic(seed);
        for _ in 0..session.rng.below(400) {
            session.turn();
        }
        session.finish();
        assert!(session.server.output().is_empty());
        assert!(session.server.is_done() || !session.is_broken);
        broken += u64::from(session.is_broken);
    }
    assert!(broken > rounds() / 10 && broken < rounds(), "{broken}");
}

struct ShownAtPanic(u64);

impl Drop for ShownAtPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("the seed was {}", self.0);
        }
    }
}
