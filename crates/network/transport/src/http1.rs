//! Serves HTTP/1 connections.

use std::cell::RefCell;
use std::error::Error;
use std::pin::Pin;
use std::rc::Rc;

use http::{HeaderValue, Request, header};
use http_body::Body as _;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::sync::watch;

use super::disconnect::DisconnectDetector;
use super::drain::{self, DrainOnDrop, DrainSlot};
use super::grpc::body::Body;
use super::http2::linger;
use super::incoming::Incoming;
use super::listen::Stream;
use super::sniff::SniffedStream;
use super::targets::RequestLineState;
use super::{Caller, Handler, Options};

/// Bytes of a connection that the library buffers in each direction.
const BUFFER_MAX: usize = 64 << 10;

pub(crate) async fn serve<H: Handler>(
    mut stream: SniffedStream<Stream>,
    caller: Rc<Caller>,
    options: &Options,
    handler: Rc<H>,
    mut stopped: watch::Receiver<bool>,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    stream.begin_http1();
    let timeout = options.header_timeout;
    let tunnel = Rc::new(RefCell::new(None));
    let tunnels = tunnel.clone();
    let next = stream.next.clone();
    let stream = stream.wrap(|stream| DisconnectDetector::new(stream, caller.clone()));
    let service = service_fn(move |request: Request<_>| {
        let (head, body) = request.into_parts();
        caller.cancel_on_half_close.set(false);
        let left = DrainSlot::default();
        let body = Incoming::Http1(DrainOnDrop::new(body, left.clone()));
        // A client that waits for permission to send its body does not get it any more.
        let is_waiting = head.headers.contains_key(header::EXPECT);
        let answer = handler.clone().handle(Rc::new(head), body, caller.clone());
        let (tunnels, next) = (tunnels.clone(), next.clone());
        async move {
            let mut response = answer.await;
            if let Body::Tunnel(tunnel) = response.body_mut() {
                *tunnels.borrow_mut() = tunnel.take();
            }
            // The next request begins behind the body. If that is too far, the client must know.
            if let Some(body) = left.take()
                && !body.is_end_stream()
                && (is_waiting || !drain::discard(body).await)
            {
                let close = HeaderValue::from_static("close");
                response.headers_mut().insert(header::CONNECTION, close);
            }
            next.set(RequestLineState::Method);
            Ok::<_, !>(response)
        }
    });
    let mut connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(timeout)
        // As Go writes them: people and scripts look for `X-Etcd-Index`.
        .title_case_headers(true)
        // `DisconnectDetector` decides when a client has left.
        .half_close(true)
        .max_buf_size(BUFFER_MAX)
        .serve_connection(TokioIo::new(stream), service);
    let done = tokio::select! {
        biased;
        done = &mut connection => Some(done),
        _ = stopped.wait_for(|stop| *stop) => None,
    };
    let Some(done) = done else {
        Pin::new(&mut connection).graceful_shutdown();
        return Ok(connection.await?);
    };
    let mut stream = connection.into_parts().io.into_inner();
    match tunnel.take() {
        Some(tunnel) => tokio::select! {
            () = tunnel(Box::new(stream)) => {}
            _ = stopped.wait_for(|stop| *stop) => {}
        },
        // The client may still send a body that was refused. It must be able to read why.
        None => tokio::select! {
            () = linger(&mut stream) => {}
            _ = stopped.wait_for(|stop| *stop) => {}
        },
    }
    Ok(done?)
}
