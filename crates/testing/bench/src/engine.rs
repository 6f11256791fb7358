//! Runs loads against a server: connections, threads, the event loop, the phases of a run.
//!
//! Each thread owns its connections and waits for them with epoll. There is no async runtime, and
//! no lock between threads during the measurement. When a connection has data, the thread reads it,
//! lets the load react, and writes once.
//!
//! Start with [`run`]. [`Client`] is the blocking counterpart, for set-up work.

use crate::load::keys::{Content, Keyspace};
use crate::load::{Load, Shared, messages};
pub use crate::stats::Nanos;
use crate::stats::{Schedule, Stats, Window};
use crate::transport::http2::{Body, Conn, Method};
use crate::transport::tls::{self, Tls};
use crate::transport::{Broken, Events, Outcome, Protocol};
use anyhow::{Context, Result, anyhow, bail};
use rustix::event::{PollFd, PollFlags, Timespec, epoll};
use std::io::{ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, mpsc};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Default time limit for the last answers, after the end of a run.
pub const DRAIN: Duration = Duration::from_secs(10);
/// Time limit for connecting and preparing.
const PREPARE: Duration = Duration::from_secs(60);
/// Longest sleep of a thread. It bounds the delay until a thread notices the end of the run.
const TICK: Nanos = 20_000_000;
const EVENTS_MAX: usize = 64;
const READ_BYTES: usize = 256 * 1024;
/// Reported once for each arrival, not until everything is read. That saves a third of epoll's time.
const READABLE: epoll::EventFlags = epoll::EventFlags::IN
    .union(epoll::EventFlags::RDHUP)
    .union(epoll::EventFlags::ET);
/// The server has closed the connection, perhaps behind its last data.
const CLOSED: epoll::EventFlags = epoll::EventFlags::RDHUP
    .union(epoll::EventFlags::HUP)
    .union(epoll::EventFlags::ERR);

/// Nanoseconds since the first call in this process.
pub fn now() -> Nanos {
    static BASE: LazyLock<Instant> = LazyLock::new(Instant::now);
    BASE.elapsed().as_nanos() as Nanos
}

/// Addresses of the server, and the user's token.
#[derive(Debug, Clone)]
pub struct Target {
    /// `host:port` of each address, or `https://host:port`. The connections use them in turn.
    pub endpoints: Vec<String>,
    /// Token of an authenticated user.
    pub token: Option<String>,
}

/// The end of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Until {
    /// After a warm-up and a measured time.
    Elapsed {
        /// Not measured.
        warmup: Duration,
        /// Measured.
        measure: Duration,
    },
    /// Until every load has sent everything and has all answers.
    Done,
    /// Until the closure given to [`run`] returns.
    Told,
}

/// The instructions for [`run`]. `C` is the protocol of the connections.
pub struct Plan<C = Conn> {
    /// The server.
    pub target: Target,
    /// One per connection.
    pub loads: Vec<Box<dyn Load<C>>>,
    /// Indices into `loads` of the connections in the open loop.
    pub open: Vec<usize>,
    /// Requests per second of the open loop.
    pub rate: Option<f64>,
    /// The open loop sends at most once in this interval. The delay counts as latency.
    pub send_interval: Duration,
    /// Whether the requests of the open loop arrive at random times instead of evenly.
    pub has_random_arrivals: bool,
    /// Generator threads.
    pub threads: usize,
    /// Condition for the end of the run.
    pub until: Until,
    /// The keys.
    pub keys: Keyspace,
    /// Bytes of a value.
    pub value_bytes: usize,
    /// What the values hold.
    pub content: Content,
    /// Start of all random choices.
    pub seed: u64,
    /// Known mod_revisions of the keys.
    pub mod_revisions: Vec<i64>,
    /// Whether all keys are known to exist. An answer without them is then wrong.
    pub verify: bool,
    /// Time limit for the last answers, after the end.
    pub drain: Duration,
}

/// The results of a run.
pub struct Outcomes {
    /// Sum over all threads.
    pub stats: Stats,
    /// Transactions whose comparison failed.
    pub conflicts: u64,
    /// Bytes of the keys and values in all puts, those of the warm-up included.
    pub put_bytes: u64,
}

/// A point in time of a run, reported to the closure given to [`run`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Moment {
    /// The measurement begins.
    Begin,
    /// The measurement is over. With [`Until::Told`], that is when the closure returns from `Begin`.
    End,
}

