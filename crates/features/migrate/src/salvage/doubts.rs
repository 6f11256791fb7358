//! How the copy may differ from the member's state, while the log is applied to it.
//!
//! A lost value needs no entry here: the copy has a placeholder for it, which moves with the value.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use prost::Message as _;
use proto::etcdserverpb::RangeRequest;
use proto::mvccpb::KeyValue;
use state::{ReadError, ReadView, State};
use storage::fault::Fault;
use storage::wal::LogEnd;

use super::report::{Finding, Report, Unreadable};

/// What may differ about one key, besides the effects of [`Doubts::renumbered_after`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Doubt {
    None,
    /// The version and the create revision.
    Origin,
    /// Anything, even whether it exists.
    Whole,
}

type Bounds<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);

/// The keys of a request, in etcd's convention.
#[derive(Clone, Debug)]
pub(super) struct Keys {
    pub key: Bytes,
    pub range_end: Bytes,
}

pub(super) struct Doubts {
    /// As in [`Report`]. It applies to keys that are neither in `keys` nor in `emptied`.
    unverified_before: Option<i64>,
    keys: BTreeMap<Bytes, Doubt>,
    /// Ranges that a deletion has certainly emptied. Only kept with `unverified_before`.
    emptied: Vec<Keys>,
    /// Leases that may have other keys on the member. The keys of all others are not in doubt.
    mixed_leases: BTreeSet<i64>,
    /// Leases that may exist only on one side.
    unknown_leases: BTreeSet<i64>,
    guessed_after: Option<i64>,
    renumbered_after: Option<i64>,
}

impl Doubts {
    /// The doubts about a copy of the checkpoint that lacks these records.
    pub(super) fn new(state: &State, unreadable: &[Unreadable]) -> Result<Doubts, Fault> {
        let mut doubts = Doubts {
            unverified_before: None,
            keys: BTreeMap::new(),
            emptied: Vec::new(),
            mixed_leases: BTreeSet::new(),
            unknown_leases: BTreeSet::new(),
            guessed_after: None,
            renumbered_after: None,
        };
        let Some(newest) = unreadable.last() else {
            return Ok(doubts);
        };

        let view = state.view();
        let verified_from = if let Some(before) = newest.before {
            // A transaction may have records on both sides.
            let is_split = newest.after.is_some_and(|after| after.main == before.main);
            before.main + i64::from(is_split)
        } else {
            // Only the newest record has the revision of the checkpoint.
            doubts.renumber(&view);
            view.revision() + 1
        };

        doubts.unverified_before = Some(verified_from);
        doubts.mixed_leases = view.leases().all().map(|(id, _)| id).collect();
        state.segments().describe(|meta| {
            if meta.tombstone && meta.revision.main >= verified_from {
                (doubts.keys).insert(Bytes::copy_from_slice(meta.key), Doubt::None);
            }
        })?;
        Ok(doubts)
    }

    /// The doubt about a key. `saved` is that key in the copy.
    pub(super) fn of(&self, key: &[u8], saved: Option<&KeyValue>) -> Doubt {
        if let Some(doubt) = self.keys.get(key) {
            return *doubt;
        }
        let is_verified = match (self.unverified_before, saved) {
            (None, _) => true,
            (Some(before), Some(pair)) => pair.mod_revision >= before,
            (Some(_), None) => self.emptied.iter().any(|keys| keys.contain(key)),
        };
        if is_verified {
            Doubt::None
        } else {
            Doubt::Whole
        }
    }

    /// Whether the same of these keys exist on the member. `saved` has those of the copy.
    pub(super) fn is_membership_known(&self, keys: &Keys, saved: &[KeyValue]) -> bool {
        if keys.range_end.is_empty() {
            return self.of(&keys.key, saved.first()) != Doubt::Whole;
        }
        let Some(bounds) = keys.bounds() else {
            return true;
        };

        let is_emptied = || self.emptied.iter().any(|emptied| emptied.include(keys));
        let mut named = self.keys.range::<[u8], _>(bounds);
        (self.unverified_before.is_none() || is_emptied())
            && named.all(|(_, doubt)| *doubt != Doubt::Whole)
    }

    /// Whether this revision of the copy may have been another on the member.
    pub(super) fn is_renumbered(&self, revision: i64) -> bool {
        self.renumbered_after.is_some_and(|after| revision > after)
    }

    pub(super) fn is_lease_unknown(&self, id: i64) -> bool {
        self.unknown_leases.contains(&id)
    }

    pub(super) fn is_lease_mixed(&self, id: i64) -> bool {
        self.mixed_leases.contains(&id) || self.is_lease_unknown(id)
    }

    /// Notes a put that the member has applied too.
    pub(super) fn put(&mut self, key: &Bytes, saved: Option<&KeyValue>) {
        match self.of(key, saved) {
            Doubt::None => self.settle(key.clone()),
            Doubt::Origin | Doubt::Whole => drop(self.keys.insert(key.clone(), Doubt::Origin)),
        }
    }

