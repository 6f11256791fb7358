//! Finds what a restore cannot deliver: ranges without a log, and writes with an uncertain time.

use prost::Message as _;
use proto::etcdserverpb::InternalRaftRequest;
use proto::raftpb::Entry;

use crate::replay::{content_of, corrupt};
use crate::{
    Failure, Inventory, Plan, Point, Retention, Span, Store, TargetPoint, Timeline, content,
};

/// [`late_writes`] reads at most this many objects.
const OBJECTS_MAX: usize = 16;

/// A range in which no point can be restored, although retention has not expired it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gap {
    pub after: Point,
    pub until: Point,
}

impl Gap {
    /// Whether the gap reaches into the period in which every point should be restorable.
    #[must_use]
    pub fn violates(self, retention: Retention, now_ms: u64) -> bool {
        now_ms.saturating_sub(self.until.time_ms) <= retention.log_ms
    }
}

impl Inventory {
    /// The ranges in which a time can be restored, oldest first. Each has the start of the next one,
    /// even in a later timeline, if revisions are missing between them.
    #[must_use]
    pub fn time_spans(&self, timeline: Timeline) -> Vec<(Span, Option<Point>)> {
        let Some(history) = self.timelines.get(&timeline) else {
            return Vec::new();
        };
        let successor = |end: Point| {
            let later = self.timelines.range(timeline..).skip(1);
            later
                .filter(|(other, _)| other.cluster_id == timeline.cluster_id)
                .filter_map(|(_, other)| Some(other.extent()?.from))
                .find(|from| from.time_ms > end.time_ms)
        };

        let mut found = Vec::new();
        let mut spans = history.spans().into_iter().peekable();
        while let Some(mut span) = spans.next() {
            let end = span.to;
            let next = spans
                .peek()
                .map(|next| next.from)
                .or_else(|| successor(end));
            let next = next.filter(|next| next.revision > end.revision);

            // A trial cannot know when the revisions that it has missed were written. Its own
            // entries after the last one that it received prove nothing.
            if next.is_some() && end.is_from_trial() {
                let logged = history.chain(span.from.index).into_iter();
                span.to = std::iter::once(span.from)
                    .chain(logged.map(|(_, segment)| segment.last))
                    .find(|point| point.revision == end.revision)
                    .unwrap_or(end);
            }
            found.push((span, next));
        }
        found
    }

    /// The gaps in a timeline, and between it and the same cluster's previous one. Oldest first.
    #[must_use]
    pub fn gaps(&self, timeline: Timeline) -> Vec<Gap> {
        let Some(history) = self.timelines.get(&timeline) else {
            return Vec::new();
        };
        let spans = history.spans();
        // Retention removes the oldest log first, and none after the last two full backups.
        let oldest_log = history.segments().next().map(|(_, segment)| {
            // A log that was never uploaded has not expired.
            let before = spans
                .iter()
                .rfind(|span| segment.begins && span.to.index < segment.first - 1);
            before.map_or(segment.last.index, |span| span.to.index)
        });
        let protected = history
            .full_backups()
            .iter()
            .nth_back(1)
            .map_or(0, |full| full.at.index);
        let retained = protected
            .min(oldest_log.unwrap_or(u64::MAX))
            .max(history.expired());
        let mut gaps = Vec::new();
        if let (Some((previous, after)), Some(first)) = (self.newest(..timeline), spans.first())
            && previous.cluster_id == timeline.cluster_id
            && after.index < first.from.index
            && first.to.index >= retained
        {
            gaps.push(Gap {
                after,
                until: first.from,
            });
        }
        for (position, span) in spans.iter().enumerate() {
            let next = spans.get(position + 1).map(|next| next.from);
            if let Some(until) = next.or_else(|| history.log_end())
                && (retained..until.index).contains(&span.to.index)
            {
                gaps.push(Gap {
                    after: span.to,
                    until,
                });
            }
        }
        gaps
    }
}

/// Writes after a restored point that may have been acknowledged before the requested time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LateWrites {
    /// The recorded time of the first one.
    pub first_ms: u64,
    /// The index of the last one that was found.
    pub last: u64,
}

/// Checks whether the restore of `plan`, which has ended at `restored`, may lack writes.
///
/// # Errors
/// The log after that point is unreadable.
pub fn late_writes(
    store: &dyn Store,
    plan: &Plan,
    restored: &Point,
) -> Result<Option<LateWrites>, Failure> {
    if !matches!(plan.target, TargetPoint::Time(_)) {
        return Ok(None);
    }
    let (mut found, mut seen) = (None::<LateWrites>, restored.index);
    for (object, _) in plan.history.chain(seen).iter().take(OBJECTS_MAX) {
        let read = store.read(vec![*object]).next().expect("one for each");
        let (content, bad) = (content_of(object, read)?, |why| corrupt(object, why));
        let mut entries = content::open(&content).map_err(bad)?;
        while let Some((time_ms, entry, is_late)) = entries.flagged_entry().map_err(bad)? {
            if entry.index() <= seen {
                continue;
            }
            seen = entry.index();
            if !is_late {
                return Ok(found);
            }
            if !is_housekeeping(&entry) {
                let first_ms = found.map_or(time_ms, |found| found.first_ms);
                found = Some(LateWrites {
                    first_ms,
                    last: seen,
                });
            }
        }
    }
    Ok(found)
}

/// Whether the entry is one that members append without a client's write.
fn is_housekeeping(entry: &Entry) -> bool {
    entry.data().is_empty()
        || InternalRaftRequest::decode(entry.data()).is_ok_and(|request| {
            request.lease_checkpoint.is_some()
                || request.cluster_member_attr_set.is_some()
                || request.alarm.is_some()
        })
}