/// Runs the plan. Calls `at` on this thread at each [`Moment`]. The closure uses the generator's
/// own CPU, so it should do little.
pub fn run<C: Protocol + 'static>(plan: Plan<C>, mut at: impl FnMut(Moment)) -> Result<Outcomes> {
    let until = plan.until;
    let (warmup, measure) = match until {
        Until::Elapsed { warmup, measure } => (nanos(warmup), nanos(measure)),
        _ => (0, 0),
    };
    let end = Arc::new(AtomicU64::new(Nanos::MAX));
    let threads = start_threads(plan, warmup, &end)?;
    let start = now() + 5_000_000;
    if let Until::Elapsed { .. } = until {
        end.store(start + warmup + measure, Ordering::Release);
    }
    for thread in &threads {
        // If the thread has ended, joining it shows the reason.
        let _ = thread.go.send(start);
    }
    sleep_until(start + warmup);
    at(Moment::Begin);
    match until {
        Until::Elapsed { .. } => {
            sleep_until(start + warmup + measure);
            at(Moment::End);
        }
        Until::Told => {
            end.store(now(), Ordering::Release);
            at(Moment::End);
        }
        Until::Done => {}
    }
    let mut outcomes: Option<Outcomes> = None;
    for thread in threads {
        let part = thread
            .handle
            .join()
            .map_err(|_| anyhow!("a generator thread panicked"))??;
        match &mut outcomes {
            None => outcomes = Some(part),
            Some(all) => {
                all.stats.add(&part.stats);
                all.conflicts += part.conflicts;
                all.put_bytes += part.put_bytes;
            }
        }
    }
    if until == Until::Done {
        end.store(now(), Ordering::Release);
        at(Moment::End);
    }
    let mut outcomes = outcomes.context("a run needs at least one connection")?;
    outcomes.stats.window = Window {
        start: start + warmup,
        end: end.load(Ordering::Acquire),
    };
    Ok(outcomes)
}

/// A generator thread that is prepared and waits for its start signal.
struct Thread {
    go: mpsc::Sender<Nanos>,
    handle: JoinHandle<Result<Outcomes>>,
}

/// A load, and its index in the plan.
type Numbered<C> = (usize, Box<dyn Load<C>>);

/// Starts the threads, each with its share of the connections. Returns when all are prepared. If
/// one fails to prepare, the others end too, because their start signal can never come.
fn start_threads<C: Protocol + 'static>(
    plan: Plan<C>,
    warmup: Nanos,
    end: &Arc<AtomicU64>,
) -> Result<Vec<Thread>> {
    let count = plan.threads.clamp(1, plan.loads.len().max(1));
    let mut shares: Vec<Vec<Numbered<C>>> = (0..count).map(|_| Vec::new()).collect();
    for (i, load) in plan.loads.into_iter().enumerate() {
        shares[i % count].push((i, load));
    }
    let (prepared, ready) = mpsc::channel::<Result<()>>();
    let mut threads = Vec::new();
    for (number, share) in shares.into_iter().enumerate() {
        let (go, started) = mpsc::channel();
        let (target, open, prepared, end) = (
            plan.target.clone(),
            plan.open.clone(),
            prepared.clone(),
            end.clone(),
        );
        let stats = Stats::new(Window {
            start: 0,
            end: Nanos::MAX,
        });
        let mut shared = Shared::new(
            stats,
            plan.keys,
            plan.value_bytes,
            plan.seed + number as u64,
            plan.mod_revisions.clone(),
        );
        shared.verify = plan.verify;
        shared.content = plan.content;
        let until_done = plan.until == Until::Done;
        let (rate, drain) = (plan.rate, nanos(plan.drain));
        let send_interval = nanos(plan.send_interval).max(1);
        let arrival_seed = plan.has_random_arrivals.then_some(plan.seed);
        let work = move || -> Result<Outcomes> {
            let mut worker = match Worker::prepare(&target, share, &open, shared) {
                Ok(worker) => worker,
                Err(error) => {
                    let _ = prepared.send(Err(error));
                    bail!("not prepared");
                }
            };
            let _ = prepared.send(Ok(()));
            let start = started.recv().context("the run was given up")?;
            worker.shared.stats = Stats::new(Window {
                start: start + warmup,
                end: Nanos::MAX,
            });
            worker.send_interval = send_interval;
            worker.schedule = rate.map(|rate| {
                Schedule::new(start, rate, number as u64, count as u64).randomized(arrival_seed)
            });
            worker.run(start, &end, until_done, drain)
        };
        let handle = std::thread::Builder::new()
            .name(format!("load-{number}"))
            .spawn(work)
            .context("cannot start a thread")?;
        threads.push(Thread { go, handle });
    }
    for _ in 0..count {
        ready
            .recv_timeout(PREPARE)
            .map_err(|_| anyhow!("connections were not ready within {} s", PREPARE.as_secs()))??;
    }
    Ok(threads)
}

