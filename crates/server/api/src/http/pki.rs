//! Serves `quorate token` and `quorate cert`, to root only.

use std::sync::Arc;

use audit_log::AuditEntry;
use ca::protocol::Command;
use http::Response;
use member::Error;
use member::certificates::managed::Managed;
use member::certificates::service::commands;
use proto::error::Code;
use transport::grpc::body::Body;
use transport::origins;

use super::admin::Authorized;
use super::routes::Exchange;
use super::{error, with_type};
use crate::admission::{Cost, admitted};

/// Upper bound on the stored record of a token or certificate, in bytes.
const RECORD_BYTES: u64 = 512;

/// Rejects a request whose sender cannot be trusted to be the user that it names.
pub(super) fn check(exchange: &Exchange<'_>) -> Result<(), Error> {
    let client = exchange.client;
    let request = exchange.request;
    let member = &client.shard.member;

    // A browser would add root's certificate to the request of any page. The console has already
    // rejected the pages of other origins on its own path.
    let is_console = exchange.path.starts_with(console::API.as_bytes());
    let may_be_foreign = !is_console && origins::sender(request, true).may_be_page();
    let is_safe = client.caller.remote.is_tls && !may_be_foreign;
    if !is_safe || !member.view.load().auth().is_enabled() {
        let why = "this needs TLS, enabled authentication, and a client that is not a browser";
        return Err(Error::new(Code::PermissionDenied, why));
    }
    Ok(())
}

pub(super) async fn respond(
    Authorized { call, by, body }: Authorized,
    managed: Arc<Managed>,
    line: &mut Option<AuditEntry>,
) -> Result<Response<Body>, Error> {
    let command = serde_json::from_slice(&body);
    let command = command.map_err(|why| Error::new(Code::InvalidArgument, why.to_string()))?;
    // No command contains a secret, so the whole body can go into the audit log.
    line.iter_mut()
        .for_each(|line| line.bytes("command", &body));

    let cost = match command {
        Command::TokenCreate { .. } | Command::CertIssue { .. } => Cost::Tables(RECORD_BYTES),
        // Each name is granted in two spellings, and each permission has two ends.
        Command::AgentTokenCreate { .. } => Cost::Tables(2 * RECORD_BYTES + 16 * body.len() as u64),
        _ => Cost::LongCall,
    };
    let member = call.member().clone();
    let run = commands::run_exclusively(managed, async move |managed| {
        commands::run(&member, managed, &by, command).await
    });
    let run = async { run.await.map_err(Error::internal) };

    let text = match admitted(&call, cost, run).await? {
        Ok(value) => value.to_string(),
        Err(why) => return Ok(error(why.status(), &why.to_string())),
    };

    let bytes = text.len();
    let kept = bytes;
    let permit = crate::admission::admit(&call, Cost::Response { bytes, kept }).await?;
    Ok(with_type(
        "application/json",
        permit.into_hold().attach(text.into_bytes()),
    ))
}
