//! The metrics that all optional features have.

use transport::metrics::Lines;

use super::{Now, Row, row};

fn panics(lines: &mut Lines, now: &Now) {
    let tracing = now.shard.traces.as_ref().map(|traces| traces.boundary());
    for boundary in now.member.boundaries().chain(tracing) {
        lines.put(&[("feature", boundary.feature())], boundary.panics());
    }
}

#[rustfmt::skip]
pub(super) const TABLE: &[Row] = &[
    row("quorate_feature_panics_total", "counter", "Total number of recovered panics in backups, certificates, console, services, tracing or witness.",
        panics),
];
