//! The calls of `quorate console` to its cluster, as the user of the command line or of the page.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use client::cost::{Allowance, Backlog, Server, WatchPlan};
use client::http1::Http;
use client::{Client, Credentials, Endpoint, Options, Relay, Relayed};
use http::{HeaderValue, Request, Response, header};
use prost::Message;
use proto::error::{self, Code};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::methods::Method;
use proto::routes::Route;
use tokio::time::timeout;
use transport::grpc::frame;
use transport::grpc::metadata::Metadata;
use transport::grpc::status::Status;

use super::members::Members;
use super::session::Known;
use crate::guard;

/// Largest message from the cluster.
const ANSWER_BYTES_MAX: usize = 64 << 20;
pub(super) const HTTP_TIMEOUT: Duration = Duration::from_secs(5);
/// Above a member's own time limit for a change, whose outcome the page needs.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(15);
/// A login needs a quorum. Calls that need none wait for it only this long.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(3);
/// The start of a [`Relay`]'s error if it has no connection, and its replacement.
const UNREACHABLE_FOR_PROXY: &str = "the proxy cannot reach any member: ";
pub(super) const UNREACHABLE: &str = "the console cannot reach any member: ";

pub(super) struct Cluster {
    pub options: Options,
    pub relay: Relay,
    pub members: Members,
    pub known: Known,
    pub http: Http,
    /// The token of the command line's user.
    token: RefCell<Option<HeaderValue>>,
}

impl Cluster {
    pub(super) fn new(mut options: Options, follows_members: bool) -> Result<Cluster, String> {
        options.message_bytes_max = (ANSWER_BYTES_MAX, ANSWER_BYTES_MAX);
        options.spreads = false;
        let token = match &options.credentials {
            Credentials::Token(token) => token.parse().ok(),
            _ => None,
        };
        Ok(Cluster {
            relay: Relay::new(options.clone(), false)?,
            members: Members::new(follows_members),
            known: Known::default(),
            http: Http::new(options.tls.as_ref(), options.dial_timeout)?,
            token: RefCell::new(token),
            options,
        })
    }

    /// Whether the cluster answers, and takes the password.
    pub(super) async fn check(&self) -> Result<(), Status> {
        self.log_in().await?;
        let nobody = Metadata::default();
        let status = self.relay.unary(Method::Status, &nobody, &[]).await;
        match status {
            Err(why) if why.code == Code::Unavailable => Err(reworded(why)),
            _ => Ok(()),
        }
    }

    /// A request of plain HTTP to one member.
    pub(super) async fn send(
        &self,
        endpoint: &Endpoint,
        request: Request<Bytes>,
    ) -> Result<Response<Bytes>, HttpFailure> {
        let limit = if request.method() == http::Method::GET {
            HTTP_TIMEOUT
        } else {
            CHANGE_TIMEOUT
        };
        match timeout(limit, self.http.send(endpoint, request)).await {
            Ok(sent) => sent.map_err(|why| HttpFailure {
                status: Status::new(Code::Unavailable, why.text),
                may_have_arrived: why.may_have_arrived,
            }),
            Err(_) => Err(HttpFailure {
                status: Status::from(&error::CONTEXT_DEADLINE_EXCEEDED),
                may_have_arrived: true,
            }),
        }
    }

    /// Like [`Cluster::log_in`], with [`LOGIN_TIMEOUT`].
    pub(super) async fn log_in_briefly(&self) -> Result<bool, Status> {
        let login = timeout(LOGIN_TIMEOUT, self.log_in()).await;
        login.map_err(|_| Status::from(&error::TIMEOUT))?
    }

    /// Returns whether there is a new token.
    async fn log_in(&self) -> Result<bool, Status> {
        let Credentials::User { name, password } = self.options.credentials.clone() else {
            return Ok(false);
        };
        let request = pb::AuthenticateRequest { name, password }.encode_to_vec();
        let nobody = Metadata::default();
        let token = match self
            .relay
            .unary(Method::Authenticate, &nobody, &request)
            .await
        {
            Ok(answer) => frame::decode::<pb::AuthenticateResponse>(answer)?
                .token
                .parse()
                .ok(),
            Err(why) if why.message == error::AUTH_NOT_ENABLED.text => None,
            Err(why) => return Err(reworded(why)),
        };
        Ok(self.token.replace(token.clone()) != token)
    }
}

pub(super) struct HttpFailure {
    status: Status,
    may_have_arrived: bool,
}

/// One call of a page.
#[derive(Clone)]
pub(super) struct Visitor {
    pub cluster: Rc<Cluster>,
    /// That of a user who has signed in on the page.
    pub token: Option<HeaderValue>,
}

impl Visitor {
    pub(super) fn metadata(&self) -> Metadata {
        let mut metadata = Metadata::default();
        metadata.token = self.token.clone().or(self.cluster.token.borrow().clone());
        metadata
    }

    /// Logs in again if the token of the command line's user has expired.
    pub(super) async fn unary(
        &self,
        relay: &Relay,
        method: Method,
        request: &[u8],
    ) -> Result<Bytes, Status> {
        let mut answer = relay.unary(method, &self.metadata(), request).await;
        let is_stale = answer.as_ref().is_err_and(needs_login);
        if is_stale && self.token.is_none() && self.cluster.log_in().await? {
            answer = relay.unary(method, &self.metadata(), request).await;
        }
        answer.map_err(reworded)
    }

