//! Clients that send requests. Each draws a request, waits for the answer before the next one, and
//! records both.
//!
//! Every put writes a value that no other put writes, so that a change can be traced to its call.

use super::*;
use crate::grpc;
use proto::error;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcdserverpb::request_op::Request as InTxn;

/// Number of leases that the clients remember.
const LEASES_MAX: usize = 12;
/// A watcher never starts this many revisions in the past.
const FAR_BEHIND: i64 = 4_000;
/// Timeout of connecting. Connecting to a host that is cut off would take minutes.
const CONNECT: Duration = Duration::from_secs(2);
/// Rejections that are the same on all members.
const REPLICATED: [&error::RpcError; 4] = [
    &error::COMPACTED,
    &error::FUTURE_REV,
    &error::KEY_NOT_FOUND,
    &error::LEASE_NOT_FOUND,
];
/// Rejections of one member, before it proposed anything.
const REFUSED: [&str; 1] = ["etcdserver: too many requests"];

/// Sends requests until the test stops it.
pub(super) async fn work(shared: Arc<Shared>, mut rng: Rng) {
    let mut generation = shared.generation();
    let mut member = shared.some_member(&mut rng);
    let mut connection: Option<Grpc> = None;
    while !shared.stop_calling.load(Ordering::Relaxed) {
        let think = shared.pace().think.as_micros() as u64;
        tokio::time::sleep(Duration::from_micros(rng.below(think.max(1)))).await;
        if rng.below(100) == 0 || generation != shared.generation() {
            generation = shared.generation();
            connection = None;
            member = shared.some_member(&mut rng);
        }
        let Some(open) = connection_to(member, &mut connection).await else {
            member = shared.some_member(&mut rng);
            tokio::time::sleep(Duration::from_millis(20)).await;
            continue;
        };
        let Some(_call) = Calling::begin(&shared) else {
            tokio::time::sleep(Duration::from_millis(5)).await;
            continue;
        };
        // The member may have been taken out of service while the client connected.
        if generation != shared.generation() {
            continue;
        }
        let number = shared.call_begins(member, &mut rng);
        let request = shared.seen().ops[number].request.clone();
        let timeout = shared.workload.timeout;
        let answer = match tokio::time::timeout(timeout, ask(&open, &request)).await {
            Ok(answer) => answer,
            Err(_) => Err(Failure::Transport("timed out".into())),
        };
        let failure = answer.as_ref().err().map(Failure::to_string);
        let outcome = answer.unwrap_or_else(|failure| outcome_of(&request, &failure));
        let is_settled = !matches!(outcome, Outcome::Unknown | Outcome::Failed);
        shared.call_ends(number, outcome);
        if !is_settled {
            let described = format!("{member}: {}: {request:?}", failure.unwrap_or_default());
            shared.seen().failures.push(described);
            connection = None;
            member = shared.some_member(&mut rng);
        }
    }
}

/// Counts a call as in progress while it exists.
struct Calling<'a>(&'a Shared);

impl Calling<'_> {
    /// `None` while all clients must be silent. Each client may have one more call in progress than
    /// `calls_max` allows.
    fn begin(shared: &Shared) -> Option<Calling<'_>> {
        shared.calling.fetch_add(1, Ordering::SeqCst);
        let calling = Calling(shared);
        let calls_max = shared.pace().calls_max;
        let is_allowed = || shared.seen().ops.len() < calls_max;
        (!shared.hold.load(Ordering::SeqCst) && is_allowed()).then_some(calling)
    }
}

impl Drop for Calling<'_> {
    fn drop(&mut self) {
        self.0.calling.fetch_sub(1, Ordering::SeqCst);
    }
}

async fn connection_to(member: SocketAddr, open: &mut Option<Grpc>) -> Option<Grpc> {
    if open.is_none() {
        let connecting = Grpc::connect(member);
        *open = tokio::time::timeout(CONNECT, connecting).await.ok()?.ok();
    }
    open.clone()
}

