//! Planned changes of keys, and their execution, for `keys import`, `backup undo` and the console.
//!
//! Each change compares its key's modification revision, so it never overwrites a concurrent one.
//! A transaction whose keys already are as planned counts as committed, so it can be repeated after
//! a lost response.

use std::path::Path;

use bytes::Bytes;
use client::Client;
use prost::Message;
use proto::error;
use proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{
    AuthStatusRequest, Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp,
    TxnRequest, TxnResponse,
};
use proto::mvccpb::KeyValue;

use crate::error::{Error, Result};
use crate::spool::Spool;

/// The size of a transaction.
#[derive(Clone, Copy, Default)]
struct Size {
    changes: u64,
    bytes: usize,
}

/// The defaults of `--max-txn-ops` and `--max-request-bytes`.
const SERVER_DEFAULT: Size = Size {
    changes: 128,
    bytes: 1536 << 10,
};
/// One of several transactions. A server with lower limits gets halves of it.
const BATCH: Size = Size {
    bytes: 512 << 10,
    ..SERVER_DEFAULT
};
/// The largest plan that is held in memory as one transaction, for a server with raised limits.
const ATOMIC_MAX: Size = Size {
    changes: 10_000,
    bytes: 10 << 20,
};
const UNLIMITED: Size = Size {
    changes: u64::MAX,
    bytes: usize::MAX,
};

impl Size {
    fn of(changes: &[Change]) -> Size {
        changes.iter().fold(Size::default(), Size::with)
    }

    fn with(self, change: &Change) -> Size {
        Size {
            changes: self.changes + change.steps().count() as u64,
            bytes: self.bytes + change.request_bytes(),
        }
    }

    fn fits(self, limit: Size) -> bool {
        self.changes <= limit.changes && self.bytes <= limit.bytes
    }
}

/// The planned change of one key.
#[derive(Clone, Message)]
pub struct Change {
    #[prost(bytes = "bytes", tag = 1)]
    pub key: Bytes,
    /// The key must still have this revision; 0 if it must not exist.
    #[prost(int64, tag = 2)]
    pub mod_revision: i64,
    /// `None` deletes the key.
    #[prost(bytes = "bytes", optional, tag = 3)]
    pub value: Option<Bytes>,
    #[prost(int64, tag = 4)]
    pub lease: i64,
    /// For a renamed key: the deletion of the old one, which shares this change's transaction.
    #[prost(message, optional, boxed, tag = 5)]
    pub source: Option<Box<Change>>,
}

impl Change {
    fn steps(&self) -> impl Iterator<Item = &Change> {
        std::iter::once(self).chain(self.source.as_deref())
    }

    /// The comparison repeats the key.
    fn request_bytes(&self) -> usize {
        const FRAMING_BYTES: usize = 20;
        let repeated = self.steps().map(|step| step.key.len() + FRAMING_BYTES);
        self.encoded_len() + repeated.sum::<usize>()
    }
}

/// The reason that the cluster did not apply a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    #[error("it was modified concurrently")]
    Modified,
    #[error("its lease has expired")]
    LeaseExpired,
    #[error("it is too large for the cluster")]
    TooLarge,
    #[error("permission is denied")]
    Denied,
}

impl Rejection {
    /// The action that the operator must take before a retry can succeed.
    pub fn remedy(self) -> Option<&'static str> {
        match self {
            Rejection::LeaseExpired => None,
            Rejection::Modified => Some("review that change"),
            Rejection::TooLarge => Some(
                "raise --max-request-bytes for the members and this command, and the limit of any \
                 proxy between them",
            ),
            Rejection::Denied => {
                Some("use a --user who may write the denied keys and all keys of their leases")
            }
        }
    }
}

/// The division of a plan into transactions, and the effect of a rejected change on the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// One transaction: all changes or none.
    Atomic,
    /// Batches, up to the first that is rejected.
    StopAtRejection,
    /// Batches, without the rejected changes.
    SkipRejected,
}

