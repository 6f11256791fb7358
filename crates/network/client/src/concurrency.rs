//! Locks and elections: clients queue with one key each, and the oldest key has its turn.
//!
//! A key is the queue's name, a slash, and the client's lease in hexadecimal. A client waits until
//! every older key is deleted: by its owner, or because its lease has ended. The keys are those of
//! etcd, so that its clients and ours can wait in one queue.
//!
//! The server's lock and election services use this as well as the command line tools, hence the
//! trait [`WatchClient`]. Source: upstream `client/v3/concurrency`.
//!
//! # Retries
//!
//! Calls with the same lease share a key, and the cleanup after a failed call can be applied long
//! after a retry has succeeded. So [`Waiter::cleanup`] compares the modification revision that its
//! own call wrote, and a call rewrites a key that another call may still clean up.

use std::collections::VecDeque;

use bytes::Bytes;
use proto::error::{self, Code};
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, ResponseHeader, TxnRequest,
    WatchCreateRequest, WatchResponse,
};
use proto::mvccpb::KeyValue;
use proto::mvccpb::event::EventType;
use proto::v3electionpb::{LeaderKey, LeaderResponse};
use transport::grpc::status::Status;

use crate::cost::watch_after_read;
use crate::watch::Watch;
use crate::{Channel, Client, Error};

/// A client that can also watch keys.
pub trait WatchClient: Client {
    /// A watch; see [`Events`].
    type Events: Events;

    /// Begins a watch, at the latest when its first answer is asked for.
    fn watch(&self, request: WatchCreateRequest) -> Self::Events;
}

/// The answers to one watch.
#[expect(async_fn_in_trait, reason = "callers run on a single thread")]
pub trait Events {
    /// The next answer. After one with `canceled` there are no more.
    async fn next(&mut self) -> Result<WatchResponse, Error>;
}

impl<'a> WatchClient for &'a Channel {
    type Events = Watch<'a>;

    fn watch(&self, request: WatchCreateRequest) -> Watch<'a> {
        Watch::new(self, request)
    }
}

impl Events for Watch<'_> {
    async fn next(&mut self) -> Result<WatchResponse, Error> {
        Watch::next(self).await
    }
}

/// A place in a queue. It is given up by [`Waiter::cleanup`], or with the lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Waiter {
    /// What all keys of the queue begin with.
    prefix: Vec<u8>,
    /// The key that holds the place.
    pub key: Bytes,
    /// The revision that created the key. Older keys have their turn earlier.
    pub created: i64,
    /// The header of the answer that showed it, of a time when the key existed.
    pub header: Option<ResponseHeader>,
    /// The key's modification revision, as this call wrote or accepted it.
    modified: i64,
    lease: i64,
    /// Whether the key was the oldest at this call's last transaction.
    is_first: bool,
}

impl Waiter {
    /// Takes the last place in the queue `name`, or the place that the lease has already. An
    /// existing key keeps its value if `value` is `None`.
    ///
    /// # Errors
    /// The call fails, for example because the lease does not exist.
    pub async fn take(
        cluster: &impl WatchClient,
        name: &[u8],
        lease: i64,
        value: impl Into<Option<Bytes>>,
    ) -> Result<Waiter, Error> {
        let value = value.into();
        loop {
            let initial = value.clone().unwrap_or_default();
            let (mut place, existing) = Waiter::enqueue(cluster, name, lease, initial).await?;
            let Some(existing) = existing else {
                return Ok(place);
            };

            // Only a call that waited has a cleanup. Otherwise add no revision that etcd does not.
            let changed = value.clone().filter(|value| *value != existing);
            if changed.is_none() && place.was_always_first(cluster).await? {
                return Ok(place);
            }

            // If the earlier call's cleanup wins, queue again.
            if place.rewrite(cluster, changed).await? {
                return Ok(place);
            }
        }
    }

