//! Connects a connection thread to the member, and holds the calls that wait on this thread.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::Guard;
use member::allocator_trim;
use member::calls::watching::{self, Streams};
use member::calls::{self, Calls};
use member::metrics::{CallMetrics, CountedRange, RequestType};
use member::{Member, audit};
use proto::error::{self, RpcError};
use proto::etcdserverpb::InternalRaftRequest;
use replica::{Input, Reply, Request};
use state::auth::Caller;
use state::{Applied, ReadView};
use tokio::sync::Notify;
use transport::grpc::status::Status;

use crate::admission::fair_queue::FairQueue;
use crate::admission::refused::Refusals;
use crate::leadership::Leadership;
use crate::users::Users;

/// Cost of the writes under way on all threads. More of them would make the batches of the log no
/// better, and a client that comes later would wait for all of them.
const WRITES_COST_MAX: usize = 2_048;
const WRITES_COST_LEAST: usize = 64;
/// Calls of one thread that may wait for their turn, for each kind of turn.
const WAITING_MAX: usize = 100_000;
/// Time after which a member that stops looks for new watches to end.
const END_AGAIN: Duration = Duration::from_millis(50);

/// Access of one connection thread to the member.
#[derive(Clone)]
pub struct Shard {
    pub member: Arc<Member>,
    pub calls: Rc<Calls>,
    pub watches: Rc<Streams>,
    pub leadership: Rc<Leadership>,
    pub refusals: Rc<Refusals>,
    pub users: Rc<Users>,
    /// Counters of the calls of this thread.
    pub metrics: Arc<CallMetrics>,
    /// Lines for the audit log, if there is one.
    pub audit: Option<Rc<audit::Batch>>,
    /// Turns of writes to keys, each with a cost for every 4 KiB.
    pub writes: Rc<FairQueue>,
    /// Turns of ranges over many keys.
    pub long_ranges: Rc<FairQueue>,
    /// Notified when requests wait for [`Member::flush`].
    enqueued: Rc<Notify>,
}

impl Shard {
    /// `threads` is the number of connection threads.
    pub fn new(
        member: Arc<Member>,
        threads: usize,
        calls: Rc<Calls>,
        watches: Rc<Streams>,
    ) -> Self {
        let writes_cost_max = (WRITES_COST_MAX / threads).max(WRITES_COST_LEAST);
        Shard {
            metrics: member.metrics.of_thread(),
            audit: member.audit.map(audit::Batch::new),
            member,
            calls,
            watches,
            leadership: Rc::default(),
            refusals: Rc::default(),
            users: Rc::default(),
            writes: FairQueue::new(writes_cost_max, WAITING_MAX),
            long_ranges: FairQueue::new(1, WAITING_MAX),
            enqueued: Rc::default(),
        }
    }

    /// Runs beside the connections of the thread, and never returns. Delivers answers and watch
    /// messages, returns credit to the hubs, passes on lines for the audit log, ends streams that
    /// require a leader when it is lost, and lets streams check their watchers when permissions
    /// change or the member goes out of service.
    pub async fn run(self, answers: Arc<calls::Mailbox>, deliveries: Arc<watching::Mailbox>) {
        // Each write wakes these two, so they are tasks of their own. They end with the thread.
        let calls = self.calls.clone();
        tokio::task::spawn_local(async move {
            loop {
                calls.deliver(answers.take().await);
            }
        });
        let (member, enqueued) = (self.member.clone(), self.enqueued.clone());
        tokio::task::spawn_local(async move {
            loop {
                // Tasks run in the order in which they were woken, so all connections that have
                // data now come first.
                enqueued.notified().await;
                member.flush();
            }
        });
        tokio::task::spawn_local(allocator_trim::give_when_asked());
        let deliver = async {
            loop {
                self.watches.deliver(deliveries.take().await);
            }
        };
        let credit = self.watches.return_credit();
        let leadership = self.leadership.run(&self.member);
        let review = async {
            let mut changes = self.member.credentials.changes();
            // Fails only if the sender is dropped, and the member holds it.
            while changes.changed().await.is_ok() {
                self.watches.wake_all();
            }
        };
        let quarantine = async {
            let mut changes = self.member.raft.quarantine();
            while changes.changed().await.is_ok() {
                self.watches.wake_all();
            }
        };
        let closing = async {
            self.member.is_closing().await;
            // Clients open new ones until they know that the member stops.
            loop {
                self.watches.fail_all();
                tokio::time::sleep(END_AGAIN).await;
            }
        };
        let users = self.users.run();
        let audit = async {
            if let Some(audit) = &self.audit {
                audit.run().await;
            }
        };
        tokio::join!(
            deliver, credit, leadership, review, quarantine, closing, users, audit
        );
    }

    /// Sends a request to the replica and waits for the answer.
    pub async fn ask(&self, request: Request) -> Result<Reply, Status> {
        self.question(request).await.map_err(Status::from)
    }

    /// Like [`Shard::ask`], for callers that inspect the error.
    pub async fn question(&self, request: Request) -> calls::Answer {
        self.send(request)?.await
    }

    /// Sends a request to the replica, together with the others that this thread has read by now.
    pub fn send(&self, request: Request) -> Result<calls::Call, &'static RpcError> {
        let call = self.calls.open();
        self.member.enqueue(Input::Client(call.ticket(), request))?;
        self.enqueued.notify_one();
        Ok(call)
    }

    /// Puts a request of nobody in particular through the log; see [`Shard::propose_for`].
    pub fn propose(
        &self,
        request: InternalRaftRequest,
    ) -> impl Future<Output = Result<Box<Applied>, &'static RpcError>> {
        self.propose_for(Caller::NOBODY, request)
    }

    /// Puts a request through the log and waits until this member has applied it. The request, a
    /// large value, is encoded before the future is made.
    pub fn propose_for<'a>(
        &'a self,
        caller: Caller<'_>,
        request: InternalRaftRequest,
    ) -> impl Future<Output = Result<Box<Applied>, &'static RpcError>> + use<'a> {
        let kind = RequestType::of(&request);
        let (id, data) = self.member.proposal(request, caller);
        self.propose_encoded(kind, id, data)
    }

    async fn propose_encoded(
        &self,
        kind: RequestType,
        id: u64,
        data: Vec<u8>,
    ) -> Result<Box<Applied>, &'static RpcError> {
        let member = &self.member;
        if data.len() > member.limits.request_bytes_max {
            self.metrics.request(kind, true, Duration::ZERO);
            return Err(&error::REQUEST_TOO_LARGE);
        }
        let counted = self.metrics.proposal(kind, member.raft.has_leader());
        let begun = counted.begun;
        let answer = self.question(Request::Propose { id, data }).await;
        counted.end(answer.as_ref().err().copied());
        match answer {
            Ok(Reply::Applied(applied)) => Ok(applied),
            Ok(_) => Err(&error::UNKNOWN_METHOD),
            Err(why) => Err(member.why_late(why, begun)),
        }
    }

    /// Begins to count a range.
    pub fn count_range(&self) -> CountedRange<'_> {
        self.metrics.range(self.member.settings().warning_apply)
    }

    /// Returns a view that contains everything acknowledged before the call. For a serializable
    /// read, any recent view. Clone the view to keep it for longer than an answer takes.
    pub async fn view(&self, serializable: bool) -> Result<Guard<Arc<ReadView>>, Status> {
        if !serializable && !self.member.raft.reads_are_local() {
            self.ask(Request::ReadBarrier).await?;
        }
        Ok(self.member.view.load())
    }
}