/// A step of the execution.
pub enum Outcome<'a> {
    /// A transaction changed this many keys.
    Committed(u64),
    Skipped(&'a Change, Rejection),
}

/// Changes of distinct keys.
pub struct Plan {
    changes: Spool<Change>,
    count: u64,
    size: Size,
    largest: Change,
    /// See [`Sender::limit`].
    limit: Size,
}

impl Plan {
    /// Keeps the changes in the private directory `scratch`, or else in memory.
    pub fn new(scratch: Option<&Path>) -> Result<Plan> {
        Ok(Plan {
            changes: Spool::new(scratch)?,
            count: 0,
            size: Size::default(),
            largest: Change::default(),
            limit: UNLIMITED,
        })
    }

    /// Add all changes before the plan is tested or executed.
    pub fn add(&mut self, change: Change) -> Result<()> {
        self.changes.add(&change)?;
        self.count += 1;
        self.size = self.size.with(&change);
        if change.request_bytes() > self.largest.request_bytes() {
            self.largest = change;
        }
        Ok(())
    }

    pub fn count(&self) -> u64 {
        self.count
    }

    /// Whether a server with the default limits accepts the plan as one transaction.
    pub fn fits_default_limits(&self) -> bool {
        self.size.fits(SERVER_DEFAULT)
    }

    /// Tests the largest change, if it exceeds a batch. Changes no key, and needs no
    /// permission to write, because a server checks the size first.
    ///
    /// # Errors
    /// It is too large for this cluster.
    pub async fn check_largest(&mut self, client: &impl Client) -> Result<()> {
        let largest = [self.largest.clone()];
        if Size::of(&largest).fits(BATCH) {
            return Ok(());
        }
        match self.sender(client).probe(&largest).await? {
            Some(reason @ Rejection::TooLarge) => Err(Error::Rejected {
                key: self.largest.key.clone(),
                reason,
            }),
            _ => Ok(()),
        }
    }

    /// The mode of an import: one transaction if the cluster accepts it, and otherwise batches, which
    /// must all be permitted. Changes no key. `progress` gets the number of tested changes.
    ///
    /// # Errors
    /// A change is too large, or is not permitted.
    pub async fn choose_mode(
        &mut self,
        client: &impl Client,
        progress: &mut dyn FnMut(u64),
    ) -> Result<Mode> {
        if self.fits_one_transaction(client).await? {
            return Ok(Mode::Atomic);
        }
        self.check_permissions(client, progress).await?;
        Ok(Mode::StopAtRejection)
    }

    /// Whether this cluster accepts the plan as one transaction. Changes no key.
    ///
    /// # Errors
    /// The largest change is too large by itself, or a tested change is not permitted.
    async fn fits_one_transaction(&mut self, client: &impl Client) -> Result<bool> {
        if self.size.fits(ATOMIC_MAX) {
            let all = self.changes.read()?.collect::<Result<Vec<_>>>()?;
            let mut sender = self.sender(client);
            match sender.probe(&all).await? {
                None => return Ok(true),
                Some(Rejection::TooLarge) => {}
                Some(reason) => return Err(sender.explain(&all, reason).await),
            }
        }

        let largest = [self.largest.clone()];
        match self.sender(client).probe(&largest).await? {
            None => Ok(self.count() == 1),
            Some(reason) => Err(Error::Rejected {
                key: self.largest.key.clone(),
                reason,
            }),
        }
    }

    /// Tests that the user may make every change, so that a plan in batches does not stop halfway
    /// for lack of a permission. Changes no key. `progress` gets the number of tested changes.
    ///
    /// # Errors
    /// A change is not permitted.
    async fn check_permissions(
        &mut self,
        client: &impl Client,
        progress: &mut dyn FnMut(u64),
    ) -> Result<()> {
        // etcd 3.4 lacks this call, and 3.5 denies it to all users but root.
        let status = client.call(&AuthStatusRequest::default()).await;
        if status.is_ok_and(|status| !status.enabled) {
            return Ok(());
        }

        let mut tested = 0;
        for batch in self.batches(Some(BATCH))? {
            let mut batch = batch?;
            // Permissions do not depend on values.
            for value in batch.iter_mut().filter_map(|change| change.value.as_mut()) {
                value.clear();
            }

            let mode = Mode::StopAtRejection;
            let mut sender = self.sender(client);
            sender
                .submit(&batch, Action::Probe, mode, &mut |_| {})
                .await?;

            tested += batch.len() as u64;
            progress(tested);
        }
        Ok(())
    }

