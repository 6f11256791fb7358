//! The calls of `quorate console` to its cluster, as the user of the command line or of the page.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use client::cost::{Allowance, Backlog, Server, WatchPlan};
use client::http1::Http;
use client::{Client, Credentials, Options, Relay, Relayed};
use http::{HeaderValue, Request, Response, header};
use prost::Message;
use proto::error::{self, Code};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::methods::Method;
use proto::routes::Route;
use serde_json::{Value, json};
use transport::grpc::frame;
use transport::grpc::metadata::Metadata;
use transport::grpc::status::Status;

use crate::guard;

/// Largest message from the cluster.
const ANSWER_BYTES_MAX: usize = 64 << 20;
pub(super) const HTTP_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct Cluster {
    pub options: Options,
    pub relay: Relay,
    /// The ways to single members, by their client URLs.
    pub members: RefCell<BTreeMap<Vec<String>, Rc<Relay>>>,
    pub http: Http,
    /// The token of the command line's user.
    token: RefCell<Option<HeaderValue>>,
}

impl Cluster {
    pub(super) fn new(mut options: Options) -> Result<Cluster, String> {
        options.message_bytes_max = (ANSWER_BYTES_MAX, ANSWER_BYTES_MAX);
        options.spreads = false;
        let token = match &options.credentials {
            Credentials::Token(token) => token.parse().ok(),
            _ => None,
        };
        Ok(Cluster {
            relay: Relay::new(options.clone(), false)?,
            members: RefCell::default(),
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
            Err(why) if why.code == Code::Unavailable => Err(why),
            _ => Ok(()),
        }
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
            Err(why) => return Err(why),
        };
        Ok(self.token.replace(token.clone()) != token)
    }
}

/// One call of a page.
pub(super) struct Visitor {
    pub cluster: Rc<Cluster>,
    /// That of a user who has signed in on the page.
    pub token: Option<HeaderValue>,
}

impl Visitor {
    fn metadata(&self) -> Metadata {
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
        let answer = relay.unary(method, &self.metadata(), request).await;
        let is_stale = answer.as_ref().is_err_and(needs_login);
        if is_stale && self.token.is_none() && self.cluster.log_in().await? {
            return relay.unary(method, &self.metadata(), request).await;
        }
        answer
    }

    pub(super) async fn stream(&self, method: Method, request: &[u8]) -> Result<Relayed, Status> {
        // A stream has no answer that could be repeated, so the token is renewed before.
        self.call(&pb::StatusRequest {}).await?;
        self.cluster
            .relay
            .stream(method, &self.metadata(), request)
            .await
    }

    /// Opens a watch of the page, in the form that the server can afford. With `insists`, the user
    /// has accepted the cost of an old watch.
    pub(super) async fn watch(&self, request: &[u8], insists: bool) -> Result<Relayed, Status> {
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
            _ if insists => Allowance::RequestedByUser,
            0 => Allowance::Backlog(Backlog::NONE),
            revision => Allowance::Backlog(Backlog::at_most(revision, &status)),
        };

        let create = WatchPlan::of_console(create, allowance).request(self.server().await)?;
        let request_union = Some(RequestUnion::CreateRequest(create));
        let request = pb::WatchRequest { request_union }.encode_to_vec();
        let relay = &self.cluster.relay;
        relay
            .stream(Method::Watch, &self.metadata(), &request)
            .await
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

    /// A request of plain HTTP to the first endpoint that can be reached.
    pub(super) async fn http(
        &self,
        method: &http::Method,
        target: &str,
        form: Bytes,
    ) -> Result<Response<Bytes>, Status> {
        let request = self.http_request(method, target, form)?;
        let mut last = String::new();
        for endpoint in self.cluster.relay.endpoints() {
            let sent = self.cluster.http.send(&endpoint, request.clone());
            match tokio::time::timeout(HTTP_TIMEOUT, sent).await {
                Ok(Ok(answer)) => return Ok(answer),
                Ok(Err(why)) if !why.may_have_arrived => last = why.text,
                Ok(Err(why)) => return Err(Status::new(Code::Unavailable, why.text)),
                Err(_) => return Err(Status::from(&error::CONTEXT_DEADLINE_EXCEEDED)),
            }
        }
        Err(Status::new(Code::Unavailable, last))
    }

    /// The facts that the page needs first. The page itself knows the name of a user who has signed in there.
    pub(super) async fn session(&self) -> Result<Value, Status> {
        // etcd shows only root whether there are users, and only with a leader. This read needs neither.
        let probe = pb::RangeRequest {
            key: Bytes::from_static(&[0]),
            serializable: true,
            count_only: true,
            ..pb::RangeRequest::default()
        };
        let read = self.call(&probe).await.map_err(Status::from);
        if let Some(why) = read
            .clone()
            .err()
            .filter(|why| why.code == Code::Unavailable)
        {
            return Err(why);
        }
        let status = self.call(&pb::AuthStatusRequest {});
        let status = tokio::time::timeout(Duration::from_secs(1), status).await;
        let has_users = read.is_err() || matches!(status, Ok(Ok(status)) if status.enabled);
        let user = match (&self.cluster.options.credentials, &self.cluster.options.tls) {
            _ if !has_users || read.as_ref().is_err_and(needs_login) => None,
            (Credentials::User { name, .. }, _) => Some(name.clone()),
            (_, Some(tls)) => tls.common_name().ok(),
            _ => Some(String::new()),
        };
        let endpoints = self.cluster.relay.endpoints();
        let endpoints: Vec<_> = endpoints.iter().map(ToString::to_string).collect();
        let options = &self.cluster.options;
        Ok(json!({
            "hasUsers": has_users,
            "user": user,
            "endpoints": endpoints,
            "isManaged": super::pki::is_managed(self).await,
            "hasBackupHistory": super::history::is_offered(self).await,
            "hasPassword": matches!(options.credentials, Credentials::User { .. }),
            "tls": options.tls.as_ref().map(tls_flags),
        }))
    }
}

/// The TLS flags of the equivalent commands. Paths are absolute, so they work in any directory.
fn tls_flags(tls: &client::TlsOptions) -> Value {
    let absolute = |path: &Path| Some(std::path::absolute(path).ok()?.display().to_string());
    let pair = tls.certificate.as_ref();
    json!({
        "cacert": tls.authorities.as_deref().and_then(absolute),
        "cert": pair.and_then(|(certificate, _)| absolute(certificate.as_path())),
        "key": pair.and_then(|(_, key)| absolute(key.as_path())),
        "isInsecure": tls.skips_verification,
    })
}

fn needs_login(why: &Status) -> bool {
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
