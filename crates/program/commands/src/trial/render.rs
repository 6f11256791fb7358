//! The text form of a trial's report.

use cli::harmless;
use cli::output::columns;
use storage::human::size;
use trial::{BackupReport, Outcome, Report};

use crate::repository::source::TRIAL_LIMITS;
use crate::top_tables::space_table;

const PREFIXES_MAX: usize = 10;

pub(super) fn text(report: &Report) -> String {
    let blockers = match report.result {
        _ if !report.blockers.is_empty() => list("Migration blockers", &report.blockers),
        Outcome::Verified => {
            "No migration blocker found. `quorate migrate check` also examines etcd's files."
                .to_owned()
        }
        _ => String::new(),
    };
    let mut parts = vec![
        summary(report),
        sizes(report),
        space_table(&report.space, PREFIXES_MAX)
            .trim_end()
            .to_owned(),
        blockers,
        list("Warnings", &report.warnings),
        list(
            "Changes for clients after a migration",
            &report.client_changes,
        ),
        report.not_proven.replace(". ", ".\n"),
    ];
    parts.retain(|part| !part.is_empty());
    parts.join("\n\n") + "\n"
}

/// Shows the first line of each item.
fn list(title: &str, items: &[String]) -> String {
    if items.is_empty() {
        return String::new();
    }
    let lines = items.iter().filter_map(|item| item.lines().next());
    lines.fold(format!("{title}:"), |text, line| {
        text + "\n  - " + &harmless(line)
    })
}

fn summary(report: &Report) -> String {
    let result = match report.result {
        Outcome::Verified => "verified: the last comparison found no difference",
        Outcome::Unverified => "not verified in this run",
        Outcome::Mismatch => "MISMATCH: the copy differs from the source",
        Outcome::Diverged => "DIVERGED: the source's members differ from each other",
    };
    let mut rows = vec![
        ("Result", result.to_owned()),
        (
            "Copy",
            format!(
                "{} keys of cluster {}, at revision {}",
                report.keys, report.cluster, report.revision
            ),
        ),
    ];
    if report.verified_revision > 0 {
        let (revision, snapshot) = (report.verified_revision, report.snapshot_revision);
        let replayed = revision - snapshot;
        rows.push((
            "Verified",
            format!("up to revision {revision}: a snapshot at {snapshot}, and {replayed} replayed"),
        ));
    }
    if !report.compared.is_empty() {
        rows.push(("Compared", report.compared.join(", ")));
    }
    let source = &report.source;
    if !source.endpoint.is_empty() {
        let role = if source.is_leader {
            "leader"
        } else {
            "follower"
        };
        rows.push((
            "Source",
            format!("{} ({role}, version {})", source.endpoint, source.version),
        ));
        let behind = report.source_revision - report.revision;
        rows.push((
            "Lag",
            format!("{:.1} s, {behind} revisions", report.lag_seconds),
        ));
    }
    if let Some((after, until)) = report.last_gap {
        rows.push((
            "Gaps",
            format!(
                "{}, the last between revisions {after} and {until}",
                report.gaps
            ),
        ));
    }
    match &report.backups {
        Some(backups) => rows.extend(
            ["Backups"]
                .into_iter()
                .chain(std::iter::repeat(""))
                .zip(backup_lines(backups, report.encrypted == Some(true))),
        ),
        None => rows.push((
            "Backups",
            "off; --backup-url adds point-in-time recovery".to_owned(),
        )),
    }
    let rows: Vec<_> = rows
        .iter()
        .map(|(name, value)| [(*name).to_owned(), harmless(value)])
        .collect();
    columns(&rows).join("\n")
}

fn backup_lines(backups: &BackupReport, is_encrypted: bool) -> Vec<String> {
    let mut lines = vec![match backups.restorable_revision.zip(backups.timeline) {
        Some((revision, timeline)) => format!(
            "restorable up to revision {revision} in timeline {timeline}, with the users of {}",
            backups.users_as_of
        ),
        None => "no restore point confirmed in this run".to_owned(),
    }];
    lines.push(if is_encrypted {
        "encrypted".to_owned()
    } else {
        "NOT encrypted; see --backup-recipients".to_owned()
    });
    lines.extend(backups.error.as_ref().map(|why| format!("FAILING: {why}")));
    if let Some((after, until)) = backups.last_gap {
        lines.push(format!("gap between revisions {after} and {until}"));
    }
    if backups.conflicting_timelines > 0 {
        lines.push("the repository has another history; a restore needs --timeline".to_owned());
    }
    lines.push(TRIAL_LIMITS.to_owned());
    lines
}

fn sizes(report: &Report) -> String {
    let show = |bytes: Option<u64>| bytes.map_or("unknown".to_owned(), size);
    let source = &report.source;
    let in_use = source
        .disk_bytes_in_use
        .map_or(String::new(), |bytes| format!(" ({} in use)", size(bytes)));
    let rows = [
        ["", "SOURCE", "COPY"].map(str::to_owned),
        [
            "Disk".to_owned(),
            show(source.disk_bytes) + &in_use,
            size(report.disk_bytes),
        ],
        [
            "Memory".to_owned(),
            show(source.memory_bytes),
            show(report.memory_bytes),
        ],
    ];
    columns(&rows).join("\n")
}
