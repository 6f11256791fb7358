//! Reads the whole key space for hashes, and translates errors of reads for clients.

use std::sync::Arc;
use std::time::Instant;

use proto::error::Code;
use state::{KvHash, ReadError};
use transport::grpc::status::Status;

use crate::Member;

/// Hashes all keys up to a revision. 0 means the newest one.
pub async fn hash_of(member: &Arc<Member>, revision: i64) -> Result<KvHash, Status> {
    let place = member.long_calls.hash().await?;
    let view = member.view.load_full();
    let begun = Instant::now();
    let hash = beside(place, move || view.hash_kv(revision)).await?;
    let hash = hash.map_err(read_failed)?;
    member.metrics.hash_rev.observe(begun.elapsed());
    Ok(hash)
}

/// Runs a long read on another thread. It holds `place` until it is done, even if the client is
/// gone.
pub async fn beside<T: Send + 'static>(
    place: impl Send + 'static,
    read: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Status> {
    let outcome = tokio::task::spawn_blocking(move || {
        let _place = place;
        read()
    })
    .await;
    outcome.map_err(|why| Status::internal(format!("a read ended early: {why}")))
}

/// Status for a failed read. A fault also stops the member: see [`ReadView::fault`].
///
/// [`ReadView::fault`]: state::ReadView::fault
pub fn read_failed(error: ReadError) -> Status {
    match error {
        ReadError::Rejected(rejected) => Status::from(rejected.0),
        ReadError::Fault(fault) => Status::new(Code::DataLoss, fault.to_string()),
    }
}
