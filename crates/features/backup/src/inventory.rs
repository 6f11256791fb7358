//! Describes a repository by the names of its objects alone.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::RangeBounds;

use crate::name::{VERSION, version_of};
use crate::{Finding, JUMP_MS, Kind, LogSegment, Object, Omitted, Point, Problem, Timeline};

/// The objects of a repository.
#[derive(Clone, Debug, Default)]
pub struct Inventory {
    /// Oldest first.
    pub timelines: BTreeMap<Timeline, History>,
    /// A folder below this repository that is a repository, too.
    pub nested: Option<String>,
    pub omitted: Omitted,
}

/// Size and time of an object in a listing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Listed {
    pub size: u64,
    /// By the clock of the store.
    pub written_ms: u64,
}

/// The objects of one timeline, sorted by kind and then by index.
#[derive(Clone, Debug, Default)]
pub struct History {
    pub objects: BTreeMap<Object, Listed>,
}

/// A full backup: its head object, and the parts found in the repository.
#[derive(Clone, Debug)]
pub struct FullBackup {
    pub head: Object,
    pub at: Point,
    pub keys: u64,
    pub recipients: u32,
    pub parts: Vec<Object>,
    /// Parts that are missing or cut, the head included.
    pub missing: u64,
}

/// A restorable range: a full backup, and all points that the log reaches from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    pub from: Point,
    pub to: Point,
}

/// A point in the log where time goes backward, because the uploader's clock was set back or a new
/// uploader's clock is behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockJump {
    pub after: Point,
    pub to_ms: u64,
}

