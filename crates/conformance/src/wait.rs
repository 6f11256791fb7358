//! Waits for a state of a server, with a deadline.

use std::time::{Duration, Instant};

/// Asks until there is an answer. Panics with `what` after `limit`.
#[track_caller]
pub fn for_answer<T>(limit: Duration, what: &str, mut ask: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + limit;
    loop {
        if let Some(answer) = ask() {
            return answer;
        }
        assert!(Instant::now() < deadline, "not within {limit:?}: {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Like [`for_answer`], for a condition.
#[track_caller]
pub fn until(limit: Duration, what: &str, mut is_true: impl FnMut() -> bool) {
    for_answer(limit, what, || is_true().then_some(()));
}
