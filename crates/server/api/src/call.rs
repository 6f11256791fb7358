//! Holds the context of one call: the client, its metadata, and the member that answers it.

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::Guard;
use audit_log::AuditEntry;
use futures_util::future::Either;
use futures_util::{FutureExt as _, StreamExt as _, TryFutureExt as _};
use http::{HeaderMap, HeaderValue};
use member::Error;
use member::Member;
use metrics::{CancelGuard, MethodMetrics};
use prost::Message;
use proto::error::{self, RpcError};
use proto::etcdserverpb::InternalRaftRequest;
use proto::methods::Method;
use state::auth::{Caller as User, Store};
use state::{Applied, ReadView, Rejected, Response};
use transport::Caller;
use transport::client_id::ClientId;
use transport::grpc::metadata::Metadata;

use crate::admission::{Client, Cost, Permit, admit, admit_now};
use crate::message::{self, Requests};
use crate::observe::audit;
use crate::observe::spans::Trace;
use crate::observe::traffic::{self, Subject};
use crate::restriction::Host;
use crate::shard::Shard;

/// Context of a call. Handlers get it together with the decoded request.
pub(crate) struct Call {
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
    /// Whether a handler makes this call on behalf of its client. Only the client's call is
    /// counted.
    pub is_inner: bool,
    /// Set in calls that a handler makes: the user of the client's own call.
    pub user: Option<auth::User>,
    /// The call's line in the audit log, from the arrival of the request until the result.
    pub audit_line: RefCell<Option<AuditEntry>>,
    /// The call's span, if its trace is sampled.
    pub trace: Option<Box<Trace>>,
    /// Size of the request, if the method has only one.
    pub request_bytes: Cell<u32>,
    /// Whether the call has waited for memory for its response. Reported in the log.
    pub has_waited: Cell<bool>,
    pub subject: Subject,
}

/// The work of a call, as far as it explains its duration.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) enum Work {
    #[default]
    Other,
    /// An entry of the log.
    Write { index: u64 },
    /// Reading keys.
    Read {
        /// Time until this member was known to have applied all writes acknowledged before the
        /// read.
        waited: Duration,
        keys: usize,
        bytes: usize,
    },
}