async fn ask(connection: &Grpc, request: &Request) -> Result<Outcome, Failure> {
    Ok(match request {
        Request::Range(range) => Outcome::Range(connection.call(grpc::RANGE, range).await?),
        Request::Put(put) => Outcome::Put(connection.call(grpc::PUT, put).await?),
        Request::Delete(delete) => {
            Outcome::Delete(connection.call(grpc::DELETE_RANGE, delete).await?)
        }
        Request::Txn(txn) => Outcome::Txn(connection.call(grpc::TXN, txn).await?),
        Request::Compact { revision } => {
            let compact = pb::CompactionRequest {
                revision: *revision,
                physical: false,
            };
            let answer: pb::CompactionResponse = connection.call(grpc::COMPACT, &compact).await?;
            Outcome::Compacted {
                revision: revision_in(&answer.header),
            }
        }
        Request::LeaseGrant { id, ttl_s } => {
            let grant = pb::LeaseGrantRequest {
                id: *id,
                ttl: *ttl_s,
            };
            let answer: pb::LeaseGrantResponse = connection.call(grpc::LEASE_GRANT, &grant).await?;
            Outcome::LeaseGranted {
                ttl_s: answer.ttl,
                revision: revision_in(&answer.header),
            }
        }
        Request::LeaseRevoke { id } => {
            let revoke = pb::LeaseRevokeRequest { id: *id };
            let answer: pb::LeaseRevokeResponse =
                connection.call(grpc::LEASE_REVOKE, &revoke).await?;
            Outcome::LeaseRevoked {
                revision: revision_in(&answer.header),
            }
        }
        Request::LeaseKeepAlive { id } => {
            let mut stream = connection.open(grpc::LEASE_KEEP_ALIVE).await?;
            stream.send(&pb::LeaseKeepAliveRequest { id: *id }).await?;
            let answer: Option<pb::LeaseKeepAliveResponse> = stream.next().await?;
            let ttl_s = answer.map(|answer| answer.ttl);
            let ttl_s = ttl_s.ok_or_else(|| Failure::Transport("the stream ended".into()))?;
            Outcome::LeaseAlive {
                ttl_s: (ttl_s > 0).then_some(ttl_s),
            }
        }
        Request::Members => {
            let list = pb::MemberListRequest { linearizable: true };
            let answer: pb::MemberListResponse = connection.call(grpc::MEMBER_LIST, &list).await?;
            Outcome::Members(answer.members)
        }
        Request::V2(_) => unreachable!("these clients speak gRPC"),
        Request::LeaseTimeToLive { id } => {
            let look = pb::LeaseTimeToLiveRequest {
                id: *id,
                keys: false,
            };
            let answer: pb::LeaseTimeToLiveResponse =
                connection.call(grpc::LEASE_TIME_TO_LIVE, &look).await?;
            // An expired lease may remain until the cluster has agreed on its end. -1 means that
            // there is no lease.
            Outcome::LeaseTime {
                time: (answer.granted_ttl > 0).then_some((answer.granted_ttl, answer.ttl)),
            }
        }
    })
}

fn revision_in(header: &Option<pb::ResponseHeader>) -> i64 {
    header.as_ref().map_or(0, |header| header.revision)
}

/// The meaning of a failed call: rejected, certainly not executed, or unknown.
fn outcome_of(request: &Request, failure: &Failure) -> Outcome {
    if let Failure::Status { code, message } = failure {
        if let Some(error) = REPLICATED.iter().find(|error| error.text == message) {
            return Outcome::Rejected(error.text);
        }
        if REFUSED.contains(&message.as_str()) || *code == code::UNIMPLEMENTED {
            return Outcome::Failed;
        }
    }
    match request {
        Request::Range(_) | Request::LeaseTimeToLive { .. } | Request::Members => Outcome::Failed,
        _ => Outcome::Unknown,
    }
}

impl Shared {
    /// Records the start of a call.
    fn call_begins(&self, member: SocketAddr, rng: &mut Rng) -> usize {
        let member = self.number_of(member);
        let mut seen = self.seen();
        let request = Draw {
            seen: &mut seen,
            rng,
            workload: &self.workload,
        }
        .request();
        let call_us = self.now_us();
        seen.ops.push(Op {
            call_us,
            return_us: None,
            member,
            request,
            outcome: Outcome::Unknown,
        });
        seen.ops.len() - 1
    }

    /// Records its answer.
    fn call_ends(&self, number: usize, outcome: Outcome) {
        let now_us = self.now_us();
        let mut seen = self.seen();
        let op = &mut seen.ops[number];
        op.return_us = (outcome != Outcome::Unknown).then_some(now_us);
        op.outcome = outcome;
        let op = op.clone();
        seen.acknowledged += usize::from(is_acknowledged(&op));
        seen.learn(&op);
    }
}

