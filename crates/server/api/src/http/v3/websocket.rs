//! Calls over a websocket, for web pages that watch keys: each text from the client is a message of
//! the request, and each line of the answer becomes a text.
//!
//! `tungstenite` reads and writes the frames, and their data passes through without a buffer. Its
//! `WebSocket` would collect each message where the limits on bodies do not see it, and would keep
//! its buffers at the size of the largest one.
//!
//! Source: RFC 6455; `grpc-websocket-proxy`, which etcd uses.

use std::io;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures_util::lock::Mutex;
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};
use http_body::Body as _;
use http_body_util::BodyExt as _;
use sha1::{Digest, Sha1};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader};
use tokio::sync::mpsc;
use transport::Tunnel;
use transport::grpc::body::Body;
use transport::streams::QUIET_MAX;
use tungstenite::protocol::frame::coding::{CloseCode, Control, Data, OpCode};
use tungstenite::protocol::frame::{CloseFrame, Frame, FrameHeader};

/// Maximum payload of a control frame.
const CONTROL_BYTES_MAX: u64 = 125;
/// Frames are passed on in pieces of this size, so that a large one needs no memory.
const PIECE_BYTES: u64 = 16 << 10;
/// Enough to read a frame's header and a short text with one system call.
const READ_BUFFER_BYTES: usize = 256;
/// What servers add to the client's key. Source: RFC 6455, section 1.3.
const KEY_SUFFIX: &[u8] = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11";

/// Part of the text that a client sends.
pub(crate) struct Part {
    pub data: Bytes,
    /// Whether the rest of its message is still to come.
    pub is_continued: bool,
}

/// Whether the client requests an upgrade to a websocket.
pub(crate) fn is_wanted(headers: &HeaderMap) -> bool {
    let has = |name, word: &str| {
        let values = headers.get_all(name).iter();
        let mut words = values.flat_map(|value| value.as_bytes().split(|byte| *byte == b','));
        words.any(|given| given.trim_ascii().eq_ignore_ascii_case(word.as_bytes()))
    };
    has(header::CONNECTION, "upgrade") && has(header::UPGRADE, "websocket")
}

/// The token of a client that cannot set headers, such as a web page. It is in a cookie, or follows
/// `Bearer` in the list of subprotocols.
pub(crate) fn token(headers: &HeaderMap) -> Option<HeaderValue> {
    let cookies = headers.get_all(header::COOKIE).iter();
    let mut cookies = cookies.filter_map(|value| value.to_str().ok()?.split(';').find_map(cookie));
    let protocol = || {
        let protocols = headers.get(header::SEC_WEBSOCKET_PROTOCOL)?.to_str().ok()?;
        Some(protocols.split_once("Bearer,")?.1.trim())
    };
    let token = cookies.next().or_else(protocol)?;
    HeaderValue::from_bytes(format!("Bearer {token}").as_bytes()).ok()
}

fn cookie(pair: &str) -> Option<&str> {
    pair.trim().strip_prefix("token=")
}

/// Accepts the upgrade, after which `calls` takes over the connection. `None`: the handshake is
/// invalid.
pub(crate) fn accept(headers: &HeaderMap, calls: Tunnel) -> Option<Response<Body>> {
    let version = headers.get(header::SEC_WEBSOCKET_VERSION)?;
    let key = headers.get(header::SEC_WEBSOCKET_KEY)?;
    if version != "13" || key.is_empty() {
        return None;
    }

    let hash = Sha1::new().chain_update(key).chain_update(KEY_SUFFIX);
    let accept = HeaderValue::try_from(STANDARD.encode(hash.finalize())).ok()?;
    let mut response = Response::new(Body::Tunnel(Some(calls)));
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let answer = response.headers_mut();
    answer.insert(header::UPGRADE, HeaderValue::from_static("websocket"));
    answer.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    answer.insert(header::SEC_WEBSOCKET_ACCEPT, accept);

    let protocol = headers.get(header::SEC_WEBSOCKET_PROTOCOL);
    if protocol.is_some_and(|protocol| protocol.as_bytes().starts_with(b"Bearer")) {
        let bearer = HeaderValue::from_static("Bearer");
        answer.insert(header::SEC_WEBSOCKET_PROTOCOL, bearer);
    }
    Some(response)
}