fn nanos(duration: Duration) -> Nanos {
    duration.as_nanos() as Nanos
}

fn sleep_until(at: Nanos) {
    let left = at.saturating_sub(now());
    if left > 0 {
        std::thread::sleep(Duration::from_nanos(left));
    }
}

/// One thread's connections.
struct Worker<C> {
    epoll: OwnedFd,
    peers: Vec<Peer<C>>,
    /// Indices of the peers in the open loop.
    open: Vec<usize>,
    turn: usize,
    schedule: Option<Schedule>,
    shared: Shared,
    send_interval: Nanos,
    scratch: Vec<u8>,
}

struct Peer<C> {
    socket: TcpStream,
    tls: Option<Tls>,
    conn: C,
    load: Box<dyn Load<C>>,
    /// Beginning of a frame that has not arrived completely.
    partial: Vec<u8>,
    /// Bytes of [`Peer::out`] already written.
    written: usize,
    /// The socket is full. The thread waits until it accepts more.
    blocked: bool,
    dead: bool,
    /// There is data to write, although epoll reported no event for this connection.
    dirty: bool,
}

struct Relay<'a, C> {
    load: &'a mut dyn Load<C>,
    shared: &'a mut Shared,
}

impl<C> Events<C> for Relay<'_, C> {
    fn message(&mut self, conn: &mut C, token: u32, message: &[u8]) {
        self.load.message(conn, self.shared, token, message);
    }
    fn end(&mut self, conn: &mut C, token: u32, outcome: Outcome) {
        self.load.end(conn, self.shared, token, outcome);
    }
}

impl<C: Protocol> Worker<C> {
    /// Connects, lets the loads open their streams, and waits until the server has confirmed all of
    /// them.
    fn prepare(
        target: &Target,
        loads: Vec<Numbered<C>>,
        open: &[usize],
        shared: Shared,
    ) -> Result<Worker<C>> {
        let _ = rustix::thread::set_current_timer_slack(std::num::NonZeroU64::new(1));
        let epoll = epoll::create(epoll::CreateFlags::CLOEXEC).context("epoll")?;
        let mut worker = Worker {
            epoll,
            peers: Vec::new(),
            open: Vec::new(),
            turn: 0,
            schedule: None,
            shared,
            send_interval: 1,
            scratch: vec![0; READ_BYTES],
        };
        for (number, load) in loads {
            if open.contains(&number) {
                worker.open.push(worker.peers.len());
            }
            let endpoint = &target.endpoints[number % target.endpoints.len()];
            let (socket, tls) = dial(endpoint, C::ALPN)?;
            socket.set_nonblocking(true)?;
            let data = epoll::EventData::new_u64(worker.peers.len() as u64);
            epoll::add(&worker.epoll, &socket, data, READABLE)?;
            let conn = C::new(tls::authority(endpoint), target.token.as_deref());
            worker.peers.push(Peer {
                socket,
                tls,
                conn,
                load,
                partial: Vec::new(),
                written: 0,
                blocked: false,
                dead: false,
                dirty: true,
            });
            worker.flush_dirty();
        }
        let deadline = Instant::now() + PREPARE;
        worker.pump_until(deadline, |peer| peer.conn.ready())?;
        for peer in &mut worker.peers {
            peer.load
                .prepare(&mut peer.conn, &mut worker.shared)
                .map_err(|e| anyhow!(e))?;
            peer.dirty = true;
        }
        worker.flush_dirty();
        worker.pump_until(deadline, |peer| peer.load.prepared())?;
        Ok(worker)
    }

    fn pump_until(&mut self, deadline: Instant, done: impl Fn(&Peer<C>) -> bool) -> Result<()> {
        let mut first = 0;
        loop {
            while self.peers.get(first).is_some_and(&done) {
                first += 1;
            }
            if first == self.peers.len() {
                return Ok(());
            }
            if let Some((code, failure)) = self.shared.stats.errors.first_key_value() {
                bail!("while preparing: {code}: {}", failure.example);
            }
            if Instant::now() > deadline {
                bail!("the server did not answer within {} s", PREPARE.as_secs());
            }
            self.wait(TICK)?;
        }
    }

