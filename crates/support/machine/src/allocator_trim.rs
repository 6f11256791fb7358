//! Lets each thread return the free memory that the allocator holds for it.
//!
//! Only the thread itself can return this reserve. The reserves can total 10 MiB or more, which a
//! member with little memory can't spare: it would reject puts even after all keys are deleted. So
//! while memory is short, each idle thread returns its reserve once a second.
//!
//! Threads also do so on a timer. Memory that one thread has allocated and another has freed stays
//! with the first thread until it runs again: 10 to 20 MiB on an idle member.
//!
//! During [`Churn`] the allocator should keep freed memory, which would be allocated again at once.

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, SystemTime};

use crossbeam_channel::{Receiver, RecvTimeoutError};
use tokio::sync::Notify;

use crate::shares::Share;

/// Longest sleep of a thread without an event loop. Other threads may free its memory meanwhile.
pub const SLEEP_MAX: Duration = Duration::from_secs(1);

static RETURN: OnceLock<fn()> = OnceLock::new();
/// The second in which the threads were last asked.
static ASKED: AtomicU64 = AtomicU64::new(0);
/// Wakes the threads that have an event loop.
static ASKING: Notify = Notify::const_new();

thread_local! {
    /// The value of [`ASKED`] when this thread last returned its reserve.
    static DONE: Cell<u64> = const { Cell::new(0) };
}

/// Sets the allocator's function that returns the reserve of the calling thread.
pub fn set_allocator(function: fn()) {
    // A second call could only come from a second main function.
    let _ = RETURN.set(function);
}

/// Asks all threads to return their reserves.
pub fn ask() {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    ASKED.store(now.map_or(1, |now| now.as_secs()), Ordering::Relaxed);
    ASKING.notify_waiters();
}

/// Calls [`give`] whenever the threads are asked. Runs beside the other tasks of a thread, and
/// never returns.
pub async fn give_when_asked() {
    loop {
        ASKING.notified().await;
        give();
    }
}

/// Iterates over the jobs in a channel, and returns the thread's reserve between them.
pub fn jobs<T>(jobs: &Receiver<T>) -> impl Iterator<Item = T> {
    std::iter::from_fn(|| {
        loop {
            give();
            match jobs.recv_timeout(SLEEP_MAX) {
                Err(RecvTimeoutError::Timeout) => {}
                job => return job.ok(),
            }
        }
    })
}

/// Whether [`give`] has something to do.
pub fn is_asked() -> bool {
    DONE.get() != ASKED.load(Ordering::Relaxed)
}

/// Returns the reserve of this thread if it was asked to since the last time.
pub fn give() {
    let asked = ASKED.load(Ordering::Relaxed);
    if DONE.replace(asked) != asked
        && let Some(function) = RETURN.get()
    {
        function();
    }
}

/// Churn begins when this many bytes are released and mapped again in each of [`CHURN_SECONDS`]
/// consecutive seconds.
const CHURN_BYTES: u64 = 16 << 20;
const CHURN_SECONDS: u32 = 3;
/// Churn begins at once if [`CHURN_BYTES`] are mapped during this many checkpoints, within a
/// second. The cause is then a stream of writes, and not a single large request.
const CHURN_CHECKPOINTS: u64 = 3;
/// Churn ends after a second with less CPU time than this: the load is over.
const BUSY_MS: u64 = 50;
/// Churn also ends when the resident memory has grown by this much, and may then begin again.
const HELD_BYTES_MAX: u64 = 96 << 20;
/// A member can afford to hold memory if it uses at most half of its limit, and the other half is
/// this large.
const ROOM_BYTES: u64 = 1 << 30;

static CHECKPOINTS: Mutex<u64> = Mutex::new(0);
static CHECKPOINTED: Condvar = Condvar::new();

fn checkpoints() -> MutexGuard<'static, u64> {
    CHECKPOINTS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Counts a finished checkpoint, for [`Churn`].
pub fn count_checkpoint() {
    *checkpoints() += 1;
    CHECKPOINTED.notify_all();
}

/// Detects when the allocator should keep freed memory.
///
/// Large values pass through buffers that each checkpoint frees. If their pages are released, the
/// kernel must clear and map each of them again, which takes an eighth of the CPU time of 5 KB
/// puts. Keeping them takes about 50 MiB, so a member with a small limit spends the CPU time
/// instead.
#[derive(Default)]
pub struct Churn {
    last: Option<Usage>,
    /// Consecutive seconds in which at least [`CHURN_BYTES`] were mapped again.
    seconds: u32,
    /// The resident bytes when the churn began. `None` if there is no churn.
    held_from: Option<u64>,
}

/// The counters of this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Usage {
    /// Total bytes of the pages that the process has faulted in.
    mapped: u64,
    resident: u64,
    cpu_ms: u64,
    checkpoints: u64,
}

