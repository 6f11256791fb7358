//! The loads: the requests of each connection. Each kind of load has its own section of this file;
//! those over HTTP/1.1 are in [`http`], leases that end in [`lease_expiry`], and the mix of
//! Kubernetes in [`kubernetes`].
//!
//! A [`Load`] drives one connection. The engine calls it at the start, when an answer has arrived
//! and, in an open loop, when a request is due. The load starts requests on that connection and
//! records its measurements. It never touches a socket or a clock: [`crate::engine`] does.

pub mod http;
pub mod keys;
pub mod kubernetes;
pub mod lease_expiry;
pub mod messages;
mod objects;

use crate::stats::{Nanos, Stats};
use crate::transport::Outcome;
use crate::transport::http2::{Body, Conn, Method};
use keys::{Content, KEYS_PER_PREFIX, Keyspace, Random, Values, prefix_end};
use messages::User;
use std::ops::Range;

/// The state that all loads of one thread share.
pub struct Shared {
    /// The measurements.
    pub stats: Stats,
    /// Time of the current event.
    pub now: Nanos,
    /// Requests sent and not yet answered.
    pub in_flight: usize,
    /// The measurement is over: the load waits for answers and sends nothing new.
    pub stopping: bool,
    /// Transactions whose comparison failed.
    pub conflicts: u64,
    /// The keys are known to exist: an answer too short to hold them is an error.
    pub verify: bool,
    /// What the values of puts over gRPC hold.
    pub content: Content,
    /// Bytes of the keys and values in these puts.
    pub put_bytes: u64,
    keys: Keyspace,
    values: Values,
    random: Random,
    /// The last known mod_revision of every key, for [`Op::Txn`].
    mod_revisions: Vec<i64>,
    key: Vec<u8>,
}

impl Shared {
    /// Minimum size of an answer with so many keys; 0 if the keys may not exist.
    fn expected(&self, keys: u64) -> u64 {
        if self.verify {
            keys * self.keys.key_bytes as u64
        } else {
            0
        }
    }

    /// `mod_revisions` may be shorter than the key space. The load learns the others from their
    /// first conflict.
    pub fn new(
        stats: Stats,
        keys: Keyspace,
        value_bytes: usize,
        seed: u64,
        mod_revisions: Vec<i64>,
    ) -> Shared {
        Shared {
            stats,
            now: 0,
            in_flight: 0,
            stopping: false,
            conflicts: 0,
            verify: false,
            keys,
            content: Content::Random,
            put_bytes: 0,
            values: Values::new(value_bytes),
            random: Random::new(seed),
            mod_revisions,
            key: Vec::new(),
        }
    }

    /// Records a request that ended without success.
    fn failed(&mut self, due: Nanos, outcome: &Outcome) {
        let (code, message) = describe(outcome);
        self.stats.failed(due, self.now, &code, message);
    }

    /// Records a request without an answer at the end of the run.
    fn unanswered(&mut self, due: Nanos) {
        let why = "no answer before the end of the run";
        self.stats.failed(due, self.now, "unanswered", why);
    }
}

/// The behaviour of one connection. `C` is its protocol.
pub trait Load<C = Conn>: Send {
    /// Opens streams before the measurement. An error stops the run.
    fn prepare(&mut self, _conn: &mut C, _shared: &mut Shared) -> Result<(), String> {
        Ok(())
    }
    /// Whether the server has confirmed everything that [`Load::prepare`] began.
    fn prepared(&self) -> bool {
        true
    }
    /// The run begins. In a closed loop the load sends its first requests.
    fn start(&mut self, _conn: &mut C, _shared: &mut Shared) {}
    /// A request of the open loop is due.
    fn fire(&mut self, _conn: &mut C, _shared: &mut Shared, _due: Nanos) {}
    /// A message arrived for the call started with `token`.
    fn message(&mut self, _conn: &mut C, _shared: &mut Shared, _token: u32, _message: &[u8]) {}
    /// The call started with `token` ended.
    fn end(&mut self, conn: &mut C, shared: &mut Shared, token: u32, outcome: Outcome);
    /// The run is over. Requests without an answer count as errors.
    fn abandon(&mut self, _shared: &mut Shared) {}
}

