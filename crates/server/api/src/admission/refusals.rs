//! Counts refused requests, and logs the reason behind the error "too many requests".

use std::cell::Cell;
use std::time::{Duration, Instant};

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
}

/// Logs why a host may not make a change. The client gets only etcd's "permission denied".
pub(crate) fn denied(client: &impl Client, user: &str, key: &[u8], reason: &'static str) {
    let logged = &client.shard().limits.refusals.denial_logged;
    if logged.get().is_none_or(|at| at.elapsed() >= PAUSE) {
        logged.set(Some(Instant::now()));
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
    if logged.get().is_none_or(|at| at.elapsed() >= PAUSE) {
        logged.set(Some(Instant::now()));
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
