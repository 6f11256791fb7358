//! The steps that the routes of root's commands share: auditing, authorization and the body.

use std::time::Instant;

use bytes::Bytes;
use http::Response;
use member::Error;
use member::audit::{Api, AuditEntry};
use proto::methods::Method;
use transport::grpc::body::Body;

use super::routes::Exchange;
use super::{error, v3};
use crate::access;
use crate::admission::body_limit;
use crate::call::Call;
use crate::observe::audit;

/// Runs `respond` with a line of the audit log.
pub(super) async fn audited<'a>(
    exchange: Exchange<'a>,
    api: Api,
    respond: impl AsyncFnOnce(Exchange<'a>, &mut Option<AuditEntry>) -> Result<Response<Body>, Error>,
) -> Response<Body> {
    let (client, method) = (exchange.client, exchange.request.method());
    let mut line = audit::begin_http(&client.shard, &client.caller, api, method, exchange.path);
    let response = respond(exchange, &mut line).await;
    let response = response
        .unwrap_or_else(|why| error(transport::json::http_status(why.code()), &why.message()));
    if let Some(line) = line {
        line.end(response.status().as_str(), Instant::now());
    }
    response
}

/// Applies the access rules of `method`, and then reads the body.
pub(super) async fn authorize(
    exchange: Exchange<'_>,
    method: Method,
    bytes_max: usize,
    line: &mut Option<AuditEntry>,
) -> Result<(Call, Bytes), Error> {
    let (client, metadata) = (exchange.client, v3::metadata(exchange.request.headers())?);
    let call = Call::new(
        client.shard.clone(),
        client.caller.clone(),
        method,
        metadata,
    );
    line.iter_mut()
        .for_each(|line| audit::push_user(line, &call));
    access::authorize(&call).await?;
    let body = match exchange.body {
        Some(body) => body_limit::read(body, client, bytes_max)
            .await?
            .unwrap_or_default(),
        None => Default::default(),
    };
    Ok((call, body))
}
