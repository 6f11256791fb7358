//! Builds an [`Inventory`] in bounded memory, however many objects a store has.
//!
//! An append-only store gains 100,000 small log segments a day, all covered by merged ones. Those
//! are left out first, which changes no decision. If that is not enough, the oldest objects are.
//! [`Scope::Since`] also bounds the number of requests, by skipping the old log.

use std::collections::BTreeMap;

use crate::plan::is_reached;
use crate::retention::covered;
use crate::{Inventory, Kind, Listed, Object, StoreError, TargetPoint, Timeline};

/// Memory for one object of an inventory, with its share of the tree.
pub const OBJECT_BYTES: u64 = 256;
/// A timeline's old log is skipped once a listing has returned this many objects of it.
const OLD_OBJECTS_MAX: usize = 2_000;
/// Names sort by index only while it has twelve digits. This leaves a margin for the newer log.
const SORTED_INDEX_MAX: u64 = 900_000_000_000;

/// Takes a row of a listing. An error ends the listing.
///
/// `Some(name)` is a hint that the rows between this one and `name` are not needed. A backend that lists in
/// name order should continue after `name`; any backend may ignore it.
pub type Visit<'a> = &'a mut dyn FnMut(&str, Listed) -> Result<Option<String>, StoreError>;

/// The objects that a listing must include.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    All,
    /// The log and the hashes may be left out before the last two full backups that precede the target.
    Since(TargetPoint),
}

impl Scope {
    /// Enough to continue a timeline, and to test its newest backups.
    pub const RECENT: Scope = Scope::Since(TargetPoint::Newest);
}

/// The part of a listing that an inventory lacks.
#[derive(Clone, Debug, Default)]
pub struct Omitted {
    pub count: u64,
    /// Some of the covered segments, kept so that a cleanup can remove them.
    pub(crate) covered: Vec<Object>,
    /// All objects up to this timeline and index are omitted.
    pub horizon: Option<(Timeline, u64)>,
    /// By timeline, the index before which the log and the hashes are out of [`Scope`]. `count`
    /// lacks those that the backend has skipped.
    pub log_before: BTreeMap<Timeline, u64>,
}

impl Omitted {
    fn is_out_of_scope(&self, object: &Object) -> bool {
        let start = self.log_before.get(&object.timeline);
        start.is_some_and(|start| is_log_before(object, *start))
    }

    /// Whether the object is too old to be in the inventory.
    pub(crate) fn excludes(&self, object: &Object) -> bool {
        self.is_out_of_scope(object) || Some(age_of(object)) <= self.horizon
    }
}

fn is_log_before(object: &Object, index: u64) -> bool {
    matches!(object.kind, Kind::Log(_) | Kind::Hashes(_)) && object.kind.last_index() < index
}

/// Each log segment's last index, by timeline and first index. No segment covers another.
type Cover = BTreeMap<(Timeline, u64), u64>;

struct Collector {
    inventory: Inventory,
    objects_max: usize,
    count: usize,
    scope: Scope,
    /// By timeline: the index at which the scope starts, and the number of older objects so far.
    starts: BTreeMap<Timeline, (u64, usize)>,
    /// From the first pass. `None` during that.
    cover: Option<Cover>,
    /// The first pass has dropped segments on the assumption that others cover them.
    has_guessed: bool,
}

impl Inventory {
    /// Collects the rows that `list` visits, and keeps at most `objects_max`. Lists a second time
    /// if many segments precede those that cover them, as they may in a directory.
    ///
    /// # Errors
    /// Those of `list` and of [`Inventory::add`].
    pub fn collect(
        objects_max: usize,
        scope: Scope,
        list: impl Fn(Visit<'_>) -> Result<(), StoreError>,
    ) -> Result<Inventory, StoreError> {
        let pass = |cover| {
            let mut collector = Collector {
                inventory: Inventory::default(),
                objects_max,
                count: 0,
                scope,
                starts: BTreeMap::new(),
                cover,
                has_guessed: false,
            };
            list(&mut |name, listed| collector.visit(name, listed).map_err(StoreError::other))
                .map(|()| collector)
        };
        let first = pass(None)?;
        if !first.has_guessed {
            return Ok(first.inventory);
        }
        Ok(pass(Some(first.into_cover()))?.inventory)
    }
}

/// The place of an object in the order in which retention removes them.
fn age_of(object: &Object) -> (Timeline, u64) {
    (object.timeline, object.kind.last_index())
}

impl Collector {
    /// See [`Visit`].
    fn visit(&mut self, name: &str, listed: Listed) -> Result<Option<String>, String> {
        let Some(object) = Object::parse(name) else {
            return self.inventory.add(name, listed).map(|()| None);
        };
        let omitted = &mut self.inventory.omitted;
        if omitted.is_out_of_scope(&object) {
            omitted.count += 1;
            let kind = if matches!(object.kind, Kind::Log(_)) {
                "log"
            } else {
                "hashes"
            };
            let (timeline, start) = (object.timeline, omitted.log_before[&object.timeline]);
            return Ok((start < SORTED_INDEX_MAX).then(|| format!("{timeline}/{kind}-{start:012}")));
        }
        self.add(object, listed)?;
        if let (Scope::Since(target), Kind::Log(_) | Kind::Hashes(_)) = (self.scope, object.kind) {
            self.narrow(&object, target);
        }
        Ok(None)
    }

