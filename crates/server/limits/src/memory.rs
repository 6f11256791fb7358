//! The memory that this program may use.
//!
//! The limit is `--memory-limit`, else the cgroup's limit, else the machine's memory. Caches and
//! queues get fixed shares of it ([`Share`]), and never more than they use on a large
//! machine. The state and open connections have no fixed size, so the member also measures its own
//! usage, and knows what its state would need at a restart ([`Footprint`]). When either is near the
//! limit, the member rejects requests that need more memory, before the kernel kills it.
//!
//! Memory that others hold in the same cgroup is subtracted from the limit, and the shares refer to
//! the rest. As usage it would stop even an empty member, because the margins are shares too.

use std::path::Path;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

pub use machine::memory::is_on_tmpfs;
use machine::memory::{Group, SOCKET_BYTES, Unreclaimable};
pub use machine::shares::Pressure;
use state::Footprint;
use storage::segments::SegmentsOptions;
use tokio::sync::watch;

use crate::Share;
use crate::decision::{Open, Totals, Usage};

/// Others may exceed `memory.high`, but the shares must stay usable.
/// Even an empty member is short of memory with this much.
const AVAILABLE_MIN: u64 = 16 << 20;
/// Reserved for each stream: the message that it gets however short memory is, and its entries in
/// the queues between threads. One event, or a network failure, concerns all streams at once.
const STREAM_RESERVE_BYTES: u64 = 1 << 10;

