//! Lines about long work, on standard error.

use std::time::{Duration, Instant};

const EVERY: Duration = Duration::from_secs(1);

/// Prints at most one line a second, and none in the first.
pub struct Progress {
    line: String,
    shown: Instant,
}

impl Default for Progress {
    fn default() -> Self {
        Progress::new()
    }
}

impl Progress {
    pub fn new() -> Progress {
        Progress {
            line: String::new(),
            shown: Instant::now(),
        }
    }

    /// Prints the line if one is due, unless it repeats the last.
    pub fn show(&mut self, line: impl FnOnce() -> String) {
        let due = (self.shown.elapsed() >= EVERY).then(line);
        if let Some(line) = due.filter(|line| *line != self.line) {
            eprintln!("{line}");
            (self.line, self.shown) = (line, Instant::now());
        }
    }
}
