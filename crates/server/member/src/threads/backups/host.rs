//! Connects backup tasks to the member, and limits the resources that a restore test takes from it.

use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use backup::{Failure, History, Host, Policy, Report, RestoreContext, Verdict};
use cluster::state::Consumer;
use replica::Request;
use storage::disk::{Disk as _, OsDiskUnsynced};
use storage::fault::{Fault, FaultKind};
use storage::human::size;

use crate::backups::{Backups, random};
use crate::{Member, Settings};

/// The working directory of restore tests, inside the member directory.
const RESTORE_TEST_DIR: &str = "backup-proof.tmp";
/// The working directory of key history searches, also inside the member directory.
pub(super) const HISTORY_DIR: &str = "backup-history.tmp";
/// Memory overhead of a restore test beyond its index, and of a key beyond its record.
const RESTORE_TEST_BYTES: u64 = 12 << 20;
pub(super) const KEY_BYTES: u64 = 128;
/// A restore test leaves this much disk space free for the member.
const DISK_RESERVE: u64 = 256 << 20;
const ELSEWHERE: &str =
    "run `quorate backup verify` on another machine, and set --backup-verify=false";
const STOPPED: &str = "this member has stopped uploading";

/// Gives one backup task access to the member.
pub(super) struct BackupHost<'a> {
    pub(super) backups: &'a Backups,
    pub(super) member: &'a Weak<Member>,
    pub(super) member_id: u64,
    /// The uploader's epoch when the task began. The task ends when the epoch changes.
    pub(super) epoch: u64,
}

/// Removes the files of an interrupted restore test or history search.
pub fn clear_replays(member_dir: &Path) {
    clear_restore_test(member_dir);
    let _ = storage::disk::remove_all(&OsDiskUnsynced, &member_dir.join(HISTORY_DIR));
}

fn clear_restore_test(member_dir: &Path) {
    // The next restore test reports any failure.
    let _ = storage::disk::remove_all(&OsDiskUnsynced, &member_dir.join(RESTORE_TEST_DIR));
}

/// Estimates the memory for a second copy of the member's data.
pub(super) fn replay_bytes(member: &Member) -> u64 {
    let view = member.view.load();
    let index_bytes = view.live_bytes() + view.key_count() * KEY_BYTES;
    RESTORE_TEST_BYTES + index_bytes.min(member.settings().memory.used())
}

/// Checks that the member can spare this much memory and disk. An error suggests `alternative`.
pub(super) fn check_room(
    settings: &Settings,
    memory_bytes: u64,
    disk_bytes: u64,
    alternative: &str,
) -> Result<(), String> {
    let memory = &settings.memory;
    let dir = &settings.member_dir;
    if memory.is_tight() || memory.headroom() < memory_bytes {
        return Err(format!(
            "not enough memory for a second index; raise the memory limit, or {alternative}"
        ));
    }

    let needed = disk_bytes + DISK_RESERVE;
    if OsDiskUnsynced
        .free_space(dir)
        .is_ok_and(|free| free < needed)
    {
        let (needed, dir) = (size(needed), dir.display());
        return Err(format!(
            "it needs {needed} in {dir}; free up space, or {alternative}"
        ));
    }
    Ok(())
}

impl BackupHost<'_> {
    /// Runs `call` until it returns or the member stops. The call may run the replica's step on
    /// this thread.
    fn in_core<T>(&self, call: impl AsyncFnOnce(&Arc<Member>) -> T) -> Result<T, String> {
        let member = self.member.upgrade().ok_or(STOPPED)?;
        let runtime = transport::runtime()?;
        contain::core(|| {
            runtime.block_on(async {
                tokio::select! {
                    biased;
                    result = call(&member) => Ok(result),
                    () = member.is_closing() => Err(STOPPED.to_owned()),
                }
            })
        })
    }
}

impl Host for BackupHost<'_> {
    fn member_id(&self) -> u64 {
        self.member_id
    }

    fn differs(&self) -> bool {
        let member = self.member.upgrade();
        member.is_some_and(|member| !member.allows(Consumer::Backups))
    }

    fn compare(&self) -> Verdict {
        match self.in_core(async |member| member.verify().await) {
            Ok(crate::Verdict::Agrees { .. }) => Verdict::Agrees,
            Ok(crate::Verdict::Differs | crate::Verdict::Disputed) => Verdict::Differs,
            Ok(crate::Verdict::Unknown) | Err(_) => Verdict::Unknown,
        }
    }

    fn catch_up(&self) -> Result<(), String> {
        let answer = self.in_core(async |member| {
            tokio::select! {
                answer = member.ask(Request::ReadBarrier) => answer.map(drop).map_err(|why| why.text),
                () = tokio::time::sleep(member.settings().request_timeout) => Err("there is no quorum"),
            }
        });
        answer?.map_err(str::to_owned)
    }

    fn other_policies(&self) -> Result<Vec<Option<Policy>>, String> {
        self.in_core(async |member| super::peers::policies(member).await)
    }

    fn goes_on(&self) -> bool {
        self.backups.epoch.load(Ordering::Relaxed) == self.epoch
    }

    fn keep_readable(&self, is_on: bool) {
        self.backups.archive.keep_readable(is_on);
    }

    fn verify(&self, history: &History, first: u64) -> Result<Report, String> {
        // Holding the member keeps the data directory locked.
        let member = self.member.upgrade().ok_or(STOPPED)?;
        let member_dir = &member.settings().member_dir;
        let disk_bytes = member.view.load().file_bytes();
        check_room(
            member.settings(),
            replay_bytes(&member),
            disk_bytes,
            ELSEWHERE,
        )?;

        let dir = member_dir.join(RESTORE_TEST_DIR);
        clear_restore_test(member_dir);
        OsDiskUnsynced
            .create_dir_all(&dir)
            .map_err(|why| format!("{}: {why}", dir.display()))?;

        let mut context = RestoreContext {
            disk: Arc::new(OsDiskUnsynced),
            dir: &dir,
            salt: random(),
            progress: &mut |_| {
                let wanted = self.goes_on().then_some(()).ok_or(STOPPED.to_owned());
                let allowed = wanted.and_then(|()| check_room(member.settings(), 0, 0, ELSEWHERE));
                allowed.map_err(|why| Fault::new(FaultKind::NoMemory, why))
            },
        };
        let report = backup::verify(&self.backups.archive, history, first, &mut context);

        clear_restore_test(member_dir);
        machine::allocator_trim::ask();

        report.map_err(|failure| match failure {
            Failure::Store(why) => why,
            Failure::RestoreContext(fault) => fault.finding().to_owned(),
            Failure::Broken(_) | Failure::Wrong(_) | Failure::Locked => {
                unreachable!("they are part of the report")
            }
        })
    }
}
