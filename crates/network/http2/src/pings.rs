//! Notices clients that ping too often, or send nothing but frames without a purpose. Source for
//! pings: grpc-go `internal/transport/http2_server.go`, `handlePing`.

use std::time::Duration;

/// Pings that may come too early. The next one ends the connection.
const STRIKES_MAX: u32 = 2;
/// Shortest interval between the pings of a client without a call in progress.
const IDLE_GAP: Duration = Duration::from_secs(2 * 60 * 60);
/// Frames in a row that bring nothing.
const IDLE_FRAMES_MAX: u32 = 10_000;

/// Counts the pings that came too early since we last sent part of an answer.
#[derive(Debug)]
pub(crate) struct Strikes {
    /// Shortest interval between the pings of a client with a call in progress.
    gap: Duration,
    last: Option<Duration>,
    count: u32,
    /// Whether part of an answer was sent since the last ping. Then the client may ping: to measure
    /// the latency, or because it has a new call.
    has_sent: bool,
    /// How many more frames the client may send that bring nothing.
    idle_frames: u32,
}

impl Strikes {
    pub(crate) fn new(gap: Duration) -> Self {
        Strikes {
            gap,
            last: None,
            count: 0,
            has_sent: false,
            idle_frames: IDLE_FRAMES_MAX,
        }
    }

    /// Part of an answer was sent. The client may open two windows when it reads that, which may be
    /// long after we have sent the last part.
    pub(crate) fn sent(&mut self) {
        self.has_sent = true;
        self.idle_frames = self.idle_frames.saturating_add(2);
        self.useful();
    }

    /// A frame brought something.
    pub(crate) fn useful(&mut self) {
        self.idle_frames = self.idle_frames.max(IDLE_FRAMES_MAX);
    }

    /// Counts a frame that brings nothing. Returns whether it was one too many.
    pub(crate) fn idle(&mut self) -> bool {
        let left = self.idle_frames.checked_sub(1);
        self.idle_frames = left.unwrap_or(0);
        left.is_none()
    }

    /// Counts a ping. Returns whether it was one too many.
    pub(crate) fn ping(&mut self, now: Duration, has_calls: bool) -> bool {
        let last = self.last.replace(now);
        if std::mem::take(&mut self.has_sent) {
            self.count = 0;
            return false;
        }
        let gap = if has_calls { self.gap } else { IDLE_GAP };
        if last.is_some_and(|last| now - last < gap) {
            self.count += 1;
        }
        self.count > STRIKES_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends pings `gap_s` apart. Returns for each one whether it was one too many.
    fn pings(strikes: &mut Strikes, gap_s: u64, count: u64, has_calls: bool) -> Vec<bool> {
        let at = |n| Duration::from_secs(n * gap_s);
        (0..count).map(|n| strikes.ping(at(n), has_calls)).collect()
    }

    #[test]
    fn the_fourth_ping_in_a_row_is_too_many_with_and_without_a_call() {
        let new = || Strikes::new(Duration::from_secs(5));
        assert_eq!(pings(&mut new(), 60, 4, false), [false, false, false, true]);
        assert_eq!(pings(&mut new(), 5, 20, true), [false; 20]);
        assert_eq!(pings(&mut new(), 4, 4, true), [false, false, false, true]);
    }

    #[test]
    fn a_client_that_is_sent_something_starts_anew() {
        let mut strikes = Strikes::new(Duration::from_secs(5));
        for _ in 0..100 {
            assert_eq!(pings(&mut strikes, 0, 3, true), [false; 3]);
            strikes.sent();
        }
        assert_eq!(pings(&mut strikes, 0, 4, true), [false, false, false, true]);
    }
}
