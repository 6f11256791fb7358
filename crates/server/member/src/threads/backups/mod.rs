//! Runs the backup jobs: one thread uploads the log, and another runs all other jobs. The member
//! never joins them, because the repository may hang. A job that panics resets the uploader. A
//! third thread stores the waypoints, and decides how much of the WAL is kept.

mod host;
pub mod key_history;
mod peers;

use std::io;
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use backup::Uploader;
use machine::allocator_trim;

use crate::Member;
use crate::backups::{Backups, WaypointFile};

pub use host::clear_replays;
pub use peers::monitor;

/// The duration of an idle thread's sleep.
const PAUSE: Duration = Duration::from_millis(100);
/// Jobs run with this niceness, so that clients come first.
const NICENESS: i32 = 10;

/// Runs a job. `None`: none was due.
type Turn = fn(&Backups, &Weak<Member>) -> Option<()>;

/// Starts the threads, if the member has backups. They end with it.
///
/// # Errors
/// The operating system refused a thread.
pub fn start(member: &Arc<Member>) -> io::Result<()> {
    let Some(backups) = &member.backups else {
        return Ok(());
    };
    tracing::info!(
        url = %backups.archive.location(),
        encrypted = backups.archive.encrypts(),
        "backups are enabled; the leader uploads them"
    );

    let lanes: [(&str, Turn); 2] = [("backup-log", upload), ("backup", work)];
    for (name, turn) in lanes {
        let (backups, member) = (backups.clone(), Arc::downgrade(member));
        thread::Builder::new().name(name.into()).spawn(move || {
            while (member.upgrade()).is_some_and(|member| backups.look(member.raft.get())) {
                if turn(&backups, &member).is_none() {
                    allocator_trim::give();
                    thread::sleep(PAUSE);
                }
            }
        })?;
    }

    let mut file = WaypointFile::new(&member.settings().member_dir, member.cluster_id);
    let (backups, member) = (backups.clone(), Arc::downgrade(member));
    thread::Builder::new()
        .name("backup-wal".into())
        .spawn(move || {
            // Holding the member keeps the data directory locked during the write.
            while member
                .upgrade()
                .map(|member| retain(&backups, &member, &mut file))
                .is_some()
            {
                allocator_trim::give();
                thread::sleep(PAUSE);
            }
        })?;
    Ok(())
}

/// Preserves what this member needs to resume the uploads.
fn retain(backups: &Backups, member: &Member, file: &mut WaypointFile) {
    if member.is_read_replica() {
        backups.wal.keep_from(u64::MAX);
    } else if let Some(position) = backups.with(|uploader, _| uploader.position()) {
        backups.wal.keep_from(position);
        if let Err(error) = file.update(backups) {
            tracing::debug!(%error, "failed to store the backup waypoints");
        }
    }
}

fn upload(backups: &Backups, _: &Weak<Member>) -> Option<()> {
    let upload = backups.with(Uploader::next_upload)??;
    let uploaded = nicely(backups, || upload.run(&backups.archive, &backups.wal))?;
    backups.with(|uploader, now| uploader.uploaded(uploaded, now))
}

fn work(backups: &Backups, member: &Weak<Member>) -> Option<()> {
    let member_id = member.upgrade()?.member_id;
    let next = |uploader: &mut Uploader, now| Some((uploader.next_task(now)?, uploader.epoch()));
    let (task, epoch) = backups.with(next)??;
    let host = host::BackupHost {
        backups,
        member,
        member_id,
        epoch,
    };
    let done = nicely(backups, || task.run(&backups.archive, &host))?;
    backups.with(|uploader, now| uploader.done(done, now))
}

/// Runs a job at low priority on a new thread. A thread cannot regain its priority, and the caller
/// takes a lock that the apply worker needs. Returns `None` if the job panicked.
fn nicely<T: Send>(backups: &Backups, job: impl FnOnce() -> T + Send) -> Option<T> {
    let mut job = Some(job);
    let mut run = || backups.boundary().run(job.take().expect("it runs once"));
    let result = thread::scope(|scope| {
        let builder = thread::Builder::new().name("backup-job".into());
        let thread = builder.spawn_scoped(scope, || {
            machine::process::set_thread_niceness(NICENESS);
            run()
        });
        thread.map(|thread| thread.join().expect("no panic in the core"))
    });

    // If no thread could be started, run the job here at normal priority.
    let result = result.unwrap_or_else(|_| run());
    result.inspect_err(|_| backups.reset()).ok()
}
