//! Decides which keys a host with a certificate may change. Pure. See decision 0029.
//!
//! An instance belongs to the host whose lease it has, and a drain marker to the owner of its
//! instance. Start with [`Writer::check`], which a member calls before it proposes a host's write.

use bytes::Bytes;
use client::concurrency::end_of_prefix;
use hosts::{HostId, Owner, Part, RECORD_BYTES_MAX};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::mvccpb::KeyValue;

use crate::calls::unchanged;
use crate::marker::{self, Marker, MarkerKeys};
use crate::names::Address;
use crate::value::Instance;

/// The stored keys that the check of one request may look at.
const VISITS_MAX: usize = 50_000;
/// Leaves room for the transaction that has the guards.
const DEPTH_MAX: usize = proto::nested::DEPTH_MAX - 2;

/// The keys at one revision.
pub trait Stored {
    type Error;

    fn revision(&self) -> i64;

    /// `range_end` follows etcd's convention.
    fn range(
        &self,
        key: &[u8],
        range_end: &[u8],
    ) -> impl Iterator<Item = Result<KeyValue, Self::Error>> + use<'_, Self>;
}

#[derive(Debug, PartialEq, Eq)]
pub enum Refusal<E> {
    Denied { key: Bytes, reason: &'static str },
    Unreadable(E),
}

/// The conditions and the cost of a request that is allowed.
#[derive(Debug, Default)]
pub struct Allowed {
    /// They hold for as long as the decision does.
    pub guards: Vec<pb::Compare>,
    /// The keys that it may add to the host's leases.
    pub new_keys: u64,
    pub needs_permanent_lease: bool,
}

/// A host whose certificate a member has verified.
#[derive(Clone, Debug)]
pub struct Writer {
    pub owner: Owner,
    pub group: String,
    /// Each spelling of each prefix of services, with its trailing slash.
    pub prefixes: Vec<Bytes>,
}

impl Writer {
    /// Checks all branches of a request. It also gives each service key a lease, which shows its
    /// owner.
    ///
    /// # Errors
    /// The request may change what another host owns, or a key cannot be read.
    pub fn check<S: Stored>(
        &self,
        request: &mut Request,
        stored: &S,
    ) -> Result<Allowed, Refusal<S::Error>> {
        let mut check = Check {
            writer: self,
            stored,
            visits: 0,
            instances: Vec::new(),
            allowed: Allowed::default(),
        };
        let mut operations = Vec::new();
        flatten(request, 0, &mut operations)?;

        // A marker may be for an instance of the same request.
        operations.sort_by_key(|one| matches!(one, Change::Put(put) if is_marker(&put.key)));
        for operation in operations {
            match operation {
                Change::Put(put) => check.put(put)?,
                Change::Delete(delete) => check.delete(delete)?,
            }
        }
        Ok(check.allowed)
    }

    fn is_foreign(&self, owner: Option<Owner>) -> bool {
        owner.is_some_and(|owner| owner != self.owner)
    }

    /// A program that has the certificate, but not the enrollment, names its host without a group.
    fn is_named(&self, id: &HostId) -> bool {
        let in_group = HostId::new(id.group().or(Some(&self.group)), id.name());
        in_group.is_ok_and(|id| id.owner() == Some(self.owner))
    }

    fn is_service_key(&self, key: &[u8]) -> bool {
        self.prefixes.iter().any(|prefix| key.starts_with(prefix))
    }

    fn has_record_key(&self, key: &[u8]) -> bool {
        HostId::of_key(key).is_some_and(|(id, part)| {
            id.owner() == Some(self.owner)
                && matches!(part, Part::Agent | Part::Alive | Part::Drain)
        })
    }
}

enum Change<'a> {
    Put(&'a mut pb::PutRequest),
    Delete(&'a pb::DeleteRangeRequest),
}

fn flatten<'a, E>(
    request: &'a mut Request,
    depth: usize,
    changes: &mut Vec<Change<'a>>,
) -> Result<(), Refusal<E>> {
    match request {
        Request::RequestRange(_) => {}
        Request::RequestPut(put) => changes.push(Change::Put(put)),
        Request::RequestDeleteRange(delete) => changes.push(Change::Delete(delete)),
        Request::RequestTxn(_) if depth >= DEPTH_MAX => {
            return deny(b"", "the transaction is nested too deeply");
        }
        Request::RequestTxn(txn) => {
            let operations = txn.success.iter_mut().chain(&mut txn.failure);
            for request in operations.filter_map(|one| one.request.as_mut()) {
                flatten(request, depth + 1, changes)?;
            }
        }
    }
    Ok(())
}

struct Check<'a, S> {
    writer: &'a Writer,
    stored: &'a S,
    visits: usize,
    /// The instances that the request puts.
    instances: Vec<KeyValue>,
    allowed: Allowed,
}

/// An instance to which a marker applies.
struct Target {
    owner: Option<Owner>,
    address: Address,
}

type Checked<T, S> = Result<T, Refusal<<S as Stored>::Error>>;

