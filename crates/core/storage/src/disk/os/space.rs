//! Asks the operating system how much room this process has in a directory.
//!
//! `statvfs` answers for a user without privileges and without a quota. This module adds the blocks
//! that ext4 reserves for this process, and offers a test for the limits that `statvfs` omits.

use std::io;
use std::path::Path;

use super::OsDisk;

/// ext4 keeps 2% of its blocks, and at most 4,096, even from root. `statvfs` does not count the
/// blocks that the 2% refer to, and a write needs a few more, so both figures have a margin.
const INTERNAL_SHARE: u64 = 40;
const INTERNAL_BLOCKS_MAX: u64 = 4096 + 512;

pub(super) fn free_bytes(path: &Path) -> io::Result<u64> {
    let stat = rustix::fs::statvfs(path)?;
    // ramfs and some FUSE file systems report zeros, although they have room.
    if stat.f_blocks == 0 {
        return Ok(u64::MAX);
    }

    let internal = (stat.f_blocks / INTERNAL_SHARE).min(INTERNAL_BLOCKS_MAX);
    let privileged = stat.f_bfree.saturating_sub(internal);
    // btrfs, which reports no inodes, keeps the difference for its metadata.
    let has_reserve = privileged > stat.f_bavail && stat.f_files > 0;
    let blocks = if has_reserve && system::may_use_reserved_blocks(path) {
        privileged
    } else {
        stat.f_bavail
    };
    Ok(blocks.saturating_mul(stat.f_frsize))
}

/// Names the cause if the file or directory `path` could not be created for lack of an inode. The
/// error of the system says "No space left on device".
pub(super) fn explain(error: io::Error, path: &Path) -> io::Error {
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty());
    if error.kind() == io::ErrorKind::StorageFull
        && OsDisk.lacks_inodes(dir.unwrap_or(Path::new(".")))
    {
        return io::Error::new(error.kind(), "the file system has no free inodes");
    }
    error
}

impl OsDisk {
    /// Whether the file system of `dir` has room, but no inode for a new file.
    pub fn lacks_inodes(self, dir: &Path) -> bool {
        // With less room, XFS also reports that it has no inodes.
        const BYTES_MIN: u64 = 2 << 20;
        rustix::fs::statvfs(dir).is_ok_and(|stat| stat.f_files > 0 && stat.f_favail == 0)
            && free_bytes(dir).is_ok_and(|free| free >= BYTES_MIN)
    }

    /// Whether the file system of `dir` shows that it enforces quotas that
    /// [`Disk::free_space`](crate::disk::Disk::free_space) omits. Some enforce them without a sign.
    pub fn shows_quotas(self, dir: &Path) -> bool {
        system::shows_quotas(dir)
    }

    /// Makes the file system of `dir` report the space that was freed lately. btrfs does so only at
    /// its next commit, up to 30 seconds later. This forces one, and so writes the data of all programs.
    pub fn settle_free_space(self, dir: &Path) {
        system::settle_free_space(dir);
    }

    /// Allocates `bytes` in `dir` without writing them, and frees them again.
    ///
    /// # Errors
    /// `QuotaExceeded` if they exceed a quota. Other errors mean that the test is not possible.
    pub fn try_allocate(self, dir: &Path, bytes: u64) -> io::Result<()> {
        system::try_allocate(dir, bytes)
    }
}

#[cfg(target_os = "linux")]
mod system {
    use std::io::{self, BufRead as _, BufReader};
    use std::path::Path;

    use rustix::fs::{FallocateFlags, OFlags};
    use rustix::process::{getegid, geteuid, getgroups};
    use rustix::thread::{CapabilitySet, capabilities};

    use crate::disk::held::Location;

    const BTRFS: u32 = 0x9123_683e;
    const EXT4: u32 = 0xef53;
    const OVERLAY: u32 = 0x794c_7630;
    const TMPFS: u32 = 0x0102_1994;
    const XFS: u32 = 0x5846_5342;

