//! Serves the console. It makes its calls as a client, so permissions, admission and the audit log
//! apply to them. A panic inside such a call is a panic of the core and stops the member; any other
//! panic fails only its request.

use std::rc::Rc;

use bytes::Bytes;
use client::Client;
use config::Console;
use console::calls;
use console::keys::PAGE_BYTES;
use console::{API, HOME, files, guard};
use contain::core_async;
use futures_util::StreamExt as _;
use http::{Request, Response};
use http_body_util::{BodyExt as _, Limited};
use member::Error;
use member::threads::backups::key_history;
use prost::Message;
use proto::error::Code;
use proto::etcdserverpb as pb;
use proto::methods::Method;
use proto::routes::Route;
use serde_json::{Value, json};
use services::{DrainRequest, Limits, Listing, Prefixes};
use state::auth::Store;
use transport::Caller;
use transport::grpc::body::Body;
use transport::grpc::metadata::Metadata;
use transport::grpc::status::Status;

use super::routes::Exchange;
use super::{admin, not_found, top, v2, v3};
use crate::admission::{Anonymous, Cost, admit, body_limit};
use crate::call::Call;
use crate::shard::Shard;
use crate::{access, grpc, invoke, message};

/// In low memory, keys can still be deleted.
const CALL_BYTES_MIN: u64 = 256 << 10;

/// Redirects a browser from `/` to the console. Other clients get 404, as in etcd.
pub(super) fn welcome(exchange: &Exchange) -> Response<Body> {
    if is_served(exchange) && guard::wants_page(exchange.request.headers()) {
        return console::redirect();
    }
    not_found()
}

fn is_served(exchange: &Exchange) -> bool {
    let remote = &exchange.client.caller.remote;
    let is_local = remote
        .address
        .is_none_or(|address| address.ip().to_canonical().is_loopback());
    match exchange.client.shard.settings.console {
        Console::Auto => is_local || remote.is_tls,
        Console::On => true,
        Console::Off => false,
    }
}

pub(super) async fn answer(exchange: Exchange<'_>) -> Response<Body> {
    let boundary = &exchange.client.shard.member.metrics.console;
    let served = boundary.run_async(serve(exchange)).await;
    served.unwrap_or_else(|why| transport::json::refuse(&Status::internal(why.to_string())))
}

async fn serve(exchange: Exchange<'_>) -> Response<Body> {
    if !is_served(&exchange) {
        let text = match exchange.client.shard.settings.console {
            Console::Off => {
                "this member's console is off (--console=off). Run `quorate console \
                --endpoints URL` on your own machine, and open the address that it prints"
            }
            Console::Auto | Console::On => {
                "without TLS, the console is served only to the \
                member's own host. Run `quorate console --endpoints URL` on your own machine, and \
                open the address that it prints. Or set ETCD_CONSOLE=on on the member"
            }
        };
        return super::error(http::StatusCode::NOT_FOUND, text);
    }

    let request = exchange.request;
    let client = exchange.client;
    let headers = request.headers();
    let member = &client.shard.member;
    let is_known = |name: &str| member.settings().origin_lists().knows(name);
    if let Err(refusal) = guard::check_host(
        (request.uri(), headers),
        client.caller.remote.is_tls,
        is_known,
    ) {
        return *refusal;
    }

    let path = request.uri().path();
    let Some(name) = path.strip_prefix(API) else {
        let file = |name| files::answer(request.method(), name, headers);
        return path.strip_prefix(HOME).map_or_else(console::redirect, file);
    };
    if let Err(refusal) = guard::check_call(headers) {
        return *refusal;
    }

    // A login needs a leader, and the console shows no findings without a login. So the error of
    // the login itself reports a witness outage.
    if name == "v3/auth/authenticate"
        && let Some(why) = member::overview::witness_outage(member)
    {
        return v3::refuse(&Error::new(Code::Unavailable, why));
    }

    if let Some(method) = name.strip_prefix("v3/") {
        return core_async(v3::call(exchange, method)).await;
    }
    if name.starts_with("v2/keys/") {
        let path = &exchange.path[API.len() - 1..];
        return core_async(v2::answer(Exchange { path, ..exchange })).await;
    }
    if name == "top" {
        return core_async(Box::pin(admin::answer_as(Route::Top, exchange))).await;
    }
    if name == "pki" {
        return core_async(Box::pin(admin::answer_as(Route::Pki, exchange))).await;
    }
    if name == "history" {
        return core_async(Box::pin(admin::answer_as(Route::ConsoleHistory, exchange))).await;
    }

    let visitor = match v3::metadata(headers) {
        Ok(metadata) => Visitor {
            shard: client.shard.clone(),
            caller: client.caller.clone(),
            metadata,
        },
        Err(why) => return v3::refuse(&why),
    };
    if let Some(call) = calls::Call::named(name) {
        return Box::pin(answer_call(call, exchange, visitor))
            .await
            .unwrap_or_else(|why| transport::json::refuse(&why));
    }
    let answer = match name {
        "session" => Ok(visitor.session()),
        "overview" => visitor.overview().await,
        "services" if request.method() == http::Method::POST => {
            return Box::pin(drain_instance(exchange, visitor))
                .await
                .unwrap_or_else(|why| transport::json::refuse(&why));
        }
        "services" => {
            return Box::pin(list_services(exchange, visitor))
                .await
                .unwrap_or_else(|why| transport::json::refuse(&why));
        }
        _ => {
            let call = visitor.begin(Method::Range);
            let history = async move |usage| {
                core_async(top::with_history(&call, usage))
                    .await
                    .map_err(grpc::status)
            };
            let answer = console::keys::answer(visitor, name, request.uri().query(), history);
            return answer.await.unwrap_or_else(not_found);
        }
    };
    answer.map_or_else(|why| v3::refuse(&why), |value| console::json(&value))
}

