//! A state on an in-memory disk, and short functions to build requests.

use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use proto::error;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use proto::raftpb::{ConfChange, ConfChangeType, Entry, EntryType};
use state::{Applied, Params, State};
use storage::catalog::Catalog;
use storage::disk::MemDisk;
use storage::segments::SegmentsOptions;

/// A state with its disk and the log entries applied so far.
pub(crate) struct Member {
    pub state: State,
    pub log: Vec<Entry>,
    pub params: Params,
    disk: Arc<MemDisk>,
    catalog: Catalog,
}

/// Small sizes, so that a test has many segments and reads cold ones.
const OPTIONS: SegmentsOptions = SegmentsOptions {
    segment_bytes: 16 << 10,
    hot_bytes: 24 << 10,
    cache_bytes: 24 << 10,
    salt: 7,
    spill_bytes: 300,
    open_files: 2,
    sequence_first: 1,
};

impl Member {
    pub(crate) fn new() -> Member {
        Member::with(Params {
            quota_bytes: None,
            // So that some reads are deferred, and others are not.
            response_bytes: 300,
            ..Params::default()
        })
    }

    pub(crate) fn with(params: Params) -> Member {
        let disk = Arc::new(MemDisk::new());
        let (catalog, recovered) = Catalog::open(disk.clone(), "data").expect("an empty disk");
        assert!(recovered.is_none());
        let state =
            State::create(params.clone(), disk.clone(), "data", OPTIONS).expect("an empty disk");
        Member {
            state,
            log: Vec::new(),
            params,
            disk,
            catalog,
        }
    }

    /// Appends an entry to the log and applies it.
    pub(crate) fn entry(&mut self, kind: EntryType, data: Bytes) -> Applied {
        let index = self.log.last().map_or(0, Entry::index) + 1;
        let entry = Entry {
            r#type: Some(kind as i32),
            term: Some(2),
            index: Some(index),
            data: Some(data),
        };
        self.log.push(entry.clone());
        let mut applied = self.state.apply(&entry).expect("no fault");
        if let Ok(response) = &mut applied.outcome {
            let deferred = std::mem::take(&mut applied.deferred);
            deferred.fill(response).expect("no fault");
        }
        applied
    }

    pub(crate) fn request(&mut self, request: &pb::InternalRaftRequest) -> Applied {
        self.entry(EntryType::EntryNormal, request.encode_to_vec().into())
    }

    pub(crate) fn op(&mut self, request: Request) -> Applied {
        let mut raft = pb::InternalRaftRequest {
            header: Some(pb::RequestHeader {
                id: 1,
                ..Default::default()
            }),
            ..Default::default()
        };
        match request {
            Request::RequestRange(request) => raft.range = Some(request),
            Request::RequestPut(request) => raft.put = Some(request),
            Request::RequestDeleteRange(request) => raft.delete_range = Some(request),
            Request::RequestTxn(request) => raft.txn = Some(request),
        }
        self.request(&raft)
    }

    pub(crate) fn put(&mut self, key: &str, value: &str) -> Applied {
        self.op(put(key, value, 0))
    }

    pub(crate) fn delete(&mut self, key: &str, end: &str) -> Applied {
        self.op(delete(key, end))
    }

    pub(crate) fn compact(&mut self, revision: i64) -> Applied {
        let compaction = Some(pb::CompactionRequest {
            revision,
            physical: false,
        });
        self.request(&pb::InternalRaftRequest {
            compaction,
            ..Default::default()
        })
    }

    pub(crate) fn grant(&mut self, id: i64, ttl: i64) -> Applied {
        let lease_grant = Some(pb::LeaseGrantRequest { id, ttl });
        self.request(&pb::InternalRaftRequest {
            lease_grant,
            ..Default::default()
        })
    }

    pub(crate) fn revoke(&mut self, id: i64) -> Applied {
        let lease_revoke = Some(pb::LeaseRevokeRequest { id });
        self.request(&pb::InternalRaftRequest {
            lease_revoke,
            ..Default::default()
        })
    }