    /// Applies the changes in their order.
    ///
    /// # Errors
    /// After [`Error::Cluster`], the last transaction may or may not have been committed.
    pub async fn execute(
        mut self,
        client: &impl Client,
        mode: Mode,
        report: &mut dyn FnMut(Outcome<'_>),
    ) -> Result<()> {
        for batch in self.batches((mode != Mode::Atomic).then_some(BATCH))? {
            let mut sender = self.sender(client);
            sender.submit(&batch?, Action::Commit, mode, report).await?;
        }
        Ok(())
    }

    fn sender<'a, C>(&'a mut self, client: &'a C) -> Sender<'a, C> {
        Sender {
            client,
            limit: &mut self.limit,
        }
    }

    /// The changes in their order. Each batch has at least one, and further ones up to `limit`.
    fn batches(
        &mut self,
        limit: Option<Size>,
    ) -> Result<impl Iterator<Item = Result<Vec<Change>>> + use<>> {
        let mut changes = self.changes.read()?.peekable();
        Ok(std::iter::from_fn(move || {
            changes.peek()?;
            let mut size = Size::default();
            let mut belongs = |next: &Result<Change>| {
                let Ok(change) = next else { return true };
                let is_first = size.changes == 0;
                size = size.with(change);
                is_first || limit.is_none_or(|limit| size.fits(limit))
            };
            Some(std::iter::from_fn(|| changes.next_if(&mut belongs)).collect())
        }))
    }
}

/// The purpose of a transaction.
#[derive(Clone, Copy)]
enum Action {
    Commit,
    /// Only tests size and permissions.
    Probe,
}

/// Sends the transactions of a plan.
struct Sender<'a, C> {
    client: &'a C,
    /// The largest size that the cluster may accept, according to its rejections so far.
    limit: &'a mut Size,
}

