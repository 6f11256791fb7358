//! The metrics of backups. A member without backups has none; a follower has zeros, except for
//! its own check.

use std::fmt::Display;

use member::backups::Status;
use transport::metrics::Lines;

use super::{Now, Row, row};

fn put<V: Display>(lines: &mut Lines, now: &Now, value: fn(Status) -> V) {
    if let Some(status) = now.member.backup_status() {
        lines.put(&[], value(status));
    }
}

#[rustfmt::skip]
pub(super) const TABLE: &[Row] = &[
    row("quorate_backup_uploading", "gauge", "Whether this member is the backup uploader (1) or not (0).",
        |lines, now| put(lines, now, |status| u8::from(status.is_uploading))),
    row("quorate_backup_restorable_age_seconds", "gauge", "Seconds since the latest restorable point was current. 0 if every change is backed up.",
        |lines, now| put(lines, now, |status| status.behind_ms as f64 / 1e3)),
    row("quorate_backup_restorable_revision", "gauge", "Revision of the latest restorable point.",
        |lines, now| put(lines, now, |status| status.restorable.map_or(0, |point| point.revision))),
    row("quorate_backup_proof_age_seconds", "gauge", "Seconds since the last successful restore test or, without one, since this member became leader.",
        |lines, now| put(lines, now, |status| status.unverified_ms as f64 / 1e3)),
    row("quorate_backup_base_overdue_seconds", "gauge", "Seconds since a pending full backup first failed. 0 if none is overdue.",
        |lines, now| put(lines, now, |status| status.full_backup_overdue_ms as f64 / 1e3)),
    row("quorate_backup_objects", "gauge", "Number of objects in the backup repository at the last listing.",
        |lines, now| put(lines, now, |status| status.objects)),
    row("quorate_backup_undeletable_objects", "gauge", "Number of obsolete objects that the last cleanup left because the repository refused deletions.",
        |lines, now| put(lines, now, |status| status.undeletable)),
    row("quorate_backup_conflicting_timelines", "gauge", "Number of timelines in the repository that another cluster wrote, or that have data missing from this cluster.",
        |lines, now| put(lines, now, |status| status.conflicts)),
    row("quorate_backup_follower_check_failed", "gauge", "1 if this follower can't use the repository, or does not see the leader's uploads in its directory.",
        |lines, now| put(lines, now, |status| u8::from(!status.is_uploading && status.last_error.is_some()))),
    row("quorate_backup_bases_total", "counter", "Total number of full backups uploaded by this member.",
        |lines, now| put(lines, now, |status| status.full_backups)),
    row("quorate_backup_failures_total", "counter", "Total number of failed uploads, listings, cleanups and restore tests.",
        |lines, now| put(lines, now, |status| status.failures)),
    row("quorate_backup_damages_total", "counter", "Total number of times this member found corruption in the backups.",
        |lines, now| put(lines, now, |status| status.corruptions)),
];
