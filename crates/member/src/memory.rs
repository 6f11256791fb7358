//! The memory that this program may use.
//!
//! The limit is `--memory-limit`, else that of the control group, else the machine's memory. Caches
//! and queues get fixed shares of it ([`Memory::share`]), and never more than they use on a large
//! machine. The key index and open connections have no fixed size. So the member also measures its
//! own use. Near the limit it rejects requests that need more memory, before the system kills it.

use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};

use tokio::sync::watch;

/// Memory that the deletion of a key needs for a moment. One request may delete all keys, and it is never
/// refused, so this much is kept free for each. It may take three quarters of the last eighth.
const DELETION_BYTES: u64 = 58;

/// How near the program is to its limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pressure {
    #[default]
    None,
    /// Above nine sixteenths. The shares for messages begin to shrink.
    Raised,
    /// Above three quarters. Calls that wait for memory give up, and stalled clients are disconnected.
    Tight,
    /// Above seven eighths, with the reserve for deletions. Requests that need more memory are rejected.
    Short,
}

/// The limit, and whether the program is near it.
#[derive(Debug)]
pub struct Memory {
    is_configured: bool,
    limit: AtomicU64,
    used: AtomicU64,
    /// For [`DELETION_BYTES`].
    keys: AtomicU64,
    pressure: AtomicU8,
    /// The same, for tasks that wait for a change.
    limits: watch::Sender<u64>,
    pressures: watch::Sender<Pressure>,
}

impl Memory {
    /// Takes the configured limit, or finds that of the system.
    pub fn new(configured: Option<u64>) -> Memory {
        let limit = configured.unwrap_or_else(machine::memory::limit);
        Memory {
            is_configured: configured.is_some(),
            limit: limit.into(),
            used: AtomicU64::new(0),
            keys: AtomicU64::new(0),
            pressure: AtomicU8::new(Pressure::None as u8),
            limits: watch::Sender::new(limit),
            pressures: watch::Sender::default(),
        }
    }

    /// Bytes that the program may use.
    #[inline]
    pub fn limit(&self) -> u64 {
        self.limit.load(Ordering::Relaxed)
    }

    /// Bytes beyond which the system kills the program, unless the configured limit says that it has more.
    pub fn fatal_limit(&self) -> u64 {
        machine::memory::limit().max(self.limit())
    }

    /// Notes the number of keys that exist.
    pub fn set_keys(&self, keys: u64) {
        self.keys.store(keys, Ordering::Relaxed);
    }

    fn reserve(&self) -> u64 {
        (self.keys.load(Ordering::Relaxed) * DELETION_BYTES).saturating_sub(self.limit() / 32 * 3)
    }

    /// Notifies the receiver of each new limit.
    pub fn limits(&self) -> watch::Receiver<u64> {
        self.limits.subscribe()
    }

    /// One of `parts` equal parts of the limit, but at most `usual`.
    pub fn share(&self, parts: u64, usual: u64) -> u64 {
        usual.min(self.limit() / parts)
    }

    /// Notifies the receiver of each change of the pressure.
    pub fn pressures(&self) -> watch::Receiver<Pressure> {
        self.pressures.subscribe()
    }

    /// One of `parts` equal parts of the limit, for messages to clients. It shrinks as memory fills:
    /// beside much data, these shares together would not fit.
    pub fn share_for_messages(&self, parts: u64) -> u64 {
        let halvings = self.pressure.load(Ordering::Relaxed);
        (self.limit() / parts) >> halvings
    }

    /// Bytes in use at the last measurement.
    pub fn used(&self) -> u64 {
        self.used.load(Ordering::Relaxed)
    }

    /// Bytes that may be used besides, before memory is short.
    pub fn headroom(&self) -> u64 {
        (self.limit() / 8 * 7).saturating_sub(self.used() + self.reserve())
    }

    #[inline]
    pub fn is_short(&self) -> bool {
        self.pressure.load(Ordering::Relaxed) >= Pressure::Short as u8
    }

    pub fn is_tight(&self) -> bool {
        self.pressure.load(Ordering::Relaxed) >= Pressure::Tight as u8
    }

    /// Waits until the pressure is at least this.
    pub async fn until(&self, pressure: Pressure) {
        // Fails only if the sender is dropped, and `self` holds it.
        let _ = self
            .pressures
            .subscribe()
            .wait_for(|now| *now >= pressure)
            .await;
    }

    /// Measures the bytes in use. Call this several times a second, and after much has arrived.
    pub fn look(&self) -> Option<u64> {
        machine::memory::used().inspect(|used| self.note(*used))
    }

    /// Follows the limit of the control group, which may change while the member runs.
    pub fn review_limit(&self) {
        if !self.is_configured && machine::memory::is_readable() {
            self.set_limit(machine::memory::limit());
        }
    }

    fn set_limit(&self, limit: u64) {
        let before = self.limit.swap(limit, Ordering::Relaxed);
        if before != limit {
            self.limits.send_replace(limit);
            tracing::info!(
                "memory-limit-mib" = limit >> 20,
                "before-mib" = before >> 20,
                "the memory limit has changed"
            );
        }
    }

    fn note(&self, used: u64) {
        self.used.store(used, Ordering::Relaxed);
        let limit = self.limit();
        self.pressures.send_if_modified(|pressure| {
            let was_short = *pressure == Pressure::Short;
            // The difference keeps it from changing with each request.
            let now = match limit / 16 {
                part if used + self.reserve() > part * if was_short { 13 } else { 14 } => {
                    Pressure::Short
                }
                part if used > part * 12 => Pressure::Tight,
                part if used > part * 9 => Pressure::Raised,
                _ => Pressure::None,
            };
            self.pressure.store(now as u8, Ordering::Relaxed);
            if was_short != (now == Pressure::Short) {
                log_change(!was_short, used >> 20, self.reserve() >> 20, limit >> 20);
            }
            std::mem::replace(pressure, now) != now
        });
    }
}

impl Default for Memory {
    /// No limit.
    fn default() -> Self {
        Memory::new(Some(u64::MAX))
    }
}

fn log_change(is_short: bool, used_mib: u64, reserve_mib: u64, limit_mib: u64) {
    if is_short {
        tracing::warn!(
            "memory-used-mib" = used_mib,
            "kept-for-deletions-mib" = reserve_mib,
            "memory-limit-mib" = limit_mib,
            "memory is short: rejecting puts, transactions and new leases. Give this program more memory, or delete keys and compact"
        );
    } else {
        tracing::info!(
            "memory-used-mib" = used_mib,
            "memory-limit-mib" = limit_mib,
            "memory is free again"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_rejected_near_the_limit_until_there_is_room_again() {
        let memory = Memory::new(Some(1_600));
        let short_at = |used| {
            memory.note(used);
            memory.is_short()
        };
        assert!(!short_at(1_200) && !memory.is_tight());
        assert!(!short_at(1_400) && memory.is_tight());
        assert!(short_at(1_401));
        assert_eq!(memory.share_for_messages(4), 50);
        assert!(short_at(1_301));
        assert!(!short_at(1_300));
        assert_eq!([memory.share(4, 1_000), memory.share(4, 10)], [400, 10]);
        assert!(short_at(1_500));
        memory.set_limit(3_200);
        assert!(!short_at(1_500) && !memory.is_tight());
    }

    #[test]
    fn the_use_of_this_process_is_measured() {
        let memory = Memory::new(Some(1));
        memory.look();
        assert!(memory.is_short());
    }
}
