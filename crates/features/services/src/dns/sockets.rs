//! The sockets of DNS. Queries over UDP wait in the kernel's queue, which drops them when it is full.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IoSlice, IoSliceMut};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd as _;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, sendmsg, setsockopt,
    sockopt,
};
use socket2::{Domain, Socket, Type};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, Interest};
use tokio::net::UdpSocket;
use tokio::sync::{Notify, Semaphore};
use tokio::task::{JoinHandle, spawn_local};
use transport::client_id::Network;
use transport::listen::{Accepted, BindError, Listener, SocketOptions, Stream};
use transport::url::Url;

use super::external::Question;
use super::{Now, Responder, Via, recursor};
use crate::counters::Counters;
use crate::limits::ConnectionLimits;
use crate::problems::Kind;
use crate::shared_mirror::SharedMirror;
use crate::throttle::Throttle;

/// Longer queries are malformed.
const QUERY_BYTES_MAX: usize = 4 << 10;
/// Time for a client to send a query and read its answer.
const EXCHANGE_MAX: Duration = Duration::from_secs(10);
/// Queries between two turns of the other tasks.
const BATCH: usize = 64;
/// The kernel may grant less.
const QUEUE_BYTES: usize = 1 << 20;
/// UDP queries that wait for a recursor, and lookups in flight. Beyond either, a query is answered
/// with the addresses that are cached, or with SERVFAIL.
const WAITING_MAX: usize = 256;
const LOOKUPS_MAX: usize = 128;

/// UDP and TCP on one address.
pub(crate) struct Port {
    udp: std::net::UdpSocket,
    tcp: Listener,
}

impl Port {
    pub(crate) async fn bind(url: &Url) -> Result<Port, BindError> {
        let tcp = Listener::bind(url, SocketOptions::default()).await?;
        let address = tcp.address();
        let udp = address.parse().map_err(io::Error::other).and_then(bind_udp);
        let udp = udp.map_err(BindError::of("udp", &address))?;
        Ok(Port { udp, tcp })
    }

    pub(crate) fn address(&self) -> String {
        self.tcp.address()
    }
}

fn bind_udp(address: SocketAddr) -> io::Result<std::net::UdpSocket> {
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM, None)?;
    // A machine with several addresses must answer from the one that was asked.
    if address.is_ipv4() {
        setsockopt(&socket, sockopt::Ipv4PacketInfo, &true)?;
    } else {
        socket.set_only_v6(false)?;
        setsockopt(&socket, sockopt::Ipv6RecvPacketInfo, &true)?;
    }
    socket.set_recv_buffer_size(QUEUE_BYTES)?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    Ok(socket.into())
}

/// Answers on all ports.
pub(crate) struct Dns {
    mirror: Rc<SharedMirror>,
    counters: Arc<Counters>,
    responder: RefCell<Responder>,
    notes: Throttle,
    connections: RefCell<BTreeMap<u64, Connection>>,
    /// With more, the longest idle connection of the client that has most is closed.
    connections_max: usize,
    waiting: Arc<Semaphore>,
    lookups: RefCell<BTreeSet<Question>>,
    lookup_ended: Notify,
    udp: RefCell<Vec<Rc<UdpSocket>>>,
    buffers: RefCell<Buffers>,
}

/// The memory for one exchange over UDP.
struct Buffers {
    query: Vec<u8>,
    control: Vec<u8>,
    out: Vec<u8>,
}

struct Connection {
    client: Network,
    used_ms: u64,
    task: JoinHandle<()>,
}

impl Dns {
    pub(crate) fn new(
        mirror: Rc<SharedMirror>,
        counters: Arc<Counters>,
        responder: Responder,
    ) -> Rc<Dns> {
        Rc::new(Dns {
            mirror,
            counters,
            responder: responder.into(),
            notes: Throttle::default(),
            connections: RefCell::default(),
            connections_max: ConnectionLimits::of_process().dns,
            waiting: Arc::new(Semaphore::new(WAITING_MAX)),
            lookups: RefCell::default(),
            lookup_ended: Notify::new(),
            udp: RefCell::default(),
            buffers: RefCell::new(Buffers {
                query: vec![0; QUERY_BYTES_MAX],
                control: vec![0; 64],
                out: Vec::new(),
            }),
        })
    }

