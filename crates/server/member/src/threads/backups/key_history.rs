//! Searches the backups for the history of keys, on behalf of the console.
//!
//! A search replays the log into a second store, like a restore test. It runs on a thread of low
//! priority, and ends when its caller leaves or the member needs the memory or the disk.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use backup::key_history::{self, Query, Search};
use backup::{Failure, FullBackup, RestoreContext, Store as _};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use proto::error::{self, Code};
use serde::Deserialize;
use storage::disk::{Disk as _, OsDiskUnsynced};
use storage::fault::{Fault, FaultKind};
use tokio::sync::oneshot;

use super::NICENESS;
use super::host::{HISTORY_DIR, KEY_BYTES, check_room, replay_bytes};
use crate::backups::{Backups, random};
use crate::{Error, Member};

const LIMIT: usize = 20;
const LIMIT_MAX: usize = 100;
const RESULT_BYTES: usize = 2 << 20;
/// Memory for the result and the next object. The margin also makes a search stop earlier than a
/// restore test when memory runs low.
const MEMORY_MARGIN: u64 = 16 << 20;
const DISK_MARGIN: u64 = 64 << 20;
const ELSEWHERE: &str = "run `quorate keys history` on another machine";
const ENCRYPTED: &str =
    "the backups are encrypted; run `quorate keys history` with the secret key in --identity";

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Request {
    key: String,
    #[serde(default)]
    prefix: bool,
    #[serde(default)]
    revision: i64,
    limit: Option<usize>,
}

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

/// Permit for the one search that a member runs at a time.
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

fn parse(body: &[u8], newest: i64) -> Result<Query, String> {
    let request: Request = serde_json::from_slice(body).map_err(|why| why.to_string())?;
    let key = STANDARD.decode(request.key);
    let key = key.map_err(|_| "key must be in base64")?;
    let limit = request.limit.unwrap_or(LIMIT);

    if key.is_empty() && !request.prefix {
        return Err("key must not be empty".to_owned());
    }
    if !(1..=LIMIT_MAX).contains(&limit) {
        return Err(format!("limit must be between 1 and {LIMIT_MAX}"));
    }
    let revision = match request.revision {
        0 => newest,
        revision if (1..=newest).contains(&revision) => revision,
        _ => return Err(format!("revision must be between 0 and {newest}")),
    };

    Ok(Query {
        key: key.into(),
        is_prefix: request.prefix,
        revision,
        since_ms: 0,
        limit,
        bytes_max: RESULT_BYTES,
    })
}

/// Starts the search that the JSON in `body` describes. The caller must be root.
///
/// # Errors
/// The request is invalid, the member cannot read its backups, or another search is running.
pub fn start(member: &Arc<Member>, body: &[u8]) -> Result<Running, Error> {
    let query = parse(body, member.view.load().revision())
        .map_err(|why| Error::new(Code::InvalidArgument, format!("invalid request: {why}")))?;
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
        sender,
    };
    let boundary = member.metrics.console.clone();
    let work = move || {
        machine::process::set_thread_niceness(NICENESS);
        let result = boundary.run(|| job.run(query));
        let result = result.unwrap_or_else(|why| Err(Error::internal(why.to_string())));
        machine::allocator_trim::ask();

        // The caller may start the next search as soon as it has this result.
        drop(job.turn);
        let _ = job.sender.send(result);
    };

    let thread = std::thread::Builder::new().name("backup-history".into());
    thread
        .spawn(work)
        .map_err(|why| Error::new(Code::ResourceExhausted, why.to_string()))?;
    Ok(Running { progress, result })
}

struct Job {
    turn: Turn,
    /// Weak, so that a listing that hangs does not delay the member's stop.
    member: Weak<Member>,
    progress: Arc<Progress>,
    sender: oneshot::Sender<Result<String, Error>>,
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
    fn run(&self, query: Query) -> Result<String, Error> {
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
        let fits = self.check(&member, memory_bytes, disk_bytes);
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
                self.check(&member, 0, 0)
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

        let command = |words: &[String]| {
            Vec::from_iter(words.iter().map(|word| health::shell_quote(word))).join(" ")
        };
        let found = search.finish(Some(view.compact_revision()));
        Ok(found.to_json(&command).to_string())
    }

    /// Fails if the caller has left, or if the member cannot spare this much memory and disk.
    fn check(&self, member: &Member, memory_bytes: u64, disk_bytes: u64) -> Result<(), Fault> {
        let allowed = if self.sender.is_closed() {
            Err("the search was canceled".to_owned())
        } else {
            let memory_bytes = memory_bytes.saturating_add(MEMORY_MARGIN);
            check_room(
                member.settings(),
                memory_bytes,
                disk_bytes + DISK_MARGIN,
                ELSEWHERE,
            )
        };
        allowed.map_err(|why| Fault::new(FaultKind::NoMemory, why))
    }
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
