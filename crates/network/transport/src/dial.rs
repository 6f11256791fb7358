//! Opens connections to servers, over TCP or a Unix socket, with or without TLS. Errors have Go's
//! texts.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsFd;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use rustix::net::sockopt;
use rustls::AlertDescription;
use tokio::io::{AsyncRead, AsyncWrite, BufReader};
use tokio::net::{TcpSocket, TcpStream, UnixStream};

use crate::BoxFuture;
use crate::tls::Connector;
use crate::url::Url;
use crate::{dns, go_errors};

/// Any connection that can be read and written.
pub trait Io: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Io for T {}

/// A connection to a server.
pub type Stream = Box<dyn Io>;

/// Idle time before the kernel checks that the other side is there, and the time between two
/// checks. Source: Go's `net.Dialer`.
const KEEPALIVE: Duration = Duration::from_secs(15);
/// Checks without an answer that end a connection.
const KEEPALIVE_PROBES: u32 = 9;
/// Time for one address of a name before the next one is tried, too. Source: Go's `FallbackDelay`.
const HEAD_START: Duration = Duration::from_millis(300);

/// The reason that a connection was not established.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct DialError {
    /// `None` for the causes that no caller distinguishes.
    pub kind: Option<DialErrorKind>,
    /// In Go's wording.
    pub text: String,
}

/// The causes of a [`DialError`] that callers distinguish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DialErrorKind {
    /// No process listens at the address.
    Refused,
    /// No trusted CA has signed the server's certificate.
    UnknownCa,
    /// A certificate of either side has expired or is not yet valid.
    Expired,
    /// The server has sent the alert `bad_certificate`, which does not name the defect.
    BadCertificate,
}

impl From<String> for DialError {
    fn from(text: String) -> Self {
        DialError { kind: None, text }
    }
}

impl From<&io::Error> for DialError {
    fn from(why: &io::Error) -> Self {
        let inner = why.get_ref();
        if let Some(refusal) = inner.and_then(|inner| inner.downcast_ref::<DialError>()) {
            return refusal.clone();
        }

        let kind = match inner.and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
            Some(rustls::Error::AlertReceived(AlertDescription::CertificateExpired)) => {
                Some(DialErrorKind::Expired)
            }
            Some(rustls::Error::AlertReceived(AlertDescription::BadCertificate)) => {
                Some(DialErrorKind::BadCertificate)
            }
            _ => (why.kind() == io::ErrorKind::ConnectionRefused).then_some(DialErrorKind::Refused),
        };
        let text = go_errors::of_io(why);
        DialError { kind, text }
    }
}

/// Sets the options of a TCP connection: send at once, and detect a dead peer.
///
/// # Errors
/// The connection has ended.
pub fn prepare(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    keep_alive(stream, KEEPALIVE)
}

/// Lets the kernel check the other side of a connection that has been idle for this time.
pub(crate) fn keep_alive(socket: &impl AsFd, idle: Duration) -> io::Result<()> {
    sockopt::set_socket_keepalive(socket, true)?;
    sockopt::set_tcp_keepidle(socket, idle)?;
    sockopt::set_tcp_keepintvl(socket, KEEPALIVE)?;
    sockopt::set_tcp_keepcnt(socket, KEEPALIVE_PROBES)?;
    Ok(())
}

/// Opens connections.
#[derive(Clone, Debug)]
pub struct Dialer {
    timeout: Duration,
    local: Option<IpAddr>,
    pub(crate) connector: Connector,
}

impl Dialer {
    /// `timeout` limits connecting; a TLS handshake has a limit of its own. `local` is the source
    /// address of the connections; `None` leaves the choice to the system.
    pub fn new(timeout: Duration, local: Option<IpAddr>, connector: Connector) -> Self {
        Dialer {
            timeout,
            local,
            connector,
        }
    }

    /// Connects to the address in `url`. Looks its name up each time.
    ///
    /// # Errors
    /// The connection was refused, took too long, or the certificate is not valid.
    pub async fn dial(&self, url: &Url) -> io::Result<Stream> {
        self.dial_reading_ahead(url, 0).await
    }

