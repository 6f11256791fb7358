//! Reads the whole key space for hashes, on another thread.

use std::sync::Arc;
use std::time::Instant;

use state::KvHash;

use crate::{Error, Member};

/// Hashes all keys up to a revision. 0 means the newest one.
pub async fn hash_of(member: &Arc<Member>, revision: i64) -> Result<KvHash, Error> {
    let place = member.long_calls.hash().await?;
    let view = member.view.load_full();
    let begun = Instant::now();
    let hash = beside(place, move || view.hash_kv(revision)).await??;
    member.metrics.hash_rev.observe(begun.elapsed());
    Ok(hash)
}

/// Runs a long read on another thread. It holds `place` until it is done, even if the client is
/// gone.
pub async fn beside<T: Send + 'static>(
    place: impl Send + 'static,
    read: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Error> {
    let outcome = tokio::task::spawn_blocking(move || {
        let _place = place;
        read()
    })
    .await;
    outcome.map_err(|why| Error::internal(format!("a read ended early: {why}")))
}