    /// Notes a deletion that the member has applied too.
    pub(super) fn delete(&mut self, keys: &Keys) {
        if keys.range_end.is_empty() {
            return self.settle(keys.key.clone());
        }
        let Some(bounds) = keys.bounds() else {
            return;
        };

        let named = self.keys.range::<[u8], _>(bounds);
        for key in Vec::from_iter(named.map(|(key, _)| key.clone())) {
            self.keys.remove(&key);
        }
        if self.unverified_before.is_some() {
            self.emptied.push(keys.clone());
        }
    }

    /// Notes a write that only one side may have applied, in the entry after `before`. It may
    /// attach the key to `lease`, or detach the key from it.
    pub(super) fn guess(&mut self, before: &ReadView, key: &Bytes, lease: i64) {
        self.guessed_after.get_or_insert(before.revision());
        self.keys.insert(key.clone(), Doubt::Whole);
        if lease != 0 {
            self.mixed_leases.insert(lease);
        }
    }

    /// Notes that only one side may have granted or revoked a lease in the entry after `before`.
    pub(super) fn guess_lease(&mut self, before: &ReadView, id: i64) {
        self.guessed_after.get_or_insert(before.revision());
        self.unknown_leases.insert(id);
    }

    /// Notes that the lease is gone on both sides, with its keys.
    pub(super) fn revoke(&mut self, id: i64) {
        self.mixed_leases.remove(&id);
        self.unknown_leases.remove(&id);
    }

    /// Notes that only one side may have taken a revision for the entry after `before`.
    pub(super) fn renumber(&mut self, before: &ReadView) {
        self.guessed_after.get_or_insert(before.revision());
        self.renumbered_after.get_or_insert(before.revision());
    }

    /// The report, without what the store has lost.
    pub(super) fn into_report(self, log: LogEnd) -> Report {
        let keys = self
            .keys
            .into_iter()
            .filter_map(|(key, doubt)| match doubt {
                Doubt::None => None,
                Doubt::Origin => Some((key, Finding::Recounted)),
                Doubt::Whole => Some((key, Finding::Uncertain)),
            });
        Report {
            values: Vec::new(),
            unreadable: Vec::new(),
            unverified_before: self.unverified_before,
            keys: keys.collect(),
            leases: self.unknown_leases,
            guessed_after: self.guessed_after,
            renumbered_after: self.renumbered_after,
            uncommitted_after: None,
            log,
        }
    }

    fn settle(&mut self, key: Bytes) {
        if self.unverified_before.is_some() {
            self.keys.insert(key, Doubt::None);
        } else {
            self.keys.remove(&key);
        }
    }
}

impl Keys {
    pub(super) fn one(key: &Bytes) -> Keys {
        Keys::new(key, &Bytes::new())
    }

    pub(super) fn new(key: &Bytes, range_end: &Bytes) -> Keys {
        Keys {
            key: key.clone(),
            range_end: range_end.clone(),
        }
    }

    pub(super) fn contain(&self, key: &[u8]) -> bool {
        match &self.range_end[..] {
            [] => self.key == key,
            [0] => self.key <= key,
            end => self.key <= key && key < end,
        }
    }

    /// Those that exist in `view`. With `keys_only`, they lack their values and leases.
    pub(super) fn read(&self, view: &ReadView, keys_only: bool) -> Result<Vec<KeyValue>, Fault> {
        let request = RangeRequest {
            key: self.key.clone(),
            range_end: self.range_end.clone(),
            keys_only,
            ..RangeRequest::default()
        };
        let pairs = view.range(&request).map_err(fault_of)?.kvs.into_iter();
        pairs.map(decode).collect()
    }

    /// Whether this range has all of another.
    fn include(&self, other: &Keys) -> bool {
        let is_unbounded = |keys: &Keys| keys.range_end[..] == [0];
        self.key <= other.key
            && (is_unbounded(self) || (!is_unbounded(other) && other.range_end <= self.range_end))
    }

    /// The bounds of a range. `None` if it is empty.
    fn bounds(&self) -> Option<Bounds<'_>> {
        let end = match &self.range_end[..] {
            [0] => Bound::Unbounded,
            end if self.key < end => Bound::Excluded(end),
            _ => return None,
        };
        Some((Bound::Included(&self.key), end))
    }
}

pub(super) fn decode(kv: Bytes) -> Result<KeyValue, Fault> {
    KeyValue::decode(kv).map_err(|error| Fault::corrupted("a salvaged record", error))
}

/// The fault of a read at the newest revision.
pub(super) fn fault_of(error: ReadError) -> Fault {
    match error {
        ReadError::Fault(fault) => fault,
        ReadError::Rejected(why) => unreachable!("a plain read was rejected: {why}"),
    }
}
