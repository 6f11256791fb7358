//! Differential test: this crate and `h2` must decode the same requests from the same random
//! frames.

use std::collections::BTreeMap;
use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;

use http2::{Connection, Event, Limits, PREFACE};
use tokio::io::{AsyncRead as _, AsyncWriteExt as _, DuplexStream, ReadBuf};

const SEEDS: u64 = 3_000;
const WINDOW: u32 = 1 << 20;

/// What a server has seen.
#[derive(Default, PartialEq, Eq)]
struct Seen {
    /// For each stream with its path the body, and whether the body has ended. Without streams that the server has
    /// ended because of a broken rule: what it saw of them depends on the moment.
    requests: BTreeMap<String, (Vec<u8>, bool)>,
    is_broken: bool,
}

impl fmt::Debug for Seen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lengths = self
            .requests
            .iter()
            .map(|(path, (body, is_over))| (path, body.len(), is_over));
        f.debug_list().entries(lengths).finish()
    }
}

/// A seeded SplitMix64 random number generator.
struct SeededRng(u64);

impl SeededRng {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (z ^ (z >> 31)) % bound
    }

    fn one_in(&mut self, count: u64) -> bool {
        self.below(count) == 0
    }
}

/// Frames of a client that keeps the rules.
struct Client {
    rng: SeededRng,
    bytes: Vec<u8>,
    /// Number of requests.
    count: u32,
    /// Streams whose bodies go on.
    open: Vec<u32>,
}

impl Client {
    fn frame(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        let length = (payload.len() as u32).to_be_bytes();
        self.bytes.extend_from_slice(&length[1..]);
        self.bytes.extend_from_slice(&[kind, flags]);
        self.bytes.extend_from_slice(&stream.to_be_bytes());
        self.bytes.extend_from_slice(payload);
    }

    /// Adds padding to a payload, sometimes. Returns the flag for it.
    fn pad(&mut self, payload: &mut Vec<u8>) -> u8 {
        if !self.rng.one_in(4) {
            return 0;
        }
        let padding = self.rng.below(20) as usize;
        payload.insert(0, padding as u8);
        payload.resize(payload.len() + padding, 0);
        8
    }

    fn request(&mut self) {
        let stream = 2 * self.count + 1;
        self.count += 1;
        let path = format!("/{stream}");
        // Method and scheme by index, the path as a text that the table keeps or not.
        let mut block = vec![0x83, 0x86, [0x04, 0x44][self.rng.below(2) as usize]];
        block.push(path.len() as u8);
        block.extend_from_slice(path.as_bytes());
        for _ in 0..self.rng.below(4) {
            block.extend_from_slice(b"\x40\x01a\x03bcd");
        }
        let is_last = self.rng.one_in(4);
        if !is_last {
            self.open.push(stream);
        }
        let end = u8::from(is_last);
        let cut = self.rng.below(block.len() as u64 * 3) as usize;
        if cut < block.len() {
            self.frame(1, end, stream, &block[..cut]);
            self.frame(9, 4, stream, &block[cut..]);
        } else {
            let flags = self.pad(&mut block);
            self.frame(1, end | flags | 4, stream, &block);
        }
    }

    fn data(&mut self) {
        if self.open.is_empty() {
            return;
        }
        let place = self.rng.below(self.open.len() as u64) as usize;
        let stream = self.open[place];
        let length = self.rng.below(500) as usize;
        let mut payload = vec![self.rng.below(256) as u8; length];
        let is_last = self.rng.one_in(3);
        if is_last {
            self.open.remove(place);
        }
        let flags = self.pad(&mut payload) | u8::from(is_last);
        self.frame(0, flags, stream, &payload);
    }

    fn session(seed: u64) -> Vec<u8> {
        let mut client = Client {
            rng: SeededRng(seed),
            bytes: PREFACE.to_vec(),
            count: 0,
            open: Vec::new(),
        };
        client.frame(4, 0, 0, &[]);
        for _ in 0..client.rng.below(40) {
            match client.rng.below(8) {
                0..3 => client.request(),
                3..6 => client.data(),
                6 => client.frame(8, 0, 0, &[0, 0, 0, 9]),
                _ => client.frame(99, 0, 0, b"unknown"),
            }
        }
        // Half of the clients break something.
        if client.rng.one_in(2) {
            let begin = PREFACE.len() as u64;
            let place = begin + client.rng.below(client.bytes.len() as u64 - begin);
            client.bytes[place as usize] ^= 1 << client.rng.below(8);
        }
        client.bytes
    }
}

/// Kinds, streams and payloads of the whole frames in `bytes`.
fn frames(mut bytes: &[u8]) -> Vec<(u8, u32, &[u8])> {
    let mut frames = Vec::new();
    while let Some(&[l0, l1, l2, kind, _, s0, s1, s2, s3]) = bytes.get(..9) {
        let length = u32::from_be_bytes([0, l0, l1, l2]) as usize;
        let Some(payload) = bytes.get(9..9 + length) else {
            break;
        };
        frames.push((kind, u32::from_be_bytes([s0, s1, s2, s3]), payload));
        bytes = &bytes[9 + length..];
    }
    frames
}

