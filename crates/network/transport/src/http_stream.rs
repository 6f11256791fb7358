//! Reads a long HTTP/1 response directly from its socket.
//!
//! hyper hands each chunk to another task, as a slice that keeps its whole read buffer alive. Here the
//! caller's task reads, and borrows the content from one reused buffer.

use std::io;

use http::HeaderMap;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::dial::Stream;
use crate::http_message::{Framing, Headers, Malformed, Response};

/// Most bytes of one read, and of a response's head.
const BUFFER_BYTES: usize = 256 << 10;

/// The body of a response. Dropping it closes the connection.
pub struct BodyReader {
    socket: Stream,
    framing: Framing,
    /// Bytes that were read and not yet decoded.
    buffer: Vec<u8>,
}

/// Sends a `GET` request, and reads the head of the response. The caller limits the time.
///
/// # Errors
/// The connection broke, or the response is not HTTP/1.
pub async fn get(
    mut socket: Stream,
    path: &str,
    headers: &HeaderMap,
) -> io::Result<(Response, BodyReader)> {
    let mut request = format!("GET {path} HTTP/1.1\r\n").into_bytes();
    Headers::from(headers).write(&mut request);
    socket.write_all(&request).await?;
    socket.flush().await?;
    let mut buffer = Vec::with_capacity(BUFFER_BYTES);
    while buffer.len() < BUFFER_BYTES {
        if socket.read_buf(&mut buffer).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        while let Some((head, length)) = Response::read(&buffer).map_err(invalid)? {
            buffer.drain(..length);
            if head.status < 200 {
                continue;
            }
            let framing = head.framing("GET").map_err(invalid)?;
            return Ok((
                head,
                BodyReader {
                    socket,
                    framing,
                    buffer,
                },
            ));
        }
    }
    Err(invalid(Malformed))
}

impl BodyReader {
    /// Reads once, and passes any content to `each`. Returns false at the end of the body.
    ///
    /// # Errors
    /// The connection broke before the end, or a chunk is malformed.
    pub async fn read(&mut self, each: impl FnMut(&[u8])) -> io::Result<bool> {
        if self.framing.is_end() {
            return Ok(false);
        }
        if self.buffer.is_empty() && self.socket.read_buf(&mut self.buffer).await? == 0 {
            return match self.framing {
                Framing::UntilClose => Ok(false),
                _ => Err(io::ErrorKind::UnexpectedEof.into()),
            };
        }
        self.framing.follow(&self.buffer, each).map_err(invalid)?;
        self.buffer.clear();
        Ok(true)
    }
}

fn invalid(_: Malformed) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "malformed HTTP response")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the content of `response`, which arrives in pieces of at most `piece` bytes.
    async fn content(response: &str, piece: usize) -> Result<Vec<u8>, io::ErrorKind> {
        let (client, mut server) = tokio::io::duplex(piece);
        let response = response.to_owned();
        tokio::spawn(async move {
            server
                .read_exact(&mut [0; "GET / HTTP/1.1\r\n\r\n".len()])
                .await?;
            server.write_all(response.as_bytes()).await
        });
        let response = get(Box::new(client), "/", &HeaderMap::new()).await;
        let ((_, mut body), mut all) = (response.map_err(|why| why.kind())?, Vec::new());
        let mut add = |more: &[u8]| all.extend_from_slice(more);
        while body.read(&mut add).await.map_err(|why| why.kind())? {}
        Ok(all)
    }

    #[tokio::test]
    async fn every_framing_is_read_in_any_pieces_and_a_truncated_body_is_an_error() {
        let chunked = "Transfer-Encoding: chunked\r\n\r\n00000002\r\nab\r\n1\r\nc\r\n";
        let whole = Ok(b"abc".to_vec());
        for (rest, expected) in [
            (format!("{chunked}0\r\n\r\n"), whole.clone()),
            ("Content-Length: 3\r\n\r\nabc".to_owned(), whole.clone()),
            ("\r\nabc".to_owned(), whole),
            (chunked.to_owned(), Err(io::ErrorKind::UnexpectedEof)),
            (format!("{chunked}x"), Err(io::ErrorKind::InvalidData)),
        ] {
            for piece in 1..80 {
                let response = format!("HTTP/1.1 100 \r\n\r\nHTTP/1.1 200 OK\r\n{rest}");
                assert_eq!(content(&response, piece).await, expected, "{rest}");
            }
        }
    }

    #[tokio::test]
    async fn an_endless_head_is_refused() {
        let response = format!("HTTP/1.1 200 OK\r\nA: {}", "a".repeat(2 * BUFFER_BYTES));
        assert_eq!(
            content(&response, 64 << 10).await,
            Err(io::ErrorKind::InvalidData)
        );
    }
}