/// One kind of unary request.
#[derive(Debug, Clone)]
pub enum Op {
    /// Put a random key.
    Put,
    /// Put a random key, with the time in the value, for [`Watchers`].
    PutStamped,
    /// Put each key of the range once, in order, then stop.
    PutEach(Range<u64>),
    /// Read a random key.
    Get {
        /// From the member's own state, without asking the leader.
        serializable: bool,
    },
    /// Read all keys of a random prefix of 1000.
    GetPrefix {
        /// As above.
        serializable: bool,
    },
    /// Read 1000 keys from a random one on, in a range without an end.
    Page,
    /// Kubernetes' update of a random key: put if it is unchanged since it was last read, else read
    /// it.
    Txn,
    /// Put a random key in a transaction without a comparison, as etcd's `benchmark txn-put`.
    TxnPut,
    /// Change one key that all clients change: put if it is unchanged since this client last saw it,
    /// else read it and try again. The time counts until the put succeeds.
    Swap,
    /// Reads and puts of random keys.
    Mixed {
        /// Share of requests that read, in percent.
        read_percent: u8,
    },
    /// Grant a lease.
    LeaseGrant {
        /// Its time to live, seconds.
        ttl_s: i64,
    },
    /// Log in.
    Login(User),
}

/// Unary requests. In a closed loop, each client waits for its answer before it sends the next
/// request. In an open loop, requests are sent when they are due.
pub struct Unary {
    op: Op,
    /// Clients of the closed loop; 0 in an open loop.
    clients: u32,
    calls: Vec<Call>,
    free: Vec<u32>,
}

#[derive(Clone, Copy)]
struct Call {
    due: Nanos,
    key: u64,
    /// Minimum size of a complete answer.
    bytes_min: u64,
    /// Still waiting for its answer.
    active: bool,
    /// For [`Op::Swap`]: the key's last known mod_revision, and whether the put has succeeded.
    seen: i64,
    swapped: bool,
}

impl Unary {
    /// `clients` is 0 for an open loop.
    pub fn new(op: Op, clients: u32) -> Unary {
        Unary {
            op,
            clients,
            calls: Vec::new(),
            free: Vec::new(),
        }
    }

    fn send(&mut self, conn: &mut Conn, shared: &mut Shared, due: Nanos) {
        let key = match &mut self.op {
            Op::PutEach(range) => match range.next() {
                Some(key) => key,
                None => return,
            },
            Op::GetPrefix { .. } | Op::Page => shared.random.below(shared.keys.prefixes()),
            Op::LeaseGrant { .. } | Op::Login(_) | Op::Swap => 0,
            _ => shared.random.below(shared.keys.count),
        };
        let call = Call {
            due,
            key,
            bytes_min: 0,
            active: true,
            seen: 0,
            swapped: false,
        };
        let token = match self.free.pop() {
            Some(token) => {
                let seen = self.calls[token as usize].seen;
                self.calls[token as usize] = Call { seen, ..call };
                token
            }
            None => {
                self.calls.push(call);
                self.calls.len() as u32 - 1
            }
        };
        shared.in_flight += 1;
        let bytes_min = self.request(conn, shared, token, key);
        self.calls[token as usize].bytes_min = bytes_min;
    }

