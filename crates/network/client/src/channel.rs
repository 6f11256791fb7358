//! gRPC calls to whichever endpoint answers.
//!
//! As in etcd's client: a call waits until an endpoint is connected, for as long as its time limit
//! allows. A call that only reads is repeated at another endpoint when the connection breaks; a
//! call that writes is not, because the server may have carried it out. A member that stays
//! connected without serving is left as [`crate::failover`] describes, and a stalled connection as
//! `spare` does.

mod spare;

use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use backoff::Backoff;
use bytes::Bytes;
use http::HeaderValue;
use http::request::Builder;
use prost::Message;
use proto::error::{self, Code};
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{AuthenticateRequest, AuthenticateResponse, WatchRequest};
use proto::methods::Method;
use tokio::sync::{Mutex, mpsc};
use tokio::time::{Instant, timeout, timeout_at};
use transport::BoxFuture;
use transport::dial::DialError;
use transport::grpc::frame;
use transport::grpc::metadata::MERGE_EVENTS;
use transport::grpc::status::Status;
use transport::tls::ToolOptions;

use crate::connection::{Connected, HEAD_START, dial, lock};
use crate::cost::{Server, WatchPlan};
use crate::endpoint::{Connections, Endpoint, first_open, shuffle};
use crate::endpoints_file;
use crate::error::Error;
use crate::failover::Monitor;
use crate::identify;
use crate::link::{self, Cluster, Link};
use crate::stream::Stream;
pub(crate) use spare::Hedged;

/// Pauses while no endpoint accepts a connection.
const RECONNECT: Backoff =
    Backoff::new(Duration::from_millis(100), Duration::from_secs(1)).doubling();
/// A call without a deadline reports after this time why it has no connection.
const REPORT_AFTER: Duration = Duration::from_secs(1);
/// [`HEAD_START`] for a spreading channel's first connection. etcd's client connects to all
/// endpoints at once, so one that hangs must cost next to nothing.
const HEAD_START_SPREADING: Duration = Duration::from_millis(3);
/// Pause before a call is repeated. Source: upstream `client/v3/options.go`.
const REPEAT_PAUSE: Duration = Duration::from_millis(25);
/// How often a call is repeated. Source: as above.
const REPEATS_MAX: u32 = 100;
/// Time limit for a [lasting](Channel::lasting) channel to log in, or to identify a server. Giving up
/// would cost a slow cluster more.
const LASTING_WAIT_MAX: Duration = Duration::from_secs(30);
/// The stream window of a lasting channel. On a full link, a renewal waits for no more events than these.
const LASTING_WINDOW: u32 = 128 << 10;

/// How to reach the servers.
#[derive(Clone, Debug)]
pub struct Options {
    /// The servers of one cluster; at least one.
    pub endpoints: Vec<Endpoint>,
    /// The [file](endpoints_file) that they are from. A channel reads it again for each connection.
    pub endpoints_file: Option<PathBuf>,
    /// Whether the endpoints are tried in random order, so that many clients load all servers.
    pub spreads: bool,
    /// Certificates and rules. `None`: TLS only where an endpoint asks for it.
    pub tls: Option<ToolOptions>,
    /// Who calls.
    pub credentials: Credentials,
    /// Time limit for logging in. 0: none.
    pub dial_timeout: Duration,
    /// An idle server is asked this often whether it is there, and has this long to answer.
    pub keepalive: (Duration, Duration),
    /// Largest request and answer.
    pub message_bytes_max: (usize, usize),
    /// The bytes of one stream that may be on their way. Other responses queue behind them.
    pub stream_window: u32,
}

/// Who calls.
#[derive(Clone, Default)]
pub enum Credentials {
    /// Nobody in particular.
    #[default]
    None,
    /// A user, who gets a token from the server.
    User { name: String, password: String },
    /// The bearer of a token.
    Token(String),
}

impl std::fmt::Debug for Credentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Credentials::None => "None",
            Credentials::User { .. } => "User",
            Credentials::Token(_) => "Token",
        })
    }
}

