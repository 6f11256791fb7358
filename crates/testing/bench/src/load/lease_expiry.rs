//! Leases that end by themselves: the time from their end to the event that a watcher receives.
//!
//! Each client grants a lease, puts a key with it, and waits until a watcher on the same connection
//! sees the key go. Then it begins again. A lease is due when its TTL has passed since the answer
//! to its grant. If its key goes before the TTL has passed since the request, the lease ended
//! early, which counts as an error.

use super::keys::prefix_end;
use super::{Load, Shared, messages};
use crate::stats::Nanos;
use crate::transport::Outcome;
use crate::transport::http2::{Body, Conn, Method};
use std::collections::HashMap;

/// Token of the watcher's stream. Clients have their index.
const WATCHER: u32 = u32::MAX;

/// The leases of one connection.
pub struct LeaseExpiry {
    ttl_s: i64,
    /// Beginning of all keys of this connection, and of no others.
    prefix: Vec<u8>,
    clients: Vec<Client>,
    /// The client of each lease.
    owners: HashMap<i64, u32>,
    is_watching: bool,
}

#[derive(Clone, Copy, Default)]
struct Client {
    /// Time of the request for the lease, and of the answer.
    asked: Nanos,
    granted: Nanos,
    /// 0 while there is none.
    lease: i64,
    has_key: bool,
    waits_for_answer: bool,
}

impl LeaseExpiry {
    /// `number` is that of the connection.
    pub fn new(number: u32, ttl_s: i64, clients: u32) -> LeaseExpiry {
        LeaseExpiry {
            ttl_s,
            prefix: format!("lease-expiry/{number}/").into_bytes(),
            clients: vec![Client::default(); clients as usize],
            owners: HashMap::new(),
            is_watching: false,
        }
    }

    fn grant(&mut self, conn: &mut Conn, shared: &mut Shared, token: u32) {
        self.clients[token as usize] = Client {
            asked: shared.now,
            waits_for_answer: true,
            ..Client::default()
        };
        shared.in_flight += 1;
        conn.call(Method::LeaseGrant, token, Body::Deliver, |o| {
            messages::lease_grant(o, self.ttl_s)
        });
    }

    fn put(&mut self, conn: &mut Conn, shared: &mut Shared, token: u32) {
        let client = &mut self.clients[token as usize];
        client.waits_for_answer = true;
        client.has_key = true;
        let lease = client.lease;
        self.owners.insert(lease, token);
        shared.in_flight += 1;
        let key = [&self.prefix[..], &lease.to_be_bytes()].concat();
        conn.call(Method::Put, token, Body::Count, |o| {
            messages::put_with_lease(o, &key, b"x", lease)
        });
    }

    /// The key with this lease is gone.
    fn ended(&mut self, conn: &mut Conn, shared: &mut Shared, lease: i64) {
        let Some(token) = self.owners.remove(&lease) else {
            return;
        };
        let client = self.clients[token as usize];
        let ttl = self.ttl_s as u64 * 1_000_000_000;
        if shared.now < client.asked + ttl {
            let why = "a lease ended before its time";
            shared.stats.failed(client.asked, shared.now, "early", why);
        } else {
            shared.stats.event(client.granted + ttl, shared.now);
        }
        if !shared.stopping {
            self.grant(conn, shared, token);
        }
    }
}

impl Load for LeaseExpiry {
    fn prepare(&mut self, conn: &mut Conn, _: &mut Shared) -> Result<(), String> {
        let stream = conn.open(Method::Watch, WATCHER);
        let stream = stream.ok_or("the server allows no stream on a connection")?;
        let end = prefix_end(&self.prefix);
        conn.send(stream, |o| messages::watch_create(o, &self.prefix, &end));
        Ok(())
    }

    fn prepared(&self) -> bool {
        self.is_watching
    }

    fn start(&mut self, conn: &mut Conn, shared: &mut Shared) {
        for token in 0..self.clients.len() as u32 {
            self.grant(conn, shared, token);
        }
    }

    fn message(&mut self, conn: &mut Conn, shared: &mut Shared, token: u32, message: &[u8]) {
        if token != WATCHER {
            let client = &mut self.clients[token as usize];
            (client.lease, client.granted) = (messages::lease_id(message), shared.now);
            return;
        }
        let mut ended = Vec::new();
        let note = messages::watch_deletions(message, |key| {
            let id = key.strip_prefix(&self.prefix[..]);
            let id = id.and_then(|id| <[u8; 8]>::try_from(id).ok());
            ended.extend(id.map(i64::from_be_bytes));
        });
        self.is_watching |= note.created;
        if note.canceled {
            let why = "the server cancelled a watcher";
            shared
                .stats
                .failed(shared.now, shared.now, "watch cancelled", why);
        }
        for lease in ended {
            self.ended(conn, shared, lease);
        }
    }

    fn end(&mut self, conn: &mut Conn, shared: &mut Shared, token: u32, outcome: Outcome) {
        if token == WATCHER {
            return shared.failed(shared.now, &outcome);
        }
        let client = &mut self.clients[token as usize];
        client.waits_for_answer = false;
        shared.in_flight -= 1;
        let (asked, needs_key) = (client.asked, !client.has_key);
        match outcome {
            Outcome::Ok { .. } if needs_key => self.put(conn, shared, token),
            Outcome::Ok { .. } => {}
            other => shared.failed(asked, &other),
        }
    }

    fn abandon(&mut self, shared: &mut Shared) {
        for client in self.clients.iter().filter(|c| c.waits_for_answer) {
            shared.unanswered(client.asked);
        }
    }
}
