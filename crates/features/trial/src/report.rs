//! The report, which is also the JSON output and the source of the metrics.

use std::sync::Mutex;

use serde::Serialize;

use crate::lock;
use crate::store::Store;

const NOT_PROVEN: &str = "A trial does not test transaction conditions, read load, watchers, \
    failover or your clients. The copy serves nobody, so a member needs more memory, and the \
    trial's CPU use predicts nothing.";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Outcome {
    #[default]
    Unverified,
    Verified,
    /// The copy differs from the source.
    Mismatch,
    /// The source's members differ from each other.
    Diverged,
}

/// `docs/migrate/trial.md` describes the fields.
#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Report {
    pub result: Outcome,
    pub error: Option<String>,
    pub cluster: String,
    pub source: SourceReport,
    pub keys: u64,
    pub revision: i64,
    pub source_revision: i64,
    pub snapshot_revision: i64,
    pub verified_revision: i64,
    pub checks: u64,
    /// The endpoints whose data the last check has compared with the copy.
    pub compared: Vec<String>,
    /// `None` without backups.
    pub encrypted: Option<bool>,
    pub lag_seconds: f64,
    pub gaps: u64,
    pub last_gap: Option<(i64, i64)>,
    pub disk_bytes: u64,
    pub memory_bytes: Option<u64>,
    pub space: top::Space,
    pub blockers: Vec<String>,
    pub warnings: Vec<String>,
    pub client_changes: Vec<String>,
    pub backups: Option<BackupReport>,
    pub not_proven: &'static str,
}

/// The followed member.
#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct SourceReport {
    pub endpoint: String,
    pub version: String,
    pub is_leader: bool,
    pub disk_bytes: Option<u64>,
    pub disk_bytes_in_use: Option<u64>,
    pub memory_bytes: Option<u64>,
}

#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct BackupReport {
    pub timeline: Option<u32>,
    pub restorable_revision: Option<i64>,
    pub behind_seconds: f64,
    pub users_as_of: String,
    /// The revisions on both sides of the newest gap.
    pub last_gap: Option<(i64, i64)>,
    pub conflicting_timelines: u64,
    pub failures: u64,
    pub error: Option<String>,
}

/// Adds the current figures to the results of the last check.
pub(crate) fn current(checked: &Mutex<Report>, store: &Store) -> Report {
    let (view, marker) = (store.view(), store.dir.marker());
    let checked = lock(checked).clone();
    let lag_ms = lock(&store.lag).ms(store.uptime_ms());
    let source_revision = lock(&store.lag).source_revision;
    let status = store.uploader(|uploader, now| uploader.status(now));
    let changes = migrate::client_changes(view.cluster_version().version, view.auth().is_enabled());
    Report {
        cluster: format!("{:x}", marker.cluster_id),
        keys: view.readable_key_count(),
        revision: view.revision(),
        source_revision: source_revision.max(view.revision()),
        snapshot_revision: marker.snapshot_revision,
        verified_revision: marker.verified_revision,
        lag_seconds: lag_ms as f64 / 1e3,
        gaps: marker.gaps,
        last_gap: marker.last_gap,
        disk_bytes: store.dir.store_bytes(),
        memory_bytes: machine::process::usage().map(|usage| usage.resident_bytes),
        client_changes: changes.iter().map(ToString::to_string).collect(),
        backups: status.map(|status| BackupReport {
            timeline: status.timeline.map(|timeline| timeline.number),
            restorable_revision: status.restorable.map(|point| point.revision),
            behind_seconds: (status.behind_ms + lag_ms) as f64 / 1e3,
            users_as_of: archive::log_messages::time(marker.users_ms),
            last_gap: status
                .gap
                .map(|gap| (gap.after.revision, gap.until.revision)),
            conflicting_timelines: status.conflicts,
            failures: status.failures,
            error: status
                .last_error
                .or(status.corruption.map(|problem| problem.what)),
        }),
        not_proven: NOT_PROVEN,
        ..checked
    }
}
