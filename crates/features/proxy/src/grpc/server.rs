//! Sorts the requests of clients, and serves those of gRPC.

use std::any::Any;
use std::net::SocketAddr;
use std::rc::Rc;

use futures_util::stream;
use http::request::Parts;
use http::{Response, StatusCode, header};
use proto::error;
use proto::methods::{self, Kind, Method};
use transport::grpc::body::Body;
use transport::grpc::frame::{self, Messages};
use transport::grpc::metadata::Metadata;
use transport::grpc::refusals::{is_grpc, need_grpc, refuse, unknown};
use transport::grpc::status::Status;
use transport::{Caller, Handler, Incoming, Protocols, ResponseFuture};

use super::unfinished::Reader;
use super::{Proxy, Requests, calls, json, monitoring};

impl Handler for Proxy {
    fn admit(&self, _from: Option<SocketAddr>) -> Option<Box<dyn Any>> {
        Some(Box::new(self.open.connection()?))
    }

    fn handle(
        self: Rc<Self>,
        head: Rc<Parts>,
        body: Incoming,
        caller: Rc<Caller>,
    ) -> ResponseFuture {
        let is_for_clients = caller.protocols != Protocols::Metrics;
        if is_for_clients && is_grpc(&head) {
            return Box::pin(async move {
                if let Err(refusal) = need_grpc(&head) {
                    return *refusal;
                }
                grpc(&self, &caller, &head, body)
                    .await
                    .map_or_else(refuse, Response::new)
            });
        }
        Box::pin(async move {
            match head
                .uri
                .path()
                .strip_prefix('/')
                .and_then(|path| path.split_once('/'))
            {
                Some(("v3" | "v3beta" | "v3alpha", path)) if is_for_clients => {
                    json::answer(&self, &caller, &head, path, body).await
                }
                _ => monitoring::answer(&self, &head, caller.remote.is_tls).await,
            }
        })
    }
}

async fn grpc(
    proxy: &Rc<Proxy>,
    caller: &Rc<Caller>,
    head: &Parts,
    body: Incoming,
) -> Result<Body, Status> {
    let path = head.uri.path();
    let method = methods::find(path).ok_or_else(|| unknown(path))?;
    let info = method.info();
    // Health, reflection and the calls of agents, which etcd's proxy does not have either.
    if info.service.starts_with("grpc.") || info.service.starts_with("quoratepb.") {
        return Err(Status::unimplemented(format!(
            "unknown service {}",
            info.service
        )));
    }
    if method == Method::RangeStream {
        return Err(Status::from(&error::RANGE_STREAM_PROXY));
    }
    let metadata = Metadata::accept(&head.headers)?;
    let mut messages = Messages::new(body, proxy.options.request_bytes_max(), metadata.encoding);
    let mut reader = Reader::new(&proxy.unfinished, caller);
    if info.kind == Kind::Unary {
        let request = reader.only(messages).await?;
        let answer = Box::pin(calls::unary(proxy, caller, method, &metadata, request)).await?;
        return Ok(Body::Unary(frame::prefixed(&answer)));
    }
    let requests: Requests = Box::pin(stream::poll_fn(move |cx| {
        reader.poll_next(&mut messages, cx).map(Result::transpose)
    }));
    let frames = calls::stream(proxy, caller, method, metadata, requests);
    Ok(Body::Stream(Some(frames)))
}

/// A plain answer, as Go's `http.Error` writes it.
pub(crate) fn plain(status: StatusCode, text: impl Into<String>) -> Response<Body> {
    let mut text = text.into();
    if !status.is_success() {
        text.push('\n');
    }
    let response = Response::builder()
        .status(status)
        .header(header::CONTENT_TYPE, "text/plain; charset=utf-8")
        .header(header::X_CONTENT_TYPE_OPTIONS, "nosniff");
    response
        .body(Body::Full(Some(text.into())))
        .expect("the headers are constants")
}