impl Usage {
    /// The counts now; `None` if they cannot be read.
    pub fn of_this_process() -> Option<Usage> {
        let usage = crate::process::usage()?;
        Some(Usage {
            mapped: usage.faulted_bytes,
            resident: usage.resident_bytes,
            cpu_ms: usage.cpu.as_millis() as u64,
            checkpoints: *checkpoints(),
        })
    }
}

impl Churn {
    /// Sleeps for a second, or until heavy writes may begin a churn.
    pub fn sleep(&self) {
        let count = checkpoints();
        let enough = *count + CHURN_CHECKPOINTS;
        let waits = |count: &mut u64| self.held_from.is_some() || *count < enough;
        drop(CHECKPOINTED.wait_timeout_while(count, Duration::from_secs(1), waits));
    }

    /// Records the counters; call it after each sleep. Returns whether freed memory should be kept.
    /// Calls `limit`, which returns the memory limit, only if the result depends on it.
    pub fn is_on(&mut self, now: Usage, limit: impl FnOnce() -> u64) -> bool {
        let last = self.last.replace(now).unwrap_or(now);

        // Pages that were faulted in without growing the resident set replaced released ones.
        let grown = now.resident.saturating_sub(last.resident);
        let again = now.mapped.saturating_sub(last.mapped + grown);
        let is_much = again >= CHURN_BYTES && self.held_from.is_none();
        self.seconds = if is_much {
            self.seconds.saturating_add(1)
        } else {
            0
        };

        let is_writing = now.checkpoints >= last.checkpoints + CHURN_CHECKPOINTS
            && now.mapped >= last.mapped + CHURN_BYTES;
        let begins = (is_writing || self.seconds >= CHURN_SECONDS).then_some(now.resident);

        self.held_from = self.held_from.or(begins).filter(|from| {
            now.cpu_ms >= last.cpu_ms + BUSY_MS
                && now.resident <= from + HELD_BYTES_MAX
                && Share::AllocatorHolds.of(limit()) >= now.resident.max(ROOM_BYTES)
        });
        self.held_from.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A second: MiB mapped in it, MiB resident after it, and ms of processor time.
    type Second = (u64, u64, u64);
    const CHURNING: Second = (80, 50, 500);

    /// For each second, `#` if memory is held after it.
    fn churn(limit_mib: u64, seconds: &[Second]) -> String {
        churn_with_checkpoints(2, limit_mib, seconds)
    }

    fn churn_with_checkpoints(per_second: u64, limit_mib: u64, seconds: &[Second]) -> String {
        let mut checkpoints = 0;
        let (mut churn, mut mapped, mut cpu_ms) = (Churn::default(), 0, 0);
        let verdict = |(more, resident, ms): &Second| {
            (mapped, cpu_ms) = (mapped + (more << 20), cpu_ms + ms);
            checkpoints += per_second;
            let now = Usage {
                checkpoints,
                mapped,
                resident: resident << 20,
                cpu_ms,
            };
            match churn.is_on(now, || limit_mib << 20) {
                true => '#',
                false => '.',
            }
        };
        seconds.iter().map(verdict).collect()
    }

    #[test]
    fn memory_that_is_taken_again_and_again_is_held_until_the_load_ends() {
        let after = [(0, 90, 500), (0, 90, 10), CHURNING];
        assert_eq!(
            churn(8192, &[&[CHURNING; 4], &after[..]].concat()),
            "...##.."
        );
    }

    #[test]
    fn heavy_writes_hold_memory_at_once_under_the_same_limits() {
        assert_eq!(churn_with_checkpoints(3, 8192, &[CHURNING; 3]), ".##");
        assert_eq!(churn_with_checkpoints(3, 1024, &[CHURNING; 3]), "...");
        assert_eq!(churn_with_checkpoints(3, 8192, &[(1, 50, 500); 3]), "...");
    }

    #[test]
    fn growth_is_no_churn_and_ends_it() {
        let growing: Vec<Second> = (1..6).map(|n| (80, 80 * n, 500)).collect();
        assert_eq!(churn(8192, &growing), ".....");
        assert_eq!(
            churn(8192, &[&[CHURNING; 4], &growing[..]].concat()),
            "...##...."
        );
    }

    #[test]
    fn memory_is_not_held_under_a_small_limit_or_near_a_large_one() {
        assert_eq!(churn(1024, &[CHURNING; 5]), ".....");
        assert_eq!(churn(4096, &[(80, 2000, 500); 5]), "...##");
        assert_eq!(churn(4096, &[(80, 2100, 500); 5]), ".....");
    }

    thread_local! {
        /// Threads of other tests give, too.
        static CALLS: Cell<u32> = const { Cell::new(0) };
    }

    #[test]
    fn a_thread_returns_its_reserve_once_for_each_time_it_is_asked() {
        set_allocator(|| CALLS.set(CALLS.get() + 1));
        let given = || {
            give();
            CALLS.get()
        };
        assert_eq!(given(), 0);
        ask();
        assert_eq!([given(), given()], [1, 1]);
    }
}
