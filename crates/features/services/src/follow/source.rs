//! The way to a cluster, over the network or within a member's process.

use std::os::unix::net::UnixStream;
use std::time::Duration;

use backoff::Backoff;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use client::cost::Server;
use client::http1::Http;
use client::{Channel, Client, Credentials, Endpoint, Error, Options};
use http::{Request, header};
use proto::error::{self, Code};
use proto::etcdserverpb::request_op::Request as Operation;
use proto::etcdserverpb::{RangeRequest, StatusRequest, TxnRequest};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use super::random_below;
use crate::calls::operations;
use crate::layout::Span;
use crate::limits::Limits;
use crate::update::HEARTBEAT;

/// Time limit of one call.
pub(crate) const CALL_MAX: Duration = Duration::from_secs(3);
/// The same for a lasting source. Its heartbeat ends the calls on a connection that does not work,
/// and repeating those of a slow cluster would only add load.
const LASTING_CALL_MAX: Duration = Duration::from_secs(30);
/// A heartbeat is repeated on a spare connection after this time.
const PATIENCE: Duration = Duration::from_secs(1);
/// Operations in one heartbeat, well below the default of `--max-txn-ops`.
const HEARTBEAT_SPANS_MAX: usize = 16;
/// Pauses between the attempts to return to the first endpoint.
const REBALANCE: Backoff =
    Backoff::new(Duration::from_secs(20), Duration::from_secs(600)).doubling();

/// A cluster, and the user who reads it.
pub struct Source {
    pub(crate) channel: Channel,
    pub(super) http: Http,
    /// The name of a server in this process.
    local: Option<Endpoint>,
    call_max: Duration,
    credentials: Credentials,
    /// The common name of the client certificate.
    certified: Option<String>,
}

impl Source {
    /// The reason for a wait while a member is connected.
    pub(crate) const SILENCE: &str = "no member has confirmed the request";

    /// For a command that makes a few calls.
    ///
    /// # Errors
    /// A certificate can't be read, or no endpoint is an address.
    pub fn new(options: Options) -> Result<Source, String> {
        Source::remote(options, Channel::new, CALL_MAX)
    }

    /// For a process with a [`super::Follower`], whose heartbeat does the failover.
    ///
    /// # Errors
    /// As [`Source::new`].
    pub fn lasting(options: Options) -> Result<Source, String> {
        Source::remote(options, Channel::lasting, LASTING_CALL_MAX)
    }

    fn remote(
        options: Options,
        channel: fn(Options) -> Result<Channel, String>,
        call_max: Duration,
    ) -> Result<Source, String> {
        let mistakes = options.endpoints.iter().map(Endpoint::mistake);
        if let Some(mistakes) = mistakes.collect::<Option<Vec<_>>>() {
            return Err(mistakes.join("; "));
        }
        Ok(Source {
            http: Http::new(options.tls.as_ref(), CALL_MAX)?,
            local: None,
            call_max,
            credentials: options.credentials.clone(),
            certified: options.tls.as_ref().and_then(|tls| tls.common_name().ok()),
            channel: channel(options)?,
        }
        .within(Limits::of_process()))
    }

    /// A server in this process; see [`Channel::local`]. `host` is a name under which it serves HTTP.
    ///
    /// # Errors
    /// As [`Channel::local`].
    pub fn local(
        server: mpsc::Sender<UnixStream>,
        host: &str,
        credentials: Credentials,
    ) -> Result<Source, String> {
        Ok(Source {
            http: Http::local(server.clone())?,
            local: Some(Endpoint::in_list(&format!("http://{host}"))),
            call_max: CALL_MAX,
            credentials: credentials.clone(),
            certified: None,
            channel: Channel::local(server, credentials)?,
        })
    }

    pub(super) fn is_local(&self) -> bool {
        self.local.is_some()
    }

    pub(crate) fn within(mut self, limits: Limits) -> Source {
        self.channel = self.channel.with_answers_up_to(limits.page_bytes);
        self
    }

    /// The id of the member that the calls go to, and the ids of all that have the alarm CORRUPT. `None`: it
    /// does not say, or it is in this process, where `Environment::is_wrong` knows better.
    pub(super) async fn corrupt_members(&self) -> Option<(u64, Vec<u64>)> {
        if self.local.is_some() {
            return None;
        }
        let status = self.call(&StatusRequest {}).await.ok()?;
        let id_in = |text: &String| {
            let (id, alarm) = text.strip_prefix("memberID:")?.split_once(' ')?;
            id.parse().ok().filter(|_| alarm.trim() == "alarm:CORRUPT")
        };
        let corrupt = status.errors.iter().filter_map(id_in).collect();
        Some((status.header?.member_id, corrupt))
    }

