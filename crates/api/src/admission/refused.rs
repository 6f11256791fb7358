//! Says in the log why calls get the error "too many requests".

use std::cell::Cell;
use std::time::{Duration, Instant};

use proto::error;
use proto::methods::Method;
use transport::grpc::status::Status;

use crate::call::Call;

/// Time between two lines of a connection thread.
const PAUSE: Duration = Duration::from_secs(1);
/// More committed entries than this wait to be applied. Source: `replica`, which refuses proposals
/// then.
const APPLY_GAP: u64 = 5_000;

/// Refused calls of one connection thread.
#[derive(Debug, Default)]
pub struct Refusals {
    logged: Cell<Option<Instant>>,
    /// Calls refused since the last line.
    count: Cell<u64>,
}

/// Notes a call that has failed with `status`.
pub fn note(call: &Call, status: &Status) {
    let is_unanswered_write =
        call.response_budget.was_lacking.get() && status.message == error::TIMEOUT.text;
    if status.message != error::TOO_MANY_REQUESTS.text && !is_unanswered_write {
        return;
    }
    let Refusals { logged, count } = &*call.shard.refusals;
    count.set(count.get() + 1);
    if logged.get().is_some_and(|at| at.elapsed() < PAUSE) {
        return;
    }
    logged.set(Some(Instant::now()));
    let calls = count.take();
    tracing::warn!(
        remote = call.caller.address(),
        "response type" = call.method.info().path,
        reason = reason(call),
        calls,
        "refused calls: too many requests"
    );
}

fn reason(call: &Call) -> &'static str {
    let raft = call.member().raft.get();
    match call.method {
        _ if call.response_budget.was_lacking.get() => {
            "clients have not read their earlier large answers, and there is no memory for more"
        }
        Method::Authenticate | Method::UserAdd | Method::UserChangePassword => {
            "too many passwords wait to be checked, for all clients or for this one's address"
        }
        Method::Snapshot | Method::Hash | Method::HashKV | Method::Defragment => {
            "too many calls at once that read all data"
        }
        Method::Range | Method::RangeStream => {
            "too many ranges over many keys wait, most of them of this client"
        }
        _ if call.member().settings().memory.is_short() => "memory is short",
        _ if raft.committed.saturating_sub(raft.applied) > APPLY_GAP => {
            "this member applies entries more slowly than the cluster commits them"
        }
        _ => "too many writes wait: the disks are too slow for so many, or there is no leader",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::call::tests::call;

    #[tokio::test]
    async fn refused_calls_are_counted_and_share_a_line() {
        let call = call(Method::Put, &[]);
        note(&call, &Status::from(&error::NO_SPACE));
        assert!(call.shard.refusals.logged.get().is_none());
        for _ in 0..3 {
            note(&call, &Status::from(&error::TOO_MANY_REQUESTS));
        }
        assert!(call.shard.refusals.logged.get().is_some());
        assert_eq!(call.shard.refusals.count.get(), 2, "one is in the line");
    }
}