/// Cuts off a last frame without its end, which a changed length makes. This crate passes on the part
/// of a body that is there, and `h2` waits for the rest.
fn whole(mut bytes: Vec<u8>) -> Vec<u8> {
    let frames = frames(&bytes[PREFACE.len()..]);
    let lengths = frames.iter().map(|(_, _, payload)| 9 + payload.len());
    let end = PREFACE.len() + lengths.sum::<usize>();
    bytes.truncate(end);
    bytes
}

fn here(mut bytes: &[u8]) -> Seen {
    let mut server: Connection<String> = Connection::new(Limits {
        streams_max: 100,
        stream_window: WINDOW,
        connection_window: WINDOW,
        header_bytes_max: 10_000,
        ping_gap_min: Duration::ZERO,
    });
    let mut seen = Seen::default();
    loop {
        match server.next(&mut bytes, Duration::ZERO) {
            Ok(None) => return seen,
            Ok(Some(Event::Request {
                stream,
                head,
                is_whole,
            })) => {
                let path = format!("{stream}{}", head.uri.path());
                *server.stream(stream).expect("open") = path.clone();
                seen.requests.insert(path, (Vec::new(), is_whole));
            }
            Ok(Some(Event::Data {
                stream,
                data,
                is_last,
            })) => {
                let path = server.stream(stream).expect("open").clone();
                let body = seen.requests.get_mut(&path).expect("begun");
                body.0.extend_from_slice(data);
                body.1 = is_last;
                server.read(stream, data.len());
            }
            Ok(Some(Event::Gone { own, .. })) => drop(seen.requests.remove(&own)),
            Err(_) => {
                seen.is_broken = true;
                return seen;
            }
        }
    }
}

async fn there(bytes: &[u8]) -> Seen {
    let (mut client, server) = tokio::io::duplex(1 << 20);
    client.write_all(bytes).await.expect("room");
    let seen = Arc::<Mutex<Seen>>::default();
    let serving = tokio::spawn(serve(server, seen.clone()));
    // All tasks share this thread, and none waits for a clock. So they are done after some turns.
    for _ in 0..200 {
        tokio::task::yield_now().await;
    }
    let mut answers = vec![0; 1 << 16];
    let mut buffer = ReadBuf::new(&mut answers);
    poll_fn(|cx| {
        let _ = Pin::new(&mut client).poll_read(cx, &mut buffer);
        Poll::Ready(())
    })
    .await;
    serving.abort();
    let mut seen = std::mem::take(&mut *seen.lock().expect("whole"));
    for (kind, stream, payload) in frames(buffer.filled()) {
        seen.is_broken |= kind == 7 && payload[4..8] != [0; 4];
        if kind == 3 {
            let begin = format!("{stream}/");
            seen.requests.retain(|path, _| !path.starts_with(&begin));
        }
    }
    // It accepts an empty path, which RFC 9113 forbids in section 8.3.1.
    seen.requests.retain(|path, _| path.contains('/'));
    seen
}

async fn serve(stream: DuplexStream, seen: Arc<Mutex<Seen>>) {
    let mut builder = h2::server::Builder::new();
    builder
        .initial_window_size(WINDOW)
        .initial_connection_window_size(WINDOW)
        .max_concurrent_streams(100)
        .max_header_list_size(10_000);
    let Ok(mut connection) = builder.handshake::<_, bytes::Bytes>(stream).await else {
        return;
    };
    while let Some(Ok((request, answer))) = connection.accept().await {
        let seen = seen.clone();
        tokio::spawn(async move {
            let stream = u32::from(answer.stream_id());
            let path = format!("{stream}{}", request.uri().path());
            let mut body = request.into_body();
            let add = |data: &[u8], is_over| {
                let requests = &mut seen.lock().expect("whole").requests;
                let known = requests.entry(path.clone()).or_default();
                known.0.extend_from_slice(data);
                known.1 = is_over;
            };
            add(&[], body.is_end_stream());
            while let Some(Ok(part)) = poll_fn(|cx| body.poll_data(cx)).await {
                let _ = body.flow_control().release_capacity(part.len());
                add(&part, body.is_end_stream());
            }
            if body.is_end_stream() {
                add(&[], true);
            }
            // Nobody answers here.
            std::future::pending::<()>().await;
            drop(answer);
        });
    }
}

#[tokio::test]
async fn both_see_the_same_requests_in_the_same_frames() {
    let (mut compared, mut broken) = (0, 0);
    for seed in 0..SEEDS {
        let bytes = whole(Client::session(seed));
        let (here, there) = (here(&bytes), there(&bytes).await);
        if here.is_broken || there.is_broken {
            broken += 1;
            continue;
        }
        compared += 1;
        assert!(here == there, "seed {seed}: {here:?}, {there:?}");
    }
    assert!(
        compared > SEEDS / 2 && broken > 100,
        "{compared} compared, {broken} broken"
    );
}
