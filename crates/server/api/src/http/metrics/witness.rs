//! The metrics of the witness. They are zero in a cluster without one, and on a learner.

use member::overview::witness_report;
use transport::metrics::Lines;

use super::{Now, Row, counter, gauge, row};

/// The only reason that also has a series while it does not apply.
const UNREACHABLE: &str = "unreachable";

fn problems(lines: &mut Lines, now: &Now) {
    let problem = witness_report(now.member).and_then(|witness| witness.problem);
    if let Some(reason) = &problem {
        lines.put(&[("reason", reason)], 1);
    }
    if problem.as_deref() != Some(UNREACHABLE) {
        lines.put(&[("reason", UNREACHABLE)], 0);
    }
}

#[rustfmt::skip]
pub(super) const TABLE: &[Row] = &[
    gauge("quorate_witness_enabled", "1 if this member votes in a cluster with a witness.",
        |now| now.raft.witness.is_some().into()),
    gauge("quorate_witness_ready", "1 if this member would continue if the other one failed.",
        |now| now.raft.witness.is_some_and(|status| status.is_ready).into()),
    gauge("quorate_witness_alone", "1 if this member commits alone, so writes have only one copy.",
        |now| now.raft.witness.is_some_and(|status| status.is_alone).into()),
    row("quorate_witness_problem", "gauge", "1 if the witness would not vote for this member.",
        problems),
    counter("quorate_witness_requests_total", "Total number of requests to the witness store.",
        |now| now.member.witness.requests.get()),
    counter("quorate_witness_failures_total", "Total number of failed witness store requests.",
        |now| now.member.witness.failures.get()),
];