impl Options {
    /// etcdctl's limits for these endpoints, which are tried in their order.
    pub fn to(endpoints: Vec<Endpoint>) -> Self {
        Options {
            endpoints,
            endpoints_file: None,
            spreads: false,
            tls: None,
            credentials: Credentials::None,
            dial_timeout: Duration::from_secs(2),
            keepalive: (Duration::from_secs(2), Duration::from_secs(6)),
            message_bytes_max: (2 << 20, i32::MAX as usize),
            stream_window: 4 << 20,
        }
    }

    /// The same options for other servers.
    pub fn with_endpoints(&self, endpoints: Vec<Endpoint>) -> Self {
        Options {
            endpoints,
            endpoints_file: None,
            ..self.clone()
        }
    }

    /// Refuses a request of this size if it is too large.
    pub(crate) fn check_request(&self, size: usize) -> Result<(), Status> {
        let limit = self.message_bytes_max.0;
        if size > limit {
            let why = format!("trying to send message larger than max ({size} vs. {limit})");
            return Err(Status::new(Code::ResourceExhausted, why));
        }
        Ok(())
    }
}

/// A connection to a cluster that moves to another endpoint when it breaks.
#[derive(Debug)]
pub struct Channel {
    options: Options,
    /// The current form of the endpoints in `options`. Never empty.
    endpoints: std::sync::Mutex<Arc<[Endpoint]>>,
    connections: Connections,
    monitor: Arc<Monitor<Cluster>>,
    state: Mutex<State>,
    on_unreachable: Option<fn(&str)>,
    is_lasting: bool,
    connection_count: AtomicU64,
    /// Held during a login, so that concurrent calls share it.
    login: Mutex<()>,
    /// Held while a spare connection is tried.
    spare: Mutex<()>,
    /// The time that the last hedged request took on the usual connection.
    latency_ms: AtomicU64,
    unreachable: std::sync::Mutex<Option<String>>,
}

/// A call's wait for a connection. It is reported on drop, so whichever timeout ends the call.
struct Outage {
    report: Option<fn(&str)>,
    reason: Option<String>,
}

impl Outage {
    fn report_once(&mut self) {
        if let Some(reason) = &self.reason
            && let Some(report) = self.report.take()
        {
            report(reason);
        }
    }
}

impl Drop for Outage {
    fn drop(&mut self) {
        self.report_once();
    }
}

#[derive(Debug, Default)]
struct State {
    connected: Option<(Connected, Arc<Link>)>,
    has_left: bool,
    /// The endpoint to begin with, counted up after each connection that broke.
    next: usize,
}

impl State {
    /// Drops the connection if a call or a check has left its member.
    fn advance(&mut self) {
        if let Some((_, link)) = self.connected.take_if(|(_, link)| link.is_left()) {
            self.next = link.successor().unwrap_or(self.next + 1);
            self.has_left = true;
        }
    }
}

impl Channel {
    /// Reads the certificates. Connects when the first call needs it.
    ///
    /// # Errors
    /// A file cannot be read or does not hold what it should.
    pub fn new(mut options: Options) -> Result<Self, String> {
        assert!(!options.endpoints.is_empty(), "there is an endpoint");
        Endpoint::follow_first(&mut options.endpoints);
        if options.spreads {
            shuffle(&mut options.endpoints);
        }
        let connections = Connections::new(options.tls.as_ref(), &[b"h2"], None)?;
        let token = match &options.credentials {
            Credentials::Token(token) => {
                let token = HeaderValue::try_from(token.as_str());
                Some(token.map_err(|_| "the token contains invalid characters".to_owned())?)
            }
            _ => None,
        };
        let channel = Channel {
            monitor: Cluster::monitor(&connections, &options),
            endpoints: std::sync::Mutex::new(options.endpoints.clone().into()),
            options,
            connections,
            on_unreachable: None,
            state: Mutex::default(),
            is_lasting: false,
            connection_count: AtomicU64::new(0),
            login: Mutex::new(()),
            spare: Mutex::new(()),
            latency_ms: AtomicU64::new(0),
            unreachable: std::sync::Mutex::default(),
        };
        channel.set_token(token);
        Ok(channel)
    }