impl Call {
    pub(crate) fn new(
        shard: Rc<Shard>,
        caller: Rc<Caller>,
        method: Method,
        metadata: Metadata,
    ) -> Self {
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
            request_bytes: Cell::new(0),
            has_waited: Cell::new(false),
            subject: Subject::default(),
        }
    }

    /// Begins the call's span, if the trace that these headers name is sampled.
    pub(crate) fn traced(mut self, headers: &HeaderMap) -> Self {
        let traces = self.shard.traces.as_deref();
        self.trace = traces.and_then(|traces| Trace::begin(traces, self.method, headers));
        self
    }

    pub(crate) fn member(&self) -> &Arc<Member> {
        &self.shard.member
    }

    /// Counters of the call's method.
    pub(crate) fn metrics(&self) -> &MethodMetrics {
        &self.shard.metrics.methods[self.method as usize]
    }

    /// Counts a message of the client.
    pub(crate) fn received(&self, message: &[u8]) {
        self.metrics().received.inc();
        let received_bytes = &self.shard.metrics.received_bytes;
        received_bytes.add(message.len() as u64);
        traffic::received(self, message);
    }

    /// Whether the client's deadline has passed.
    pub(crate) fn is_overdue(&self) -> bool {
        let now = tokio::time::Instant::now;
        self.deadline.is_some_and(|deadline| deadline <= now())
    }

    /// Returns the request of a method whose client sends only one and receives a stream.
    pub(crate) async fn only<M: Message + Default>(
        &self,
        mut requests: Requests,
    ) -> Result<M, Error> {
        let message = requests.next().await.transpose()?.unwrap_or_default();
        self.received(&message);
        self.admit_request(&message)?;
        audit::begin(self, Some(&message));
        if let Some(trace) = &self.trace {
            trace.request(&message);
        }
        message::decode(message)
    }

    /// Runs `work` until the deadline. Work that finishes at once needs no timer.
    pub(crate) fn in_time<T>(
        &self,
        work: impl Future<Output = Result<T, Error>>,
    ) -> impl Future<Output = Result<T, Error>> {
        // An `async fn` would store `work` twice.
        let Some(deadline) = self.deadline else {
            return work.left_future();
        };
        tokio::time::timeout_at(deadline, work)
            .unwrap_or_else(|_| Err(Error::from(&error::CONTEXT_DEADLINE_EXCEEDED)))
            .right_future()
    }

    /// Admits the only request of a call.
    pub(crate) fn admit_request(&self, message: &[u8]) -> Result<(), Error> {
        self.request_bytes
            .set(message.len().try_into().unwrap_or(u32::MAX));
        drop(admit_now(self, Cost::Received(message.len()))?);
        Ok(())
    }

    /// A view of the data; see [`Shard::view`].
    pub(crate) fn view(
        &self,
        serializable: bool,
    ) -> impl Future<Output = Result<Guard<Arc<ReadView>>, Error>> {
        self.shard.view(self, serializable)
    }

    /// The token that the client sent.
    pub(crate) fn token(&self) -> Option<&[u8]> {
        self.metadata.token.as_ref().map(HeaderValue::as_bytes)
    }

    /// The calling user, looked up in this view. `None` if the call names no user, or if
    /// authentication is disabled.
    ///
    /// # Errors
    /// The token is not valid.
    pub(crate) fn user(&self, view: &ReadView) -> Result<Option<auth::User>, &'static RpcError> {
        if !view.auth().is_enabled() {
            return Ok(None);
        }
        let user = self.find_user(view)?;
        if let Some(user) = &user {
            self.subject.user.get_or_init(|| user.clone());
        }
        Ok(user)
    }

    fn find_user(&self, view: &ReadView) -> Result<Option<auth::User>, &'static RpcError> {
        if self.user.is_some() {
            return Ok(self.user.clone());
        }

        let token = self.token();
        let users = &self.shard.users;
        if let Some(user) = token.and_then(|token| users.find(token, view.auth())) {
            return Ok(Some(user));
        }

        let credentials = &self.member().credentials;
        let user = credentials.user(token, Some(&self.caller.remote))?;
        // `access::authorize` has waited for every entry committed before the call, so a token that
        // is still newer than the view is invalid.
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
    pub(crate) fn need_user(&self, view: &ReadView) -> Result<(), &'static RpcError> {
        if view.auth().is_enabled() && self.user(view)?.is_none() {
            return Err(&error::USER_EMPTY);
        }
        Ok(())
    }

    /// Checks a permission of the call's user. Read the data from the same view, so that the
    /// permissions and the data are consistent.
    ///
    /// # Errors
    /// The result of `check`, or the token is not valid.
    pub(crate) fn permit(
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

    /// Admits and proposes the request that `fill` makes, and waits until this member has applied it.
    pub(crate) fn apply(
        &self,
        cost: Cost,
        fill: impl FnOnce(&mut InternalRaftRequest),
    ) -> impl Future<Output = Result<Box<Applied>, Error>> {
        match Host::of(self) {
            // On the heap, because it would make every write larger.
            Some(host) => Either::Left(Box::pin(host.apply(cost, fill))),
            None => Either::Right(self.apply_unrestricted(cost, fill)),
        }
    }

    /// The second half of [`Call::apply`]. Only `restriction` may call it.
    pub(crate) async fn apply_unrestricted(
        &self,
        cost: Cost,
        fill: impl FnOnce(&mut InternalRaftRequest),
    ) -> Result<Box<Applied>, Error> {
        // etcd would have proposed the write by now, so a cancellation during the wait for admission
        // counts as a failed proposal.
        let cancel_guard = CancelGuard::new(|| self.shard.metrics.proposals_failed.inc());
        let permit = admit(self, cost).await;
        cancel_guard.disarm();

        let applied = {
            let mut entry = InternalRaftRequest::default();
            fill(&mut entry);
            self.propose(permit?, entry)
        };
        applied.await
    }

    /// The entry names the user, whose permissions every member checks when it applies the entry.
    fn propose(
        &self,
        permit: Permit,
        request: InternalRaftRequest,
    ) -> impl Future<Output = Result<Box<Applied>, Error>> {
        let view = self.member().view.load();
        let user = match self.user(&view) {
            Ok(user) => user,
            Err(why) => return Either::Left(std::future::ready(Err(Error::from(why)))),
        };
        let mut caller = user
            .as_ref()
            .map_or(User::NOBODY, |user| user.at(view.auth()));

        // Each join token and issued certificate raises the auth revision. That must not fail the
        // writes in flight of clients that have no token to refresh.
        if self.member().settings().managed.is_some() && user.is_some() && self.token().is_none() {
            caller.revision = u64::MAX;
        }

        let applied = self.shard.propose(self, permit, caller, request);
        Either::Right(applied.map(|applied| {
            if let Ok(applied) = &applied {
                self.work.set(Work::Write {
                    index: applied.index,
                });
            }
            applied
        }))
    }

    /// Like [`Call::apply`], for requests with a response. A rejection by the replicated state
    /// becomes the status of the call.
    pub(crate) fn response(
        &self,
        cost: Cost,
        request: InternalRaftRequest,
    ) -> impl Future<Output = Result<Response, Error>> {
        let applied = self.apply(cost, |entry| *entry = request);
        applied.map(|applied| applied?.outcome.map_err(|rejected| rejected.0.into()))
    }
}

