//! Admits the requests of local programs, and passes them to the agent's thread.

use std::collections::BTreeSet;
use std::net::IpAddr;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use http::request::Parts;
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use ipnet::IpNet;
use tokio::sync::{mpsc, oneshot, watch};
use transport::grpc::body::Body;
use transport::listen::Remote;
use transport::{Caller, Incoming, origins};

use super::{Query, Refusal, respond, unavailable};

const BODY_BYTES_MAX: usize = 64 << 10;
const BODY_MAX: std::time::Duration = std::time::Duration::from_secs(10);

/// The way to an agent that accepts registrations.
#[derive(Clone)]
pub(crate) struct LocalApi {
    pub calls: mpsc::Sender<(Call, oneshot::Sender<Result<Reply, Refusal>>)>,
    /// The users who may use the socket. `None`: all.
    pub users: watch::Receiver<Option<BTreeSet<u32>>>,
    /// Whether Consul's routes are served, and clients of the catalog's port may register.
    pub has_consul: bool,
    /// Those clients, besides the ones at a loopback address.
    pub networks: Vec<IpNet>,
}

/// A program that may register.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Program {
    /// `None`: it has used the catalog's port.
    pub user: Option<u32>,
    pub reach: Reach,
}

/// The places to which the agent may connect for a program, because that can reach them itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reach {
    Anywhere,
    Only(IpAddr),
    Nowhere,
}

pub(crate) struct Call {
    pub program: Program,
    pub method: Method,
    /// Unescaped.
    pub path: String,
    pub query: Query,
    pub body: Bytes,
}

pub(crate) struct Reply {
    pub status: StatusCode,
    /// JSON, or nothing.
    pub body: String,
    /// The response lasts until its client goes, which drops this, or until the receiver does.
    pub hold: Option<oneshot::Sender<()>>,
}

/// Whether only an agent with a [`LocalApi`] serves this path.
pub(super) fn is_route(path: &str) -> bool {
    path.starts_with("/local/") || path.starts_with("/v1/agent/") && path != "/v1/agent/self"
}

impl LocalApi {
    /// Refuses any request of a user who may not use the socket.
    pub(super) fn check_user(&self, remote: &Remote) -> Result<(), Refusal> {
        let is_allowed =
            |user| (self.users.borrow().as_ref()).is_none_or(|all| all.contains(&user));
        match remote.process {
            Some(process) if !is_allowed(process.user) => Err(forbidden(format!(
                "the user {} may not use this agent; add it to the agent's --allow-users",
                process.user
            ))),
            _ => Ok(()),
        }
    }

    fn program(&self, remote: &Remote) -> Result<Program, Refusal> {
        let (user, reach) = match (remote.process, remote.address.map(|from| from.ip())) {
            (Some(process), _) if process.shares_network => (Some(process.user), Reach::Anywhere),
            (Some(process), _) => (Some(process.user), Reach::Nowhere),
            (None, Some(ip)) if self.has_consul && ip.is_loopback() => (None, Reach::Anywhere),
            (None, Some(ip)) if self.has_consul => {
                if !self.networks.iter().any(|network| network.contains(&ip)) {
                    let text =
                        format!("{ip} may not register; add it to the agent's --allow-networks");
                    return Err(forbidden(text));
                }
                (None, Reach::Only(ip))
            }
            (None, _) => return Err(forbidden(DISABLED.to_owned())),
        };
        Ok(Program { user, reach })
    }

    pub(super) async fn answer(
        &self,
        head: &Parts,
        body: Incoming,
        caller: &Caller,
    ) -> Result<Response<Body>, Refusal> {
        let program = self.program(&caller.remote)?;
        if origins::sender(&Request::from_parts(head.clone(), ()), false).may_be_page() {
            return Err(forbidden(
                "a web page may not use the agent's API".to_owned(),
            ));
        }
        if head.uri.path().starts_with("/v1/") && !self.has_consul {
            return Err(forbidden(
                "Consul's API needs the agent's --enable-consul-api".to_owned(),
            ));
        }
        let wrong = |why: String| (StatusCode::BAD_REQUEST, why);
        let path = go::url::path_unescape(head.uri.path().as_bytes()).map_err(wrong)?;
        let body = tokio::time::timeout(BODY_MAX, Limited::new(body, BODY_BYTES_MAX).collect());
        let Ok(Ok(body)) = body.await else {
            return Err(wrong(format!(
                "the body is incomplete, or exceeds {BODY_BYTES_MAX} bytes"
            )));
        };
        let call = Call {
            program,
            method: head.method.clone(),
            path: String::from_utf8_lossy(&path).into_owned(),
            query: Query::parse(head.uri.query().unwrap_or_default())?,
            body: body.to_bytes(),
        };

        let (sender, reply) = oneshot::channel();
        let sent = self.calls.try_send((call, sender));
        sent.map_err(|_| unavailable("the agent has too many requests; try again"))?;
        let Reply { status, body, hold } = reply
            .await
            .map_err(|_| unavailable("the agent is stopping"))??;
        let mut response = respond(status, "application/json", body.clone().into());
        if let Some(mut hold) = hold {
            let busy = caller.busy();
            let rest = stream::once(async move {
                hold.closed().await;
                drop(busy);
                Ok(Bytes::new())
            });
            let first = stream::iter([Ok(Bytes::from(body))]);
            *response.body_mut() = Body::Parts(Box::pin(first.chain(rest)));
        }
        Ok(response)
    }
}

pub(super) const DISABLED: &str = "this port accepts no registrations. An agent does with \
    --enable-consul-api, or at its socket with --allow-users";

fn forbidden(text: String) -> Refusal {
    (StatusCode::FORBIDDEN, text)
}
