//! Answers the calls of clients, whatever their protocol. Messages are encoded.

use std::pin::pin;
use std::rc::Rc;
use std::time::Instant;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use prost::Message;
use proto::error::{self, Code};
use proto::etcdserverpb::{CompactionResponse, RangeRequest};
use proto::methods::Method;
use tokio::sync::{Semaphore, mpsc};
use transport::Caller;
use transport::grpc::body::Frames;
use transport::grpc::frame;
use transport::grpc::metadata::Metadata;
use transport::grpc::status::Status;

use super::cache::Change;
use super::{Proxy, Requests, leases, members, namespace, watch};

/// Unary calls that one connection has at a member; more wait. That bounds the answers that are
/// kept for a client that does not read.
const CALLS_MAX: usize = 128;
/// Snapshots at once, each with a connection of its own. More are refused.
pub(crate) const SNAPSHOTS_MAX: usize = 16;
/// Messages that wait for the observer of an election. With more its stream ends.
const OBSERVED_MAX: usize = 16;

/// Answers a client's call with one request and one answer.
pub(crate) async fn unary(
    proxy: &Proxy,
    caller: &Rc<Caller>,
    method: Method,
    metadata: &Metadata,
    request: Bytes,
) -> Result<Bytes, Status> {
    begin(proxy, caller, method);
    let answer = async {
        let permits = proxy
            .permits
            .get(Rc::as_ptr(caller).addr(), || Semaphore::new(CALLS_MAX));
        let _permit = match method {
            // These may wait for the calls behind them.
            Method::Lock | Method::Campaign => None,
            _ => permits.acquire().await.ok(),
        };
        caller
            .unpaused(pin!(answer(proxy, method, metadata, request)))
            .await
    };
    match metadata.timeout {
        Some(limit) => {
            let answer = tokio::time::timeout(limit, answer).await;
            answer.map_err(|_| Status::from(&error::CONTEXT_DEADLINE_EXCEEDED))?
        }
        None => answer.await,
    }
}

/// Answers a client's call with a stream.
pub(crate) fn stream(
    proxy: &Rc<Proxy>,
    caller: &Caller,
    method: Method,
    metadata: Metadata,
    requests: Requests,
) -> Frames {
    begin(proxy, caller, method);
    let rejected = || Box::pin(stream::iter([Err(Status::from(&error::TOO_MANY_REQUESTS))]));
    let Some(permit) = proxy.open.stream() else {
        return rejected();
    };

    let proxy = proxy.clone();
    let frames = match method {
        Method::Watch => watch::serve(proxy, metadata, requests),
        Method::LeaseKeepAlive => leases::serve(proxy, metadata, requests),
        Method::Observe => observe(relayed(proxy, method, metadata, requests)),
        _ => match proxy.snapshots.clone().try_acquire_owned() {
            Ok(permit) => holding(permit, relayed(proxy, method, metadata, requests)),
            Err(_) => rejected(),
        },
    };
    holding(permit, frames)
}

/// Keeps `permit` as long as the stream.
fn holding(permit: impl Sized + 'static, frames: Frames) -> Frames {
    Box::pin(frames.inspect(move |_| {
        let _held = &permit;
    }))
}

fn begin(proxy: &Proxy, caller: &Caller, method: Method) {
    proxy.metrics.started(method);
    if proxy.options.logs_calls {
        tracing::info!(
            remote = caller.address(),
            method = method.info().path,
            "started call"
        );
    }
}

/// A call of the proxy itself. It has no user, and stays in the namespace.
pub(crate) async fn own<R: Message + Default>(
    proxy: &Proxy,
    method: Method,
    request: &impl Message,
) -> Result<R, Status> {
    let request = request.encode_to_vec().into();
    frame::decode(write(proxy, method, &Metadata::default(), request).await?)
}

async fn answer(
    proxy: &Proxy,
    method: Method,
    metadata: &Metadata,
    request: Bytes,
) -> Result<Bytes, Status> {
    match method {
        Method::Range => range(proxy, metadata, request).await,
        Method::MemberList if !proxy.options.advertised.is_empty() => {
            Ok(Box::pin(members::list(proxy)).await.encode_to_vec().into())
        }
        _ => write(proxy, method, metadata, request).await,
    }
}

