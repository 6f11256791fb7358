//! Clients for a preview, which runs on another thread than the caller's client. None of them can
//! change a key, and their futures are always ready.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use client::cost::Server;
use client::{Client, Error};
use futures_util::FutureExt as _;
use futures_util::future::join;
use prost::Message;
use proto::error;
use proto::etcdserverpb as pb;
use proto::methods::Method;
use proto::mvccpb::KeyValue;
use tokio::sync::{mpsc, oneshot};
use transport::grpc::frame::decode;
use transport::grpc::status::Status;

use super::Request;
use super::change::Version;

type Read = (Method, Bytes, oneshot::Sender<Result<Bytes, Error>>);

/// Passes reads to the caller's client, and blocks until they return.
pub(super) struct Reader {
    reads: mpsc::Sender<Read>,
    server: Server,
}

/// Runs `work` on another thread. If this future is dropped, its next read fails.
pub(super) async fn with_reader<T: Send + 'static>(
    client: &impl Client,
    request: &Request<'_>,
    work: impl AsyncFnOnce(Reader) -> Result<T, Status> + Send + 'static,
) -> Result<T, Status> {
    // The work waits for each read, so the queue never holds two.
    let (reads, mut queue) = mpsc::channel::<Read>(1);
    let server = client.server().await;
    let work = move || {
        let outcome = work(Reader { reads, server }).now_or_never();
        outcome.expect("its clients block instead of waiting")
    };

    let serve = async {
        while let Some((method, read, reply)) = queue.recv().await {
            let _ = reply.send(match method {
                Method::Range => forward::<pb::RangeRequest>(client, read).await,
                Method::Status => forward::<pb::StatusRequest>(client, read).await,
                Method::LeaseTimeToLive => {
                    forward::<pb::LeaseTimeToLiveRequest>(client, read).await
                }
                _ => Err(Status::internal("a preview only reads").into()),
            });
        }
    };
    join(super::off_thread(request, work), serve).await.0
}

async fn forward<Q: client::Request + Default>(
    client: &impl Client,
    read: Bytes,
) -> Result<Bytes, Error> {
    let response = client.call(&decode::<Q>(read)?).await?;
    Ok(response.encode_to_vec().into())
}

impl Client for Reader {
    async fn call<Q: client::Request>(&self, request: &Q) -> Result<Q::Response, Error> {
        let (reply, response) = oneshot::channel();
        let read = (Q::METHOD, request.encode_to_vec().into(), reply);
        // A failure drops `reply`.
        let _ = self.reads.blocking_send(read);
        let response = response.blocking_recv();
        Ok(decode(
            response.map_err(|_| Status::from(&error::STOPPED))??,
        )?)
    }

    async fn server(&self) -> Server {
        self.server
    }
}

/// Keys that the page has sent, because no range has them: those of the v2 API, or of a backup.
pub(super) struct Given(BTreeMap<Bytes, KeyValue>);

impl Given {
    pub(super) fn new(versions: Vec<Version>) -> Given {
        let pairs = versions.into_iter().map(KeyValue::from);
        Given(pairs.map(|pair| (pair.key.clone(), pair)).collect())
    }
}

impl Client for Given {
    async fn call<Q: client::Request>(&self, request: &Q) -> Result<Q::Response, Error> {
        client::as_range(request, |range| {
            let end = match &range.range_end[..] {
                [] => Bound::Included(range.key.clone()),
                [0] => Bound::Unbounded,
                _ => Bound::Excluded(range.range_end),
            };
            let found = self.0.range((Bound::Included(range.key), end));
            let kvs = Vec::from_iter(found.map(|(_, pair)| pair.clone()));
            Ok(pb::RangeResponse {
                count: kvs.len() as i64,
                kvs,
                ..pb::RangeResponse::default()
            })
        })
    }
}
