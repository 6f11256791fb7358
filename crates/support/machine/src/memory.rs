//! The memory of this process, and the limit that the system sets.

use std::path::Path;

use crate::os::{self, read_kernel_file as read};

/// The smallest limit of the control groups of this process, and of the machine.
#[must_use]
pub fn limit() -> u64 {
    match of_system(read).0 {
        u64::MAX => physical_bytes().unwrap_or(u64::MAX),
        limit => limit,
    }
}

/// Memory of the machine, without procfs.
fn physical_bytes() -> Option<u64> {
    // SAFETY: the call takes no pointer.
    #[allow(unsafe_code)]
    let pages = unsafe { libc::sysconf(libc::_SC_PHYS_PAGES) };
    let pages = u64::try_from(pages).ok().filter(|pages| *pages > 0)?;
    pages.checked_mul(rustix::param::page_size() as u64)
}

/// The control group with the smallest limit. `None` if the machine's memory is the limit.
#[must_use]
pub fn group() -> Option<Group> {
    of_system(read).1
}

/// A control group that limits the memory of this process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Group {
    /// Its limit in bytes.
    pub limit: u64,
    /// Path of its `memory.stat`.
    stat: String,
}

impl Group {
    /// Bytes of the files on tmpfs that are charged to the group. Unlike other files, the kernel cannot
    /// drop them from memory.
    #[must_use]
    pub fn tmpfs_bytes(&self) -> Option<u64> {
        shmem_bytes(&read(&self.stat)?)
    }
}

/// Version 1 has the sum with all groups below in a line of its own.
fn shmem_bytes(stat: &str) -> Option<u64> {
    let value = |name| stat.lines().find_map(|line| line.strip_prefix(name));
    value("total_shmem ")
        .or_else(|| value("shmem "))?
        .parse()
        .ok()
}

/// Whether files at this path take memory. The path need not exist yet.
#[must_use]
pub fn is_on_tmpfs(path: &Path) -> bool {
    let path = std::path::absolute(path).unwrap_or_default();
    let found = path.ancestors().find_map(|above| os::is_tmpfs(above).ok());
    found == Some(true)
}

/// False without procfs or a free file descriptor. [`limit`] then ignores control groups.
#[must_use]
pub fn is_readable() -> bool {
    read("/proc/meminfo").is_some()
}

/// Bytes that only this process has.
#[must_use]
pub fn used() -> Option<u64> {
    os::private_bytes()
}

/// Disables transparent huge pages for this process, where the kernel has them.
pub fn disable_huge_pages() {
    os::disable_huge_pages();
}

/// Limits glibc's allocator, which only the C libraries use, to two arenas. Call it before a second
/// thread starts.
///
/// By default there are up to eight arenas per core, and each keeps about 1 MiB once a thread has
/// compressed in it. Short-lived threads, such as those of backups, reach all of them in time.
pub fn limit_malloc_arenas() {
    os::limit_malloc_arenas();
}

/// The limit, and the group that sets it. `read` returns the text of a file.
fn of_system(read: impl Fn(&str) -> Option<String>) -> (u64, Option<Group>) {
    let mut smallest = None;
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
            let folder = format!("{root}{}", above.trim_end_matches('/'));
            for file in files {
                if let Some(own) = number(&format!("{folder}/{file}")).filter(|own| *own < limit) {
                    limit = own;
                    let stat = format!("{folder}/memory.stat");
                    smallest = Some(Group { limit, stat });
                }
            }
        }
    }
    (limit, smallest)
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
        found(files).0
    }

    fn found(files: &[(&str, &str)]) -> (u64, Option<Group>) {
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
    fn files_on_tmpfs_are_those_of_the_group_with_the_limit() {
        let meminfo = ("/proc/meminfo", MEMINFO);
        let group = ("/proc/self/cgroup", "0::/a/b\n");
        let above = ("/sys/fs/cgroup/a/memory.max", "5000\n");
        assert_eq!(found(&[meminfo, group]).1, None);
        let limiting = found(&[meminfo, group, above]).1.expect("a group");
        assert_eq!(limiting.stat, "/sys/fs/cgroup/a/memory.stat");
        assert_eq!(
            shmem_bytes("anon 1\nshmem 4096\nshmem_thp 0\n"),
            Some(4_096)
        );
        assert_eq!(
            shmem_bytes("shmem 0\nrss 1\ntotal_shmem 8192\n"),
            Some(8_192)
        );
    }

    #[test]
    fn physical_memory_is_known_without_procfs() {
        let bytes = physical_bytes().expect("sysconf");
        assert!((super::limit()..1 << 50).contains(&bytes), "{bytes}");
    }
}
