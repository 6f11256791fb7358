//! Chooses the objects that may go.

use std::collections::{BTreeMap, BTreeSet};

use crate::cleanup::Cleanup;
use crate::{Base, DAY_MS, HOUR_MS, History, Inventory, Kind, Line, Object};

/// The ages that a restore must reach. The last two bases of each line, and the log after them, stay in any case.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retention {
    /// To any moment.
    pub log_ms: u64,
    /// To the first base of each day, and of each week.
    pub days: u64,
    pub weeks: u64,
}

impl Retention {
    /// Keeps all that can be restored.
    pub(crate) const FOR_EVER: Retention = Retention {
        log_ms: u64::MAX,
        days: 0,
        weeks: 0,
    };

    /// The deletions of the leader that writes `own`.
    pub(crate) fn cleanup(&self, inventory: &Inventory, own: Line, now_ms: u64) -> Cleanup {
        let listed = inventory.lines.values().flat_map(|h| h.objects.values());
        let written_ms = listed.map(|listed| listed.written_ms).max();
        // The store's clock limits the harm of ours. A full store still gets room.
        let now_ms = now_ms.min(written_ms.unwrap_or_default().saturating_add(DAY_MS));
        let mut cleanup = Cleanup {
            is_partial: inventory.omitted.count > 0,
            ..Cleanup::default()
        };
        for (line, history) in managed(inventory, own) {
            let (surplus, expired) = self.of(history, now_ms);
            cleanup.objects.extend(surplus);
            let covered = inventory.omitted.covered.iter();
            cleanup
                .objects
                .extend(covered.filter(|object| object.line == line));
            if expired > history.expired() {
                cleanup.expired.insert(line, expired);
            }
        }
        cleanup
    }

    /// The surplus objects, and the index up to which the log has expired.
    fn of(&self, history: &History, now_ms: u64) -> (Vec<Object>, u64) {
        let bases = history.bases();
        // By the clock that makes it younger, unless that one was far ahead.
        let age = |base: &Base| {
            let times = [base.at.time_ms, history.objects[&base.head].written_ms];
            let times = times.into_iter().filter(|time| *time <= now_ms + DAY_MS);
            now_ms.saturating_sub(times.max().unwrap_or(now_ms))
        };
        let old = bases.iter().take_while(|base| age(base) >= self.log_ms);
        let anchor = old.count().saturating_sub(1);
        let anchor = anchor.min(bases.len().saturating_sub(2));
        let floor = bases.get(anchor).map_or(0, |base| base.at.index);

        let mut kept: BTreeSet<Object> = bases[anchor..].iter().map(|base| base.head).collect();
        for (period, count) in [(DAY_MS, self.days), (7 * DAY_MS, self.weeks)] {
            let mut seen = BTreeSet::new();
            let firsts = (bases.iter()).filter(|base| seen.insert(base.at.time_ms / period));
            let young = firsts.filter(|base| age(base) < count.saturating_mul(period));
            kept.extend(young.map(|base| base.head));
        }

        // For each base: whether its parts are needed, and when the last one was written.
        let mut parts: BTreeMap<(u64, u32), (Option<bool>, u64)> = BTreeMap::new();
        let (marked, end) = (history.expired(), history.restorable().unwrap_or_default());
        let expired = if anchor > 0 { floor } else { marked.min(floor) };
        let proof = history.proof().unwrap_or_default();
        let (mut surplus, covered) = (Vec::new(), covered(history));
        for (object, listed) in &history.objects {
            let goes = match object.kind {
                Kind::Base { at, id, .. } => {
                    // A damaged base goes when the log around it does.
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
                Kind::Log(piece) => piece.last.index <= expired || covered.contains(object),
                Kind::Hashes(at) => at.index < floor,
                Kind::Proof { index, time_ms } => (index, time_ms) < proof,
                Kind::Expired { index } => index < marked,
                Kind::Stale { term, .. } => term <= end.term,
                // It stays as long as a base that it may concern.
                Kind::Finding(finding) => {
                    (bases.first()).is_some_and(|oldest| oldest.at.index >= finding.index)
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

/// The timelines in which the writer of `own` may delete: that one, and those that it was restored
/// from, unless they were written after the restore. Any other may be a running cluster's, or the
/// only copy of data that this cluster has lost.
fn managed(inventory: &Inventory, own: Line) -> Vec<(Line, &History)> {
    let mut managed = Vec::from_iter(inventory.lines.get(&own).map(|history| (own, history)));
    for (&line, history) in inventory.lines.range(..own).rev() {
        if let Some(&(heir, later)) = managed.last()
            && line.cluster_id != heir.cluster_id
            && line.is_kin(heir.cluster_id)
            && let (Some(extent), Some(end)) = (later.extent(), history.tip())
            && inventory.conflict((heir, extent), (line, end)).is_none()
        {
            managed.push((line, history));
        }
    }
    managed
}

/// Pieces whose entries are all in one other piece. The order is total, so two members that clean up at
/// once keep the same one.
pub(crate) fn covered(history: &History) -> BTreeSet<Object> {
    let mut pieces: Vec<_> = history.pieces().collect();
    pieces.sort_by_key(|(_, p)| (p.first, std::cmp::Reverse(p.last.index), !p.begins));
    let mut end = 0;
    let covered = pieces.into_iter().filter(|(_, piece)| {
        let is_covered = piece.last.index <= end;
        end = end.max(piece.last.index);
        is_covered
    });
    covered.map(|(object, _)| *object).collect()
}