fn service_prefixes(exchange: &Exchange<'_>) -> Result<Prefixes, Status> {
    let usual = &exchange.client.shard.settings.services_prefix;
    Prefixes::in_query(exchange.request.uri().query(), usual)
        .map_err(|why| Status::new(Code::InvalidArgument, why))
}

/// No memory is reserved for reading services, so the limits shrink as memory fills.
fn service_limits(shard: &Shard) -> Limits {
    let memory = &shard.member.settings().memory;
    Limits::within(
        memory
            .share(limits::Share::ServiceListing)
            .min(memory.headroom()),
    )
}

/// Drains or undrains an instance. Each write is admitted as a transaction of the visitor.
async fn drain_instance(
    exchange: Exchange<'_>,
    visitor: Visitor,
) -> Result<Response<Body>, Status> {
    let prefixes = service_prefixes(&exchange)?;
    let body = match exchange.body {
        Some(body) => {
            let read = body_limit::read(body, exchange.client, DrainRequest::JSON_BYTES_MAX);
            core_async(read).await.map_err(grpc::status)?
        }
        None => None,
    };
    let request = DrainRequest::from_json(&body.unwrap_or_default())?;

    let _turn = Listing::turn().await?;
    let limits = service_limits(&visitor.shard);
    let outcome = request.apply(&visitor, &prefixes, limits).await?;
    Ok(console::json(&json!(outcome)))
}

/// The services that the visitor may read, as `quorate service list -w json` prints them.
async fn list_services(exchange: Exchange<'_>, visitor: Visitor) -> Result<Response<Body>, Status> {
    let client = exchange.client;
    let prefixes = service_prefixes(&exchange)?;
    let turn = Listing::turn().await?;
    let limits = service_limits(&client.shard);

    let mut bodies = Vec::new();
    let mut budget = limits.v2_bytes;
    for target in prefixes.v2_targets() {
        let request = Request::get(target).body(());
        let mut request = request.map_err(|why| Status::internal(why.to_string()))?;
        request.headers_mut().clone_from(exchange.request.headers());
        let path =
            go::url::path_unescape(request.uri().path().as_bytes()).map_err(Status::internal)?;

        let of_v2 = v2::answer(Exchange {
            request: &request,
            path: &path,
            client,
            body: exchange.body,
        });
        let of_v2 = async {
            Limited::new(of_v2.await.into_body(), budget)
                .collect()
                .await
        };
        let of_v2 = core_async(of_v2).await.map_err(|why| {
            let text = format!("not enough memory to list the v2 keys under this prefix: {why}");
            Status::new(Code::ResourceExhausted, text)
        })?;

        let body = of_v2.to_bytes();
        budget -= body.len();
        bodies.push(body);
    }

    let mut listing = Listing::read(&visitor, &prefixes, &bodies, limits).await?;
    if let Some(stale) = &mut listing.stale {
        let lost_at = contain::core(|| client.shard.member.raft.leader_lost_at());
        stale.age_ms = lost_at.map(|at| at.elapsed().as_millis() as u64);
    }
    let text = listing.to_json();
    drop((listing, turn));
    admitted_json(client, text).await
}

