//! Reaches a server through an HTTP proxy.

use std::net::IpAddr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::HeaderValue;
use ipnet::IpNet;
use percent_encoding::percent_decode_str;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::BoxFuture;
use crate::dial::{Dialer, Io, Stream};
use crate::endpoint::Endpoint;
use crate::go_errors;
use crate::url::{Url, split_host_port};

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
        let endpoint = Endpoint::parse(&format!("{}://{host}", scheme.to_ascii_lowercase()));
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
    pub fn dial<'a>(
        &'a self,
        dialer: &'a Dialer,
        server: &'a Url,
    ) -> BoxFuture<'a, Result<Stream, String>> {
        Box::pin(async move {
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
        })
    }
}

/// Whether `server` is on loopback, or in this value of `NO_PROXY`. Source: Go's `httpproxy`.
pub fn is_exempt(no_proxy: &str, server: &Url) -> bool {
    let (host, port) = split_host_port(server.host_port()).unwrap_or_default();
    let (name, address) = (host.to_ascii_lowercase(), host.parse::<IpAddr>().ok());
    let is_named_by = |entry: &str| {
        if let Ok(range) = entry.parse::<IpNet>() {
            return address.is_some_and(|address| range.contains(&address));
        }
        let (host, only_port) = split_host_port(entry).unwrap_or((entry, ""));
        let is_host = match (address, host.trim_start_matches('*').strip_prefix('.')) {
            (Some(address), _) => host.parse() == Ok(address),
            (None, Some(domain)) => name.ends_with(&format!(".{domain}")),
            (None, None) => name == host || name.ends_with(&format!(".{host}")),
        };
        entry == "*" || !host.is_empty() && is_host && ["", port].contains(&only_port)
    };
    let no_proxy = no_proxy.to_ascii_lowercase();
    name == "localhost"
        || address.is_some_and(|address| address.is_loopback())
        || no_proxy.split([',', ' ']).map(str::trim).any(is_named_by)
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
    let line = answer.chars().take_while(|c| !c.is_control()).take(200);
    let line: String = line.collect();
    match line.split(' ').nth(1) {
        Some("200") => Ok(()),
        _ => Err(format!("the proxy refused to connect to {target}: {line}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_and_the_entries_of_no_proxy_are_exempt() {
        for (no_proxy, server, expected) in [
            ("", "localhost:1", true),
            ("", "[::1]:1", true),
            (" , :443", "a.example.:443", false),
            ("b, *", "10.0.0.1:443", true),
            ("b, A.Example", "a.example:443", true),
            ("b a.example", "a.example:443", true),
            ("example", "A.example:443", true),
            ("ample", "a.example:443", false),
            (".a.example", "a.example:443", false),
            ("*.a.example", "b.a.example:443", true),
            ("a.example:443", "a.example:443", true),
            ("a.example:9000", "a.example:443", false),
            ("10.0.0.0/8", "10.1.2.3:443", true),
            ("10.0.0.0/8,0.0.1", "11.0.0.1:443", false),
            ("fd00::1", "[fd00:0::1]:443", true),
            ("[fd00::1]:1", "[fd00::1]:443", false),
        ] {
            let url = Url::parse(&format!("https://{server}")).expect("a URL");
            assert_eq!(is_exempt(no_proxy, &url), expected, "{no_proxy} {server}");
        }
    }
}
