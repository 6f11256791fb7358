//! The retry policy: exponential backoff up to a limit.

use std::time::Duration;

/// The pauses between the attempts of one operation.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    next: Duration,
    limit: Duration,
}

impl Backoff {
    pub const fn new(first: Duration, limit: Duration) -> Backoff {
        Backoff { next: first, limit }
    }

    /// Returns the next pause. Each is a quarter longer than the last, so a retry is late by about a
    /// quarter of the time waited so far.
    pub fn pause(&mut self) -> Duration {
        let pause = self.next.min(self.limit);
        self.next = pause + pause / 4;
        pause
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_to_the_limit() {
        let mut backoff = Backoff::new(Duration::from_secs(16), Duration::from_secs(30));
        assert_eq!(
            [(); 5].map(|()| backoff.pause().as_secs()),
            [16, 20, 25, 30, 30]
        );
    }
}
