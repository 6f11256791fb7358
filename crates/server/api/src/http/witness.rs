//! Serves `quorate witness`, with the access rules of other membership changes.

use http::Response;
use member::Error;
use member::audit::{Api, AuditEntry};
use member::cluster::witnessing;
use proto::error::Code;
use proto::methods::Method;
use transport::grpc::body::Body;
use transport::origins;
use witness::{Command, Location};

use super::routes::Exchange;
use super::{admin, with_type, wrong_method};
use crate::admission::{Cost, admitted};

const REQUEST_BYTES_MAX: usize = 8 << 10;
const USAGE: &str = r#"expected {"command":"add","url":"URL"} or {"command":"remove"}"#;

pub(super) async fn answer(exchange: Exchange<'_>) -> Response<Body> {
    admin::audited(exchange, Api::Witness, respond).await
}

async fn respond(
    exchange: Exchange<'_>,
    line: &mut Option<AuditEntry>,
) -> Result<Response<Body>, Error> {
    if exchange.request.method() != http::Method::POST {
        return Ok(wrong_method("POST"));
    }
    if origins::sender(exchange.request, exchange.client.caller.remote.is_tls).may_be_page() {
        return Err(Error::new(
            Code::PermissionDenied,
            "a browser cannot change the witness",
        ));
    }
    let (call, body) =
        admin::authorize(exchange, Method::MemberAdd, REQUEST_BYTES_MAX, line).await?;
    let invalid = |why: String| Error::new(Code::InvalidArgument, why);
    let added = match serde_json::from_slice(&body).map_err(|_| invalid(USAGE.into()))? {
        Command::Add { url } => Some(Location::parse(&url).map_err(invalid)?),
        Command::Remove => None,
    };
    if let Some(line) = line {
        // Only a valid URL is known to have no credentials.
        let command = added.as_ref().map(|location| format!("add {location}"));
        line.text("command", command.as_deref().unwrap_or("remove"));
    }
    let member = call.member().clone();
    let command = async move {
        match added {
            Some(location) => witnessing::add(&member, &location).await,
            None => witnessing::remove(&member).await,
        }
    };
    // The task completes even if the client disconnects. Only one runs at a time.
    let run = async {
        let outcome = tokio::task::spawn_local(command).await;
        outcome.map_err(|why| Error::internal(why.to_string()))?
    };
    let message = admitted(&call, Cost::Request, run).await?;
    let body = serde_json::json!({ "message": message });
    Ok(with_type("application/json", body.to_string()))
}
