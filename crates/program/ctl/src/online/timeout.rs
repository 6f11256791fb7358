//! Explains a timeout to a user at a terminal. Scripts get only etcd's message.

use std::io::IsTerminal as _;
use std::time::Duration;

use clap::ArgMatches;
use cli::CommandError;
use cli::flags::Given as _;
use client::Endpoint;
use client::http1::Http;
use futures_util::future::join_all;
use proto::error;

/// The longest delay that the explanation adds.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Appends the cause if the command timed out on a connection that was established.
pub(super) async fn explain(mut failure: CommandError, given: &ArgMatches) -> CommandError {
    // Commands wrap these errors in texts of their own.
    let timeouts = [error::CONTEXT_DEADLINE_EXCEEDED, error::TIMEOUT];
    let is_timeout = timeouts
        .iter()
        .any(|timeout| failure.text.contains(timeout.text));
    if is_timeout && failure.reason.is_none() && std::io::stderr().is_terminal() {
        if has_leader(given).await == Some(false) {
            failure.text += "\nThe member has no leader: it cannot reach a quorum of the cluster.";
        }
        failure.text += "\nRun \"quorate status\" with the same connection flags for a diagnosis.";
    }
    failure
}

/// Whether any endpoint has a leader. Reads the metrics, because a login would need a quorum.
async fn has_leader(given: &ArgMatches) -> Option<bool> {
    if !given.text("discovery-srv").is_empty() {
        return None;
    }
    let http = Http::new(super::session::tls(given, "").ok()?.as_ref(), TIMEOUT).ok()?;
    let mut endpoints: Vec<_> = given
        .list("endpoints")
        .into_iter()
        .map(Endpoint::in_list)
        .collect();
    Endpoint::follow_first(&mut endpoints);
    let ask = async |endpoint| {
        let request = http::Request::get("/metrics")
            .body(bytes::Bytes::new())
            .ok()?;
        let response = tokio::time::timeout(TIMEOUT, http.send(endpoint, request)).await;
        let page = response.ok()?.ok()?.into_body();
        health::Metrics(String::from_utf8_lossy(&page).into_owned()).has_leader()
    };
    join_all(endpoints.iter().map(ask))
        .await
        .into_iter()
        .max()?
}