impl<S: Stored> Check<'_, S> {
    fn put(&mut self, put: &mut pb::PutRequest) -> Checked<(), S> {
        let writer = self.writer;
        if writer.is_foreign(Owner::of_lease(put.lease)) {
            return deny(&put.key, "the lease belongs to another host");
        }
        let is_record = put.key.starts_with(hosts::PREFIX.as_bytes());
        if is_record && !writer.has_record_key(&put.key) {
            return deny(&put.key, OWN_RECORD);
        }
        if is_record && put.value.len() > RECORD_BYTES_MAX {
            return deny(&put.key, "the record is too large");
        }

        let is_service = !is_record && writer.is_service_key(&put.key);
        if !is_service && put.lease == 0 {
            return Ok(());
        }
        let old = self.get(&put.key)?;
        if is_service && is_marker(&put.key) {
            self.put_marker(put, old.as_ref())?;
        } else if is_service {
            self.put_instance(put, old.as_ref())?;
        }

        let is_own = |lease| Owner::of_lease(lease) == Some(writer.owner);
        let is_new = is_own(put.lease) && !old.is_some_and(|old| is_own(old.lease));
        self.allowed.new_keys += u64::from(is_new);
        self.allowed.needs_permanent_lease |= put.lease == writer.owner.permanent_lease();
        Ok(())
    }

    fn put_instance(&mut self, put: &mut pb::PutRequest, old: Option<&KeyValue>) -> Checked<(), S> {
        self.change_instance(&put.key, old)?;

        // A drain rewrites the value of an instance without an owner, which keeps its host.
        let host_in = |value: &[u8]| Instance::parse(value).ok()?.host;
        let kept = old.filter(|_| put.ignore_lease);
        if let Some(host) = host_in(&put.value)
            && !self.writer.is_named(&host)
            && kept.and_then(|old| host_in(&old.value)) != Some(host)
        {
            return deny(&put.key, "the value names another host");
        }

        self.own(put);
        self.instances.push(KeyValue {
            key: put.key.clone(),
            value: put.value.clone(),
            lease: kept.map_or(put.lease, |old| old.lease),
            ..KeyValue::default()
        });
        Ok(())
    }

    fn put_marker(&mut self, put: &mut pb::PutRequest, old: Option<&KeyValue>) -> Checked<(), S> {
        let writer = self.writer;
        self.guard_marker(&put.key, old);
        let targets = self.targets(&put.key)?;
        let is_allowed = match (&targets[..], old) {
            ([], None) => return deny(&put.key, "the drain has no instance"),
            ([], Some(old)) => !writer.is_foreign(owner_of_marker(old)),
            _ => !targets.iter().any(|one| writer.is_foreign(one.owner)),
        };

        if !is_allowed {
            if !old.is_some_and(|old| changes_only_newcomer(&old.value, &put.value)) {
                return deny(&put.key, FOREIGN_DRAIN);
            }
            (put.lease, put.ignore_lease) = (0, true);
        } else if targets.is_empty() && put.lease == 0 {
            put.ignore_lease = true;
        } else if targets.iter().any(|one| one.owner.is_some()) {
            self.own(put);
        }
        Ok(())
    }

    fn own(&self, put: &mut pb::PutRequest) {
        if put.lease == 0 && !put.ignore_lease {
            put.lease = self.writer.owner.permanent_lease();
        }
    }

    fn delete(&mut self, delete: &pb::DeleteRangeRequest) -> Checked<(), S> {
        let (writer, key) = (self.writer, &delete.key);
        if delete.range_end.is_empty() {
            if key.starts_with(hosts::PREFIX.as_bytes()) {
                if !writer.has_record_key(key) {
                    return deny(key, OWN_RECORD);
                }
            } else if writer.is_service_key(key) {
                let old = self.get(key)?;
                if !is_marker(key) {
                    return self.change_instance(key, old.as_ref());
                }
                self.guard_marker(key, old.as_ref());
                return old.map_or(Ok(()), |old| self.delete_marker(&old));
            }
            return Ok(());
        }

        if part_below(delete, hosts::PREFIX.as_bytes()).is_some() {
            return deny(key, OWN_RECORD);
        }
        for (start, end) in (writer.prefixes.iter()).filter_map(|prefix| part_below(delete, prefix))
        {
            let stored = self.stored;
            for old in stored.range(&start, &end) {
                let old = self.visited(old)?;
                if is_marker(&old.key) {
                    self.delete_marker(&old)?;
                } else if writer.is_foreign(Owner::of_lease(old.lease)) {
                    return deny(&old.key, FOREIGN_INSTANCE);
                }
            }
            self.allowed.guards.push(pb::Compare {
                result: CompareResult::Less as i32,
                range_end: end,
                ..unchanged(start, stored.revision() + 1)
            });
        }
        Ok(())
    }

    /// Among instances that share an ID, the marker belongs to the one whose address it names.
    fn delete_marker(&mut self, old: &KeyValue) -> Checked<(), S> {
        let mut targets = self.targets(&old.key)?;
        let named = Marker::parse(&old.value).and_then(|marker| marker.address);
        let is_named = |one: &Target| Some(&one.address) == named.as_ref();
        if targets.iter().any(is_named) {
            targets.retain(is_named);
        }

        let is_foreign = match &targets[..] {
            [] => self.writer.is_foreign(owner_of_marker(old)),
            _ => targets.iter().any(|one| self.writer.is_foreign(one.owner)),
        };
        if is_foreign {
            return deny(&old.key, FOREIGN_DRAIN);
        }
        Ok(())
    }

    fn change_instance(&mut self, key: &Bytes, old: Option<&KeyValue>) -> Checked<(), S> {
        let lease = old.map_or(0, |old| old.lease);
        if self.writer.is_foreign(Owner::of_lease(lease)) {
            return deny(key, FOREIGN_INSTANCE);
        }
        self.guard_lease(key, lease);
        Ok(())
    }

    fn targets(&mut self, marker: &Bytes) -> Checked<Vec<Target>, S> {
        // Their keys are the marker's without its suffix and its address, or continue that with `@`.
        let stem = &marker[..marker.len() - marker::SUFFIX.len()];
        let base = &stem[..(stem.iter().rposition(|byte| *byte == b'@')).unwrap_or(stem.len())];
        let suffixed = [base, b"@"].concat();
        let target = |kv: &KeyValue| {
            let address = Instance::parse(&kv.value).ok()?.address;
            let markers = MarkerKeys::of(&kv.key, &address, kv.lease).both();
            let owner = Owner::of_lease(kv.lease);
            (markers.contains(marker)).then_some(Target { owner, address })
        };

        let mut targets = Vec::from_iter(self.instances.iter().filter_map(target));
        let stored = self.stored;
        let near = stored.range(&suffixed, &end_of_prefix(&suffixed));
        for kv in stored.range(base, &[]).chain(near) {
            let kv = self.visited(kv)?;
            if let Some(found) = target(&kv) {
                if !self.writer.is_foreign(found.owner) {
                    self.guard_lease(&Bytes::copy_from_slice(&kv.key), kv.lease);
                }
                targets.push(found);
            }
        }
        Ok(targets)
    }

    fn get(&mut self, key: &[u8]) -> Checked<Option<KeyValue>, S> {
        let found = self.stored.range(key, &[]).next();
        found.map(|kv| self.visited(kv)).transpose()
    }

    fn visited(&mut self, kv: Result<KeyValue, S::Error>) -> Checked<KeyValue, S> {
        let kv = kv.map_err(Refusal::Unreadable)?;
        self.visits += 1;
        if self.visits > VISITS_MAX {
            return deny(&kv.key, "the request concerns too many service keys");
        }
        Ok(kv)
    }

    /// A missing key has the lease 0.
    fn guard_lease(&mut self, key: &Bytes, lease: i64) {
        self.allowed.guards.push(pb::Compare {
            result: CompareResult::Equal as i32,
            target: CompareTarget::Lease as i32,
            key: key.clone(),
            target_union: Some(TargetUnion::Lease(lease)),
            ..pb::Compare::default()
        });
    }

    fn guard_marker(&mut self, key: &Bytes, old: Option<&KeyValue>) {
        let revision = old.map_or(0, |old| old.mod_revision);
        self.allowed.guards.push(unchanged(key.clone(), revision));
    }
}

