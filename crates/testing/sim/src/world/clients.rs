//! Clients that call. Each waits for its answer before the next call, and records what it saw.
//!
//! Every put writes a unique value, so that a change can be traced to its call.

use std::collections::BTreeMap;

use bytes::Bytes;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcdserverpb::request_op::Request as InTxn;

use replica::{Input, MemberId, Request as Ask, Ticket};

use super::{Event, World, v2};
use crate::checker::history::{Op, Outcome, Request};

/// Longest time that a client waits for an answer.
const TIMEOUT_US: u64 = 9_000_000;
/// One second in this many is a burst. Clients then pause this many times shorter.
const BURST_EVERY: u64 = 20;
/// Leases that clients remember.
const LEASES_MAX: usize = 12;

/// One client.
#[derive(Debug, Default)]
pub(super) struct Client {
    member: usize,
    /// The call under way.
    pub op: Option<usize>,
}

/// Knowledge shared by all clients.
#[derive(Debug, Default)]
pub(super) struct Workload {
    calls: Vec<CallNote>,
    pub values: u64,
    leases: Vec<i64>,
    lease_last: i64,
    /// The highest revision that any answer has shown.
    pub revision: i64,
    /// The revision of the last deletion seen in an answer.
    pub deleted_at: i64,
    /// The highest compaction that was answered.
    pub compacted: i64,
    /// Last known mod revision and version of keys.
    known: BTreeMap<Bytes, (i64, i64)>,
    /// What clients know of v2 keys.
    pub v2: v2::Known,
    /// Set when clients make no more calls.
    pub is_over: bool,
    /// Answers that were not failures.
    pub successes: u64,
    /// Puts among them, and lease renewals.
    pub writes: u64,
    pub renewals: u64,
}

#[derive(Clone, Copy, Debug)]
struct CallNote {
    client: usize,
    done: bool,
    hops: u8,
}

impl Workload {
    /// Counts how often members have forwarded a call.
    pub(crate) fn hop(&mut self, op: usize) -> u8 {
        self.calls[op].hops += 1;
        self.calls[op].hops
    }

    fn learn(&mut self, op: &Op, is_unaware: bool) {
        self.revision = self.revision.max(op.revision().unwrap_or(0));
        match &op.outcome {
            Outcome::Range(response) => {
                for kv in &response.kvs {
                    self.known
                        .insert(kv.key.clone(), (kv.mod_revision, kv.version));
                }
            }
            Outcome::Delete(response) if response.deleted > 0 => {
                self.deleted_at = op.revision().unwrap_or(self.deleted_at);
            }
            Outcome::V2(answer) => {
                if let Request::V2(request) = &op.request {
                    self.v2.learn(request, answer);
                }
            }
            Outcome::Compacted { .. } => {
                if let Request::Compact { revision } = op.request {
                    self.compacted = self.compacted.max(revision);
                }
            }
            Outcome::LeaseGranted { .. } => {
                if let Request::LeaseGrant { id, .. } = op.request {
                    if self.leases.len() == LEASES_MAX {
                        self.leases.remove(0);
                    }
                    self.leases.push(id);
                }
            }
            Outcome::LeaseRevoked { .. } if is_unaware => {}
            Outcome::LeaseRevoked { .. } | Outcome::LeaseAlive { ttl_s: None } => {
                if let Request::LeaseRevoke { id } | Request::LeaseKeepAlive { id } = op.request {
                    self.leases.retain(|known| *known != id);
                }
            }
            _ => {}
        }
        if !matches!(op.outcome, Outcome::Unknown | Outcome::Failed) {
            self.successes += 1;
        }
        self.writes += u64::from(matches!(op.outcome, Outcome::Put(_)));
        self.renewals += u64::from(matches!(op.outcome, Outcome::LeaseAlive { ttl_s: Some(_) }));
    }
}

impl World {
    /// A client makes its next call.
    pub(super) fn next_call(&mut self, client: usize) {
        if self.workload.is_over || self.clients[client].op.is_some() {
            return;
        }
        if self.rng.workload.chance(self.plan.moves) {
            self.clients[client].member =
                self.rng.workload.below(self.machines.len() as u64) as usize;
        }
        let request = self.draw_request();
        self.call_now(client, request);
    }