    /// Creates the key. If it exists already, also returns its value.
    async fn enqueue(
        cluster: &impl WatchClient,
        name: &[u8],
        lease: i64,
        value: Bytes,
    ) -> Result<(Waiter, Option<Bytes>), Error> {
        let prefix = [name, b"/"].concat();
        // As Go writes numbers.
        let sign = if lease < 0 { "-" } else { "" };
        let number = lease.unsigned_abs();
        let key: Bytes = [&prefix[..], format!("{sign}{number:x}").as_bytes()]
            .concat()
            .into();
        let own = RangeRequest {
            key: key.clone(),
            ..Default::default()
        };
        let first = Request::RequestRange(oldest(&prefix));
        let put = PutRequest {
            key: key.clone(),
            value,
            lease,
            ..Default::default()
        };
        let request = TxnRequest {
            compare: vec![was_created(&key, 0)],
            success: operations([Request::RequestPut(put), first.clone()]),
            failure: operations([Request::RequestRange(own), first]),
        };
        let answer = cluster.call(&request).await?;
        let revision = answer.header.as_ref().map_or(0, |header| header.revision);
        let mut found = answer.responses.into_iter().map(|answer| answer.response);
        let existing = pair_in(found.next().flatten());
        let oldest = pair_in(found.next().flatten());
        let created = existing
            .as_ref()
            .map_or(revision, |pair| pair.create_revision);
        let place = Waiter {
            prefix,
            key,
            created,
            header: answer.header,
            modified: existing.as_ref().map_or(revision, |pair| pair.mod_revision),
            lease,
            is_first: oldest.is_none_or(|pair| pair.create_revision == created),
        };
        Ok((place, existing.map(|pair| pair.value)))
    }

    /// Whether the history shows that the key has been the oldest since its creation.
    async fn was_always_first(&self, cluster: &impl WatchClient) -> Result<bool, Error> {
        if !self.is_first {
            return Ok(false);
        }
        let request = RangeRequest {
            revision: self.created,
            keys_only: true,
            ..oldest(&self.prefix)
        };
        match cluster.call(&request).await {
            Ok(then) => Ok(then.kvs.first().is_some_and(|pair| pair.key == self.key)),
            Err(why) if why.is(&error::COMPACTED) => Ok(false),
            Err(why) => Err(why),
        }
    }

    /// Writes the key again, which disarms the cleanups of other calls. False if the key is gone.
    async fn rewrite(
        &mut self,
        cluster: &impl WatchClient,
        value: Option<Bytes>,
    ) -> Result<bool, Error> {
        let put = PutRequest {
            key: self.key.clone(),
            ignore_value: value.is_none(),
            value: value.unwrap_or_default(),
            lease: self.lease,
            ..Default::default()
        };
        let request = TxnRequest {
            compare: vec![was_created(&self.key, self.created)],
            success: operations([
                Request::RequestPut(put),
                Request::RequestRange(oldest(&self.prefix)),
            ]),
            failure: Vec::new(),
        };
        let mut answer = cluster.call(&request).await?;
        let Some(header) = answer.header.filter(|_| answer.succeeded) else {
            return Ok(false);
        };
        self.modified = header.revision;

        // Once the key is the oldest, another call may hold the lock with it. This call must then
        // succeed without waiting, so that it never cleans up.
        let oldest = pair_in(answer.responses.pop().and_then(|last| last.response));
        if !self.is_first && oldest.is_some_and(|pair| pair.key == self.key) {
            self.is_first = true;
            self.header = Some(header);
        }
        Ok(true)
    }

    /// Waits until every older key of the queue is deleted.
    ///
    /// # Errors
    /// A call fails, or the own key is gone: [`WaitError`].
    pub async fn wait(&mut self, cluster: &impl WatchClient) -> Result<(), WaitError> {
        if self.is_first {
            return Ok(());
        }
        let newest_older = RangeRequest {
            sort_order: SortOrder::Descend as i32,
            max_create_revision: self.created - 1,
            ..oldest(&self.prefix)
        };
        loop {
            let answer = cluster.call(&newest_older).await?;
            let Some(older) = answer.kvs.into_iter().next() else {
                break;
            };
            let revision = answer.header.map_or(0, |header| header.revision);
            until_deleted(cluster, older.key, revision).await?;
        }
        // The lease may have ended meanwhile.
        let own = RangeRequest {
            key: self.key.clone(),
            keys_only: true,
            ..Default::default()
        };
        let answer = cluster.call(&own).await?;
        let own = answer.kvs.first();
        let own = own.filter(|pair| pair.create_revision == self.created);
        let own = own.ok_or(WaitError::Expired)?;
        self.header = answer.header;

        // A concurrent call with this lease may have been abandoned.
        if own.mod_revision != self.modified && !self.rewrite(cluster, None).await? {
            return Err(WaitError::Expired);
        }
        Ok(())
    }

