//! The checker's input: observations of the clients, and the canonical log of changes.
//!
//! It does not say which program produced them.

use bytes::Bytes;
use proto::etcdserverpb as pb;
use proto::mvccpb;

/// Everything observed in one run.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// Calls, in order of their start.
    pub ops: Vec<Op>,
    /// Watchers, one per creation.
    pub watches: Vec<Watch>,
    /// All changes by revision, without gaps, beginning with revision 2.
    pub log: Vec<Revision>,
    /// All changes of v2 keys by index. There are gaps: membership changes take indexes as well.
    pub v2: Vec<V2Change>,
    /// All lists of members, in the order of the log.
    pub members: Vec<MemberList>,
    /// Answered membership changes: time of the answer in microseconds, and log index of the
    /// change.
    pub member_changes: Vec<(u64, u64)>,
    /// Rate of the fastest member's clock, in thousandths of true time. Leases may expire earlier
    /// by this factor.
    pub clock_rate_max: u64,
}

/// One revision of the key space.
#[derive(Clone, Debug, PartialEq)]
pub struct Revision {
    /// Its number.
    pub number: i64,
    /// Earliest time at which a client could have seen it, in microseconds of true time.
    pub seen_us: u64,
    /// Its changes, in order.
    pub changes: Vec<Change>,
}

/// One change of a v2 key.
#[derive(Clone, Debug, PartialEq)]
pub struct V2Change {
    /// Its index.
    pub index: u64,
    /// Earliest time at which a client could have seen it, in microseconds of true time.
    pub seen_us: u64,
    /// Name of the action in answers.
    pub action: &'static str,
    /// The key, with its prefix.
    pub key: Bytes,
    /// The new value. `None` if the key and everything below it was removed.
    pub value: Option<Bytes>,
    /// Time until which the key must live.
    pub expires_us: Option<u64>,
}

/// The members of the cluster from one log entry on.
#[derive(Clone, Debug, PartialEq)]
pub struct MemberList {
    /// The first log entry after which a member had this list.
    pub index: u64,
    /// Earliest time at which a client could have seen it, in microseconds of true time.
    pub seen_us: u64,
    /// By ascending id.
    pub members: Vec<pb::Member>,
}

/// One change of one key.
#[derive(Clone, Debug, PartialEq)]
pub struct Change {
    /// The key.
    pub key: Bytes,
    /// Its new value; `None` if it was deleted.
    pub now: Option<mvccpb::KeyValue>,
}

/// One call.
#[derive(Clone, Debug)]
pub struct Op {
    /// Time of the call, in microseconds of true time.
    pub call_us: u64,
    /// Time of the answer. `None`: none came, and the call may still take effect at any later time.
    pub return_us: Option<u64>,
    /// Id of the member that was called, for messages.
    pub member: u64,
    /// The request.
    pub request: Request,
    /// The answer.
    pub outcome: Outcome,
}

/// A client's request.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs, reason = "the names are etcd's")]
pub enum Request {
    Range(pb::RangeRequest),
    Put(pb::PutRequest),
    Delete(pb::DeleteRangeRequest),
    Txn(pb::TxnRequest),
    Compact { revision: i64 },
    LeaseGrant { id: i64, ttl_s: i64 },
    LeaseRevoke { id: i64 },
    LeaseKeepAlive { id: i64 },
    LeaseTimeToLive { id: i64 },
    Members,
    V2(pb::Request),
}

