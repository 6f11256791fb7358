//! A random history of a member: requests, checkpoints and rewrites, and then a tail of the log.

use std::collections::BTreeSet;

use bytes::Bytes;
use proto::authpb;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::compare::TargetUnion;
use proto::etcdserverpb::request_op::Request;
use storage::disk::enumerate::Rng;

use super::member::{Member, V2_KEY, bytes, compare, delete, put, raft, txn};

const KEYS: u64 = 24;
const LEASES: u64 = 3;

pub(super) struct Workload {
    pub member: Member,
    pub is_sole: bool,
    /// Whether requests compare or keep values.
    pub reads_values: bool,
    /// Keys whose last possible change is a plain put after the last checkpoint.
    pub overwritten: BTreeSet<Bytes>,
    has_users: bool,
    rng: Rng,
}

impl Workload {
    pub(super) fn run(seed: u64) -> Workload {
        let mut rng = Rng(seed);
        let is_sole = rng.below(5) > 0;
        let segment_bytes = 1500 << rng.below(4);
        let mut load = Workload {
            member: Member::new(segment_bytes, if is_sole { 1 } else { 3 }),
            is_sole,
            reads_values: rng.below(3) > 0,
            overwritten: BTreeSet::new(),
            has_users: rng.below(4) == 0,
            rng,
        };
        if load.has_users {
            load.add_users();
        }

        for _ in 0..=load.rng.below(5) {
            load.requests(50);
            load.member.checkpoint();
            match load.rng.below(4) {
                0 => load.member.rewrite(load.rng.below(8) as f64 / 10.0),
                1 => load.member.pack(),
                _ => {}
            }
        }

        load.overwritten.clear();
        load.requests(30);
        if load.one_in(2) {
            load.member.commit();
        }
        load
    }

    /// Adds `root`, and `user`, who may change all but the last keys.
    fn add_users(&mut self) {
        let mut request = |fill: &dyn Fn(&mut pb::InternalRaftRequest)| {
            let mut request = pb::InternalRaftRequest::default();
            fill(&mut request);
            self.member.request(&request);
        };
        for name in ["root", "user"] {
            let (user, role) = (name.to_owned(), name.to_owned());
            let add = pb::AuthUserAddRequest {
                name: name.into(),
                hashed_password: "aGFzaA==".into(),
                ..Default::default()
            };
            let grant = pb::AuthUserGrantRoleRequest { user, role };
            request(&|r| r.auth_user_add = Some(add.clone()));
            request(&|r| r.auth_role_add = Some(pb::AuthRoleAddRequest { name: name.into() }));
            request(&|r| r.auth_user_grant_role = Some(grant.clone()));
        }
        let permission = pb::AuthRoleGrantPermissionRequest {
            name: "user".into(),
            perm: Some(authpb::Permission {
                perm_type: authpb::permission::Type::Readwrite as i32,
                key: bytes("k00"),
                range_end: bytes("k18"),
            }),
        };
        request(&|r| r.auth_role_grant_permission = Some(permission.clone()));
        request(&|r| r.auth_enable = Some(pb::AuthEnableRequest::default()));
        assert!(
            self.member
                .state
                .view()
                .auth()
                .may_write(Default::default(), b"k00", b"")
                .is_err()
        );
    }

    fn requests(&mut self, count_max: u64) {
        for _ in 0..self.rng.below(count_max) {
            if !self.is_sole && self.one_in(15) {
                let request = self.operation(0);
                self.member.propose_in_vain(request);
            }
            self.request();
        }
    }

