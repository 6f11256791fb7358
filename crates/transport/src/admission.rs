//! Bounds the number of open client connections. Further ones wait until one closes, as in etcd.
//!
//! Source: upstream `client/pkg/transport/limit_listen.go`.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::Protocols;

/// Further connections for the listeners of metrics, so that a full member still answers probes.
/// They use files of the member's reserve.
const SPARE: usize = 16;
/// Shortest time between two warnings.
const WARNING_GAP: Duration = Duration::from_secs(10);

/// Each open connection holds a permit.
pub struct Admission {
    permits: Arc<Semaphore>,
    spare: Arc<Semaphore>,
    connections_max: usize,
    last_warning: Mutex<Option<Instant>>,
}

impl Admission {
    pub fn new(connections_max: usize) -> Self {
        let connections_max = connections_max.min(Semaphore::MAX_PERMITS);
        Admission {
            permits: Arc::new(Semaphore::new(connections_max)),
            spare: Arc::new(Semaphore::new(SPARE)),
            connections_max,
            last_warning: Mutex::default(),
        }
    }

    /// Waits until one more connection may be open.
    pub async fn admit(&self, protocols: Protocols) -> OwnedSemaphorePermit {
        if let Ok(permit) = self.permits.clone().try_acquire_owned() {
            return permit;
        }
        self.warn();
        let permit = tokio::select! {
            permit = self.permits.clone().acquire_owned() => permit,
            permit = self.spare.clone().acquire_owned(), if protocols == Protocols::Metrics => permit,
        };
        permit.expect("the semaphores are never closed")
    }

    /// Number of open connections.
    pub fn open(&self) -> usize {
        let free = self.permits.available_permits() + self.spare.available_permits();
        self.connections_max + SPARE - free
    }

    fn warn(&self) {
        let last = self.last_warning.lock();
        let mut last = last.unwrap_or_else(PoisonError::into_inner);
        if last.is_none_or(|last| last.elapsed() > WARNING_GAP) {
            *last = Some(Instant::now());
            tracing::warn!(
                open = self.connections_max,
                "new connections wait until others close; raise the hard limit of open files"
            );
        }
    }
}
