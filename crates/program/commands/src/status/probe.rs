//! Queries the given endpoints, and the members that they list, concurrently under one deadline.
//!
//! Each response is recorded as it arrives, so a request that hangs hides nothing else.

use std::cell::{Cell, RefCell, RefMut};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use client::{
    Channel, Connections, Credentials, Endpoint, Options, Request, Url, Vantage, dialable,
};
use futures_util::FutureExt as _;
use futures_util::future::{join, join_all, join3};
use health::{
    ConnectionError, Failure, Id, MARKER, Member, Metrics, Overview, Probe, Read, Waiting,
};
use pki::x509::Certificate;
use proto::error::{self, Code};
use proto::etcdserverpb as pb;
use tokio::time::Instant;
use transport::dial::{DialError, DialErrorKind};
use transport::grpc::status::Status;
use transport::http_client::Connection;

use super::hosts::Hosts;

/// Maximum number of probes, and of URL checks. Further advertised URLs are skipped.
const PROBES_MAX: usize = 128;
const RESPONSE_BYTES_MAX: usize = 8 << 20;
/// A read that had less time than this before the deadline does not count as failed.
const READ_TIME_MIN: Duration = Duration::from_secs(1);
/// A member that has not answered gRPC by then may be starting, and is asked over HTTP.
const STARTING_AFTER: Duration = Duration::from_millis(200);

pub(super) struct Prober {
    options: Options,
    http: Connections,
    /// Auth tokens by endpoint. `--watch` reuses them, because a login needs a quorum and writes a
    /// log entry.
    tokens: RefCell<BTreeMap<String, String>>,
    /// The hosts that the last round has found, with their cluster.
    hosts: Cell<Option<(Id, Hosts)>>,
}

impl Prober {
    pub(super) fn new(mut options: Options) -> Result<Prober, String> {
        Endpoint::follow_first(&mut options.endpoints);
        options.message_bytes_max.1 = RESPONSE_BYTES_MAX;
        Ok(Prober {
            http: Connections::new(
                options.tls.as_ref(),
                &[b"http/1.1", MARKER.as_bytes()],
                None,
            )?,
            tokens: RefCell::default(),
            hosts: Cell::default(),
            options,
        })
    }

    pub(super) fn take_hosts(&self, cluster: Id) -> Option<Hosts> {
        let (own, hosts) = self.hosts.take()?;
        (own == cluster).then_some(hosts)
    }

    /// Returns the probes of the given endpoints in their order, then those of advertised URLs,
    /// including those of the `known` members.
    pub(super) fn probe_all(
        &self,
        timeout: Duration,
        known: &[Member],
    ) -> Result<Vec<Probe>, String> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        let runtime = runtime.map_err(|why| format!("cannot start the event loop: {why}"))?;

        self.hosts.set(None);
        let round = Round {
            prober: self,
            deadline: Instant::now() + timeout,
            url_timeout: timeout / 2,
            probes: RefCell::default(),
            checked_urls: RefCell::default(),
            has_asked_hosts: Cell::new(false),
        };
        let endpoints = self.options.endpoints.iter();
        let mut targets: Vec<_> = endpoints
            .map(|endpoint| round.target(endpoint.clone()))
            .collect();
        let further = targets.first().map(|first| first.uncovered(known));
        targets.extend(further.into_iter().flatten());

        let all = join_all(targets.into_iter().map(Target::probe));
        let _ = runtime.block_on(async { tokio::time::timeout_at(round.deadline, all).await });
        // Closes the connections to hanging members, and does not wait for DNS lookups.
        runtime.shutdown_background();

        let probes = round.probes.take();
        let mut tokens = self.tokens.borrow_mut();
        tokens.retain(|endpoint, _| probes.iter().any(|probe| probe.endpoint == *endpoint));
        Ok(probes)
    }
}

/// The probes for one report.
struct Round<'a> {
    prober: &'a Prober,
    deadline: Instant,
    /// Time limit for one URL of a member that has responded at another.
    url_timeout: Duration,
    probes: RefCell<Vec<Probe>>,
    checked_urls: RefCell<BTreeSet<(Id, String)>>,
    has_asked_hosts: Cell<bool>,
}

impl Round<'_> {
    /// Whether the caller should check this URL of a member. Several probes may reach one member.
    fn claim_url(&self, member: Id, url: &str) -> bool {
        let mut checked = self.checked_urls.borrow_mut();
        checked.len() < PROBES_MAX && checked.insert((member, url.to_owned()))
    }

    fn target(&self, endpoint: Endpoint) -> Target<'_> {
        let mut probes = self.probes.borrow_mut();
        probes.push(Probe {
            endpoint: endpoint.to_string(),
            ..Probe::default()
        });
        Target {
            round: self,
            index: probes.len() - 1,
            endpoint,
        }
    }
}

