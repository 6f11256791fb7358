//! The interface between a member and its environment: [`Input`]s arrive, [`Effect`]s leave.
//!
//! Effects are values. The server carries them out with threads and channels, the simulator with
//! its event queue, and the tests of this crate at once.
//!
//! Order is guaranteed only within one channel. Two rules depend on it, and both sides of the
//! interface follow them:
//!
//! - A worker reports its completion to the replica *before* the messages that waited for it leave
//!   the member.
//! - The completions of one worker arrive in the order of its jobs.

use proto::error::RpcError;
use proto::raftpb;
use state::Applied;
use state::quota::Usage;
use storage::fault::Fault;
use storage::wal::Marker;

use crate::duties::LeaseCheckpoints;
use crate::lost_log::PriorMembership;
use crate::witness;
use crate::workers::{ApplyDone, ApplyJob, Installed, LogJob, WalRead};

/// Id of a member of the cluster, derived from its peer URLs as in etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MemberId(pub u64);

/// A call that waits for an answer. The server never reuses a ticket while its answer is
/// outstanding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

/// The time, as read by the server or the simulator.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Now {
    /// Microseconds of a clock that never goes back. Its zero has no meaning.
    pub monotonic_us: u64,
    /// Unix time in nanoseconds, which may jump. Only for the times in v2 entries.
    pub unix_ns: i64,
}

impl Now {
    /// A moment for comparisons with others, without the time of day.
    #[must_use]
    pub fn at(monotonic_us: u64) -> Now {
        Now {
            monotonic_us,
            unix_ns: 0,
        }
    }
}

/// A client's request, decoded and validated by the server.
#[derive(Debug)]
pub enum Request {
    /// Add `data` to the log: an encoded `InternalRaftRequest` whose header carries `id`. Answered
    /// with [`Reply::Applied`] once this member has applied it.
    Propose { id: u64, data: Vec<u8> },
    /// Add, remove, update or promote a member. Answered with [`Reply::Applied`]. The server has
    /// checked [`crate::members::may_change`]. Only the leader accepts a promotion.
    ChangeMembers {
        change: raftpb::ConfChange,
        /// The applied index at the check. The request fails with [`crate::members::OVERTAKEN`] if
        /// another change follows that index. It must be `None` if the leader would ignore it.
        checked_at: Option<u64>,
    },
    /// Answered with [`Reply::ReadReady`] once the published view contains everything that was
    /// committed when the request arrived.
    ReadBarrier,
    /// Renew a lease. Only the leader can do that, because only its clock counts.
    LeaseRenew { id: i64 },
    /// Get the remaining time of a lease. Only the leader knows it.
    LeaseTimeToLive { id: i64 },
    /// Transfer the leadership to another voter. Answered once that member leads.
    MoveLeader { target: MemberId },
}

/// An answer to a [`Request`].
#[derive(Debug)]
pub enum Reply {
    /// The entry was applied. The result may be a rejection by the replicated state.
    Applied(Box<Applied>),
    /// The view published now is fresh enough to read.
    ReadReady,
    /// The TTL in seconds, or `None` if the lease does not exist or has expired.
    LeaseRenewed { ttl_s: Option<i64> },
    /// Granted and remaining seconds, or `None` if the lease does not exist.
    LeaseTime { time: Option<(i64, i64)> },
    /// The leadership has moved.
    LeaderMoved,
}

