//! Sends the problems of an agent without a catalog to `quorate status`.
//!
//! The socket's file outlives the agent, so that a stopped agent refuses connections.

use std::path::Path;
use std::time::Duration;

use services::problems::Problems;
use tokio::io::AsyncWriteExt as _;
use tokio::net::UnixListener;
use tokio::time::{sleep, timeout};

use crate::local::agent::STATUS_SOCKET;

/// Time for a client to read the list, and the pause after a failure.
pub(super) const TIMEOUT: Duration = Duration::from_secs(1);

/// Writes the list in JSON to each connection. Without the socket, `status` reports that the
/// agent's state is unknown.
pub(super) async fn serve(data_dir: &Path, problems: &Problems) -> ! {
    let listener = bind(&data_dir.join(STATUS_SOCKET)).await;
    loop {
        let Ok((mut stream, _)) = listener.accept().await else {
            sleep(TIMEOUT).await;
            continue;
        };
        let json = serde_json::to_vec(&problems.current()).expect("texts");
        let _ = timeout(TIMEOUT, stream.write_all(&json)).await;
    }
}

/// Replaces the socket of the previous process. Waits until that is possible.
pub(super) async fn bind(path: &Path) -> UnixListener {
    loop {
        let _ = std::fs::remove_file(path);
        match UnixListener::bind(path) {
            Ok(listener) => return listener,
            Err(_) => sleep(TIMEOUT).await,
        }
    }
}
