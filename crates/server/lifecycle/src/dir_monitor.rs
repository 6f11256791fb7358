//! Detects that a running member's directories were deleted, moved or replaced.
//!
//! Writes to an unlinked file still succeed. Without this check, the member would keep
//! acknowledging changes that are lost at the next restart.

use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use cluster::state::{Cause, Reason};
use config::Config;
use machine::mounts::{self, Mount};
use storage::datadir::Layout;
use storage::disk::OsDisk;
use storage::wal::Wal;

/// Interval between checks.
const PERIOD: Duration = Duration::from_millis(250);
/// Interval between checks while the member applies no entries.
const PERIOD_IDLE: Duration = Duration::from_millis(750);
/// Longest interval between two reads of the mount table, which can have thousands of lines.
const PERIOD_MOUNTS: Duration = Duration::from_secs(10);

/// The directories that must stay in place while the member runs.
pub(super) struct DirMonitor(Vec<Dir>);

/// Whether a directory has its data. `None`: it can't be listed.
type HasData = fn(&Path) -> Option<bool>;

struct Dir {
    path: PathBuf,
    has_data: HasData,
    /// The last modification time at which the directory was seen to have data.
    filled: Option<SystemTime>,
    volume: Option<Volume>,
}

/// A bind mount, such as a container's volume. It follows its directory when the host moves that,
/// so only the mount table shows the move.
struct Volume {
    mount: Mount,
    /// The time of the last read of the table, and the mount point's change time before it.
    checked: Option<(Instant, (i64, i64))>,
}

impl DirMonitor {
    pub(super) fn new(config: &Config) -> DirMonitor {
        let layout = Layout::new(&config.data_dir, config.wal_dir.clone());
        // Spare WAL files don't count, because the member also creates them in an emptied
        // directory.
        let has_log: HasData = |dir| Wal::exists(&OsDisk, dir).ok();
        let has_files: HasData = |dir| Some(dir.read_dir().ok()?.next().is_some());
        let dirs = [(layout.wal_dir(), has_log), (layout.store_dir(), has_files)];
        let dirs = dirs.map(|(path, has_data)| Dir {
            volume: Volume::of(&path),
            path,
            has_data,
            filled: None,
        });
        DirMonitor(dirs.into())
    }

    /// Waits for [`DirMonitor::loss`].
    pub(super) async fn until_lost(&mut self, member: &member::Member) -> Cause {
        let mut seen = 0;
        loop {
            let applied = member.raft.get().applied;
            let is_idle = std::mem::replace(&mut seen, applied) == applied;
            tokio::time::sleep(if is_idle { PERIOD_IDLE } else { PERIOD }).await;
            if let Some(loss) = self.loss() {
                return loss;
            }
        }
    }

    /// The cause to stop, if a directory is gone.
    pub(super) fn loss(&mut self) -> Option<Cause> {
        let mut dirs = self.0.iter_mut();
        let path = dirs.find_map(|dir| dir.is_gone().then_some(dir.path.display()))?;
        let facts =
            format!("{path} was deleted, moved or replaced while the member was running; stopping");
        Some(Cause::new(Reason::DataGone, facts))
    }
}

impl Dir {
    /// Ignores I/O errors other than a missing directory: they prove no loss, and the next write
    /// reports them.
    fn is_gone(&mut self) -> bool {
        let now = match std::fs::metadata(&self.path) {
            Ok(now) => now,
            Err(why) => {
                return matches!(why.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory);
            }
        };
        if matches!(OsDisk.is_in_place(&self.path), Ok(false))
            || self.volume.as_mut().is_some_and(Volume::has_moved)
        {
            return true;
        }

        // A listing may wait for the disk, so it is made only after a change.
        let changed = now.modified().ok();
        if changed == self.filled {
            return false;
        }
        let Some(has_data) = (self.has_data)(&self.path) else {
            return false;
        };
        if !has_data {
            return true;
        }

        // Timestamps are coarse, so a change just after the listing may get the same one. Remember
        // only a timestamp that is old enough.
        self.filled = changed.filter(|time| time.elapsed().map_or(true, |age| age > PERIOD));
        false
    }
}

impl Volume {
    /// `None` if `dir` is on the root mount or on a whole file system.
    fn of(dir: &Path) -> Option<Volume> {
        let (dir, top) = (dir.canonicalize().ok()?, Path::new("/"));
        // Of several mounts at one point, the last one is visible.
        let mount = mounts::read()
            .into_iter()
            .filter(|mount| dir.starts_with(&mount.point))
            .max_by_key(|mount| mount.point.as_os_str().len())?;

        let is_bound = mount.point != top && mount.root.as_ref()? != top;
        is_bound.then_some(Volume {
            mount,
            checked: None,
        })
    }

    fn has_moved(&mut self) -> bool {
        // A rename updates the change time of the directory, but not that of its descendants.
        let Ok(point) = std::fs::metadata(&self.mount.point) else {
            return false;
        };
        let changed = (point.ctime(), point.ctime_nsec());
        let is_recent = |(at, seen): (Instant, _)| seen == changed && at.elapsed() < PERIOD_MOUNTS;
        if self.checked.is_some_and(is_recent) {
            return false;
        }
        self.checked = Some((Instant::now(), changed));

        // Network file systems also report a directory as deleted if its cache entry has expired.
        mounts::read().iter().any(|now| {
            (now.id, &now.point) == (self.mount.id, &self.mount.point)
                && now.root.is_some()
                && now.root != self.mount.root
        })
    }
}