    /// A channel for a process that runs on thousands of hosts, and must not flood a slow cluster with
    /// connections. Late calls start no checks of the members. Instead the owner regularly uses
    /// [`Channel::call_hedged`], whose failover ends all calls in progress with an error.
    ///
    /// # Errors
    /// As [`Channel::new`].
    pub fn lasting(options: Options) -> Result<Self, String> {
        let mut channel = Channel::new(options)?;
        channel.is_lasting = true;
        channel.options.stream_window = LASTING_WINDOW;
        lock(&channel.monitor.members.endpoints).clear();

        // A new attempt finds a restored network sooner than the kernel's retransmissions do.
        let limit = channel.options.dial_timeout;
        if !limit.is_zero() {
            channel.connections = channel.connections.with_connect_timeout(limit);
            channel.options.dial_timeout = limit.max(LASTING_WAIT_MAX);
        }
        Ok(channel)
    }

    /// A channel to a server in this process, without limits of its own. The server gets one end of a
    /// pair of sockets for each connection.
    ///
    /// # Errors
    /// As [`Channel::new`].
    pub fn local(
        server: mpsc::Sender<std::os::unix::net::UnixStream>,
        credentials: Credentials,
    ) -> Result<Self, String> {
        let mut channel = Channel::new(Options {
            credentials,
            dial_timeout: Duration::ZERO,
            keepalive: (Duration::ZERO, Duration::ZERO),
            message_bytes_max: (i32::MAX as usize, i32::MAX as usize),
            ..Options::to(vec![Endpoint::in_list("unix://member")])
        })?;
        channel.connections.local = Some(server);
        Ok(channel)
    }

    /// The same channel with another limit for answers.
    pub fn with_answers_up_to(mut self, bytes: usize) -> Self {
        self.options.message_bytes_max.1 = bytes;
        self
    }

    /// Passes the connection error to `report` when a call is given up for lack of a connection, or
    /// has no deadline and has waited a second for one.
    pub fn on_unreachable(mut self, report: fn(&str)) -> Self {
        self.on_unreachable = Some(report);
        self
    }

    /// The endpoint of the present connection, or the one that is tried next.
    pub async fn endpoint(&self) -> Endpoint {
        let mut state = self.state.lock().await;
        state.advance();
        if let Some((_, link)) = &state.connected {
            return link.endpoint.clone();
        }
        let endpoints = self.endpoints();
        endpoints[state.next % endpoints.len()].clone()
    }

    fn endpoints(&self) -> Arc<[Endpoint]> {
        lock(&self.endpoints).clone()
    }

    /// The same after reading their file. If that is unusable, they stay as they are.
    fn reload_endpoints(&self) -> Arc<[Endpoint]> {
        let path = self.options.endpoints_file.as_deref();
        let Some(Ok(listed)) = path.map(endpoints_file::read) else {
            return self.endpoints();
        };
        let is_secure = self.connections.is_secure(&self.options.endpoints[0]);
        let mut endpoints = lock(&self.endpoints);
        *endpoints = endpoints_file::merged(&endpoints, listed, is_secure).into();
        if !self.is_lasting {
            *lock(&self.monitor.members.endpoints) = endpoints.to_vec();
        }
        endpoints.clone()
    }

    /// The number of connections that it has used so far.
    pub fn connection_count(&self) -> u64 {
        self.connection_count.load(Ordering::Relaxed)
    }

    /// The reason why the last attempt to connect has failed. `None`: it has succeeded.
    pub fn unreachable(&self) -> Option<String> {
        lock(&self.unreachable).clone()
    }

    /// Whether calls carry a token.
    pub fn has_token(&self) -> bool {
        self.token().is_some()
    }

    fn token(&self) -> Option<HeaderValue> {
        lock(&self.monitor.members.token).clone()
    }

    fn set_token(&self, token: Option<HeaderValue>) {
        *lock(&self.monitor.members.token) = token;
    }