    /// Serves a port until the thread ends.
    pub(crate) fn serve(self: &Rc<Self>, port: Port) {
        match UdpSocket::from_std(port.udp) {
            Ok(socket) => {
                let (dns, socket) = (self.clone(), Rc::new(socket));
                self.udp.borrow_mut().push(socket.clone());
                spawn_local(async move {
                    dns.mirror
                        .environment
                        .restarting(|| dns.serve_udp(&socket))
                        .await
                });
            }
            Err(why) => {
                let problems = &self.mirror.environment.problems;
                let problem = problems.reporter(Kind::Lookup, port.tcp.address());
                let remedy = "restart the process";
                problem.report("DNS is not served over UDP", &why.to_string(), remedy);
                spawn_local(async move {
                    let _lasting = problem;
                    std::future::pending::<()>().await;
                });
            }
        }
        let dns = self.clone();
        spawn_local(async move {
            dns.mirror
                .environment
                .restarting(|| dns.serve_tcp(&port.tcp))
                .await
        });
    }

    /// Returns the lookups that would complete the response.
    fn respond(
        &self,
        query: &[u8],
        via: Via,
        local: Option<IpAddr>,
        out: &mut Vec<u8>,
    ) -> Vec<Question> {
        let (mirror, mut responder) = (&self.mirror, self.responder.borrow_mut());
        responder.answer_cache.bytes_max = mirror.limits.get().memo_bytes;
        let ms = mirror.clock.now_ms();
        let now = Now {
            ms,
            unix_s: (ms / 1_000) as u32,
        };
        let respond =
            || responder.respond(mirror.served().as_deref(), (query, via, local), now, out);
        if mirror.environment.boundary.run(respond).is_err() {
            responder.fail(query, out);
        }
        if let Some(note) = responder.note.take()
            && self.notes.allows(ms)
        {
            tracing::warn!(reason = note, "omitted records from a DNS answer");
        }
        std::mem::take(&mut responder.missing)
    }

    /// Fills the responder's cache. Concurrent queries share a lookup.
    async fn look_up(self: &Rc<Self>, questions: &[Question]) {
        for question in questions {
            let mut lookups = self.lookups.borrow_mut();
            if lookups.len() >= LOOKUPS_MAX || !lookups.insert(question.clone()) {
                continue;
            }
            let (dns, question) = (self.clone(), question.clone());
            spawn_local(async move {
                let mut servers = dns.responder.borrow().zones.recursors.clone();
                // DHCP changes them. If one is this server, it refuses the name, so there is no loop.
                if servers.is_empty() {
                    servers = transport::dns::system_servers();
                }
                let lookup = recursor::look_up(&servers, &question);
                let found = dns.mirror.environment.boundary.run_async(lookup).await;
                dns.lookups.borrow_mut().remove(&question);
                let cache = &mut dns.responder.borrow_mut().external;
                cache.insert(question, found.ok().flatten(), dns.mirror.clock.now_ms());
                dns.lookup_ended.notify_waiters();
            });
        }
        for question in questions {
            while self.lookups.borrow().contains(question) {
                self.lookup_ended.notified().await;
            }
        }
    }

    async fn serve_udp(self: &Rc<Self>, socket: &Rc<UdpSocket>) {
        while socket.readable().await.is_ok() {
            let exchange = || self.exchange(socket);
            if (0..BATCH).all(|_| socket.try_io(Interest::READABLE, exchange).is_ok()) {
                tokio::task::yield_now().await;
            }
        }
    }

    /// Answers the queries that wait over UDP, ahead of the tasks that are ready.
    pub(crate) fn answer_waiting(self: &Rc<Self>) {
        for socket in self.udp.borrow().iter() {
            let _ = (0..BATCH).try_for_each(|_| self.exchange(socket));
        }
    }

    /// Answers one datagram.
    fn exchange(self: &Rc<Self>, socket: &Rc<UdpSocket>) -> io::Result<()> {
        let Buffers {
            query,
            control,
            out,
        } = &mut *self.buffers.borrow_mut();
        let (fd, flags) = (socket.as_raw_fd(), MsgFlags::empty());
        let mut buffers = [IoSliceMut::new(query)];
        let received = recvmsg::<SockaddrStorage>(fd, &mut buffers, Some(control), flags)?;
        let place = received.cmsgs().ok().and_then(|mut all| all.next());
        let (size, client) = (received.bytes, received.address);
        let place = place.map(with_local_address);
        let Some((client, from)) = client.and_then(|client| Some((client, ip_of(&client)?))) else {
            return Ok(());
        };
        let (query, via, local) = (
            &query[..size],
            Via::Udp { from },
            place.as_ref().and_then(local_ip),
        );
        let missing = self.respond(query, via, local, out);
        if !missing.is_empty()
            && let Ok(permit) = self.waiting.clone().try_acquire_owned()
        {
            let (dns, socket, query) = (self.clone(), socket.clone(), query.to_vec());
            spawn_local(async move {
                let (_permit, mut out) = (permit, Vec::new());
                dns.look_up(&missing).await;
                dns.respond(&query, via, local, &mut out);
                dns.counters.count_dns(&out);
                send(&socket, &out, place, &client);
            });
        } else if !out.is_empty() {
            self.counters.count_dns(out);
            send(socket, out, place, &client);
        }
        Ok(())
    }

