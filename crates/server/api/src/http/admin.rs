//! The common entry of the administrative routes: audits, authorizes and reads the body.

use std::time::Instant;

use audit_log::{Api, AuditEntry};
use bytes::Bytes;
use http::Response;
use member::Error;
use member::cluster::administrator::Administrator;
use proto::error::Code;
use proto::methods::Method;
use proto::routes::{self, Route};
use transport::grpc::body::Body;

use super::routes::Exchange;
use super::{error, key_history, not_found, pki, top, v3, witness, wrong_method};
use crate::access;
use crate::admission::body_limit;
use crate::call::Call;
use crate::observe::audit;

/// A request whose caller was an administrator of the cluster when its body had arrived.
pub(super) struct Authorized {
    pub call: Call,
    pub by: Administrator,
    pub body: Bytes,
}

/// Answers a route for which [`Route::administers`] names a method.
pub(super) async fn answer(exchange: Exchange<'_>) -> Response<Body> {
    let mut all = routes::ALL.iter();
    match all.find(|route| route.path().fits(exchange.path)) {
        Some(route) => answer_as(*route, exchange).await,
        None => not_found(),
    }
}

/// The same for a path that mirrors `route`.
pub(super) async fn answer_as(route: Route, exchange: Exchange<'_>) -> Response<Body> {
    let Some(rules) = route.administers() else {
        return not_found();
    };
    let api = match route {
        Route::Pki => Api::Pki,
        Route::Top => Api::Top,
        Route::ConsoleHistory => Api::History,
        _ => Api::Witness,
    };
    let client = exchange.client;
    let method = exchange.request.method();
    let mut line = audit::begin_http(&client.shard, &client.caller, api, method, exchange.path);

    let response = respond(exchange, route, rules, &mut line).await;
    let response = response
        .unwrap_or_else(|why| error(transport::json::http_status(why.code()), &why.message()));

    if let Some(line) = line {
        line.end(response.status().as_str(), Instant::now());
    }
    response
}

async fn respond(
    exchange: Exchange<'_>,
    route: Route,
    rules: Method,
    line: &mut Option<AuditEntry>,
) -> Result<Response<Body>, Error> {
    match (
        route,
        exchange.client.shard.member.settings().managed.clone(),
    ) {
        (Route::Pki, None) => Ok(not_found()),
        (Route::Top, _)
            if !matches!(
                *exchange.request.method(),
                http::Method::GET | http::Method::POST
            ) =>
        {
            Ok(wrong_method("GET,POST"))
        }
        (Route::Top, managed) => {
            top::check(&exchange)?;
            let (call, body) = receive(exchange, rules, top::REQUEST_BYTES_MAX, line).await?;
            // The request only reads, so it needs a quorum only if access can be revoked.
            if managed.is_some() || call.member().view.load().auth().is_enabled() {
                confirm(&call).await?;
            }
            top::respond(&call, &body).await
        }
        _ if exchange.request.method() != http::Method::POST => Ok(wrong_method("POST")),
        (Route::Pki, Some(managed)) => {
            pki::check(&exchange)?;
            let request = authorize(exchange, rules, ca::protocol::REQUEST_BYTES_MAX, line).await?;
            pki::respond(request, managed, line).await
        }
        (Route::ConsoleHistory, _) => history(exchange, rules, line).await,
        (Route::Witness, _) => {
            witness::check(&exchange)?;
            let request = authorize(exchange, rules, witness::REQUEST_BYTES_MAX, line).await?;
            witness::respond(request, line).await
        }
        _ => Ok(not_found()),
    }
}

/// Only a search of the backups is administrative, and only the body tells the two kinds apart.
async fn history(
    mut exchange: Exchange<'_>,
    rules: Method,
    line: &mut Option<AuditEntry>,
) -> Result<Response<Body>, Error> {
    let bytes_max = key_history::REQUEST_BYTES_MAX;
    let mut call = identify(&exchange, Method::Range, line).await?;
    let body = read_body(&mut exchange, bytes_max).await;
    if let Ok(body) = &body
        && !key_history::wants_backups(body)
    {
        return key_history::without_backups(call, body, line);
    }

    call.method = rules;
    access::authorize_locally(&call).await?;
    let body = body?;
    let by = confirm(&call).await?;
    key_history::with_backups(Authorized { call, by, body })
}

async fn authorize(
    exchange: Exchange<'_>,
    rules: Method,
    bytes_max: usize,
    line: &mut Option<AuditEntry>,
) -> Result<Authorized, Error> {
    let (call, body) = receive(exchange, rules, bytes_max, line).await?;
    let by = confirm(&call).await?;
    Ok(Authorized { call, by, body })
}

/// Reads the body, if the caller is an administrator as far as this member knows.
async fn receive(
    mut exchange: Exchange<'_>,
    rules: Method,
    bytes_max: usize,
    line: &mut Option<AuditEntry>,
) -> Result<(Call, Bytes), Error> {
    let call = identify(&exchange, rules, line).await?;
    // The client controls how long the body takes to arrive, so the authoritative check (`confirm`)
    // comes afterwards.
    Ok((call, read_body(&mut exchange, bytes_max).await?))
}

/// Begins a call, if its caller may use the method `rules` as far as this member knows.
async fn identify(
    exchange: &Exchange<'_>,
    rules: Method,
    line: &mut Option<AuditEntry>,
) -> Result<Call, Error> {
    let client = exchange.client;
    let metadata = v3::metadata(exchange.request.headers())?;
    let call = Call::new(client.shard.clone(), client.caller.clone(), rules, metadata);
    line.iter_mut()
        .for_each(|line| audit::push_user(line, &call));
    access::authorize_locally(&call).await?;
    Ok(call)
}

async fn read_body(exchange: &mut Exchange<'_>, bytes_max: usize) -> Result<Bytes, Error> {
    let Some(body) = exchange.body.as_mut() else {
        return Ok(Bytes::new());
    };
    let body = body_limit::read(body, exchange.client, bytes_max).await?;
    body.ok_or_else(|| {
        let text = format!("the request body is larger than {bytes_max} bytes");
        Error::new(Code::InvalidArgument, text)
    })
}

/// Checks the caller against everything that the cluster has committed.
async fn confirm(call: &Call) -> Result<Administrator, Error> {
    access::catch_up(call).await.map_err(|why| {
        if why.code() == Code::ResourceExhausted {
            return why;
        }
        let text = format!(
            "this member has no quorum ({}); start or reconnect the other members, or see `quorate status`",
            why.message()
        );
        Error::new(Code::Unavailable, text)
    })?;
    access::administrator(call)
}
