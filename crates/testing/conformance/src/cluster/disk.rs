//! The disk of a member's data: a plain folder, a small memory file system that can be filled, an
//! ext4 file system whose power can be cut, XFS or btrfs.
//!
//! The power cut uses ext4's own emergency shutdown, without writing out its journal. From then on
//! all I/O fails, and data that was not synced never reaches the image. A process that is still
//! running sees errors, and the harness kills it. Then the image is mounted again, and ext4
//! recovers from its journal as after a real power cut.

use super::{as_text, tool};
use crate::programs;
use rustix::fs::{FallocateFlags, fallocate};
use std::fs::File;
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// EXT4_IOC_SHUTDOWN with EXT4_GOING_FLAGS_NOLOGFLUSH. Rust's standard library has no ioctl, and
/// this crate has no unsafe code, so Python makes the call. One call handles all disks, so that
/// they stop at the same moment.
const SHUTDOWN: &str = "import fcntl, os, struct, sys\n\
    for fd in [os.open(path, os.O_RDONLY) for path in sys.argv[1:]]:\n    fcntl.ioctl(fd, 0x8004587d, struct.pack('I', 2))";
/// Time limit for the kernel to release a file system.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Kind and size.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Disk {
    /// A plain folder.
    Folder,
    /// A memory file system of so many MiB.
    Memory(u32),
    /// An ext4 on an image of so many MiB, whose power can be cut.
    Ext4(u32),
    /// An XFS on an image of so many MiB, at least 300.
    Xfs(u32),
    /// A btrfs on an image of so many MiB.
    Btrfs(u32),
}

impl Disk {
    /// Whether this machine permits such a disk. The error says what is missing.
    pub fn probe(self) -> Result<(), String> {
        let scratch = tempfile::tempdir().map_err(|e| e.to_string())?;
        let mounted = self.mount(scratch.path())?;
        match (self, &mounted) {
            (Disk::Ext4(_), Some(disk)) => cut_power(&[disk]),
            _ => Ok(()),
        }
    }

    /// Creates a disk below `parent` and mounts it. `None` for a plain folder.
    pub fn mount(self, parent: &Path) -> Result<Option<Mounted>, String> {
        if self == Disk::Folder {
            return Ok(None);
        }
        let mut mounted = Mounted {
            kind: self,
            folder: parent.join("disk"),
            image: parent.join("image"),
            is_mounted: false,
        };
        std::fs::create_dir(&mounted.folder).map_err(|e| e.to_string())?;
        if let Disk::Ext4(mib) | Disk::Xfs(mib) | Disk::Btrfs(mib) = self {
            let image = as_text(&mounted.image);
            tool("truncate", &["-s", &format!("{mib}M"), image])?;
            let peer = |name| programs::peer("file-systems", name).map(|it| it.path);
            match self {
                Disk::Xfs(_) => tool(as_text(&peer("bin/mkfs.xfs")?), &["-q", image])?,
                Disk::Btrfs(_) => tool(as_text(&peer("bin/mkfs.btrfs")?), &["-q", image])?,
                // The default number grows with the size, and a test may use all of them.
                _ => tool("mkfs.ext4", &["-q", "-F", "-N", "8192", image])?,
            };
        }
        mounted.mount()?;
        Ok(Some(mounted))
    }
}

/// A disk in use; unmounted when dropped.
pub struct Mounted {
    kind: Disk,
    folder: PathBuf,
    image: PathBuf,
    is_mounted: bool,
}

