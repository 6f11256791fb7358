//! Searches for the history of keys, on behalf of the console.
//!
//! A search of the backups replays the log into a second store, like a restore test, and ends if the
//! member needs the memory or the disk. A search without them reads only a view. Each runs on a
//! thread of low priority, and ends when its caller leaves.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use backup::key_history::{self, Search};
pub use backup::key_history::{Query, Request};
use backup::{Failure, FullBackup, RestoreContext, Store as _};
use proto::error::{self, Code};
use state::ReadView;
use storage::disk::{Disk as _, OsDiskUnsynced};
use storage::fault::{Fault, FaultKind};
use tokio::sync::{Semaphore, oneshot};

use super::NICENESS;
use super::host::{HISTORY_DIR, KEY_BYTES, check_room, replay_bytes};
use crate::backups::{Backups, random};
use crate::{Error, Member, Overload};

/// Memory for the result and the next object. The margin also makes a search stop earlier than a
/// restore test when memory runs low.
const MEMORY_MARGIN: u64 = 16 << 20;
const DISK_MARGIN: u64 = 64 << 20;
const ELSEWHERE: &str = "run `quorate keys history` on another machine";
const ENCRYPTED: &str =
    "the backups are encrypted; run `quorate keys history` with the secret key in --identity";

/// A result and its JSON take several times the limit of the query, in each running search.
const HEADROOM_PER_RESULT: u64 = 64;
const RESULT_BYTES_MIN: usize = 64 << 10;

/// Single keys have their own queue, because the search for a large prefix reads the whole history.
static KEYS: Queue = Queue::new(2);
static PREFIXES: Queue = Queue::new(4);

/// The searches without backups. Further ones wait for a turn, and are refused without a place.
struct Queue {
    places: Semaphore,
    turns: Semaphore,
}

impl Queue {
    const fn new(turns: usize) -> Queue {
        Queue {
            places: Semaphore::const_new(128),
            turns: Semaphore::const_new(turns),
        }
    }
}

type ResultSender = oneshot::Sender<Result<String, Error>>;

/// Stored bytes that a search has read, and that it may have to read.
#[derive(Default)]
pub struct Progress {
    pub bytes: AtomicU64,
    pub total_bytes: AtomicU64,
}

/// A running search. Dropping it cancels the search.
pub struct Running {
    pub progress: Arc<Progress>,
    /// The history as JSON.
    pub result: oneshot::Receiver<Result<String, Error>>,
}

impl Drop for Running {
    fn drop(&mut self) {
        if matches!(
            self.result.try_recv(),
            Err(oneshot::error::TryRecvError::Empty)
        ) {
            self.result.close();
            tracing::info!("a history search was canceled");
        }
    }
}

/// Permit for the one search of the backups that a member runs at a time.
struct Turn(Arc<Backups>);

impl Drop for Turn {
    fn drop(&mut self) {
        self.0.is_searching.store(false, Ordering::Release);
    }
}

fn readable_backups(member: &Member) -> Result<&Arc<Backups>, Error> {
    let why = match &member.backups {
        Some(backups) if backups.archive.encrypts() => ENCRYPTED,
        Some(backups) => return Ok(backups),
        None => "this member has no backups; set --backup-url to record times and users",
    };
    Err(Error::new(Code::FailedPrecondition, why))
}

/// Whether the member has backups that it can decrypt.
pub fn is_available(member: &Member) -> bool {
    readable_backups(member).is_ok()
}

/// The query that the JSON in `body` describes.
///
/// # Errors
/// The request is invalid.
pub fn query(member: &Member, body: &[u8]) -> Result<Query, Error> {
    let newest = member.view.load().revision();
    let query = Request::parse(body).and_then(|request| request.query(newest));
    query.map_err(|why| Error::new(Code::InvalidArgument, why))
}

/// Starts a search of the backups and the member's own history. The caller must be root.
///
/// # Errors
/// The member cannot read its backups, or another such search is running.
pub fn search_backups(member: &Arc<Member>, query: Query) -> Result<Running, Error> {
    let backups = readable_backups(member)?;
    if backups.is_searching.swap(true, Ordering::Acquire) {
        let why = "another history search is running on this member; try again later";
        return Err(Error::new(Code::ResourceExhausted, why));
    }

    let (sender, result) = oneshot::channel();
    let progress = Arc::<Progress>::default();
    let job = Job {
        turn: Turn(backups.clone()),
        member: Arc::downgrade(member),
        progress: progress.clone(),
    };
    spawn(member, sender, move |sender| job.run(query, sender))?;
    Ok(Running { progress, result })
}

/// Starts a search of the member's own history. The caller must be allowed to read the keys.
///
/// # Errors
/// Too many searches are waiting.
pub fn search_view(member: &Arc<Member>, mut query: Query) -> Result<Running, Error> {
    let queue = if query.is_prefix { &PREFIXES } else { &KEYS };
    let place = queue.places.try_acquire();
    let place = place.map_err(|_| Overload::LongCalls)?;

    let (mut sender, result) = oneshot::channel();
    let member = member.clone();
    tokio::spawn(async move {
        let turn = tokio::select! {
            turn = queue.turns.acquire() => turn,
            () = sender.closed() => return,
        };

        // In low memory, the result has fewer revisions, and names the one at which to continue.
        let affordable = member.settings().memory.headroom() / HEADROOM_PER_RESULT;
        query.bytes_max = (affordable as usize).clamp(RESULT_BYTES_MIN, query.bytes_max);
        let view = member.view.load().detached();
        // Without a thread, the caller sees that the sender is gone.
        let _ = spawn(&member, sender, move |sender| {
            let _held = (place, turn);
            let mut search = Search::new(query);
            let read = search.read_view(&view, 0, &mut |_| {
                contain::failpoint("history");
                check_caller(sender)
            });
            read.map_err(explain)?;
            Ok(finish(search, &view))
        });
    });
    let progress = Arc::default();
    Ok(Running { progress, result })
}

