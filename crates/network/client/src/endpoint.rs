//! Endpoints as people write them, and connections to the first one that answers.

use std::fmt;
use std::io;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use go::quote;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use transport::BoxFuture;
use transport::dial::{Dialer, Stream};
use transport::tls::{Connector, ToolOptions};

use crate::address::Address;

/// Port of an endpoint that names none. In the v2 API a scheme implies its own port.
const PORT: u16 = 2379;
/// Time limit for connecting to one endpoint.
const CONNECT_MAX: Duration = Duration::from_secs(20);

/// The address of a server: `127.0.0.1:2379`, `http://…`, `https://…`, `unix://…`, `unixs://…`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    text: String,
    /// An endpoint that is no address behaves like a server that is down.
    address: Result<Address, String>,
    /// Whether the scheme asks for TLS. `None`: [`Connections`] decides.
    is_tls: Option<bool>,
    /// What stands before the path of each request of the v2 API.
    path: String,
}

impl Endpoint {
    /// Reads one endpoint of the v3 API.
    ///
    /// # Errors
    /// The text is no address.
    pub fn parse(text: &str) -> Result<Endpoint, String> {
        let endpoint = Endpoint::in_list(text);
        match endpoint.mistake() {
            Some(why) => Err(why.to_owned()),
            None => Ok(endpoint),
        }
    }

    /// Reads one of several endpoints of the v3 API. If it is no address, the others are used.
    /// Source: upstream `client/v3/internal/endpoint/endpoint.go`.
    pub fn in_list(text: &str) -> Endpoint {
        let text = text.trim();
        let (scheme, rest) = split_scheme(text);
        let address = match scheme.as_str() {
            "" | "http" | "https" => Address::tcp(split_url(rest).0, PORT),
            "unix" | "unixs" => Address::socket(rest),
            _ => Err("the scheme must be http, https, unix or unixs".to_owned()),
        };
        let is_tls = match scheme.as_str() {
            "http" => Some(false),
            "https" | "unixs" => Some(true),
            _ => None,
        };
        Endpoint {
            text: text.to_owned(),
            address: address.map_err(|why| format!("endpoint {}: {why}", quote(text))),
            is_tls,
            path: String::new(),
        }
    }

    /// Reads one endpoint of the v2 API, which is an URL like any other: its default port is that
    /// of its scheme, and it may have a path. Source: upstream 3.4 `client/client.go`.
    ///
    /// # Errors
    /// The text is no URL. One without a host or with another scheme fails when it is used.
    pub fn of_v2(text: &str) -> Result<Endpoint, String> {
        let text = text.trim();
        let (scheme, rest) = split_scheme(text);
        let rest = rest.strip_prefix("//").unwrap_or(rest);
        let is_tls = matches!(scheme.as_str(), "https" | "unixs");
        let wrong = |why| format!("parse {}: {why}", quote(text));
        let (address, path) = match (scheme.as_str(), split_url(rest)) {
            ("" | "http" | "https", ("", _)) => {
                (Err("http: no Host in request URL".to_owned()), "")
            }
            ("" | "http" | "https", (host, path)) => {
                let port = match scheme.as_str() {
                    "" => PORT,
                    "http" => 80,
                    _ => 443,
                };
                (Ok(Address::tcp(host, port).map_err(wrong)?), path)
            }
            ("unix" | "unixs", _) => (Ok(Address::socket(rest).map_err(wrong)?), ""),
            _ => (
                Err(format!("unsupported protocol scheme {}", quote(&scheme))),
                "",
            ),
        };
        Ok(Endpoint {
            text: match scheme.as_str() {
                "" => format!("http://{rest}"),
                _ => text.to_owned(),
            },
            address,
            is_tls: Some(is_tls),
            path: path.trim_end_matches('/').to_owned(),
        })
    }