    /// The reason why a call has no response yet.
    pub(crate) fn silence(&self) -> String {
        let unreachable = self.channel.unreachable();
        unreachable.unwrap_or_else(|| Source::SILENCE.to_owned())
    }

    /// The endpoint that the calls of v3 go to.
    pub(crate) async fn endpoint(&self) -> Endpoint {
        match &self.local {
            Some(endpoint) => endpoint.clone(),
            None => self.channel.endpoint().await,
        }
    }

    /// The current revision, from a member with a quorum. The server also checks that the user may
    /// read `spans`, which etcd does for a watch only at its creation.
    pub(super) async fn heartbeat(&self, spans: &[Span]) -> Result<i64, Error> {
        let mut revision = 0;
        for some in spans.chunks(HEARTBEAT_SPANS_MAX) {
            let request = permission_check(some);
            let response = self.channel.call_hedged(&request, PATIENCE).await?;
            revision = response.header.map_or(0, |header| header.revision);
        }
        Ok(revision)
    }

    /// Provides the failover during a wait that has no heartbeat. A denial serves as well as a result.
    pub(crate) async fn stay_connected(&self) -> ! {
        sleep(PATIENCE).await;
        loop {
            let _ = self.channel.call_hedged(&any_read(), PATIENCE).await;
            sleep(HEARTBEAT).await;
        }
    }

    /// Undoes failovers, so that the hosts spread over the members again.
    pub(super) async fn rebalance(&self) -> ! {
        let mut pauses = REBALANCE;
        loop {
            let pause = pauses.pause();
            sleep(pause + random_below(pause)).await;
            if self.channel.return_to_first(&any_read()).await {
                pauses = REBALANCE;
            }
        }
    }

    /// Gets a token if a user is named and has none. Calls replace one that has expired. Without a
    /// quorum there is none, and reads continue without one.
    pub(crate) async fn log_in(&self) -> Result<(), Error> {
        if self.channel.has_token() {
            return Ok(());
        }
        let outcome = tokio::time::timeout(CALL_MAX, self.channel.log_in()).await;
        match outcome.unwrap_or(Err(Error::DeadlineExceeded { unreachable: None })) {
            // The certificate's user would stand in for the named one.
            Err(why) if is_refusal(&why) || self.certified.is_some() => Err(why),
            _ => Ok(()),
        }
    }

    /// A GET of the v2 API, which has users of its own. Without them it ignores the password.
    pub(super) fn v2_request(&self, target: &str) -> Result<Request<Bytes>, String> {
        let mut request = Request::get(target);
        if let Credentials::User { name, password } = &self.credentials {
            let basic = STANDARD.encode(format!("{name}:{password}"));
            request = request.header(header::AUTHORIZATION, format!("Basic {basic}"));
        }
        request.body(Bytes::new()).map_err(|why| why.to_string())
    }
}

impl Client for Source {
    async fn call<Q: client::Request>(&self, request: &Q) -> Result<Q::Response, Error> {
        self.channel
            .call_until(request, Some(Instant::now() + self.call_max))
            .await
    }

    async fn server(&self) -> Server {
        self.channel.server().await
    }

    fn user(&self) -> Option<String> {
        match &self.credentials {
            Credentials::User { name, .. } => Some(name.clone()),
            Credentials::Token(_) => None,
            Credentials::None => self.certified.clone(),
        }
    }
}

/// A linearizable transaction whose ranges are in the branch that is not taken. So they are checked
/// against the permissions, but cost no reading.
fn permission_check(spans: &[Span]) -> TxnRequest {
    let range = |span: &Span| {
        Operation::RequestRange(RangeRequest {
            key: span.start.clone(),
            range_end: span.end.clone(),
            count_only: true,
            ..RangeRequest::default()
        })
    };
    TxnRequest {
        failure: operations(spans.iter().map(range)),
        ..TxnRequest::default()
    }
}

fn any_read() -> TxnRequest {
    permission_check(&[Span::of_key(b"health")])
}

/// Whether the cluster has said that this user may not do it.
pub(crate) fn is_refusal(why: &Error) -> bool {
    let refusals = [
        error::USER_EMPTY,
        error::USER_NOT_FOUND,
        error::AUTH_FAILED,
        error::NO_PASSWORD_USER,
    ];
    refusals.iter().any(|refusal| why.is(refusal))
        || matches!(why, Error::Status(status) if matches!(status.code, Code::PermissionDenied | Code::Unauthenticated))
}

/// The text of an error, with the cause if no endpoint was reached.
pub(crate) fn reason(why: &Error) -> String {
    match why {
        Error::DeadlineExceeded {
            unreachable: Some(cause),
        } => cause.clone(),
        _ => why.to_string(),
    }
}
