//! Listens on TCP addresses and Unix sockets, and accepts connections with and without TLS.
//!
//! The file of a Unix socket gets the permissions that the umask leaves, as in etcd, and is removed
//! when the listener is dropped. A file left by an ended process is replaced. If the file is not a
//! socket, or a process still listens on it, binding fails; etcd would remove the file.

mod parked;

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use rustix::io::Errno;
use rustix::net::{RecvFlags, sockopt};
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UnixListener, UnixStream};
use tokio_rustls::TlsStream;

use crate::BoxFuture;
use crate::client_id::Network;
use crate::go_errors;
use crate::tls::{AGENT_PROTOCOL, Acceptor, Names, PendingHandshake, TIMEOUT};
use crate::url::Url;

/// Unsent bytes that the kernel keeps for a connection. By default it keeps 4 MiB for each client that
/// does not read, and a control group counts them.
const UNSENT_BYTES_MAX: u32 = 256 << 10;
/// Connections that the kernel queues until they are accepted. It lowers this number to
/// `net.core.somaxconn`, which Go asks for.
const BACKLOG: u32 = i32::MAX.unsigned_abs();
/// Idle time before the kernel checks that a client is there. Source: upstream
/// `client/pkg/transport/keepalive_listener.go`.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(30);

/// Configured options of listening sockets.
#[derive(Clone, Copy, Debug, Default)]
pub struct SocketOptions {
    pub reuse_port: bool,
}

/// A socket that accepts connections.
#[derive(Debug)]
pub struct Listener {
    socket: Socket,
    security: Security,
    parked: parked::Parked,
}

#[derive(Debug)]
enum Socket {
    Tcp(TcpListener),
    Unix(UnixListener, Arc<SocketFile>),
}

/// Security that a listener requires of its connections.
#[derive(Clone, Debug, Default)]
pub enum Security {
    /// No TLS.
    #[default]
    Plain,
    /// Only TLS. Other connections are closed without an answer, as in etcd.
    Tls(Arc<Acceptor>),
    /// With or without TLS, recognized by the first byte. Used if an `http` and an `https` URL have
    /// the same address.
    Either(Arc<Acceptor>),
}

impl Security {
    fn acceptor(&self) -> Option<&Arc<Acceptor>> {
        match self {
            Security::Plain => None,
            Security::Tls(acceptor) | Security::Either(acceptor) => Some(acceptor),
        }
    }
}

/// An accepted connection that may move to another thread.
#[derive(Debug)]
pub struct Accepted {
    socket: AcceptedSocket,
    pub(crate) from: Option<SocketAddr>,
    secured: Option<Secured>,
    /// See [`Accepted::local`].
    user: Option<&'static str>,
}

#[derive(Debug)]
enum AcceptedSocket {
    Tcp(std::net::TcpStream),
    Unix(std::os::unix::net::UnixStream),
}

/// Everything that a connection needs for its TLS handshake.
#[derive(Debug)]
struct Secured {
    acceptor: Arc<Acceptor>,
    pending: PendingHandshake,
    accepted: Instant,
    may_be_plain: bool,
}

/// An open connection, on the thread that uses it.
#[derive(Debug)]
pub enum Stream {
    Tcp(TcpStream),
    Unix(UnixStream),
    Tls(Box<TlsStream<TcpStream>>),
    TlsUnix(Box<TlsStream<UnixStream>>),
}

/// The other end of a connection.
#[derive(Clone, Debug, Default)]
pub struct Remote {
    /// `None` for a Unix socket.
    pub address: Option<SocketAddr>,
    pub is_tls: bool,
    /// Names in the verified certificate. `None` if no certificate was required.
    pub certificate: Option<Names>,
    /// `None` if the connection stays trusted for its whole life.
    pub review: Option<Box<crate::tls::Review>>,
    /// On a Unix socket without TLS.
    pub process: Option<Process>,
}

/// The client of a Unix socket, as the kernel knows it.
#[derive(Clone, Copy, Debug)]
pub struct Process {
    pub user: u32,
    /// See [`machine::network::shares_network`].
    pub shares_network: bool,
}

impl Process {
    fn of(stream: &Stream) -> Option<Process> {
        let Stream::Unix(stream) = stream else {
            return None;
        };
        Some(Process {
            user: stream.peer_cred().ok()?.uid(),
            shares_network: machine::network::shares_network(stream),
        })
    }
}

