//! Passes lines to the thread that writes an output, so that a blocked output blocks no caller.

use std::io;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

/// Lines are dropped and counted while this many bytes are unwritten.
const BYTES_MAX: usize = 2 << 20;

/// Dropping it ends the thread, after the remaining lines.
pub(super) struct Queue(Arc<Shared>);

#[derive(Default)]
struct Shared {
    /// Never held during a write.
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    lines: Vec<String>,
    /// Includes the lines that the thread has taken.
    unwritten_bytes: usize,
    dropped: u64,
    is_closed: bool,
}

impl Queue {
    /// `describe_gap` makes the line that reports a number of dropped ones.
    pub(super) fn start(
        write: impl FnMut(&str) + Send + 'static,
        describe_gap: impl Fn(u64) -> String + Send + 'static,
    ) -> io::Result<Queue> {
        let shared = Arc::new(Shared::default());
        let queue = Queue(shared.clone());
        std::thread::Builder::new()
            .name("log-output".into())
            .spawn(move || shared.run(write, describe_gap))?;
        Ok(queue)
    }

    pub(super) fn push(&self, line: String) {
        let mut state = self.0.lock();
        if state.unwritten_bytes >= BYTES_MAX {
            state.dropped += 1;
        } else {
            state.unwritten_bytes += line.len();
            state.lines.push(line);
        }
        drop(state);
        self.0.changed.notify_all();
    }

    pub(super) fn dropped(&self) -> u64 {
        self.0.lock().dropped
    }

    /// Waits until all lines are written, or until the deadline.
    pub(super) fn flush(&self, deadline: Instant) {
        let limit = deadline.saturating_duration_since(Instant::now());
        drop(
            self.0
                .changed
                .wait_timeout_while(self.0.lock(), limit, |state| state.unwritten_bytes > 0),
        );
    }
}

impl Drop for Queue {
    fn drop(&mut self) {
        self.0.lock().is_closed = true;
        self.0.changed.notify_all();
    }
}

impl Shared {
    fn run(&self, mut write: impl FnMut(&str), describe_gap: impl Fn(u64) -> String) {
        let mut reported = 0;
        loop {
            let is_idle = |state: &mut State| {
                state.lines.is_empty() && state.dropped == reported && !state.is_closed
            };
            let mut state = self
                .changed
                .wait_while(self.lock(), is_idle)
                .unwrap_or_else(PoisonError::into_inner);
            let (lines, dropped, is_closed) = (
                std::mem::take(&mut state.lines),
                state.dropped,
                state.is_closed,
            );
            drop(state);
            lines.iter().for_each(|line| write(line));
            if dropped > reported {
                write(&describe_gap(dropped - reported));
                reported = dropped;
            }
            self.lock().unwritten_bytes -= lines.iter().map(String::len).sum::<usize>();
            self.changed.notify_all();
            if is_closed {
                return;
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_blocked_output_drops_the_excess_and_reports_it() {
        let (sender, output) = std::sync::mpsc::sync_channel(0);
        let write = move |line: &str| sender.send(line.trim().to_owned()).unwrap();
        let queue = Queue::start(write, |count| format!("{count} dropped")).unwrap();
        for name in ["a", "b", "c"] {
            queue.push(name.to_owned() + &" ".repeat(BYTES_MAX / 2));
        }
        queue.flush(Instant::now() + std::time::Duration::from_millis(1));
        assert_eq!(queue.dropped(), 1);
        drop(queue);
        assert_eq!(Vec::from_iter(output), ["a", "b", "1 dropped"]);
    }
}
