//! The metrics that all optional features have.

use transport::metrics::Lines;

use super::{Now, Row, row};

fn panics(lines: &mut Lines, now: &Now) {
    let (member, metrics) = (now.member, now.metrics);
    let boundaries = [
        member.backups.as_ref().map(|backups| backups.boundary()),
        member
            .settings()
            .managed
            .as_ref()
            .map(|managed| &managed.boundary),
        (member.raft.get().witness).map(|_| &member.witness.boundary),
        Some(&metrics.console),
        Some(&metrics.services),
        member.traces.as_ref().map(|traces| traces.boundary()),
    ];
    for boundary in boundaries.into_iter().flatten() {
        lines.put(&[("feature", boundary.feature())], boundary.panics());
    }
}

#[rustfmt::skip]
pub(super) const TABLE: &[Row] = &[
    row("quorate_feature_panics_total", "counter", "Total number of recovered panics in backups, certificates, console, services, tracing or witness.",
        panics),
];
