//! What requests to a discovery service need beyond `transport`'s HTTP/1 client: URLs with a path,
//! redirections, and an HTTP proxy.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{HeaderValue, Method, Request, StatusCode, header};
use http_body_util::Full;
use percent_encoding::percent_decode_str;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use transport::dial::{Dialer, Io, Stream};
use transport::go_errors;
use transport::http_client::{self, Connection};
use transport::tls::{Connector, ToolOptions};
use transport::url::Url;

/// Time limit for connecting. Source: upstream `v2discovery.newDiscovery`.
const CONNECT_MAX: Duration = Duration::from_secs(30);
/// Larger answers are none of a discovery service.
const ANSWER_BYTES_MAX: usize = 1 << 20;
/// The same for a proxy's answer to `CONNECT`.
const CONNECTED_BYTES_MAX: usize = 16 << 10;
/// Redirections that are followed. Source: upstream `client/client.go`, `DefaultCheckRedirect`.
const REDIRECTS_MAX: usize = 10;

/// A URL with a path, such as `https://discovery.etcd.io/TOKEN`.
#[derive(Clone, Debug)]
pub struct Endpoint {
    pub server: Url,
    pub path: String,
}

impl Endpoint {
    /// Reads a URL. The port may be left out.
    ///
    /// # Errors
    /// The text is no URL of HTTP.
    pub fn parse(text: &str) -> Result<Endpoint, String> {
        let wrong = |why: &str| format!("{}: {why}", go::quote(text));
        let (scheme, rest) = text
            .split_once("://")
            .ok_or_else(|| wrong("the URL has no scheme"))?;
        let port = match scheme {
            "http" => 80,
            "https" => 443,
            _ => return Err(wrong("the URL must begin with http:// or https://")),
        };
        let (host, path) = rest.find('/').map_or((rest, ""), |at| rest.split_at(at));
        let has_port = host
            .rsplit_once(']')
            .map_or(host, |(_, port)| port)
            .contains(':');
        let host = if has_port {
            host.to_owned()
        } else {
            format!("{host}:{port}")
        };
        let server = Url::parse(&format!("{scheme}://{host}"))?;
        if server.hostname().is_empty() {
            return Err(wrong("the URL names no host"));
        }
        Ok(Endpoint {
            server,
            path: path.to_owned(),
        })
    }
}

/// Sends requests, each on a connection of its own.
#[derive(Clone, Debug)]
pub struct Http {
    dialer: Dialer,
    connector: Connector,
    proxy: Option<Url>,
    /// The user of the proxy, as it is sent.
    authorization: Option<HeaderValue>,
}

/// An answer of any status.
#[derive(Clone, Debug)]
pub struct Response {
    pub status: StatusCode,
    /// `X-Etcd-Index`; 0 without one.
    pub index: u64,
    pub body: Bytes,
}

impl Http {
    /// `proxy` is the URL of an HTTP proxy; `http://` may be left out. `USER:PASSWORD@` may stand
    /// before its host.
    ///
    /// # Errors
    /// The proxy's URL is none, or the system's authorities cannot be read.
    pub fn new(proxy: &str) -> Result<Self, String> {
        let parts = proxy.split_once("://");
        let parts = parts.filter(|(scheme, _)| scheme.bytes().all(|b| b.is_ascii_alphanumeric()));
        let (scheme, rest) = parts.unwrap_or(("http", proxy));
        // First of all, so that no error has the password.
        let (user, host) = rest.rsplit_once('@').unwrap_or(("", rest));
        let proxy = (!proxy.is_empty()).then(|| Endpoint::parse(&format!("{scheme}://{host}")));
        let proxy = proxy.transpose();
        let proxy = proxy.map_err(|why| format!("invalid proxy address {why}"))?;
        let connector = Connector::for_tool(&ToolOptions::default())?;
        Ok(Http {
            dialer: Dialer::new(CONNECT_MAX, None, connector.clone()),
            connector,
            proxy: proxy.map(|endpoint| endpoint.server),
            authorization: (!user.is_empty()).then(|| authorization(user)),
        })
    }

    /// Sends a request and follows redirections. Callers limit the time.
    ///
    /// # Errors
    /// The connection failed or the answer is too large.
    pub async fn send(
        &self,
        method: Method,
        endpoint: &Endpoint,
        form: &str,
    ) -> Result<Response, String> {
        let mut endpoint = endpoint.clone();
        for _ in 0..=REDIRECTS_MAX {
            match self.send_once(&method, &endpoint, form).await? {
                Ok(answer) => return Ok(answer),
                Err(location) if location.starts_with('/') => endpoint.path = location,
                Err(location) => endpoint = Endpoint::parse(&location)?,
            }
        }
        Err("client: too many redirects".to_owned())
    }