    /// Starts the call. Returns the minimum size of its answer.
    fn request(&self, conn: &mut Conn, shared: &mut Shared, token: u32, index: u64) -> u64 {
        let random_percent = shared.random.below(100);
        match self.op {
            Op::Login(ref user) => {
                conn.call(Method::Authenticate, token, Body::Count, |o| {
                    messages::authenticate(o, user)
                });
                0
            }
            Op::GetPrefix { serializable } => {
                shared.keys.prefix(index, &mut shared.key);
                let (key, end) = (&shared.key, prefix_end(&shared.key));
                conn.call(Method::Range, token, Body::Count, |o| {
                    messages::range(o, key, &end, serializable)
                });
                shared.expected(KEYS_PER_PREFIX)
            }
            Op::Page => {
                // The pages begin at full thousands, so that each is full.
                shared.keys.prefix(index, &mut shared.key);
                let key = &shared.key;
                conn.call(Method::Range, token, Body::Count, |o| {
                    messages::range_page(o, key, KEYS_PER_PREFIX)
                });
                shared.expected(KEYS_PER_PREFIX)
            }
            Op::LeaseGrant { ttl_s } => {
                conn.call(Method::LeaseGrant, token, Body::Count, |o| {
                    messages::lease_grant(o, ttl_s)
                });
                0
            }
            Op::Get { serializable } => get(conn, shared, token, index, serializable),
            Op::Mixed { read_percent } if random_percent < u64::from(read_percent) => {
                get(conn, shared, token, index, false)
            }
            _ => self.write(conn, shared, token, index),
        }
    }

    fn write(&self, conn: &mut Conn, shared: &mut Shared, token: u32, index: u64) -> u64 {
        shared.keys.key(index, &mut shared.key);
        let value = match shared.content {
            Content::Random => shared.values.pick(&mut shared.random),
            Content::Objects => shared
                .values
                .object(shared.values.bytes(), &mut shared.random),
        };
        let (key, now) = (&shared.key, shared.now);
        shared.put_bytes += (key.len() + value.len()) as u64;
        match self.op {
            Op::TxnPut => conn.call(Method::Txn, token, Body::Count, |o| {
                messages::txn_put(o, key, value)
            }),
            Op::Txn | Op::Swap => {
                let seen = match self.op {
                    Op::Swap => self.calls[token as usize].seen,
                    _ => shared
                        .mod_revisions
                        .get(index as usize)
                        .copied()
                        .unwrap_or(0),
                };
                conn.call(Method::Txn, token, Body::Deliver, |o| {
                    messages::txn_update(o, key, value, seen)
                });
            }
            Op::PutStamped => conn.call(Method::Put, token, Body::Count, |o| {
                messages::put_stamped(o, key, value, now)
            }),
            _ => conn.call(Method::Put, token, Body::Count, |o| {
                messages::put(o, key, value)
            }),
        }
        0
    }
}

fn get(conn: &mut Conn, shared: &mut Shared, token: u32, index: u64, serializable: bool) -> u64 {
    shared.keys.key(index, &mut shared.key);
    let key = &shared.key;
    conn.call(Method::Range, token, Body::Count, |o| {
        messages::range(o, key, &[], serializable)
    });
    shared.expected(1)
}

impl Load for Unary {
    fn start(&mut self, conn: &mut Conn, shared: &mut Shared) {
        for _ in 0..self.clients {
            self.send(conn, shared, shared.now);
        }
    }

    fn fire(&mut self, conn: &mut Conn, shared: &mut Shared, due: Nanos) {
        self.send(conn, shared, due);
    }

    fn message(&mut self, _: &mut Conn, shared: &mut Shared, token: u32, message: &[u8]) {
        // Only transactions read the messages of their answers.
        let call = &mut self.calls[token as usize];
        call.swapped = messages::txn_succeeded(message);
        call.seen = messages::txn_mod_revision(message);
        let index = call.key as usize;
        shared.conflicts += u64::from(!call.swapped);
        if shared.mod_revisions.len() <= index {
            shared.mod_revisions.resize(index + 1, 0);
        }
        // Two transactions on one key may be answered in any order. The higher revision is the
        // current one.
        let seen = &mut shared.mod_revisions[index];
        *seen = (*seen).max(messages::txn_mod_revision(message));
    }

