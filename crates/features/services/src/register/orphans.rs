//! Deletes the keys on a host's leases that no instance needs.
//!
//! They are left from before a restart or a restore. Their lease is renewed, so they never expire.

use std::collections::BTreeSet;

use bytes::Bytes;
use client::{Client as _, Error};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::compare::{CompareTarget, TargetUnion};

use super::leases::Leases;
use crate::calls::{self, operations};
use crate::follow::{Source, is_refusal};

/// Keys in one transaction, within the default of `--max-txn-ops`.
const BATCH: usize = 32;

/// `needed` returns the keys that stay on a lease. Returns false if it must be repeated.
pub(super) async fn delete(
    source: &Source,
    leases: &Leases<'_>,
    needed: impl Fn(i64) -> BTreeSet<Bytes>,
) -> Result<bool, Error> {
    for id in leases.ids().into_values() {
        let mut keys = leases.keys(id).await?.unwrap_or_default();
        let needed = needed(id);
        keys.retain(|key| !needed.contains(key));

        for batch in keys.chunks(BATCH) {
            let has_lease = |key: &Bytes| pb::Compare {
                target: CompareTarget::Lease as i32,
                target_union: Some(TargetUnion::Lease(id)),
                ..calls::unchanged(key.clone(), 0)
            };
            let txn = pb::TxnRequest {
                compare: batch.iter().map(has_lease).collect(),
                success: operations(batch.iter().cloned().map(calls::delete)),
                failure: Vec::new(),
            };
            match source.call(&txn).await {
                Ok(response) if response.succeeded => {}
                Ok(_) => return Ok(false),
                // They then end with the lease.
                Err(why) if is_refusal(&why) => {
                    leases.lose(id);
                    return Ok(false);
                }
                Err(why) => return Err(why),
            }
            for key in batch {
                let key = &*String::from_utf8_lossy(key);
                tracing::info!(key, "deleted a key that this host no longer registers");
            }
        }
    }
    Ok(true)
}
