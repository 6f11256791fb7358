//! The place of a server, in the forms that Go's `net.Dial` accepts, and connections to it.

use std::io;

use go::quote;
use tokio::net::UnixStream;
use transport::dial::{Dialer, Stream};
use transport::go_errors;
use transport::url::Url;

/// Where a server listens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Address {
    /// `url` has the scheme `http` and a port. `authority` has a port only if the text had one.
    Tcp { url: Url, authority: String },
    /// The file of a Unix socket, or `@` and an abstract name.
    Socket(String),
}

impl Address {
    /// Reads `host:port`. No host means this machine, and no port means `default_port`.
    pub(crate) fn tcp(text: &str, default_port: u16) -> Result<Address, String> {
        if text.is_empty() {
            return Err("missing address".to_owned());
        }
        let parts = text.rsplit_once(':').filter(|_| !text.ends_with(']'));
        let (host, port) = parts.unwrap_or((text, ""));
        let host = match host
            .strip_prefix('[')
            .and_then(|rest| rest.strip_suffix(']'))
        {
            // An URL has `%25` before the name of an interface.
            Some(inner) if inner.contains(':') => host.replacen("%25", "%", 1),
            Some(inner) => inner.to_owned(),
            None => host.to_owned(),
        };
        let host = if host.is_empty() { "127.0.0.1" } else { &host };
        let number = match port {
            "" => default_port,
            port => port_named(port).ok_or_else(|| format!("invalid port {}", quote(port)))?,
        };
        let url = Url::parse(&format!("http://{host}:{number}"))?;
        let authority = if port.is_empty() {
            host
        } else {
            url.host_port()
        };
        let authority = authority.to_owned();
        Ok(Address::Tcp { url, authority })
    }

    pub(crate) fn socket(path: &str) -> Result<Address, String> {
        match path.trim_end_matches('/') {
            "" => Err("missing socket".to_owned()),
            path => Ok(Address::Socket(path.to_owned())),
        }
    }

    /// What a request names as its server.
    pub(crate) fn authority(&self) -> &str {
        match self {
            Address::Tcp { authority, .. } => authority,
            Address::Socket(_) => "localhost",
        }
    }

    /// An URL with the host that the server's certificate must name. For a socket that is the name
    /// of its file, up to a colon.
    pub(crate) fn server(&self) -> io::Result<Url> {
        let url = match self {
            Address::Tcp { url, .. } => match url.hostname().split_once('%') {
                Some((ip, _interface)) => format!("https://[{ip}]:0"),
                None => return Ok(url.clone()),
            },
            Address::Socket(path) => {
                let file = path.rsplit('/').next().unwrap_or_default();
                format!("https://{}:0", file.split(':').next().unwrap_or_default())
            }
        };
        Url::parse(&url).map_err(io::Error::other)
    }

    /// Connects without TLS.
    pub(crate) async fn dial(&self, dialer: &Dialer) -> io::Result<Stream> {
        match self {
            Address::Tcp { url, .. } => match dialer.dial(url).await {
                // As Go does, for servers and machines without IPv6.
                Err(_) if url.hostname() == "::" => {
                    let url = url.with_host(format!("0.0.0.0:{}", url.port_text()));
                    dialer.dial(&url).await
                }
                outcome => outcome,
            },
            Address::Socket(path) => {
                let name = path.strip_prefix('@').map(|name| format!("\0{name}"));
                match UnixStream::connect(name.as_ref().unwrap_or(path)).await {
                    Ok(stream) => Ok(Box::new(stream)),
                    Err(why) => {
                        let text = format!("dial unix {path}: connect: {}", go_errors::of_io(&why));
                        Err(io::Error::new(why.kind(), text))
                    }
                }
            }
        }
    }
}

/// The number of a port, which may be given by the name of its service.
fn port_named(name: &str) -> Option<u16> {
    name.parse().ok().or_else(|| {
        let services = std::fs::read_to_string("/etc/services").unwrap_or_default();
        let mut lines = services.lines().chain(["http 80/tcp", "https 443/tcp"]);
        lines.find_map(|line| {
            let mut words: Vec<&str> = line.split('#').next()?.split_whitespace().collect();
            let port = words.get(1)?.strip_suffix("/tcp")?.parse().ok();
            words.remove(1);
            port.filter(|_| words.iter().any(|word| word.eq_ignore_ascii_case(name)))
        })
    })
}
