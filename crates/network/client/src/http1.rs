//! Requests to an [`Endpoint`] with `transport`'s HTTP/1 client, for the v2 API.

use std::io::ErrorKind;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use tokio::sync::mpsc;
use transport::BoxFuture;
use transport::go_errors;
use transport::http_client::Connection;
use transport::tls::ToolOptions;

use crate::endpoint::{Connections, Endpoint};

/// Largest answer: a whole tree of keys comes as one.
const ANSWER_BYTES_MAX: usize = 512 << 20;

/// The reason why a request has no answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct Error {
    /// In Go's words.
    pub text: String,
    /// Whether the connection failed, and not what was asked or the server's certificate.
    pub is_connection: bool,
    /// Whether the server may have received the request.
    pub may_have_arrived: bool,
}

/// Sends requests, each on a connection of its own.
#[derive(Clone, Debug)]
pub struct Http {
    connections: Connections,
}

impl Http {
    /// `connect_timeout` limits connecting to an endpoint.
    ///
    /// # Errors
    /// A file of `tls` cannot be read or does not hold what it should.
    pub fn new(tls: Option<&ToolOptions>, connect_timeout: Duration) -> Result<Self, String> {
        let connections = Connections::new(tls, &[b"http/1.1"], Some(connect_timeout))?;
        Ok(Http { connections })
    }

    /// For a server in this process; see [`crate::Channel::local`].
    ///
    /// # Errors
    /// As [`Http::new`].
    pub fn local(server: mpsc::Sender<UnixStream>) -> Result<Self, String> {
        let mut connections = Connections::new(None, &[b"http/1.1"], None)?;
        connections.local = Some(server);
        Ok(Http { connections })
    }

    /// Opens a connection for several requests, or for an answer that is read as it comes.
    ///
    /// # Errors
    /// The connection failed; the text is Go's.
    pub fn connect<'a>(
        &'a self,
        endpoint: &'a Endpoint,
    ) -> BoxFuture<'a, Result<Connection, Error>> {
        Box::pin(async move {
            let stream = self.connections.connect(endpoint).await;
            let stream = stream.map_err(|why| Error {
                text: go_errors::of_io(&why),
                // These kinds are an objection of TLS, and an endpoint that is no address.
                is_connection: !matches!(
                    why.kind(),
                    ErrorKind::InvalidData | ErrorKind::Unsupported
                ),
                may_have_arrived: false,
            })?;
            let connection = Connection::new(stream, endpoint.authority()).await;
            connection.map_err(|why| failed(why.to_string()))
        })
    }

    /// Sends a request, whose URI is a path, and receives the whole answer. Callers limit the time.
    ///
    /// # Errors
    /// The connection failed; the text is Go's.
    pub fn send<'a>(
        &'a self,
        endpoint: &'a Endpoint,
        mut request: Request<Bytes>,
    ) -> BoxFuture<'a, Result<Response<Bytes>, Error>> {
        Box::pin(async move {
            let mut connection = self.connect(endpoint).await?;
            if !endpoint.path().is_empty() {
                let path = format!("{}{}", endpoint.path(), request.uri());
                *request.uri_mut() = path
                    .parse()
                    .map_err(|why| failed(format!("{path}: {why}")))?;
            }
            let answer = connection.fetch(request, ANSWER_BYTES_MAX).await;
            answer.map_err(|why| failed(why.to_string()))
        })
    }
}

fn failed(text: String) -> Error {
    Error {
        text,
        is_connection: true,
        may_have_arrived: true,
    }
}
