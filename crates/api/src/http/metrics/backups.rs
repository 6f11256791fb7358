//! The metrics of backups. A member without backups has none; a follower has zeros, except for
//! its own check.

use std::fmt::Display;

use member::backups::Status;
use transport::metrics::Lines;

use super::{Now, Row, row};

fn put<V: Display>(lines: &mut Lines, now: &Now, value: fn(Status) -> V) {
    if let Some(backups) = &now.member.backups {
        lines.put(&[], value(backups.status()));
    }
}

#[rustfmt::skip]
pub(super) const TABLE: &[Row] = &[
    row("quorate_backup_uploading", "gauge", "Whether this member is the one that uploads backups. 1 if it is, 0 if not.",
        |lines, now| put(lines, now, |status| u8::from(status.is_uploading))),
    row("quorate_backup_restorable_age_seconds", "gauge", "Time since the newest restorable point was the current state. 0 while the backups have every change.",
        |lines, now| put(lines, now, |status| status.behind_ms as f64 / 1e3)),
    row("quorate_backup_restorable_revision", "gauge", "Revision of the newest restorable point.",
        |lines, now| put(lines, now, |status| status.restorable.map_or(0, |point| point.revision))),
    row("quorate_backup_proof_age_seconds", "gauge", "Time since a member last restored the backups and found them right; before that, since this one leads.",
        |lines, now| put(lines, now, |status| status.unproven_ms as f64 / 1e3)),
    row("quorate_backup_base_overdue_seconds", "gauge", "Time since a copy of all data that is still due first failed. 0 without one.",
        |lines, now| put(lines, now, |status| status.base_overdue_ms as f64 / 1e3)),
    row("quorate_backup_objects", "gauge", "Objects in the backups at the last listing.",
        |lines, now| put(lines, now, |status| status.objects)),
    row("quorate_backup_undeletable_objects", "gauge", "Surplus objects that the last cleanup left because the repository refused deletions.",
        |lines, now| put(lines, now, |status| status.undeletable)),
    row("quorate_backup_conflicting_timelines", "gauge", "Timelines in the repository that another cluster has written, or that have data which this cluster lacks.",
        |lines, now| put(lines, now, |status| status.conflicts)),
    row("quorate_backup_follower_check_failed", "gauge", "1 if this follower can't use the repository, or does not see the leader's uploads in its directory.",
        |lines, now| put(lines, now, |status| u8::from(!status.is_uploading && status.trouble.is_some()))),
    row("quorate_backup_bases_total", "counter", "Copies of all data that this member has stored.",
        |lines, now| put(lines, now, |status| status.bases)),
    row("quorate_backup_failures_total", "counter", "Uploads, listings, clean-ups and proofs that could not be done.",
        |lines, now| put(lines, now, |status| status.failures)),
    row("quorate_backup_damages_total", "counter", "Times that this member has found damage in the backups.",
        |lines, now| put(lines, now, |status| status.damages)),
];
