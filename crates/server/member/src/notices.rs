//! Problems that need an operator. One call logs a problem and makes it a finding of `quorate status`.
//!
//! There is at most one notice per topic. It ends when it is cleared, or is no longer repeated.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

const LOG_EVERY: Duration = Duration::from_secs(30);
/// Shortest interval between log lines with different reasons. Shorter waits are normal.
const SETTLE: Duration = Duration::from_secs(2);
const TEXT_CHARS_MAX: usize = 800;

/// The subject of a notice, and its policy.
#[derive(Clone, Copy, Debug)]
pub struct Topic {
    name: &'static str,
    /// Time before it is first logged and shown.
    delay: Duration,
    /// Time after the last report at which it expires.
    lifetime: Duration,
    is_advice: bool,
}

impl Topic {
    pub const BOOTSTRAP: Topic = Topic::wait("bootstrap");
    pub const FOUNDERS: Topic = Topic::wait("missing-members").advice();
    pub const SEPARATE: Topic = Topic::lasting(health::Notice::SEPARATE);
    pub const ADDED_AS_NEW: Topic = Topic::lasting(health::Notice::ADDED_AS_NEW);
    pub const OLD_RELEASE: Topic = Topic::lasting(health::Notice::OLD_RELEASE);
    pub const IGNORED_OPTIONS: Topic = Topic::lasting("ignored-options").advice();
    pub const BACKUP_KEY: Topic = Topic::lasting("backup-key");
    pub const FORMING: Topic = Topic::wait("forming");
    pub const PROMOTION: Topic = Topic::wait("promotion");
    pub const SCALE_DOWN: Topic = Topic::wait("scale-down");
    pub const REGISTRATION: Topic = Topic::wait("registration");
    pub const RENEWAL: Topic = Topic::recurring("certificate-renewal");
    pub const ROTATION: Topic = Topic::recurring("ca-rotation");
    pub const RECORDS: Topic = Topic::wait("certificate-records");
    pub const HIDDEN_V2: Topic = Topic::lasting("hidden-v2-keys").advice();
    pub const ROOT_PASSWORD: Topic = Topic::recurring("root-password");
    pub const QUOTA: Topic = Topic::recurring("quota");
    pub const TLS_FILES: Topic = Topic::lasting("tls-files");
    pub const TOKEN_KEYS: Topic = Topic::lasting("token-keys");
    pub const MOVE: Topic = Topic::recurring("move");
    pub const EARLIER_CLUSTER: Topic = Topic::recurring("earlier-cluster");
    pub const DIVERGED: Topic = Topic::recurring("diverged-follower");
    pub const DROPPED_WRITES: Topic = Topic::recurring("dropped-writes");
    pub const AUDIT: Topic = Topic::recurring("audit-log");
    pub const OLD_DATA: Topic = Topic::lasting("old-data").advice();
    pub const CLOCK: Topic = Topic::recurring("clock-drift").advice();
    pub const PEER_URLS: Topic = Topic::lasting("peer-urls");
    pub const SLOW_DISK: Topic = Topic::lasting("slow-disk").advice();
    pub const DATA_DISK: Topic = Topic::lasting(health::Notice::DATA_DISK);
    pub const DISK_SPACE: Topic = Topic::lasting("disk-space");
    pub const DISK_LIMIT: Topic = Topic::lasting(health::Notice::DISK_LIMIT);
    pub const DISK_QUOTA: Topic = Topic::lasting("disk-quota");
    pub const SNAPSHOT_SPACE: Topic = Topic::recurring("snapshot-space");
    pub const ENDED_DOWNLOADS: Topic = Topic::recurring("ended-downloads").advice();
    pub const DNS: Topic = Topic::lasting("dns");
    pub const SERVICES_USER: Topic = Topic::wait("services-user");
    pub const V2_EXPIRY: Topic = Topic::lasting("v2-expiry");
    pub const WITNESS_NOTE: Topic = Topic::lasting("witness-note").advice();
    pub const UNKNOWN_TO_PEER: Topic = Topic::lasting("unknown-to-peer");
    pub const FORCE: Topic = Topic::lasting("force-new-cluster");
    pub const COLD_START: Topic = Topic::lasting("witness-cold-start").advice();
    pub const BUCKET_SETTING: Topic = Topic::lasting("bucket-setting").advice();
    pub const VANISHED_BACKUPS: Topic = Topic::lasting("vanished-backups");
    pub const RETENTION: Topic = Topic::lasting("backup-retention").advice();
    pub const READ_REPLICA: Topic = Topic::lasting("read-replica").advice();
    pub const PASSWORDS: Topic = Topic::lasting("password-hashes").advice();