/// A failure to bind a socket. The text is Go's, because scripts search for it in the log.
#[derive(Debug, thiserror::Error)]
#[error("listen {socket}: bind: {}", go_errors::of_io(.cause))]
pub struct BindError {
    socket: String,
    cause: io::Error,
}

impl BindError {
    pub fn of(network: &str, address: &str) -> impl FnOnce(io::Error) -> Self + use<> {
        let socket = format!("{network} {address}");
        |cause| BindError { socket, cause }
    }

    pub fn is_in_use(&self) -> bool {
        self.cause.kind() == io::ErrorKind::AddrInUse
    }

    /// Whether this host lacks the address.
    pub fn is_missing(&self) -> bool {
        is_missing(&self.cause)
    }

    /// The message for an address from the flag `option`. It begins with etcd's.
    pub fn explain(&self, option: &str) -> String {
        if !self.is_missing() {
            return self.to_string();
        }
        format!(
            "{self}: this host has no such address. Set --{option} to one that it has, or start \
             after its network interface is up: see docs/repair/troubleshooting.md"
        )
    }

    /// Like [`BindError::explain`], but names the option for every cause. For options that etcd lacks.
    pub fn explain_with_option(&self, option: &str) -> String {
        if self.is_missing() {
            self.explain(option)
        } else {
            format!("--{option}: {self}")
        }
    }
}

/// Whether a bind has failed because this host lacks the address or its family.
fn is_missing(why: &io::Error) -> bool {
    why.kind() == io::ErrorKind::AddrNotAvailable
        || why.raw_os_error() == Some(Errno::AFNOSUPPORT.raw_os_error())
}

impl Listener {
    /// Binds the address or socket file of `url`.
    pub async fn bind(url: &Url, options: SocketOptions) -> Result<Self, BindError> {
        let socket = match url.socket_path() {
            Some(path) => bind_file(Path::new(&path)).map_err(BindError::of("unix", &path)),
            None => bind_address(url.host_port(), options)
                .await
                .map(Socket::Tcp)
                .map_err(BindError::of("tcp", url.host_port())),
        };
        Ok(Listener {
            socket: socket?,
            security: Security::Plain,
            parked: parked::Parked::default(),
        })
    }

    /// Sets the security of all later connections.
    pub fn secure(&mut self, security: Security) {
        self.security = security;
    }

    /// Returns the next connection. With TLS, waits until one more handshake may be pending. If an
    /// address has too many pending ones, its connections are closed and counted, which does not
    /// delay others.
    ///
    /// # Errors
    /// The connection ended before it was accepted, or no file descriptor is left.
    pub async fn accept(&self) -> io::Result<Accepted> {
        self.accept_marked(None).await
    }