    async fn serve_tcp(self: &Rc<Self>, listener: &Listener) {
        loop {
            let accepted = listener.next().await;
            // The last connection may read its query before the next one can push it out.
            self.admit(accepted);
            tokio::task::yield_now().await;
        }
    }

    fn admit(self: &Rc<Self>, accepted: Accepted) {
        let mut connections = self.connections.borrow_mut();
        let number = connections.last_key_value().map_or(0, |(last, _)| last + 1);
        if connections.len() >= self.connections_max {
            let mut counts = BTreeMap::<Network, usize>::new();
            connections
                .values()
                .for_each(|open| *counts.entry(open.client).or_default() += 1);
            let rank = |open: &Connection| (usize::MAX - counts[&open.client], open.used_ms);
            let (&loser, _) = connections
                .iter()
                .min_by_key(|(_, open)| rank(open))
                .expect("it is full");
            connections
                .remove(&loser)
                .expect("found above")
                .task
                .abort();
        }
        let (client, dns) = (accepted.network(), self.clone());
        let task = spawn_local(async move {
            // The client sees the end of the connection.
            let _ = dns.converse(number, accepted).await;
            dns.connections.borrow_mut().remove(&number);
        });
        connections.insert(
            number,
            Connection {
                client,
                used_ms: self.mirror.clock.now_ms(),
                task,
            },
        );
    }

    async fn converse(self: &Rc<Self>, number: u64, accepted: Accepted) -> io::Result<()> {
        let (mut stream, _) = Box::pin(accepted.open())
            .await?
            .ok_or(io::ErrorKind::TimedOut)?;
        let local = match &stream {
            Stream::Tcp(stream) => Some(stream.local_addr()?.ip()),
            _ => None,
        };
        loop {
            let exchange = async {
                let size = usize::from(stream.read_u16().await?);
                if size > QUERY_BYTES_MAX {
                    return Err(io::ErrorKind::InvalidData.into());
                }
                let (mut query, mut out) = (vec![0; size], Vec::new());
                stream.read_exact(&mut query).await?;
                let missing = self.respond(&query, Via::Tcp, local, &mut out);
                if !missing.is_empty() {
                    self.look_up(&missing).await;
                    self.respond(&query, Via::Tcp, local, &mut out);
                }
                if out.is_empty() {
                    return Err(io::ErrorKind::InvalidData.into());
                }
                self.counters.count_dns(&out);
                out.splice(..0, (out.len() as u16).to_be_bytes());
                stream.write_all(&out).await
            };
            tokio::time::timeout(EXCHANGE_MAX, exchange).await??;
            if let Some(open) = self.connections.borrow_mut().get_mut(&number) {
                open.used_ms = self.mirror.clock.now_ms();
            }
        }
    }
}

/// Sends a response from the address at which its query arrived.
fn send(
    socket: &UdpSocket,
    response: &[u8],
    mut place: Option<ControlMessageOwned>,
    client: &SockaddrStorage,
) {
    // The routes choose the interface.
    let source = match &mut place {
        Some(ControlMessageOwned::Ipv4PacketInfo(info)) => {
            info.ipi_ifindex = 0;
            Some(ControlMessage::Ipv4PacketInfo(info))
        }
        Some(ControlMessageOwned::Ipv6PacketInfo(info)) => {
            info.ipi6_ifindex = 0;
            Some(ControlMessage::Ipv6PacketInfo(info))
        }
        _ => None,
    };
    // If it is lost, the client asks again.
    let _ = sendmsg(
        socket.as_raw_fd(),
        &[IoSlice::new(response)],
        source.as_slice(),
        MsgFlags::empty(),
        Some(client),
    );
}

/// macOS reports only the destination in the packet's header, and leaves the local address zero.
fn with_local_address(mut place: ControlMessageOwned) -> ControlMessageOwned {
    if let ControlMessageOwned::Ipv4PacketInfo(info) = &mut place
        && info.ipi_spec_dst.s_addr == 0
    {
        info.ipi_spec_dst = info.ipi_addr;
    }
    place
}

fn local_ip(place: &ControlMessageOwned) -> Option<IpAddr> {
    match place {
        ControlMessageOwned::Ipv4PacketInfo(info) => {
            Some(info.ipi_spec_dst.s_addr.to_ne_bytes().into())
        }
        ControlMessageOwned::Ipv6PacketInfo(info) => Some(info.ipi6_addr.s6_addr.into()),
        _ => None,
    }
}

fn ip_of(client: &SockaddrStorage) -> Option<IpAddr> {
    let v4 = client
        .as_sockaddr_in()
        .map(|client| IpAddr::V4(client.ip()));
    v4.or_else(|| Some(client.as_sockaddr_in6()?.ip().into()))
}
