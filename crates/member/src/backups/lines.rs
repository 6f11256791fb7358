//! The log lines of backups.

use std::time::Duration;

use backup::{Conflict, Note};

pub(super) fn time(time_ms: u64) -> String {
    go::rfc3339::seconds(Duration::from_millis(time_ms)).to_string()
}

pub(super) fn log(note: &Note) {
    let elapsed = |ms: &u64| go::show_elapsed(Duration::from_millis(*ms));
    match note {
        Note::Began(line) => tracing::info!(folder = %line, "began a new line of backups"),
        Note::Continued(line) => tracing::info!(folder = %line, "continues the backups"),
        Note::Suspect(finding) => tracing::warn!(
            %finding,
            "the newest base of the backups is older than a corruption alarm; a new base follows"
        ),
        Note::Based(at) => {
            tracing::info!(
                index = at.index,
                revision = at.revision,
                "stored a base of the backups"
            );
        }
        Note::Proven => tracing::info!("restored the newest backup, and found it right"),
        Note::Recovered => tracing::info!("backups work again"),
        Note::Gap(good) => tracing::warn!(
            "last-good-point" = good.map_or("none".to_owned(), |good| good.text(&time)),
            "the backups have a gap; a new base follows, and the moments between can't be restored"
        ),
        Note::Damaged(problem) => tracing::error!(
            damage = problem.text(&time),
            "found damage in the backups; a new base follows. Check the store, and what else writes to it"
        ),
        Note::Failed(why) => tracing::warn!(
            error = why,
            "backups fail; the cluster goes on, and this member keeps trying"
        ),
        Note::Unusable(why) => tracing::warn!(
            error = why,
            "this follower could not continue the backups if it became the leader"
        ),
        Note::Undeletable(why) => tracing::warn!(
            error = why,
            "the backup repository refuses deletions; backups continue. If it is append-only on purpose, give it a lifecycle rule"
        ),
        Note::Conflict(Conflict::StartedOver, line, end) => tracing::warn!(
            folder = %line,
            "newest-point" = end.text(&time),
            "the backup repository has data that this cluster lacks. If the cluster lost its data, stop it and run `quorate backup \
             restore --line {}`. If the data is another cluster's, give each cluster its own --backup-url. That timeline is kept",
            line.number
        ),
        Note::Conflict(Conflict::Concurrent, line, end) => tracing::warn!(
            folder = %line,
            "newest-point" = end.text(&time),
            "another cluster has written to this backup repository; give each cluster its own --backup-url. That timeline is kept, \
             and a restore needs --line"
        ),
        Note::Slow(ms) => tracing::warn!(
            behind = elapsed(ms),
            "backups are behind; the store is slow or does not answer"
        ),
        Note::ClockWentBack(ms) => tracing::warn!(
            by = elapsed(ms),
            "the clock went back; a restore to a time that occurs twice will ask which one is meant"
        ),
    }
}
