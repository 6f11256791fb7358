//! Serves HTTP/1 connections.
//!
//! A small request that arrives at once takes a short way, see [`small`](super::small). The first
//! request that does not hands the connection to the HTTP library, which keeps it.

use std::cell::RefCell;
use std::convert::Infallible;
use std::error::Error;
use std::future::Future as _;
use std::io;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use http::{HeaderValue, Request, header};
use http_body::Body as _;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::disconnect::DisconnectDetector;
use super::grpc::body::Body;
use super::http2::linger;
use super::incoming::Incoming;
use super::listen::Stream;
use super::small::{self, SmallAnswer, SmallRequest};
use super::sniff::Opening;
use super::targets::RequestLineState;
use super::unread::{self, Left, Returning};
use super::{Caller, Handler, Options};

/// Bytes of a connection that the library buffers in each direction.
const BUFFER_MAX: usize = 64 << 10;

pub async fn serve<H: Handler>(
    mut stream: Opening<Stream>,
    caller: Rc<Caller>,
    options: &Options,
    handler: Rc<H>,
    mut stopped: watch::Receiver<bool>,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    let answer = |request: SmallRequest<'_>| handler.handle_small(request, &caller);
    let timeout = options.header_timeout;
    let Some(begin) = serve_small(&mut stream, answer, timeout, stopped.clone()).await? else {
        return Ok(stream.shutdown().await?);
    };
    let mut place = RequestLineState::Method;
    stream.put_back(place.escape(&begin).unwrap_or(begin));
    stream.next.set(place);
    let tunnel = Rc::new(RefCell::new(None));
    let tunnels = tunnel.clone();
    let next = stream.next.clone();
    let stream = stream.wrap(|stream| DisconnectDetector::new(stream, caller.clone()));
    let service = service_fn(move |request: Request<_>| {
        let (head, body) = request.into_parts();
        caller.cancel_on_half_close.set(false);
        let left = Left::default();
        let body = Incoming::Http1(Returning::new(body, left.clone()));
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
                && (is_waiting || !unread::discard(body).await)
            {
                let close = HeaderValue::from_static("close");
                response.headers_mut().insert(header::CONNECTION, close);
            }
            next.set(RequestLineState::Method);
            Ok::<_, Infallible>(response)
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

/// Answers small requests until another one arrives, and returns the bytes of that. `None`: the
/// connection is over.
///
/// All connections that have a request read first, then all answer, then all write. A system call
/// pushes our code out of the processor's caches, so requests are cheaper without one between them.
async fn serve_small<S: AsyncRead + AsyncWrite + Unpin>(
    stream: &mut S,
    answer: impl Fn(SmallRequest<'_>) -> Option<SmallAnswer>,
    timeout: Duration,
    stopped: watch::Receiver<bool>,
) -> io::Result<Option<Vec<u8>>> {
    let mut watched = stopped.clone();
    let mut stopping = pin!(async {
        // An error means the same: nobody can stop the server any more.
        let _ = watched.wait_for(|stop| *stop).await;
    });
    let mut alarm = pin!(sleep(timeout));
    loop {
        let until = Instant::now() + timeout;
        let received = std::future::poll_fn(|cx| {
            if let Poll::Ready(received) = poll_received(stream, cx) {
                return Poll::Ready(received);
            }
            if stopping.as_mut().poll(cx).is_ready() {
                return Poll::Ready(Ok(Vec::new()));
            }
            // Reset the timer only when it fires, not at each request.
            while alarm.as_mut().poll(cx).is_ready() {
                if Instant::now() >= until {
                    return Poll::Ready(Ok(Vec::new()));
                }
                alarm.as_mut().reset(until);
            }
            Poll::Pending
        });
        let received = received.await?;
        if received.is_empty() {
            return Ok(None);
        }
        let_others_run().await;
        // The library finds out what is wrong, or waits for the rest.
        let Some(response) = SmallRequest::read(&received).and_then(&answer) else {
            return Ok(Some(received));
        };
        drop(received);
        let mut response = response.await;
        let_others_run().await;
        let is_last = *stopped.borrow();
        if is_last {
            small::announce_end(&mut response);
        }
        stream.write_all(&response).await?;
        stream.flush().await?;
        if is_last {
            return Ok(None);
        }
    }
}

/// Goes on behind the tasks that are ready now. `yield_now` would ask the kernel for more first.
async fn let_others_run() {
    let mut has_waited = false;
    let waiting = std::future::poll_fn(|cx| {
        if std::mem::replace(&mut has_waited, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    });
    waiting.await;
}

thread_local! {
    /// Small requests are read here: an idle connection needs no buffer.
    static RECEIVED: RefCell<Vec<u8>> = RefCell::new(vec![0; small::BYTES_MAX]);
}

/// The bytes that have arrived, up to the size of a small request. None: the client has closed.
fn poll_received<S: AsyncRead + Unpin>(
    stream: &mut S,
    cx: &mut Context<'_>,
) -> Poll<io::Result<Vec<u8>>> {
    RECEIVED.with_borrow_mut(|received| {
        let mut buf = ReadBuf::new(received);
        ready!(Pin::new(&mut *stream).poll_read(cx, &mut buf))?;
        // The bytes that decided about the protocol arrive alone, so one read is not enough. A read
        // that finds nothing costs no system call. After an error, the write fails too.
        let mut before = 0;
        while before < buf.filled().len() && buf.remaining() > 0 {
            before = buf.filled().len();
            let _ = Pin::new(&mut *stream).poll_read(cx, &mut buf);
        }
        Poll::Ready(Ok(buf.filled().to_vec()))
    })
}
