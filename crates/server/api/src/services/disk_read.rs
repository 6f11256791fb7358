//! Reads the next piece of a large response without blocking the connection's thread.

use member::reads::beside;
use member::{Error, Member};
use state::without_blocking;

/// Bytes read at once. They take about as long as a few small calls, and stay in the CPU's cache
/// until they are sent.
pub(super) const PIECE_BYTES: usize = 256 << 10;

/// Calls `read` on this thread, and again on another if it needs the disk. A failed `read` must
/// leave `position` as it was. The memory for the piece must have been admitted.
pub(super) async fn next_piece<P: Send + 'static, T: Send + 'static>(
    member: &Member,
    mut position: P,
    read: impl Fn(&mut P) -> T + Send + 'static,
) -> Result<(T, P), Error> {
    if let Some(piece) = without_blocking(|| read(&mut position)) {
        return Ok((piece, position));
    }

    // A response is not polled while its client stalls, and would then keep the permit from
    // others. A task runs regardless, and the set cancels it if the client leaves.
    let permit = member.long_calls.disk_read();
    let mut task = tokio::task::JoinSet::new();
    task.spawn(async move { beside(permit.await?, move || (read(&mut position), position)).await });

    let ended = task.join_next().await.expect("the set has a task");
    ended.map_err(|why| Error::internal(format!("read aborted: {why}")))?
}