    /// Source of the rule: Linux `fs/ext4/balloc.c`, `ext4_has_free_clusters`.
    pub(super) fn may_use_reserved_blocks(path: &Path) -> bool {
        let options = match kind(path) {
            Some(EXT4) => mount_options(path),
            // It writes to its upper layer as the user that has mounted it. Outside a user namespace,
            // only root can.
            Some(OVERLAY) => return has_ids_of_the_host() || is_root_of_the_host(),
            _ => return false,
        };
        let id = |prefix: &str| {
            let mut values = options.iter().filter_map(|it| it.strip_prefix(prefix));
            values.find_map(|id| id.parse().ok()).unwrap_or(0_u32)
        };
        let is_in_group = |group| {
            let others = getgroups().unwrap_or_default();
            getegid().as_raw() == group || others.iter().any(|it| it.as_raw() == group)
        };

        let is_privileged = geteuid().as_raw() == id("resuid=")
            || id("resgid=") != 0 && is_in_group(id("resgid="))
            || capabilities(None)
                .is_ok_and(|it| it.effective.contains(CapabilitySet::SYS_RESOURCE));
        is_privileged && has_ids_of_the_host() || id("resuid=") == 0 && is_root_of_the_host()
    }

    /// A user namespace may map its root to the host's, which owns the kernel's files.
    fn is_root_of_the_host() -> bool {
        geteuid().is_root() && rustix::fs::stat("/proc/version").is_ok_and(|it| it.st_uid == 0)
    }

    /// False in a user namespace, whose IDs and capabilities are not those that the file system sees.
    fn has_ids_of_the_host() -> bool {
        let map = std::fs::read_to_string("/proc/self/uid_map").ok();
        map.is_none_or(|map| map.split_whitespace().eq(["0", "0", "4294967295"]))
    }

    pub(super) fn shows_quotas(dir: &Path) -> bool {
        match kind(dir) {
            // `statvfs` does show the quotas of projects.
            Some(EXT4 | XFS) => mount_options(dir).iter().any(|option| {
                let names = ["usrquota", "grpquota", "usrjquota=", "grpjquota="];
                names.iter().any(|name| option.starts_with(name))
            }),
            // Only an `ioctl` tells which of these file systems has `dir`.
            Some(BTRFS) => std::fs::read_dir("/sys/fs/btrfs")
                .is_ok_and(|all| all.flatten().any(|it| it.path().join("qgroups").exists())),
            _ => false,
        }
    }

    pub(super) fn settle_free_space(dir: &Path) {
        if kind(dir) == Some(BTRFS)
            && let Ok(dir) = Location::of(dir).open_dir()
        {
            // A failure leaves the figure too low. The next write reports its cause.
            let _ = rustix::fs::syncfs(dir);
        }
    }

    pub(super) fn try_allocate(dir: &Path, bytes: u64) -> io::Result<()> {
        // It would take that much memory.
        if kind(dir) == Some(TMPFS) {
            return Err(io::ErrorKind::Unsupported.into());
        }
        // The file has no name, so not even a crash leaves it behind.
        let file = Location::of(dir).open(OFlags::TMPFILE | OFlags::RDWR)?;
        // Its length stays 0, so that a limit on the size of files sends no signal.
        rustix::fs::fallocate(&file, FallocateFlags::KEEP_SIZE, 0, bytes).map_err(Into::into)
    }

    fn kind(path: &Path) -> Option<u32> {
        rustix::fs::statfs(path).ok().map(|it| it.f_type as u32)
    }

    /// The options of the file system on the device of `path`. Source: proc_pid_mountinfo(5).
    fn mount_options(path: &Path) -> Vec<String> {
        let find = || {
            let device = rustix::fs::stat(path).ok()?.st_dev;
            let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
            let device = format!("{major}:{minor}");

            let table = BufReader::new(std::fs::File::open("/proc/self/mountinfo").ok()?);
            let line = (table.split(b'\n').map_while(Result::ok))
                .map(|line| String::from_utf8_lossy(&line).into_owned())
                .find(|line| line.split(' ').nth(2) == Some(device.as_str()))?;
            let (_, options) = line.rsplit_once(' ')?;
            Some(options.split(',').map(str::to_owned).collect())
        };
        find().unwrap_or_default()
    }
}

#[cfg(not(target_os = "linux"))]
mod system {
    use std::io;
    use std::path::Path;

    pub(super) fn may_use_reserved_blocks(_path: &Path) -> bool {
        false
    }

    pub(super) fn shows_quotas(_dir: &Path) -> bool {
        false
    }

    pub(super) fn settle_free_space(_dir: &Path) {}

    pub(super) fn try_allocate(_dir: &Path, _bytes: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
}