const OWN_RECORD: &str = "a host may change only single keys of its own record";
const FOREIGN_INSTANCE: &str = "the instance belongs to another host";
const FOREIGN_DRAIN: &str = "the drain concerns another host's instance";

fn deny<T, E>(key: &[u8], reason: &'static str) -> Result<T, Refusal<E>> {
    let key = Bytes::copy_from_slice(key);
    Err(Refusal::Denied { key, reason })
}

fn is_marker(key: &[u8]) -> bool {
    key.ends_with(marker::SUFFIX.as_bytes())
}

/// For a marker whose instance is not registered.
fn owner_of_marker(kv: &KeyValue) -> Option<Owner> {
    Owner::of_lease(kv.lease).or_else(|| HostId::in_value(&kv.value)?.owner())
}

/// Any host that finds a drained ID taken may name itself in the marker.
fn changes_only_newcomer(old: &[u8], new: &[u8]) -> bool {
    let (Some(old), Some(new)) = (Marker::parse(old), Marker::parse(new)) else {
        return false;
    };
    (old.reason, old.address, old.host) == (new.reason, new.address, new.host)
}

/// The keys of a range that have this prefix.
fn part_below(range: &pb::DeleteRangeRequest, prefix: &[u8]) -> Option<(Bytes, Bytes)> {
    let start = Bytes::copy_from_slice(prefix).max(range.key.clone());
    let mut end = Bytes::from(end_of_prefix(prefix));
    if *range.range_end != [0] {
        end = end.min(range.range_end.clone());
    }
    (start < end).then_some((start, end))
}

#[cfg(test)]
mod tests;
