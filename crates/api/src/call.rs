//! Holds the context of one call: the client, its metadata, and the member that answers it.

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::Either;
use http::{HeaderMap, HeaderValue};
use member::Member;
use member::audit::Line;
use member::auth;
use member::metrics::MethodMetrics;
use prost::Message;
use proto::error::{self, RpcError};
use proto::etcdserverpb::InternalRaftRequest;
use proto::methods::Method;
use state::auth::{Caller as User, Store};
use state::{Applied, ReadView, Rejected, Response};
use transport::Caller;
use transport::grpc::frame::{self, Messages};
use transport::grpc::metadata::Metadata;
use transport::grpc::status::Status;

use crate::admission::fair_queue::{self, FairQueue, Turn};
use crate::admission::response_budget::ResponseBudget;
use crate::observe::audit;
use crate::observe::spans::Trace;
use crate::shard::Shard;

/// Time after which the call of a client that is behind asks for a turn again.
const BEHIND_PAUSE: Duration = Duration::from_millis(10);

/// Context of a call. Handlers get it together with the decoded request.
pub struct Call {
    /// The connection thread's access to the member.
    pub shard: Rc<Shard>,
    /// The client's address and certificate. All calls of a connection share them.
    pub caller: Rc<Caller>,
    pub method: Method,
    pub metadata: Metadata,
    /// Time at which the client stops waiting. `None`: never.
    pub deadline: Option<tokio::time::Instant>,
    /// Parts of the work, for the log line about a slow call.
    pub work: Cell<Work>,
    /// Whether a handler makes the call for its client, whose own call is what counts.
    pub is_inner: bool,
    /// Set in calls that a handler makes: the user of the client's own call.
    pub user: Option<auth::User>,
    /// The call's line in the audit log, from the arrival of the request until the result.
    pub audit_line: RefCell<Option<Line>>,
    /// The call's span, if its trace is sampled.
    pub trace: Option<Box<Trace>>,
    /// Memory for a large answer.
    pub response_budget: ResponseBudget,
}

/// The work of a call, as far as it explains its duration.
#[derive(Clone, Copy, Debug, Default)]
pub enum Work {
    #[default]
    Other,
    /// An entry of the log.
    Write { index: u64 },
    /// Reading keys.
    Read {
        /// Time until this member was known to have everything acknowledged before the read.
        waited: Duration,
        keys: usize,
        bytes: usize,
    },
}

impl Call {
    pub fn new(shard: Rc<Shard>, caller: Rc<Caller>, method: Method, metadata: Metadata) -> Self {
        let now = tokio::time::Instant::now;
        let deadline = metadata.timeout.and_then(|time| now().checked_add(time));
        Call {
            shard,
            caller,
            method,
            metadata,
            deadline,
            work: Cell::default(),
            is_inner: false,
            user: None,
            audit_line: RefCell::new(None),
            trace: None,
            response_budget: ResponseBudget::default(),
        }
    }

    /// Begins the call's span, if the trace that these headers name is sampled.
    pub fn traced(mut self, headers: &HeaderMap) -> Self {
        self.trace = Trace::begin(self.member(), self.method, headers);
        self
    }

    pub fn member(&self) -> &Arc<Member> {
        &self.shard.member
    }

    /// Counters of the call's method.
    pub fn metrics(&self) -> &MethodMetrics {
        &self.shard.metrics.methods[self.method as usize]
    }

    /// Counts a message of the client.
    pub fn received(&self, message: &[u8]) {
        self.metrics().received.inc();
        let received_bytes = &self.shard.metrics.received_bytes;
        received_bytes.add(message.len() as u64);
    }

    /// Whether the client's deadline has passed.
    pub fn is_overdue(&self) -> bool {
        let now = tokio::time::Instant::now;
        self.deadline.is_some_and(|deadline| deadline <= now())
    }

    /// Returns the request of a method whose client sends only one and receives a stream.
    pub async fn only<M: Message + Default>(&self, messages: &mut Messages) -> Result<M, Status> {
        let message = messages.only().await?;
        self.received(&message);
        self.response_budget.keeps(message.len());
        audit::begin(self, Some(&message));
        if let Some(trace) = &self.trace {
            trace.request(&message);
        }
        frame::decode(message)
    }

    /// Runs `work` until the deadline. Work that finishes at once needs no timer.
    pub async fn in_time<T>(
        &self,
        work: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        match self.deadline {
            None => work.await,
            Some(deadline) => {
                let outcome = tokio::time::timeout_at(deadline, work).await;
                outcome.unwrap_or_else(|_| Err(Status::from(&error::CONTEXT_DEADLINE_EXCEEDED)))
            }
        }
    }

    /// Waits for a turn, which the call must then hold only within [`Caller::unpaused`]. A client
    /// that leaves its answers unread gets none.
    ///
    /// # Errors
    /// Too many calls of this client wait already.
    pub async fn turn(&self, turns: &Rc<FairQueue>, cost: usize) -> Result<Turn, Status> {
        loop {
            let taking = pin!(turns.take(cost, || self.client()));
            let turn = self.caller.unpaused(taking).await?;
            if !self.caller.is_behind() {
                return Ok(turn);
            }
            drop(turn);
            // The connection pauses the call here. On the heap, because it would make every call larger.
            Box::pin(tokio::time::sleep(BEHIND_PAUSE)).await;
        }
    }