impl Seen {
    fn learn(&mut self, op: &Op) {
        let revision = op.revision().unwrap_or(0);
        self.revision = self.revision.max(revision);
        match (&op.outcome, &op.request) {
            (Outcome::Range(response), _) => {
                for kv in &response.kvs {
                    self.known
                        .insert(kv.key.clone(), (kv.mod_revision, kv.version));
                }
            }
            (Outcome::Delete(response), _) if response.deleted > 0 => self.deleted_at = revision,
            (Outcome::LeaseGranted { .. }, Request::LeaseGrant { id, .. }) => {
                if self.leases.len() == LEASES_MAX {
                    self.leases.remove(0);
                }
                self.leases.push(*id);
            }
            (
                Outcome::LeaseRevoked { .. } | Outcome::LeaseAlive { ttl_s: None },
                Request::LeaseRevoke { id } | Request::LeaseKeepAlive { id },
            ) => self.leases.retain(|known| known != id),
            _ => {}
        }
    }
}

/// Draws requests from the known keys and revisions.
struct Draw<'a> {
    seen: &'a mut Seen,
    rng: &'a mut Rng,
    workload: &'a Workload,
}

impl Draw<'_> {
    fn chance(&mut self, of_1000: u64) -> bool {
        self.rng.below(1000) < of_1000
    }

    fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        from[self.rng.below(from.len() as u64) as usize]
    }

    fn request(&mut self) -> Request {
        if self.chance(self.workload.compactions) {
            return self.compaction();
        }
        if self.chance(self.workload.leases) {
            return self.lease_call();
        }
        match self.rng.below(100) {
            0..40 => Request::Put(self.put()),
            40..52 => Request::Delete(self.delete()),
            52..80 => Request::Range(self.range()),
            80..95 => Request::Txn(self.txn(1)),
            _ => Request::Txn(self.read_txn()),
        }
    }

    /// Never above the last revision that a watcher of all keys has received, because the log must
    /// stay complete.
    fn compaction(&mut self) -> Request {
        let logged = self.seen.log.len() as i64 + 1;
        let revision = match self.rng.below(3) {
            _ if self.workload.spares_old_etcd => logged - FAR_BEHIND,
            // A watcher that starts there must still see the deletion.
            0 if self.seen.deleted_at > 0 => self.seen.deleted_at,
            1 => logged,
            _ => logged - self.rng.below(200) as i64,
        };
        let revision = revision.min(logged).max(1);
        self.seen.compacted = self.seen.compacted.max(revision);
        Request::Compact { revision }
    }

    fn lease_call(&mut self) -> Request {
        let known = self.seen.leases.clone();
        if known.is_empty() || self.chance(250) {
            self.seen.lease_last += 1;
            let ttl_s = self.pick(&[2, 2, 3, 5, 10, 60]);
            return Request::LeaseGrant {
                id: self.seen.lease_last,
                ttl_s,
            };
        }
        let id = self.pick(&known);
        match self.rng.below(10) {
            0..6 => Request::LeaseKeepAlive { id },
            6..8 => Request::LeaseTimeToLive { id },
            _ => Request::LeaseRevoke { id },
        }
    }

    fn key(&mut self) -> Bytes {
        key(self.rng, self.workload.keys)
    }

    fn put(&mut self) -> pb::PutRequest {
        self.seen.values += 1;
        let mut value = format!("v{}.", self.seen.values).into_bytes();
        let length = self.rng.below(self.workload.value_bytes.max(1)) as usize;
        value.resize(value.len().max(length), b'.');
        let leases = self.seen.leases.clone();
        let lease = if leases.is_empty() || !self.chance(200) {
            0
        } else {
            self.pick(&leases)
        };
        pb::PutRequest {
            key: self.key(),
            value: value.into(),
            lease,
            prev_kv: self.chance(300),
            ..Default::default()
        }
    }

    fn delete(&mut self) -> pb::DeleteRangeRequest {
        let (key, range_end) = if self.chance(150) {
            span(self.rng, self.workload.keys)
        } else {
            (self.key(), Bytes::new())
        };
        pb::DeleteRangeRequest {
            key,
            range_end,
            prev_kv: self.chance(300),
        }
    }

    fn range(&mut self) -> pb::RangeRequest {
        let (key, range_end) = span(self.rng, self.workload.keys);
        let newest = self.seen.revision;
        let revision = if self.chance(200) {
            (newest - self.rng.below(30) as i64 + 3).max(0)
        } else {
            0
        };
        let mut range = pb::RangeRequest {
            key,
            range_end,
            revision,
            serializable: self.chance(250),
            ..Default::default()
        };
        if self.chance(300) {
            range.limit = 1 + self.rng.below(5) as i64;
        }
        // Sort only by key. Several keys may have the same revision, and their order is not
        // defined.
        if self.chance(150) {
            range.sort_target = SortTarget::Key as i32;
            range.sort_order = self.pick(&[SortOrder::Ascend, SortOrder::Descend]) as i32;
        }
        range.count_only = self.chance(80);
        range
    }

    /// All keys differ, because a transaction may change a key only once.
    fn txn(&mut self, depth: u64) -> pb::TxnRequest {
        let compare = (0..self.rng.below(3)).map(|_| self.compare()).collect();
        let mut success = self.ops(depth);
        let failure = self.ops(depth);
        if success.is_empty() && failure.is_empty() {
            success.push(op(InTxn::RequestPut(self.put())));
        }
        pb::TxnRequest {
            compare,
            success,
            failure,
        }
    }

    fn ops(&mut self, depth: u64) -> Vec<pb::RequestOp> {
        let mut taken: Vec<Bytes> = Vec::new();
        let mut ops = Vec::new();
        for _ in 0..self.rng.below(4) {
            let request = match self.rng.below(10) {
                0..5 => {
                    let put = self.put();
                    if taken.contains(&put.key) {
                        continue;
                    }
                    taken.push(put.key.clone());
                    InTxn::RequestPut(put)
                }
                5..7 => {
                    let key = self.key();
                    if taken.contains(&key) {
                        continue;
                    }
                    taken.push(key.clone());
                    InTxn::RequestDeleteRange(pb::DeleteRangeRequest {
                        key,
                        prev_kv: true,
                        ..Default::default()
                    })
                }
                7..9 => {
                    let mut range = self.range();
                    // A member that lags behind rejects a revision that others accept. The checker
                    // cannot tell which case applied.
                    range.revision = 0;
                    range.serializable = false;
                    InTxn::RequestRange(range)
                }
                _ if depth > 0 && taken.is_empty() => {
                    let nested = self.txn(depth - 1);
                    return vec![op(InTxn::RequestTxn(nested))];
                }
                _ => continue,
            };
            ops.push(op(request));
        }
        ops
    }

    fn read_txn(&mut self) -> pb::TxnRequest {
        let serializable = self.chance(300);
        let compare = (0..self.rng.below(2)).map(|_| self.compare()).collect();
        let mut ranges = |count| -> Vec<pb::RequestOp> {
            let one = |_| {
                let mut range = self.range();
                range.revision = 0;
                range.serializable = serializable;
                op(InTxn::RequestRange(range))
            };
            (0..count).map(one).collect()
        };
        pb::TxnRequest {
            compare,
            success: ranges(2),
            failure: ranges(1),
        }
    }

    fn compare(&mut self) -> pb::Compare {
        let key = self.key();
        let (modified, version) = self.seen.known.get(&key).copied().unwrap_or_default();
        let (target, value) = match self.rng.below(5) {
            0 | 1 => (CompareTarget::Mod, TargetUnion::ModRevision(modified)),
            2 => (CompareTarget::Version, TargetUnion::Version(version)),
            3 => (CompareTarget::Create, TargetUnion::CreateRevision(modified)),
            _ => (
                CompareTarget::Value,
                TargetUnion::Value(Bytes::from_static(b"v")),
            ),
        };
        let results = [
            CompareResult::Equal,
            CompareResult::Equal,
            CompareResult::Greater,
            CompareResult::Less,
            CompareResult::NotEqual,
        ];
        let range_end = if self.chance(100) {
            Bytes::from_static(b"\0")
        } else {
            Bytes::new()
        };
        pb::Compare {
            result: self.pick(&results) as i32,
            target: target as i32,
            key,
            range_end,
            target_union: Some(value),
        }
    }
}

fn op(request: InTxn) -> pb::RequestOp {
    pb::RequestOp {
        request: Some(request),
    }
}

/// Keys live under two prefixes, so that ranges can name one of them.
fn key(rng: &mut Rng, keys: u64) -> Bytes {
    let number = rng.below(keys);
    let prefix = if number.is_multiple_of(2) { "a" } else { "b" };
    format!("{prefix}/{number:02}").into()
}

/// Key and end: mostly one key, sometimes a prefix, a range, or everything.
pub(super) fn span(rng: &mut Rng, keys: u64) -> (Bytes, Bytes) {
    match rng.below(10) {
        0..5 => (key(rng, keys), Bytes::new()),
        5 | 6 => (Bytes::from_static(b"a/"), Bytes::from_static(b"a0")),
        7 => (Bytes::from_static(b"\0"), Bytes::from_static(b"\0")),
        _ => {
            let (from, to) = (key(rng, keys), key(rng, keys));
            if from < to {
                (from, to)
            } else {
                (from, Bytes::from_static(b"\0"))
            }
        }
    }
}
