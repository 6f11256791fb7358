//! The time that a mirror and its readers use.

use std::time::{Duration, SystemTime};

use tokio::time::Instant;

/// Milliseconds that begin at the Unix time of the start, and then follow the monotonic clock. So a
/// time from before the start can be expressed, and setting the system's clock expires nothing.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    started: Instant,
    started_ms: u64,
}

impl Clock {
    pub(crate) fn start() -> Clock {
        Clock {
            started: Instant::now(),
            started_ms: unix_ms(SystemTime::now()),
        }
    }

    pub(crate) fn now_ms(self) -> u64 {
        self.started_ms + self.started.elapsed().as_millis() as u64
    }

    pub(crate) fn instant_of(self, ms: u64) -> Instant {
        self.started + Duration::from_millis(ms.saturating_sub(self.started_ms))
    }
}

pub(crate) fn unix_ms(time: SystemTime) -> u64 {
    let since = time.duration_since(SystemTime::UNIX_EPOCH);
    since.unwrap_or_default().as_millis() as u64
}