/// Serves one call: passes on the client's texts, and sends the answer's lines.
pub(crate) async fn serve(
    socket: impl AsyncRead + AsyncWrite + Unpin,
    requests: mpsc::Sender<Part>,
    answer: impl Future<Output = Response<Body>>,
) {
    let (reader, writer) = tokio::io::split(socket);
    let mut reader = BufReader::with_capacity(READ_BUFFER_BYTES, reader);
    let writer = Mutex::new(writer);

    // Returns once the socket has accepted the whole frame, so that frames do not queue in memory.
    let send = async |frame: Frame| {
        let mut header = Vec::new();
        let data = frame.payload();
        let formatted = frame.header().format(data.len() as u64, &mut header);
        formatted.map_err(io::Error::other)?;
        let mut writer = writer.lock().await;
        writer.write_all(&header).await?;
        writer.write_all(data).await?;
        writer.flush().await
    };

    let answered = async {
        let mut body = answer.await.into_body();
        // A line that arrives in parts is sent in parts: it may be larger than the memory.
        let mut kind = Data::Text;
        while let Some(frame) = body.frame().await {
            let data = match frame {
                Ok(frame) => frame.into_data().unwrap_or_default(),
                Err(why) => return Ok((CloseCode::Error, why.to_string())),
            };
            for part in data.split_inclusive(|byte| *byte == b'\n') {
                let line = part.strip_suffix(b"\n");
                let is_final = line.is_some() || body.is_end_stream();
                let part = data.slice_ref(line.unwrap_or(part));
                send(Frame::message(part, OpCode::Data(kind), is_final)).await?;
                kind = if is_final { Data::Text } else { Data::Continue };
            }
        }
        if kind == Data::Continue {
            send(Frame::message(Bytes::new(), OpCode::Data(kind), true)).await?;
        }
        io::Result::Ok((CloseCode::Normal, String::new()))
    };

    let received = async {
        let mut is_continued = false;
        loop {
            match receive(&mut reader, &requests, &mut is_continued).await? {
                Received::Message => {}
                Received::Ping(data) => send(Frame::pong(data)).await?,
                Received::End(code) => return io::Result::Ok((code, String::new())),
            }
        }
    };

    // Without pings, a reverse proxy would close an idle connection.
    let pinged = async {
        loop {
            tokio::time::sleep(QUIET_MAX).await;
            if let Err(why) = send(Frame::ping(Bytes::new())).await {
                return why;
            }
        }
    };

    let outcome = tokio::select! {
        outcome = answered => outcome,
        outcome = received => outcome,
        why = pinged => Err(why),
    };

    // An I/O error means that the client is gone, so it gets no close frame.
    if let Ok((code, mut why)) = outcome {
        // The code and the reason must fit into one control frame.
        while why.len() + size_of::<u16>() > CONTROL_BYTES_MAX as usize {
            why.pop();
        }
        let reason = why.into();
        let _ = send(Frame::close(Some(CloseFrame { code, reason }))).await;
    }
}

enum Received {
    Message,
    Ping(Vec<u8>),
    /// The client has closed the connection or violated the protocol. Holds the close code to send.
    End(CloseCode),
}

