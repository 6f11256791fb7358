//! `quorate console`: serves the pages on loopback, in front of any cluster, with the credentials of its
//! command line.
//!
//! Every user of the machine reaches loopback. So a browser must show a link that was printed, and gets
//! a secret for its calls in exchange. A link works once.

mod cluster;
mod history;
mod members;
mod overview;
mod pki;
mod services;
mod session;
mod top;

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use bytes::Bytes;
use contain::Boundary;
use futures_util::{StreamExt as _, stream};
use http::request::Parts;
use http::{Response, StatusCode};
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use machine::shares::Share;
use proto::error::Code;
use proto::methods::{Kind, Method};
use proto::schema;
use serde_json::json;
use transport::grpc::body::Body;
use transport::grpc::status::Status;
use transport::listen::{Listener, SocketOptions};
use transport::url::Url;
use transport::{Caller, Handler, Incoming, Protocols, ResponseFuture, Transport, json, streams};

use crate::calls::{self, Call};
use crate::{API, HOME, files, guard, keys};
use cluster::{Cluster, Visitor};

/// Largest body of a call. It is base64 of a request.
const BODY_BYTES_MAX: usize = 32 << 20;
/// Browsers that may be open. The oldest gives way.
const SESSIONS_MAX: usize = 16;

struct Server {
    cluster: Rc<Cluster>,
    /// Shows a link to the user.
    announce: fn(&str),
    address: String,
    link: RefCell<String>,
    sessions: RefCell<VecDeque<String>>,
    boundary: Boundary,
}

/// Serves until a signal ends the process. `announce` gets each link; a used one is replaced.
/// With `follows_members`, the cluster's other voters are added to the endpoints.
///
/// # Errors
/// The port is taken, or the cluster does not answer or refuses the credentials.
pub fn run(
    options: client::Options,
    follows_members: bool,
    port: u16,
    announce: fn(&str),
) -> Result<!, String> {
    let runtime = transport::runtime()?;
    runtime.block_on(async {
        let checked = Cluster::new(options.clone(), false)?.check().await;
        checked.map_err(|why| why.message)?;
        let url = Url::parse(&format!("http://127.0.0.1:{port}"))?;
        let listener = Listener::bind(&url, SocketOptions::default()).await;
        let listener = listener.map_err(|why| {
            if why.is_missing() {
                format!("{why}: the console listens only on the loopback interface; bring that up")
            } else {
                why.to_string()
            }
        })?;
        let limits = transport::Options {
            threads: 1,
            connections_max: 256,
            streams_max: 64,
            receive_window: 1 << 20,
            keepalive_interval: None,
            keepalive_timeout: Duration::from_secs(20),
            ping_gap_min: Duration::from_secs(5),
            header_timeout: Duration::from_secs(300),
        };
        let shared = Arc::new((options, listener.address()));
        let transport = Transport::start(&limits, move |_| {
            let (options, address) = (*shared).clone();
            let cluster = Cluster::new(options, follows_members).expect("the options were checked");
            let server = Server {
                cluster: Rc::new(cluster),
                announce,
                address,
                link: RefCell::default(),
                sessions: RefCell::default(),
                boundary: Boundary::new("console"),
            };
            server.new_link();
            let visitor = Visitor {
                cluster: server.cluster.clone(),
                token: None,
            };
            let background = async move {
                members::follow(&visitor);
                std::future::pending().await
            };
            (Rc::new(server), background)
        });
        let transport = transport.map_err(|why| format!("cannot start a thread: {why}"))?;
        transport.serve(&listener, Protocols::Both).await
    })
}

fn secret() -> String {
    let mut bytes = [0; 16];
    aws_lc_rs::rand::fill(&mut bytes).expect("the kernel has random bytes");
    format!("{:032x}", u128::from_be_bytes(bytes))
}

impl Handler for Server {
    fn handle(self: Rc<Self>, head: Rc<Parts>, body: Incoming, _: Rc<Caller>) -> ResponseFuture {
        Box::pin(async move {
            self.answer(&head, body)
                .await
                .unwrap_or_else(|refusal| *refusal)
        })
    }
}

impl Server {
    fn new_link(&self) {
        let link = secret();
        (self.announce)(&format!("http://{}{HOME}#enter={link}", self.address));
        self.link.replace(link);
    }

    async fn answer(
        &self,
        head: &Parts,
        body: Incoming,
    ) -> Result<Response<Body>, Box<Response<Body>>> {
        guard::check_host((&head.uri, &head.headers), false, |_| false)?;
        let path = head.uri.path();
        let Some(name) = path.strip_prefix(API) else {
            return Ok(match path.strip_prefix(HOME) {
                Some(name) => files::answer(&head.method, name, &head.headers),
                None if matches!(path, "/" | "/console") => crate::redirect(),
                None => crate::plain(StatusCode::NOT_FOUND, "404 page not found"),
            });
        };
        guard::check_call(&head.headers)?;
        let shown = head.headers[guard::HEADER].as_bytes();
        let is_shown = |secret: &String| verify_slices_are_equal(secret.as_bytes(), shown).is_ok();
        if name == "enter" && is_shown(&self.link.borrow()) {
            self.new_link();
            let mut sessions = self.sessions.borrow_mut();
            sessions.push_front(secret());
            sessions.truncate(SESSIONS_MAX);
            return Ok(crate::json(&json!({ "secret": sessions[0] })));
        }
        if !self.sessions.borrow().iter().any(is_shown) {
            let text = "open the latest link printed by `quorate console`";
            return Ok(crate::plain(StatusCode::GONE, text));
        }
        let answer = self.call(head, name, body).await;
        Ok(answer.unwrap_or_else(|why| json::refuse(&why)))
    }