/// Answers a call that `quorate console` has too. It needs a user, before it takes a turn or memory.
async fn answer_call(
    call: calls::Call,
    exchange: Exchange<'_>,
    visitor: Visitor,
) -> Result<Response<Body>, Status> {
    let as_reader = visitor.begin(Method::Range);
    let is_user = core_async(access::authorize_locally(&as_reader)).await;
    is_user.map_err(grpc::status)?;

    let client = exchange.client;
    let member = &client.shard.member;
    let memory = &member.settings().memory;
    let usual = &client.shard.settings.services_prefix;
    let request = calls::Request {
        is_post: exchange.request.method() == http::Method::POST,
        query: exchange.request.uri().query(),
        prefixes: Prefixes::in_query(None, usual).map_err(Status::internal)?,
        limits: service_limits(&client.shard),
        // A preview holds about five copies at its peak.
        bytes_max: memory
            .share(limits::Share::ConsoleCall)
            .min(memory.headroom() / 8)
            .max(CALL_BYTES_MIN) as usize,
        boundary: member.metrics.console.clone(),
    };
    let read_body = async move |bytes_max| match exchange.body {
        Some(body) => {
            let read = body_limit::read(body, client, bytes_max);
            core_async(read).await.map_err(grpc::status)
        }
        None => Ok(Some(Bytes::new())),
    };
    let text = call.answer(&visitor, &request, read_body).await?;
    admitted_json(client, text).await
}

async fn admitted_json(client: &Anonymous, text: String) -> Result<Response<Body>, Status> {
    let bytes = text.len();
    let kept = bytes;
    let permit = core_async(async { admit(client, Cost::Response { bytes, kept }).await }).await;
    let permit = permit.map_err(|why| grpc::status(why.into()))?;
    Ok(console::json_text(
        permit.into_hold().attach(text.into_bytes()),
    ))
}

/// The client whose browser shows the console.
struct Visitor {
    shard: Rc<Shard>,
    caller: Rc<Caller>,
    metadata: Metadata,
}

impl Visitor {
    fn begin(&self, method: Method) -> Call {
        let shard = self.shard.clone();
        let caller = self.caller.clone();
        Call::new(shard, caller, method, self.metadata.clone())
    }

    fn session(&self) -> Value {
        let view = self.shard.member.view.load();
        json!({
            "hasUsers": view.auth().is_enabled(),
            "hasQuorum": contain::core(|| self.shard.member.raft.has_leader()),
            "hasBackupHistory": self.may_search_backups(),
            "user": self.user(),
            "isManaged": self.shard.member.settings().managed.is_some(),
            "hasCertificate": self.caller.remote.certificate.is_some(),
        })
    }

    fn may_search_backups(&self) -> bool {
        let member = &self.shard.member;
        let view = member.view.load();
        let permit = || {
            self.begin(Method::Status)
                .permit(&view, Store::may_administer)
        };
        key_history::is_available(member) && contain::core(permit).is_ok()
    }

    /// The cluster overview. It requires the same access as `Status`, so that is called first.
    async fn overview(&self) -> Result<Value, Error> {
        let call = self.begin(Method::Status);
        core_async(invoke::typed::<()>(&call, &())).await?;
        let assessed = member::overview::overview(&self.shard.member).await;
        Ok(json!(
            core_async(top::with_largest_prefixes(&call, assessed)).await
        ))
    }

    async fn page(&self, request: &pb::RangeRequest) -> Result<pb::RangeResponse, Error> {
        let call = self.begin(Method::Range);
        let mut pieces = match invoke::unary(&call, request.encode_to_vec().into()).await? {
            message::Response::Large(_, pieces) => pieces,
            whole => return whole.decode().await,
        };

        let mut page = pb::RangeResponse::default();
        let mut bytes = 0;
        while let Some(piece) = pieces.next().await.transpose()? {
            if bytes > PAGE_BYTES {
                page.more = true;
                break;
            }
            bytes += piece.len();
            page.merge(piece)
                .map_err(|why| Error::internal(why.to_string()))?;
        }
        Ok(page)
    }
}

impl Client for Visitor {
    async fn call<Q: client::Request>(&self, request: &Q) -> Result<Q::Response, client::Error> {
        let answer = async {
            if Q::METHOD == Method::Range {
                // Read at most one page of a large response.
                let page = self
                    .page(&message::decode(request.encode_to_vec().into())?)
                    .await?;
                return message::decode(page.encode_to_vec().into());
            }
            let call = self.begin(Q::METHOD);
            let response = invoke::unary(&call, request.encode_to_vec().into()).await?;
            // The keys of a lease have no pages, and a listing reads many leases at once.
            let memory = &call.member().settings().memory;
            if Q::METHOD == Method::LeaseTimeToLive
                && let message::Response::Large(length, _) = response
                && length > memory.share_usize(limits::Share::ConsoleCall) / 16
            {
                let text = "the lease has too many keys to list";
                return Err(Error::new(Code::ResourceExhausted, text));
            }
            response.decode().await
        };
        let answer = core_async(answer).await;
        answer.map_err(|why| grpc::status(why).into())
    }

    async fn server(&self) -> client::cost::Server {
        client::cost::Server::Quorate
    }

    fn user(&self) -> Option<String> {
        let view = self.shard.member.view.load();
        let user = contain::core(|| self.begin(Method::Status).user(&view));
        let user = user.ok().flatten()?;
        Some(user.at(view.auth()).user.to_owned())
    }
}