    /// The place as clients of an election know it.
    pub fn leader_key(&self, name: Bytes, lease: i64) -> LeaderKey {
        LeaderKey {
            name,
            key: self.key.clone(),
            rev: self.created,
            lease,
        }
    }

    /// The request that gives the place up after a failed wait, unless another call has taken it
    /// over. It is safe to repeat and to apply late.
    pub fn cleanup(&self) -> TxnRequest {
        let is_unchanged = Compare {
            result: CompareResult::Equal as i32,
            target: CompareTarget::Mod as i32,
            key: self.key.clone(),
            target_union: Some(TargetUnion::ModRevision(self.modified)),
            ..Default::default()
        };
        let mut request = resignation(&self.key, self.created);
        request.compare = vec![is_unchanged];
        request
    }
}

/// The reason that waiting for a lock or an election failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WaitError {
    /// The key is gone, because the lease has ended or someone has deleted it.
    Expired,
    /// A call has failed.
    Failed(Error),
}

impl From<Error> for WaitError {
    fn from(why: Error) -> Self {
        WaitError::Failed(why)
    }
}

/// Changes the value of a leader. `None`: it leads no more.
///
/// # Errors
/// The call fails.
pub async fn proclaim(
    cluster: &impl WatchClient,
    leader: &LeaderKey,
    value: Bytes,
) -> Result<Option<ResponseHeader>, Error> {
    let put = PutRequest {
        key: leader.key.clone(),
        value,
        lease: leader.lease,
        ..Default::default()
    };
    let request = TxnRequest {
        compare: vec![was_created(&leader.key, leader.rev)],
        success: operations([Request::RequestPut(put)]),
        failure: Vec::new(),
    };
    let answer = cluster.call(&request).await?;
    Ok(answer.header.filter(|_| answer.succeeded))
}

/// Ends the leadership. It is no error if it has ended already.
///
/// # Errors
/// The call fails.
pub async fn resign(
    cluster: &impl WatchClient,
    leader: &LeaderKey,
) -> Result<Option<ResponseHeader>, Error> {
    let request = resignation(&leader.key, leader.rev);
    let answer = cluster.call(&request).await?;
    Ok(answer.header)
}

/// The leader of an election. `None`: there is none at the moment.
///
/// # Errors
/// The call fails.
pub async fn leader(
    cluster: &impl WatchClient,
    name: &[u8],
) -> Result<Option<LeaderResponse>, Error> {
    let request = oldest(&[name, b"/"].concat());
    let answer = cluster.call(&request).await?;
    let header = answer.header;
    let pair = answer.kvs.into_iter().next();
    Ok(pair.map(|pair| LeaderResponse {
        header,
        kv: Some(pair),
    }))
}

/// Follows an election: reports the leader, and then every new leader and value. If several
/// leaders follow each other quickly, some may be left out, but never the last one.
#[derive(Debug)]
pub struct Observer<C: WatchClient> {
    cluster: C,
    name: Vec<u8>,
    /// The watch of the present leader's key.
    watch: Option<C::Events>,
    /// Reports that wait to be taken: no more than one answer of the watch has.
    waiting: VecDeque<LeaderResponse>,
}

impl<C: WatchClient> Observer<C> {
    /// Makes its first call with the first [`Observer::next`].
    pub fn new(cluster: C, name: &[u8]) -> Self {
        Observer {
            cluster,
            name: name.to_vec(),
            watch: None,
            waiting: VecDeque::new(),
        }
    }

