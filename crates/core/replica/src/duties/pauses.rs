//! Computes the time by which the pauses of a leader extend a lease.
//!
//! A paused leader receives no renewal, so a pause should not count against a lease. But if all
//! pauses were added up, a leader that is starved of CPU would keep a dead owner's lock for many
//! times its TTL. So a lease is extended by the two longest pauses since its last renewal.
//!
//! That suffices for a live owner. A renewal that is sent within the TTL waits for the end of one
//! pause, and the extension is at least as long as that pause. The second pause covers a leader
//! that is stopped again before it has confirmed the renewal.
//!
//! A pause adds at most its own length to an extension, so it never revives an expired lease.

/// Most entries of [`Pauses::spans`]. Only a series of ever shorter pauses fills them. The oldest
/// leases then lose their longest pause, and keep the next ones.
const SPANS_MAX: usize = 32;

/// The pauses of one leadership. Time and memory do not depend on the number of leases.
#[derive(Debug, Default)]
pub(super) struct Pauses {
    now: PauseMark,
    /// Oldest first. A span also stands for the marks between its own and that of the next span.
    spans: Vec<Span>,
}

/// A moment in a leadership, as the number of pauses before it. The default is its start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PauseMark(u32);

/// The two longest pauses from a mark until now.
#[derive(Debug)]
struct Span {
    since: PauseMark,
    longest_us: u64,
    second_us: u64,
}

impl Pauses {
    /// Notes a pause that has just ended.
    pub(crate) fn add(&mut self, pause_us: u64) {
        self.spans.push(Span {
            since: self.now,
            longest_us: 0,
            second_us: 0,
        });
        self.now = PauseMark(self.now.0.saturating_add(1));

        for span in &mut self.spans {
            span.second_us = span.second_us.max(pause_us.min(span.longest_us));
            span.longest_us = span.longest_us.max(pause_us);
        }

        self.spans
            .dedup_by_key(|span| (span.longest_us, span.second_us));
        if self.spans.len() > SPANS_MAX {
            self.spans.remove(0);
        }
    }

    /// The mark for a lease that is granted or renewed now.
    pub(crate) fn mark(&self) -> PauseMark {
        self.now
    }

    /// The extension of a lease that was last renewed at `renewed`.
    pub(crate) fn extension_us(&self, renewed: PauseMark) -> u64 {
        if renewed == self.now {
            return 0;
        }
        let after = self.spans.partition_point(|span| span.since <= renewed);
        let span = &self.spans[after.saturating_sub(1)];
        span.longest_us.saturating_add(span.second_us)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_extension_is_the_sum_of_the_two_longest_pauses_since_the_mark() {
        // All sequences of six pauses with four lengths.
        for sequence in 0..4_u64.pow(6) {
            let lengths = [0, 1, 2, 3, 4, 5].map(|at| 1 << (sequence >> (2 * at) & 3));
            let mut pauses = Pauses::default();
            let mut marks = Vec::new();
            for length in lengths {
                marks.push(pauses.mark());
                pauses.add(length);
            }
            marks.push(pauses.mark());

            for (at, mark) in marks.into_iter().enumerate() {
                let mut since = lengths[at..].to_vec();
                since.sort_unstable();
                let expected: u64 = since.iter().rev().take(2).sum();
                assert_eq!(pauses.extension_us(mark), expected, "{lengths:?}, {at}");
            }
        }
    }

    #[test]
    fn ever_shorter_pauses_need_bounded_memory_and_keep_the_bound() {
        let mut pauses = Pauses::default();
        let start = pauses.mark();
        for length in (1..=1_000).rev() {
            let renewed = pauses.mark();
            pauses.add(length);
            assert!(pauses.spans.len() <= SPANS_MAX);
            assert_eq!(pauses.extension_us(renewed), length);
            assert!((length..=1_999).contains(&pauses.extension_us(start)));
        }
    }
}