    /// As [`Listener::accept`], but logs a failure and tries again. If too many files are open,
    /// clients wait in the kernel's queue.
    pub async fn next(&self) -> Accepted {
        loop {
            match self.accept().await {
                Ok(accepted) => return accepted,
                Err(why) => {
                    tracing::warn!(error = %why, "failed to accept a connection");
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
            }
        }
    }

    /// As [`Listener::accept`], but a `marker` selects the TCP connections whose first bytes contain it.
    /// The others stay unread for a later call, so their clients see a server that does not accept yet.
    pub async fn accept_marked(&self, marker: Option<&str>) -> io::Result<Accepted> {
        loop {
            if let Some(accepted) = self.accept_one(marker).await? {
                return Ok(accepted);
            }
        }
    }

    async fn accept_one(&self, marker: Option<&str>) -> io::Result<Option<Accepted>> {
        let acceptor = self.security.acceptor();
        if let Some(acceptor) = acceptor {
            acceptor.room().await;
        }
        let (socket, from) = match &self.socket {
            Socket::Tcp(listener) => {
                let (stream, from) = self.parked.accept(listener, marker).await?;
                // Fails on macOS if the client has already reset the connection.
                let _ = stream.set_nodelay(true);
                // An old kernel does not know the option, and keeps more.
                let _ = machine::network::limit_unsent(&stream, UNSENT_BYTES_MAX);
                // A listener for both families sees IPv4 clients as `::ffff:192.0.2.1`.
                let from = SocketAddr::new(from.ip().to_canonical(), from.port());
                (AcceptedSocket::Tcp(stream.into_std()?), Some(from))
            }
            Socket::Unix(..) if marker.is_some() => std::future::pending().await,
            Socket::Unix(listener, _) => {
                let (stream, _) = listener.accept().await?;
                (AcceptedSocket::Unix(stream.into_std()?), None)
            }
        };
        let secured = match acceptor {
            None => None,
            Some(acceptor) => {
                let Some(pending) = acceptor.admit(from.map(|from| from.ip())) else {
                    return Ok(None);
                };
                Some(Secured {
                    pending,
                    acceptor: acceptor.clone(),
                    accepted: Instant::now(),
                    may_be_plain: matches!(self.security, Security::Either(_)),
                })
            }
        };
        Ok(Some(Accepted {
            socket,
            from,
            secured,
            user: None,
        }))
    }

    /// The bound address with the port that was chosen, or the socket's file, for the log.
    pub fn address(&self) -> String {
        match &self.socket {
            Socket::Tcp(listener) => listener
                .local_addr()
                .map_or_else(|why| why.to_string(), |address| address.to_string()),
            Socket::Unix(_, file) => file.path.display().to_string(),
        }
    }

    /// The bound port. `None` for a Unix socket.
    pub fn port(&self) -> Option<u16> {
        match &self.socket {
            Socket::Tcp(listener) => Some(listener.local_addr().ok()?.port()),
            Socket::Unix(..) => None,
        }
    }

    /// The file of a Unix socket, for exits that drop no listener.
    pub fn file(&self) -> Option<Weak<SocketFile>> {
        match &self.socket {
            Socket::Tcp(_) => None,
            Socket::Unix(_, file) => Some(Arc::downgrade(file)),
        }
    }
}

impl Accepted {
    /// The network of the client.
    pub fn network(&self) -> Network {
        Network::of(self.from.map(|from| from.ip()))
    }

    /// A connection from this process: one end of a pair of sockets that do not block. With a
    /// `user`, it counts as having a certificate of that name.
    pub fn local(stream: std::os::unix::net::UnixStream, user: Option<&'static str>) -> Self {
        Accepted {
            socket: AcceptedSocket::Unix(stream),
            from: None,
            secured: None,
            user,
        }
    }

    /// Opens the connection on the thread that serves it, with a TLS handshake if required. Ends
    /// within [`TIMEOUT`] after the connection was accepted.
    ///
    /// `None`: the handshake failed, and this is already logged if necessary.
    pub fn open(self) -> BoxFuture<'static, io::Result<Option<(Stream, Remote)>>> {
        Box::pin(async move {
            let opened = self.open_any().await?;
            Ok(opened.filter(|(stream, _)| !stream.is_agent()))
        })
    }

    /// The same, but also for [`AGENT_PROTOCOL`], whose callers may lack a required certificate.
    pub(crate) fn open_any(self) -> BoxFuture<'static, io::Result<Option<(Stream, Remote)>>> {
        Box::pin(async move {
            let address = self.from;
            let certificate = self.user.map(|user| Names {
                common_name: user.to_owned(),
                ..Names::default()
            });
            let opened = match (self.socket, self.secured) {
                (AcceptedSocket::Tcp(stream), None) => {
                    Opened::Plain(Stream::Tcp(TcpStream::from_std(stream)?))
                }
                (AcceptedSocket::Unix(stream), None) => {
                    Opened::Plain(Stream::Unix(UnixStream::from_std(stream)?))
                }
                (AcceptedSocket::Tcp(stream), Some(secured)) => {
                    let opened = secured.open(TcpStream::from_std(stream)?, address).await?;
                    opened.map(Stream::Tcp, |stream| Stream::Tls(Box::new(stream)))
                }
                (AcceptedSocket::Unix(stream), Some(secured)) => {
                    let opened = secured.open(UnixStream::from_std(stream)?, None).await?;
                    opened.map(Stream::Unix, |stream| Stream::TlsUnix(Box::new(stream)))
                }
            };
            Ok(match opened {
                Opened::Plain(stream) => {
                    let remote = Remote {
                        address,
                        certificate,
                        process: Process::of(&stream),
                        ..Remote::default()
                    };
                    Some((stream, remote))
                }
                Opened::Tls(stream, remote) => Some((stream, remote)),
                Opened::Gone => None,
            })
        })
    }
}

