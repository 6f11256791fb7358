//! Takes the request of `quorate host leave`.

use std::path::Path;

use services::agent::Agent;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{sleep, timeout};

use super::status_socket::{TIMEOUT, bind};
use crate::local::agent::{LEAVE_REQUEST, LEAVE_SOCKET};

/// Responds to root and to the agent's own user, with the result of [`Agent::leave`] in JSON.
pub(super) async fn serve(data_dir: &Path, agent: &Agent) -> ! {
    let listener = bind(&data_dir.join(LEAVE_SOCKET)).await;
    let users = [0, rustix::process::geteuid().as_raw()];
    loop {
        let Ok((mut stream, _)) = listener.accept().await else {
            sleep(TIMEOUT).await;
            continue;
        };
        let mut request = [0; LEAVE_REQUEST.len()];
        if stream
            .peer_cred()
            .is_ok_and(|peer| users.contains(&peer.uid()))
            && let Ok(Ok(_)) = timeout(TIMEOUT, stream.read_exact(&mut request)).await
            && request == LEAVE_REQUEST
        {
            let json = serde_json::to_vec(&agent.leave().await).expect("a text");
            let _ = timeout(TIMEOUT, stream.write_all(&json)).await;
        }
    }
}
