//! Detects servers that accept connections but do not serve.
//!
//! The gateway sees no calls and has no certificates. Without TLS it can ask for `/health`. With
//! TLS it can only tell whether a server reacts at all.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use client::failover::{Members, observe};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use transport::{BoxFuture, Socket};

use crate::bypass::HEALTH_PATH;

/// The first byte of a TLS connection (RFC 8446, section 5.1).
const TLS_HANDSHAKE: u8 = 22;
const SERVER_ERROR: [u8; 10] = *b"HTTP/1.1 5";

/// The `host:port` of each server.
pub(crate) struct Health(pub Vec<String>);

impl Members for Health {
    type Address = String;

    fn addresses(&self) -> Vec<String> {
        self.0.clone()
    }

    fn probe<'a>(&'a self, address: &'a String) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            let Ok(mut stream) = super::connect(address).await else {
                return false;
            };
            let request = format!(
                "GET {HEALTH_PATH} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n"
            );

            // Errors pass, because a running TLS server closes or resets the connection.
            let mut start = [0; SERVER_ERROR.len()];
            let _ = stream.write_all(request.as_bytes()).await;
            let _ = stream.read_exact(&mut start).await;
            start != SERVER_ERROR
        })
    }
}

/// Copies in both directions until both have ended. Calls `suspect` if a call may have failed.
pub(crate) async fn copy(client: impl Socket, server: TcpStream, suspect: impl Fn()) {
    let (mut client, request) = Tap::new(client);
    let (mut server, response) = Tap::new(server);
    let copy = async move {
        // An error ends both connections, and each side sees its own end.
        let _ = tokio::io::copy_bidirectional(&mut client, &mut server).await;
    };
    let first_exchange = async {
        let first_byte = request.await.ok()?;
        let _ = observe(response, &suspect).await;
        Some(first_byte)
    };
    let ((), first_byte) = tokio::join!(copy, first_exchange);

    // A client that gives up looks like one that has finished. With TLS a probe would add nothing
    // to the handshake, except for a warning in the server's log.
    if first_byte.is_some_and(|byte| byte != TLS_HANDSHAKE) {
        suspect();
    }
}

/// A stream that reports the first byte that is read from it.
struct Tap<S> {
    stream: S,
    first_byte: Option<oneshot::Sender<u8>>,
}

impl<S> Tap<S> {
    fn new(stream: S) -> (Self, oneshot::Receiver<u8>) {
        let (sender, receiver) = oneshot::channel();
        let first_byte = Some(sender);
        (Tap { stream, first_byte }, receiver)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Tap<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let start = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
        if let Some(byte) = buffer.filled().get(start)
            && let Some(sender) = self.first_byte.take()
        {
            let _ = sender.send(*byte);
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Tap<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, data)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