    /// Counts the old log of a timeline, and drops all of it if there is too much. In name order,
    /// all heads precede the log. In another order the scope starts earlier than it could.
    fn narrow(&mut self, object: &Object, target: TargetPoint) {
        let Inventory {
            timelines, omitted, ..
        } = &mut self.inventory;
        let history = timelines.get_mut(&object.timeline).expect("it was added");
        let (start, old) = self.starts.entry(object.timeline).or_insert_with(|| {
            let heads = history.objects.keys().map_while(|head| match head.kind {
                Kind::FullBackup { at, .. } if is_reached(target, &at) => Some(at.index),
                _ => None,
            });
            (
                Vec::from_iter(heads).into_iter().nth_back(1).unwrap_or(0),
                0,
            )
        });
        *old += usize::from(is_log_before(object, *start));
        if *old > OLD_OBJECTS_MAX.min(self.objects_max / 8) {
            let before = history.objects.len();
            history
                .objects
                .retain(|object, _| !is_log_before(object, *start));
            let dropped = before - history.objects.len();
            self.count -= dropped;
            omitted.count += dropped as u64;
            omitted.log_before.insert(object.timeline, *start);
            *old = 0;
        }
    }

    fn add(&mut self, object: Object, listed: Listed) -> Result<(), String> {
        let is_covered = self.is_covered(&object);
        let history = self.inventory.timelines.entry(object.timeline).or_default();
        if is_covered {
            self.omit_covered(object);
        } else if Some(age_of(&object)) <= self.inventory.omitted.horizon {
            self.inventory.omitted.count += 1;
        } else {
            self.count += usize::from(history.objects.insert(object, listed).is_none());
        }
        if self.inventory.timelines.len() > self.objects_max {
            return Err("too many timelines; remove old timeline directories".to_owned());
        }
        if self.count > self.objects_max {
            self.shrink();
        }
        Ok(())
    }

    fn is_covered(&self, object: &Object) -> bool {
        let (Some(cover), Kind::Log(segment)) = (&self.cover, object.kind) else {
            return false;
        };
        let before = cover.range(..=(object.timeline, segment.first)).next_back();
        before.is_some_and(|(&(timeline, first), &last)| {
            let own = (segment.first, segment.last.index);
            timeline == object.timeline && last >= own.1 && (first, last) != own
        })
    }

    fn omit_covered(&mut self, object: Object) {
        let omitted = &mut self.inventory.omitted;
        omitted.count += 1;
        if omitted.covered.len() < self.objects_max / 4 {
            omitted.covered.push(object);
        }
    }

    fn drop_covered(&mut self) {
        let all: Vec<_> = self.inventory.timelines.values().map(covered).collect();
        for object in all.into_iter().flatten() {
            let history = self.inventory.timelines.get_mut(&object.timeline);
            history.expect("it is listed").objects.remove(&object);
            self.count -= 1;
            self.omit_covered(object);
        }
    }

    /// Frees at least an eighth of the room, so that the cost for each object stays constant.
    fn shrink(&mut self) {
        self.drop_covered();
        let wanted = self.objects_max - self.objects_max / 8;
        if self.cover.is_none() && self.count > wanted {
            let width = |object: &Object| match object.kind {
                Kind::Log(segment) => (0, segment.last.index - segment.first, segment.first),
                kind => (1, 0, kind.index()),
            };
            self.has_guessed = true;
            self.keep_highest(wanted, width);
        } else if self.count > wanted {
            self.inventory.omitted.horizon = Some(self.keep_highest(wanted, age_of));
        }
    }

    /// Keeps at most `wanted` objects. Returns the highest rank that it has dropped.
    fn keep_highest<R: Ord + Copy>(&mut self, wanted: usize, rank: impl Fn(&Object) -> R) -> R {
        let histories = &mut self.inventory.timelines;
        let objects = histories.values().flat_map(|h| h.objects.keys());
        let mut ranks: Vec<R> = objects.map(&rank).collect();
        let (_, &mut dropped, _) = ranks.select_nth_unstable(self.count - wanted - 1);
        for history in histories.values_mut() {
            history.objects.retain(|object, _| rank(object) > dropped);
        }
        let left = histories.values().map(|h| h.objects.len()).sum();
        self.inventory.omitted.count += (self.count - left) as u64;
        self.count = left;
        dropped
    }

    fn into_cover(mut self) -> Cover {
        self.drop_covered();
        let segments = self.inventory.timelines.values().flat_map(|h| h.segments());
        let ranges = segments
            .map(|(object, segment)| ((object.timeline, segment.first), segment.last.index));
        ranges.collect()
    }
}