    fn run(
        mut self,
        start: Nanos,
        end: &AtomicU64,
        until_done: bool,
        drain: Nanos,
    ) -> Result<Outcomes> {
        sleep_until(start);
        self.shared.now = now();
        for peer in &mut self.peers {
            peer.load.start(&mut peer.conn, &mut self.shared);
            peer.dirty = true;
        }
        self.flush_dirty();
        loop {
            let at = now();
            let ends = end.load(Ordering::Relaxed);
            self.shared.now = at;
            self.shared.stats.window.end = ends;
            self.shared.stopping = at >= ends;
            // This must come before the check for remaining work. A thread that wakes late still
            // has to send the requests that were due before the end. Without them the result would
            // flatter the server exactly when the machine is busy.
            let due = self.fire_due(at, ends);
            let idle = self.shared.in_flight == 0;
            if (until_done || self.shared.stopping) && idle || at >= ends.saturating_add(drain) {
                break;
            }
            self.wait(due.saturating_sub(at).min(TICK))?;
        }
        self.shared.now = now();
        for peer in &mut self.peers {
            peer.load.abandon(&mut self.shared);
        }
        self.shared.stats.close();
        Ok(Outcomes {
            stats: self.shared.stats,
            conflicts: self.shared.conflicts,
            put_bytes: self.shared.put_bytes,
        })
    }

    /// Sends the requests that are due by `at`. Returns the time of the next one.
    fn fire_due(&mut self, at: Nanos, ends: Nanos) -> Nanos {
        let Some(mut schedule) = self.schedule else {
            return Nanos::MAX;
        };
        let horizon = if at < ends {
            at - at % self.send_interval
        } else {
            at
        };
        while schedule.due() <= horizon && schedule.due() < ends {
            let alive = (0..self.open.len())
                .map(|i| self.open[(self.turn + i) % self.open.len()])
                .find(|&i| !self.peers[i].dead);
            self.turn += 1;
            match alive {
                Some(i) => {
                    let peer = &mut self.peers[i];
                    peer.load
                        .fire(&mut peer.conn, &mut self.shared, schedule.due());
                    peer.dirty = true;
                }
                None => self.shared.stats.failed(
                    schedule.due(),
                    at,
                    "no connection",
                    "every connection was lost",
                ),
            }
            schedule.advance();
        }
        self.schedule = Some(schedule);
        self.flush_dirty();
        if schedule.due() < ends {
            schedule.due().next_multiple_of(self.send_interval)
        } else {
            Nanos::MAX
        }
    }

    /// Waits for connections, at most `timeout`, and serves those that have something.
    fn wait(&mut self, timeout: Nanos) -> Result<()> {
        if timeout < TICK {
            // epoll's own timeout is in milliseconds, which is too coarse for a schedule.
            let timeout = Timespec {
                tv_sec: 0,
                tv_nsec: timeout as _,
            };
            let mut fds = [PollFd::new(&self.epoll, PollFlags::IN)];
            match rustix::event::poll(&mut fds, Some(&timeout)) {
                Ok(0) | Err(rustix::io::Errno::INTR) => return Ok(()),
                Ok(_) => {}
                Err(error) => return Err(error).context("poll"),
            }
        }
        let timeout = Timespec {
            tv_sec: 0,
            tv_nsec: timeout.min(TICK) as _,
        };
        let mut events = [epoll::Event {
            flags: epoll::EventFlags::empty(),
            data: epoll::EventData::new_u64(0),
        }; EVENTS_MAX];
        let count = match epoll::wait(&self.epoll, &mut events, Some(&timeout)) {
            Ok(count) => count,
            Err(rustix::io::Errno::INTR) => return Ok(()),
            Err(error) => return Err(error).context("epoll_wait"),
        };
        for event in &events[..count] {
            let index = { event.data }.u64() as usize;
            let (peer, is_closed) = (&mut self.peers[index], { event.flags }.intersects(CLOSED));
            let mut is_all = false;
            while !peer.dead && (is_closed || !is_all) {
                let count = peer.socket.read(&mut self.scratch);
                is_all = peer.take(count, &self.scratch, &mut self.shared);
            }
            peer.flush(&self.epoll, index, &mut self.shared);
        }
        Ok(())
    }