    fn request(&mut self) {
        let mut request = pb::InternalRaftRequest::default();
        let id = self.lease();
        match self.rng.below(20) {
            0 | 1 => request.lease_grant = Some(pb::LeaseGrantRequest { id, ttl: 60 }),
            2 => request.lease_revoke = Some(pb::LeaseRevokeRequest { id }),
            3 => {
                let revision = self.past_revision();
                let budget = [3, usize::MAX, usize::MAX][self.rng.below(3) as usize];
                return self.member.compact(revision, budget);
            }
            4 => {
                request = state::v2::propose(pb::Request {
                    method: Some("PUT".into()),
                    path: Some(bytes(V2_KEY)),
                    val: Some(bytes(&self.value())),
                    ..Default::default()
                });
            }
            _ => request = raft(self.operation(0)),
        }

        let is_root = !self.has_users || self.one_in(2);
        request.header = Some(pb::RequestHeader {
            id: 1,
            username: if is_root { "root" } else { "user" }.into(),
            auth_revision: self.member.state.view().auth().revision(),
        });
        self.member.request(&request);
        if let Some(put) = request.put
            && is_root
            && (put.lease, put.ignore_value, put.ignore_lease) == (0, false, false)
        {
            self.overwritten.insert(put.key);
        }
    }

    fn operation(&mut self, depth: u32) -> Request {
        let (key, range_end) = self.keys();
        match self.rng.below(if depth < 2 { 14 } else { 9 }) {
            0..=5 => self.put(&key),
            6 | 7 => {
                let is_deleted = |name: &Bytes| {
                    *name == key || (*name > key && name[..] < *range_end.as_bytes())
                };
                self.overwritten.retain(|name| !is_deleted(name));
                delete(&key, &range_end)
            }
            8 => Request::RequestRange(pb::RangeRequest {
                key: bytes(&key),
                revision: self.past_revision() + 1,
                ..Default::default()
            }),
            _ => {
                let comparisons = Vec::from_iter((0..=self.rng.below(2)).map(|_| self.compare()));
                let [success, failure] = [1 + self.rng.below(3), self.rng.below(2)]
                    .map(|count| Vec::from_iter((0..count).map(|_| self.operation(depth + 1))));
                txn(comparisons, success, failure)
            }
        }
    }

    fn put(&mut self, key: &str) -> Request {
        self.overwritten.remove(key.as_bytes());
        let lease = if self.one_in(4) { self.lease() } else { 0 };
        let mut request = put(key, &self.value(), lease);
        if let Request::RequestPut(put) = &mut request {
            put.ignore_value = self.reads_values && self.one_in(10);
            put.ignore_lease = lease == 0 && self.one_in(10);
        }
        request
    }

    /// Most comparisons are with the current state of the key, as in real clients.
    fn compare(&mut self) -> pb::Compare {
        let (key, range_end) = self.keys();
        let (_, now) = self.member.history.last_key_value().unwrap();
        let pair = now.pairs.get(key.as_bytes()).cloned().unwrap_or_default();
        let wanted = match self.rng.below(if self.reads_values { 9 } else { 6 }) {
            0 => TargetUnion::Version(pair.version),
            1 => TargetUnion::CreateRevision(pair.create_revision),
            2 => TargetUnion::Lease(pair.lease),
            3..=5 => TargetUnion::ModRevision(pair.mod_revision),
            _ => TargetUnion::Value(pair.value),
        };
        pb::Compare {
            range_end: bytes(&range_end),
            result: self.rng.below(12).saturating_sub(8) as i32,
            ..compare(&key, wanted)
        }
    }

    /// A key, and sometimes the end of a short range.
    fn keys(&mut self) -> (String, String) {
        let first = self.rng.below(KEYS);
        let end = self.one_in(4).then(|| first + self.rng.below(4));
        let name = |number| format!("k{number:02}");
        (name(first), end.map(name).unwrap_or_default())
    }

    /// A unique value. A rewrite compresses the long ones.
    fn value(&mut self) -> String {
        let words = if self.one_in(3) {
            120
        } else {
            self.rng.below(20)
        };
        format!("{:x}{}", self.rng.draw(), " word".repeat(words as usize))
    }

    fn lease(&mut self) -> i64 {
        1 + self.rng.below(LEASES) as i64
    }

    fn past_revision(&mut self) -> i64 {
        self.member.state.view().revision() - self.rng.below(6) as i64
    }

    fn one_in(&mut self, count: u64) -> bool {
        self.rng.below(count) == 0
    }
}
