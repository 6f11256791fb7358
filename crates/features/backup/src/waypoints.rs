//! Remembers the times and revisions of entries that await upload, because the WAL has neither.

use std::collections::VecDeque;

use crate::Point;

/// Batches within this time share a waypoint.
const RESOLUTION_MS: u64 = 10;
/// Beyond this number, the resolution is lowered.
const COUNT_MAX: usize = 16_384;
/// Waypoints are merged only up to this size, which keeps uploads small.
const MERGED_BYTES_MAX: u64 = 512 << 10;

/// A point at which a log segment can end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Waypoint {
    pub at: Point,
    /// Size of the entries since the previous waypoint.
    pub bytes: u64,
}

impl Waypoint {
    /// A point whose distance from the previous one is unknown.
    pub fn detached(at: Point) -> Waypoint {
        Waypoint {
            at,
            bytes: u32::MAX.into(),
        }
    }
}

/// By ascending index.
#[derive(Default)]
pub(crate) struct Waypoints(VecDeque<Waypoint>);

impl Waypoints {
    /// Ignores a replayed entry, which keeps its first time.
    pub(crate) fn push(&mut self, new: Waypoint) {
        if self
            .0
            .back()
            .is_some_and(|last| last.at.index >= new.at.index)
        {
            return;
        }
        self.merge(new, RESOLUTION_MS);
        if self.0.len() > COUNT_MAX {
            self.thin();
        }
    }

    fn merge(&mut self, new: Waypoint, resolution_ms: u64) {
        if let Some(last) = self.0.back_mut()
            && last.at.time_ms <= new.at.time_ms
            && last.at.time_ms / resolution_ms == new.at.time_ms / resolution_ms
            && last.bytes + new.bytes <= MERGED_BYTES_MAX
        {
            last.at = new.at;
            last.bytes += new.bytes;
        } else {
            self.0.push_back(new);
        }
    }

    fn thin(&mut self) {
        let wanted = COUNT_MAX * 3 / 4;
        for doublings in 1..24 {
            for waypoint in std::mem::take(&mut self.0) {
                self.merge(waypoint, RESOLUTION_MS << doublings);
            }
            if self.0.len() <= wanted {
                return;
            }
        }
        self.0.drain(..self.0.len() - wanted);
    }

    pub(crate) fn after(&self, index: u64) -> impl Iterator<Item = &Waypoint> {
        self.0.range(self.count_through(index)..)
    }

    pub(crate) fn forget_through(&mut self, index: u64) {
        self.0.drain(..self.count_through(index));
    }

    fn count_through(&self, index: u64) -> usize {
        self.0
            .partition_point(|waypoint| waypoint.at.index <= index)
    }

    /// The points of one upload after `sent`: up to `applied`, `bytes_max`, or a jump of the clock.
    pub(crate) fn next_segment(&self, sent: u64, applied: u64, bytes_max: u64) -> Vec<Point> {
        let (mut points, mut bytes) = (Vec::<Point>::new(), 0);
        for next in self.after(sent).take_while(|next| next.at.index <= applied) {
            bytes += next.bytes;
            if points
                .last()
                .is_some_and(|last| bytes > bytes_max || next.at.time_ms < last.time_ms)
            {
                break;
            }
            points.push(next.at);
        }
        points
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_outage_lowers_the_resolution_evenly() {
        let mut waypoints = Waypoints::default();
        for index in 1..=100_000 {
            let at = Point {
                index,
                time_ms: 10 * index,
                ..Point::default()
            };
            waypoints.push(Waypoint { at, bytes: 1 });
        }
        assert!(waypoints.0.len() <= COUNT_MAX);
        assert!(waypoints.after(0).all(|waypoint| waypoint.bytes <= 16));
        assert_eq!(
            waypoints
                .after(0)
                .map(|waypoint| waypoint.bytes)
                .sum::<u64>(),
            100_000
        );
    }
}
