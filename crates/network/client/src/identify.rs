//! Finds out whether a connection leads to Quorate.
//!
//! Quorate's status and version imitate etcd's. Its gRPC reflection does not: etcd and the gRPC
//! proxies have none. Every release serves it without a login, on the connection in question.

use std::time::Duration;

use proto::grpc::reflection::v1::server_reflection_request::MessageRequest;
use proto::grpc::reflection::v1::server_reflection_response::MessageResponse;
use proto::grpc::reflection::v1::{ServerReflectionRequest, ServerReflectionResponse};
use proto::methods::Method;
use tokio::time::timeout;
use transport::grpc::frame;

use crate::Error;
use crate::connection::Connected;
use crate::cost::Server;
use crate::link::Link;

/// A server that does not respond within this time counts as etcd.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(2);
/// A program that embeds etcd may add reflection, so the wording of Quorate's error is compared.
const UNKNOWN_SYMBOL: &str = "quorate";
const QUORATE_ERROR: &str = "not found: quorate";

/// Asks once for each link, unless the server is unavailable.
pub(crate) async fn server(connected: &Connected, link: &Link, limit: Duration) -> Server {
    if let Some(known) = link.server.get() {
        return *known;
    }

    let server = match timeout(limit, reflect(connected)).await {
        Ok(Ok(Some(MessageResponse::ErrorResponse(response))))
            if response.error_message == QUORATE_ERROR =>
        {
            Server::Quorate
        }
        Ok(Err(why)) if why.is_unavailable() => return Server::Etcd,
        _ => Server::Etcd,
    };
    *link.server.get_or_init(|| server)
}

async fn reflect(connected: &Connected) -> Result<Option<MessageResponse>, Error> {
    let request = ServerReflectionRequest {
        message_request: Some(MessageRequest::FileContainingSymbol(UNKNOWN_SYMBOL.into())),
        ..ServerReflectionRequest::default()
    };
    let head = connected.request(Method::Reflect.info().path);
    let call = connected.send(head, frame::encode(&request), false).await;
    let message = call.map_err(|why| why.status)?.only_message().await?;
    Ok(frame::decode::<ServerReflectionResponse>(message)?.message_response)
}