/// The limit, and whether the program is near it.
#[derive(Debug)]
pub struct Memory {
    is_configured: bool,
    limit: AtomicU64,
    used: AtomicU64,
    /// [`Footprint::bytes`] and [`Footprint::removal_bytes`].
    footprint: AtomicU64,
    removal: AtomicU64,
    /// The cgroup that has a limit.
    group: Mutex<Option<Group>>,
    /// If either is true, the cgroup's files on tmpfs count as the member's.
    has_store_on_tmpfs: bool,
    has_wal_on_tmpfs: bool,
    /// Bytes of the member's files on tmpfs, which are part of `used`.
    tmpfs: AtomicU64,
    /// See [`Memory::foreign`].
    foreign: AtomicU64,
    /// The number of each kind of [`Open`].
    open: [AtomicU64; 2],
    pressure: AtomicU8,
    /// Copies of the available bytes and of `pressure`, for tasks that wait for a change.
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
            has_store_on_tmpfs: false,
            has_wal_on_tmpfs: false,
            tmpfs: AtomicU64::new(0),
            foreign: AtomicU64::new(0),
            open: Default::default(),
            pressure: AtomicU8::new(Pressure::None as u8),
            limits: watch::Sender::new(limit),
            pressures: watch::Sender::default(),
        }
    }

    /// Names the directories of the member's data, which take memory if they are on tmpfs.
    #[must_use]
    pub fn with_data_in(mut self, data_dir: &Path, wal_dir: Option<&Path>) -> Memory {
        self.has_store_on_tmpfs = is_on_tmpfs(data_dir);
        self.has_wal_on_tmpfs = is_on_tmpfs(wal_dir.unwrap_or(data_dir));
        self
    }

    /// Bytes of the limit that other processes and files on tmpfs hold, in whole MiB.
    #[inline]
    pub fn foreign(&self) -> u64 {
        self.foreign.load(Ordering::Relaxed)
    }

    /// Bytes of the limit that others leave to this program.
    #[inline]
    fn available(&self) -> u64 {
        let limit = self.limit();
        limit
            .saturating_sub(self.foreign())
            .max(limit.min(AVAILABLE_MIN))
    }

    /// The limit in bytes, including [`Memory::foreign`].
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
            limit: self.available(),
            used: self.used(),
            at_start: self.footprint.load(Ordering::Relaxed) + self.tmpfs.load(Ordering::Relaxed),
            removal: self.removal.load(Ordering::Relaxed),
        }
    }

    /// The input of [`crate::decision::decide`].
    #[inline]
    pub fn usage(&self) -> Usage {
        Usage {
            limit: self.available(),
            used: self.used(),
            pressure: self.pressure(),
        }
    }

    /// Charges a stream or connection until the result is dropped.
    pub fn open(self: &Arc<Self>, kind: Open) -> Opened {
        self.open[kind as usize].fetch_add(1, Ordering::Relaxed);
        Opened(self.clone(), kind)
    }

    /// The bytes that are charged for all of one kind.
    pub fn open_bytes(&self, kind: Open) -> u64 {
        self.open_count(kind) * kind.bytes() as u64
    }

    fn open_count(&self, kind: Open) -> u64 {
        self.open[kind as usize].load(Ordering::Relaxed)
    }

    /// Bytes that are in use or that a start would need, whichever is more.
    pub fn needed(&self) -> u64 {
        self.totals().needed()
    }

    /// Bytes in use beyond what the state needs, if they are worth a restart. The allocator cannot
    /// return a page while one block of it is in use.
    pub fn freed_by_restart(&self) -> Option<u64> {
        let Totals { used, at_start, .. } = self.totals();
        used.checked_sub(at_start)
            .filter(|bytes| *bytes > self.share(Share::Restart))
    }

    /// Notifies the receiver whenever the bytes that the shares divide change.
    pub fn limits(&self) -> watch::Receiver<u64> {
        self.limits.subscribe()
    }

    /// The bytes of a share, under the current limit and pressure.
    #[inline]
    pub fn share(&self, share: Share) -> u64 {
        share.under(self.available(), self.pressure())
    }

    /// Like [`Memory::share`], for sizes of buffers.
    pub fn share_usize(&self, share: Share) -> usize {
        usize::try_from(self.share(share)).unwrap_or(usize::MAX)
    }

    /// The default options of the store, with the sizes that the current limit allows.
    pub fn store_sizes(&self) -> SegmentsOptions {
        let usual = SegmentsOptions::default();
        // Rewrites and startup load a whole footer, which can be as large as its segment.
        let mut segment_bytes = self.share(Share::Segment);
        if self.has_store_on_tmpfs {
            segment_bytes = self.tmpfs_file_bytes(segment_bytes);
        }
        SegmentsOptions {
            segment_bytes,
            hot_bytes: self.share(Share::RecentWrites),
            // The cache grows slowly with the limit, because the page cache holds the rest in less
            // memory.
            cache_bytes: self
                .share(Share::Cache)
                .min(usual.cache_bytes + self.share(Share::CacheGrowth)),
            // Writing these tombstones takes about three times their size, because of the footer.
            spill_bytes: self.share(Share::Tombstones),
            ..usual
        }
    }

    /// The size of a file on tmpfs, which is allocated, rewritten and freed as a whole.
    pub fn tmpfs_file_bytes(&self, usual: u64) -> u64 {
        self.share(Share::TmpfsFile).min(usual).max(1 << 20)
    }

    /// The WAL that may be kept for a recovering follower. `None`: it takes no memory.
    pub fn tmpfs_recovery_bytes(&self) -> Option<u64> {
        self.has_wal_on_tmpfs
            .then(|| self.share(Share::TmpfsRecovering))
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

    /// Bytes in use at the last measurement, including the member's sockets, the reserve for its
    /// streams, and its files on tmpfs.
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
        if let Some(Beside { tmpfs, foreign }) = self.beside(own) {
            self.tmpfs.store(tmpfs, Ordering::Relaxed);
            if self.foreign.swap(foreign, Ordering::Relaxed) != foreign {
                self.limits.send_replace(self.available());
            }
        }
        let sockets = self.open_count(Open::Connection) * SOCKET_BYTES;
        let streams = self.open_count(Open::Stream) * STREAM_RESERVE_BYTES;
        self.note(own + sockets + streams + self.tmpfs.load(Ordering::Relaxed));
        Some(own)
    }

    /// `None`: the cgroup cannot be read now.
    fn beside(&self, own: u64) -> Option<Beside> {
        let Some(group) = self.group().clone() else {
            return Some(Beside::default());
        };
        let held = group.unreclaimable()?;
        // Otherwise, what this process has allocated meanwhile would count as foreign.
        let own = own.max(machine::memory::used()?);
        let beyond = group.limit.saturating_sub(self.limit());
        let has_data_on_tmpfs = self.has_store_on_tmpfs || self.has_wal_on_tmpfs;
        Some(Beside::of(held, own, beyond, has_data_on_tmpfs))
    }

    fn group(&self) -> MutexGuard<'_, Option<Group>> {
        self.group.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Follows the limit of the cgroup, which may change while the member runs. Returns whether it
    /// has changed.
    #[must_use]
    pub fn review_limit(&self) -> bool {
        if !machine::memory::is_readable() {
            return false;
        }

        let before = self.limit();
        let group = machine::memory::group();
        *self.group() = group;
        if !self.is_configured {
            self.set_limit(machine::memory::limit());
        }
        self.limit() != before
    }

    fn set_limit(&self, limit: u64) {
        let before = self.limit.swap(limit, Ordering::Relaxed);
        if before != limit {
            self.limits.send_replace(self.available());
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
                "used-by-others-mib" = self.foreign() >> 20,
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

/// The charge of one stream or connection.
#[derive(Debug)]
pub struct Opened(Arc<Memory>, Open);

impl Drop for Opened {
    fn drop(&mut self) {
        self.0.open[self.1 as usize].fetch_sub(1, Ordering::Relaxed);
    }
}

/// The bytes of a cgroup that count against the limit, besides the process itself.
#[derive(Debug, Default, PartialEq, Eq)]
struct Beside {
    /// The member's files.
    tmpfs: u64,
    foreign: u64,
}

impl Beside {
    /// `own` is the memory of this process. The others first fill `beyond`, which the cgroup allows
    /// beyond a configured limit.
    fn of(group: Unreclaimable, own: u64, beyond: u64, has_data_on_tmpfs: bool) -> Beside {
        let tmpfs = if has_data_on_tmpfs { group.tmpfs } else { 0 };
        let foreign = group.anonymous.saturating_sub(own) + group.tmpfs - tmpfs;
        Beside {
            tmpfs: tmpfs.saturating_sub(beyond.saturating_sub(foreign)),
            // The kernel updates the counters of groups and processes in batches, so they differ
            // slightly.
            foreign: foreign.saturating_sub(beyond) >> 20 << 20,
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
    fn shares_divide_what_others_leave_but_never_nothing() {
        let memory = Memory::new(Some(256 << 20));
        for (foreign_mib, share_mib) in [(0, 96), (128, 48), (300, 6)] {
            memory.foreign.store(foreign_mib << 20, Ordering::Relaxed);
            assert_eq!(memory.share(Share::V2Keys), share_mib << 20);
        }
    }

    #[test]
    fn a_restart_is_worthwhile_only_far_above_the_footprint() {
        let memory = Memory::new(Some(256 << 20));
        memory.footprint.store(144 << 20, Ordering::Relaxed);
        for (used_mib, freed) in [(100, None), (176, None), (198, Some(54 << 20))] {
            memory.note(used_mib << 20);
            assert_eq!(memory.freed_by_restart(), freed, "{used_mib} MiB");
        }
    }

    #[test]
    fn the_memory_of_a_cgroup_is_divided_between_the_member_and_others() {
        // The group's heaps and tmpfs, and its room beyond the limit; own tmpfs and foreign.
        for (mib, has_data_on_tmpfs, expected) in [
            ([9, 0, 0], false, [0, 0]),
            ([90, 0, 0], false, [0, 80]),
            ([10, 900, 0], false, [0, 900]),
            ([30, 50, 0], true, [50, 20]),
            ([30, 50, 15], true, [50, 5]),
            ([30, 50, 30], true, [40, 0]),
        ] {
            let [anonymous, tmpfs, beyond] = mib.map(|mib: u64| mib << 20);
            let group = Unreclaimable { anonymous, tmpfs };
            let found = Beside::of(group, 10 << 20, beyond, has_data_on_tmpfs);
            assert_eq!(
                [found.tmpfs >> 20, found.foreign >> 20],
                expected,
                "{mib:?}"
            );
        }
    }

    #[test]
    fn the_use_of_this_process_is_measured() {
        let memory = Memory::new(Some(1));
        memory.look();
        assert!(memory.is_short());
    }
}