/// One endpoint, and the position of its probe.
struct Target<'a> {
    round: &'a Round<'a>,
    index: usize,
    endpoint: Endpoint,
}

impl<'a> Target<'a> {
    fn record(&self) -> RefMut<'_, Probe> {
        RefMut::map(self.round.probes.borrow_mut(), |probes| {
            &mut probes[self.index]
        })
    }

    fn token(&self) -> Option<String> {
        let prober = self.round.prober;
        match &prober.options.credentials {
            Credentials::Token(token) => Some(token.clone()),
            _ => prober
                .tokens
                .borrow()
                .get(&self.endpoint.to_string())
                .cloned(),
        }
    }

    fn set_token(&self, token: String) {
        let mut tokens = self.round.prober.tokens.borrow_mut();
        tokens.insert(self.endpoint.to_string(), token);
    }

    async fn probe(self) {
        let metrics = self.fetch_metrics().shared();
        let until_starting = async {
            tokio::time::sleep(STARTING_AFTER).await;
            self.fetch_overview().await;
            if !self.record().is_starting() {
                metrics.clone().await;
                self.record().infer_waiting();
            }
            if !self.record().is_starting() {
                std::future::pending::<()>().await;
            }
        };

        let details = async {
            let status = tokio::select! {
                status = self.call_with_login(&pb::StatusRequest {}) => status,
                () = until_starting => None,
            };
            let has_answered = {
                let probe = self.record();
                matches!(probe.failure, Failure::Denied(_)) || probe.waiting.is_some()
            };
            if let Some(status) = status {
                self.record().status = Some(status.clone());
                join3(self.list_members(), self.overview(), self.read(&status)).await;
            } else if !has_answered {
                self.overview().await;
            }
        };

        join(metrics.clone(), details).await;
        // A member that began to wait after its start rejects the calls immediately.
        self.record().infer_waiting();

        // A v2 proxy has its own metrics only once it has forwarded a request, such as ours.
        let may_be_proxy = {
            let probe = self.record();
            matches!(probe.failure, Failure::Connection(None, _))
                && probe.metrics.has_leader().is_none()
        };
        if may_be_proxy {
            self.fetch_metrics().await;
        }
    }

    async fn fetch_metrics(&self) {
        let page = self.get("/metrics", None).await.unwrap_or_default();
        self.record().metrics = Metrics(String::from_utf8_lossy(&page).into_owned());
    }

    async fn list_members(&self) {
        if let Some(list) = self
            .call_with_login(&pb::MemberListRequest::default())
            .await
        {
            self.discover(list.members.iter().map(Member::from).collect())
                .await;
        }
    }

    async fn fetch_overview(&self) {
        let path = format!("{}overview", console::API);
        let body = self.get(&path, self.token()).await.unwrap_or_default();
        let mut probe = self.record();
        probe.overview = serde_json::from_slice::<Overview>(&body).ok();
        probe.waiting = serde_json::from_slice::<Waiting>(&body).ok();
    }

    /// A learner or a starting member rejects `MemberList`, but lists the members here.
    async fn overview(&self) {
        if self.record().overview.is_none() {
            self.fetch_overview().await;
        }
        let members = self
            .record()
            .overview
            .as_ref()
            .map(|overview| overview.members.clone());
        if let Some(members) = members {
            self.discover(members).await;
        }
    }

    async fn discover(&self, mut members: Vec<Member>) {
        let from = Vantage::of_client(&self.endpoint, members.len());
        for member in &mut members {
            member.dial_urls = dialable(&member.client_urls, &member.peer_urls, from);
        }

        let targets = self.uncovered(&members);
        self.record().members.clone_from(&members);
        let probes = join_all(targets.into_iter().map(|target| Box::pin(target.probe())));
        join(probes, self.check_urls(&members)).await;
    }

    /// Tries the other URLs of the member that has responded, because clients switch to them.
    async fn check_urls(&self, members: &[Member]) {
        let header = self.record().status.as_ref().and_then(|it| it.header);
        let Some(header) = header else { return };
        let Some(own) = members.iter().find(|it| it.id.0 == header.member_id) else {
            return;
        };

        let check = async |text: &String| {
            // Such URLs lead to the member only on its own host, or from its working directory.
            let url = Url::parse(text).ok()?;
            if url.is_socket() || url.is_loopback() && self.is_remote() {
                return None;
            }
            if *text == self.endpoint.to_string() || !self.round.claim_url(own.id, text) {
                return None;
            }

            let answer = tokio::time::timeout(self.round.url_timeout, self.responder_at(&url));
            let why = match answer.await.unwrap_or(Err("timed out".to_owned())) {
                Ok(other) => {
                    // Several members may advertise one load balancer.
                    let other = other?;
                    let mut sharing = members.iter().filter(|it| it.dial_urls.contains(text));
                    if other.cluster_id == header.cluster_id
                        && sharing.any(|it| it.id.0 == other.member_id)
                    {
                        return None;
                    }
                    let [member, cluster] = [other.member_id, other.cluster_id].map(Id);
                    format!("served by member {member} of cluster {cluster}")
                }
                Err(why) => why,
            };
            self.record().url_errors.push(format!("{text}: {why}"));
            Some(())
        };
        join_all(own.dial_urls.iter().map(check)).await;
    }

    /// Asks who serves `url`, and sends no password or token. `None`: it responds, but does not say.
    async fn responder_at(&self, url: &Url) -> Result<Option<pb::ResponseHeader>, String> {
        let prober = self.round.prober;
        if url.is_tls() && !self.uses_tls() {
            // The user may lack the certificates for a handshake, so only connect.
            let plain = Endpoint::in_list(&format!("http://{}", url.host_port()));
            let connected = prober.http.connect_with_certificate(&plain).await;
            return connected.map(|_| None).map_err(|why| why.to_string());
        }

        let options = Options {
            credentials: Credentials::None,
            ..(prober.options).with_endpoints(vec![Endpoint::in_list(&url.to_string())])
        };
        match call_once(options, &pb::StatusRequest {}).await {
            Ok(status) => Ok(status.header),
            Err(why) if why.is_denial() => Ok(None),
            Err(CallError::Dial(why)) => Err(why.text),
            Err(CallError::Status(why)) => Err(why.message.into_owned()),
        }
    }

    fn uses_tls(&self) -> bool {
        let tls = self.round.prober.options.tls.as_ref();
        match self.endpoint.to_string().split_once("://") {
            Some((scheme, _)) => matches!(scheme, "https" | "unixs"),
            None => tls.is_some_and(|tls| tls.authorities.is_some()),
        }
    }

    /// Adds a target for each member that no probe covers.
    fn uncovered(&self, members: &[Member]) -> Vec<Target<'a>> {
        let mut targets = Vec::new();
        for member in members {
            let id = Some(member.id);
            let covers = |probe: &Probe| probe.member() == id || probe.advertiser == id;
            if self.round.probes.borrow().iter().any(covers) {
                continue;
            }
            let allowed = PROBES_MAX.saturating_sub(self.round.probes.borrow().len());
            for url in member.dial_urls.iter().take(allowed) {
                // An advertised URL must not downgrade the credentials to plaintext.
                let mut pair = [self.endpoint.clone(), Endpoint::in_list(url)];
                Endpoint::follow_first(&mut pair);
                let [_, endpoint] = pair;
                let target = self.round.target(endpoint);
                target.record().advertiser = id;
                // A learner accepts tokens, but no logins.
                if let Some(token) = self.token() {
                    target.set_token(token);
                }
                targets.push(target);
            }
        }
        targets
    }

    /// Tests the quorum without writing.
    async fn read(&self, status: &pb::StatusResponse) {
        if status.leader == 0 || status.is_learner {
            return;
        }

        let has_time = Instant::now() + READ_TIME_MIN <= self.round.deadline;
        self.record().read = has_time.then_some(Read::Failed);
        let request = pb::RangeRequest {
            key: "health".into(),
            count_only: true,
            ..Default::default()
        };
        let read = match self.call(&request).await {
            Ok(_) => {
                self.record().is_open = self.is_anonymous_and_remote();
                Some(Read::Served)
            }
            // Permissions on keys are checked after the quorum has confirmed the read.
            Err(why) if why.is_denial() => Some(Read::Served),
            Err(CallError::Status(why)) if why.message == proto::error::OUT_OF_SERVICE.text => {
                Some(Read::OutOfService)
            }
            // The CORRUPT alarm has its own finding.
            Err(CallError::Status(why)) if why.code == Code::DataLoss => None,
            Err(_) => Some(Read::Failed),
        };
        self.record().read = read;

        if read == Some(Read::Served) && !self.round.has_asked_hosts.replace(true) {
            let cluster = Id(status.header.map_or(0, |header| header.cluster_id));
            let limit = self
                .round
                .deadline
                .saturating_duration_since(Instant::now())
                / 2;
            let hosts = Hosts::read(self.options(), limit).await;
            (self.round.prober.hosts).set(hosts.map(|hosts| (cluster, hosts)));
        }
    }

    /// The connection to this endpoint, which never logs in.
    fn options(&self) -> Options {
        let given = &self.round.prober.options;
        Options {
            credentials: self.token().map_or(Credentials::None, Credentials::Token),
            ..given.with_endpoints(vec![self.endpoint.clone()])
        }
    }

    fn is_anonymous_and_remote(&self) -> bool {
        let tls = self.round.prober.options.tls.as_ref();
        let has_certificate = tls.is_some_and(|tls| tls.certificate.is_some());
        self.is_remote() && !has_certificate && self.token().is_none()
    }

    fn is_remote(&self) -> bool {
        self.endpoint.host_port().is_some_and(|address| {
            // An endpoint may omit the port.
            let parse = |port| Url::parse(&format!("http://{address}{port}"));
            let url = parse("").or_else(|_| parse(":2379"));
            url.is_ok_and(|url| !url.is_loopback() && !url.hostname().is_empty())
        })
    }

    /// Makes a call, and logs in only if the server requires it. Records a failure in the probe.
    async fn call_with_login<Q: Request>(&self, request: &Q) -> Option<Q::Response> {
        let mut response = self.call(request).await;
        if response.as_ref().is_err_and(CallError::is_denial)
            && let Credentials::User { name, password } = &self.round.prober.options.credentials
        {
            let (name, password) = (name.clone(), password.clone());
            self.record().failure = Failure::LoginTimeout;
            response = match self.call(&pb::AuthenticateRequest { name, password }).await {
                Ok(login) => {
                    self.record().failure = Failure::Timeout;
                    self.set_token(login.token);
                    self.call(request).await
                }
                Err(CallError::Status(why)) if why.message.starts_with(error::TIMEOUT.text) => {
                    return None;
                }
                Err(why) => Err(why),
            };
        }

        let record = |why: CallError| self.record().failure = why.into_failure();
        response.map_err(record).ok()
    }

    async fn call<Q: Request>(&self, request: &Q) -> Result<Q::Response, CallError> {
        call_once(self.options(), request).await
    }

    /// Fetches an optional page, and records when the server's certificate expires.
    async fn get(&self, path: &str, token: Option<String>) -> Option<Bytes> {
        let http = &self.round.prober.http;
        let (stream, certificate) = http.connect_with_certificate(&self.endpoint).await.ok()?;
        self.record().certificate_end =
            certificate.and_then(|der| Some(Certificate::parse(&der).ok()?.not_after));

        let mut request = http::Request::get(path)
            .header(MARKER, "1")
            .header(console::guard::HEADER, "1");
        if let Some(token) = token {
            request = request.header(http::header::AUTHORIZATION, token);
        }
        let request = request.body(Bytes::new()).ok()?;

        let host = self.endpoint.host_port().unwrap_or("localhost");
        let mut connection = Connection::new(stream, host).await.ok()?;
        let response = connection.fetch(request, RESPONSE_BYTES_MAX).await.ok()?;
        let has_content = response.status().is_success()
            || response.status() == http::StatusCode::SERVICE_UNAVAILABLE;
        has_content.then(|| response.into_body())
    }
}