    fn flush_dirty(&mut self) {
        for (index, peer) in self.peers.iter_mut().enumerate() {
            if std::mem::take(&mut peer.dirty) {
                peer.flush(&self.epoll, index, &mut self.shared);
            }
        }
    }
}

impl<C: Protocol> Peer<C> {
    /// Takes the result of a read into `room`. Returns whether nothing more is there: epoll will
    /// report the next arrival.
    fn take(&mut self, count: std::io::Result<usize>, room: &[u8], shared: &mut Shared) -> bool {
        let why = match count {
            _ if self.dead => return true,
            Ok(0) => "the server closed the connection".to_owned(),
            Ok(count) => match self.feed(&room[..count], shared) {
                Ok(()) => return count < room.len(),
                Err(broken) => broken.to_string(),
            },
            Err(e) if e.kind() == ErrorKind::WouldBlock => return true,
            Err(e) if e.kind() == ErrorKind::Interrupted => return false,
            Err(e) => e.to_string(),
        };
        self.die(&why, shared);
        true
    }

    fn feed(&mut self, bytes: &[u8], shared: &mut Shared) -> Result<(), Broken> {
        shared.now = now();
        let mut relay = Relay {
            load: &mut *self.load,
            shared,
        };
        if self.partial.is_empty() && self.tls.is_none() {
            let used = self.conn.feed(bytes, &mut relay)?;
            self.partial.extend_from_slice(&bytes[used..]);
        } else {
            append_plain(&mut self.tls, bytes, &mut self.partial)?;
            let used = self.conn.feed(&self.partial, &mut relay)?;
            self.partial.drain(..used);
        }
        Ok(())
    }

    /// With TLS, makes records of what the connection has to say.
    fn seal(&mut self) {
        if let Some(tls) = &mut self.tls {
            tls.seal(self.conn.out());
            self.conn.clear_out();
        }
    }

    /// The bytes for the socket.
    fn out(&self) -> &[u8] {
        self.tls.as_ref().map_or(self.conn.out(), |tls| &tls.out)
    }

    fn unsent(&self) -> &[u8] {
        match self.dead {
            true => &[],
            false => &self.out()[self.written..],
        }
    }

    fn flush(&mut self, epoll: &OwnedFd, index: usize, shared: &mut Shared) {
        self.seal();
        while !self.unsent().is_empty() {
            match (&self.socket).write(self.unsent()) {
                Ok(count) => self.written += count,
                Err(e) if e.kind() == ErrorKind::Interrupted => {}
                Err(e) if e.kind() == ErrorKind::WouldBlock => break,
                Err(e) => self.die(&e.to_string(), shared),
            }
        }
        let blocked = !self.unsent().is_empty();
        if !blocked {
            if let Some(tls) = &mut self.tls {
                tls.out.clear();
            }
            self.conn.clear_out();
            self.written = 0;
        }
        if blocked != self.blocked && !self.dead {
            self.blocked = blocked;
            let flags = if blocked {
                READABLE | epoll::EventFlags::OUT
            } else {
                READABLE
            };
            // This cannot fail for a registered descriptor. If it did, the connection would only
            // resume late.
            let _ = epoll::modify(
                epoll,
                &self.socket,
                epoll::EventData::new_u64(index as u64),
                flags,
            );
        }
    }

    fn die(&mut self, why: &str, shared: &mut Shared) {
        self.dead = true;
        shared
            .stats
            .failed(shared.now, shared.now, "connections lost", why);
        let _ = self.socket.shutdown(std::net::Shutdown::Both);
        let mut relay = Relay {
            load: &mut *self.load,
            shared,
        };
        self.conn.lose(&mut relay);
        self.conn.clear_out();
    }
}

/// Appends bytes from a socket, or with TLS their content.
fn append_plain(tls: &mut Option<Tls>, bytes: &[u8], plain: &mut Vec<u8>) -> Result<(), Broken> {
    match tls {
        Some(tls) => tls.open(bytes, plain)?,
        None => plain.extend_from_slice(bytes),
    }
    Ok(())
}

/// Connects to an endpoint of a [`Target`], with TLS if it asks for that.
fn dial(endpoint: &str, alpn: &str) -> Result<(TcpStream, Option<Tls>)> {
    let Some(authority) = endpoint.strip_prefix(tls::SCHEME) else {
        return Ok((connect(endpoint)?, None));
    };
    let mut socket = connect(authority)?;
    socket.set_read_timeout(Some(PREPARE))?;
    let tls = Tls::begin(&mut socket, authority, alpn)?;
    Ok((socket, Some(tls)))
}

