//! Chooses the objects that may go.

use std::collections::{BTreeMap, BTreeSet};

use crate::cleanup::Cleanup;
use crate::{DAY_MS, FullBackup, HOUR_MS, History, Inventory, Kind, Object, Point, Timeline};

/// The retention periods. Each timeline always keeps its last two full backups and the log after
/// them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Retention {
    /// To any moment.
    pub log_ms: u64,
    /// Retention of the first full backup of each day, and of each week.
    pub days: u64,
    pub weeks: u64,
}

impl Retention {
    /// The defaults of the `--backup-keep-*` options.
    pub const DEFAULT: Retention = Retention {
        log_ms: DAY_MS,
        days: 7,
        weeks: 5,
    };

    /// Keeps all that can be restored.
    pub(crate) const FOR_EVER: Retention = Retention {
        log_ms: u64::MAX,
        days: 0,
        weeks: 0,
    };

    /// The fields, in their order.
    #[must_use]
    pub fn periods(self) -> [u64; 3] {
        [self.log_ms, self.days, self.weeks]
    }

    /// Caps each period at the largest number that an object's name can have.
    #[must_use]
    pub fn from_periods(periods: [u64; 3]) -> Retention {
        let [log_ms, days, weeks] = periods.map(|period| period.min(i64::MAX as u64));
        Retention {
            log_ms,
            days,
            weeks,
        }
    }

    pub(crate) fn longest(self, other: Retention) -> Retention {
        Retention {
            log_ms: self.log_ms.max(other.log_ms),
            days: self.days.max(other.days),
            weeks: self.weeks.max(other.weeks),
        }
    }

    /// The age of the oldest point that must be restorable.
    #[must_use]
    pub fn reach_ms(self) -> u64 {
        let periods = self.calendar().into_iter();
        periods.fold(self.log_ms, |reach, (length, count)| {
            reach.max(length.saturating_mul(count))
        })
    }

    /// The length and the number of the periods whose first full backup is kept.
    fn calendar(self) -> [(u64, u64); 2] {
        [(DAY_MS, self.days), (7 * DAY_MS, self.weeks)]
    }

    /// Whether a full backup at `at` is kept after its log, as the first of a day or a week.
    pub(crate) fn outlasts_log(self, at: Point, full_backups: &[FullBackup]) -> bool {
        self.calendar().into_iter().any(|(period, count)| {
            let comes_first = |other: &FullBackup| {
                other.missing == 0
                    && other.at.index < at.index
                    && other.at.time_ms / period == at.time_ms / period
            };
            count > 0 && !full_backups.iter().any(comes_first)
        })
    }

    /// The deletions of the leader that writes `own`.
    pub(crate) fn cleanup(&self, inventory: &Inventory, own: Timeline, now_ms: u64) -> Cleanup {
        let listed = inventory
            .timelines
            .values()
            .flat_map(|h| h.objects.values());
        let written_ms = listed.map(|listed| listed.written_ms).max();
        // The store's clock limits the harm of ours. A full store still gets room.
        let now_ms = now_ms.min(written_ms.unwrap_or_default().saturating_add(DAY_MS));
        let mut cleanup = Cleanup::default();
        for (timeline, history) in managed(inventory, own) {
            let (surplus, expired) = self.of(history, now_ms);
            cleanup.objects.extend(surplus);
            let covered = inventory.omitted.covered.iter();
            cleanup
                .objects
                .extend(covered.filter(|object| object.timeline == timeline));
            if expired > history.expired() {
                cleanup.expired.insert(timeline, expired);
            }
        }
        cleanup
    }

