//! The memory that this program may use.
//!
//! The limit is `--memory-limit`, else that of the control group, else the machine's memory. Caches
//! and queues get fixed shares of it ([`Memory::share`]), and never more than they use on a large
//! machine. The key index and open connections have no fixed size. So the member also measures its
//! own use. Near the limit it rejects requests that need more memory, before the system kills it.

use std::path::Path;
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
        let limit = configured.unwrap_or_else(|| of_system(read));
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
        of_system(read).max(self.limit())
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
        own_bytes(&read("/proc/self/statm")?).inspect(|used| self.note(*used))
    }

    /// Follows the limit of the control group, which may change while the member runs.
    pub fn review_limit(&self) {
        // Without a file to spare, nothing can be read, and that is no new limit.
        if !self.is_configured && read("/proc/meminfo").is_some() {
            self.set_limit(of_system(read));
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

fn read(path: &str) -> Option<String> {
    std::fs::read_to_string(path).ok()
}

/// Bytes that only this process has, from `/proc/self/statm`. Pages of files are not counted: the
/// system takes them back when it needs memory.
fn own_bytes(statm: &str) -> Option<u64> {
    let mut pages = statm.split(' ').skip(1).map(str::parse::<u64>);
    let (resident, of_files) = (pages.next()?.ok()?, pages.next()?.ok()?);
    Some(resident.saturating_sub(of_files) * rustix::param::page_size() as u64)
}

/// The smallest limit of the control groups of this process, and of the machine. `read` returns the
/// text of a file.
fn of_system(read: impl Fn(&str) -> Option<String>) -> u64 {
    let number = |path: &str| read(path)?.trim().parse::<u64>().ok();
    let mut limit = read("/proc/meminfo")
        .and_then(|text| machine_bytes(&text))
        .unwrap_or(u64::MAX);
    for line in read("/proc/self/cgroup").unwrap_or_default().lines() {
        // "0::/system.slice/etcd.service", or "4:memory:/docker/.." in the older version.
        let mut fields = line.splitn(3, ':').skip(1);
        let (root, files): (_, &[_]) = match fields.next() {
            // Above `memory.high` the kernel slows the process down until it is of no use.
            Some("") => ("/sys/fs/cgroup", &["memory.max", "memory.high"]),
            Some(kinds) if kinds.split(',').any(|kind| kind == "memory") => {
                ("/sys/fs/cgroup/memory", &["memory.limit_in_bytes"])
            }
            _ => continue,
        };
        // Each group is also under the limits of those above it. In a container, the path may be
        // that of the host, and only the root is there.
        let group = Path::new(fields.next().unwrap_or("/"));
        for above in group.ancestors().filter_map(Path::to_str) {
            for file in files {
                let path = format!("{root}{}/{file}", above.trim_end_matches('/'));
                limit = limit.min(number(&path).unwrap_or(u64::MAX));
            }
        }
    }
    limit
}

/// Memory of the machine, from `/proc/meminfo`.
fn machine_bytes(meminfo: &str) -> Option<u64> {
    let total = meminfo
        .lines()
        .find_map(|line| line.strip_prefix("MemTotal:"))?;
    let kib: u64 = total.trim().strip_suffix(" kB")?.parse().ok()?;
    Some(kib * 1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEMINFO: &str = "MemTotal:        1000 kB\nMemFree:          300 kB\n";

    fn limit(files: &[(&str, &str)]) -> u64 {
        of_system(|path| {
            let found = files.iter().find(|(name, _)| *name == path);
            found.map(|(_, text)| (*text).to_owned())
        })
    }

    #[test]
    fn the_smallest_limit_above_the_process_counts() {
        let meminfo = ("/proc/meminfo", MEMINFO);
        let group = ("/proc/self/cgroup", "0::/a/b\n");
        assert_eq!(limit(&[]), u64::MAX);
        assert_eq!(limit(&[meminfo, group]), 1_024_000);
        let own = ("/sys/fs/cgroup/a/b/memory.max", "max\n");
        let above = ("/sys/fs/cgroup/a/memory.max", "5000\n");
        assert_eq!(limit(&[meminfo, group, own, above]), 5_000);
        let container = ("/sys/fs/cgroup/memory.max", "4000\n");
        assert_eq!(limit(&[meminfo, group, container]), 4_000);
        let high = ("/sys/fs/cgroup/a/b/memory.high", "3000\n");
        assert_eq!(limit(&[meminfo, group, above, high]), 3_000);
    }

    #[test]
    fn the_older_version_of_control_groups_is_known() {
        let group = ("/proc/self/cgroup", "5:cpu,cpuacct:/x\n4:memory:/x\n");
        let own = ("/sys/fs/cgroup/memory/x/memory.limit_in_bytes", "3000\n");
        assert_eq!(limit(&[group, own]), 3_000);
    }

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
        assert_eq!(
            own_bytes("900 30 10 1 0 5 0\n"),
            Some(20 * rustix::param::page_size() as u64)
        );
        let memory = Memory::new(Some(1));
        memory.look();
        assert!(memory.is_short());
    }
}