    /// Waits for the next report.
    ///
    /// # Errors
    /// A call fails, or the server ends the watch.
    pub async fn next(&mut self) -> Result<LeaderResponse, Error> {
        loop {
            if let Some(report) = self.waiting.pop_front() {
                return Ok(report);
            }
            let Some(watch) = &mut self.watch else {
                let found = self.find().await?;
                let key = found
                    .kv
                    .as_ref()
                    .map(|pair| pair.key.clone())
                    .unwrap_or_default();
                let from = found.header.as_ref().map_or(0, |header| header.revision) + 1;
                self.watch = Some(
                    self.cluster
                        .watch(watch_after_read(key, Bytes::new(), from)),
                );
                return Ok(found);
            };
            let answer = watch.next().await?;
            if answer.compact_revision != 0 {
                self.watch = None;
                continue;
            }
            if answer.canceled {
                return Err(ended(&answer));
            }
            for event in answer.events {
                if event.r#type == EventType::Delete as i32 {
                    self.watch = None;
                    break;
                }
                self.waiting.push_back(LeaderResponse {
                    header: answer.header,
                    kv: event.kv,
                });
            }
        }
    }

    /// Finds the leader, or waits for the first candidate.
    async fn find(&self) -> Result<LeaderResponse, Error> {
        let prefix = [&self.name[..], b"/"].concat();
        loop {
            let answer = self.cluster.call(&oldest(&prefix)).await?;
            let header = answer.header;
            if let Some(pair) = answer.kvs.into_iter().next() {
                return Ok(LeaderResponse {
                    header,
                    kv: Some(pair),
                });
            }
            let mut watch = self.cluster.watch(watch_after_read(
                prefix.clone().into(),
                end_of_prefix(&prefix).into(),
                header.map_or(0, |header| header.revision),
            ));
            loop {
                let answer = watch.next().await?;
                if answer.compact_revision != 0 {
                    break;
                }
                if answer.canceled {
                    return Err(ended(&answer));
                }
                let is_put = |event: &proto::mvccpb::Event| event.r#type == EventType::Put as i32;
                let put = answer.events.into_iter().find(is_put);
                if let Some(pair) = put.and_then(|event| event.kv) {
                    let revision = pair.mod_revision;
                    return Ok(LeaderResponse {
                        header: answer
                            .header
                            .map(|header| ResponseHeader { revision, ..header }),
                        kv: Some(pair),
                    });
                }
            }
        }
    }
}

/// Waits until a key, which existed at `revision`, is deleted.
async fn until_deleted(cluster: &impl WatchClient, key: Bytes, revision: i64) -> Result<(), Error> {
    let mut watch = cluster.watch(watch_after_read(key, Bytes::new(), revision));
    loop {
        let answer = watch.next().await?;
        let is_delete = |event: &proto::mvccpb::Event| event.r#type == EventType::Delete as i32;
        // After a compaction only a new look at the queue can tell.
        if answer.compact_revision != 0 || answer.events.iter().any(is_delete) {
            return Ok(());
        }
        if answer.canceled {
            return Err(ended(&answer));
        }
    }
}

/// The reason of a server that ended a watch.
fn ended(answer: &WatchResponse) -> Error {
    let why = match answer.cancel_reason.as_str() {
        "" => "lost watcher waiting for delete",
        reason => reason,
    };
    match error::ALL.iter().find(|known| known.text == why) {
        Some(known) => Status::new(known.code, known.text).into(),
        None => Status::new(Code::Unknown, why.to_owned()).into(),
    }
}

fn resignation(key: &Bytes, created: i64) -> TxnRequest {
    let delete = DeleteRangeRequest {
        key: key.clone(),
        ..Default::default()
    };
    TxnRequest {
        compare: vec![was_created(key, created)],
        success: operations([Request::RequestDeleteRange(delete)]),
        failure: Vec::new(),
    }
}

/// The request for the oldest key with a prefix.
fn oldest(prefix: &[u8]) -> RangeRequest {
    RangeRequest {
        key: prefix.to_vec().into(),
        range_end: end_of_prefix(prefix).into(),
        limit: 1,
        sort_order: SortOrder::Ascend as i32,
        sort_target: SortTarget::Create as i32,
        ..Default::default()
    }
}

fn was_created(key: &Bytes, revision: i64) -> Compare {
    Compare {
        result: CompareResult::Equal as i32,
        target: CompareTarget::Create as i32,
        key: key.clone(),
        target_union: Some(TargetUnion::CreateRevision(revision)),
        ..Default::default()
    }
}

fn operations<const N: usize>(requests: [Request; N]) -> Vec<RequestOp> {
    let operation = |request| RequestOp {
        request: Some(request),
    };
    requests.into_iter().map(operation).collect()
}

fn pair_in(answer: Option<Response>) -> Option<KeyValue> {
    match answer {
        Some(Response::ResponseRange(answer)) => answer.kvs.into_iter().next(),
        _ => None,
    }
}

/// The end of the range of all keys that begin with `prefix`. Source: upstream `client/v3/op.go`,
/// `getPrefix`.
pub fn end_of_prefix(prefix: &[u8]) -> Vec<u8> {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < 0xff {
            end.push(last + 1);
            return end;
        }
    }
    // No key is larger than all that begin with it.
    vec![0]
}
