//! The members' disks: memory file systems, whose syncs are delayed by a seccomp filter.

use super::scenario::{DiskFault, Fault, MEMBERS, PAUSE_PERIOD_MS, Scenario, Volume};
use super::{Outcome, millis};
use conformance::cluster::disk::{Disk, Mounted};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// Room for three of etcd's WAL files and all bulk writes.
const SIZE_MIB: u32 = 320;

/// A fault of one disk's syncs.
struct Delay {
    disk: PathBuf,
    fault: DiskFault,
    end: Instant,
    pause_end: Instant,
    next_pause: Instant,
    has_delayed: bool,
}

impl Delay {
    fn of_sync_at(&mut self, now: Instant) -> Duration {
        let due = match self.fault {
            DiskFault::Slow { sync_ms } => now + millis(sync_ms),
            DiskFault::Pausing { pause_ms } => {
                if now >= self.next_pause {
                    self.pause_end = now + millis(pause_ms);
                    self.next_pause += millis(PAUSE_PERIOD_MS);
                }
                self.pause_end
            }
            DiskFault::Hung => self.end,
            DiskFault::Full => now,
        };

        let delay = due.min(self.end).saturating_duration_since(now);
        self.has_delayed |= !delay.is_zero();
        delay
    }
}

/// For each member, the disk that a fault can hit. Any other directory is on the member's own disk.
pub struct Disks {
    mounted: Vec<(Mounted, TempDir)>,
    delays: Arc<Mutex<Vec<Delay>>>,
}

impl Disks {
    pub const KIND: Disk = Disk::Memory(SIZE_MIB);

    pub fn mount() -> Outcome<Disks> {
        let mut mounted = Vec::new();
        for _ in 0..MEMBERS {
            let parent = TempDir::with_prefix("quorate-disk-")?;
            // The kernel reports the paths of synced files without symbolic links.
            let disk = Disks::KIND.mount(&parent.path().canonicalize()?)?;
            mounted.push((disk.expect("not a plain folder"), parent));
        }
        Ok(Disks {
            mounted,
            delays: Arc::default(),
        })
    }

    fn folder(&self, member: usize) -> &Path {
        self.mounted[member].0.folder()
    }

    /// The flags for the scenario's layout. `healthy` is a directory on another disk.
    pub fn flags(&self, scenario: &Scenario, member: usize, healthy: &Path) -> Vec<String> {
        let faulty = self.folder(member).join("files");
        let data = |path: &Path| format!("--data-dir={}", path.display());
        let wal = |path: &Path| format!("--wal-dir={}", path.display());
        match scenario.fault {
            Fault::Disk(Volume::Wal, _) => vec![data(healthy), wal(&faulty)],
            Fault::Disk(Volume::Data, _) => vec![data(&faulty), wal(healthy)],
            _ => vec![data(&faulty)],
        }
    }

    /// Runs `start`, and subjects the processes that it starts to [`Disks::delay`].
    pub fn intercept<T: Send>(&self, start: impl FnOnce() -> T + Send) -> Outcome<T> {
        let delays = self.delays.clone();
        let delay = move |call: &slow_syncs::Call| {
            let path = call.path().unwrap_or_default();
            let mut delays = delays.lock().expect("no panic");
            let delay = delays
                .iter_mut()
                .find(|delay| path.starts_with(&delay.disk));
            delay.map_or(Duration::ZERO, |delay| delay.of_sync_at(Instant::now()))
        };
        Ok(slow_syncs::with(delay, start)?)
    }

    /// Delays a member's syncs from now until `end`.
    pub fn delay(&self, member: usize, fault: DiskFault, end: Instant) {
        let now = Instant::now();
        self.delays.lock().expect("no panic").push(Delay {
            disk: self.folder(member).into(),
            fault,
            end,
            pause_end: now,
            next_pause: now,
            has_delayed: false,
        });
    }

    /// Whether the fault has hit a sync on any of its disks. Once a leader's disk hangs, the other
    /// members may have nothing to sync.
    pub fn has_delayed(&self) -> bool {
        let delays = self.delays.lock().expect("no panic");
        delays.iter().any(|delay| delay.has_delayed)
    }

    /// Takes all free space, and returns whether a write beside the member's files then fails.
    pub fn fill(&self, member: usize) -> Outcome<bool> {
        self.mounted[member].0.fill()?;

        let probe = tempfile::NamedTempFile::new_in(self.folder(member))?;
        let is_full = std::fs::write(probe, "x").is_err_and(|e| e.kind() == ErrorKind::StorageFull);
        Ok(is_full && self.folder(member).join("files").is_dir())
    }

    pub fn free(&self, member: usize) -> Outcome {
        Ok(self.mounted[member].0.free()?)
    }
}
