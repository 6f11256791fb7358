//! Turns the events of one revision into one entry with the same records in the same order.
//!
//! Deletions of adjacent keys become a range again, and those of a large lease its revocation, so
//! the entry is about as small as the request that etcd applied.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use bytes::Bytes;
use prost::Message as _;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use proto::mvccpb::event::EventType;
use proto::mvccpb::{Event, KeyValue};
use state::ReadView;

use crate::Interruption;

/// The field `txn` of `InternalRaftRequest`, and the field `success` of that.
const TXN_TAG: u32 = 6;
const SUCCESS_TAG: u32 = 2;
/// A smaller deletion stays a transaction, because its lease may still exist.
const REVOKE_FROM_BYTES: usize = 16 << 10;

/// Encodes a request that passes the permission checks of any copy.
pub(crate) fn as_root(fill: impl FnOnce(&mut pb::InternalRaftRequest)) -> Vec<u8> {
    let mut request = pb::InternalRaftRequest {
        header: Some(pb::RequestHeader {
            id: 0,
            username: state::auth::ROOT.to_owned(),
            auth_revision: u64::MAX,
        }),
        ..Default::default()
    };
    fill(&mut request);
    request.encode_to_vec()
}

pub(crate) fn revoke(id: i64) -> Vec<u8> {
    as_root(|request| request.lease_revoke = Some(pb::LeaseRevokeRequest { id }))
}

/// The events of a revision so far.
pub(crate) struct Revision {
    /// The copy at the previous revision.
    before: ReadView,
    pub(crate) events: u32,
    pub(crate) leases: BTreeSet<i64>,
    /// The encoded transaction, without `deletion`.
    txn: Vec<u8>,
    /// The first and the last key of a range that may still grow.
    deletion: Option<(Bytes, Bytes)>,
    written: BTreeSet<Bytes>,
    first_deleted: Option<Bytes>,
    deleted: DefaultHasher,
}

impl Revision {
    pub(crate) fn after(before: ReadView) -> Revision {
        Revision {
            before,
            events: 0,
            leases: BTreeSet::new(),
            txn: Vec::new(),
            deletion: None,
            written: BTreeSet::new(),
            first_deleted: None,
            deleted: DefaultHasher::new(),
        }
    }

    pub(crate) fn number(&self) -> i64 {
        self.before.revision() + 1
    }

    pub(crate) fn add(&mut self, event: Event) -> Result<(), Interruption> {
        let is_deletion = event.r#type() == EventType::Delete;
        let KeyValue {
            key,
            value,
            lease,
            version,
            mod_revision,
            ..
        } = event.kv.unwrap_or_default();
        let expected = self.number();
        if mod_revision != expected {
            return Err(Interruption::Unavailable(format!(
                "the watch sent revision {mod_revision} instead of {expected}"
            )));
        }
        let exists = self.written.contains(&key) || self.before.count(&key, &[], 0)? == 1;
        let fits = match is_deletion || version > 1 {
            true => exists,
            false => !exists || self.first_deleted.is_some(),
        };
        if !fits {
            return Err(Interruption::Contradicts(format!(
                "before revision {expected}, key \"{}\" exists on only one side",
                key.escape_ascii()
            )));
        }
        self.events += 1;
        if is_deletion {
            return self.delete(key);
        }
        self.end_deletion();
        self.written.insert(key.clone());
        self.leases.extend((lease != 0).then_some(lease));
        self.push(Request::RequestPut(pb::PutRequest {
            key,
            value,
            lease,
            ..Default::default()
        }));
        Ok(())
    }

    fn delete(&mut self, key: Bytes) -> Result<(), Interruption> {
        key[..].hash(&mut self.deleted);
        self.first_deleted.get_or_insert_with(|| key.clone());
        if let Some((_, last)) = &mut self.deletion
            && *last < key
            && self
                .written
                .range::<Bytes, _>(&*last..&key)
                .next()
                .is_none()
            && self.before.count(last, &key, 0)? == 1
        {
            *last = key;
        } else {
            self.end_deletion();
            self.deletion = Some((key.clone(), key));
        }
        Ok(())
    }

    fn end_deletion(&mut self) {
        if let Some((key, last)) = self.deletion.take() {
            let range_end = match key == last {
                true => Bytes::new(),
                false => [&last[..], &[0]].concat().into(),
            };
            self.push(Request::RequestDeleteRange(pb::DeleteRangeRequest {
                key,
                range_end,
                prev_kv: false,
            }));
        }
    }

    fn push(&mut self, request: Request) {
        let op = pb::RequestOp {
            request: Some(request),
        };
        prost::encoding::message::encode(SUCCESS_TAG, &op, &mut self.txn);
    }

    /// The lease whose keys are exactly the deleted ones.
    fn revoked_lease(&self) -> Option<i64> {
        let key = self
            .first_deleted
            .as_ref()
            .filter(|_| self.written.is_empty())?;
        let stored = self.before.get(key, self.before.revision()).ok()??;
        let lease = KeyValue::decode(stored).ok()?.lease;
        let mut attached = DefaultHasher::new();
        for key in self.before.leases().attached(lease) {
            key[..].hash(&mut attached);
        }
        (attached.finish() == self.deleted.finish()).then_some(lease)
    }

    /// The data of the entry.
    pub(crate) fn finish(mut self) -> Vec<u8> {
        self.end_deletion();
        if self.txn.len() >= REVOKE_FROM_BYTES
            && let Some(id) = self.revoked_lease()
        {
            return revoke(id);
        }
        let mut data = as_root(|_| {});
        prost::encoding::bytes::encode(TXN_TAG, &self.txn, &mut data);
        data
    }
}