    /// The endpoint of a member that responds. A gRPC call finds it, because only those leave a
    /// member that has failed. It also renews the token, for calls that cannot be repeated.
    pub(super) async fn reach(&self) -> Result<Endpoint, Status> {
        let relay = &self.cluster.relay;
        match relay.unary(Method::Status, &self.metadata(), &[]).await {
            Err(why) if why.code == Code::Unavailable => return Err(reworded(why)),
            // If the call needs a user, it reports that itself.
            Err(why) if needs_login(&why) && self.token.is_none() => {
                let _ = self.cluster.log_in_briefly().await;
            }
            _ => {}
        }
        Ok(relay.endpoint().await)
    }

    pub(super) async fn stream(&self, method: Method, request: &[u8]) -> Result<Relayed, Status> {
        self.reach().await?;
        self.open(method, request).await
    }

    async fn open(&self, method: Method, request: &[u8]) -> Result<Relayed, Status> {
        let relay = &self.cluster.relay;
        let opened = relay.stream(method, &self.metadata(), request).await;
        opened.map_err(reworded)
    }

    /// Opens a watch of the page, in the form that the server can afford.
    pub(super) async fn watch(&self, request: &[u8]) -> Result<Relayed, Status> {
        let request: pb::WatchRequest = frame::decode(Bytes::copy_from_slice(request))?;
        let Some(RequestUnion::CreateRequest(create)) = request.request_union else {
            return Err(Status::new(
                Code::InvalidArgument,
                "expected create_request",
            ));
        };

        // This call also renews the token, and leaves a member that has failed.
        let status = match self.call(&pb::StatusRequest {}).await {
            Err(why) if why.to_string().ends_with("permission denied") => Default::default(),
            status => status?,
        };
        let allowance = match create.start_revision {
            0 => Allowance::Backlog(Backlog::NONE),
            revision => Allowance::Backlog(Backlog::at_most(revision, &status)),
        };

        self.watch_as(&WatchPlan::of_console(create, allowance))
            .await
    }

    pub(super) async fn watch_as(&self, plan: &WatchPlan) -> Result<Relayed, Status> {
        let create = plan.request(self.server().await)?;
        let request_union = Some(RequestUnion::CreateRequest(create));
        let request = pb::WatchRequest { request_union }.encode_to_vec();
        self.open(Method::Watch, &request).await
    }

    /// Builds a request with the token, if its route takes one.
    pub(super) fn http_request(
        &self,
        method: &http::Method,
        target: &str,
        form: Bytes,
    ) -> Result<Request<Bytes>, Status> {
        let mut request = Request::builder()
            .method(method)
            .uri(target)
            .header(guard::HEADER, "1")
            .header(header::CONTENT_TYPE, "application/x-www-form-urlencoded");
        let administrative = [Route::Top, Route::Pki].map(|route| route.path().text());
        let takes_token = target.starts_with(crate::API) || administrative.contains(&target);
        if let Some(token) = self.metadata().token.filter(|_| takes_token) {
            request = request.header(header::AUTHORIZATION, token);
        }
        request
            .body(form)
            .map_err(|why| Status::internal(why.to_string()))
    }

    /// A request of plain HTTP. If its member fails, it is repeated at another, if that is safe.
    pub(super) async fn http(
        &self,
        method: &http::Method,
        target: &str,
        form: Bytes,
    ) -> Result<Response<Bytes>, Status> {
        let first = self.reach().await?;
        let request = self.http_request(method, target, form)?;
        let mut sent = self.cluster.send(&first, request.clone()).await;

        if let Err(failure) = &sent
            && (method == http::Method::GET || !failure.may_have_arrived)
            && let next = self.reach().await?
            && next != first
        {
            sent = self.cluster.send(&next, request).await;
        }
        sent.map_err(|failure| failure.status)
    }
}

pub(super) fn reworded(why: Status) -> Status {
    match why.message.strip_prefix(UNREACHABLE_FOR_PROXY) {
        Some(cause) => Status::new(why.code, format!("{UNREACHABLE}{cause}")),
        None => why,
    }
}

pub(super) fn needs_login(why: &Status) -> bool {
    let texts = [error::USER_EMPTY.text, error::AUTH_OLD_REVISION.text];
    why.code == Code::Unauthenticated || texts.contains(&&*why.message)
}

impl Client for Visitor {
    async fn call<Q: client::Request>(&self, request: &Q) -> Result<Q::Response, client::Error> {
        let (relay, request) = (&self.cluster.relay, request.encode_to_vec());
        Ok(frame::decode(
            self.unary(relay, Q::METHOD, &request).await?,
        )?)
    }

    async fn server(&self) -> Server {
        self.cluster.relay.server().await
    }

    fn user(&self) -> Option<String> {
        let options = &self.cluster.options;
        match (&self.token, &options.credentials) {
            (None, Credentials::User { name, .. }) => Some(name.clone()),
            (None, Credentials::None) => options.tls.as_ref()?.common_name().ok(),
            _ => None,
        }
    }
}