/// Makes a single attempt, so that a refused connection is reported immediately.
async fn call_once<Q: Request>(options: Options, request: &Q) -> Result<Q::Response, CallError> {
    let channel = Channel::new(options);
    let channel = channel.map_err(|why| CallError::Status(Status::internal(why)))?;
    channel.connect_once().await.map_err(CallError::Dial)?;

    let response = channel.unary_once(Q::METHOD.info().path, request, None);
    response.await.map_err(|why| CallError::Status(why.into()))
}

/// The reason that a call has no response.
enum CallError {
    Dial(DialError),
    Status(Status),
}

impl CallError {
    fn is_denial(&self) -> bool {
        matches!(self, CallError::Status(why) if is_denial(why))
    }

    fn into_failure(self) -> Failure {
        match self {
            CallError::Dial(why) => Failure::Connection(why.kind.map(connection_error), why.text),
            CallError::Status(why) if is_denial(&why) => Failure::Denied(why.message.into_owned()),
            CallError::Status(why) => Failure::Other(why.message.into_owned()),
        }
    }
}

fn connection_error(kind: DialErrorKind) -> ConnectionError {
    match kind {
        DialErrorKind::Refused => ConnectionError::Refused,
        DialErrorKind::UnknownCa => ConnectionError::UnknownCa,
        DialErrorKind::Expired | DialErrorKind::BadCertificate => {
            ConnectionError::InvalidCertificate
        }
    }
}

fn is_denial(why: &Status) -> bool {
    let others = [
        error::USER_EMPTY,
        error::AUTH_FAILED,
        error::AUTH_OLD_REVISION,
    ];
    matches!(why.code, Code::Unauthenticated | Code::PermissionDenied)
        || others.iter().any(|other| other.text == why.message)
        // Some etcd releases return these without a status code.
        || why.message.starts_with("auth: ")
}
