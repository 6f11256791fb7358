//! Searches the cluster's history as `quorate keys history` does, so that it works with any server.
//! A search of the backups goes to the console of a member, which can read them.

use std::io;

use backup::key_history::{Query, Request};
use bytes::Bytes;
use client::Client;
use client::cost::{Server, WatchPlan};
use contain::Boundary;
use futures_util::{StreamExt as _, stream};
use http::{Method, Response};
use http_body_util::{BodyExt as _, Full};
use key_history::{Error, Live, Watch, Watcher};
use prost::Message as _;
use proto::error::{self, Code};
use proto::etcdserverpb::RangeRequest;
use proto::methods;
use serde_json::Value;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use transport::grpc::body::Body;
use transport::grpc::frame;
use transport::grpc::status::Status;

use super::cluster::{HTTP_TIMEOUT, Visitor};
use crate::API;
use crate::history_lines::{self, PROGRESS_INTERVAL};

/// Further searches wait. The limits on connections and streams bound their number.
static SEARCHES: Semaphore = Semaphore::const_new(4);

pub(super) async fn answer(
    visitor: Visitor,
    method: &Method,
    body: Bytes,
    boundary: &Boundary,
) -> Result<Response<Body>, Status> {
    let invalid = |why: String| Status::new(Code::InvalidArgument, why);
    if body.len() > Request::BYTES_MAX {
        return Err(Status::from(&error::REQUEST_TOO_LARGE));
    }
    if Request::wants_backups(&body) {
        return forward(&visitor, method, body).await;
    }

    let request = Request::parse(&body).map_err(invalid)?;
    let selection = request.selection().map_err(invalid)?;
    let live = Live::open(Reader(visitor), &selection, request.scan).await?;
    let query = request.query(live.revision).map_err(invalid)?;

    let boundary = boundary.clone();
    let search = Box::pin(async move {
        let found = boundary.run_async(search(&live, query)).await;
        found.unwrap_or_else(|why| Err(Status::internal(why.to_string())))
    });
    // The stream owns the search, so a browser that leaves cancels it.
    let lines = stream::unfold(Some(search), async |search| {
        let mut search = search?;
        Some(match timeout(PROGRESS_INTERVAL, &mut search).await {
            Err(_) => (history_lines::progress(0, 0), Some(search)),
            Ok(Ok(history)) => (history_lines::history(history).into(), None),
            Ok(Err(why)) => (history_lines::error(why.code, &why.message), None),
        })
    });

    let mut response = crate::json_text("");
    transport::streams::respond_with(&mut response, lines, None);
    Ok(response)
}

async fn search(live: &Live<Reader>, query: Query) -> Result<Value, Status> {
    let _turn = SEARCHES.acquire().await;
    let mut search = live.begin(query);
    let compacted = live.read(&mut search, &mut |_| {}).await;
    let compacted = compacted.map_err(|why| match why {
        Error::Cluster(why) => why.into(),
        _ => Status::new(Code::Unavailable, why.to_string()),
    })?;

    Ok(search.finish(Some(compacted)).to_json(&health::shell_join))
}

/// A visitor whose ranges are serializable, so that they need no quorum.
struct Reader(Visitor);

impl Client for Reader {
    async fn call<Q: client::Request>(&self, request: &Q) -> Result<Q::Response, client::Error> {
        let mut request = request.encode_to_vec();
        if Q::METHOD == methods::Method::Range {
            let mut range: RangeRequest = frame::decode(request.into())?;
            range.serializable = true;
            request = range.encode_to_vec();
        }
        let answer = self.0.unary(&self.0.cluster.relay, Q::METHOD, &request);
        Ok(frame::decode(answer.await?)?)
    }

    async fn server(&self) -> Server {
        self.0.server().await
    }
}

impl Watcher for Reader {
    async fn watch(&self, plan: &WatchPlan) -> Result<Watch, client::Error> {
        Ok(Watch::Relayed(self.0.watch_as(plan).await?))
    }
}

/// Passes on the member's lines as they arrive. A search may take minutes.
async fn forward(
    visitor: &Visitor,
    method: &Method,
    body: Bytes,
) -> Result<Response<Body>, Status> {
    let endpoint = visitor.reach().await?;
    let request = visitor.http_request(method, &format!("{API}history"), body)?;

    let connected = visitor.cluster.http.connect(&endpoint).await;
    let mut connection = connected.map_err(|why| Status::new(Code::Unavailable, why.text))?;
    let upstream = timeout(HTTP_TIMEOUT, connection.send(request.map(Full::new)))
        .await
        .map_err(|_| Status::from(&error::CONTEXT_DEADLINE_EXCEEDED))?
        .map_err(|why| Status::new(Code::Unavailable, why.to_string()))?;

    let mut response = crate::answer(upstream.status(), "application/json", "");
    let parts = upstream.into_body().into_data_stream().map(move |part| {
        // The stream owns the connection, so a browser that leaves cancels the search.
        let _open = &connection;
        part.map_err(io::Error::other)
    });
    transport::streams::respond_with_parts(&mut response, parts, None);
    Ok(response)
}