/// Everything that can happen to a member.
#[derive(Debug)]
pub enum Input {
    /// One heartbeat interval has passed.
    Tick,
    /// A client sent this request.
    Client(Ticket, Request),
    /// Another member sent this message.
    Peer(Box<raftpb::Message>),
    /// Messages to this member can't be delivered at the moment.
    PeerUnreachable(MemberId),
    /// This member was connected, and now its port refuses connections: its process has ended. If
    /// it led the cluster, an election need not wait for the whole timeout.
    PeerGone(MemberId),
    /// A peer has reported that this member was removed from the cluster.
    Removed,
    /// Everything up to this ready number is durable in the log.
    Persisted { number: u64 },
    /// The apply worker has applied a batch.
    Applied(ApplyDone),
    /// Background work has changed the size of the history.
    Resized(Usage),
    /// The assessment of the data directory's free space has changed.
    Room(crate::Room),
    /// Whether to write, keep or remove lease checkpoints from now on.
    LeaseCheckpoints(LeaseCheckpoints),
    /// Whether all members can apply entries of the v2 API, from now on. At first they can.
    V2Entries { are_allowed: bool },
    /// The state of the disks since the last tick. It holds until the next such input.
    Disks(crate::Disks<crate::DiskState>),
    /// A checkpoint is durable. The log before it may be cut.
    Checkpointed(Marker),
    /// A snapshot to a member was sent, or sending it failed. Arrives once for each
    /// [`Effect::SendSnapshot`].
    SnapshotSent { to: MemberId, is_sent: bool },
    /// The result of [`Effect::ReadWal`]; `None` if the read failed.
    WalRead(WalRead, Option<Vec<raftpb::Entry>>),
    /// All rows of the snapshot that this message announces are on this member's disk
    /// ([`crate::snapshots::Received`]). The next snapshot arrives only after this one was
    /// [installed](Input::Installed) or [dropped](Effect::DropSnapshot).
    SnapshotReceived(Box<raftpb::Message>),
    /// The data disk has no room for the snapshot with this index. Until this member has applied
    /// that index, it reacts as to a full disk.
    NoRoomForSnapshot(u64),
    /// The received snapshot has replaced the store. The change is durable.
    Installed(Installed),
    /// The answer to [`Effect::AskPast`].
    PriorMembership(PriorMembership),
    /// The response to [`Effect::Witness`], with the ID of that witness.
    Witness(u64, Box<witness::Response>),
}

/// Work that a member wants done.
#[derive(Debug)]
pub enum Effect {
    /// Make the job durable, report [`Input::Persisted`], then send the job's messages.
    Persist(LogJob),
    /// Apply the entries in order, publish, answer, then report [`Input::Applied`].
    Apply(ApplyJob),
    /// Send the message to a peer, or drop it.
    Send(MemberId, Box<raftpb::Message>),
    /// Answer a client. An error means *unavailable*: this member cannot answer now.
    Reply(Ticket, Result<Reply, &'static RpcError>),
    /// The members or their addresses have changed. The published view has the new list. Connect to
    /// new members, and disconnect removed ones.
    MembersChanged,
    /// This leader's disk is slow or stalled while the other members commit. So it transfers the
    /// leadership to this member. This is for the server's log; nothing needs to be done.
    HandsOver(MemberId),
    /// The assessment of the disks has changed.
    Disks(crate::DiskReport),
    /// This many forwarded proposals found no room since the last tick. Only for the server's log.
    ProposalsDropped(usize),
    /// This follower acknowledged entries that the leader never had. Only for the server's log.
    FollowerDiverged(MemberId),
    /// The state of this leader's followers has changed. It is an input of leader placement.
    Followers(crate::placement::Followers),
    /// The raft status has changed. Show readers the new one from now on.
    Status(crate::Status),
    /// Write a checkpoint of the applied state in the background, then report
    /// [`Input::Checkpointed`].
    Checkpoint,
    /// Pass [`crate::housekeeping::Input::Measure`] to the owner of the state.
    MeasureDisk,
    /// Send a snapshot to this member. `message` is raft's part; [`crate::snapshots::Outgoing`]
    /// completes it. Report [`Input::SnapshotSent`] within bounded time in any case: until then the
    /// member gets nothing else.
    SendSnapshot(MemberId, Box<raftpb::Message>),
    /// Run the read in the background, then report [`Input::WalRead`]. Each follower has at most one
    /// read in flight.
    ReadWal(WalRead),
    /// Replace the store by the received snapshot, then report [`Input::Installed`].
    InstallSnapshot,
    /// Remove the received snapshot, which is not needed.
    DropSnapshot,
    /// A message shows that the cluster has history, but this member's log is empty. Ask the other
    /// members how they list it ([`cluster::startup::prior_membership`]), and report
    /// [`Input::PriorMembership`] within seconds in any case. Until then this member does not
    /// respond.
    AskPast,
    /// Send this request to the witness's store, and report exactly one [`Input::Witness`] within
    /// seconds in any case. Each witness has at most one request in flight.
    Witness(Box<witness::Call>),
    /// This member was removed from its cluster for good. Stop without an error. Its data directory
    /// is no longer of use.
    Removed,
    /// This member can't go on. Stop with this fault.
    Stop(Fault),
}
