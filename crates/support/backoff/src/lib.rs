//! The retry policy: exponential backoff up to a limit, with jitter.
//!
//! Jitter keeps processes that failed together from retrying together. It shortens each pause by up
//! to a fifth and never lengthens one, so a limit is an upper bound.

use std::time::Duration;

/// The pauses between the attempts of one operation. To start over, use a copy of the initial value.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    /// The next pause, before the limit and the jitter.
    next: Duration,
    limit: Duration,
    /// A pause grows by itself divided by this number.
    growth_divisor: u32,
    /// `None` until the first pause draws a random seed, so that copies of a constant differ.
    seed: Option<u64>,
}

impl Backoff {
    /// A backoff with a random seed. Pauses grow by a quarter, so a retry is late by about a quarter
    /// of the time waited so far.
    pub const fn new(first: Duration, limit: Duration) -> Backoff {
        Backoff {
            next: first,
            limit,
            growth_divisor: 4,
            seed: None,
        }
    }

    /// Like [`Backoff::new`], for deterministic code: the pauses depend only on the arguments.
    pub const fn seeded(first: Duration, limit: Duration, seed: u64) -> Backoff {
        Backoff {
            seed: Some(seed),
            ..Backoff::new(first, limit)
        }
    }

    /// Doubles each pause instead, for attempts that are expensive.
    #[must_use]
    pub const fn doubling(self) -> Backoff {
        Backoff {
            growth_divisor: 1,
            ..self
        }
    }

    /// Skips `count` pauses, for callers that store the number of their failures.
    #[must_use]
    pub fn skip(mut self, count: u32) -> Backoff {
        for _ in 0..count {
            if self.is_at_limit() {
                break;
            }
            self.grow();
        }
        self.seed = self.seed.map(|seed| seed.wrapping_add(count.into()));
        self
    }

    /// Whether the pauses have stopped growing.
    pub fn is_at_limit(&self) -> bool {
        self.next >= self.limit
    }

    /// Returns the next pause.
    pub fn pause(&mut self) -> Duration {
        let seed = self.seed.unwrap_or_else(|| fastrand::u64(..));
        self.seed = Some(seed.wrapping_add(1));

        let full = self.next.min(self.limit);
        self.grow();
        full - full / 5 / 1024 * (mix(seed) % 1024) as u32
    }

    fn grow(&mut self) {
        self.next = self.next.saturating_add(self.next / self.growth_divisor);
    }
}

/// Maps consecutive numbers to unrelated ones (SplitMix64).
fn mix(seed: u64) -> u64 {
    let mut bits = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: Duration = Duration::from_secs(16);
    const LIMIT: Duration = Duration::from_secs(30);

    fn pauses(mut backoff: Backoff) -> [Duration; 5] {
        [(); 5].map(|()| backoff.pause())
    }

    #[test]
    fn a_backoff_grows_to_its_limit_and_jitter_takes_at_most_a_fifth() {
        for seed in 0..1000 {
            let gradual = Backoff::seeded(FIRST, LIMIT, seed);
            let doubling = Backoff::seeded(FIRST / 4, LIMIT, seed).doubling();
            for (backoff, seconds) in [
                (gradual, [16, 20, 25, 30, 30]),
                (doubling, [4, 8, 16, 30, 30]),
            ] {
                for (pause, full) in pauses(backoff).iter().zip(seconds.map(Duration::from_secs)) {
                    assert!((full * 4 / 5..=full).contains(pause), "{seed}: {pause:?}");
                }
            }
        }
    }

    #[test]
    fn only_backoffs_with_the_same_seed_are_in_step() {
        let seeded = |seed| pauses(Backoff::seeded(FIRST, LIMIT, seed));
        assert_eq!(seeded(1), seeded(1));
        assert_ne!(seeded(1), seeded(2));

        let random = Backoff::new(FIRST, LIMIT);
        assert_ne!(pauses(random), pauses(random));
    }

    #[test]
    fn a_backoff_resumes_from_a_count() {
        let backoff = Backoff::seeded(FIRST, LIMIT, u64::MAX);
        assert_eq!(
            [0, 1, 2, 3, 4].map(|count| backoff.skip(count).pause()),
            pauses(backoff)
        );
        assert!(backoff.skip(u32::MAX).is_at_limit());
    }
}