/// Runs a search on its own thread. The search is dropped, with its turn, before the result is sent,
/// because the caller may then start the next one.
fn spawn(
    member: &Member,
    sender: ResultSender,
    search: impl FnOnce(&ResultSender) -> Result<String, Error> + Send + 'static,
) -> Result<(), Error> {
    let boundary = member.metrics.console.clone();
    let work = move || {
        machine::process::set_thread_niceness(NICENESS);
        let result = boundary.run(|| search(&sender));
        let result = result.unwrap_or_else(|why| Err(Error::internal(why.to_string())));
        machine::allocator_trim::ask();
        let _ = sender.send(result);
    };

    let thread = std::thread::Builder::new().name("backup-history".into());
    let spawned = thread.spawn(work).map(drop);
    spawned.map_err(|why| Error::new(Code::ResourceExhausted, why.to_string()))
}

/// Fails if the caller has left.
fn check_caller(sender: &ResultSender) -> Result<(), Fault> {
    if sender.is_closed() {
        return Err(Fault::new(FaultKind::NoMemory, "the search was canceled"));
    }
    Ok(())
}

/// The JSON of a search whose last source was `view`.
fn finish(search: Search, view: &ReadView) -> String {
    let found = search.finish(Some(view.compact_revision()));
    found.to_json(&health::shell_join).to_string()
}

/// A search of the backups.
struct Job {
    turn: Turn,
    /// Weak, so that a listing that hangs does not delay the member's stop.
    member: Weak<Member>,
    progress: Arc<Progress>,
}

/// Removes the working directory, also after a panic.
struct Scratch(std::path::PathBuf);

impl Drop for Scratch {
    fn drop(&mut self) {
        // The next search or start removes any files that remain.
        let _ = storage::disk::remove_all(&OsDiskUnsynced, &self.0);
    }
}

impl Job {
    fn run(&self, query: Query, sender: &ResultSender) -> Result<String, Error> {
        let archive = &self.turn.0.archive;
        let inventory = archive.list().map_err(|why| unavailable(why.message))?;
        // Holding the member keeps the data directory locked.
        let member = self.member.upgrade().ok_or(&error::STOPPED)?;
        let timeline = key_history::current_timeline(&inventory, Some(member.cluster_id));
        let timeline = timeline.ok_or_else(|| {
            unavailable("this member finds no full backup of its cluster; see `quorate status`")
        })?;

        // An older full backup may have many more keys than the member has now.
        let history = &inventory.timelines[&timeline];
        let index_bytes = |full_backup: &FullBackup| full_backup.keys.saturating_mul(KEY_BYTES);
        let largest = history.full_backups().iter().map(index_bytes).max();
        let memory_bytes = replay_bytes(&member).max(largest.unwrap_or(0));
        let disk_bytes = member.view.load().file_bytes();
        let fits = check(&member, sender, memory_bytes, disk_bytes);
        fits.map_err(explain)?;

        let scratch = Scratch(member.settings().member_dir.join(HISTORY_DIR));
        OsDiskUnsynced
            .create_dir_all(&scratch.0)
            .map_err(|why| unavailable(format!("{}: {why}", scratch.0.display())))?;
        let total = key_history::bytes_to_read(history);
        self.progress.total_bytes.store(total, Ordering::Relaxed);
        let mut context = RestoreContext {
            disk: Arc::new(OsDiskUnsynced),
            dir: &scratch.0,
            salt: random(),
            progress: &mut |bytes| {
                contain::failpoint("history");
                self.progress.bytes.fetch_add(bytes, Ordering::Relaxed);
                check(&member, sender, 0, 0)
            },
        };

        // A view keeps compacted data alive, so none is held during the replay.
        let live = || member.view.load().detached();
        let mut search = Search::new(query);
        search.read_current(&live()).map_err(explain)?;
        search
            .read_backups(archive, &inventory, timeline, &mut context)
            .map_err(explain)?;
        let view = live();
        search
            .read_view(&view, 0, context.progress)
            .map_err(explain)?;
        Ok(finish(search, &view))
    }
}

/// Fails if the caller has left, or if the member cannot spare this much memory and disk.
fn check(
    member: &Member,
    sender: &ResultSender,
    memory_bytes: u64,
    disk_bytes: u64,
) -> Result<(), Fault> {
    check_caller(sender)?;
    let memory_bytes = memory_bytes.saturating_add(MEMORY_MARGIN);
    let disk_bytes = disk_bytes + DISK_MARGIN;
    let fits = check_room(member.settings(), memory_bytes, disk_bytes, ELSEWHERE);
    fits.map_err(|why| Fault::new(FaultKind::NoMemory, why))
}

fn unavailable(why: impl Into<String>) -> Error {
    Error::new(Code::Unavailable, why.into())
}

fn explain(failure: impl Into<Failure>) -> Error {
    unavailable(match failure.into() {
        Failure::Broken(problem) | Failure::Wrong(problem) => problem.what,
        Failure::Locked => ENCRYPTED.to_owned(),
        Failure::Store(why) => why,
        Failure::RestoreContext(fault) => {
            format!("the search has stopped: {}; {ELSEWHERE}", fault.finding())
        }
    })
}
