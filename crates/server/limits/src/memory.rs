//! The memory that this program may use.
//!
//! The limit is `--memory-limit`, else the cgroup's limit, else the machine's memory. Caches and
//! queues get fixed shares of it ([`Share`]), and never more than they use on a large
//! machine. The state and open connections have no fixed size, so the member also measures its own
//! usage, and knows what its state would need at a restart ([`Footprint`]). When either is near the
//! limit, the member rejects requests that need more memory, before the kernel kills it.

use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use machine::memory::Group;
pub use machine::memory::is_on_tmpfs;
use state::Footprint;
use tokio::sync::watch;

use crate::Share;
pub use crate::decision::Pressure;
use crate::decision::{Totals, Usage};

/// The limit, and whether the program is near it.
#[derive(Debug)]
pub struct Memory {
    is_configured: bool,
    limit: AtomicU64,
    used: AtomicU64,
    /// [`Footprint::bytes`] and [`Footprint::removal_bytes`].
    footprint: AtomicU64,
    removal: AtomicU64,
    /// The cgroup that has a limit, and the bytes of its files on tmpfs, which are part of `used`.
    group: Mutex<Option<Group>>,
    tmpfs: AtomicU64,
    pressure: AtomicU8,
    /// Copies of `limit` and `pressure`, for tasks that wait for a change.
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
            footprint: AtomicU64::new(0),
            removal: AtomicU64::new(0),
            group: Mutex::new(machine::memory::group()),
            tmpfs: AtomicU64::new(0),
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

    /// Bytes beyond which the kernel kills the program, or the configured limit if that is higher.
    pub fn fatal_limit(&self) -> u64 {
        machine::memory::limit().max(self.limit())
    }

    /// Records the memory that the published state needs.
    pub fn set_footprint(&self, footprint: &Footprint) {
        self.footprint.store(footprint.bytes(), Ordering::Relaxed);
        self.removal
            .store(footprint.removal_bytes(), Ordering::Relaxed);
    }

    fn totals(&self) -> Totals {
        Totals {
            limit: self.limit(),
            used: self.used(),
            at_start: self.footprint.load(Ordering::Relaxed) + self.tmpfs.load(Ordering::Relaxed),
            removal: self.removal.load(Ordering::Relaxed),
        }
    }

    /// The input of [`crate::decision::decide`].
    #[inline]
    pub fn usage(&self) -> Usage {
        Usage {
            limit: self.limit(),
            pressure: self.pressure(),
        }
    }

    /// Bytes that are in use or that a start would need, whichever is more.
    pub fn needed(&self) -> u64 {
        self.totals().needed()
    }

    /// Notifies the receiver of each new limit.
    pub fn limits(&self) -> watch::Receiver<u64> {
        self.limits.subscribe()
    }

    /// The bytes of a share, under the current limit and pressure.
    #[inline]
    pub fn share(&self, share: Share) -> u64 {
        share.under(self.limit(), self.pressure())
    }

    /// Like [`Memory::share`], for sizes of buffers.
    pub fn share_usize(&self, share: Share) -> usize {
        usize::try_from(self.share(share)).unwrap_or(usize::MAX)
    }

    #[inline]
    fn pressure(&self) -> Pressure {
        match self.pressure.load(Ordering::Relaxed) {
            0 => Pressure::None,
            1 => Pressure::Raised,
            2 => Pressure::Tight,
            _ => Pressure::Short,
        }
    }

    /// Notifies the receiver of each change of the pressure.
    pub fn pressures(&self) -> watch::Receiver<Pressure> {
        self.pressures.subscribe()
    }

    /// Bytes in use at the last measurement, including files on tmpfs.
    pub fn used(&self) -> u64 {
        self.used.load(Ordering::Relaxed)
    }

    /// Additional bytes that can be used before memory is short.
    pub fn headroom(&self) -> u64 {
        self.totals().headroom()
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

    /// Measures the bytes in use. Call this periodically, and after receiving much data.
    pub fn look(&self) -> Option<u64> {
        let own = machine::memory::used()?;
        if let Some(tmpfs) = self.tmpfs_bytes() {
            self.tmpfs.store(tmpfs, Ordering::Relaxed);
        }
        self.note(own + self.tmpfs.load(Ordering::Relaxed));
        Some(own)
    }

    /// Bytes of tmpfs files that count against the limit. They first fill whatever the cgroup
    /// allows beyond a configured limit. `None`: the value cannot be read now.
    fn tmpfs_bytes(&self) -> Option<u64> {
        let Some(group) = self.group().clone() else {
            return Some(0);
        };
        let beyond = group.limit.saturating_sub(self.limit());
        Some(group.tmpfs_bytes()?.saturating_sub(beyond))
    }

    fn group(&self) -> MutexGuard<'_, Option<Group>> {
        self.group.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Follows the limit of the cgroup, which may change while the member runs.
    pub fn review_limit(&self) {
        if !machine::memory::is_readable() {
            return;
        }

        let group = machine::memory::group();
        *self.group() = group;
        if !self.is_configured {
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
        self.pressures.send_if_modified(|pressure| {
            let was_short = *pressure == Pressure::Short;
            let now = self.totals().pressure(*pressure);
            self.pressure.store(now as u8, Ordering::Relaxed);
            if was_short != (now == Pressure::Short) {
                self.log_change(!was_short);
            }
            std::mem::replace(pressure, now) != now
        });
    }

    fn log_change(&self, is_short: bool) {
        let used_mib = self.used() >> 20;
        let limit_mib = self.limit() >> 20;
        if is_short {
            tracing::warn!(
                "memory-used-mib" = used_mib,
                "files-on-tmpfs-mib" = self.tmpfs.load(Ordering::Relaxed) >> 20,
                "needed-at-start-mib" = self.footprint.load(Ordering::Relaxed) >> 20,
                "kept-for-deletions-mib" = self.totals().reserve() >> 20,
                "memory-limit-mib" = limit_mib,
                "memory is short: rejecting puts, transactions and new leases. Raise the memory limit, or delete keys and compact"
            );
        } else {
            tracing::info!(
                "memory-used-mib" = used_mib,
                "memory-limit-mib" = limit_mib,
                "memory usage is back to normal"
            );
        }
    }
}

impl Default for Memory {
    /// No limit.
    fn default() -> Self {
        Memory::new(Some(u64::MAX))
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
        assert_eq!(memory.share(Share::Responses), 50);
        assert!(short_at(1_301));
        assert!(!short_at(1_300));
        assert_eq!(memory.share(Share::V2Keys), 600);
        assert!(short_at(1_500));
        memory.set_limit(3_200);
        assert!(!short_at(1_500) && !memory.is_tight());
    }

    #[test]
    fn a_state_that_could_not_start_makes_memory_short_however_little_is_used() {
        let memory = Memory::new(Some(128 << 20));
        let mut footprint = Footprint::default();
        for (index_mib, is_short) in [(80, false), (100, true), (0, false)] {
            footprint.index = index_mib << 20;
            memory.set_footprint(&footprint);
            memory.note(30 << 20);
            assert_eq!(memory.is_short(), is_short, "{index_mib} MiB");
        }
    }

    #[test]
    fn the_use_of_this_process_is_measured() {
        let memory = Memory::new(Some(1));
        memory.look();
        assert!(memory.is_short());
    }
}
