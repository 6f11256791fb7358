//! `cluster-health`: asks every member whether it is healthy.

use std::time::Duration;

use bytes::Bytes;
use clap::{ArgMatches, Command};
use cli::flags::{Given as _, rest, switch};
use cli::{CommandError, say};
use client::{Vantage, dialable};
use http::Response;
use serde_json::Value;

use super::members::{Member, Members};
use super::session::{NOT_HEALTHY, SERVER_ERROR, Session};

/// Pause between two rounds with `--forever`.
const PAUSE: Duration = Duration::from_secs(10);

pub(super) fn command() -> Command {
    Command::new("cluster-health")
        .about("check the health of the etcd cluster")
        .arg(rest())
        .arg(
            switch(
                "forever",
                "forever check the health every 10 second until CTRL+C",
            )
            .short('f'),
        )
}

pub(super) async fn run(given: &ArgMatches) -> Result<(), CommandError> {
    let session = Session::without_sync(given)?;
    let Members { members } = session.get("/v2/members").await.map_err(|why| {
        say!("cluster may be unhealthy: failed to list members");
        why.exit(SERVER_ERROR)
    })?;
    let from = Vantage::of_client(session.answered(), members.len());
    let checking = async {
        loop {
            let mut healthy = 0;
            for member in &members {
                healthy += usize::from(is_healthy(&session, member, from).await);
            }
            let is_complete = healthy == members.len();
            say!(
                "{}",
                match healthy {
                    _ if is_complete => "cluster is healthy",
                    0 => "cluster is unavailable",
                    _ => "cluster is degraded",
                }
            );
            if !given.is_on("forever") {
                return if is_complete {
                    Ok(())
                } else {
                    Err(CommandError::bare("", NOT_HEALTHY))
                };
            }
            say!("\nnext check after 10 second...\n");
            tokio::time::sleep(PAUSE).await;
        }
    };
    tokio::select! {
        outcome = checking => outcome,
        _ = tokio::signal::ctrl_c(), if given.is_on("forever") => Ok(()),
    }
}

/// Asks one member, at the first of its URLs that answers.
async fn is_healthy(session: &Session, member: &Member, from: Vantage<'_>) -> bool {
    let Member {
        id, client_urls, ..
    } = member;
    if client_urls.is_empty() {
        say!("member {id} is unreachable: no available published client urls");
        return false;
    }
    // The output has the advertised URL, as in etcd.
    let addresses = dialable(client_urls, &member.peer_urls, from);
    for (url, address) in client_urls.iter().zip(&addresses) {
        let answer = session.get_from(address, "/health").await;
        match answer.and_then(|answer| says_healthy(&answer)) {
            Ok(true) => {
                say!("member {id} is healthy: got healthy result from {url}");
                return true;
            }
            Ok(false) => {
                say!("member {id} is unhealthy: got unhealthy result from {url}");
                return false;
            }
            Err(why) => say!("failed to check the health of member {id} on {url}: {why}"),
        }
    }
    let urls = client_urls.join(" ");
    say!("member {id} is unreachable: [{urls}] are all unreachable");
    false
}

/// Old servers answer with a text, newer ones with a flag.
fn says_healthy(answer: &Response<Bytes>) -> Result<bool, String> {
    let answer: Value = serde_json::from_slice(answer.body()).map_err(|why| why.to_string())?;
    Ok(match answer.get("health") {
        Some(Value::Bool(is_healthy)) => *is_healthy,
        Some(Value::String(text)) => text == "true",
        _ => false,
    })
}