/// Result of opening a connection.
enum Opened<P, T> {
    Plain(P),
    Tls(T, Remote),
    Gone,
}

impl<P, T> Opened<P, T> {
    fn map<S>(self, plain: impl FnOnce(P) -> S, tls: impl FnOnce(T) -> S) -> Opened<S, S> {
        match self {
            Opened::Plain(stream) => Opened::Plain(plain(stream)),
            Opened::Tls(stream, remote) => Opened::Tls(tls(stream), remote),
            Opened::Gone => Opened::Gone,
        }
    }
}

/// First byte of a TLS connection: the type of a handshake record.
const TLS_HANDSHAKE: u8 = 0x16;

impl Secured {
    /// Reads the first byte without consuming it, and does a TLS handshake if it asks for one.
    async fn open<S: Peek + AsyncRead + AsyncWrite + Unpin>(
        self,
        stream: S,
        from: Option<SocketAddr>,
    ) -> io::Result<Opened<S, TlsStream<S>>> {
        let deadline = tokio::time::Instant::from_std(self.accepted) + TIMEOUT;
        let acceptor = &self.acceptor;
        let first = match tokio::time::timeout_at(deadline, stream.first_byte()).await {
            Ok(first) => first?,
            Err(_) => {
                acceptor.was_late(from);
                return Ok(Opened::Gone);
            }
        };
        Ok(match first {
            Some(TLS_HANDSHAKE) => {
                let begun = self.accepted;
                match acceptor.handshake(stream, from, self.pending, begun).await {
                    Some((stream, remote)) => Opened::Tls(stream, remote),
                    None => Opened::Gone,
                }
            }
            Some(_) if self.may_be_plain => Opened::Plain(stream),
            Some(_) => {
                acceptor.was_plain(from);
                Opened::Gone
            }
            None => Opened::Gone,
        })
    }
}

/// Reads received data without consuming it.
trait Peek {
    /// The first byte of the connection. `None` if the client has closed it.
    async fn first_byte(&self) -> io::Result<Option<u8>>;
}

impl Peek for TcpStream {
    async fn first_byte(&self) -> io::Result<Option<u8>> {
        let mut byte = [0];
        let count = self.peek(&mut byte).await?;
        Ok((count > 0).then_some(byte[0]))
    }
}

impl Peek for UnixStream {
    async fn first_byte(&self) -> io::Result<Option<u8>> {
        let peek = || {
            let mut byte = [0];
            let (count, _) = rustix::net::recv(self.as_fd(), &mut byte, RecvFlags::PEEK)?;
            Ok((count > 0).then_some(byte[0]))
        };
        loop {
            self.ready(Interest::READABLE).await?;
            match self.try_io(Interest::READABLE, peek) {
                Err(why) if why.kind() == io::ErrorKind::WouldBlock => {}
                done => return done,
            }
        }
    }
}

/// Binds one address, as Go does: the first IPv4 address of a name. `0.0.0.0` and `[::]` both mean
/// all addresses of both families.
async fn bind_address(host_port: &str, options: SocketOptions) -> io::Result<TcpListener> {
    let found = crate::dns::addresses(host_port).await;
    let address = found.map_err(io::Error::other)?[0];
    if !address.ip().is_unspecified() {
        return bind_first(&[address], options);
    }
    let all = [
        (Ipv6Addr::UNSPECIFIED, address.port()).into(),
        (Ipv4Addr::UNSPECIFIED, address.port()).into(),
    ];
    bind_first(&all, options)
}

/// Binds the first of `addresses` whose family and address exist on this machine.
fn bind_first(addresses: &[SocketAddr], options: SocketOptions) -> io::Result<TcpListener> {
    let mut outcome = Err(io::ErrorKind::AddrNotAvailable.into());
    for address in addresses {
        outcome = bind_one(*address, options);
        if !outcome.as_ref().is_err_and(is_missing) {
            break;
        }
    }
    outcome
}

fn bind_one(address: SocketAddr, options: SocketOptions) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() {
        TcpSocket::new_v4()?
    } else {
        TcpSocket::new_v6()?
    };
    if address.ip().is_unspecified() && address.is_ipv6() {
        sockopt::set_ipv6_v6only(&socket, false)?;
    }
    // As in Go. Without this, a restart fails until the old connections have timed out.
    socket.set_reuseaddr(true)?;
    if options.reuse_port {
        socket.set_reuseport(true)?;
    }
    // Accepted connections inherit this. Without it, the watch of a machine that is gone stays.
    crate::dial::keep_alive(&socket, KEEPALIVE_IDLE)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

