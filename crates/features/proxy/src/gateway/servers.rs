//! Choice of a server for each connection.
//!
//! Servers of the lowest priority number come first, those with a weight at random in proportion to
//! it, the others in turn. A server that fails rests for a while. If all rest, they are tried
//! anyway: etcd closes connections then, for up to a minute after the servers are back.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use transport::dns::Srv;

use super::health::Health;
use crate::bypass::Bypass;

/// A server without a weight is chosen once in so many times while others have one. Source: RFC
/// 2782: "a very small chance"; upstream `pick`.
const UNWEIGHTED_ONE_IN: u64 = 100;

/// A server and whether it rests.
#[derive(Debug)]
pub(crate) struct Server {
    /// `host:port`.
    pub address: String,
    priority: u16,
    weight: u16,
    /// Locked only to read or set it.
    rests_until: Mutex<Option<Instant>>,
}

impl Server {
    pub(crate) fn new(record: Srv) -> Self {
        let Srv { target, port, .. } = &record;
        let address = if target.contains(':') {
            format!("[{target}]:{port}")
        } else {
            format!("{target}:{port}")
        };
        Server {
            address,
            priority: record.priority,
            weight: record.weight,
            rests_until: Mutex::new(None),
        }
    }

    fn rest(&self, until: Option<Instant>) -> Option<Instant> {
        let mut rests = self.rests_until.lock();
        let rests = rests.as_mut().map_err(|poisoned| poisoned.get_mut());
        std::mem::replace(rests.unwrap_or_else(|rests| rests), until)
    }

    fn rests(&self, now: Instant) -> bool {
        let until = *self
            .rests_until
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        until.is_some_and(|until| until > now)
    }
}

/// All servers.
pub(crate) struct Servers {
    bypass: Bypass<Health>,
    servers: Vec<Server>,
    retry_delay: Duration,
    turn: AtomicUsize,
}

impl Servers {
    /// A server that failed rests for `retry_delay`.
    pub(crate) fn new(servers: Vec<Server>, retry_delay: Duration) -> Self {
        let addresses = servers.iter().map(|server| server.address.clone());
        Servers {
            bypass: Bypass::new(Health(addresses.collect())),
            servers,
            retry_delay,
            turn: AtomicUsize::new(0),
        }
    }

    /// The servers in the order in which one connection should try them.
    pub(crate) fn turn(&self) -> impl Iterator<Item = &Server> {
        let turn = self.turn.fetch_add(1, Ordering::Relaxed);
        let mut order = self.order(turn, Instant::now(), &mut || fastrand::u64(..));
        order.sort_by_cached_key(|server| self.bypass.contains(&server.address));
        order.into_iter()
    }

    /// Checks in the background whether new connections should bypass a server.
    pub(crate) fn suspect(&self, server: &Server) {
        self.bypass.suspect(&server.address);
    }

    fn order(&self, turn: usize, now: Instant, draw: &mut dyn FnMut() -> u64) -> Vec<&Server> {
        let mut left: Vec<&Server> = self.servers.iter().collect();
        // The first of each group without weights moves on with every connection.
        let count = left.len().max(1);
        left.rotate_left(turn % count);
        let mut order = Vec::with_capacity(left.len());
        while let Some(best) = left
            .iter()
            .map(|server| (server.rests(now), server.priority))
            .min()
        {
            let is_best = |server: &Server| (server.rests(now), server.priority) == best;
            let total: u64 = left
                .iter()
                .filter(|s| is_best(s))
                .map(|s| u64::from(s.weight))
                .sum();
            let has_unweighted = left.iter().any(|s| is_best(s) && s.weight == 0);
            let takes_unweighted =
                total == 0 || has_unweighted && draw().is_multiple_of(UNWEIGHTED_ONE_IN);
            let mut point = if takes_unweighted { 0 } else { draw() % total };
            let chosen = left.iter().position(|server| {
                let weight = u64::from(server.weight);
                if !is_best(server) || (weight == 0) != takes_unweighted {
                    return false;
                }
                let is_chosen = takes_unweighted || point < weight;
                point = point.saturating_sub(weight);
                is_chosen
            });
            order.push(left.remove(chosen.expect("the best group has a server to choose")));
        }
        order
    }

    /// A connection was made.
    pub(crate) fn succeeded(&self, server: &Server) {
        if server.rest(None).is_some() {
            tracing::info!(address = server.address, "activated");
        }
    }

    /// No connection could be made.
    pub(crate) fn failed(&self, server: &Server, why: &str) {
        let now = Instant::now();
        let was_resting = server.rests(now);
        server.rest(Some(now + self.retry_delay));
        if !was_resting {
            tracing::warn!(
                address = server.address,
                interval = ?self.retry_delay,
                error = why,
                "deactivated endpoint"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Servers by priority and weight; their ports count from 0.
    fn servers(records: &[(u16, u16)]) -> Servers {
        let server = |(port, (priority, weight)): (u16, &(u16, u16))| {
            Server::new(Srv {
                priority: *priority,
                weight: *weight,
                target: "a".to_owned(),
                port,
            })
        };
        let servers = (0..).zip(records).map(server).collect();
        Servers::new(servers, Duration::from_secs(60))
    }

    fn first(servers: &Servers, turn: usize, draw: u64) -> &str {
        &servers.order(turn, Instant::now(), &mut || draw)[0].address
    }

    #[test]
    fn servers_without_weight_take_turns_within_the_best_priority() {
        let servers = servers(&[(1, 0), (0, 0), (0, 0)]);
        let firsts: Vec<_> = (0..3).map(|turn| first(&servers, turn, 0)).collect();
        assert_eq!(firsts, ["a:1", "a:1", "a:2"]);
    }

    #[test]
    fn a_weight_is_a_share() {
        let servers = servers(&[(0, 1), (0, 3)]);
        let mut counts = [0; 2];
        for draw in 0..100 {
            counts[usize::from(first(&servers, 0, draw) == "a:1")] += 1;
        }
        assert_eq!(counts, [25, 75]);
    }

    #[test]
    fn a_server_that_failed_comes_last_until_its_rest_is_over() {
        let servers = servers(&[(0, 0), (1, 0)]);
        let order = |now: Instant| -> Vec<&str> {
            let order = servers.order(0, now, &mut || 0);
            order
                .into_iter()
                .map(|server| server.address.as_str())
                .collect()
        };
        let now = Instant::now();
        assert_eq!(order(now), ["a:0", "a:1"]);
        servers.failed(&servers.servers[0], "gone");
        assert_eq!(order(now), ["a:1", "a:0"]);
        assert_eq!(order(now + Duration::from_secs(120)), ["a:0", "a:1"]);
        servers.succeeded(&servers.servers[0]);
        assert_eq!(order(now), ["a:0", "a:1"]);
    }
}
