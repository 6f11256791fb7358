//! Serves `quorate token` and `quorate cert`, to root only.

use ca::protocol::{Command, REQUEST_BYTES_MAX};
use http::Response;
use member::Error;
use member::audit::{Api, AuditEntry};
use member::cluster::managed::commands;
use proto::error::Code;
use proto::methods::Method;
use transport::grpc::body::Body;
use transport::origins;

use super::routes::Exchange;
use super::{admin, error, with_type, wrong_method};
use crate::admission::{Cost, admitted};

/// Upper bound of a record, in bytes.
const RECORD_BYTES: u64 = 512;

pub(super) async fn answer(exchange: Exchange<'_>) -> Response<Body> {
    admin::audited(exchange, Api::Pki, respond).await
}

async fn respond(
    exchange: Exchange<'_>,
    line: &mut Option<AuditEntry>,
) -> Result<Response<Body>, Error> {
    let (client, request) = (exchange.client, exchange.request);
    let member = &client.shard.member;
    let Some(managed) = &member.settings().managed else {
        return Ok(super::not_found());
    };
    if request.method() != http::Method::POST {
        return Ok(wrong_method("POST"));
    }
    // A browser would add root's certificate to the request of any page.
    let is_safe = client.caller.remote.is_tls && !origins::sender(request, true).may_be_page();
    if !is_safe || !member.view.load().auth().is_enabled() {
        let why = "this needs TLS, enabled authentication, and a client that is not a browser";
        return Err(Error::new(Code::PermissionDenied, why));
    }
    // The records are permissions of a role, and have the same rules of access.
    let method = Method::RoleGrantPermission;
    let (call, body) = admin::authorize(exchange, method, REQUEST_BYTES_MAX, line).await?;
    let command = serde_json::from_slice(&body);
    let command = command.map_err(|why| Error::new(Code::InvalidArgument, why.to_string()))?;
    // No command has a secret.
    line.iter_mut()
        .for_each(|line| line.bytes("command", &body));
    let cost = match command {
        Command::TokenCreate { .. } | Command::CertIssue { .. } => Cost::Tables(RECORD_BYTES),
        _ => Cost::LongCall,
    };
    let run = async {
        let run = managed
            .boundary
            .run_async(commands::run(member, managed, command));
        run.await.map_err(|why| Error::internal(why.to_string()))
    };
    let text = match admitted(&call, cost, run).await? {
        Ok(value) => value.to_string(),
        Err(why) => return Ok(error(why.status(), &why.to_string())),
    };
    let (bytes, kept) = (text.len(), text.len());
    let permit = crate::admission::admit(&call, Cost::Response { bytes, kept }).await?;
    Ok(with_type(
        "application/json",
        permit.into_hold().attach(text.into_bytes()),
    ))
}