    pub(crate) fn checkpoint(&mut self) {
        let mut job = self.state.checkpoint();
        let done = job.run(&mut self.catalog).expect("the disk is sound");
        self.state.checkpointed(done);
    }

    /// Rewrites segments until there is nothing left to gain.
    pub(crate) fn rewrite(&mut self) -> usize {
        let mut count = 0;
        while let Some(job) = self.state.rewrite(0.7) {
            self.state.rewritten(job.run().expect("the disk is sound"));
            self.checkpoint();
            count += 1;
        }
        count
    }

    /// Restarts the member: opens the last checkpoint, then applies the log after it.
    pub(crate) fn restart(&mut self) {
        let (catalog, recovered) =
            Catalog::open(self.disk.clone(), "data").expect("the catalog is sound");
        self.catalog = catalog;
        self.state = match recovered {
            Some(recovered) => State::open(
                self.params.clone(),
                recovered,
                self.disk.clone(),
                "data",
                OPTIONS,
            ),
            None => State::create(self.params.clone(), self.disk.clone(), "data", OPTIONS),
        }
        .expect("the data is sound");
        let (index, _) = self.state.applied();
        for entry in &self.log[index as usize..] {
            self.state.apply(entry).expect("no fault");
        }
    }
}

pub(crate) fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

pub(crate) fn put(key: &str, value: &str, lease: i64) -> Request {
    Request::RequestPut(pb::PutRequest {
        key: bytes(key),
        value: bytes(value),
        lease,
        ..Default::default()
    })
}

pub(crate) fn delete(key: &str, end: &str) -> Request {
    Request::RequestDeleteRange(pb::DeleteRangeRequest {
        key: bytes(key),
        range_end: bytes(end),
        prev_kv: true,
    })
}

pub(crate) fn range(key: &str, end: &str) -> pb::RangeRequest {
    pb::RangeRequest {
        key: bytes(key),
        range_end: bytes(end),
        ..Default::default()
    }
}

pub(crate) fn op(request: Request) -> pb::RequestOp {
    pb::RequestOp {
        request: Some(request),
    }
}

pub(crate) fn txn(
    compare: Vec<pb::Compare>,
    success: Vec<Request>,
    failure: Vec<Request>,
) -> Request {
    let ops = |requests: Vec<Request>| requests.into_iter().map(op).collect();
    Request::RequestTxn(pb::TxnRequest {
        compare,
        success: ops(success),
        failure: ops(failure),
    })
}

pub(crate) fn refused(applied: &Applied) -> &'static str {
    applied
        .outcome
        .as_ref()
        .map_or_else(|rejected| rejected.0.text, |_| "not refused")
}

/// Asserts that a request is rejected and changes nothing.
pub(crate) fn assert_refused(member: &mut Member, request: Request, error: &error::RpcError) {
    let before = member.state.view();
    let applied = member.op(request);
    let after = member.state.view();
    assert_eq!(refused(&applied), error.text);
    assert!(applied.events.is_empty());
    assert_eq!(after.revision(), before.revision());
    assert_eq!(
        after.hash().expect("sound data"),
        before.hash().expect("sound data")
    );
}

pub(crate) fn raft(fill: impl FnOnce(&mut pb::InternalRaftRequest)) -> pb::InternalRaftRequest {
    let mut request = pb::InternalRaftRequest {
        id: 7,
        ..Default::default()
    };
    fill(&mut request);
    request
}

pub(crate) fn alarm(action: i32, member_id: u64, kind: pb::AlarmType) -> pb::InternalRaftRequest {
    raft(|request| {
        request.alarm = Some(pb::AlarmRequest {
            action,
            member_id,
            alarm: kind as i32,
        })
    })
}

pub(crate) fn conf_change(
    member: &mut Member,
    kind: ConfChangeType,
    id: u64,
    context: &str,
) -> Applied {
    let change = ConfChange {
        id: Some(5),
        r#type: Some(kind as i32),
        node_id: Some(id),
        context: Some(bytes(context)),
    };
    member.entry(EntryType::EntryConfChange, change.encode_to_vec().into())
}