    /// The queue in which the call waits for its turn.
    pub fn client(&self) -> fair_queue::Client {
        let view = self.member().view.load();
        let user = self.user(&view).ok().flatten();
        fair_queue::Client {
            user: user.map(|user| user.at(view.auth()).user.to_owned()),
            connection: Rc::as_ptr(&self.caller) as usize,
        }
    }

    /// The token that the client sent.
    pub fn token(&self) -> Option<&[u8]> {
        self.metadata.token.as_ref().map(HeaderValue::as_bytes)
    }

    /// The user that makes the call, by the users of this view. `None` if the call names none, or if
    /// authentication is disabled.
    ///
    /// # Errors
    /// The token is not valid.
    pub fn user(&self, view: &ReadView) -> Result<Option<auth::User>, &'static RpcError> {
        if !view.auth().is_enabled() {
            return Ok(None);
        }
        if self.user.is_some() {
            return Ok(self.user.clone());
        }
        let (token, users) = (self.token(), &self.shard.users);
        if let Some(user) = token.and_then(|token| users.find(token, view.auth())) {
            return Ok(Some(user));
        }
        let credentials = &self.member().credentials;
        let user = credentials.user(token, Some(&self.caller.remote))?;
        // `access::authorize` has waited for all that the cluster has decided before the call.
        if credentials.is_newer(token, view.applied().0, view.auth()) {
            return Err(&error::INVALID_AUTH_TOKEN);
        }
        if let (Some(token), Some(user)) = (token, &user) {
            users.remember(token, user, view.auth());
        }
        Ok(user)
    }

    /// Rejects a call without a user while authentication is enabled.
    ///
    /// # Errors
    /// There is no user, or the token is not valid.
    pub fn need_user(&self, view: &ReadView) -> Result<(), &'static RpcError> {
        if view.auth().is_enabled() && self.user(view)?.is_none() {
            return Err(&error::USER_EMPTY);
        }
        Ok(())
    }

    /// Checks a permission of the call's user. Read the data from the same view, so that both are of
    /// the same time.
    ///
    /// # Errors
    /// The result of `check`, or the token is not valid.
    pub fn permit(
        &self,
        view: &ReadView,
        check: impl FnOnce(&Store, User<'_>) -> Result<(), Rejected>,
    ) -> Result<(), &'static RpcError> {
        if !view.auth().is_enabled() {
            return Ok(());
        }
        let user = self.user(view)?;
        let user = user
            .as_ref()
            .map_or(User::NOBODY, |user| user.at(view.auth()));
        check(view.auth(), user).map_err(|rejected| rejected.0)
    }

    /// Puts a request through the log and waits until this member has applied it. The entry names
    /// the user, whose permissions every member checks then.
    pub fn propose(
        &self,
        request: InternalRaftRequest,
    ) -> impl Future<Output = Result<Box<Applied>, Status>> {
        let view = self.member().view.load();
        let user = match self.user(&view) {
            Ok(user) => user,
            Err(why) => return Either::Left(std::future::ready(Err(Status::from(why)))),
        };
        let caller = user
            .as_ref()
            .map_or(User::NOBODY, |user| user.at(view.auth()));
        let applied = self.shard.propose_for(caller, request);
        Either::Right(applied.map(|applied| {
            if let Ok(applied) = &applied {
                self.work.set(Work::Write {
                    index: applied.index,
                });
            }
            applied.map_err(Status::from)
        }))
    }

    /// Like [`Call::propose`], for requests with a response. A rejection by the replicated state
    /// becomes the status of the call.
    pub fn response(
        &self,
        request: InternalRaftRequest,
    ) -> impl Future<Output = Result<Response, Status>> {
        let applied = self.propose(request);
        applied.map(|applied| {
            let outcome = applied?.outcome;
            outcome.map_err(|rejected| Status::from(rejected.0))
        })
    }
}

#[cfg(test)]
pub mod tests {
    use http::HeaderName;

    use super::*;
    use member::calls::Calls;
    use member::calls::watching::{Hubs, Streams};
    use transport::Protocols;

    /// Makes a call to a member that has no leader and whose threads do not run.
    pub fn call(method: Method, headers: &[(&'static str, &str)]) -> Call {
        let parts = member::testing::parts();
        let hubs = Arc::new(Hubs {
            inboxes: parts.inboxes.hubs(),
        });
        let shard = Shard::new(parts.member, 1, Calls::new(0), Streams::new(0, hubs));
        let caller = Caller::new(Protocols::Both, Default::default());
        let header = |(name, value): &(&'static str, &str)| {
            let value = HeaderValue::from_bytes(value.as_bytes()).expect("a value");
            (HeaderName::from_static(name), value)
        };
        let headers: HeaderMap = headers.iter().map(header).collect();
        let metadata = Metadata::read(&headers).expect("good headers");
        Call::new(Rc::new(shard), Rc::new(caller), method, metadata)
    }

    #[tokio::test]
    async fn a_call_has_the_deadline_of_its_client() {
        assert_eq!(call(Method::Put, &[]).deadline, None);
        let call = call(Method::Put, &[("grpc-timeout", "1n")]);
        let outcome: Result<(), Status> = call.in_time(std::future::pending()).await;
        assert_eq!(
            outcome,
            Err(Status::from(&error::CONTEXT_DEADLINE_EXCEEDED))
        );
    }
}