impl<C: Client> Sender<'_, C> {
    /// Sends a batch at once if it can, or else each half as far as `mode` allows.
    async fn submit(
        &mut self,
        batch: &[Change],
        action: Action,
        mode: Mode,
        report: &mut dyn FnMut(Outcome<'_>),
    ) -> Result<()> {
        let mut parts = vec![batch];
        while let Some(part) = parts.pop() {
            let can_split = mode != Mode::Atomic && part.len() > 1;
            let rejection = match action {
                // The cluster has already rejected a transaction of this size.
                _ if can_split && !Size::of(part).fits(*self.limit) => Some(Rejection::TooLarge),
                Action::Commit => self.commit(part).await?,
                Action::Probe => self.probe(part).await?,
            };
            let Some(reason) = rejection else {
                report(Outcome::Committed(part.len() as u64));
                continue;
            };

            if can_split && (reason == Rejection::TooLarge || mode == Mode::SkipRejected) {
                let (first, second) = part.split_at(part.len() / 2);
                parts.extend([second, first]);
            } else if mode == Mode::SkipRejected {
                report(Outcome::Skipped(&part[0], reason));
            } else {
                return Err(self.explain(part, reason).await);
            }
        }
        Ok(())
    }

    /// Finds the key for which a transaction was rejected, without changing any.
    async fn explain(&mut self, changes: &[Change], reason: Rejection) -> Error {
        let mut key = Bytes::from_static(b"one of the keys");
        for change in changes {
            match self.is_cause(change, reason).await {
                Ok(false) => continue,
                Ok(true) => key = change.key.clone(),
                // The rejection is certain, and matters more than this error.
                Err(_) => {}
            }
            break;
        }
        Error::Rejected { key, reason }
    }

    async fn is_cause(&mut self, change: &Change, reason: Rejection) -> Result<bool> {
        if reason != Rejection::Modified {
            return Ok(self.probe(std::slice::from_ref(change)).await? == Some(reason));
        }
        let found = self.read(change).await?;
        Ok(found.map_or(0, |pair| pair.mod_revision) != change.mod_revision)
    }

    async fn read(&self, change: &Change) -> Result<Option<KeyValue>, client::Error> {
        let request = RangeRequest {
            key: change.key.clone(),
            ..RangeRequest::default()
        };
        Ok(self.client.call(&request).await?.kvs.pop())
    }

    /// Whether all keys already are as planned.
    async fn are_made(&self, changes: &[Change]) -> Result<bool> {
        for step in changes.iter().flat_map(Change::steps) {
            let found = self.read(step).await?.map(|pair| (pair.value, pair.lease));
            if found != step.value.clone().map(|value| (value, step.lease)) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Tests size and permissions without a change, because the API does not publish the limits of
    /// a server or a proxy.
    async fn probe(&mut self, changes: &[Change]) -> Result<Option<Rejection>> {
        let request = impossible_transaction(changes);
        let rejection = match self.client.call(&request).await {
            // Only the probe has a second comparison, so the real transaction may still fit.
            Err(why) if why.is(&error::TOO_MANY_OPS) && changes.len() == 1 => None,
            response => self.rejection(response, changes)?,
        };
        Ok(rejection.filter(|reason| *reason != Rejection::Modified))
    }

    async fn commit(&mut self, changes: &[Change]) -> Result<Option<Rejection>> {
        let response = self.client.call(&transaction(changes)).await;
        match self.rejection(response, changes)? {
            Some(Rejection::Modified) if self.are_made(changes).await? => Ok(None),
            rejection => Ok(rejection),
        }
    }

    fn rejection(
        &mut self,
        response: Result<TxnResponse, client::Error>,
        changes: &[Change],
    ) -> Result<Option<Rejection>> {
        match response {
            Ok(response) => Ok((!response.succeeded).then_some(Rejection::Modified)),
            Err(why) if why.is(&error::LEASE_NOT_FOUND) => Ok(Some(Rejection::LeaseExpired)),
            Err(why) if why.is_too_large() => {
                self.lower_limit(Size::of(changes), &why);
                Ok(Some(Rejection::TooLarge))
            }
            Err(why) if why.is(&error::PERMISSION_DENIED) => Ok(Some(Rejection::Denied)),
            Err(why) => Err(why.into()),
        }
    }

    /// Lowers only the limit that was exceeded, so that one large value does not reduce the number
    /// of small changes in later transactions.
    fn lower_limit(&mut self, rejected: Size, why: &client::Error) {
        if why.is(&error::TOO_MANY_OPS) {
            self.limit.changes = self.limit.changes.min(rejected.changes.saturating_sub(1));
        } else {
            self.limit.bytes = self.limit.bytes.min(rejected.bytes.saturating_sub(1));
        }
    }
}

fn transaction(changes: &[Change]) -> TxnRequest {
    let steps = || changes.iter().flat_map(Change::steps);
    TxnRequest {
        compare: steps().map(comparison).collect(),
        success: steps().map(operation).collect(),
        failure: Vec::new(),
    }
}

/// A transaction with the size and the permissions of the real one, whose first comparison cannot
/// hold.
///
/// It has deletions instead of puts, because a server charges puts to its quota, and raises the
/// NOSPACE alarm, before it compares. Zeros in the second comparison stand for the values, which
/// must not enter the log.
fn impossible_transaction(changes: &[Change]) -> TxnRequest {
    let deletions = Vec::from_iter(changes.iter().map(|change| Change {
        value: None,
        ..change.clone()
    }));
    let mut request = transaction(&deletions);
    let Some(first) = request.compare.first_mut() else {
        return request;
    };
    first.target_union = Some(TargetUnion::ModRevision(i64::MAX));

    let wanted_bytes = transaction(changes).encoded_len();
    if request.encoded_len() >= wanted_bytes {
        return request;
    }
    if changes.len() == 1 {
        request.compare.push(comparison(&changes[0]));
    }
    request.compare[1].target = CompareTarget::Value as i32;
    request.compare[1].target_union = Some(TargetUnion::Value(Bytes::new()));
    let padding = vec![0; wanted_bytes.saturating_sub(request.encoded_len())];
    request.compare[1].target_union = Some(TargetUnion::Value(padding.into()));
    request
}

fn comparison(change: &Change) -> Compare {
    Compare {
        key: change.key.clone(),
        target: CompareTarget::Mod as i32,
        target_union: Some(TargetUnion::ModRevision(change.mod_revision)),
        ..Compare::default()
    }
}

fn operation(change: &Change) -> RequestOp {
    let key = change.key.clone();
    let request = match change.value.clone() {
        Some(value) => Request::RequestPut(PutRequest {
            key,
            value,
            lease: change.lease,
            ..PutRequest::default()
        }),
        None => Request::RequestDeleteRange(DeleteRangeRequest {
            key,
            ..DeleteRangeRequest::default()
        }),
    };
    RequestOp {
        request: Some(request),
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use proto::etcdserverpb::AuthStatusResponse;
    use proto::methods::Method;

    use super::*;

    /// A cluster with authentication, which records the number of changes in each transaction.
    struct Cluster {
        limit: Size,
        committed: RefCell<Vec<usize>>,
        rejected: RefCell<Vec<usize>>,
    }

    impl Cluster {
        fn new(changes: u64, bytes: usize) -> Cluster {
            Cluster {
                limit: Size { changes, bytes },
                committed: RefCell::default(),
                rejected: RefCell::default(),
            }
        }

        fn txn(&self, request: &TxnRequest) -> Result<TxnResponse, client::Error> {
            let changes = request.success.len();
            let reject = |why: &'static error::RpcError| {
                self.rejected.borrow_mut().push(changes);
                Err(client::Error::Status(why.into()))
            };
            if changes as u64 > self.limit.changes {
                return reject(&error::TOO_MANY_OPS);
            }
            if request.encoded_len() > self.limit.bytes {
                return reject(&error::REQUEST_TOO_LARGE);
            }

            let succeeded = request.compare[0].target_union == Some(TargetUnion::ModRevision(0));
            if succeeded {
                self.committed.borrow_mut().push(changes);
            }
            Ok(TxnResponse {
                succeeded,
                ..TxnResponse::default()
            })
        }
    }

    impl Client for Cluster {
        async fn call<Q: client::Request>(
            &self,
            request: &Q,
        ) -> Result<Q::Response, client::Error> {
            let response = if Q::METHOD == Method::Txn {
                let request = TxnRequest::decode(&request.encode_to_vec()[..]).unwrap();
                self.txn(&request)?.encode_to_vec()
            } else {
                AuthStatusResponse {
                    enabled: true,
                    ..AuthStatusResponse::default()
                }
                .encode_to_vec()
            };
            Ok(Q::Response::decode(&response[..]).unwrap())
        }
    }

    fn run<T>(future: impl Future<Output = T>) -> T {
        match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(output) => output,
            Poll::Pending => panic!("the cluster never waits"),
        }
    }

    /// Creates one key for each size of a value.
    fn plan_of(scratch: &Path, sizes: impl IntoIterator<Item = usize>) -> Plan {
        let mut plan = Plan::new(Some(scratch)).unwrap();
        for (number, size) in sizes.into_iter().enumerate() {
            let change = Change {
                key: format!("{number:04}").into(),
                value: Some(vec![b'v'; size].into()),
                ..Change::default()
            };
            plan.add(change).unwrap();
        }
        plan
    }

    #[test]
    fn the_limit_on_operations_is_learned_once_for_the_check_and_the_execution() {
        let scratch = tempfile::tempdir().unwrap();
        let cluster = Cluster::new(40, usize::MAX);
        let mut plan = plan_of(scratch.path(), [1; 3 * 128]);

        run(plan.check_permissions(&cluster, &mut |_| {})).unwrap();
        assert!(cluster.committed.borrow().is_empty());

        run(plan.execute(&cluster, Mode::StopAtRejection, &mut |_| {})).unwrap();
        assert_eq!(cluster.rejected.take(), [128, 64]);
        assert_eq!(cluster.committed.take(), [32; 12]);
    }

    #[test]
    fn the_limit_on_bytes_is_learned_once() {
        let scratch = tempfile::tempdir().unwrap();
        let cluster = Cluster::new(128, 40_000);
        let plan = plan_of(scratch.path(), [1_000; 3 * 128]);

        run(plan.execute(&cluster, Mode::StopAtRejection, &mut |_| {})).unwrap();
        assert_eq!(cluster.rejected.take(), [128, 64]);
        assert_eq!(cluster.committed.take(), [32; 12]);
    }

    #[test]
    fn one_oversized_value_does_not_shrink_later_batches() {
        let scratch = tempfile::tempdir().unwrap();
        let cluster = Cluster::new(128, 40_000);
        let plan = plan_of(scratch.path(), [50_000].into_iter().chain([1; 255]));

        let mut skipped = Vec::new();
        let mut report = |outcome: Outcome<'_>| {
            if let Outcome::Skipped(change, reason) = outcome {
                skipped.push((change.key.clone(), reason));
            }
        };
        run(plan.execute(&cluster, Mode::SkipRejected, &mut report)).unwrap();
        assert_eq!(skipped, [(Bytes::from("0000"), Rejection::TooLarge)]);
        assert_eq!(cluster.committed.take(), [1, 2, 4, 8, 16, 32, 64, 128]);
    }

    #[test]
    fn a_probe_has_the_size_of_its_transaction_and_no_put() {
        for sizes in [&[0][..], &[30], &[1 << 20], &[0, 0], &[7, 20_000, 300]] {
            let changes = Vec::from_iter(sizes.iter().map(|size| Change {
                key: format!("/app/{size}").into(),
                value: Some(vec![b'v'; *size].into()),
                ..Change::default()
            }));
            let probe = impossible_transaction(&changes);
            let real_bytes = transaction(&changes).encoded_len();
            assert!((real_bytes..real_bytes + 10).contains(&probe.encoded_len()));

            let is_put = |op: &RequestOp| matches!(op.request, Some(Request::RequestPut(_)));
            assert!(!probe.success.iter().any(is_put));
            let never = Some(TargetUnion::ModRevision(i64::MAX));
            assert_eq!(probe.compare[0].target_union, never);
        }
    }

    #[test]
    fn both_keys_of_a_rename_share_a_transaction() {
        let cluster = Cluster::new(128, usize::MAX);
        let mut plan = Plan::new(None).unwrap();
        for number in 0..100 {
            let key = |name| Bytes::from(format!("{name}/{number}"));
            let source = Change {
                key: key("old"),
                ..Change::default()
            };
            let change = Change {
                key: key("new"),
                value: Some("v".into()),
                source: Some(source.into()),
                ..Change::default()
            };
            plan.add(change).unwrap();
        }

        assert_eq!(plan.count(), 100);
        run(plan.execute(&cluster, Mode::SkipRejected, &mut |_| {})).unwrap();
        assert_eq!(cluster.committed.take(), [128, 72]);
    }

    #[test]
    fn an_atomic_plan_is_never_divided() {
        let scratch = tempfile::tempdir().unwrap();
        let cluster = Cluster::new(2, usize::MAX);
        let mut plan = plan_of(scratch.path(), [1; 4]);

        assert!(!run(plan.fits_one_transaction(&cluster)).unwrap());
        run(plan.execute(&cluster, Mode::Atomic, &mut |_| {})).unwrap_err();
        assert!(cluster.committed.borrow().is_empty());
    }
}
