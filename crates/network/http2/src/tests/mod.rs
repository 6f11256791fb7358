//! Connections with clients that send frame by frame.

mod attacks;
mod random;
mod windows;

use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, StatusCode};

use crate::frame::{HEAD_BYTES, Head, PREFACE, flag, kind, put};
use crate::{Broken, Code, Connection, End, Event, Limits, Start};

/// `:method POST`, `:scheme http`, `:path /` by index.
const POST: &[u8] = &[0x83, 0x86, 0x84];

const LIMITS: Limits = Limits {
    streams_max: 100,
    stream_window: 100_000,
    connection_window: 200_000,
    header_bytes_max: 1_000,
    ping_gap_min: Duration::from_secs(5),
};

/// A client, and the server's side of its connection.
struct Client {
    server: Connection<()>,
    seen: Vec<Seen>,
    now: Duration,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Seen {
    Request(u32, String, bool),
    Data(u32, Vec<u8>, bool),
    Gone(u32),
}

impl Client {
    fn new() -> Self {
        let mut client = Client::silent();
        client.sends(PREFACE).expect("the preface");
        client.send(kind::SETTINGS, 0, 0, &[]).expect("settings");
        client.answers();
        client
    }

    fn silent() -> Self {
        Client {
            server: Connection::new(LIMITS),
            seen: Vec::new(),
            now: Duration::ZERO,
        }
    }

    fn sends(&mut self, mut bytes: &[u8]) -> Result<(), Broken> {
        while let Some(event) = self.server.next(&mut bytes, self.now)? {
            self.seen.push(match event {
                Event::Request {
                    stream,
                    head,
                    is_whole,
                } => Seen::Request(stream, head.uri.path().to_owned(), is_whole),
                Event::Data {
                    stream,
                    data,
                    is_last,
                } => Seen::Data(stream, data.to_vec(), is_last),
                Event::Gone { stream, .. } => Seen::Gone(stream),
            });
        }
        assert!(bytes.is_empty());
        Ok(())
    }