fn bind_file(path: &Path) -> io::Result<Socket> {
    remove_left_over(path)?;
    let listener = UnixListener::bind(path)?;
    let (path, id) = (path.to_owned(), file_id(path)?);
    Ok(Socket::Unix(listener, Arc::new(SocketFile { path, id })))
}

/// Removes the socket of a process that has ended.
fn remove_left_over(path: &Path) -> io::Result<()> {
    let is_socket = match std::fs::symlink_metadata(path) {
        Ok(found) => found.file_type().is_socket(),
        Err(why) if why.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(why) => return Err(why),
    };
    let in_use = io::ErrorKind::AddrInUse;
    if !is_socket {
        return Err(in_use.into());
    }
    match std::os::unix::net::UnixStream::connect(path) {
        Err(why) if why.kind() == io::ErrorKind::ConnectionRefused => std::fs::remove_file(path),
        Err(why) if why.kind() == io::ErrorKind::NotFound => Ok(()),
        Ok(_) => Err(in_use.into()),
        // The socket is in use: connecting failed with "permission denied" or "try again".
        Err(why) => Err(why),
    }
}

/// The file of a Unix socket. It is ours until another process replaces it.
#[derive(Debug)]
pub struct SocketFile {
    path: PathBuf,
    /// Device and inode of the file.
    id: (u64, u64),
}

impl SocketFile {
    /// Removes the file unless another process has replaced it.
    pub fn remove(&self) {
        if file_id(&self.path).is_ok_and(|found| found == self.id) {
            // Ignore errors: the next start removes the file.
            let _ = std::fs::remove_file(&self.path);
        }
    }
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        self.remove();
    }
}

fn file_id(path: &Path) -> io::Result<(u64, u64)> {
    let found = std::fs::symlink_metadata(path)?;
    Ok((found.dev(), found.ino()))
}

impl Stream {
    pub(crate) fn is_agent(&self) -> bool {
        let protocol = match self {
            Stream::Tls(stream) => stream.get_ref().1.alpn_protocol(),
            Stream::TlsUnix(stream) => stream.get_ref().1.alpn_protocol(),
            Stream::Tcp(_) | Stream::Unix(_) => None,
        };
        protocol == Some(AGENT_PROTOCOL)
    }

    /// The underlying TCP connection, to set its options. `None` for a Unix socket.
    pub fn tcp(&self) -> Option<&TcpStream> {
        match self {
            Stream::Tcp(stream) => Some(stream),
            Stream::Tls(stream) => Some(stream.get_ref().0),
            Stream::Unix(_) | Stream::TlsUnix(_) => None,
        }
    }
}