/// The answer to a request.
#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    /// No answer. The request may have taken effect, may still do so, or never will.
    Unknown,
    /// The request certainly had no effect.
    Failed,
    /// Rejected by the replicated state, with this text.
    Rejected(&'static str),
    /// Answer to a range.
    Range(pb::RangeResponse),
    /// Answer to a put.
    Put(pb::PutResponse),
    /// Answer to a deletion.
    Delete(pb::DeleteRangeResponse),
    /// Answer to a transaction.
    Txn(pb::TxnResponse),
    /// Compacted, with the store at this revision.
    Compacted { revision: i64 },
    /// Granted, with the TTL that the cluster chose.
    LeaseGranted { ttl_s: i64, revision: i64 },
    /// Revoked.
    LeaseRevoked { revision: i64 },
    /// Renewed for this TTL; `None`: the lease does not exist.
    LeaseAlive { ttl_s: Option<i64> },
    /// The members, by ascending id.
    Members(Vec<pb::Member>),
    /// Granted and remaining seconds; `None`: the lease does not exist.
    LeaseTime { time: Option<(i64, i64)> },
    /// Answer to a request of the v2 API.
    V2(V2Response),
}

/// The recorded response to a v2 API request.
#[derive(Clone, Debug, PartialEq)]
pub enum V2Response {
    /// The node that was read or changed.
    Event {
        /// Name of the action.
        action: &'static str,
        /// The key, with its prefix.
        key: Bytes,
        /// Its value. `None` for directories and after a removal.
        value: Option<Bytes>,
        /// Index of the last change of the key.
        index: u64,
        /// Index of the store when it answered.
        store_index: u64,
    },
    /// A rejection.
    Error {
        /// `errorCode`.
        code: u16,
        /// Index of the store when it answered.
        index: u64,
    },
}

impl Op {
    /// The store's revision named in the answer.
    #[must_use]
    pub fn revision(&self) -> Option<i64> {
        let header = match &self.outcome {
            Outcome::Range(response) => &response.header,
            Outcome::Put(response) => &response.header,
            Outcome::Delete(response) => &response.header,
            Outcome::Txn(response) => &response.header,
            Outcome::Compacted { revision }
            | Outcome::LeaseGranted { revision, .. }
            | Outcome::LeaseRevoked { revision } => return Some(*revision),
            _ => return None,
        };
        header.as_ref().map(|header| header.revision)
    }

    /// Whether the answer may show an older state than the one at the call.
    #[must_use]
    pub fn may_be_stale(&self) -> bool {
        match &self.request {
            Request::Range(range) => range.serializable,
            Request::Txn(txn) => is_serializable(txn),
            Request::V2(request) => request.method() == "GET",
            _ => false,
        }
    }
}

/// Whether both branches of a transaction contain only serializable ranges.
fn is_serializable(txn: &pb::TxnRequest) -> bool {
    use pb::request_op::Request as R;
    let mut ops = txn.success.iter().chain(&txn.failure);
    ops.all(|op| matches!(&op.request, Some(R::RequestRange(range)) if range.serializable))
}

/// One watcher, from its creation to its end.
#[derive(Clone, Debug)]
pub struct Watch {
    /// Id of the member that was called, for messages.
    pub member: u64,
    /// Time of the request, in microseconds of true time.
    pub call_us: u64,
    /// The request.
    pub create: pb::WatchCreateRequest,
    /// Messages received, in order.
    pub messages: Vec<WatchMessage>,
    /// The watcher must have received everything up to this revision, as far as the log goes.
    pub must_reach: i64,
}

/// One message about one watcher.
#[derive(Clone, Debug)]
pub struct WatchMessage {
    /// Time of arrival, in microseconds of true time.
    pub time_us: u64,
    /// `header.revision`.
    pub revision: i64,
    /// Its kind and content.
    pub kind: WatchKind,
}

/// Kinds of messages.
#[derive(Clone, Debug)]
pub enum WatchKind {
    /// The watcher exists.
    Created,
    /// Changes of keys.
    Events {
        /// The events.
        events: Vec<mvccpb::Event>,
        /// Whether more events of the same revision follow.
        fragment: bool,
    },
    /// Everything up to the header's revision was sent.
    Progress,
    /// The watcher was canceled.
    Canceled {
        /// Oldest revision that a new watcher may start from, if a compaction was the cause; else
        /// 0.
        compact_revision: i64,
    },
}
