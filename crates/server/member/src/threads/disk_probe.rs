//! Writes to an idle directory, to detect a stall before a client's write runs into it.
//!
//! The probe only causes an operation; [`MeteredDisk`] observes it like any other. It runs only
//! while the member has clients that it could send elsewhere, so that an unused disk can rest.

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

use storage::disk::{Disk as _, File, Open};

use super::Alarm;
use super::metered::MeteredDisk;
use crate::Member;

/// The WAL is probed more often: every write depends on it, while writes can wait in memory during
/// a stall of the data directory.
pub(super) const WAL_PERIOD: Duration = Duration::from_millis(500);
pub(super) const DATA_PERIOD: Duration = Duration::from_secs(2);
/// Periods without an operation after which a directory is probed.
const IDLE_PERIODS: u32 = 3;
/// Not hidden, so that `rm DIR/*` leaves an empty directory.
const FILE_NAME: &str = "disk-probe";

pub(super) struct DiskProbe {
    pub member: Weak<Member>,
    pub disk: Arc<MeteredDisk>,
    pub dir: PathBuf,
    pub period: Duration,
    /// Whether to test for free space too. The WAL allocates its files in advance.
    pub needs_space: bool,
}

impl DiskProbe {
    /// Runs until the member stops and unparks this thread.
    pub(super) fn run(&self, alarm: &Alarm) {
        let activity = self.disk.activity_of(&self.dir);
        let mut file = None;
        let mut seen = activity.progress();
        let mut idle_periods = 0_u32;
        let mut is_full = false;
        loop {
            std::thread::park_timeout(self.period);
            if alarm.is_stopping() {
                return;
            }

            let is_idle = activity.progress() == seen && !activity.is_busy();
            idle_periods = if is_idle {
                idle_periods.saturating_add(1)
            } else {
                0
            };
            // Only the probe can end its own report of a full disk.
            if idle_periods >= IDLE_PERIODS && self.can_help_clients() || is_full {
                // Any other error is reported by the next write of data.
                let lacks_space = self.write(&mut file).is_err_and(|error| {
                    use io::ErrorKind::{QuotaExceeded, StorageFull};
                    matches!(error.kind(), StorageFull | QuotaExceeded)
                });
                activity.set_full(&mut is_full, lacks_space && self.needs_space);
                idle_periods = 0;
            }
            seen = activity.progress();
        }
    }

    fn can_help_clients(&self) -> bool {
        self.member.upgrade().is_some_and(|member| {
            Arc::strong_count(&member.clients) > 1 && member.view.load().members().members.len() > 1
        })
    }

    fn write(&self, file: &mut Option<Arc<dyn File>>) -> io::Result<()> {
        let file = match file {
            Some(file) => file,
            // The file keeps its name: on ZFS, the sync of an unlinked file writes nothing.
            None => file.insert(self.disk.open(&self.dir.join(FILE_NAME), Open::Create)?),
        };

        file.write_at(0, &[0; 4096])?;
        file.sync()?;
        if self.needs_space {
            // Free the block, so that the next probe has to allocate space again.
            file.set_len(0)?;
        }
        Ok(())
    }
}