/// Makes the same call on each kind of stream.
macro_rules! each_kind {
    ($stream:expr, $inner:ident => $call:expr) => {
        match $stream.get_mut() {
            Stream::Tcp($inner) => $call,
            Stream::Unix($inner) => $call,
            Stream::Tls($inner) => $call,
            Stream::TlsUnix($inner) => $call,
        }
    };
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        each_kind!(self, stream => Pin::new(stream).poll_read(cx, buf))
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        each_kind!(self, stream => Pin::new(stream).poll_write(cx, data))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        each_kind!(self, stream => Pin::new(stream).poll_write_vectored(cx, parts))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        each_kind!(self, stream => Pin::new(stream).poll_flush(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        each_kind!(self, stream => Pin::new(stream).poll_shutdown(cx))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sniff::SniffedStream;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    async fn bind(path: &Path) -> Result<Listener, String> {
        let url = Url::parse(&format!("unix://{}", path.display())).expect("a URL");
        let bound = Listener::bind(&url, SocketOptions::default()).await;
        bound.map_err(|why| why.to_string())
    }

    #[tokio::test]
    async fn a_socket_carries_bytes_and_its_file_goes_with_the_listener() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("s");
        let listener = bind(&path).await.expect("bound");
        assert_eq!(listener.address(), path.display().to_string());
        let mut client = UnixStream::connect(&path).await.expect("connected");
        let accepted = listener.accept().await.expect("accepted");
        let (server, _) = accepted.open().await.expect("taken over").expect("open");
        client.write_all(b"ping").await.expect("sent");
        let mut server = SniffedStream::read(server).await.expect("read");
        let mut got = [0; 4];
        server.read_exact(&mut got).await.expect("read");
        assert_eq!(&got, b"ping");
        // Large answers leave in many parts, and each call of the system costs as much as several.
        let parts = [io::IoSlice::new(b"po"), io::IoSlice::new(b"ng")];
        let sent = server.write_vectored(&parts).await.expect("sent");
        assert_eq!(sent, 4);
        drop(listener);
        assert!(!path.exists());
    }

    #[tokio::test]
    async fn every_address_means_both_families_as_far_as_there_are_two() {
        for host in ["0.0.0.0", "[::]"] {
            let url = Url::parse(&format!("http://{host}:0")).expect("a URL");
            let listener = Listener::bind(&url, SocketOptions::default())
                .await
                .expect("bound");
            let Socket::Tcp(socket) = &listener.socket else {
                panic!("no TCP");
            };
            let port = socket.local_addr().expect("an address").port();
            let client = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await;
            let from = client.expect("connected").local_addr().expect("an address");
            let accepted = listener.accept().await.expect("accepted");
            assert_eq!(accepted.from, Some(from));
            if TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).await.is_err() {
                continue;
            }
            let client = TcpStream::connect((Ipv6Addr::LOCALHOST, port)).await;
            client.expect("connected over IPv6");
            assert_eq!(listener.address(), format!("[::]:{port}"));
        }
    }

    #[tokio::test]
    async fn an_accepted_connection_has_the_options_of_one_in_etcd() {
        let url = Url::parse("http://127.0.0.1:0").expect("a URL");
        let listener = Listener::bind(&url, SocketOptions::default()).await;
        let listener = listener.expect("bound");
        let _client = TcpStream::connect(listener.address())
            .await
            .expect("connected");
        let accepted = listener.accept().await.expect("accepted");
        let (stream, _) = accepted.open().await.expect("taken over").expect("open");
        let stream = stream.tcp().expect("TCP");
        assert_eq!(sockopt::tcp_nodelay(stream), Ok(true));
        assert_eq!(sockopt::socket_keepalive(stream), Ok(true));
        assert_eq!(sockopt::tcp_keepidle(stream), Ok(Duration::from_secs(30)));
        assert_eq!(sockopt::tcp_keepintvl(stream), Ok(Duration::from_secs(15)));
        assert_eq!(sockopt::tcp_keepcnt(stream), Ok(9));
    }

    #[tokio::test]
    async fn a_family_that_is_not_there_is_passed_over_and_a_port_in_use_is_not() {
        let options = SocketOptions::default();
        // An address reserved for documentation, which no machine has.
        let missing = "[2001:db8::1]:0".parse().expect("an address");
        let local = (Ipv4Addr::LOCALHOST, 0).into();
        let listener = bind_first(&[missing, local], options).expect("bound");
        let taken = listener.local_addr().expect("an address");
        let why = bind_first(&[taken, local], options).expect_err("in use");
        assert_eq!(why.kind(), io::ErrorKind::AddrInUse);
        assert!(bind_first(&[missing], options).is_err());
    }

    #[tokio::test]
    async fn a_left_over_socket_is_replaced_and_nothing_else() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("s");
        // Dropping the standard library's listener leaves the file, as a killed process does.
        drop(std::os::unix::net::UnixListener::bind(&path).expect("bound"));
        let listener = bind(&path).await.expect("replaced");
        let refused = bind(&path).await.expect_err("in use");
        assert!(
            refused.ends_with("bind: address already in use"),
            "{refused}"
        );
        assert!(UnixStream::connect(&path).await.is_ok());
        drop(listener);
        std::fs::write(&path, "precious").expect("a file");
        assert!(bind(&path).await.is_err());
        assert_eq!(std::fs::read(&path).expect("still there"), b"precious");
    }

    #[tokio::test]
    async fn a_file_that_somebody_put_in_its_place_stays() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("s");
        let listener = bind(&path).await.expect("bound");
        std::fs::remove_file(&path).expect("removed");
        let successor = bind(&path).await.expect("bound again");
        drop(listener);
        assert!(UnixStream::connect(&path).await.is_ok());
        drop(successor);
        assert!(!path.exists());
    }
}