impl Client for Call {
    fn shard(&self) -> &Rc<Shard> {
        &self.shard
    }

    fn caller(&self) -> &Rc<Caller> {
        &self.caller
    }

    fn what(&self) -> &'static str {
        self.method.info().path
    }

    fn id(&self) -> ClientId {
        let view = self.member().view.load();
        let user = self.user(&view).ok().flatten();
        ClientId::of(
            &self.caller,
            user.as_ref().map(|user| user.at(view.auth()).user),
        )
    }

    fn request_bytes(&self) -> usize {
        self.request_bytes.get() as usize
    }

    fn has_written(&self) -> bool {
        matches!(self.work.get(), Work::Write { .. })
    }

    fn note_wait(&self) {
        self.has_waited.set(true);
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use http::HeaderName;

    use super::*;
    use transport::Protocols;

    /// Makes a call to a member that has no leader and whose threads do not run.
    pub(crate) fn call(method: Method, headers: &[(&'static str, &str)]) -> Call {
        let parts = member::testing::parts();
        let shard = crate::Api::new(
            parts.member,
            Default::default(),
            None,
            parts.inboxes.hubs(),
            1,
        )
        .shard(0, Default::default());
        let caller = Caller::new(Protocols::Both, Default::default());
        let header = |(name, value): &(&'static str, &str)| {
            let value = HeaderValue::from_bytes(value.as_bytes()).expect("a value");
            (HeaderName::from_static(name), value)
        };
        let headers: HeaderMap = headers.iter().map(header).collect();
        let metadata = Metadata::read(&headers).expect("good headers");
        Call::new(shard, Rc::new(caller), method, metadata)
    }

    #[tokio::test]
    async fn a_call_has_the_deadline_of_its_client() {
        assert_eq!(call(Method::Put, &[]).deadline, None);
        let call = call(Method::Put, &[("grpc-timeout", "1n")]);
        let outcome: Result<(), Error> = call.in_time(std::future::pending()).await;
        assert_eq!(outcome, Err(Error::from(&error::CONTEXT_DEADLINE_EXCEEDED)));
    }
}