    /// Gets a token for the user, if one is given. Later calls use it, and renew it when it has
    /// expired.
    ///
    /// # Errors
    /// The server does not know the user or the password, or does not answer in time.
    pub fn log_in(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let Credentials::User { name, password } = &self.options.credentials else {
                return Ok(());
            };
            let request = AuthenticateRequest {
                name: name.clone(),
                password: password.clone(),
            };
            let limit = Some(self.options.dial_timeout).filter(|limit| !limit.is_zero());
            let until = limit.map(|limit| Instant::now() + limit);
            self.limited(until, self.authenticate(&request, until))
                .await
        })
    }

    async fn authenticate(
        &self,
        request: &AuthenticateRequest,
        deadline: Option<Instant>,
    ) -> Result<(), Error> {
        let old_token = self.token();
        let _turn = self.login.lock().await;
        if self.token() != old_token {
            return Ok(());
        }

        let answer = self.repeated(Method::Authenticate, frame::encode(request), deadline);
        match answer.await {
            Ok(answer) => {
                let answer: AuthenticateResponse = frame::decode(answer)?;
                let token = HeaderValue::try_from(answer.token)
                    .map_err(|_| Status::internal("the server sent an invalid token"))?;
                self.set_token(Some(token));
            }
            Err(why) if why.is(&error::AUTH_NOT_ENABLED) => self.set_token(None),
            Err(why) => return Err(why),
        }
        Ok(())
    }

    /// A channel to other servers of the cluster, with the present token of this one. For learners,
    /// which log no user in.
    ///
    /// # Errors
    /// As [`Channel::new`].
    pub async fn with_token_to(&self, endpoints: Vec<Endpoint>) -> Result<Self, String> {
        let channel = Channel::new(Options {
            credentials: Credentials::None,
            ..self.options.with_endpoints(endpoints)
        })?;
        channel.set_token(self.token());
        Ok(channel)
    }

    /// Sends one request and waits for its answer, until `deadline` if there is one.
    ///
    /// # Errors
    /// The server's answer, a connection that broke, or the time limit.
    pub async fn call_until<Q: crate::Request>(
        &self,
        request: &Q,
        deadline: Option<Instant>,
    ) -> Result<Q::Response, Error> {
        self.unary(Q::METHOD, request, deadline).await
    }

    /// The untyped form of [`Channel::call_until`].
    pub async fn unary<Q: Message, R: Message + Default>(
        &self,
        method: Method,
        request: &Q,
        deadline: Option<Instant>,
    ) -> Result<R, Error> {
        let response = self.unary_encoded(method, self.encode(request)?, deadline);
        Ok(frame::decode(response.await?)?)
    }

    fn unary_encoded(
        &self,
        method: Method,
        framed: Bytes,
        deadline: Option<Instant>,
    ) -> BoxFuture<'_, Result<Bytes, Error>> {
        Box::pin(self.limited(deadline, self.authenticated(method, framed, deadline)))
    }

    /// Connects ahead of the first call, for callers that distinguish the causes of a failure. Tries
    /// each endpoint once.
    ///
    /// # Errors
    /// No endpoint can be connected to.
    pub async fn connect_once(&self) -> Result<(), DialError> {
        self.try_connect().await.map(drop)
    }

    /// Calls the method at `path`, which need not be etcd's. It does not wait for an endpoint to come
    /// up, and repeats nothing.
    ///
    /// # Errors
    /// As [`Channel::unary`], or no endpoint can be connected to.
    pub async fn unary_once<Q: Message, R: Message + Default>(
        &self,
        path: &str,
        request: &Q,
        deadline: Option<Instant>,
    ) -> Result<R, Error> {
        let framed = self.encode(request)?;
        let answer = async {
            let connected = self.try_connect().await;
            let (connected, _) =
                connected.map_err(|why| Status::new(Code::Unavailable, why.text))?;
            let head = connected.request(path);
            let mut call = self.send(&connected, head, framed, false, deadline).await?;
            call.only_message().await
        };
        Ok(frame::decode(self.limited(deadline, answer).await?)?)
    }

    fn encode(&self, request: &impl Message) -> Result<Bytes, Error> {
        self.options.check_request(request.encoded_len())?;
        Ok(frame::encode(request))
    }

    /// Opens a stream and sends its first message. Waits until a server has begun to answer.
    ///
    /// # Errors
    /// As [`Channel::unary`].
    pub async fn stream<Q: Message>(&self, method: Method, first: &Q) -> Result<Stream, Error> {
        self.open(method, frame::encode(first))
            .await
            .map_err(|(why, _)| why)
    }

    /// The program at the other end of the present connection.
    pub fn server(&self) -> BoxFuture<'_, Server> {
        Box::pin(async move {
            match timeout(identify::TIMEOUT, self.try_connect()).await {
                Ok(Ok((connected, link))) => self.identify(&connected, &link).await,
                _ => Server::Etcd,
            }
        })
    }

    /// Like [`Channel::server`], but `None` if the server has not responded. That takes it for etcd,
    /// which is wrong for a caller that would then read more.
    pub fn confirmed_server(&self) -> BoxFuture<'_, Option<Server>> {
        Box::pin(async move {
            let (connected, link) = self.try_connect().await.ok()?;
            let server = self.identify(&connected, &link).await;
            (server == Server::Quorate || link.server.get().is_some()).then_some(server)
        })
    }

    async fn identify(&self, connected: &Connected, link: &Link) -> Server {
        if self.connections.local.is_some() {
            return Server::Quorate;
        }
        let limit = match self.is_lasting {
            true => LASTING_WAIT_MAX,
            false => identify::TIMEOUT,
        };
        identify::server(connected, link, limit).await
    }

    /// Opens a watch in the form that suits the server, which it also returns. Both use the same
    /// connection, so a failover cannot send Quorate's form to etcd.
    ///
    /// # Errors
    /// As [`Channel::stream`], or [`Error::is_too_expensive`].
    pub fn watch<'a>(
        &'a self,
        plan: &'a WatchPlan,
    ) -> BoxFuture<'a, Result<(Stream, Server), Error>> {
        Box::pin(async move {
            let (connected, link) = self.connected(None).await;
            let identified = pin!(async { Ok::<_, Error>(self.identify(&connected, &link).await) });
            let server = link.call(true, identified).await?;

            let create = plan.request(server).map_err(Status::from)?;
            let first = frame::encode(&WatchRequest {
                request_union: Some(RequestUnion::CreateRequest(create)),
            });
            let mut head = connected.request(Method::Watch.info().path);
            if plan.is_merged {
                head = head.header(MERGE_EVENTS, "true");
            }
            let stream = self.open_at((&connected, &link), Method::Watch, head, first);
            Ok((stream.await?, server))
        })
    }

    /// Like [`Channel::stream`], but leaves a member that does not open the stream.
    pub(crate) async fn stream_or_leave(
        &self,
        method: Method,
        first: &impl Message,
    ) -> Result<Stream, Error> {
        let opened = self.open(method, frame::encode(first)).await;
        opened.map_err(|(why, link)| {
            link.leave();
            why
        })
    }

    fn open(
        &self,
        method: Method,
        first: Bytes,
    ) -> BoxFuture<'_, Result<Stream, (Error, Arc<Link>)>> {
        Box::pin(async move {
            let (connected, link) = self.connected(None).await;
            let head = connected.request(method.info().path);
            let opened = self.open_at((&connected, &link), method, head, first).await;
            opened.map_err(|why| (why, link))
        })
    }

    async fn open_at(
        &self,
        (connected, link): (&Connected, &Arc<Link>),
        method: Method,
        head: Builder,
        first: Bytes,
    ) -> Result<Stream, Error> {
        let may_move = link::may_move(method);
        let stays_open = method.info().kind.client_streams();

        let call = self.send(connected, head, first, stays_open, None);
        let mut stream = link.call(may_move, call).await?;
        stream.link = may_move.then(|| link.clone());
        Ok(stream)
    }

    /// Gives up the present connection: the next call uses another endpoint.
    pub async fn leave(&self) {
        let mut state = self.state.lock().await;
        match &state.connected {
            Some((_, link)) => link.leave(),
            None => state.next += 1,
        }
        state.advance();
    }

    /// Gets a new token before a stream is opened again: the server may have forgotten the old one,
    /// or want one only now. If that fails, the stream shows why.
    pub(crate) async fn renew_token(&self) {
        let _ = self.log_in().await;
    }

    /// Whether a call has failed because the token has expired, and a new one can be had.
    pub(crate) fn can_renew(&self, why: &Error) -> bool {
        matches!(why, Error::Status(status) if self.has_old_token(&status.message))
    }

    /// The same, for the text of an error.
    pub(crate) fn has_old_token(&self, why: &str) -> bool {
        let expired = [
            error::INVALID_AUTH_TOKEN,
            error::AUTH_OLD_REVISION,
            // There was no server to log in at.
            error::USER_EMPTY,
        ];
        expired.iter().any(|expired| why.contains(expired.text))
            && matches!(self.options.credentials, Credentials::User { .. })
    }

    /// Logs in again when the token has expired. Repeats calls that met a change of users or roles.
    async fn authenticated(
        &self,
        method: Method,
        framed: Bytes,
        deadline: Option<Instant>,
    ) -> Result<Bytes, Error> {
        let mut answer = self.repeated(method, framed.clone(), deadline).await;
        if answer.as_ref().is_err_and(|why| self.can_renew(why)) {
            // `log_in` itself ends in `repeated`, so this cannot go round in circles.
            self.log_in().await?;
            answer = self.repeated(method, framed.clone(), deadline).await;
        }
        // The call met a change of users or roles. It had no effect, so writes may be repeated, too.
        // A given token stays old for ever.
        let may_pass = |why: &Error| {
            why.is(&error::AUTH_OLD_REVISION)
                && !matches!(self.options.credentials, Credentials::Token(_))
        };
        for _ in 0..REPEATS_MAX {
            if !answer.as_ref().is_err_and(may_pass) {
                break;
            }
            tokio::time::sleep(REPEAT_PAUSE).await;
            self.log_in().await?;
            answer = self.repeated(method, framed.clone(), deadline).await;
        }
        answer
    }

    async fn repeated(
        &self,
        method: Method,
        framed: Bytes,
        deadline: Option<Instant>,
    ) -> Result<Bytes, Error> {
        let mut repeats = 0;
        let mut may_move = link::may_move(method) || self.is_lasting;
        let repeats_max = if self.is_lasting {
            self.endpoints().len() as u32
        } else {
            REPEATS_MAX
        };
        loop {
            let (connected, link) = self.connected(deadline).await;
            let call = pin!(async {
                let head = connected.request(method.info().path);
                let call = self.send(&connected, head, framed.clone(), false, deadline);
                call.await?.only_message().await
            });
            let answer = link.call(may_move, call).await;

            // A learner has not carried the call out, so writes may go to a voter, too.
            let needs_voter = answer.as_ref().is_err_and(|why| {
                why.is(&error::NOT_SUPPORTED_FOR_LEARNER) && self.endpoints().len() > 1
            });
            match answer {
                Err(why) if why.is_unavailable() || needs_voter => {
                    link.leave();
                    // The call itself may be what overloads a member, so it moves only once.
                    may_move &= !why.has_moved();
                    let was_refused = needs_voter || why.is(&error::OUT_OF_SERVICE);
                    if !(may_repeat(method) || was_refused) || repeats == repeats_max {
                        return Err(why);
                    }
                    repeats += 1;
                    tokio::time::sleep(REPEAT_PAUSE).await;
                }
                // The member noticed the deadline before we did.
                Err(why) if why.is(&error::CONTEXT_DEADLINE_EXCEEDED) => {
                    link.suspect();
                    return Err(why);
                }
                answer => return answer,
            }
        }
    }

    fn send<'a>(
        &'a self,
        connected: &'a Connected,
        mut request: Builder,
        first: Bytes,
        stays_open: bool,
        deadline: Option<Instant>,
    ) -> BoxFuture<'a, Result<Stream, Error>> {
        Box::pin(async move {
            let path = request.uri_ref().map(http::Uri::path);
            let [is_watch, is_login] =
                [Method::Watch, Method::Authenticate].map(|it| path == Some(it.info().path));
            if is_watch {
                // A member without a leader would be silent for ever.
                request = request.header("hasleader", "true");
            }
            if let Some(until) = deadline {
                let left = until.saturating_duration_since(Instant::now());
                request = request.header("grpc-timeout", timeout_of(left));
            }
            if !is_login && let Some(token) = self.token() {
                request = request.header("token", token);
            }
            let call = connected.send(request, first, stays_open).await;
            Ok(call.map_err(|why| why.status)?)
        })
    }

    /// A connection to some endpoint. Waits until there is one.
    fn connected(&self, deadline: Option<Instant>) -> BoxFuture<'_, (Connected, Arc<Link>)> {
        Box::pin(async move {
            let begun = Instant::now();
            let mut backoff = RECONNECT;
            let mut outage = Outage {
                report: self.on_unreachable,
                reason: None,
            };
            loop {
                match self.try_connect().await {
                    Ok(connected) => {
                        outage.reason = None;
                        return connected;
                    }
                    Err(why) => outage.reason = Some(why.text),
                }
                if deadline.is_none() && begun.elapsed() >= REPORT_AFTER {
                    outage.report_once();
                }
                tokio::time::sleep(backoff.pause()).await;
            }
        })
    }

    /// The present connection, or a new one. Tries each endpoint once.
    fn try_connect(&self) -> BoxFuture<'_, Result<(Connected, Arc<Link>), DialError>> {
        Box::pin(async move {
            // Held while connecting, so that calls made at the same time share one connection.
            let mut state = self.state.lock().await;
            state.advance();
            if let Some((connected, link)) = &state.connected
                && !connected.is_closed()
            {
                return Ok((connected.clone(), link.clone()));
            }
            // After a failure the next endpoint gets its time: the one that failed may be faster.
            let is_first = state.next == 0 && !state.has_left;
            let head_start = if self.options.spreads && is_first && !self.is_lasting {
                HEAD_START_SPREADING
            } else {
                HEAD_START
            };
            let open = |endpoint| dial(&self.connections, endpoint, &self.options, false);
            let endpoints = self.reload_endpoints();
            match first_open(&endpoints, state.next, head_start, open).await {
                Ok((index, connected)) => {
                    state.next = index;
                    *lock(&self.unreachable) = None;
                    self.connection_count.fetch_add(1, Ordering::Relaxed);
                    let link = Link::new(&self.monitor, endpoints[index].clone());
                    Ok(state.connected.insert((connected, link)).clone())
                }
                Err(why) => {
                    // An endpoint may accept connections and speak something else.
                    state.next += 1;
                    *lock(&self.unreachable) = Some(why.text.clone());
                    Err(why)
                }
            }
        })
    }

    async fn limited<T>(
        &self,
        deadline: Option<Instant>,
        answer: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let Some(until) = deadline else {
            return answer.await;
        };
        match timeout_at(until, answer).await {
            Ok(answer) => answer,
            Err(_) => Err(self.too_late()),
        }
    }

    fn too_late(&self) -> Error {
        Error::DeadlineExceeded {
            unreachable: self.unreachable(),
        }
    }
}