    /// The answer, or where to ask instead.
    async fn send_once(
        &self,
        method: &Method,
        endpoint: &Endpoint,
        form: &str,
    ) -> Result<Result<Response, String>, String> {
        let Endpoint { server, path } = endpoint;
        let (stream, passes_proxy) = self.connect(server).await?;
        let opened = Connection::new(stream, server.host_port()).await;
        let mut connection = opened.map_err(|why| why.to_string())?;
        let target = if passes_proxy {
            format!("{server}{path}")
        } else {
            path.clone()
        };
        let mut request = Request::builder().method(method).uri(target);
        if let Some(user) = self.authorization.as_ref().filter(|_| passes_proxy) {
            request = request.header(header::PROXY_AUTHORIZATION, user);
        }
        if !form.is_empty() {
            let kind = HeaderValue::from_static("application/x-www-form-urlencoded");
            request = request.header(header::CONTENT_TYPE, kind);
        }
        let request = request.body(Full::new(Bytes::copy_from_slice(form.as_bytes())));
        let request = request.map_err(|why| why.to_string())?;
        let answer = connection.send(request).await;
        let (head, body) = answer.map_err(|why| why.to_string())?.into_parts();
        let text = |name: &str| head.headers.get(name).and_then(|value| value.to_str().ok());
        if head.status.is_redirection()
            && let Some(location) = text("location")
        {
            return Ok(Err(location.to_owned()));
        }
        let index = text("x-etcd-index").and_then(|index| index.parse().ok());
        let body = http_client::read_body(body, ANSWER_BYTES_MAX).await;
        let body = body.map_err(|why| why.to_string())?;
        Ok(Ok(Response {
            status: head.status,
            index: index.unwrap_or(0),
            body,
        }))
    }

    /// A connection for requests to `server`, and whether a proxy reads the requests.
    async fn connect(&self, server: &Url) -> Result<(Stream, bool), String> {
        let Some(proxy) = &self.proxy else {
            let stream = self.dialer.dial(server).await;
            return Ok((stream.map_err(|why| go_errors::of_io(&why))?, false));
        };
        let failed = |why| format!("proxyconnect tcp: {why}");
        let stream = self.dialer.dial(proxy).await;
        let mut stream = stream.map_err(|why| failed(go_errors::of_io(&why)))?;
        if !server.is_tls() {
            return Ok((stream, true));
        }
        tunnel(&mut stream, server.host_port(), self.authorization.as_ref())
            .await
            .map_err(failed)?;
        let secured = self.connector.secure(server, stream).await;
        let secured = secured.map_err(|why| go_errors::of_io(&why))?;
        Ok((Box::new(secured), false))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_needs_no_port() {
        let parse = |text| {
            Endpoint::parse(text).map(|endpoint| (endpoint.server.to_string(), endpoint.path))
        };
        let endpoint = parse("https://discovery.etcd.io/3e86").expect("a URL");
        assert_eq!(
            endpoint,
            ("https://discovery.etcd.io:443".into(), "/3e86".into())
        );
        let endpoint = parse("http://[::1]:1/v2/keys/a").expect("a URL");
        assert_eq!(endpoint, ("http://[::1]:1".into(), "/v2/keys/a".into()));
        assert!(parse("discovery.etcd.io/a").is_err() && parse("unix://a/b").is_err());
        assert!(parse("http:///a").is_err());
    }

    #[test]
    fn a_wrong_proxy_is_named_without_its_password() {
        let why = Http::new("al:secret://more@host?query").expect_err("a query");
        assert!(why.contains("host") && !why.contains("secret"), "{why}");
    }

    /// A proxy that passes on one connection after its `CONNECT`, and what it was asked.
    #[tokio::test]
    async fn a_proxy_gets_whole_urls_or_opens_a_tunnel() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0")
            .await
            .expect("a port");
        let address = listener.local_addr().expect("an address").to_string();
        let asked = async |url: &str, answer: &str| {
            let http = Http::new(&format!("al:p%40ss@{address}")).expect("a proxy");
            let endpoint = Endpoint::parse(url).expect("a URL");
            let serve = async {
                let (mut stream, _) = listener.accept().await.expect("a connection");
                let mut request = vec![0; 1024];
                let count = stream.read(&mut request).await.expect("a request");
                stream.write_all(answer.as_bytes()).await.expect("sent");
                String::from_utf8_lossy(&request[..count]).into_owned()
            };
            let (answer, request) = tokio::join!(http.send(Method::GET, &endpoint, ""), serve);
            assert!(
                request.contains("ation: Basic YWw6cEBzcw==\r\n"),
                "{request}"
            );
            (answer.map(|answer| answer.body), request)
        };
        let ok = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nhi";
        let (answer, request) = asked("http://a.example/x", ok).await;
        assert_eq!(answer, Ok(Bytes::from("hi")));
        assert!(
            request.starts_with("GET http://a.example:80/x HTTP/1.1\r\n"),
            "{request}"
        );
        let (answer, request) = asked("https://a.example/x", "HTTP/1.1 403 No\r\n\r\n").await;
        assert!(answer.is_err_and(|why| why.contains("403 No")));
        assert!(
            request.starts_with("CONNECT a.example:443 HTTP/1.1\r\n"),
            "{request}"
        );
    }
}