/// Reads one frame and sends its data to `requests`, with a newline after the last frame of a
/// message. `is_continued` tracks whether a message is unfinished.
async fn receive(
    reader: &mut (impl AsyncRead + Unpin),
    requests: &mpsc::Sender<Part>,
    is_continued: &mut bool,
) -> io::Result<Received> {
    let mut bytes = Vec::new();
    let (header, mut left) = loop {
        bytes.push(reader.read_u8().await?);
        match FrameHeader::parse(&mut io::Cursor::new(&bytes)) {
            Ok(Some(parsed)) => break parsed,
            Ok(None) => {}
            Err(_) => return Ok(Received::End(CloseCode::Protocol)),
        }
    };

    let is_in_order = match header.opcode {
        OpCode::Control(_) => header.is_final && left <= CONTROL_BYTES_MAX,
        OpCode::Data(kind) => (kind == Data::Continue) == *is_continued,
    };
    let is_extended = header.rsv1 || header.rsv2 || header.rsv3;
    let Some(mask) = header.mask.filter(|_| is_in_order && !is_extended) else {
        return Ok(Received::End(CloseCode::Protocol));
    };

    let mut masks = mask.iter().cycle();
    loop {
        // At most `PIECE_BYTES`, so it fits.
        let mut piece = vec![0; left.min(PIECE_BYTES) as usize];
        reader.read_exact(&mut piece).await?;
        left -= piece.len() as u64;
        for (byte, mask) in piece.iter_mut().zip(&mut masks) {
            *byte ^= mask;
        }

        match header.opcode {
            OpCode::Data(_) => {
                *is_continued = left > 0 || !header.is_final;
                if !*is_continued {
                    piece.push(b'\n');
                }
                let part = Part {
                    data: piece.into(),
                    is_continued: *is_continued,
                };
                // Sending fails only if the call has stopped reading, and then its response follows
                // soon.
                let _ = requests.send(part).await;
            }
            OpCode::Control(Control::Ping) => return Ok(Received::Ping(piece)),
            OpCode::Control(Control::Close) => {
                let code = piece.first_chunk().map(|code| u16::from_be_bytes(*code));
                return Ok(Received::End(code.map_or(CloseCode::Normal, Into::into)));
            }
            OpCode::Control(_) => {}
        }
        if left == 0 {
            return Ok(Received::Message);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parts of a frame's first byte.
    const CONTINUATION: u8 = 0;
    const TEXT: u8 = 1;
    const BINARY: u8 = 2;
    const CLOSE: u8 = 8;
    const PING: u8 = 9;
    const FINAL: u8 = 0x80;

    fn headers(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
        let header = |(name, value): &(&'static str, &'static str)| {
            let name = http::HeaderName::from_static(name);
            (name, HeaderValue::from_static(value))
        };
        pairs.iter().map(header).collect()
    }

    #[test]
    fn the_key_is_answered_as_the_standard_says() {
        let asked = headers(&[
            ("connection", "keep-alive, Upgrade"),
            ("upgrade", "websocket"),
            ("sec-websocket-version", "13"),
            ("sec-websocket-key", "dGhlIHNhbXBsZSBub25jZQ=="),
            ("sec-websocket-protocol", "Bearer, abc.7"),
        ]);
        assert!(is_wanted(&asked));
        assert_eq!(
            token(&asked),
            Some(HeaderValue::from_static("Bearer abc.7"))
        );
        let response = accept(&asked, Box::new(|_| Box::pin(async {})));
        let response = response.expect("all is there");
        let accept = &response.headers()["sec-websocket-accept"];
        assert_eq!(accept, "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=");
        assert!(!is_wanted(&headers(&[("upgrade", "websocket")])));
        let cookie = token(&headers(&[("cookie", "a=b; token=x")]));
        assert_eq!(cookie, Some(HeaderValue::from_static("Bearer x")));
    }

    /// A frame as clients send it, with a mask.
    fn frame(first: u8, data: &[u8]) -> Vec<u8> {
        let header = FrameHeader {
            mask: Some([1, 2, 3, 4]),
            ..FrameHeader::default()
        };
        let mut bytes = Vec::new();
        let frame = Frame::from_payload(header, data.to_vec().into());
        frame.format(&mut bytes).expect("a frame");
        bytes[0] = first;
        bytes
    }

    #[tokio::test]
    async fn texts_pass_in_pieces_and_rules_are_kept() {
        let (sender, mut requests) = mpsc::channel(100);
        let long = vec![b'x'; 40_000];
        let mut input = [
            frame(TEXT, b"{\"a\""),
            frame(FINAL | PING, b"hi"),
            frame(FINAL | CONTINUATION, b":1}"),
            frame(FINAL | BINARY, &long),
            frame(FINAL | TEXT, b""),
            frame(FINAL | CLOSE, &1001_u16.to_be_bytes()),
        ]
        .concat();
        // Not masked.
        input.extend([FINAL | TEXT, 0]);
        let mut input = &input[..];
        let (mut seen, mut is_continued) = (Vec::new(), false);
        while !input.is_empty() {
            let received = receive(&mut input, &sender, &mut is_continued).await;
            seen.push(match received.expect("frames") {
                Received::Message => "message".to_owned(),
                Received::Ping(data) => format!("ping {}", String::from_utf8_lossy(&data)),
                Received::End(code) => format!("end {code}"),
            });
        }
        let expected = [
            "message", "ping hi", "message", "message", "message", "end 1001", "end 1002",
        ];
        assert_eq!(seen, expected);
        drop(sender);
        let mut text = Vec::new();
        while let Some(piece) = requests.recv().await {
            assert!(piece.data.len() <= PIECE_BYTES as usize + 1);
            assert_eq!(piece.is_continued, !piece.data.ends_with(b"\n"));
            text.extend(piece.data);
        }
        assert_eq!(text, [b"{\"a\":1}\n", &long[..], b"\n\n"].concat());
    }

    #[tokio::test]
    async fn a_line_leaves_in_its_parts_and_a_failure_has_a_reason() {
        let sent = async |last| {
            let parts = [Ok("a\nb".into()), Ok("c".into())].into_iter().chain(last);
            let body = Body::Parts(Box::pin(futures_util::stream::iter(parts)));
            let (mut client, socket) = tokio::io::duplex(100);
            serve(socket, mpsc::channel(1).0, async { Response::new(body) }).await;
            let mut frames = Vec::new();
            client.read_to_end(&mut frames).await.expect("frames");
            frames
        };
        assert_eq!(
            sent(None).await,
            b"\x81\x01a\x01\x01b\0\x01c\x80\0\x88\x02\x03\xe8"
        );
        let failure = Some(Err(io::Error::other("why")));
        assert_eq!(
            sent(failure).await,
            b"\x81\x01a\x01\x01b\0\x01c\x88\x05\x03\xf3why"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn the_next_line_is_not_taken_before_the_client_reads_this_one() {
        let taken = std::rc::Rc::new(std::cell::Cell::new(0));
        let count = taken.clone();
        let lines = futures_util::stream::repeat_with(move || {
            count.set(count.get() + 1);
            Ok(["x".repeat(200), "\n".to_owned()].concat().into())
        });
        let answer = async { Response::new(Body::Parts(Box::pin(lines))) };
        let (_client, socket) = tokio::io::duplex(100);
        let served = serve(socket, mpsc::channel(1).0, answer);
        assert!(tokio::time::timeout(QUIET_MAX * 2, served).await.is_err());
        assert_eq!(taken.get(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_quiet_call_pings_its_client() {
        let line = futures_util::stream::once(async {
            tokio::time::sleep(QUIET_MAX * 5 / 2).await;
            Ok("a\n".into())
        });
        let answer = async { Response::new(Body::Parts(Box::pin(line))) };
        let (mut client, socket) = tokio::io::duplex(100);
        serve(socket, mpsc::channel(1).0, answer).await;
        let mut frames = Vec::new();
        client.read_to_end(&mut frames).await.expect("frames");
        assert_eq!(frames, b"\x89\0\x89\0\x81\x01a\x88\x02\x03\xe8");
    }

    #[test]
    fn changed_frames_never_panic() {
        let text = [frame(TEXT, b"{\"a\""), frame(FINAL | CONTINUATION, b":1}")].concat();
        let rest = [frame(FINAL | PING, b"hi"), frame(FINAL | CLOSE, &[3, 233])].concat();
        let long = frame(FINAL | BINARY, &[b'x'; 300]);
        let (sender, _) = mpsc::channel(1);
        fuzz::target("websocket", &[&text, &rest, &long], |mut bytes| {
            let receive = async {
                let mut is_continued = false;
                while let Ok(Received::Message | Received::Ping(_)) =
                    receive(&mut bytes, &sender, &mut is_continued).await
                {}
            };
            futures_util::FutureExt::now_or_never(receive).expect("all has arrived");
        });
    }
}