    fn end(&mut self, conn: &mut Conn, shared: &mut Shared, token: u32, outcome: Outcome) {
        let call = self.calls[token as usize];
        let tries_again = matches!((&self.op, &outcome), (Op::Swap, Outcome::Ok { .. }))
            && !call.swapped
            && !shared.stopping;
        if tries_again {
            self.request(conn, shared, token, call.key);
            return;
        }
        self.calls[token as usize].active = false;
        self.free.push(token);
        shared.in_flight -= 1;
        let lost = outcome == Outcome::Lost;
        match outcome {
            Outcome::Ok { bytes } if bytes < call.bytes_min => {
                let why = "the answer is too short to hold the keys that are there";
                shared
                    .stats
                    .failed(call.due, shared.now, "wrong answer", why);
            }
            Outcome::Ok { bytes } => {
                shared
                    .stats
                    .completed(call.due, shared.now, self.clients == 0, bytes)
            }
            other => shared.failed(call.due, &other),
        }
        if self.clients > 0 && !shared.stopping && !lost {
            self.send(conn, shared, shared.now);
        }
    }

    fn abandon(&mut self, shared: &mut Shared) {
        for call in self.calls.iter().filter(|c| c.active) {
            shared.unanswered(call.due);
        }
    }
}

/// Keys that the watchers watch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Watched {
    /// All watch the first prefix of 1000 keys.
    Prefix,
    /// Each watches the key of its own number.
    OwnKey,
}

/// Watchers, each on its own stream. They measure the time from the send of a put to its event.
pub struct Watchers {
    watched: Watched,
    numbers: Range<u64>,
    created: u64,
}

impl Watchers {
    /// `numbers` are this connection's part of the numbers of all watchers.
    pub fn new(watched: Watched, numbers: Range<u64>) -> Watchers {
        Watchers {
            watched,
            numbers,
            created: 0,
        }
    }
}

impl Load for Watchers {
    fn prepare(&mut self, conn: &mut Conn, shared: &mut Shared) -> Result<(), String> {
        for number in self.numbers.clone() {
            let Some(stream) = conn.open(Method::Watch, 0) else {
                return Err("the server allows fewer streams on one connection than watchers were asked for; use more --connections".into());
            };
            let end = match self.watched {
                Watched::Prefix => {
                    shared.keys.prefix(0, &mut shared.key);
                    prefix_end(&shared.key)
                }
                Watched::OwnKey => {
                    shared.keys.key(number, &mut shared.key);
                    Vec::new()
                }
            };
            conn.send(stream, |o| messages::watch_create(o, &shared.key, &end));
        }
        Ok(())
    }

    fn prepared(&self) -> bool {
        self.created == self.numbers.end - self.numbers.start
    }

    fn message(&mut self, _: &mut Conn, shared: &mut Shared, _: u32, message: &[u8]) {
        let (stats, now) = (&mut shared.stats, shared.now);
        let note = messages::watch_response(message, |stamp| {
            if let Some(sent) = stamp {
                stats.event(sent, now);
            }
        });
        self.created += u64::from(note.created);
        if note.canceled {
            stats.failed(
                now,
                now,
                "watch cancelled",
                "the server cancelled a watcher",
            );
        }
    }

    fn end(&mut self, _: &mut Conn, shared: &mut Shared, _: u32, outcome: Outcome) {
        shared.failed(shared.now, &outcome);
    }
}

/// Keepalives. Each client has a stream, and sends the next keepalive when the last one was
/// answered. It uses its leases in turn.
pub struct KeepAlives {
    leases: Vec<i64>,
    clients: Vec<Client>,
}

struct Client {
    stream: u32,
    sent: Nanos,
    next: usize,
    waiting: bool,
}

impl KeepAlives {
    /// `leases` must not be empty.
    pub fn new(leases: Vec<i64>, clients: u32) -> KeepAlives {
        assert!(!leases.is_empty(), "keepalives need a lease");
        let clients = (0..clients)
            .map(|i| Client {
                stream: 0,
                sent: 0,
                next: i as usize,
                waiting: false,
            })
            .collect();
        KeepAlives { leases, clients }
    }

    fn ask(&mut self, conn: &mut Conn, shared: &mut Shared, token: u32) {
        let client = &mut self.clients[token as usize];
        let lease = self.leases[client.next % self.leases.len()];
        client.next += 1;
        client.sent = shared.now;
        client.waiting = true;
        shared.in_flight += 1;
        conn.send(client.stream, |o| messages::lease_keep_alive(o, lease));
    }
}