/// Whether a call may be made twice. Source: upstream `client/v3/retry.go`.
pub(crate) fn may_repeat(method: Method) -> bool {
    matches!(
        method,
        Method::Range
            | Method::LeaseTimeToLive
            | Method::LeaseLeases
            | Method::LeaseGrant
            | Method::LeaseRevoke
            | Method::MemberList
            | Method::Alarm
            | Method::MoveLeader
            | Method::Status
            | Method::Hash
            | Method::HashKV
            | Method::AuthStatus
            | Method::Authenticate
            | Method::UserGet
            | Method::UserList
            | Method::RoleGet
            | Method::RoleList
    )
}

/// The value of the header `grpc-timeout`: at most eight digits, and a unit.
fn timeout_of(left: Duration) -> String {
    const DIGITS_MAX: u128 = 99_999_999;
    match left.as_millis().max(1) {
        millis @ ..=DIGITS_MAX => format!("{millis}m"),
        millis => format!("{}S", (millis / 1000).min(DIGITS_MAX)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_limits_have_at_most_eight_digits() {
        let text = |seconds: u64| timeout_of(Duration::from_secs(seconds));
        assert_eq!(timeout_of(Duration::ZERO), "1m");
        assert_eq!((&*text(5), &*text(99_999)), ("5000m", "99999000m"));
        assert_eq!(
            (&*text(100_800), &*text(u64::MAX)),
            ("100800S", "99999999S")
        );
    }
}
