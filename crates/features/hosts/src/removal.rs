//! Removes what hosts have left in the cluster. Every step is safe to repeat.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use client::concurrency::end_of_prefix;
use client::{Client, Error};
use proto::error;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::mvccpb::KeyValue;

use crate::id::{HostId, Part};
use crate::owner::Owner;
use crate::read::scan;

/// Ends the key of a drain marker.
pub const MARKER_SUFFIX: &str = "@drained";
/// Changes in one transaction, within the default of `--max-txn-ops`.
const BATCH: usize = 32;

/// The reason for a removal. Each deletes the host's drain, and the drain markers of its instances.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Removal {
    /// Deletes all its instances and leases. Its record stays.
    Revoke,
    /// Deletes its record, instances and leases. An instance that it has put without a lease
    /// stays, and loses its owner.
    Forget,
    /// Like `Forget`, but skips a host that still has a leased instance, and ends no other lease.
    Expire,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Removed {
    pub hosts: usize,
    pub instances: usize,
    /// The markers of single instances.
    pub drains: usize,
}

/// `service_prefixes` has each spelling of each prefix, with its trailing slash.
///
/// # Errors
/// A call has failed.
pub async fn remove(
    client: &impl Client,
    service_prefixes: &[Bytes],
    hosts: &[HostId],
    removal: Removal,
) -> Result<Removed, Error> {
    let mut keys = keys_of(client, service_prefixes, hosts).await?;
    if removal == Removal::Expire {
        keys.retain(|_, kvs| kvs.iter().all(|kv| is_marker(kv) || is_permanent(kv)));
    }
    let (changes, removed) = plan(&keys, removal);
    commit(client, changes).await?;

    let owners = BTreeSet::from_iter(keys.keys().filter_map(|id| id.owner()));
    end_leases(client, &owners, removal).await?;

    let record = |id: &&HostId| match removal {
        Removal::Revoke => delete(id.key(Part::Drain).into(), Bytes::new()),
        Removal::Forget | Removal::Expire => {
            let end = end_of_prefix(id.prefix().as_bytes());
            let all = delete(id.prefix().into(), end.into());
            match removal {
                Removal::Expire => if_unchanged(id.key(Part::Alive).into(), 0, all),
                _ => all,
            }
        }
    };
    commit(client, keys.keys().map(record).collect()).await?;
    Ok(removed)
}

/// What [`Removal::Forget`] would remove now. It changes nothing.
///
/// # Errors
/// A call has failed.
pub async fn preview_forget(
    client: &impl Client,
    service_prefixes: &[Bytes],
    hosts: &[HostId],
) -> Result<Removed, Error> {
    let keys = keys_of(client, service_prefixes, hosts).await?;
    Ok(plan(&keys, Removal::Forget).1)
}

/// The changes of the service keys.
fn plan(keys: &BTreeMap<&HostId, Vec<KeyValue>>, removal: Removal) -> (Vec<Request>, Removed) {
    let mut removed = Removed {
        hosts: keys.len(),
        ..Removed::default()
    };
    let mut changes = Vec::new();
    for kv in keys.values().flatten() {
        let change = if is_marker(kv) {
            removed.drains += 1;
            delete(kv.key.clone(), Bytes::new())
        } else if is_permanent(kv) && removal != Removal::Revoke {
            Request::RequestPut(pb::PutRequest {
                key: kv.key.clone(),
                ignore_value: true,
                ..pb::PutRequest::default()
            })
        } else {
            removed.instances += 1;
            delete(kv.key.clone(), Bytes::new())
        };
        changes.push(if_unchanged(kv.key.clone(), kv.mod_revision, change));
    }
    (changes, removed)
}

/// The service keys that each host owns, or that have no owner and name it.
async fn keys_of<'a>(
    client: &impl Client,
    service_prefixes: &[Bytes],
    hosts: &'a [HostId],
) -> Result<BTreeMap<&'a HostId, Vec<KeyValue>>, Error> {
    let mut keys = BTreeMap::from_iter(hosts.iter().map(|id| (id, Vec::new())));
    let owners = BTreeMap::from_iter(hosts.iter().filter_map(|id| Some((id.owner()?, id))));
    for prefix in service_prefixes {
        let take = |page: Vec<KeyValue>| {
            for kv in page {
                let id = match Owner::of_lease(kv.lease) {
                    Some(owner) => owners.get(&owner).map(|id| (*id).clone()),
                    None => HostId::in_value(&kv.value),
                };
                if let Some(own) = id.and_then(|id| keys.get_mut(&id)) {
                    // A slice would keep its whole page in memory.
                    own.push(KeyValue {
                        key: Bytes::copy_from_slice(&kv.key),
                        value: Bytes::new(),
                        ..kv
                    });
                }
            }
        };
        scan(client, prefix, take).await?;
    }
    Ok(keys)
}

async fn end_leases(
    client: &impl Client,
    owners: &BTreeSet<Owner>,
    removal: Removal,
) -> Result<(), Error> {
    if owners.is_empty() {
        return Ok(());
    }
    for pb::LeaseStatus { id } in client.call(&pb::LeaseLeasesRequest {}).await?.leases {
        let owner = Owner::of_lease(id).filter(|owner| owners.contains(owner));
        if owner.is_some_and(|owner| removal != Removal::Expire || id == owner.permanent_lease()) {
            match client.call(&pb::LeaseRevokeRequest { id }).await {
                Err(why) if !why.is(&error::LEASE_NOT_FOUND) => return Err(why),
                _ => {}
            }
        }
    }
    Ok(())
}

fn is_marker(kv: &KeyValue) -> bool {
    kv.key.ends_with(MARKER_SUFFIX.as_bytes())
}

fn is_permanent(kv: &KeyValue) -> bool {
    kv.lease == Owner::of_lease(kv.lease).map_or(0, Owner::permanent_lease)
}

fn delete(key: Bytes, range_end: Bytes) -> Request {
    Request::RequestDeleteRange(pb::DeleteRangeRequest {
        key,
        range_end,
        prev_kv: false,
    })
}

fn if_unchanged(key: Bytes, mod_revision: i64, change: Request) -> Request {
    Request::RequestTxn(pb::TxnRequest {
        compare: vec![unchanged(key, mod_revision)],
        success: vec![operation(change)],
        failure: Vec::new(),
    })
}

pub(crate) fn unchanged(key: Bytes, mod_revision: i64) -> pb::Compare {
    pb::Compare {
        result: CompareResult::Equal as i32,
        target: CompareTarget::Mod as i32,
        key,
        target_union: Some(TargetUnion::ModRevision(mod_revision)),
        ..pb::Compare::default()
    }
}

pub(crate) fn operation(request: Request) -> pb::RequestOp {
    pb::RequestOp {
        request: Some(request),
    }
}

pub(crate) async fn commit(client: &impl Client, changes: Vec<Request>) -> Result<(), Error> {
    for batch in changes.chunks(BATCH) {
        let txn = pb::TxnRequest {
            success: batch.iter().cloned().map(operation).collect(),
            ..pb::TxnRequest::default()
        };
        client.call(&txn).await?;
    }
    Ok(())
}

/// Does nothing unless the key still has `mod_revision`, which is 0 for a missing one.
///
/// # Errors
/// The call has failed.
pub async fn put_if_unchanged(
    client: &impl Client,
    key: Bytes,
    mod_revision: i64,
    value: Bytes,
) -> Result<(), Error> {
    let put = Request::RequestPut(pb::PutRequest {
        key: key.clone(),
        value,
        ..pb::PutRequest::default()
    });
    commit(client, vec![if_unchanged(key, mod_revision, put)]).await
}