    /// A client learns of another client's write and checks it at once.
    pub(super) fn told(&mut self, client: usize, op: usize) {
        if self.workload.is_over || self.clients[client].op.is_some() {
            return;
        }
        if self.rng.listeners.chance(self.plan.moves) {
            self.clients[client].member =
                self.rng.listeners.below(self.machines.len() as u64) as usize;
        }
        let request = match &self.history.ops[op].request {
            Request::Put(put) => Request::Range(pb::RangeRequest {
                key: put.key.clone(),
                ..Default::default()
            }),
            Request::LeaseRevoke { id } => Request::LeaseKeepAlive { id: *id },
            _ => return,
        };
        self.call_now(client, request);
    }

    pub(super) fn call_now(&mut self, client: usize, request: Request) {
        let member = self.clients[client].member;
        let op = self.history.ops.len();
        self.history.ops.push(Op {
            call_us: self.now_us,
            return_us: None,
            member: member as u64 + 1,
            request,
            outcome: Outcome::Unknown,
        });
        self.workload.calls.push(CallNote {
            client,
            done: false,
            hops: 0,
        });
        self.clients[client].op = Some(op);
        let delay = self.rng.network.delay(20, 300);
        self.schedule(delay, Event::Call { member, op });
        self.schedule(TIMEOUT_US, Event::GiveUp { op });
    }

    pub(super) fn schedule_transfer(&mut self) {
        let mean = self.plan.transfer_us;
        if mean > 0 && self.plan.members > 1 {
            let wait = self.rng.transfers.between(mean / 4, mean * 2);
            self.schedule(wait, Event::Transfer);
        }
    }

    /// An operator asks the leader to hand over to a random member, even one that is far behind or
    /// down.
    pub(super) fn transfer(&mut self) {
        if !self.is_safety_phase {
            return;
        }
        self.schedule_transfer();
        let members = self.machines.len() as u64;
        let target = MemberId(self.rng.transfers.between(1, members));
        let Some(leader) = self.leader() else { return };
        let life = self.life(leader);
        life.ticket_last += 1;
        let ticket = Ticket(life.ticket_last);
        life.asides.insert(ticket);
        self.note(leader, "is asked to hand over", target.0, 0);
        self.input(leader, Input::Client(ticket, Ask::MoveLeader { target }));
    }

    /// Records an answer, or the client's timeout.
    pub(super) fn returned(&mut self, op: usize, outcome: Outcome) {
        let note = &mut self.workload.calls[op];
        if std::mem::replace(&mut note.done, true) {
            return;
        }
        let client = note.client;
        let is_known = outcome != Outcome::Unknown;
        let record = &mut self.history.ops[op];
        record.return_us = is_known.then_some(self.now_us);
        record.outcome = outcome;
        let revision = record.revision().unwrap_or(0);
        self.workload.learn(record, self.plan.is_unaware);
        self.note(
            record_member(&self.history.ops[op]),
            "return",
            op as u64,
            revision as u64,
        );
        self.clients[client].op = None;
        self.notify_listeners(op);
        if !is_known || self.history.ops[op].outcome == Outcome::Failed {
            self.clients[client].member =
                self.rng.workload.below(self.machines.len() as u64) as usize;
        }
        if client >= self.plan.clients {
            return;
        }
        let hurry = self.plan.bursts && (self.now_us / 1_000_000).is_multiple_of(BURST_EVERY);
        let (least, typical) = if hurry {
            (50, self.plan.think_us / BURST_EVERY)
        } else {
            (1_000, self.plan.think_us)
        };
        let think = self.rng.workload.delay(least, typical);
        self.schedule(think, Event::Next { client });
    }

    /// Reports a client's write to some of the listeners.
    fn notify_listeners(&mut self, op: usize) {
        let is_news = matches!(
            self.history.ops[op].outcome,
            Outcome::Put(_) | Outcome::LeaseRevoked { .. }
        );
        if !is_news {
            return;
        }
        for client in self.plan.clients..self.clients.len() {
            // Not to all, so that some are free for the next write.
            if self.rng.listeners.chance(400) {
                let delay = self.rng.listeners.delay(10, 2_000);
                self.schedule(delay, Event::Reported { client, op });
            }
        }
    }

