//! The options of backups.

use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use backup::{Retention, Settings};

use crate::effective::path;
use crate::given::Given;

const UPLOAD_INTERVALS: RangeInclusive<Duration> =
    Duration::from_millis(100)..=Duration::from_secs(3_600);

/// A start reads the whole WAL, and the uploader has a limited number of waypoints.
const WAL_BYTES_MAX: u64 = 2 << 30;

/// The name of an invalid option, and the reason.
type Invalid = (&'static str, &'static str);

/// The options of backups. If there is a URL, the startup checks report the invalid ones.
#[derive(Clone)]
pub struct Backups {
    /// Empty: no backups.
    pub url: String,
    pub recipients: String,
    /// Whether `recipients` comes from an overridden or misspelled option.
    pub has_misplaced_key: bool,
    pub credentials_file: Option<PathBuf>,
    pub uses_metadata: bool,
    /// The environment, which may have credentials.
    pub variables: Vec<(String, String)>,
    /// `None` if it is negative.
    pub upload_interval: Option<Duration>,
    pub wal_bytes_max: u64,
    /// The settings that the uploader receives, or the first option that is out of range.
    pub uploader: Result<Settings, Invalid>,
}

impl Backups {
    pub(crate) fn new(given: &Given) -> Backups {
        Backups {
            url: given.text("backup-url"),
            recipients: given.text("backup-recipients"),
            has_misplaced_key: given.has_misplaced_key,
            credentials_file: path(given, "backup-credentials-file"),
            variables: Vec::new(),
            uses_metadata: given.flag("backup-use-metadata"),
            upload_interval: non_negative(given, "backup-upload-interval"),
            wal_bytes_max: given.uint("backup-max-wal-bytes"),
            uploader: uploader(given),
        }
    }
}

fn uploader(given: &Given) -> Result<Settings, Invalid> {
    let interval = non_negative(given, "backup-interval")
        .filter(|time| *time >= Duration::from_secs(1))
        .ok_or(("backup-interval", "it must be at least 1s"))?;
    let upload_interval = non_negative(given, "backup-upload-interval")
        .filter(|time| UPLOAD_INTERVALS.contains(time))
        .ok_or(("backup-upload-interval", "it must be between 100ms and 1h"))?;
    let keep_log =
        non_negative(given, "backup-keep-log").ok_or(("backup-keep-log", "it is negative"))?;
    let wal_bytes_max = given.uint("backup-max-wal-bytes");
    if wal_bytes_max > WAL_BYTES_MAX {
        return Err(("backup-max-wal-bytes", "it must be at most 2GiB"));
    }

    Ok(Settings {
        interval_ms: interval.as_millis() as u64,
        upload_interval_ms: upload_interval.as_millis() as u64,
        tests_restores: given.flag("backup-verify"),
        retention: Retention::from_periods([
            keep_log.as_millis() as u64,
            given.uint("backup-keep-daily"),
            given.uint("backup-keep-weekly"),
        ]),
        explicit_retention: ["backup-keep-log", "backup-keep-daily", "backup-keep-weekly"]
            .map(|name| given.is_given(name)),
        allows_unencrypted: given.flag("backup-allow-unencrypted"),
        reads_wal: wal_bytes_max > 0,
    })
}

fn non_negative(given: &Given, name: &str) -> Option<Duration> {
    let nanos = u64::try_from(given.nanos(name)).ok()?;
    Some(Duration::from_nanos(nanos))
}

impl std::fmt::Debug for Backups {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Backups").finish_non_exhaustive()
    }
}
