//! Writes the files in which an agent keeps its state for the next process.

use std::io;
use std::time::Duration;

use crate::problems::Reporter;

const RETRY: Duration = Duration::from_secs(2);

/// Runs `write` on another thread, and returns whether it succeeded. After a failure, it reports
/// `message`, and returns when a retry is due.
pub(super) async fn attempt(
    write: impl FnOnce() -> io::Result<()> + Send + 'static,
    problem: &Reporter,
    message: &'static str,
) -> bool {
    let written = tokio::task::spawn_blocking(write).await;
    let Err(why) = written.unwrap_or_else(|why| Err(why.into())) else {
        problem.clear();
        return true;
    };
    let remedy = "free some space, or set --data-dir to a directory that the agent may write";
    problem.report(message, &why.to_string(), remedy);
    tokio::time::sleep(RETRY).await;
    false
}
