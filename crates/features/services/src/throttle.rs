//! Keeps clients and their keys from filling the log.

use std::cell::Cell;

const LINES_MAX: u32 = 20;
const PERIOD_MS: u64 = 60_000;

/// Allows a few lines a minute.
#[derive(Debug, Default)]
pub(crate) struct Throttle {
    period: Cell<u64>,
    lines: Cell<u32>,
}

impl Throttle {
    pub(crate) fn allows(&self, now_ms: u64) -> bool {
        if self.period.replace(now_ms / PERIOD_MS) != now_ms / PERIOD_MS {
            self.lines.set(0);
        }
        let lines = self.lines.replace(self.lines.get().saturating_add(1));
        if lines == LINES_MAX {
            tracing::warn!("suppressing further warnings; see `quorate service list` for all");
        }
        lines < LINES_MAX
    }
}
