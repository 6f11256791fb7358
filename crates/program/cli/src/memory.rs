//! Says why the system may kill a command that holds the index of all keys.
//!
//! It is only a warning: with swap the command may still finish, and in a disaster it should try.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use machine::shares::Share;
use storage::human::size;

const LOOK_EVERY: Duration = Duration::from_millis(10);

/// Runs a command, and warns once when it has three quarters of the memory that it may use.
pub fn watched<T>(command: impl FnOnce() -> T) -> T {
    let (running, ended) = mpsc::channel::<()>();
    let watch = move || {
        let limit = machine::memory::limit();
        while machine::memory::used().is_none_or(|used| used < Share::Tight.of(limit)) {
            if ended.recv_timeout(LOOK_EVERY) != Err(RecvTimeoutError::Timeout) {
                return;
            }
        }
        eprintln!(
            "warning: memory is short: this command is limited to {}, and needs about as much as a member with this data. If the system \
             kills it, raise the limit and run it again",
            size(limit)
        );
    };
    thread::scope(|scope| {
        // Without the thread only the warning is missing.
        let _ = thread::Builder::new().spawn_scoped(scope, watch);
        let _running = running;
        command()
    })
}