    const fn lasting(name: &'static str) -> Topic {
        Topic {
            name,
            delay: Duration::ZERO,
            lifetime: Duration::MAX,
            is_advice: false,
        }
    }

    const fn recurring(name: &'static str) -> Topic {
        Topic {
            lifetime: Duration::from_secs(20),
            ..Topic::lasting(name)
        }
    }

    const fn wait(name: &'static str) -> Topic {
        Topic {
            delay: SETTLE,
            ..Topic::lasting(name)
        }
    }

    const fn advice(self) -> Topic {
        Topic {
            is_advice: true,
            ..self
        }
    }
}

#[derive(Debug)]
struct Entry {
    topic: Topic,
    /// As last logged. Empty during the topic's delay.
    text: String,
    logged: Instant,
    reported: Instant,
}

#[derive(Debug, Default)]
pub struct Notices(Mutex<BTreeMap<&'static str, Entry>>);

impl Notices {
    /// Records a problem, and logs it at a limited rate. Any user may read the texts. `reason` may
    /// be empty.
    pub fn report(&self, topic: Topic, message: &str, reason: &str) {
        let reason = Some(reason).filter(|reason| !reason.is_empty());
        let text = reason.map_or(message.to_owned(), |reason| format!("{message} ({reason})"));
        if self.record(topic, &text, Instant::now()) {
            tracing::warn!(reason, "{message}");
        }
    }

    /// Records a problem whose log line has a prescribed form. Returns whether that line is due.
    pub(crate) fn record(&self, topic: Topic, text: &str, now: Instant) -> bool {
        let text: String = text.chars().take(TEXT_CHARS_MAX).collect();
        let mut entries = self.unexpired(now);
        let entry = entries.entry(topic.name).or_insert(Entry {
            topic,
            text: String::new(),
            logged: now,
            reported: now,
        });
        entry.reported = now;

        let interval = match entry.text.as_str() {
            "" => topic.delay,
            logged if logged == text => LOG_EVERY,
            _ => SETTLE,
        };
        let is_due = now - entry.logged >= interval;
        if is_due {
            entry.text = text;
            entry.logged = now;
        }
        is_due
    }

    pub fn has(&self, topic: Topic) -> bool {
        self.unexpired(Instant::now()).contains_key(topic.name)
    }

    pub fn clear(&self, topic: Topic) {
        self.unexpired(Instant::now()).remove(topic.name);
    }

    pub(crate) fn current(&self, now: Instant) -> Vec<health::Notice> {
        let entries = self.unexpired(now);
        let shown = entries.values().filter(|entry| !entry.text.is_empty());
        shown
            .map(|entry| health::Notice {
                topic: entry.topic.name.to_owned(),
                text: entry.text.clone(),
                is_advice: entry.topic.is_advice,
            })
            .collect()
    }

    fn unexpired(&self, now: Instant) -> MutexGuard<'_, BTreeMap<&'static str, Entry>> {
        let mut entries = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        entries.retain(|_, entry| now - entry.reported < entry.topic.lifetime);
        entries
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_notice_is_shown_from_its_log_line_until_it_is_cleared_or_expires() {
        let (notices, start) = (Notices::default(), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        let shown =
            |seconds| Vec::from_iter(notices.current(at(seconds)).into_iter().map(|it| it.text));
        assert!(!notices.record(Topic::PROMOTION, "wait", at(0)));
        assert!(notices.record(Topic::RENEWAL, "failure", at(0)));
        assert_eq!(shown(1), ["failure"]);
        assert!(notices.record(Topic::PROMOTION, "wait", at(2)));
        assert!(!notices.record(Topic::RENEWAL, "failure", at(10)));
        assert_eq!(shown(29), ["failure", "wait"]);
        assert_eq!(shown(30), ["wait"]);
        notices.clear(Topic::PROMOTION);
        assert!(shown(30).is_empty());
    }
}