/// Connects to `endpoint` (host:port).
pub(crate) fn connect(endpoint: &str) -> Result<TcpStream> {
    let mut last = None;
    for address in endpoint
        .to_socket_addrs()
        .with_context(|| format!("{endpoint}: not an address"))?
    {
        match TcpStream::connect_timeout(&address, Duration::from_secs(5)) {
            Ok(socket) => {
                socket.set_nodelay(true)?;
                return Ok(socket);
            }
            Err(error) => last = Some(error),
        }
    }
    match last {
        Some(error) => Err(error).with_context(|| format!("cannot connect to {endpoint}")),
        None => bail!("{endpoint}: no such host"),
    }
}

/// A blocking connection for single requests outside of the measurement.
pub struct Client {
    socket: TcpStream,
    tls: Option<Tls>,
    conn: Conn,
    buffer: Vec<u8>,
}

#[derive(Default)]
struct Answer {
    message: Vec<u8>,
    outcome: Option<Outcome>,
}

impl Events for Answer {
    fn message(&mut self, _: &mut Conn, _: u32, message: &[u8]) {
        self.message = message.to_vec();
    }
    fn end(&mut self, _: &mut Conn, _: u32, outcome: Outcome) {
        self.outcome = Some(outcome);
    }
}

impl Client {
    /// Connects to an endpoint of a [`Target`]. A request may take up to `timeout`.
    pub fn connect(endpoint: &str, token: Option<&str>, timeout: Duration) -> Result<Client> {
        let (socket, tls) = dial(endpoint, Conn::ALPN)?;
        socket.set_read_timeout(Some(timeout))?;
        Ok(Client {
            socket,
            tls,
            conn: Conn::new(tls::authority(endpoint), token),
            buffer: Vec::new(),
        })
    }

    /// One request and its answer.
    pub fn call(&mut self, method: Method, encode: impl FnOnce(&mut Vec<u8>)) -> Result<Vec<u8>> {
        self.conn.call(method, 0, Body::Deliver, encode);
        let mut answer = Answer::default();
        loop {
            self.exchange(method, &mut answer)?;
            match answer.outcome.take() {
                None => {}
                Some(Outcome::Ok { .. }) => return Ok(answer.message),
                Some(other) => {
                    let (code, message) = crate::load::describe(&other);
                    bail!("{method:?}: {code}: {message}");
                }
            }
        }
    }

    /// Opens a stream of its own with a watcher of one key, and waits until it is confirmed. It
    /// stays open as long as the connection.
    pub fn watch(&mut self, key: &[u8]) -> Result<()> {
        let method = Method::Watch;
        let stream = self.conn.open(method, 0);
        let stream = stream.context("the server allows no more streams on a connection")?;
        self.conn
            .send(stream, |o| messages::watch_create(o, key, &[]));
        let mut answer = Answer::default();
        while !messages::watch_response(&answer.message, |_| {}).created {
            self.exchange(method, &mut answer)?;
            if let Some(outcome) = answer.outcome.take() {
                let (code, message) = crate::load::describe(&outcome);
                bail!("{method:?}: {code}: {message}");
            }
        }
        Ok(())
    }

    /// Writes what is to be written, waits for bytes, and writes the reactions to them.
    fn exchange(&mut self, method: Method, answer: &mut Answer) -> Result<()> {
        let mut chunk = vec![0; 64 * 1024];
        self.send_out()?;
        let count = self
            .socket
            .read(&mut chunk)
            .with_context(|| format!("{method:?}: no answer"))?;
        if count == 0 {
            bail!("{method:?}: the server closed the connection");
        }
        append_plain(&mut self.tls, &chunk[..count], &mut self.buffer)?;
        let used = self.conn.feed(&self.buffer, answer)?;
        self.buffer.drain(..used);
        self.send_out()
    }

    fn send_out(&mut self) -> Result<()> {
        match &mut self.tls {
            Some(tls) => {
                tls.seal(&self.conn.out);
                self.socket.write_all(&std::mem::take(&mut tls.out))?;
            }
            None => self.socket.write_all(&self.conn.out)?,
        }
        self.conn.out.clear();
        Ok(())
    }
}