impl Inventory {
    /// Takes a row of a listing. Other people's objects are ignored.
    ///
    /// # Errors
    /// A newer version has written the object.
    pub fn add(&mut self, name: &str, listed: Listed) -> Result<(), String> {
        if let Some(object) = Object::parse(name) {
            let history = self.timelines.entry(object.timeline).or_default();
            history.objects.insert(object, listed);
        } else if let Some((folder, _)) = name.rsplit_once('/') {
            match (folder.rsplit_once('/'), version_of(folder)) {
                (Some((above, timeline)), _) if Timeline::parse(timeline).is_some() => {
                    self.nested.get_or_insert_with(|| above.to_owned());
                }
                (None, Some(version)) if version > VERSION => {
                    return Err(format!(
                        "directory {folder:?} has backups of format {version}, and this program \
                         reads format {VERSION}; use a newer Quorate"
                    ));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Adds the objects of another copy of the repository. Of two with one name, a whole one counts.
    pub fn merge(&mut self, copy: &Inventory) {
        for (object, listed) in copy.timelines.values().flat_map(|history| &history.objects) {
            let history = self.timelines.entry(object.timeline).or_default();
            let known = history.objects.entry(*object).or_insert(*listed);
            if known.size != object.size {
                *known = *listed;
            }
        }
        self.nested = self.nested.take().or_else(|| copy.nested.clone());
        self.omitted.count = self.omitted.count.max(copy.omitted.count);
        self.omitted.horizon = self.omitted.horizon.max(copy.omitted.horizon);
        self.omitted.log_before.extend(&copy.omitted.log_before);
    }

    /// Number of objects in the store, with those that were omitted.
    #[must_use]
    pub fn count(&self) -> u64 {
        let kept = self.timelines.values().map(|h| h.objects.len() as u64);
        kept.sum::<u64>() + self.omitted.count
    }

    /// Only the timelines of a cluster and of its ancestors.
    #[must_use]
    pub fn past_of(&self, cluster_id: u64) -> Inventory {
        let (mut past, mut clusters) = (Inventory::default(), vec![cluster_id]);
        for (timeline, history) in self.timelines.iter().rev() {
            if clusters.iter().any(|id| timeline.is_related_to(*id)) {
                clusters.push(timeline.cluster_id);
                past.timelines.insert(*timeline, history.clone());
            }
        }
        past
    }

    /// The last restorable one of these timelines, and its newest point.
    #[must_use]
    pub fn newest(&self, timelines: impl RangeBounds<Timeline>) -> Option<(Timeline, Point)> {
        let mut timelines = self.timelines.range(timelines).rev();
        timelines.find_map(|(timeline, history)| Some((*timeline, history.restorable()?)))
    }

    /// Whether `other` names a later timeline or entry, even a corrupt one.
    #[must_use]
    pub fn is_behind(&self, other: &Inventory) -> bool {
        let end = |inventory: &Inventory| {
            let (timeline, history) = inventory.timelines.last_key_value()?;
            Some((*timeline, history.tip().map(|tip| tip.index)))
        };
        end(self) < end(other)
    }

    /// The highest revision that clients may have seen, across all timelines.
    #[must_use]
    pub fn revision_max(&self) -> i64 {
        let tips = self.timelines.values().filter_map(History::tip);
        tips.map(|tip| tip.revision).max().unwrap_or(0)
    }

    /// Whether all timelines are intact. A listing that raced with a cleanup may give a false
    /// negative.
    #[must_use]
    pub fn is_intact(&self) -> bool {
        let mut histories = self.timelines.values();
        histories.all(|history| history.problems().is_empty())
    }
}

impl History {
    /// Objects that have their size.
    pub(crate) fn whole(&self) -> impl DoubleEndedIterator<Item = &Object> {
        let objects = self.objects.iter();
        objects.filter_map(|(object, listed)| (listed.size == object.size).then_some(object))
    }

    /// By their first index.
    pub(crate) fn segments(&self) -> impl Iterator<Item = (&Object, &LogSegment)> {
        self.whole().filter_map(|object| match &object.kind {
            Kind::Log(segment) => Some((object, segment)),
            _ => None,
        })
    }

    /// Bytes in the store.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.objects.values().map(|listed| listed.size).sum()
    }

    /// Oldest first, also those that lack parts.
    pub(crate) fn all_full_backups(&self) -> Vec<FullBackup> {
        let mut parts: BTreeMap<_, BTreeMap<u32, Object>> = BTreeMap::new();
        for object in self.whole() {
            if let Kind::Part { index, id, number } = object.kind {
                let of_full_backup = parts.entry((index, id)).or_default();
                of_full_backup.insert(number, *object);
            }
        }
        let full_backup = |(head, listed): (&Object, &Listed)| {
            let Kind::FullBackup {
                at,
                id,
                parts: count,
                keys,
                recipients,
            } = head.kind
            else {
                return None;
            };
            let found = parts.get(&(at.index, id)).into_iter().flatten();
            let found = found.filter(|(number, _)| **number < count);
            let parts: Vec<Object> = found.map(|(_, part)| *part).collect();
            Some(FullBackup {
                head: *head,
                at,
                keys,
                recipients,
                missing: u64::from(count) - parts.len() as u64
                    + u64::from(listed.size != head.size),
                parts,
            })
        };
        self.objects.iter().filter_map(full_backup).collect()
    }

    /// The full backups that have all their parts, oldest first.
    #[must_use]
    pub fn full_backups(&self) -> Vec<FullBackup> {
        let mut full_backups = self.all_full_backups();
        full_backups.retain(|full_backup| full_backup.missing == 0);
        full_backups
    }

    /// The fewest log segments that continue from the entry `index` as far as possible.
    pub(crate) fn chain(&self, mut index: u64) -> Vec<(Object, LogSegment)> {
        let (mut chain, mut segments) = (Vec::new(), self.segments().peekable());
        loop {
            let within = std::iter::from_fn(|| segments.next_if(|(_, p)| p.first <= index + 1));
            match within.max_by_key(|(_, segment)| segment.last.index) {
                Some((object, segment)) if segment.last.index > index => {
                    index = segment.last.index;
                    chain.push((*object, *segment));
                }
                _ => return chain,
            }
        }
    }

    /// All that can be restored, oldest first.
    #[must_use]
    pub fn spans(&self) -> Vec<Span> {
        let mut spans: Vec<Span> = Vec::new();
        for FullBackup { at, .. } in self.full_backups() {
            if spans.last().is_none_or(|span| span.to.index < at.index) {
                let to = self.chain(at.index).last().map_or(at, |(_, p)| p.last);
                spans.push(Span { from: at, to });
            }
        }
        spans
    }

    /// The oldest and the newest point that can be restored. There may be gaps between them.
    pub(crate) fn extent(&self) -> Option<Span> {
        let spans = self.spans();
        let (from, to) = (spans.first()?.from, spans.last()?.to);
        Some(Span { from, to })
    }

    /// The newest point that can be restored.
    #[must_use]
    pub fn restorable(&self) -> Option<Point> {
        self.spans().last().map(|span| span.to)
    }

    pub(crate) fn log_end(&self) -> Option<Point> {
        self.segments().map(|(_, segment)| segment.last).max()
    }

    /// The newest point that any object names.
    #[must_use]
    pub fn tip(&self) -> Option<Point> {
        let points = self.objects.keys().filter_map(|object| match object.kind {
            Kind::FullBackup { at, .. } | Kind::Hashes(at) => Some(at),
            Kind::Log(segment) => Some(segment.last),
            _ => None,
        });
        points.max()
    }

    /// The earliest time in a name; else by the store's clock.
    pub(crate) fn begun_ms(&self) -> Option<u64> {
        let named = self.objects.keys().filter_map(|object| match object.kind {
            Kind::FullBackup { at, .. } | Kind::Hashes(at) => Some(at.time_ms),
            Kind::Log(segment) => Some(segment.first_ms),
            Kind::RestoreTest { time_ms, .. } => Some(time_ms),
            _ => None,
        });
        let written = self.objects.values().map(|listed| listed.written_ms);
        named.min().or(written.min())
    }

    /// Index of the newest full backup that passed a restore test, and the time of the test.
    #[must_use]
    pub fn restore_test(&self) -> Option<(u64, u64)> {
        self.whole().rev().find_map(|object| match object.kind {
            Kind::RestoreTest { index, time_ms } => Some((index, time_ms)),
            _ => None,
        })
    }

    /// Whether the cluster is known to have continued after the newest restorable point.
    #[must_use]
    pub fn is_stale(&self) -> bool {
        self.restorable().is_some_and(|end| {
            let mut objects = self.objects.keys();
            objects.any(|object| matches!(object.kind, Kind::Stale { term, .. } if term > end.term))
        })
    }

    /// The index of the newest [`Kind::Expired`], or 0.
    pub(crate) fn expired(&self) -> u64 {
        let newest = self
            .objects
            .keys()
            .rfind(|o| matches!(o.kind, Kind::Expired { .. }));
        newest.map_or(0, |object| object.kind.index())
    }

    /// Newest first. The name is enough, so a cut object counts too.
    pub fn findings(&self) -> impl Iterator<Item = Finding> {
        let last = self.objects.keys().rev();
        last.map_while(|object| match object.kind {
            Kind::Finding(finding) => Some(finding),
            _ => None,
        })
    }

    /// Oldest first.
    #[must_use]
    pub fn jumps(&self) -> Vec<ClockJump> {
        let (mut jumps, mut last) = (Vec::new(), Point::default());
        for span in self.spans() {
            let chain = self.chain(span.from.index).into_iter();
            let steps = chain.map(|(_, segment)| (segment.first, segment.first_ms, segment.last));
            let full_backup = (span.from.index, span.from.time_ms, span.from);
            for (first, first_ms, end) in std::iter::once(full_backup).chain(steps) {
                // The first entries of an overlapping segment are older than `last`.
                let to_ms = if first > last.index {
                    first_ms
                } else {
                    end.time_ms
                };
                if to_ms + JUMP_MS < last.time_ms {
                    jumps.push(ClockJump { after: last, to_ms });
                }
                last = end;
            }
        }
        jumps
    }

    /// Objects that are cut, and those that must have been there.
    #[must_use]
    pub fn problems(&self) -> Vec<Problem> {
        self.problems_after(0)
    }

    /// Only those that concern later entries than `first`.
    pub(crate) fn problems_after(&self, first: u64) -> Vec<Problem> {
        // A cut object is named once, and not again as missing.
        let (mut found, mut uncut) = (Vec::new(), Cow::Borrowed(self));
        for (object, listed) in &self.objects {
            if listed.size != object.size {
                let (why, size) = (object.wrong_size(listed.size), object.size);
                found.push((object.kind.index(), format!("{object} is corrupt: {why}")));
                (uncut.to_mut().objects).insert(*object, Listed { size, ..*listed });
            }
        }

        // A delayed request may recreate the head of a full backup that retention has deleted.
        let full_backups = uncut.all_full_backups();
        let has_expired = |at: Point| {
            at.index < self.expired()
                && (self.recorded_retention())
                    .is_some_and(|(_, retention)| !retention.outlasts_log(at, &full_backups))
        };
        for full_backup in full_backups
            .iter()
            .filter(|full_backup| full_backup.missing > 0 && !has_expired(full_backup.at))
        {
            let (head, missing) = (full_backup.head, full_backup.missing);
            found.push((
                full_backup.at.index,
                format!("{head} lacks {missing} of its parts"),
            ));
        }
        if let Some(index) = uncut.lost_full_backup() {
            let what = format!("the verified full backup at index {index} is missing");
            found.push((index, what));
        }
        for (first, last) in uncut.holes() {
            let what = format!("the log has a gap: entries {first} to {last} are missing");
            found.push((first, what));
        }
        found.retain(|(index, _)| first == 0 || *index > first);
        let spans = self.spans();
        let problem = |(index, what)| {
            let span = spans.iter().rfind(|span| span.from.index < index);
            let good = span.map(|span| span.to);
            Problem { what, good }
        };
        found.into_iter().map(problem).collect()
    }

    /// Index of the last verified full backup, if its head is missing. Retention keeps the last
    /// two.
    fn lost_full_backup(&self) -> Option<u64> {
        let ((index, _), full_backups) = (self.restore_test()?, self.all_full_backups());
        let is_there = full_backups
            .iter()
            .any(|full_backup| full_backup.at.index == index);
        let later = full_backups
            .iter()
            .filter(|full_backup| full_backup.at.index > index);
        (!is_there && later.count() < 2).then_some(index)
    }

    /// First and last index of each range of the log that was uploaded, and is gone.
    fn holes(&self) -> Vec<(u64, u64)> {
        let full_backups = self.all_full_backups();
        let (mut holes, mut end) = (Vec::new(), None);
        for (_, segment) in self.segments() {
            // Retention removes the oldest segments, but none after either of the last two full
            // backups.
            let before = end.or_else(|| {
                let mut newest = full_backups
                    .iter()
                    .rev()
                    .take(2)
                    .map(|full_backup| full_backup.at.index);
                newest.find(|index| *index < segment.first)
            });
            if let Some(before) = before.filter(|before| before + 1 < segment.first)
                && !segment.begins
                // A delayed request may recreate a segment that precedes the oldest full backup.
                && full_backups.iter().any(|full_backup| full_backup.at.index + 1 < segment.first)
            {
                holes.push((before + 1, segment.first - 1));
            }
            end = end.max(Some(segment.last.index));
        }
        // Hashes are stored after the log that leads to them.
        if let (Some(end), Some(tip)) = (
            end.max(full_backups.last().map(|full_backup| full_backup.at.index)),
            self.tip(),
        ) && end < tip.index
        {
            holes.push((end + 1, tip.index));
        }
        let expired = self.expired();
        holes.retain(|(_, last)| *last > expired);
        holes
    }
}
