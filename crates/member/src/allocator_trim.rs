//! Lets each thread return the free memory that the allocator holds for it.
//!
//! Only the thread itself can return it. Together that can be 10 MiB and more, which a member with
//! little memory can't spare: it would reject puts even after all keys are deleted. So while
//! memory is short, each thread returns its reserve when it has no work, once a second.
//!
//! They also do so after a [`Burst`]. Memory that one thread has taken and another one has freed stays
//! with the first one until it works again: 10 to 20 MiB on a member at rest.

use std::cell::Cell;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime};

use crossbeam_channel::{Receiver, RecvTimeoutError};
use tokio::sync::Notify;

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

/// Runs beside the other tasks of a thread, and never returns.
pub async fn give_when_asked() {
    loop {
        ASKING.notified().await;
        give();
    }
}

/// The jobs of a thread that waits for a channel. It returns its reserve between them.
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

/// Growth of the used memory that counts as a burst.
const BURST_BYTES: u64 = 8 << 20;
/// Times after its end at which the threads are asked. Before the second one, a checkpoint has freed
/// the last records.
const ASKED_AFTER: [Duration; 2] = [Duration::from_secs(2), Duration::from_secs(7)];

/// Notices when the used memory has grown, and grows no more. Returning reserves takes time on a
/// large heap, so it is not done without a reason.
#[derive(Default)]
pub struct Burst {
    /// The use when it last grew by [`BURST_BYTES`], or a lower one since.
    level: u64,
    grown: Option<Instant>,
    /// How often the threads were asked since then.
    asked: usize,
}

impl Burst {
    /// Notes the bytes in use. Returns whether to [`ask`] now.
    pub fn is_over(&mut self, used: u64, now: Instant) -> bool {
        self.level = self.level.min(used);
        if used >= self.level + BURST_BYTES {
            (self.level, self.grown, self.asked) = (used, Some(now), 0);
        }
        let due = self.grown.zip(ASKED_AFTER.get(self.asked));
        let is_due = due.is_some_and(|(grown, after)| now >= grown + *after);
        self.asked += usize::from(is_due);
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threads_are_asked_twice_after_a_burst_and_not_for_small_changes() {
        let (mut burst, start) = (Burst::default(), Instant::now());
        let used_mib = |second| match second {
            0..5 => 20 * second,
            5..30 => 40 + second % 4,
            _ => 60,
        };
        let seconds = (0..60).filter(|second| {
            burst.is_over(
                used_mib(*second) << 20,
                start + Duration::from_secs(*second),
            )
        });
        assert_eq!(seconds.collect::<Vec<_>>(), [6, 11, 32, 37]);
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
