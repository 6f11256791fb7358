//! Counters that many threads update: plain atomics, read when the metrics page is built.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Value that only grows.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    pub fn inc(&self) {
        self.add(1);
    }

    pub fn add(&self, count: u64) {
        self.0.fetch_add(count, Ordering::Relaxed);
    }

    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// Value that goes up and down.
#[derive(Debug, Default)]
pub struct Gauge(AtomicU64);

impl Gauge {
    pub fn set(&self, value: u64) {
        self.0.store(value, Ordering::Relaxed);
    }

    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    /// Counts one more until the returned guard is dropped.
    pub fn begin(&self) -> InProgress<'_> {
        self.0.fetch_add(1, Ordering::Relaxed);
        InProgress(self)
    }
}

/// Guard of an operation that a [`Gauge`] counts while it runs.
pub struct InProgress<'a>(&'a Gauge);

impl Drop for InProgress<'_> {
    fn drop(&mut self) {
        self.0.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Counts of durations by upper bounds.
#[derive(Debug)]
pub struct Histogram {
    /// Ascending, in seconds unless the name of the metric says otherwise.
    bounds: Box<[f64]>,
    /// One count for each bound, and one for values above the last bound.
    counts: Box<[AtomicU64]>,
    sum_ns: AtomicU64,
}

impl Histogram {
    /// Makes `count` bounds: `first`, twice that, and so on, in seconds.
    pub fn new(first: f64, count: usize) -> Self {
        let bounds = std::iter::successors(Some(first), |bound| Some(bound * 2.0));
        Histogram::with_bounds(&bounds.take(count).collect::<Vec<f64>>())
    }

    /// Uses the given bounds, ascending and in seconds.
    pub fn with_bounds(bounds: &[f64]) -> Self {
        Histogram {
            bounds: bounds.into(),
            counts: (0..=bounds.len()).map(|_| AtomicU64::new(0)).collect(),
            sum_ns: AtomicU64::new(0),
        }
    }

    pub fn observe(&self, duration: Duration) {
        self.observe_several(duration, 1);
    }

    /// Counts `times` operations of the same duration.
    pub fn observe_several(&self, duration: Duration, times: u64) {
        let seconds = duration.as_secs_f64();
        let bucket = self.bounds.iter().take_while(|bound| seconds > **bound);
        self.counts[bucket.count()].fetch_add(times, Ordering::Relaxed);
        let ns = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        let ns = ns.saturating_mul(times);
        self.sum_ns.fetch_add(ns, Ordering::Relaxed);
    }

    /// Counts a duration in a histogram whose bounds are milliseconds.
    pub fn observe_ms(&self, duration: Duration) {
        self.observe(duration * 1_000);
    }

    /// Adds all that another histogram with the same bounds has counted.
    pub fn merge(&self, other: &Histogram) {
        for (to, count) in self.counts.iter().zip(other.counts()) {
            to.fetch_add(count, Ordering::Relaxed);
        }
        let sum_ns = other.sum_ns.load(Ordering::Relaxed);
        self.sum_ns.fetch_add(sum_ns, Ordering::Relaxed);
    }

    /// Upper bounds, ascending, in seconds.
    pub fn bounds(&self) -> &[f64] {
        &self.bounds
    }

    /// The count of each bucket: for each bound the values up to it and above the previous one,
    /// then the values above the last bound.
    pub fn counts(&self) -> impl Iterator<Item = u64> {
        self.counts
            .iter()
            .map(|count| count.load(Ordering::Relaxed))
    }

    /// Sum of everything observed.
    pub fn sum(&self) -> Duration {
        Duration::from_nanos(self.sum_ns.load(Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_counts_in_the_first_bucket_that_holds_it() {
        let histogram = Histogram::new(0.001, 3);
        for us in [1000, 1001, 4000, 4001, 9_000_000] {
            histogram.observe(Duration::from_micros(us));
        }
        let counts: Vec<u64> = histogram.counts().collect();
        assert_eq!(counts, [1, 1, 1, 2]);
    }
}