    /// `host:port`. `None` for a Unix socket, and if it is no address.
    pub fn host_port(&self) -> Option<&str> {
        let is_socket = split_scheme(&self.text).0.starts_with("unix");
        Some(self.authority()).filter(|authority| !is_socket && !authority.is_empty())
    }

    /// The reason why this endpoint is no address.
    pub fn mistake(&self) -> Option<&str> {
        self.address.as_ref().err().map(String::as_str)
    }

    /// Lets the scheme of the first endpoint decide about TLS for all, as in etcd's client. Unlike
    /// there, an endpoint that asks for TLS always gets it.
    pub fn follow_first(endpoints: &mut [Endpoint]) {
        let first = endpoints.first().and_then(|first| first.is_tls);
        for endpoint in endpoints {
            if endpoint.is_tls != Some(true) {
                endpoint.is_tls = first;
            }
        }
    }

    pub(crate) fn require_tls(&mut self) {
        self.is_tls = Some(true);
    }

    /// What a request names as its server.
    pub(crate) fn authority(&self) -> &str {
        self.address.as_ref().map_or("", Address::authority)
    }

    pub(crate) fn path(&self) -> &str {
        &self.path
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// The scheme in small letters, empty if there is none, and the text behind it.
fn split_scheme(text: &str) -> (String, &str) {
    let (scheme, rest) = match text.split_once(':') {
        // gRPC also writes `unix:PATH`.
        Some((scheme @ ("unix" | "unixs"), path)) if !path.starts_with("//") => (scheme, path),
        _ => text.split_once("://").unwrap_or(("", text)),
    };
    (scheme.to_ascii_lowercase(), rest)
}

/// `host:port` and path of an URL without its scheme. Go's clients ignore user, query and fragment.
fn split_url(text: &str) -> (&str, &str) {
    let text = text.split(['?', '#']).next().unwrap_or_default();
    let (authority, path) = text.split_at(text.find('/').unwrap_or(text.len()));
    (authority.rsplit('@').next().unwrap_or_default(), path)
}

/// Puts endpoints in random order.
pub fn shuffle(endpoints: &mut [Endpoint]) {
    fastrand::shuffle(endpoints);
}

/// Connects to endpoints.
#[derive(Clone, Debug)]
pub struct Connections {
    dialer: Dialer,
    connector: Connector,
    /// Whether endpoints without a scheme use TLS.
    prefers_tls: bool,
    /// A server in this process, which stands in for all endpoints. It gets one end of each pair of
    /// sockets.
    pub(crate) local: Option<mpsc::Sender<UnixStream>>,
}

impl Connections {
    /// Without `tls`, only endpoints with `https` or `unixs` use it, and the system's authorities
    /// are trusted.
    ///
    /// # Errors
    /// A file cannot be read or does not hold what it should.
    pub fn new(
        tls: Option<&ToolOptions>,
        protocols: &[&[u8]],
        timeout: Option<Duration>,
    ) -> Result<Self, String> {
        let mut options = tls.cloned().unwrap_or_default();
        options.protocols = protocols.iter().map(|name| name.to_vec()).collect();
        let connector = Connector::for_tool(&options)?;
        Ok(Connections {
            dialer: Dialer::new(timeout.unwrap_or(CONNECT_MAX), None, connector.clone()),
            connector,
            prefers_tls: tls.is_some(),
            local: None,
        })
    }

    /// The same with another time limit for the name lookup and the TCP handshake.
    pub(crate) fn with_connect_timeout(&self, timeout: Duration) -> Self {
        Connections {
            dialer: Dialer::new(timeout, None, self.connector.clone()),
            ..self.clone()
        }
    }

    /// Connects to one endpoint.
    ///
    /// # Errors
    /// Nobody listens there, it took too long, or its certificate is not good.
    pub fn connect<'a>(&'a self, endpoint: &'a Endpoint) -> BoxFuture<'a, io::Result<Stream>> {
        Box::pin(async move { Ok(self.connect_with_certificate(endpoint).await?.0) })
    }

    /// Also returns the server's certificate as DER, if the connection uses TLS.
    ///
    /// # Errors
    /// As [`Connections::connect`].
    pub fn connect_with_certificate<'a>(
        &'a self,
        endpoint: &'a Endpoint,
    ) -> BoxFuture<'a, io::Result<(Stream, Option<Vec<u8>>)>> {
        Box::pin(async move {
            if let Some(server) = &self.local {
                let (own, other) = tokio::net::UnixStream::pair()?;
                server
                    .send(other.into_std()?)
                    .await
                    .map_err(io::Error::other)?;
                return Ok((Box::new(own) as Stream, None));
            }
            let address = endpoint.address.as_ref();
            let address =
                address.map_err(|why| io::Error::new(io::ErrorKind::Unsupported, &**why))?;
            let stream = address.dial(&self.dialer).await?;
            if !self.is_secure(endpoint) {
                return Ok((stream, None));
            }
            let server = address.server()?;
            let stream = self.connector.secure(&server, stream).await?;
            let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
            let certificate = chain.first().map(|der| der.to_vec());
            Ok((Box::new(stream), certificate))
        })
    }

