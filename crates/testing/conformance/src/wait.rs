//! Waits for a state of a server, with a deadline.

use std::time::{Duration, Instant};

const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// Asks until there is an answer. Panics with `what` after `limit`.
///
/// The pauses grow from 20 to 200 ms, because a question may start a process.
#[track_caller]
pub fn for_answer<T>(limit: Duration, what: &str, mut ask: impl FnMut() -> Option<T>) -> T {
    let begun = Instant::now();
    loop {
        if let Some(answer) = ask() {
            return answer;
        }
        let waited = begun.elapsed();
        assert!(waited < limit, "not within {limit:?}: {what}");
        std::thread::sleep((waited / 10).clamp(PAUSE_MIN, PAUSE_MAX));
    }
}

/// Like [`for_answer`], for a condition.
#[track_caller]
pub fn until(limit: Duration, what: &str, mut is_true: impl FnMut() -> bool) {
    for_answer(limit, what, || is_true().then_some(()));
}