    async fn call(
        &self,
        head: &Parts,
        name: &str,
        body: Incoming,
    ) -> Result<Response<Body>, Status> {
        let invalid = |why: String| Status::new(Code::InvalidArgument, why);
        let visitor = Visitor {
            cluster: self.cluster.clone(),
            token: json::metadata(&head.headers)?.token,
        };
        let read_body = async |bytes_max| match Limited::new(body, bytes_max).collect().await {
            Ok(body) => Ok(Some(body.to_bytes())),
            Err(why) if why.is::<LengthLimitError>() => Ok(None),
            Err(why) => Err(invalid(why.to_string())),
        };
        if let Some(call) = Call::named(name) {
            let request = calls::Request {
                is_post: head.method == http::Method::POST,
                query: head.uri.query(),
                prefixes: ::services::Prefixes::in_query(None, ::services::PREFIX)
                    .map_err(invalid)?,
                limits: ::services::Limits::of_process(),
                bytes_max: Share::ConsoleCall.usize_of(machine::memory::limit()),
                boundary: self.boundary.clone(),
            };
            let text = call.answer(&visitor, &request, read_body).await?;
            return Ok(crate::json_text(text));
        }

        let body = read_body(BODY_BYTES_MAX).await?;
        let body = body.ok_or(&proto::error::REQUEST_TOO_LARGE)?;
        if let Some(method) = name.strip_prefix("v3/").and_then(json::method_at) {
            let request = protojson::read::message(body.trim_ascii(), schema::of(method).0);
            return gateway(&visitor, method, &request.map_err(invalid)?).await;
        }
        if name == "usage"
            && let Some(response) = top::usage(&visitor, head.uri.query()).await
        {
            return Ok(response);
        }
        match name {
            "top" => top::report(&visitor).await,
            "history" => history::answer(visitor, &head.method, body, &self.boundary).await,
            "pki" => pki::forward(&visitor, &head.method, body).await,
            "session" => Ok(crate::json(&session::describe(&visitor).await?)),
            "overview" => Ok(crate::json(&overview::overview(&visitor).await?)),
            "services" if head.method == http::Method::POST => {
                services::drain(&visitor, head.uri.query(), &body).await
            }
            "services" => services::list(&visitor, head.uri.query()).await,
            _ if name.starts_with("v2/keys/") => v2(&visitor, head, body).await,
            _ => keys::answer(visitor, name, head.uri.query(), async |usage| Ok(usage))
                .await
                .ok_or(Status::new(Code::NotFound, "Not Found")),
        }
    }
}

/// A call of the JSON gateway. A stream has one request.
async fn gateway(
    visitor: &Visitor,
    method: Method,
    request: &[u8],
) -> Result<Response<Body>, Status> {
    let schema = schema::of(method).1;
    if method.info().kind == Kind::Unary {
        let answer = match method {
            Method::MoveLeader => overview::move_leader(visitor, request).await?,
            _ => {
                visitor
                    .unary(&visitor.cluster.relay, method, request)
                    .await?
            }
        };
        if matches!(method, Method::AuthEnable | Method::AuthDisable) {
            visitor.cluster.known.forget_auth_status();
        }
        let mut text = Vec::new();
        json::convert(&mut text, &answer, schema)?;
        return Ok(crate::answer(StatusCode::OK, "application/json", text));
    }

    let call = match method {
        Method::Watch => visitor.watch(request).await?,
        _ => visitor.stream(method, request).await?,
    };
    let answers = stream::try_unfold(call, async |mut call| {
        Ok(call.next().await?.map(|message| (message, call)))
    });
    let mut response = crate::answer(StatusCode::OK, "application/json", "");
    let lines = answers.map(|answer| json::line(answer, schema));
    streams::respond_with(&mut response, lines, None);
    Ok(response)
}

async fn v2(visitor: &Visitor, head: &Parts, body: Bytes) -> Result<Response<Body>, Status> {
    let target = head
        .uri
        .path_and_query()
        .map_or("", |target| target.as_str());
    let answer = visitor
        .http(&head.method, &target[API.len() - 1..], body)
        .await?;
    let (upstream, body) = answer.into_parts();
    let mut response = crate::answer(upstream.status, "application/json", body);
    // Live recognizes a restored cluster by these.
    for name in ["x-etcd-index", "x-etcd-cluster-id"] {
        if let Some(value) = upstream.headers.get(name) {
            response.headers_mut().insert(name, value.clone());
        }
    }
    Ok(response)
}