    /// Whether calls to this endpoint are encrypted.
    pub(crate) fn is_secure(&self, endpoint: &Endpoint) -> bool {
        endpoint.is_tls.unwrap_or(self.prefers_tls)
    }
}

/// Opens endpoints, beginning with number `first`, and returns the first that is open. One that does
/// not answer delays the others only by `head_start`.
///
/// # Errors
/// No endpoint can be opened; the reason is that of the last one that is an address.
pub(crate) async fn first_open<T, E, F>(
    endpoints: &[Endpoint],
    first: usize,
    head_start: Duration,
    open: impl Fn(Endpoint) -> F,
) -> Result<(usize, T), E>
where
    T: Send + 'static,
    E: From<String> + Send + 'static,
    F: Future<Output = Result<T, E>> + Send + 'static,
{
    let count = endpoints.len();
    let mut waiting = (0..count).map(|turn| (first + turn) % count);
    let mut opening = JoinSet::new();
    let mut why = None;
    loop {
        let next = waiting.next();
        if let Some(index) = next {
            let open = open(endpoints[index].clone());
            opening.spawn(async move { (index, open.await) });
        }
        tokio::select! {
            done = opening.join_next() => match done {
                Some(Ok((index, Ok(opened)))) => return Ok((index, opened)),
                Some(Ok((index, Err(error)))) => {
                    if why.is_none() || endpoints[index].mistake().is_none() {
                        why = Some(error);
                    }
                }
                Some(Err(error)) => why = Some(E::from(error.to_string())),
                None => return Err(why.unwrap_or_else(|| E::from(String::new()))),
            },
            () = tokio::time::sleep(head_start), if next.is_some() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use transport::go_errors;

    use super::*;

    /// Whether it asks for TLS, where it is, and its path.
    fn shown(endpoint: &Endpoint) -> String {
        let tls = match endpoint.is_tls {
            Some(true) => "tls",
            Some(false) => "plain",
            None => "either",
        };
        let address = match &endpoint.address {
            Ok(Address::Tcp { url, .. }) => url.host_port().to_owned(),
            Ok(Address::Socket(path)) => format!("socket {path}"),
            Err(why) => return why.clone(),
        };
        format!("{tls} {address}{}", endpoint.path)
    }

    #[test]
    fn endpoints_of_v3_are_read_as_by_gos_client() {
        for (text, expected) in [
            ("127.0.0.1:2379", "either 127.0.0.1:2379"),
            (" a:1\t", "either a:1"),
            (":1", "either 127.0.0.1:1"),
            ("http://:1", "plain 127.0.0.1:1"),
            ("a:+01", "either a:1"),
            ("a:https", "either a:443"),
            ("[a]:1", "either a:1"),
            ("[127.0.0.1]:1", "either 127.0.0.1:1"),
            ("HTTPS://a:1", "tls a:1"),
            ("http://u:p@a:1/v3/x?y#z", "plain a:1"),
            ("http://[::1]:1", "plain [::1]:1"),
            ("[fe80::1%lo]:1", "either [fe80::1%lo]:1"),
            ("http://[fe80::1%25lo]:1", "plain [fe80::1%lo]:1"),
            ("unix:///run/etcd.sock", "either socket /run/etcd.sock"),
            ("unix:/run/etcd.sock", "either socket /run/etcd.sock"),
            ("unix://./a b:c", "either socket ./a b:c"),
            ("unix:localhost:1", "either socket localhost:1"),
            ("unixs://localhost:1", "tls socket localhost:1"),
            ("unixs:@a", "tls socket @a"),
            // Go's client needs a port.
            ("localhost", "either localhost:2379"),
            ("https://a.example/", "tls a.example:2379"),
            ("[::1]", "either [::1]:2379"),
            ("unix7", "either unix7:2379"),
        ] {
            assert_eq!(shown(&Endpoint::in_list(text)), expected, "{text}");
        }
        for text in [
            "",
            "http://",
            "unix://",
            "a:1 b",
            "a b:1",
            "a:65536",
            "::1",
            "ftp://a:1",
            "dns:///a:1",
        ] {
            assert!(Endpoint::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn endpoints_of_v2_are_urls() {
        for (text, expected) in [
            ("http://:1", "plain 127.0.0.1:1"),
            ("a:1", "plain a:1"),
            ("//a:1", "plain a:1"),
            ("a", "plain a:2379"),
            ("http://a:", "plain a:80"),
            ("https://a/", "tls a:443"),
            ("HTTP://u:p@a:1/etcd/?x", "plain a:1/etcd"),
            ("unix://a:1", "plain socket a:1"),
            ("unixs:///run/a", "tls socket /run/a"),
            ("", "http: no Host in request URL"),
            ("tcp://a:1", "unsupported protocol scheme \"tcp\""),
        ] {
            assert_eq!(shown(&Endpoint::of_v2(text).expect(text)), expected);
        }
        assert!(Endpoint::of_v2("http://a b").is_err());
    }

    #[test]
    fn the_first_endpoint_decides_about_tls_but_https_is_never_plain() {
        for (list, expected) in [
            ("https://a,b,http://c", [Some(true); 3]),
            (
                "http://a,b,https://c",
                [Some(false), Some(false), Some(true)],
            ),
            ("a,http://b,https://c", [None, None, Some(true)]),
        ] {
            let mut endpoints: Vec<_> = list.split(',').map(Endpoint::in_list).collect();
            Endpoint::follow_first(&mut endpoints);
            let found: Vec<_> = endpoints.iter().map(|endpoint| endpoint.is_tls).collect();
            assert_eq!(found, expected, "{list}");
        }
    }

    #[tokio::test]
    async fn the_first_endpoint_that_answers_is_taken() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await;
        let listener = listener.expect("a port");
        let there = listener.local_addr().expect("an address").to_string();
        let closed = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        let nowhere = closed.local_addr().expect("an address").to_string();
        drop(closed);
        let endpoints = [&nowhere, &there, &nowhere].map(|text| Endpoint::parse(text).expect("ok"));
        let connections = Connections::new(None, &[], None).expect("no files");
        let open = |endpoint| {
            let connections = connections.clone();
            async move {
                let connected = connections.connect(&endpoint).await;
                connected.map_err(|why| go_errors::of_io(&why))
            }
        };
        for first in 0..3 {
            let connected = first_open(&endpoints, first, CONNECT_MAX, open).await;
            assert_eq!(connected.map(|(index, _)| index), Ok(1));
        }
        let why = first_open(&endpoints[..1], 0, CONNECT_MAX, open)
            .await
            .err();
        let expected = format!("dial tcp {nowhere}: connect: connection refused");
        assert_eq!(why, Some(expected));
    }
}
