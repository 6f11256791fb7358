//! Counts refused requests, and logs the reason behind the error "too many requests".

use std::cell::Cell;
use std::time::{Duration, Instant};

use http::{HeaderMap, HeaderValue};
use member::Overload;

use super::Client;

/// Minimum interval between two log lines of a connection thread.
const PAUSE: Duration = Duration::from_secs(1);

/// Refused calls of one connection thread.
#[derive(Debug, Default)]
pub(crate) struct Refusals {
    logged: Cell<Option<Instant>>,
    /// Calls refused since the last line.
    count: Cell<u64>,
    denial_logged: Cell<Option<Instant>>,
    page_logged: Cell<Option<Instant>>,
}

/// Whether the pause after the last line is over. If so, starts the next one.
fn is_due(logged: &Cell<Option<Instant>>) -> bool {
    let is_due = logged.get().is_none_or(|at| at.elapsed() >= PAUSE);
    if is_due {
        logged.set(Some(Instant::now()));
    }
    is_due
}

/// Logs a request that is refused for its host name or origin, because a page cannot read why.
pub(crate) fn log_refused_page(client: &impl Client, headers: &HeaderMap, reason: &'static str) {
    if is_due(&client.shard().limits.refusals.page_logged) {
        let header = |name: &str| {
            let value = headers
                .get(name)
                .map(HeaderValue::as_bytes)
                .unwrap_or_default();
            String::from_utf8_lossy(&value[..value.len().min(256)])
        };
        tracing::warn!(
            remote = client.caller().address(),
            host = &*header("host"),
            origin = &*header("origin"),
            reason,
            "refused an HTTP request"
        );
    }
}

/// Logs why a host may not make a change. The client gets only etcd's "permission denied".
pub(crate) fn denied(client: &impl Client, user: &str, key: &[u8], reason: &'static str) {
    if is_due(&client.shard().limits.refusals.denial_logged) {
        tracing::warn!(
            remote = client.caller().address(),
            user,
            key = &*String::from_utf8_lossy(&key[..key.len().min(256)]),
            reason,
            "denied a host's request"
        );
    }
}

/// Counts and logs a refusal. Returns the reason to report to the client, which differs if its
/// write was already applied.
pub(crate) fn note(client: &impl Client, why: Overload) -> Overload {
    let why = if client.has_written() {
        Overload::ResponseOfWrite
    } else {
        why
    };
    client.shard().member.metrics.refused[why as usize].inc();

    let Refusals { logged, count, .. } = &client.shard().limits.refusals;
    count.set(count.get() + 1);
    if is_due(logged) {
        let calls = count.take();
        tracing::warn!(
            remote = client.caller().address(),
            "response type" = client.what(),
            reason = why.reason(),
            calls,
            "refused calls: too many requests"
        );
    }
    why
}

#[cfg(test)]
mod tests {
    use proto::methods::Method;

    use super::*;
    use crate::call::tests::call;

    #[tokio::test]
    async fn refused_calls_are_counted_and_share_a_line() {
        let call = call(Method::Put, &[]);
        for _ in 0..3 {
            note(&call, Overload::Memory);
        }
        let refusals = &call.shard.limits.refusals;
        assert!(refusals.logged.get().is_some());
        assert_eq!(refusals.count.get(), 2, "one is in the line");
        assert_eq!(
            call.member().metrics.refused[Overload::Memory as usize].get(),
            3
        );
    }
}