    fn draw_request(&mut self) -> Request {
        let v2 = self.plan.v2;
        if v2 > 0 && self.rng.v2.chance(v2) {
            return Request::V2(self.draw_v2());
        }
        let (compactions, leases) = (self.plan.compactions, self.plan.leases);
        if self.rng.workload.chance(compactions) {
            return self.draw_compaction();
        }
        if self.rng.workload.chance(leases) {
            return self.draw_lease_call();
        }
        if self.plan.change_us > 0 && self.rng.workload.chance(40) {
            return Request::Members;
        }
        match self.rng.workload.below(100) {
            0..40 => Request::Put(self.draw_put()),
            40..52 => Request::Delete(self.draw_delete()),
            52..80 => Request::Range(self.draw_range()),
            80..95 => Request::Txn(self.draw_txn(1)),
            _ => Request::Txn(self.draw_read_txn()),
        }
    }

    fn draw_compaction(&mut self) -> Request {
        let (revision, deleted_at) = (self.workload.revision, self.workload.deleted_at);
        let revision = match self.rng.workload.below(4) {
            0 => revision,
            // A watcher that starts there must still see the deletion (etcd #19179).
            1 | 2 if deleted_at > 0 => deleted_at,
            _ => revision - self.rng.workload.below(20) as i64,
        };
        Request::Compact {
            revision: revision.max(1),
        }
    }

    fn draw_lease_call(&mut self) -> Request {
        let known = self.workload.leases.clone();
        if known.is_empty() || self.rng.workload.chance(250) {
            self.workload.lease_last += 1;
            let ttl_s = *self.rng.workload.pick(&[1, 2, 3, 5, 10, 60]);
            return Request::LeaseGrant {
                id: self.workload.lease_last,
                ttl_s,
            };
        }
        let id = *self.rng.workload.pick(&known);
        match self.rng.workload.below(10) {
            0..6 => Request::LeaseKeepAlive { id },
            6..8 => Request::LeaseTimeToLive { id },
            _ => Request::LeaseRevoke { id },
        }
    }

    /// A key under one of two prefixes, so that ranges can select by prefix.
    pub(super) fn key(rng: &mut crate::rng::SeededRng, keys: u64) -> Bytes {
        let number = rng.below(keys);
        Bytes::from(format!(
            "{}/{number:02}",
            if number.is_multiple_of(2) { "a" } else { "b" }
        ))
    }

    fn draw_key(&mut self) -> Bytes {
        World::key(&mut self.rng.workload, self.plan.keys)
    }

    /// Key and end: mostly a single key, else a prefix, a range, or everything.
    pub(super) fn span(rng: &mut crate::rng::SeededRng, keys: u64) -> (Bytes, Bytes) {
        match rng.below(10) {
            0..5 => (World::key(rng, keys), Bytes::new()),
            5 | 6 => (Bytes::from_static(b"a/"), Bytes::from_static(b"a0")),
            7 => (Bytes::from_static(b"\0"), Bytes::from_static(b"\0")),
            _ => {
                let (from, to) = (World::key(rng, keys), World::key(rng, keys));
                if from < to {
                    (from, to)
                } else {
                    (from, Bytes::from_static(b"\0"))
                }
            }
        }
    }

    fn draw_put(&mut self) -> pb::PutRequest {
        self.workload.values += 1;
        let number = self.workload.values;
        let length = self.rng.workload.below(self.plan.value_bytes) as usize;
        let mut value = format!("v{number}.").into_bytes();
        let length = value.len().max(length);
        if self.plan.disk_bytes.is_empty() {
            value.resize(length, b'.');
        } else {
            // Compression would leave the disks empty.
            value.resize_with(length, || self.rng.workload.between(48, 122) as u8);
        }
        let leases = self.workload.leases.clone();
        let lease = if !leases.is_empty() && self.rng.workload.chance(300) {
            *self.rng.workload.pick(&leases)
        } else {
            0
        };
        let key = self.draw_key();
        let ignore_lease = lease == 0 && self.rng.workload.chance(50);
        pb::PutRequest {
            key,
            value: value.into(),
            lease,
            prev_kv: self.rng.workload.chance(300),
            ignore_value: false,
            ignore_lease,
        }
    }

    fn draw_delete(&mut self) -> pb::DeleteRangeRequest {
        let (key, range_end) = if self.rng.workload.chance(200) {
            World::span(&mut self.rng.workload, self.plan.keys)
        } else {
            (self.draw_key(), Bytes::new())
        };
        pb::DeleteRangeRequest {
            key,
            range_end,
            prev_kv: self.rng.workload.chance(300),
        }
    }

