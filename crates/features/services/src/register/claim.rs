//! Chooses and writes the key of an instance without overwriting another instance that has its id.
//!
//! Consul's ids are unique only per host, so its users give every host the same one. An instance takes
//! the first available key of `ID`, `ID@ADDRESS` and `ID@LEASE`. Start with [`Claim::store`].

use std::cell::RefCell;
use std::collections::BTreeSet;

use client::{Client as _, Error};
use proto::error;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::mvccpb::KeyValue;

use crate::follow::Source;
use crate::names::Address;
use crate::value::Instance;

pub(super) struct Claim<'a> {
    source: &'a Source,
    preferred: String,
    address: Address,
    /// The address in the registration that this one replaces.
    pub previous_address: Option<Address>,
    /// The key of the last successful write.
    held: RefCell<Option<String>>,
    /// Keys that may have this instance, including those of writes that timed out.
    written: RefCell<BTreeSet<String>>,
}

/// The first available key.
struct Slot {
    key: String,
    /// 0: the key does not exist.
    mod_revision: i64,
    /// The instance that has the preferred key, if that is another one.
    rival: Option<Address>,
}

impl<'a> Claim<'a> {
    pub(super) fn new(source: &'a Source, preferred: String, address: Address) -> Self {
        Claim {
            source,
            preferred,
            address,
            previous_address: None,
            held: RefCell::default(),
            written: RefCell::default(),
        }
    }

    /// Writes the first available key, and deletes the one that the instance had before.
    pub(super) async fn store(&self, value: &str, lease: i64) -> Result<(), Error> {
        let put = |key: &str| pb::PutRequest {
            key: key.to_owned().into(),
            value: value.to_owned().into(),
            lease,
            ..pb::PutRequest::default()
        };
        let key = loop {
            let slot = match self.slot(lease).await {
                // A user who may only write cannot see a conflict.
                Err(why) if why.is(&error::PERMISSION_DENIED) => {
                    return self.source.call(&put(&self.preferred)).await.map(drop);
                }
                slot => slot?,
            };
            let is_new = self.written.borrow_mut().insert(slot.key.clone());
            if let Some(rival) = slot.rival.filter(|_| is_new) {
                let text = "another instance has this id; using a different key to keep both";
                tracing::warn!(key = slot.key, other = %rival, "{text}");
            }
            let request = Request::RequestPut(put(&slot.key));
            if self
                .if_unchanged(&slot.key, slot.mod_revision, request)
                .await?
            {
                break slot.key;
            }
        };
        self.held.replace(Some(key.clone()));
        let written = self.written.borrow().clone();
        for stale in written.iter().filter(|stale| **stale != key) {
            if let Some(stored) = self.get(stale).await?.filter(|kv| kv.lease == lease) {
                let request = Request::RequestDeleteRange(pb::DeleteRangeRequest {
                    key: stored.key,
                    ..pb::DeleteRangeRequest::default()
                });
                self.if_unchanged(stale, stored.mod_revision, request)
                    .await?;
            }
            self.written.borrow_mut().remove(stale);
        }
        Ok(())
    }

    /// Whether the key was deleted or taken, or a better one has become available.
    pub(super) async fn is_outdated(&self, lease: i64) -> bool {
        self.slot(lease).await.is_ok_and(|slot| {
            slot.mod_revision == 0 || self.held.borrow().as_ref() != Some(&slot.key)
        })
    }

    async fn slot(&self, lease: i64) -> Result<Slot, Error> {
        let mut suffixes = [self.address.to_string(), format!("{lease:x}")].into_iter();
        let mut key = self.preferred.clone();
        let (mut stored, mut rival) = (self.get(&key).await?, None);
        while let Some(other) = stored.as_ref().and_then(|kv| self.rival_in(kv, lease))
            && let Some(suffix) = suffixes.next()
        {
            rival.get_or_insert(other);
            key = format!("{}@{suffix}", self.preferred);
            stored = match self.get(&key).await {
                // The write reports it.
                Err(why) if why.is(&error::PERMISSION_DENIED) => None,
                stored => stored?,
            };
        }
        Ok(Slot {
            key,
            mod_revision: stored.map_or(0, |kv| kv.mod_revision),
            rival,
        })
    }

    /// The address in a key that belongs to another instance.
    fn rival_in(&self, stored: &KeyValue, lease: i64) -> Option<Address> {
        let address = Instance::parse(&stored.value).ok()?.address;
        let is_same = address == self.address || Some(&address) == self.previous_address.as_ref();
        // At the start, another lease with this address is taken for the process before a restart.
        // If that process is alive, it notices the loss here and moves to the next key.
        let may_replace = is_same && (stored.lease == 0 || self.held.borrow().is_none());
        (stored.lease != lease && !may_replace).then_some(address)
    }

    async fn get(&self, key: &str) -> Result<Option<KeyValue>, Error> {
        let request = pb::RangeRequest {
            key: key.to_owned().into(),
            ..pb::RangeRequest::default()
        };
        let mut response = self.source.call(&request).await?;
        Ok(response.kvs.pop())
    }

    async fn if_unchanged(
        &self,
        key: &str,
        mod_revision: i64,
        request: Request,
    ) -> Result<bool, Error> {
        let txn = pb::TxnRequest {
            compare: vec![pb::Compare {
                result: CompareResult::Equal as i32,
                target: CompareTarget::Mod as i32,
                key: key.to_owned().into(),
                target_union: Some(TargetUnion::ModRevision(mod_revision)),
                ..pb::Compare::default()
            }],
            success: vec![pb::RequestOp {
                request: Some(request),
            }],
            ..pb::TxnRequest::default()
        };
        let response = self.source.call(&txn).await?;
        Ok(response.succeeded)
    }
}
