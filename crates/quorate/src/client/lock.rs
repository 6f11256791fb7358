//! A distributed lock that lasts as long as its guard.
//!
//! One task owns the lease from its grant to its revocation, so dropping the guard or a waiting
//! future always frees the queue, on any executor.

use std::time::Duration;

use ::client::Channel;
use ::client::cost::watch_after_read;
use ::client::lease::KeepAlive;
use bytes::Bytes;
use tokio::sync::{oneshot, watch};
use transport::grpc::status::Status;

use super::{Client, bytes};
use crate::Error;
use crate::messages::compare::{CompareResult, CompareTarget, TargetUnion};
use crate::messages::event::EventType;
use crate::messages::{
    Compare, KeyValue, LeaseGrantRequest, LeaseRevokeRequest, LockRequest, RangeRequest,
};

type CallResult<T> = Result<T, ::client::Error>;

/// Holds a lock, and renews its lease. Dropping it releases the lock in the background.
///
/// A holder that is paused or cut off can lose the lock before it notices. To make a write safe,
/// add [`LockGuard::is_owner`] to its transaction.
#[derive(Debug)]
#[must_use = "dropping the guard releases the lock"]
pub struct LockGuard {
    client: Client,
    key: KeyValue,
    /// Closed when the task stops renewing.
    held: watch::Receiver<()>,
}

impl Client {
    /// Waits for the lock `name`, in the same queue as `etcdctl lock` and etcd's clients. Dropping
    /// the future leaves the queue.
    ///
    /// If this process or its member stops, the lock expires after `ttl`, which is rounded up to
    /// seconds and to the cluster's minimum. The lock is not reentrant.
    pub async fn lock(&self, name: impl AsRef<[u8]>, ttl: Duration) -> Result<LockGuard, Error> {
        let name = bytes(name);
        let ttl_s = i64::try_from(ttl.as_millis().div_ceil(1_000)).unwrap_or(i64::MAX);
        let (acquired, result) = oneshot::channel();
        let (holder, held) = watch::channel(());
        self.spawn(|link| async move { run(&link.channel, name, ttl_s, acquired, holder).await });

        let key = result.await.map_err(|_| Error::stopped())?;
        Ok(LockGuard {
            client: self.clone(),
            key: key.map_err(Error::of_call)?,
            held,
        })
    }
}

impl LockGuard {
    /// The key that exists while the lock is held.
    pub fn key(&self) -> &[u8] {
        &self.key.key
    }

    /// A number that is higher for each later holder, so that other systems can reject earlier ones.
    pub fn fencing_token(&self) -> i64 {
        self.key.create_revision
    }

    /// A comparison that succeeds only while this guard holds the lock.
    pub fn is_owner(&self) -> Compare {
        Compare {
            result: CompareResult::Equal.into(),
            target: CompareTarget::Create.into(),
            key: self.key.key.clone(),
            target_union: Some(TargetUnion::CreateRevision(self.key.create_revision)),
            ..Default::default()
        }
    }

    /// Waits until the lock is lost: its key was deleted, its lease could not be renewed in time,
    /// or the member has ended.
    pub async fn lost(&self) {
        let _ = self.held.clone().changed().await;
    }

    /// Releases the lock, and waits until the cluster has done so. A lost lock is no error.
    pub async fn unlock(self) -> Result<(), Error> {
        match self.client.revoke(self.key.lease).await {
            Err(why) if why.reason() == Some(crate::Reason::LeaseNotFound) => Ok(()),
            result => result,
        }
    }
}

async fn run(
    channel: &Channel,
    name: Bytes,
    ttl_s: i64,
    acquired: oneshot::Sender<CallResult<KeyValue>>,
    holder: watch::Sender<()>,
) {
    let grant = LeaseGrantRequest { ttl: ttl_s, id: 0 };
    let lease = match channel.call_until(&grant, None).await {
        Ok(granted) => granted.id,
        Err(why) => {
            let _ = acquired.send(Err(why));
            return;
        }
    };

    let mut acquired = Some(acquired);
    let hold = async {
        let request = LockRequest { name, lease };
        let key = channel.call_until(&request, None).await?.key;
        while let Some((stored, revision)) = read(channel, &key).await? {
            if let Some(acquired) = acquired.take() {
                let _ = acquired.send(Ok(stored));
            }
            if !wait_for_deletion(channel, &key, revision).await? {
                break;
            }
        }
        CallResult::Ok(())
    };
    let ended = tokio::select! {
        ended = hold => ended,
        ended = renew(channel, lease) => ended,
        () = holder.closed() => Ok(()),
    };

    // The holder must learn of the loss before the revocation admits the next one.
    drop(holder);
    if let Some(acquired) = acquired {
        let expired = Status::from(&proto::error::LEASE_NOT_FOUND);
        let _ = acquired.send(ended.and(Err(expired.into())));
    }
    // If this fails, the lease expires.
    let _ = channel
        .call_until(&LeaseRevokeRequest { id: lease }, None)
        .await;
}

/// Returns `Ok` when the lease has expired or was revoked.
pub(super) async fn renew(channel: &Channel, lease: i64) -> CallResult<()> {
    let mut renewals = KeepAlive::new(channel, lease);
    while renewals.next().await?.is_some() {}
    renewals.into_failure().map_or(Ok(()), Err)
}

/// The key, and the revision of the read.
async fn read(channel: &Channel, key: &Bytes) -> CallResult<Option<(KeyValue, i64)>> {
    let request = RangeRequest {
        key: key.clone(),
        ..Default::default()
    };
    let mut response = channel.call_until(&request, None).await?;
    let revision = response.header.map_or(0, |header| header.revision);
    Ok(response.kvs.pop().map(|kv| (kv, revision)))
}

/// Returns true if a compaction has ended the watch, so that a new read is needed.
async fn wait_for_deletion(channel: &Channel, key: &Bytes, revision: i64) -> CallResult<bool> {
    let request = watch_after_read(key.clone(), Bytes::new(), revision + 1);
    let mut watch = ::client::watch::Watch::new(channel, request);
    loop {
        let response = watch.next().await?;
        let is_deleted = response
            .events
            .iter()
            .any(|event| event.r#type == EventType::Delete as i32);
        if is_deleted || response.canceled {
            return Ok(response.compact_revision != 0);
        }
    }
}