    fn draw_range(&mut self) -> pb::RangeRequest {
        let (key, range_end) = World::span(&mut self.rng.workload, self.plan.keys);
        let newest = self.workload.revision;
        let rng = &mut self.rng.workload;
        let revision = if rng.chance(200) {
            (newest - rng.below(30) as i64 + 3).max(0)
        } else {
            0
        };
        let mut range = pb::RangeRequest {
            key,
            range_end,
            revision,
            serializable: rng.chance(250),
            ..Default::default()
        };
        if rng.chance(300) {
            range.limit = rng.between(1, 5) as i64;
        }
        if rng.chance(150) {
            range.sort_target = rng
                .pick(&[
                    SortTarget::Key,
                    SortTarget::Mod,
                    SortTarget::Create,
                    SortTarget::Version,
                ])
                .to_owned() as i32;
            range.sort_order = rng
                .pick(&[SortOrder::Ascend, SortOrder::Descend])
                .to_owned() as i32;
        }
        range.count_only = rng.chance(80);
        range.keys_only = !range.count_only && rng.chance(80);
        if rng.chance(50) {
            range.min_mod_revision = (newest - 10).max(0);
        }
        range
    }

    /// Uses distinct keys, because a transaction may change a key only once.
    fn draw_txn(&mut self, depth: u64) -> pb::TxnRequest {
        let compare = (0..self.rng.workload.below(3))
            .map(|_| self.draw_compare())
            .collect();
        let mut success = self.draw_ops(depth);
        let failure = self.draw_ops(depth);
        if success.is_empty() && failure.is_empty() {
            success.push(op(InTxn::RequestPut(self.draw_put())));
        }
        pb::TxnRequest {
            compare,
            success,
            failure,
        }
    }

    fn draw_ops(&mut self, depth: u64) -> Vec<pb::RequestOp> {
        let mut taken = Vec::new();
        let mut ops = Vec::new();
        for _ in 0..self.rng.workload.below(4) {
            let request = match self.rng.workload.below(10) {
                0..5 => {
                    let put = self.draw_put();
                    if taken.contains(&put.key) {
                        continue;
                    }
                    taken.push(put.key.clone());
                    InTxn::RequestPut(put)
                }
                5..7 => {
                    let key = self.draw_key();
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
                    let mut range = self.draw_range();
                    range.serializable = false;
                    InTxn::RequestRange(range)
                }
                _ if depth > 0 && taken.is_empty() => {
                    // Returned alone, because its branches may change any key.
                    let nested = self.draw_txn(depth - 1);
                    return vec![op(InTxn::RequestTxn(nested))];
                }
                _ => continue,
            };
            ops.push(op(request));
        }
        ops
    }

    fn draw_read_txn(&mut self) -> pb::TxnRequest {
        let serializable = self.rng.workload.chance(300);
        let compare = (0..self.rng.workload.below(2))
            .map(|_| self.draw_compare())
            .collect();
        let mut ranges = |count| -> Vec<pb::RequestOp> {
            (0..count)
                .map(|_| {
                    let mut range = self.draw_range();
                    range.serializable = serializable;
                    op(InTxn::RequestRange(range))
                })
                .collect()
        };
        pb::TxnRequest {
            compare,
            success: ranges(2),
            failure: ranges(1),
        }
    }

    fn draw_compare(&mut self) -> pb::Compare {
        let key = self.draw_key();
        let (modified, version) = self.workload.known.get(&key).copied().unwrap_or_default();
        let rng = &mut self.rng.workload;
        let (target, value) = match rng.below(5) {
            0 | 1 => (CompareTarget::Mod, TargetUnion::ModRevision(modified)),
            2 => (CompareTarget::Version, TargetUnion::Version(version)),
            3 => (CompareTarget::Create, TargetUnion::CreateRevision(modified)),
            _ => (
                CompareTarget::Value,
                TargetUnion::Value(Bytes::from_static(b"v")),
            ),
        };
        let result = *rng.pick(&[
            CompareResult::Equal,
            CompareResult::Equal,
            CompareResult::Greater,
            CompareResult::Less,
            CompareResult::NotEqual,
        ]);
        let range_end = if rng.chance(100) {
            Bytes::from_static(b"\0")
        } else {
            Bytes::new()
        };
        pb::Compare {
            result: result as i32,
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

pub(super) fn record_member(op: &Op) -> usize {
    op.member as usize - 1
}
