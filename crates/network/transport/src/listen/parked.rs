//! Holds connections, unread, while a listener accepts only marked ones.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use rustix::net::{RecvFlags, recv};
use rustix::process::{Resource, getrlimit};
use tokio::net::{TcpListener, TcpStream};

/// Beyond this, the oldest connection is closed. Its client has most likely given up.
const PARKED_MAX: usize = 512;
/// Covers a TLS ClientHello, or the head of a request.
const PEEK_BYTES: usize = 4096;
/// Time for the marker to arrive, and the interval between looks for it.
const MARKER_TIMEOUT: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(20);

#[derive(Debug)]
struct Connection {
    stream: TcpStream,
    from: SocketAddr,
    since: Instant,
}

impl Connection {
    fn has(&self, marker: &str) -> bool {
        let mut start = [0; PEEK_BYTES];
        let count = recv(&self.stream, &mut start, RecvFlags::PEEK).map_or(0, |(count, _)| count);
        start[..count]
            .windows(marker.len())
            .any(|bytes| bytes == marker.as_bytes())
    }
}

#[derive(Debug, Default)]
pub(super) struct Parked(Mutex<VecDeque<Connection>>);

impl Parked {
    /// Returns the oldest connection, or the oldest with `marker`. Canceling it loses none.
    pub(super) async fn accept(
        &self,
        listener: &TcpListener,
        marker: Option<&str>,
    ) -> io::Result<(TcpStream, SocketAddr)> {
        loop {
            if let Some(found) = self.take(marker) {
                return Ok((found.stream, found.from));
            }
            if marker.is_none() {
                return listener.accept().await;
            }
            if let Ok(failure) = tokio::time::timeout(POLL, self.park_from(listener)).await {
                failure?;
            }
        }
    }

    /// Takes at most half of the limit, so that each connection is examined before it can be closed.
    async fn park_from(&self, listener: &TcpListener) -> io::Result<()> {
        // The member still needs file descriptors for its data and its peers.
        let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        let limit = (files / 16).clamp(2, PARKED_MAX as u64) as usize;
        for _ in 0..limit / 2 {
            let (stream, from) = listener.accept().await?;
            let mut all = self.lock();
            if all.len() >= limit {
                all.pop_front();
            }
            all.push_back(Connection {
                stream,
                from,
                since: Instant::now(),
            });
        }
        Ok(())
    }

    fn take(&self, marker: Option<&str>) -> Option<Connection> {
        let mut all = self.lock();
        let is_wanted = |one: &Connection| {
            marker.is_none_or(|marker| one.since.elapsed() < MARKER_TIMEOUT && one.has(marker))
        };
        let at = all.iter().position(is_wanted)?;
        all.remove(at)
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<Connection>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
