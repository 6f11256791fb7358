//! Reaches a server through an HTTP proxy.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::HeaderValue;
use percent_encoding::percent_decode_str;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::dial::{Dialer, Io, Stream};
use crate::endpoint::Endpoint;
use crate::go_errors;
use crate::url::Url;

/// Largest answer to `CONNECT`.
const CONNECTED_BYTES_MAX: usize = 16 << 10;

/// A proxy and its user.
#[derive(Clone, Debug)]
pub struct HttpProxy {
    server: Url,
    /// The user, as it is sent.
    pub authorization: Option<HeaderValue>,
}

impl HttpProxy {
    /// Reads its URL. `http://` may be left out, and `USER:PASSWORD@` may stand before the host.
    ///
    /// # Errors
    /// The text is no such URL.
    pub fn parse(text: &str) -> Result<HttpProxy, String> {
        let parts = text.split_once("://");
        let parts = parts.filter(|(scheme, _)| scheme.bytes().all(|b| b.is_ascii_alphanumeric()));
        let (scheme, rest) = parts.unwrap_or(("http", text));
        // First of all, so that no error has the password.
        let (user, host) = rest.rsplit_once('@').unwrap_or(("", rest));
        let endpoint = Endpoint::parse(&format!("{scheme}://{host}"));
        let endpoint = endpoint.map_err(|why| format!("invalid proxy address {why}"))?;
        Ok(HttpProxy {
            server: endpoint.server,
            authorization: (!user.is_empty()).then(|| authorization(user)),
        })
    }

    /// With TLS, opens a tunnel to `server`. Without it, the proxy reads the requests, so they need whole
    /// URLs and the user. Callers limit the time.
    ///
    /// # Errors
    /// The proxy can't be reached or refuses, or the server's certificate is not valid.
    pub async fn dial(&self, dialer: &Dialer, server: &Url) -> Result<Stream, String> {
        let failed = |why| format!("proxyconnect tcp: {why}");
        let stream = dialer.dial(&self.server).await;
        let mut stream = stream.map_err(|why| failed(go_errors::of_io(&why)))?;
        if !server.is_tls() {
            return Ok(stream);
        }
        tunnel(&mut stream, server.host_port(), self.authorization.as_ref())
            .await
            .map_err(failed)?;
        let secured = dialer.connector.secure(server, stream).await;
        Ok(Box::new(secured.map_err(|why| go_errors::of_io(&why))?))
    }
}

/// The header for `USER:PASSWORD`, as they stand in a URL. Source: RFC 7617.
fn authorization(user: &str) -> HeaderValue {
    let mut plain: Vec<u8> = percent_decode_str(user).collect();
    plain.extend((!user.contains(':')).then_some(b':'));
    let value = HeaderValue::try_from(format!("Basic {}", STANDARD.encode(plain)));
    let mut value = value.expect("a header may have the letters of base64");
    value.set_sensitive(true);
    value
}

/// Asks a proxy to connect to `target` and to pass on bytes from then on.
async fn tunnel(
    stream: &mut dyn Io,
    target: &str,
    user: Option<&HeaderValue>,
) -> Result<(), String> {
    let user = user.and_then(|user| user.to_str().ok());
    let user = user.map_or(String::new(), |user| {
        format!("Proxy-Authorization: {user}\r\n")
    });
    let request = format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n{user}\r\n");
    let sent = stream.write_all(request.as_bytes()).await;
    sent.map_err(|why| go_errors::of_io(&why))?;
    let mut answer = Vec::new();
    // Byte by byte, because what follows the answer belongs to TLS.
    while !answer.ends_with(b"\r\n\r\n") && answer.len() < CONNECTED_BYTES_MAX {
        let byte = stream
            .read_u8()
            .await
            .map_err(|why| go_errors::of_io(&why))?;
        answer.push(byte);
    }
    let answer = String::from_utf8_lossy(&answer);
    let line = answer.lines().next().unwrap_or_default();
    match line.split(' ').nth(1) {
        Some("200") => Ok(()),
        _ => Err(format!("the proxy refuses to connect to {target}: {line}")),
    }
}