    /// The same for a connection on which much arrives. The library for TLS asks the socket for 4 KiB
    /// at a time; here one system call fetches up to `bytes`, which the connection holds for its life.
    ///
    /// # Errors
    /// As [`Dialer::dial`].
    pub fn dial_reading_ahead<'a>(
        &'a self,
        url: &'a Url,
        bytes: usize,
    ) -> BoxFuture<'a, io::Result<Stream>> {
        Box::pin(async move {
            let stream = tokio::time::timeout(self.timeout, connect(url, self.local))
                .await
                .unwrap_or_else(|_| {
                    let why = io::Error::new(io::ErrorKind::TimedOut, "i/o timeout");
                    Err(failed(url, "", &why))
                })?;
            // The handshake has its own time limit, as in etcd.
            if url.is_tls() {
                let stream: Stream = match bytes {
                    0 => stream,
                    _ => Box::new(BufReader::with_capacity(bytes, stream)),
                };
                self.connector.secure_reviewed(url, stream).await
            } else {
                Ok(stream)
            }
        })
    }
}

async fn connect(url: &Url, local: Option<IpAddr>) -> io::Result<Stream> {
    let refused = |why| failed(url, "connect: ", &why);
    if let Some(path) = url.socket_path() {
        return Ok(Box::new(UnixStream::connect(path).await.map_err(refused)?));
    }
    let addresses = dns::addresses(url.host_port()).await;
    let addresses = addresses.map_err(|why| io::Error::other(format!("dial tcp: {why}")))?;
    let stream = match local {
        None => connect_any(&addresses).await.map_err(refused)?,
        Some(local) => connect_from(local, &addresses)
            .await
            .map_err(|why| failed(url, "", &why))?,
    };
    prepare(&stream)?;
    Ok(Box::new(stream))
}

/// Connects to the first address that answers. The next one is tried as soon as one fails or takes
/// [`HEAD_START`], so a machine that is gone does not use up the time limit.
///
/// # Errors
/// All attempts have failed. The error is that of the first one that did.
pub fn connect_any(addresses: &[SocketAddr]) -> BoxFuture<'_, io::Result<TcpStream>> {
    Box::pin(async move {
        let (mut untried, mut attempts) = (addresses.iter(), FuturesUnordered::new());
        let mut first_error = None;
        loop {
            if let Some(&address) = untried.next() {
                attempts
                    .push(async move { unless_self(TcpStream::connect(&[address][..]).await?) });
            }
            match tokio::time::timeout(HEAD_START, attempts.next()).await {
                Ok(Some(Ok(stream))) => return Ok(stream),
                Ok(Some(Err(why))) => _ = first_error.get_or_insert(why),
                Ok(None) => {
                    return Err(first_error.unwrap_or(io::ErrorKind::AddrNotAvailable.into()));
                }
                Err(_) => {}
            }
        }
    })
}

/// Connects to the first address that answers, among those of the same family as `local`.
async fn connect_from(local: IpAddr, addresses: &[SocketAddr]) -> io::Result<TcpStream> {
    let why = format!("mismatched local address type {local}");
    let mut outcome = Err(io::Error::new(io::ErrorKind::AddrNotAvailable, why));
    for address in addresses {
        if address.is_ipv4() != local.is_ipv4() {
            continue;
        }
        let socket = match address {
            SocketAddr::V4(_) => TcpSocket::new_v4()?,
            SocketAddr::V6(_) => TcpSocket::new_v6()?,
        };
        socket.bind((local, 0).into())?;
        outcome = socket.connect(*address).await.and_then(unless_self);
        if outcome.is_ok() {
            break;
        }
    }
    outcome
}

/// If nothing listens at a local port, the kernel may choose that port as the source, and connect the
/// socket to itself. Source: Go's `selfConnect` in `net/tcpsock_posix.go`.
fn unless_self(stream: TcpStream) -> io::Result<TcpStream> {
    match (stream.local_addr(), stream.peer_addr()) {
        (Ok(local), Ok(peer)) if local == peer => {
            // A reset avoids TIME_WAIT, which would keep the server from binding its port.
            sockopt::set_socket_linger(&stream, Some(Duration::ZERO))?;
            Err(rustix::io::Errno::CONNREFUSED.into())
        }
        _ => Ok(stream),
    }
}