    fn send(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Result<(), Broken> {
        let mut bytes = Vec::new();
        put(&mut bytes, kind, flags, stream, payload);
        self.sends(&bytes)
    }

    /// Opens a stream without a body.
    fn get(&mut self, stream: u32) {
        let flags = flag::END_HEADERS | flag::END_STREAM;
        self.send(kind::HEADERS, flags, stream, POST)
            .expect("a request");
    }

    /// Opens a stream whose body follows.
    fn post(&mut self, stream: u32) {
        self.send(kind::HEADERS, flag::END_HEADERS, stream, POST)
            .expect("a request");
    }

    /// Everything that the server has sent since the last time.
    fn answers(&mut self) -> Vec<(Head, Vec<u8>)> {
        let mut bytes = Vec::new();
        while !self.server.output().is_empty() {
            let mut slices = [std::io::IoSlice::new(&[]); 4];
            let used = self.server.output().slices(&mut slices);
            let before = bytes.len();
            slices[..used]
                .iter()
                .for_each(|slice| bytes.extend_from_slice(slice));
            let count = bytes.len() - before;
            self.server.output().advance(count);
            self.server.resume();
        }
        let (mut rest, mut frames) = (&bytes[..], Vec::new());
        while let Some((head, behind)) = rest.split_first_chunk::<HEAD_BYTES>() {
            let head = Head::read(head);
            let (payload, behind) = behind.split_at(head.length);
            frames.push((head, payload.to_vec()));
            rest = behind;
        }
        assert!(rest.is_empty(), "whole frames");
        frames
    }

    /// Kinds of the frames, without windows and settings.
    fn kinds(&mut self) -> Vec<(u8, u32)> {
        let frames = self
            .answers()
            .into_iter()
            .map(|(head, _)| (head.kind, head.stream));
        frames
            .filter(|(k, _)| *k != kind::WINDOW_UPDATE && *k != kind::SETTINGS)
            .collect()
    }
}

#[test]
fn a_request_is_the_same_however_its_bytes_arrive() {
    let mut bytes = PREFACE.to_vec();
    put(&mut bytes, kind::SETTINGS, 0, 0, &[0, 4, 0, 0, 1, 0]);
    // A padded block in three frames, with a priority.
    let flags = flag::PADDED | flag::PRIORITY;
    put(
        &mut bytes,
        kind::HEADERS,
        flags,
        1,
        &[2, 0, 0, 0, 0, 9, POST[0], 7, 7],
    );
    put(&mut bytes, kind::CONTINUATION, 0, 1, &POST[1..2]);
    put(
        &mut bytes,
        kind::CONTINUATION,
        flag::END_HEADERS,
        1,
        &POST[2..],
    );
    put(&mut bytes, kind::DATA, flag::PADDED, 1, b"\x03abcxxx");
    put(&mut bytes, kind::DATA, 0, 1, b"");
    put(&mut bytes, 200, 0, 1, b"unknown");
    put(&mut bytes, kind::DATA, flag::END_STREAM, 1, b"def");
    put(
        &mut bytes,
        kind::HEADERS,
        flag::END_HEADERS | flag::END_STREAM,
        3,
        POST,
    );
    for piece in 1..=bytes.len() {
        let mut client = Client::silent();
        bytes
            .chunks(piece)
            .for_each(|part| client.sends(part).expect("good frames"));
        let mut body = Vec::new();
        let mut others = Vec::new();
        for seen in &client.seen {
            match seen {
                Seen::Data(1, data, is_last) => {
                    body.extend_from_slice(data);
                    assert_eq!(*is_last, body == b"abcdef");
                }
                other => others.push(other.clone()),
            }
        }
        let request = |stream, is_whole| Seen::Request(stream, "/".to_owned(), is_whole);
        assert_eq!(
            others,
            [request(1, false), request(3, true)],
            "pieces of {piece}"
        );
        assert_eq!(body, b"abcdef");
    }
}

#[test]
fn answers_have_the_frames_of_grpc_and_of_plain_http() {
    let mut client = Client::new();
    client.get(1);
    client.server.start(1, Start::Grpc, false);
    client
        .server
        .end(1, Bytes::from_static(b"hello"), End::Success);
    let frames = client.answers();
    let kinds: Vec<_> = frames
        .iter()
        .map(|(head, _)| (head.kind, head.flags))
        .collect();
    let last = flag::END_HEADERS | flag::END_STREAM;
    assert_eq!(
        kinds,
        [
            (kind::HEADERS, flag::END_HEADERS),
            (kind::DATA, 0),
            (kind::HEADERS, last)
        ]
    );
    assert_eq!(frames[1].1, b"hello");
    assert_eq!(client.server.streams(), 0);

    client.get(3);
    let mut headers = HeaderMap::new();
    headers.insert(
        "large",
        HeaderValue::from_str(&"x".repeat(40_000)).expect("a value"),
    );
    client
        .server
        .start(3, Start::Http(StatusCode::NOT_FOUND, &headers), true);
    let frames = client.answers();
    let kinds: Vec<_> = frames
        .iter()
        .map(|(head, _)| (head.kind, head.flags))
        .collect();
    let expected = [
        (kind::HEADERS, flag::END_STREAM),
        (kind::CONTINUATION, 0),
        (kind::CONTINUATION, flag::END_HEADERS),
    ];
    assert_eq!(kinds, expected);
}

#[test]
fn an_answer_before_the_end_of_the_request_ends_the_stream_and_later_parts_are_ignored() {
    let mut client = Client::new();
    client.post(1);
    client.server.start(1, Start::Grpc, false);
    client.server.end(1, Bytes::new(), End::Success);
    let kinds = client.kinds();
    assert_eq!(
        kinds,
        [
            (kind::HEADERS, 1),
            (kind::HEADERS, 1),
            (kind::RST_STREAM, 1)
        ]
    );
    client.send(kind::DATA, 0, 1, b"too late").expect("ignored");
    client.send(kind::HEADERS, 5, 1, &[]).expect("ignored");
    assert_eq!(client.kinds(), []);
}

#[test]
fn a_request_that_the_client_gives_up_is_gone_and_nothing_more_is_sent() {
    let mut client = Client::new();
    client.get(1);
    client
        .send(kind::RST_STREAM, 0, 1, &8u32.to_be_bytes())
        .expect("allowed");
    assert_eq!(client.seen[1..], [Seen::Gone(1)]);
    client.server.start(1, Start::Grpc, false);
    client
        .server
        .end(1, Bytes::from_static(b"late"), End::Success);
    assert_eq!(client.kinds(), []);
}

#[test]
fn a_request_that_breaks_two_rules_at_once_is_gone_all_the_same() {
    let mut client = Client::new();
    client.get(1);
    // A second block for a whole request, which also depends on itself.
    let flags = flag::END_HEADERS | flag::END_STREAM | flag::PRIORITY;
    client
        .send(kind::HEADERS, flags, 1, &[0, 0, 0, 1, 0])
        .expect("only the stream ends");
    assert_eq!(client.seen[1..], [Seen::Gone(1)]);
}

#[test]
fn a_connection_that_shuts_down_finishes_its_calls_and_refuses_new_ones() {
    let mut client = Client::new();
    client.get(1);
    client.server.shut_down();
    // On its way before the client knew.
    client.get(3);
    assert_eq!(client.kinds(), [(kind::GOAWAY, 0), (kind::PING, 0)]);
    client
        .send(kind::PING, flag::ACK, 0, &[0; 8])
        .expect("an answer");
    client.get(5);
    assert_eq!(client.kinds(), [(kind::GOAWAY, 0), (kind::RST_STREAM, 5)]);
    for stream in [1, 3] {
        assert!(!client.server.is_done());
        client.server.start(stream, Start::Grpc, true);
    }
    client.answers();
    assert!(client.server.is_done());
}

#[test]
fn broken_rules_end_the_stream_or_the_connection() {
    let broken = |frames: &[(u8, u8, u32, &[u8])]| {
        let mut client = Client::new();
        client.get(1);
        let outcome = frames
            .iter()
            .try_for_each(|(k, f, s, p)| client.send(*k, *f, *s, p));
        let last = client.answers().pop().map(|(head, _)| head.kind);
        let code = outcome.err().map(|broken| broken.code);
        assert!(code.is_none() || last == Some(kind::GOAWAY));
        (code, last == Some(kind::RST_STREAM))
    };
    let of_stream = (None, true);
    let fails = |code| (Some(code), false);
    let end = flag::END_HEADERS | flag::END_STREAM;
    for (frames, expected) in [
        (&[(kind::DATA, 0, 1, &b"x"[..])][..], of_stream),
        (&[(kind::DATA, 0, 5, b"x")], fails(Code::Protocol)),
        (&[(kind::DATA, 0, 0, b"x")], fails(Code::Protocol)),
        (&[(kind::HEADERS, end, 2, POST)], fails(Code::Protocol)),
        (&[(kind::HEADERS, end, 3, b"\x83")], of_stream),
        (
            &[(kind::HEADERS, end, 3, b"\xff")],
            fails(Code::Compression),
        ),
        (
            &[(kind::HEADERS, 0, 3, POST), (kind::PING, 0, 0, &[0; 8])],
            fails(Code::Protocol),
        ),
        (&[(kind::CONTINUATION, 4, 1, POST)], fails(Code::Protocol)),
        (&[(kind::SETTINGS, 0, 0, &[0; 5])], fails(Code::FrameSize)),
        (
            &[(kind::SETTINGS, 0, 0, &[0, 4, 255, 0, 0, 0])],
            fails(Code::FlowControl),
        ),
        (
            &[(kind::WINDOW_UPDATE, 0, 0, &[0; 4])],
            fails(Code::Protocol),
        ),
        (&[(kind::WINDOW_UPDATE, 0, 1, &[0; 4])], of_stream),
        (
            &[(kind::WINDOW_UPDATE, 0, 1, &[127, 255, 255, 255])],
            of_stream,
        ),
        (
            &[(kind::WINDOW_UPDATE, 0, 0, &[127, 255, 255, 255])],
            fails(Code::FlowControl),
        ),
        (&[(kind::PUSH_PROMISE, 4, 1, POST)], fails(Code::Protocol)),
        (&[(kind::PING, 0, 0, &[0; 7])], fails(Code::FrameSize)),
        (&[(kind::RST_STREAM, 0, 7, &[0; 4])], fails(Code::Protocol)),
        (&[(kind::PRIORITY, 0, 1, &[0, 0, 0, 1, 0])], of_stream),
        (
            &[(kind::HEADERS, 4, 3, POST), (kind::HEADERS, 4, 3, &[])],
            of_stream,
        ),
        (
            &[(kind::DATA, flag::PADDED, 1, &[5, 0])],
            fails(Code::Protocol),
        ),
    ] {
        assert_eq!(broken(frames), expected, "{frames:?}");
    }
    assert!(Client::silent().sends(b"PRI * HTTP/1").is_err());
    let mut client = Client::silent();
    client.sends(PREFACE).expect("the preface");
    assert!(
        client.send(kind::PING, 0, 0, &[0; 8]).is_err(),
        "SETTINGS come first"
    );
}

#[test]
fn a_body_is_as_long_as_its_request_says() {
    // content-length: 3
    let head = [POST, &[0x0f, 0x0d, 1, b'3']].concat();
    for (body, is_right) in [(&b"abc"[..], true), (b"ab", false), (b"abcd", false)] {
        let mut client = Client::new();
        client
            .send(kind::HEADERS, flag::END_HEADERS, 1, &head)
            .expect("a request");
        client
            .send(kind::DATA, flag::END_STREAM, 1, body)
            .expect("a body");
        assert_eq!(
            client.seen.last() == Some(&Seen::Gone(1)),
            !is_right,
            "{body:?}"
        );
    }
}