/// Passes on a call that may change something, and tells the cache before the client.
async fn write(
    proxy: &Proxy,
    method: Method,
    metadata: &Metadata,
    request: Bytes,
) -> Result<Bytes, Status> {
    let change = Change::of(method, &request);
    let answer = forward(proxy, method, metadata, request).await;
    if let Some(change) = change {
        proxy
            .cache
            .changed(&change, answer.as_ref().map_or(0, revision));
    }
    answer
}

async fn range(proxy: &Proxy, metadata: &Metadata, request: Bytes) -> Result<Bytes, Status> {
    let mut range: RangeRequest = frame::decode(request.clone())?;
    if !range.serializable {
        let answer = forward(proxy, Method::Range, metadata, request).await?;
        proxy.cache.saw(revision(&answer));
        return Ok(answer);
    }
    let miss = match proxy
        .cache
        .get(metadata.token.as_ref(), &request, Instant::now())
    {
        Ok(answer) => return Ok(answer),
        Err(miss) => miss,
    };
    let mut answer = forward(proxy, Method::Range, metadata, request).await?;
    if revision(&answer) < miss.floor {
        // This member lags behind the one that has answered before.
        range.serializable = false;
        answer = forward(proxy, Method::Range, metadata, range.encode_to_vec().into()).await?;
    }
    proxy.cache.insert(miss, &range, &answer, revision(&answer));
    Ok(answer)
}

async fn forward(
    proxy: &Proxy,
    method: Method,
    metadata: &Metadata,
    request: Bytes,
) -> Result<Bytes, Status> {
    let prefix = proxy.options.namespace.as_bytes();
    let request = namespace::request(prefix, method, request)?;
    // On the heap, because it is large, and each caller would have a copy.
    let answer = Box::pin(proxy.relay.unary(method, metadata, &request)).await?;
    namespace::response(prefix, method, answer)
}

/// The revision of any answer. All have their header in the same field.
fn revision(answer: &Bytes) -> i64 {
    let answer = CompactionResponse::decode(answer.clone()).unwrap_or_default();
    answer.header.map_or(0, |header| header.revision)
}

/// The answers to a call with one request, as fast as they are read.
fn relayed(proxy: Rc<Proxy>, method: Method, metadata: Metadata, mut requests: Requests) -> Frames {
    let open = async move {
        let request = requests.try_next().await?;
        let request = request.ok_or(Status::internal(
            "cardinality violation: received no request message",
        ))?;
        let request = namespace::request(proxy.options.namespace.as_bytes(), method, request)?;
        let call = proxy.relay.stream(method, &metadata, &request).await?;
        Ok::<_, Status>(stream::try_unfold(
            (call, proxy),
            move |(mut call, proxy)| async move {
                let Some(answer) = call.next().await? else {
                    return Ok(None);
                };
                let answer =
                    namespace::response(proxy.options.namespace.as_bytes(), method, answer)?;
                Ok(Some((frame::prefixed(&answer), (call, proxy))))
            },
        ))
    };
    Box::pin(stream::once(open).try_flatten())
}

/// Reads the answers for an observer in a task of their own.
fn observe(mut answers: Frames) -> Frames {
    let (sender, mut receiver) = mpsc::channel(OBSERVED_MAX);
    tokio::task::spawn_local(async move {
        loop {
            let answer = tokio::select! {
                answer = answers.next() => answer,
                () = sender.closed() => None,
            };
            let Some(mut answer) = answer else {
                return;
            };
            if sender.capacity() == 1 {
                answer = Err(Status::new(
                    Code::Unavailable,
                    "the client reads too slowly",
                ));
            }
            let is_last = answer.is_err();
            if sender.try_send(answer).is_err() || is_last {
                return;
            }
            tokio::task::yield_now().await;
        }
    });
    Box::pin(stream::poll_fn(move |cx| receiver.poll_recv(cx)))
}