impl Mounted {
    /// The mount point.
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// Mounts it again after a power cut. All processes that used it must have ended.
    pub fn power_again(&mut self) -> Result<(), String> {
        let until = Instant::now() + TIMEOUT;
        // A killed process may not have closed its files yet.
        while let Err(busy) = tool("umount", &[as_text(&self.folder)]) {
            if Instant::now() > until {
                return Err(busy);
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        self.is_mounted = false;
        self.mount()?;
        // While the kernel still has the old file system in memory, a mount returns that one, which
        // is shut down.
        while let Err(dead) = std::fs::write(self.folder.join("alive"), b"yes") {
            if Instant::now() > until {
                return Err(format!(
                    "{} after a power cut: {dead}",
                    self.folder.display()
                ));
            }
            tool("umount", &[as_text(&self.folder)])?;
            std::thread::sleep(Duration::from_millis(20));
            self.mount()?;
        }
        Ok(())
    }

    /// Blocks all writes to an ext4 disk until the result is dropped.
    pub fn freeze(&self) -> Result<Frozen, String> {
        assert!(self.is_mounted, "this would freeze the host's file system");
        tool("fsfreeze", &["--freeze", as_text(&self.folder)])?;
        Ok(Frozen(self.folder.clone()))
    }

    /// Fills all free space. Another call takes the space that was freed meanwhile.
    pub fn fill(&self) -> Result<(), String> {
        assert!(self.is_mounted, "this would fill the host's file system");
        let ballast = File::options()
            .create(true)
            .append(true)
            .open(self.ballast());
        let mut ballast = ballast.map_err(|e| e.to_string())?;

        // Allocating is much faster than writing, which then takes only the rest.
        let stat = rustix::fs::statvfs(&self.folder).map_err(|e| e.to_string())?;
        let mut step = (stat.f_bavail * stat.f_frsize / 16).next_power_of_two();
        let mut end = ballast.metadata().map_err(|e| e.to_string())?.len();
        loop {
            step = step.max(1 << 20);
            match fallocate(&ballast, FallocateFlags::empty(), end, step) {
                Ok(()) => end += step,
                Err(_) if step > 1 << 20 => step /= 2,
                Err(_) => break,
            }
        }

        let mut piece = 1 << 20;
        while piece > 0 {
            match ballast.write(&vec![0; piece]) {
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::StorageFull => piece /= 4,
                Err(error) => return Err(format!("filling {}: {error}", self.folder.display())),
            }
        }
        Ok(())
    }

    /// Frees this much of it again.
    pub fn give_back(&self, bytes: u64) -> Result<(), String> {
        let shrink = || {
            let ballast = File::options().write(true).open(self.ballast())?;
            ballast.set_len(ballast.metadata()?.len() - bytes)?;
            // A file system may report freed space only after its next commit.
            rustix::fs::syncfs(&ballast).map_err(std::io::Error::from)
        };
        shrink().map_err(|e| e.to_string())
    }

    /// Frees all of it again.
    pub fn free(&self) -> Result<(), String> {
        std::fs::remove_file(self.ballast()).map_err(|e| e.to_string())
    }

    fn ballast(&self) -> PathBuf {
        self.folder.join("ballast")
    }

    fn mount(&mut self) -> Result<(), String> {
        let folder = as_text(&self.folder);
        match self.kind {
            Disk::Folder => return Ok(()),
            Disk::Memory(mib) => {
                let size = format!("size={mib}m");
                tool("mount", &["-t", "tmpfs", "-o", &size, "tmpfs", folder])?
            }
            Disk::Ext4(_) | Disk::Xfs(_) | Disk::Btrfs(_) => {
                tool("mount", &["-o", "loop", as_text(&self.image), folder])?
            }
        };
        self.is_mounted = true;
        Ok(())
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        if self.is_mounted {
            let _ = tool("umount", &["--lazy", as_text(&self.folder)]);
        }
    }
}

/// Cuts the power of all these disks at once.
pub(super) fn cut_power(disks: &[&Mounted]) -> Result<(), String> {
    let folders = disks.iter().map(|disk| as_text(&disk.folder));
    let arguments: Vec<&str> = ["-c", SHUTDOWN].into_iter().chain(folders).collect();
    tool("python3", &arguments).map(drop)
}

/// A stalled disk. A process that waits for it cannot be killed, so drop this first.
pub struct Frozen(PathBuf);

impl Drop for Frozen {
    fn drop(&mut self) {
        let _ = tool("fsfreeze", &["--unfreeze", as_text(&self.0)]);
    }
}