    /// The surplus objects, and the index up to which the log has expired.
    fn of(&self, history: &History, now_ms: u64) -> (Vec<Object>, u64) {
        let full_backups = history.full_backups();
        // By the clock that makes it younger, unless that one was far ahead.
        let age = |full_backup: &FullBackup| {
            let times = [
                full_backup.at.time_ms,
                history.objects[&full_backup.head].written_ms,
            ];
            let times = times.into_iter().filter(|time| *time <= now_ms + DAY_MS);
            now_ms.saturating_sub(times.max().unwrap_or(now_ms))
        };
        let old = full_backups
            .iter()
            .take_while(|full_backup| age(full_backup) >= self.log_ms);
        let anchor = old.count().saturating_sub(1);
        let anchor = anchor.min(full_backups.len().saturating_sub(2));
        let floor = full_backups
            .get(anchor)
            .map_or(0, |full_backup| full_backup.at.index);

        let mut kept: BTreeSet<Object> = full_backups[anchor..]
            .iter()
            .map(|full_backup| full_backup.head)
            .collect();
        for (period, count) in self.calendar() {
            let mut seen = BTreeSet::new();
            let firsts = (full_backups.iter())
                .filter(|full_backup| seen.insert(full_backup.at.time_ms / period));
            let young =
                firsts.filter(|full_backup| age(full_backup) < count.saturating_mul(period));
            kept.extend(young.map(|full_backup| full_backup.head));
        }

        // For each full backup: whether its parts are needed, and when the last part was written.
        let mut parts: BTreeMap<(u64, u32), (Option<bool>, u64)> = BTreeMap::new();
        let (marked, end) = (history.expired(), history.restorable().unwrap_or_default());
        let expired = if anchor > 0 { floor } else { marked.min(floor) };
        let recorded = history
            .recorded_retention()
            .map_or(0, |(sequence, _)| sequence);
        let restore_test = history.restore_test().unwrap_or_default();
        let (mut surplus, covered) = (Vec::new(), covered(history));
        for (object, listed) in &history.objects {
            let goes = match object.kind {
                Kind::FullBackup { at, id, .. } => {
                    // A corrupt full backup expires with the log around it.
                    let goes = !kept.contains(object) && at.index <= floor;
                    let (is_needed, _) = parts.entry((at.index, id)).or_default();
                    *is_needed = (*is_needed).max(Some(!goes));
                    goes
                }
                Kind::Part { index, id, .. } => {
                    let (_, written_ms) = parts.entry((index, id)).or_default();
                    *written_ms = listed.written_ms.max(*written_ms);
                    false
                }
                Kind::Log(segment) => segment.last.index <= expired || covered.contains(object),
                Kind::Hashes(at) => at.index < floor,
                Kind::RestoreTest { index, time_ms } => (index, time_ms) < restore_test,
                Kind::Expired { index } => index < marked,
                Kind::Retention { sequence, .. } => sequence < recorded,
                Kind::Claim { .. } | Kind::Owner { .. } | Kind::Discarded { .. } => false,
                Kind::Stale { term, .. } => term <= end.term,
                // It is kept as long as any full backup that it may concern.
                Kind::Finding(finding) => {
                    (full_backups.first()).is_some_and(|oldest| oldest.at.index >= finding.index)
                }
            };
            surplus.extend(goes.then_some(*object));
        }
        surplus.extend(history.objects.keys().filter(|object| {
            let Kind::Part { index, id, .. } = object.kind else {
                return false;
            };
            // Without a head, the upload may still be running.
            let (is_needed, written_ms) = parts[&(index, id)];
            !is_needed.unwrap_or(now_ms < written_ms.saturating_add(HOUR_MS))
        }));
        (surplus, expired)
    }
}

/// The timelines in which the writer of `own` may delete: that one, and those whose cluster it
/// has replaced, unless they were written afterwards. A mere restore may be a drill, whose source
/// is idle but still running.
fn managed(inventory: &Inventory, own: Timeline) -> Vec<(Timeline, &History)> {
    let mut managed = Vec::from_iter(inventory.timelines.get(&own).map(|history| (own, history)));
    for (&timeline, history) in inventory.timelines.range(..own).rev() {
        if let Some(&(successor, later)) = managed.last()
            && timeline.is_replaced_by(successor)
            && let (Some(extent), Some(end)) = (later.extent(), history.tip())
            && inventory
                .conflict((successor, extent), (timeline, end))
                .is_none()
        {
            managed.push((timeline, history));
        }
    }
    managed
}

/// Log segments that another segment fully covers. The order is total, so two members that clean up
/// at once keep the same one.
pub(crate) fn covered(history: &History) -> BTreeSet<Object> {
    let mut segments: Vec<_> = history.segments().collect();
    segments.sort_by_key(|(_, p)| (p.first, std::cmp::Reverse(p.last.index), !p.begins));
    let mut end = 0;
    let covered = segments.into_iter().filter(|(_, segment)| {
        let is_covered = segment.last.index <= end;
        end = end.max(segment.last.index);
        is_covered
    });
    covered.map(|(object, _)| *object).collect()
}
