//! Applies [`crate::failover`] to gRPC, for both `channel` and `relay`.
//!
//! When a member is replaced, new calls go to its successor. Reads, watches and lease renewals end
//! with [`moved`], so that their callers resume there. All other calls keep waiting, because the
//! member may still carry them out.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use http::HeaderValue;
use proto::error::{self, Code};
use proto::etcdserverpb::RangeRequest;
use proto::methods::Method;
use tokio::sync::SetOnce;
use transport::BoxFuture;
use transport::grpc::frame;
use transport::grpc::status::Status;

use crate::connection::{dial, lock};
use crate::cost::Server;
use crate::failover::{Members, Monitor, observe};
use crate::{Connections, Endpoint, Options};

/// The endpoints of a cluster, and the settings to probe them.
#[derive(Debug)]
pub(crate) struct Cluster {
    connections: Connections,
    options: Options,
    /// The members that a check may move to.
    pub(crate) endpoints: Mutex<Vec<Endpoint>>,
    /// The channel's token. A proxy has none.
    pub(crate) token: Mutex<Option<HeaderValue>>,
}

impl Cluster {
    pub(crate) fn monitor(connections: &Connections, options: &Options) -> Arc<Monitor<Cluster>> {
        Monitor::new(Cluster {
            connections: connections.clone(),
            options: options.clone(),
            endpoints: Mutex::new(options.endpoints.clone()),
            token: Mutex::default(),
        })
    }
}

impl Members for Cluster {
    type Address = Endpoint;

    fn addresses(&self) -> Vec<Endpoint> {
        lock(&self.endpoints).clone()
    }

    /// A linearizable read. It gets a new connection, because behind our own traffic the current
    /// member would always look slower than the others.
    fn probe<'a>(&'a self, member: &'a Endpoint) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            let Ok(connected) = dial(&self.connections, member.clone(), &self.options, false).await
            else {
                return false;
            };

            let mut head = connected
                .request(Method::Range.info().path)
                .header("hasleader", "true");
            // Without a token, a member with a hung disk would deny the read instead of delaying it.
            if let Some(token) = lock(&self.token).clone() {
                head = head.header("token", token);
            }
            let range = RangeRequest {
                key: "health".into(),
                count_only: true,
                ..RangeRequest::default()
            };
            let response = match connected.send(head, frame::encode(&range), false).await {
                Ok(mut call) => call.only_message().await,
                Err(why) => Err(why.status.into()),
            };

            // A member checks credentials only if it is in service and has a leader, so a denial
            // passes.
            let denials = [
                error::USER_EMPTY,
                error::PERMISSION_DENIED,
                error::INVALID_AUTH_TOKEN,
                error::AUTH_OLD_REVISION,
            ];
            response
                .err()
                .is_none_or(|why| denials.iter().any(|denial| why.is(denial)))
        })
    }
}

/// The use of one member, from connecting to leaving. All calls to the member share it, so that any
/// number of failures advance the client by only one endpoint.
#[derive(Debug)]
pub(crate) struct Link {
    monitor: Arc<Monitor<Cluster>>,
    pub(crate) endpoint: Endpoint,
    has_failed: AtomicBool,
    successor: SetOnce<Endpoint>,
    /// See [`crate::identify`].
    pub(crate) server: OnceLock<Server>,
}

impl Link {
    pub(crate) fn new(monitor: &Arc<Monitor<Cluster>>, endpoint: Endpoint) -> Arc<Link> {
        Arc::new(Link {
            monitor: monitor.clone(),
            endpoint,
            has_failed: AtomicBool::new(false),
            successor: SetOnce::new(),
            server: OnceLock::new(),
        })
    }

    /// Directs new calls to another member. Calls in progress continue.
    pub(crate) fn leave(&self) {
        self.has_failed.store(true, Ordering::Relaxed);
    }

    /// Ends the calls that may move with [`moved`].
    pub(crate) fn replace_with(&self, successor: Endpoint) {
        let _ = self.successor.set(successor);
    }

    pub(crate) fn is_left(&self) -> bool {
        self.has_failed.load(Ordering::Relaxed) || self.successor.initialized()
    }

    /// The index of the endpoint that did better in a check.
    pub(crate) fn successor(&self) -> Option<usize> {
        let successor = self.successor.get()?;
        let endpoints = lock(&self.monitor.members.endpoints);
        endpoints.iter().position(|other| other == successor)
    }

    /// Awaits a response that the member owes.
    pub(crate) fn observe<T>(
        self: &Arc<Self>,
        response: impl Future<Output = T>,
    ) -> impl Future<Output = T> {
        observe(response, || self.suspect())
    }

    /// Completes with [`moved`] once the member is replaced.
    pub(crate) async fn replaced(&self) -> Status {
        self.successor.wait().await;
        moved()
    }

    /// Like [`Link::observe`]. If `may_move`, it stops waiting when the member is replaced.
    pub(crate) async fn call<T, E: From<Status>>(
        self: &Arc<Self>,
        may_move: bool,
        response: impl Future<Output = Result<T, E>> + Unpin,
    ) -> Result<T, E> {
        tokio::select! {
            biased;
            response = self.observe(response) => response,
            moved = self.replaced(), if may_move => Err(moved.into()),
        }
    }

    pub(crate) fn suspect(self: &Arc<Self>) {
        if self.successor.initialized() {
            return;
        }
        let link = self.clone();
        self.monitor.suspect(&self.endpoint, |better| async move {
            tracing::warn!(from = %link.endpoint, to = %better, "the member does not serve requests; moving to another one");
            link.replace_with(better);
        });
    }
}

/// The status of a call that was canceled so that it can resume at another member.
pub(crate) fn moved() -> Status {
    Status::new(
        Code::Unavailable,
        "the member does not serve requests, but another one does",
    )
}

/// Whether a call may be sent to another member while the first one may still carry it out.
pub(crate) fn may_move(method: Method) -> bool {
    use Method::*;
    matches!(
        method,
        Range
            | Watch
            | LoadTurn
            | LeaseKeepAlive
            | LeaseTimeToLive
            | LeaseLeases
            | MemberList
            | Method::Status
            | AuthStatus
            | Authenticate
            | UserGet
            | UserList
            | RoleGet
            | RoleList
    )
}