/// An error with the text that Go gives it.
fn failed(url: &Url, doing: &str, why: &io::Error) -> io::Error {
    let place = match url.socket_path() {
        Some(path) => format!("unix {path}"),
        None => format!("tcp {}", url.host_port()),
    };
    let text = go_errors::of_io(why);
    io::Error::new(why.kind(), format!("dial {place}: {doing}{text}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dial_error_has_the_kind_of_its_cause() {
        use DialErrorKind::{BadCertificate, Expired, Refused, UnknownCa};

        let url = Url::parse("http://127.0.0.1:1").unwrap();
        let system = |errno: rustix::io::Errno| failed(&url, "connect: ", &errno.into());
        let alert = |alert| io::Error::other(rustls::Error::AlertReceived(alert));
        let refusal = io::Error::other(DialError {
            kind: Some(UnknownCa),
            text: "untrusted".to_owned(),
        });
        for (error, kind) in [
            (system(rustix::io::Errno::CONNREFUSED), Some(Refused)),
            (system(rustix::io::Errno::HOSTUNREACH), None),
            (alert(AlertDescription::CertificateExpired), Some(Expired)),
            (
                alert(AlertDescription::BadCertificate),
                Some(BadCertificate),
            ),
            (alert(AlertDescription::UnknownCA), None),
            (refusal, Some(UnknownCa)),
        ] {
            let text = go_errors::of_io(&error);
            assert_eq!(DialError::from(&error), DialError { kind, text });
        }
    }

    #[tokio::test]
    async fn who_cannot_be_reached_is_told_in_gos_words() {
        let why = async |url: &str| {
            let url = Url::parse(url).expect("a URL");
            let outcome = connect(&url, None).await;
            outcome.err().expect("nobody there").to_string()
        };
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("an address");
        drop(listener);
        let expected = format!("dial tcp {address}: connect: connection refused");
        assert_eq!(why(&format!("http://{address}")).await, expected);
    }

    #[tokio::test]
    async fn an_address_that_refuses_or_is_silent_does_not_hide_the_next_one() {
        let [silent, refusing, open] = [(); 3].map(|()| {
            let socket = TcpSocket::new_v4().expect("a socket");
            socket.bind(([127, 0, 0, 1], 0).into()).expect("a port");
            socket
        });
        let addresses = [&silent, &refusing, &open];
        let addresses = addresses.map(|socket| socket.local_addr().expect("an address"));
        let _listeners = [silent, open].map(|socket| socket.listen(0).expect("it listens"));
        // The kernel answers no further client while its queue is full.
        let _queued = TcpStream::connect(addresses[0]).await.expect("connected");
        let stream = tokio::time::timeout(Duration::from_secs(20), connect_any(&addresses)).await;
        let stream = stream.expect("in time").expect("connected");
        assert_eq!(stream.peer_addr().expect("an address"), addresses[2]);
    }

    #[tokio::test]
    async fn a_connection_to_itself_is_a_refusal_and_leaves_the_port_free() {
        let socket = TcpSocket::new_v4().expect("a socket");
        socket.bind(([127, 0, 0, 77], 0).into()).expect("a port");
        let address = socket.local_addr().expect("an address");
        let stream = socket.connect(address).await.expect("a simultaneous open");

        let why = unless_self(stream).expect_err("refused");
        assert_eq!(why.kind(), io::ErrorKind::ConnectionRefused);
        let server = TcpSocket::new_v4().expect("a socket");
        server.bind(address).expect("no TIME_WAIT");
    }

    #[tokio::test]
    async fn connections_come_from_the_address_that_was_chosen() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await;
        let listener = listener.expect("a port");
        let there = listener.local_addr().expect("an address");
        let url = Url::parse(&format!("http://{there}")).expect("a URL");
        let local = IpAddr::from([127, 0, 0, 9]);
        let (connected, accepted) = tokio::join!(connect(&url, Some(local)), listener.accept());
        connected.expect("connected");
        assert_eq!(accepted.expect("accepted").1.ip(), local);
        let other = IpAddr::from([0, 0, 0, 0, 0, 0, 0, 1]);
        let why = connect(&url, Some(other)).await.err().expect("refused");
        let expected = format!("dial tcp {there}: mismatched local address type ::1");
        assert_eq!(why.to_string(), expected);
    }
}
