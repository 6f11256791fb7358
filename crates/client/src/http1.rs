//! HTTP/1 requests, for the v2 API.

use std::io::ErrorKind;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderValue, Request, Response, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use transport::go_errors;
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

    /// Sends a request, whose URI is a path, and receives the whole answer. Callers limit the time.
    ///
    /// # Errors
    /// The connection failed; the text is Go's.
    pub async fn send(
        &self,
        endpoint: &Endpoint,
        mut request: Request<Bytes>,
    ) -> Result<Response<Bytes>, Error> {
        let failed = |text| Error {
            text,
            is_connection: true,
            may_have_arrived: true,
        };
        let stream = self.connections.connect(endpoint).await;
        let stream = stream.map_err(|why| Error {
            text: go_errors::of_io(&why),
            // These kinds are an objection of TLS, and an endpoint that is no address.
            is_connection: !matches!(why.kind(), ErrorKind::InvalidData | ErrorKind::Unsupported),
            may_have_arrived: false,
        })?;
        if !endpoint.path().is_empty() {
            let path = format!("{}{}", endpoint.path(), request.uri());
            *request.uri_mut() = path
                .parse()
                .map_err(|why| failed(format!("{path}: {why}")))?;
        }
        let host = HeaderValue::try_from(endpoint.authority());
        let host = host.map_err(|why| failed(why.to_string()))?;
        request.headers_mut().insert(header::HOST, host);
        let opened = http1::handshake(TokioIo::new(stream)).await;
        let (mut requests, connection) = opened.map_err(|why| failed(go_errors::of(&why)))?;
        // A failure reaches the request.
        let connection = tokio::spawn(connection);
        let answer = async {
            let answer = requests.send_request(request.map(Full::new)).await;
            let (head, body) = answer
                .map_err(|why| failed(go_errors::of(&why)))?
                .into_parts();
            let body = Limited::new(body, ANSWER_BYTES_MAX).collect().await;
            let body = body.map_err(|why| failed(go_errors::of(&*why)))?.to_bytes();
            Ok(Response::from_parts(head, body))
        };
        let answer = answer.await;
        connection.abort();
        answer
    }
}
