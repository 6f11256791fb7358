//! Keeps leases alive. Clients that renew the same lease at about the same time share one renewal.
//!
//! A renewal only answers requests that came before it began. So no client takes a lease for younger
//! than it is.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::TryStreamExt as _;
use http::HeaderValue;
use prost::Message as _;
use proto::error;
use proto::etcdserverpb::LeaseKeepAliveRequest;
use proto::methods::Method;
use tokio::sync::Mutex;
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep_until, timeout};
use transport::grpc::body::Frames;
use transport::grpc::frame;
use transport::grpc::metadata::Metadata;
use transport::grpc::status::Status;

use super::shared::Shared;
use super::{Proxy, Requests};

/// Shortest time between two renewals of one lease.
const GAP: Duration = Duration::from_millis(100);
/// Time limit of a renewal.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Renewals of one stream at once. Further requests are not read.
const RENEWALS_MAX: usize = 64;

/// The last renewal of each lease, by its id, the token, and whether a leader is required.
pub(crate) type Leases = Shared<(i64, Option<HeaderValue>, bool), Mutex<Option<Renewal>>>;

pub(crate) struct Renewal {
    begun: Instant,
    answer: Result<Bytes, Status>,
}

/// Serves a stream of renewals.
pub(crate) fn serve(proxy: Rc<Proxy>, metadata: Metadata, requests: Requests) -> Frames {
    let renewals = requests.map_ok(move |request| {
        // In a task, because other clients wait for it even if this one does not read.
        let renewal = spawn_local(renew(proxy.clone(), metadata.clone(), request));
        async {
            renewal
                .await
                .map_err(|why| Status::internal(why.to_string()))?
        }
    });
    Box::pin(renewals.try_buffered(RENEWALS_MAX))
}

async fn renew(proxy: Rc<Proxy>, metadata: Metadata, request: Bytes) -> Result<Bytes, Status> {
    let asked = Instant::now();
    let request: LeaseKeepAliveRequest = frame::decode(request)?;
    let key = (request.id, metadata.token.clone(), metadata.wants_leader);
    let lease = proxy.leases.get(key, Mutex::default);
    let mut last = lease.lock().await;
    match &*last {
        Some(last) if last.begun > asked => return last.answer.clone(),
        Some(last) => sleep_until(last.begun + GAP).await,
        None => {}
    }
    let (begun, request) = (Instant::now(), request.encode_to_vec());
    let answer = Box::pin(
        proxy
            .relay
            .unary(Method::LeaseKeepAlive, &metadata, &request),
    );
    let answer = match timeout(TIMEOUT, answer).await {
        Ok(answer) => answer.map(|answer| frame::prefixed(&answer)),
        Err(_) => Err(Status::from(&error::TIMEOUT)),
    };
    *last = Some(Renewal {
        begun,
        answer: answer.clone(),
    });
    let kept = lease.clone();
    spawn_local(async move {
        sleep_until(begun + GAP).await;
        drop(kept);
    });
    answer
}
