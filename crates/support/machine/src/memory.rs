//! The memory of this process, and the limit that the system sets.

use std::path::Path;

use crate::os::{self, read_kernel_file as read};

/// The mount point of the memory controller in version 1 of control groups.
const V1_ROOT: &str = "/sys/fs/cgroup/memory";

/// The part of a connection that is in the kernel. The cgroup pays for it, but [`used`] does not
/// see it.
pub const SOCKET_BYTES: u64 = 4 << 10;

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
    /// Bytes of the files on tmpfs that are charged to the group.
    #[must_use]
    pub fn tmpfs_bytes(&self) -> Option<u64> {
        Some(self.unreclaimable()?.tmpfs)
    }

    /// The memory of the group and of all groups below it that the kernel cannot drop.
    #[must_use]
    pub fn unreclaimable(&self) -> Option<Unreclaimable> {
        unreclaimable(&read(&self.stat)?)
    }
}

/// Bytes that stay in memory under pressure, unlike the page cache.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Unreclaimable {
    /// The heaps and stacks of all processes.
    pub anonymous: u64,
    /// Files on tmpfs, and shared memory.
    pub tmpfs: u64,
}

/// Version 1 has the sums with all groups below in lines of their own.
fn unreclaimable(stat: &str) -> Option<Unreclaimable> {
    let value = |v1, v2| stat_value(stat, v1).or_else(|| stat_value(stat, v2));
    Some(Unreclaimable {
        anonymous: value("total_rss", "anon")?,
        // Old kernels lack this line.
        tmpfs: value("total_shmem", "shmem").unwrap_or(0),
    })
}

fn stat_value(stat: &str, name: &str) -> Option<u64> {
    let mut lines = stat.lines();
    lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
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
                (V1_ROOT, &["memory.limit_in_bytes"])
            }
            _ => continue,
        };
        // Each group is also under the limits of those above it. In a container, the path may be
        // that of the host, and only the root is there.
        let group = Path::new(fields.next().unwrap_or("/"));
        let folders = group.ancestors().filter_map(Path::to_str);
        let mut folders = folders.map(|above| format!("{root}{}", above.trim_end_matches('/')));
        for folder in folders.clone() {
            for file in files {
                if let Some(own) = number(&format!("{folder}/{file}")).filter(|own| *own < limit) {
                    limit = own;
                    let stat = format!("{folder}/memory.stat");
                    smallest = Some(Group { limit, stat });
                }
            }
        }

        // Version 1 also reports the limit of a parent that is not mounted. This comes last,
        // because a visible parent with the same limit also shows the usage of its other children.
        if root == V1_ROOT
            && let Some((text, stat)) = folders.find_map(|folder| {
                let stat = format!("{folder}/memory.stat");
                Some((read(&stat)?, stat))
            })
            && let Some(inherited) = stat_value(&text, "hierarchical_memory_limit")
            && inherited < limit
        {
            limit = inherited;
            smallest = Some(Group { limit, stat });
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
    fn the_limit_of_a_parent_counts_even_if_only_the_child_is_mounted() {
        let group = ("/proc/self/cgroup", "4:memory:/task/x\n");
        let inherited = "rss 1\nhierarchical_memory_limit 3000\n";
        let mounted = ("/sys/fs/cgroup/memory/memory.stat", inherited);
        assert_eq!(limit(&[group, mounted]), 3_000);

        let own = ("/sys/fs/cgroup/memory/task/x/memory.stat", inherited);
        let parent = ("/sys/fs/cgroup/memory/task/memory.limit_in_bytes", "3000\n");
        let limiting = found(&[group, own, parent]).1.expect("a group");
        assert_eq!(limiting.stat, "/sys/fs/cgroup/memory/task/memory.stat");
    }

    #[test]
    fn unreclaimable_memory_is_that_of_the_group_with_the_limit() {
        let meminfo = ("/proc/meminfo", MEMINFO);
        let group = ("/proc/self/cgroup", "0::/a/b\n");
        let above = ("/sys/fs/cgroup/a/memory.max", "5000\n");
        assert_eq!(found(&[meminfo, group]).1, None);
        let limiting = found(&[meminfo, group, above]).1.expect("a group");
        assert_eq!(limiting.stat, "/sys/fs/cgroup/a/memory.stat");
        for stat in [
            "anon_thp 9\nanon 1\nfile 7\nshmem 2\nshmem_thp 0\n",
            "shmem 0\nrss 0\ntotal_cache 7\ntotal_rss_huge 9\ntotal_rss 1\ntotal_shmem 2\n",
        ] {
            let found = unreclaimable(stat).map(|it| (it.anonymous, it.tmpfs));
            assert_eq!(found, Some((1, 2)), "{stat}");
        }
    }

    #[test]
    fn physical_memory_is_known_without_procfs() {
        let bytes = physical_bytes().expect("sysconf");
        assert!((super::limit()..1 << 50).contains(&bytes), "{bytes}");
    }
}
