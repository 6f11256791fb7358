//! Turns the uploader's events into log messages.

use std::time::Duration;

use backup::{Conflict, UploaderEvent};

/// Formats a Unix time in milliseconds.
pub fn time(time_ms: u64) -> String {
    go::rfc3339::seconds(Duration::from_millis(time_ms)).to_string()
}

pub fn log(event: &UploaderEvent) {
    let elapsed = |ms: &u64| go::show_elapsed(Duration::from_millis(*ms));
    match event {
        UploaderEvent::Began(timeline) => {
            tracing::info!(folder = %timeline, "started a new backup timeline")
        }
        UploaderEvent::Continued(timeline) => tracing::info!(folder = %timeline, "resumed backups"),
        UploaderEvent::Suspect(finding) => tracing::warn!(
            %finding,
            "the latest full backup predates a corruption alarm; taking a new one"
        ),
        UploaderEvent::FullBackupStored(at) => {
            tracing::info!(
                index = at.index,
                revision = at.revision,
                "uploaded a full backup"
            );
        }
        UploaderEvent::RestoreTested => tracing::info!("restore test of the latest backup passed"),
        UploaderEvent::Recovered => tracing::info!("backups have recovered"),
        UploaderEvent::Gap(good) => tracing::warn!(
            "last-good-point" = good.map_or("none".to_owned(), |good| good.text(&time)),
            "the backups have a gap, which cannot be restored; taking a new full backup"
        ),
        UploaderEvent::Corrupt(problem) => tracing::error!(
            damage = problem.text(&time),
            "found corruption in the backups; taking a new full backup. Check the repository and anything else that writes to it"
        ),
        UploaderEvent::Failed(why) => tracing::warn!(
            error = why,
            "backups are failing and will be retried; the cluster keeps running"
        ),
        UploaderEvent::Unusable(why) => tracing::warn!(
            error = why,
            "this follower could not continue the backups if it became the leader"
        ),
        UploaderEvent::Undeletable(why) => tracing::warn!(
            error = why,
            "the backup repository refuses deletions; backups continue. If it is append-only on purpose, give it a lifecycle rule"
        ),
        UploaderEvent::Conflict(Conflict::StartedOver, timeline, end) => tracing::warn!(
            folder = %timeline,
            "newest-point" = end.text(&time),
            "the backup repository has data that this cluster lacks. If the cluster lost its data, stop it and run `quorate backup \
             restore --timeline {}`. If the data is another cluster's, give each cluster its own --backup-url. That timeline is kept",
            timeline.number
        ),
        UploaderEvent::Conflict(Conflict::Concurrent, timeline, end) => tracing::warn!(
            folder = %timeline,
            "newest-point" = end.text(&time),
            "another cluster has written to this backup repository; give each cluster its own --backup-url. That timeline is kept, \
             and a restore needs --timeline"
        ),
        UploaderEvent::Slow(ms) => tracing::warn!(
            behind = elapsed(ms),
            "backups are lagging; the repository is slow or not responding"
        ),
        UploaderEvent::ClockWentBack(ms) => tracing::warn!(
            by = elapsed(ms),
            "the clock went backwards; restoring to a time that occurs twice requires --occurrence"
        ),
    }
}
