//! Reads and writes of the v2 store, for keys as well as for users and roles.

use std::sync::Arc;
use std::time::SystemTime;

use proto::error::RpcError;
use proto::etcdserverpb as pb;
use state::Response;
use state::v2::{self, Error, Event, error};
use transport::grpc::status::Status;

use crate::shard::Shard;

/// Reason for a request without a result.
#[derive(Debug)]
pub enum StoreError {
    /// The store says no.
    Rejected(Error),
    /// This member cannot answer now.
    Unavailable(&'static RpcError),
}

impl StoreError {
    /// The error as clients of `/v2/keys` see it.
    pub fn to_error(&self) -> Error {
        match self {
            StoreError::Rejected(error) => error.clone(),
            StoreError::Unavailable(why) => Error::new(error::RAFT_INTERNAL, why.text, 0),
        }
    }

    /// Status of the response to it.
    pub fn status(&self) -> u16 {
        match self {
            StoreError::Rejected(error) => error.code.status,
            StoreError::Unavailable(_) => error::RAFT_INTERNAL.status,
        }
    }

    /// Whether the store refused for this reason.
    pub fn is(&self, code: error::Code) -> bool {
        matches!(self, StoreError::Rejected(error) if error.code == code)
    }
}

/// Unix time.
pub fn now_ns() -> i64 {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    i64::try_from(now.unwrap_or_default().as_nanos()).unwrap_or(i64::MAX)
}

impl From<Status> for StoreError {
    fn from(status: Status) -> Self {
        let known = proto::error::ALL
            .iter()
            .find(|known| known.text == status.message);
        StoreError::Unavailable(known.unwrap_or(&proto::error::STOPPED))
    }
}

/// A request with all fields that etcd writes.
pub fn request(method: &str, path: Vec<u8>) -> pb::Request {
    pb::Request {
        id: Some(0),
        method: Some(method.to_owned()),
        path: Some(path.into()),
        val: Some(Default::default()),
        dir: Some(false),
        prev_value: Some(Default::default()),
        prev_index: Some(0),
        prev_exist: None,
        expiration: Some(0),
        wait: Some(false),
        since: Some(0),
        recursive: Some(false),
        sorted: Some(false),
        quorum: Some(false),
        time: Some(0),
        stream: Some(false),
        refresh: None,
    }
}

/// Carries a request out.
pub async fn run(shard: &Shard, request: pb::Request) -> Result<Arc<Event>, StoreError> {
    match request.method() {
        "GET" | "HEAD" => read(shard, &request).await.map(Arc::new),
        _ => write(shard, request).await,
    }
}

/// Puts a request through the log. The result is the same on every member.
async fn write(shard: &Shard, request: pb::Request) -> Result<Arc<Event>, StoreError> {
    shard.member.may_write_v2().map_err(StoreError::Rejected)?;
    let checked = shard.member.check_v2_update(&request);
    checked.map_err(StoreError::Rejected)?;
    let mut request = v2::propose(request);
    request.v2_renumber = shard.member.v2_settlement();
    let applied = shard.propose(request).await;
    let applied = applied.map_err(StoreError::Unavailable)?;
    match applied.outcome {
        Ok(Response::V2(Ok(event))) => Ok(event),
        Ok(Response::V2(Err(error))) => Err(StoreError::Rejected(error)),
        Err(rejected) => Err(StoreError::Unavailable(rejected.0)),
        Ok(_) => Err(StoreError::Unavailable(&proto::error::UNKNOWN_METHOD)),
    }
}

/// Reads from the published view. `quorum` asks for one that has everything acknowledged before.
async fn read(shard: &Shard, request: &pb::Request) -> Result<Event, StoreError> {
    let is_quorum = request.quorum() && request.method() == "GET";
    let view = shard.view(!is_quorum).await?;
    let event = view.v2().get(request.path(), request.recursive());
    let metrics = &shard.metrics.v2;
    metrics.read(request.recursive(), event.is_ok());
    event.map_err(StoreError::Rejected)
}
