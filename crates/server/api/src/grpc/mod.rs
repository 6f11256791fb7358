//! Applies the rules of gRPC over HTTP/2 to each call: its frames, statuses and compression. `health`
//! and `reflection` are the services that belong to gRPC itself.

pub(crate) mod health;
mod messages;
pub(crate) mod reflection;

use std::rc::Rc;

use ::http::request::Parts;
use ::http::{HeaderValue, Response};
use proto::methods::{self, Kind};
use transport::grpc::body::Body;
use transport::grpc::compression::Encoding;
use transport::grpc::frame::Messages;
use transport::grpc::metadata::Metadata;
use transport::grpc::refusals::{answer, need_grpc, refuse, unknown};
use transport::grpc::status::Status;
use transport::{Caller, Incoming};

use crate::call::Call;
use crate::invoke;
use crate::observe::traffic;
use crate::shard::Shard;
use messages::IncomingMessages;

/// Answers a gRPC call, valid or not.
pub(crate) async fn serve(
    shard: Rc<Shard>,
    caller: Rc<Caller>,
    head: Rc<Parts>,
    body: Incoming,
) -> Response<Body> {
    if let Err(refusal) = need_grpc(&head) {
        Box::pin(transport::drain::discard(body)).await;
        return *refusal;
    }
    let call = match begin(shard, caller, &head) {
        Ok(call) => call,
        Err(refusal) => return *refusal,
    };

    let encoding = call.metadata.encoding;
    let body = if call.method.info().kind == Kind::Unary {
        let message = match call.in_time(incoming(&call, body).only(&call)).await {
            Ok(message) => message,
            Err(why) => {
                traffic::ended(&call, why.code());
                return refuse(status(why));
            }
        };
        let response = invoke::unary(&call, message).await;
        response.map(|response| messages::unary(response, encoding))
    } else {
        let requests = incoming(&call, body).into_requests(&call);
        let responses = Box::pin(invoke::stream(call, requests)).await;
        responses.map(|responses| messages::streamed(responses, encoding))
    };

    body.map_or_else(|why| refuse(status(why)), |body| encoded(body, encoding))
}

/// Converts a member's error to a gRPC status.
pub(crate) fn status(why: member::Error) -> Status {
    Status::new(why.code(), why.message())
}

/// Converts a gRPC status to a member's error.
pub(crate) fn error(status: Status) -> member::Error {
    member::Error::new(status.code, status.message)
}

/// Reads the headers of a request.
fn begin(shard: Rc<Shard>, caller: Rc<Caller>, head: &Parts) -> Result<Call, Box<Response<Body>>> {
    let path = head.uri.path();
    let method = methods::find(path).ok_or_else(|| Box::new(refuse(unknown(path))))?;
    let metadata = Metadata::accept(&head.headers).map_err(|status| Box::new(refuse(status)))?;
    Ok(Call::new(shard, caller, method, metadata).traced(&head.headers))
}

fn incoming(call: &Call, body: Incoming) -> IncomingMessages {
    let bytes_max = call.member().limits.message_bytes_max();
    IncomingMessages::new(Messages::new(body, bytes_max, call.metadata.encoding))
}

/// Builds a response whose messages have the encoding of the request.
fn encoded(body: Body, encoding: Encoding) -> Response<Body> {
    match encoding {
        // No headers are needed: the transport adds the one that every gRPC response has.
        Encoding::Identity => Response::new(body),
        Encoding::Gzip => {
            let mut response = answer(body);
            let gzip = HeaderValue::from_static("gzip");
            response.headers_mut().insert("grpc-encoding", gzip);
            response
        }
    }
}
