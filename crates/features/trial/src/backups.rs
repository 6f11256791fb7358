//! Runs the uploader's jobs on two threads. Neither is waited for, because a repository may hang.
//!
//! A checkpoint precedes each job, so the repository never has an entry that a crash can lose.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use archive::{Archive, log_messages};
use backup::{
    Failure, History, Host, Policy, Report, RestoreContext, Uploader, UploaderEvent, Verdict,
};
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{AlarmRequest, AlarmType};
use storage::disk::OsDiskUnsynced;

use crate::follow::{PAUSE, Trial};
use crate::replay::as_root;
use crate::store::Store;
use crate::{Error, wall_time};

/// A full backup waits this long for a comparison, and is then stored as unconfirmed.
const COMPARISON_MAX: Duration = Duration::from_secs(120);
/// A restore test leaves this much disk space to the copy, in addition to the reserve.
const DISK_HEADROOM: u64 = 64 << 20;

/// Connects full backups with the comparisons.
#[derive(Default)]
pub(crate) struct Comparisons {
    pub(crate) is_wanted: AtomicBool,
    pub(crate) differs: AtomicBool,
}

#[derive(Clone)]
struct Jobs {
    store: Arc<Store>,
    archive: Archive,
    comparisons: Arc<Comparisons>,
}

impl Trial<'_> {
    /// Does nothing if backups are off or running.
    pub(crate) fn start_backups(&self) -> Result<(), Error> {
        let is_running = self.store.uploader(|_, _| ()).is_some();
        let Some(backups) = self.settings.backups.as_ref().filter(|_| !is_running) else {
            return Ok(());
        };

        let mut sizes = backups.options.sizes;
        sizes.tail_bytes = machine::shares::Share::TrialTail.usize_of(self.store.memory_limit);
        self.store.start_uploader(backup::Options {
            sizes,
            cluster_id: self.store.dir.marker().cluster_id,
            salt: wall_time().as_micros() as u32,
            ..backups.options
        });
        let tasks = Jobs {
            store: self.store.clone(),
            archive: backups.archive.clone(),
            comparisons: self.comparisons.clone(),
        };
        let uploads = tasks.clone();
        self.spawn("backup-log", move || uploads.upload().is_some())?;
        self.spawn("backup", move || tasks.run_task().is_some())
    }

    pub(crate) fn log_backup_events(&self) {
        for event in self.store.uploader(Uploader::events).unwrap_or_default() {
            log_messages::log(&event);
            if matches!(event, UploaderEvent::Began(timeline) if timeline.number > 1) {
                tracing::warn!(
                    "the repository has other timelines, which are kept. If another trial or \
                     cluster still writes there, give each its own --backup-url"
                );
            }
        }
    }

    /// Waits until the repository has all entries so far, or fails.
    pub(crate) async fn flush_backups(&self) -> Result<(), Error> {
        let index = self.store.view().applied().0;
        self.store.uploader(|uploader, _| uploader.flush());
        while self.store.uploader(|uploader, _| uploader.is_flushed()) == Some(false) {
            self.store.check()?;
            tokio::time::sleep(PAUSE).await;
        }
        match self.store.uploader(|uploader, now| uploader.status(now)) {
            Some(status) if status.restorable.is_none_or(|point| point.index < index) => {
                let why = status.last_error.unwrap_or_default();
                Err(Error::Failed(format!("the backups are incomplete: {why}")))
            }
            _ => Ok(()),
        }
    }

    /// Records a corruption alarm in the backups, so that restores distrust unconfirmed data.
    /// A second alarm carries the last `verified` revision: see [`History::trial_mismatch`].
    pub(crate) fn distrust_backups(&self, verified: Option<i64>) -> Result<(), Error> {
        let mut entries = Vec::new();
        for member_id in verified.map(i64::unsigned_abs).into_iter().chain([0]) {
            for action in [AlarmAction::Activate, AlarmAction::Deactivate] {
                let alarm = AlarmRequest {
                    action: action.into(),
                    member_id,
                    alarm: AlarmType::Corrupt.into(),
                };
                entries.push(as_root(|request| request.alarm = Some(alarm)));
            }
        }
        self.store.apply_all(entries)
    }
}

impl Jobs {
    fn upload(&self) -> Option<()> {
        let upload = self.store.uploader(Uploader::next_upload)??;
        self.store.checkpoint().ok()?;
        let uploaded = upload.run(&self.archive, &self.store.outbox);
        self.store
            .uploader(|uploader, now| uploader.uploaded(uploaded, now))
    }

    fn run_task(&self) -> Option<()> {
        let task = self.store.uploader(Uploader::next_task)??;
        self.store.checkpoint().ok()?;
        let done = task.run(&self.archive, self);
        self.store
            .uploader(|uploader, now| uploader.done(done, now))
    }
}

impl Host for Jobs {
    fn member_id(&self) -> u64 {
        0
    }

    fn differs(&self) -> bool {
        self.comparisons.differs.load(Ordering::Relaxed)
    }

    fn compare(&self) -> Verdict {
        let (revision, began) = (self.store.revision(), Instant::now());
        let snapshot = self.store.dir.marker().snapshot_revision;
        let verdict = loop {
            let marker = self.store.dir.marker();
            if self.differs() {
                break Verdict::Differs;
            }
            if marker.snapshot_revision != snapshot || began.elapsed() > COMPARISON_MAX {
                break Verdict::Unknown;
            }
            if marker.verified_revision >= revision {
                break Verdict::Agrees;
            }
            self.comparisons.is_wanted.store(true, Ordering::Relaxed);
            std::thread::sleep(PAUSE);
        };
        self.comparisons.is_wanted.store(false, Ordering::Relaxed);
        verdict
    }

    fn catch_up(&self) -> Result<(), String> {
        Ok(())
    }

    fn other_policies(&self) -> Result<Vec<Option<Policy>>, String> {
        Ok(Vec::new())
    }

    fn goes_on(&self) -> bool {
        !self.store.is_stopping()
    }

    fn keep_readable(&self, is_on: bool) {
        self.archive.keep_readable(is_on);
    }

    fn verify(&self, history: &History, first: u64) -> Result<Report, String> {
        let dir = self.store.dir.subdirectory("scratch/restore-test")?;
        let (_, reserve) = self.store.dir.space()?;
        let need_space = |bytes: u64| {
            migrate::need_space(&OsDiskUnsynced, &dir, bytes + reserve + DISK_HEADROOM)
        };
        need_space(self.store.view().file_bytes())?;
        let resident = machine::process::usage().unwrap_or_default().resident_bytes;
        if 2 * resident > self.store.memory_limit {
            return Err("not enough memory for a second index; raise the memory limit".to_owned());
        }
        let mut context = RestoreContext {
            disk: Arc::new(OsDiskUnsynced),
            dir: &dir,
            salt: 0,
            progress: &mut |_| need_space(0),
        };
        let report = backup::verify(&self.archive, history, first, &mut context);
        // The next start also removes it.
        let _ = storage::disk::remove_all(&OsDiskUnsynced, &dir);
        report.map_err(|failure| match failure {
            Failure::Store(why) => why,
            Failure::RestoreContext(fault) => fault.finding().to_owned(),
            Failure::Broken(_) | Failure::Wrong(_) | Failure::Locked => {
                unreachable!("they are part of the report")
            }
        })
    }
}