impl Load for KeepAlives {
    fn prepare(&mut self, conn: &mut Conn, _: &mut Shared) -> Result<(), String> {
        for (token, client) in self.clients.iter_mut().enumerate() {
            client.stream = conn
                .open(Method::LeaseKeepAlive, token as u32)
                .ok_or("the server allows fewer streams on one connection than clients were asked for; use more --connections")?;
        }
        Ok(())
    }

    fn start(&mut self, conn: &mut Conn, shared: &mut Shared) {
        for token in 0..self.clients.len() as u32 {
            self.ask(conn, shared, token);
        }
    }

    fn message(&mut self, conn: &mut Conn, shared: &mut Shared, token: u32, message: &[u8]) {
        let client = &mut self.clients[token as usize];
        client.waiting = false;
        shared.in_flight -= 1;
        if messages::lease_ttl(message) > 0 {
            shared
                .stats
                .completed(client.sent, shared.now, false, message.len() as u64);
        } else {
            shared.stats.failed(
                client.sent,
                shared.now,
                "lease gone",
                "a keepalive was answered with TTL 0",
            );
        }
        if !shared.stopping {
            self.ask(conn, shared, token);
        }
    }

    fn end(&mut self, _: &mut Conn, shared: &mut Shared, token: u32, outcome: Outcome) {
        let client = &mut self.clients[token as usize];
        shared.in_flight -= usize::from(std::mem::take(&mut client.waiting));
        shared.failed(shared.now, &outcome);
    }
}

/// One client that reads all keys, again and again. Only the bytes of its answers are counted: it is
/// the load beside which others are measured.
pub struct Lister;

impl Lister {
    fn ask(&self, conn: &mut Conn) {
        conn.call(Method::Range, 0, Body::Count, |o| {
            messages::range(o, messages::ALL_KEYS, messages::ALL_KEYS, false)
        });
    }
}

impl Load for Lister {
    fn start(&mut self, conn: &mut Conn, _: &mut Shared) {
        self.ask(conn);
    }

    fn end(&mut self, conn: &mut Conn, shared: &mut Shared, _: u32, outcome: Outcome) {
        match outcome {
            Outcome::Ok { .. } if shared.stopping => {}
            Outcome::Ok { bytes } => {
                shared.stats.received(shared.now, bytes);
                self.ask(conn);
            }
            other => shared.failed(shared.now, &other),
        }
    }
}

/// A connection without any request.
pub struct Idle;

impl Load for Idle {
    fn end(&mut self, _: &mut Conn, shared: &mut Shared, _: u32, outcome: Outcome) {
        shared.failed(shared.now, &outcome);
    }
}

/// The name under which a failure is counted, and its message.
pub fn describe(outcome: &Outcome) -> (String, &str) {
    match outcome {
        Outcome::Ok { .. } => (
            "ended".into(),
            "the server ended a stream that was to stay open",
        ),
        Outcome::Status(code, message) => (code_name(*code).into(), message),
        Outcome::Reset(code) => (format!("RST_STREAM {code}"), "the server reset the stream"),
        Outcome::NotGrpc(status) => (format!("HTTP {status}"), "the answer was not gRPC"),
        Outcome::Http(status, body) => (format!("HTTP {status}"), body),
        Outcome::Lost => (
            "connection lost".into(),
            "the connection went away before the answer",
        ),
    }
}

fn code_name(code: u32) -> &'static str {
    const NAMES: [&str; 17] = [
        "OK",
        "CANCELLED",
        "UNKNOWN",
        "INVALID_ARGUMENT",
        "DEADLINE_EXCEEDED",
        "NOT_FOUND",
        "ALREADY_EXISTS",
        "PERMISSION_DENIED",
        "RESOURCE_EXHAUSTED",
        "FAILED_PRECONDITION",
        "ABORTED",
        "OUT_OF_RANGE",
        "UNIMPLEMENTED",
        "INTERNAL",
        "UNAVAILABLE",
        "DATA_LOSS",
        "UNAUTHENTICATED",
    ];
    NAMES
        .get(code as usize)
        .copied()
        .unwrap_or("status above 16")
}

#[cfg(test)]
mod tests;
