//! Finds the limits that the free bytes of a disk do not show: quotas and inodes.
//!
//! No one system call reports all quotas of users, groups and subvolumes. So where one may apply, the
//! member measures it by allocating space, and then keeps its reserve as on a small disk. Any other
//! limit appears only when the file system refuses a write, whose error then names it.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use replica::{DiskState, Disks, Pressure};
use storage::disk::{Disk, OsDisk};

use crate::Member;
use crate::notices::Topic;

/// With this much room, the exact figure does not matter. It exceeds the usual reserve and its
/// margins, plus the writes between two measurements.
const HORIZON_BYTES: u64 = 256 << 20;
/// A measurement is exact to this part of its result, or to [`STEP_BYTES_MIN`].
const PRECISION: u64 = 16;
const STEP_BYTES_MIN: u64 = 256 << 10;
/// The time for which a measurement is used, unless the free bytes change much.
const LIFETIME: Duration = Duration::from_secs(2);
/// No write of a member is this large, and no file system keeps this much for itself.
const AMPLE_BYTES: u64 = 64 << 20;

/// The reason why a file system takes no more.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Limit {
    /// Its free bytes.
    #[default]
    Size,
    Inodes,
    Quota,
    /// It has refused a write, although it reports ample room.
    Unknown,
}

#[derive(Clone, Copy, Debug)]
struct Measurement {
    at: Instant,
    /// The free bytes that the file system reported then.
    reported: u64,
    /// The most that could be allocated.
    allocated: u64,
    /// Whether a quota has refused more.
    is_limited: bool,
}

/// The limits of one directory.
#[derive(Default)]
pub(super) struct SpaceLimits {
    dir: PathBuf,
    /// Locked during a measurement, because two at once would take each other's room.
    last: Mutex<Option<Measurement>>,
    /// As in the last measurement.
    is_limited: AtomicBool,
    /// A write was refused since the last measurement.
    is_outdated: AtomicBool,
    has_met_quota: AtomicBool,
    /// The cause of the last refused write. Locked only to read or write it.
    refusal: Mutex<Limit>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl SpaceLimits {
    pub(super) fn new(dir: PathBuf) -> SpaceLimits {
        SpaceLimits {
            dir,
            ..SpaceLimits::default()
        }
    }

    /// The free bytes of `dir` on `disk`, as far as its quotas allow them. Blocks.
    pub(super) fn usable(&self, disk: &dyn Disk, dir: &Path) -> io::Result<u64> {
        let mut last = lock(&self.last);
        let mut reported = disk.free_space(dir)?;
        let is_outdated = self.is_outdated.swap(false, Relaxed);
        if let Some(last) = last.filter(|last| !is_outdated && last.is_valid(reported)) {
            return Ok(last.usable(reported));
        }

        if reported < HORIZON_BYTES {
            OsDisk.settle_free_space(dir);
            reported = disk.free_space(dir)?;
        }
        let may_have_quota = self.has_met_quota.load(Relaxed) || OsDisk.shows_quotas(dir);
        let expected = last.map_or(reported, |last| last.usable(reported));
        let measurement = last.insert(Measurement::take(reported, expected, |bytes| {
            let is_refusal = |error: io::Error| error.kind() == io::ErrorKind::QuotaExceeded;
            may_have_quota && OsDisk.try_allocate(dir, bytes).is_err_and(is_refusal)
        }));
        self.is_limited.store(measurement.is_limited, Relaxed);
        Ok(measurement.usable(reported))
    }

    /// Passes on the result of a change in this directory, and notes the cause of a lack of room.
    pub(super) fn note<T>(&self, result: io::Result<T>) -> io::Result<T> {
        result.inspect_err(|error| self.note_error(error))
    }

    fn note_error(&self, error: &io::Error) {
        let dir = &self.dir;
        let limit = match error.kind() {
            io::ErrorKind::QuotaExceeded => Limit::Quota,
            io::ErrorKind::StorageFull if OsDisk.lacks_inodes(dir) => Limit::Inodes,
            io::ErrorKind::StorageFull => match OsDisk.free_space(dir) {
                Ok(AMPLE_BYTES..) => Limit::Unknown,
                _ => Limit::Size,
            },
            _ => return,
        };
        *lock(&self.refusal) = limit;
        self.has_met_quota.fetch_or(limit == Limit::Quota, Relaxed);
        self.is_outdated.store(true, Relaxed);
    }
}

impl Measurement {
    /// Searches for the largest size that no quota refuses, in growing steps from `expected`. On
    /// btrfs, each refusal takes a commit, and one beside a concurrent write can be wrong. Near the
    /// expected size, there are few of them, and a wrong one costs only a step.
    fn take(reported: u64, expected: u64, is_refused: impl Fn(u64) -> bool) -> Measurement {
        // Other programs must find room meanwhile.
        let wanted = HORIZON_BYTES.min(reported / 2);
        let precision = |bytes: u64| STEP_BYTES_MIN.max(bytes / PRECISION);

        let mut allocated = 0;
        let mut refused = wanted + 1;
        let mut next = expected.max(STEP_BYTES_MIN).min(wanted);
        let mut step = precision(next);
        while allocated < wanted && (refused > wanted || refused - allocated > precision(allocated))
        {
            if is_refused(next) {
                refused = next;
                next = next.saturating_sub(step).max(allocated.midpoint(refused));
            } else {
                allocated = next;
                next = if refused > wanted {
                    wanted.min(next + step)
                } else {
                    allocated.midpoint(refused).min(next + step)
                };
            }
            step *= 2;
        }
        Measurement {
            at: Instant::now(),
            reported,
            allocated,
            is_limited: allocated < wanted,
        }
    }

    fn is_valid(&self, reported: u64) -> bool {
        self.at.elapsed() < LIFETIME
            && reported.abs_diff(self.reported) <= self.allocated / PRECISION
    }

    /// Assumes that the space that was taken since the measurement counts toward the quota.
    fn usable(&self, reported: u64) -> u64 {
        if self.is_limited {
            (self.allocated).saturating_sub(self.reported.saturating_sub(reported))
        } else {
            reported
        }
    }
}

/// Names the limit while a disk lacks room, unless its free bytes show the cause. Never waits for a
/// disk. Call it every second.
pub(super) fn report(member: &Member, limits: &Disks<Arc<SpaceLimits>>) {
    let disks = member.raft.disks();
    let is_wal_full = disks.states.wal == DiskState::Full;
    let is_data_full =
        disks.states.data == DiskState::Full || disks.blocking == DiskState::Full && !is_wal_full;

    let full = [
        (is_data_full, "the data directory", &limits.data),
        (is_wal_full, "the WAL", &limits.wal),
    ];
    let refusal = full.iter().find_map(|(is_full, dir, limits)| {
        let cause = lock(&limits.refusal).explanation().filter(|_| *is_full)?;
        Some(format!("the file system of {dir} {cause}"))
    });
    match &refusal {
        Some(message) => member.notices().report(Topic::DISK_LIMIT, message, ""),
        None => member.notices().clear(Topic::DISK_LIMIT),
    }

    // The reserve is intact, so deleting keys helps too.
    if refusal.is_none()
        && disks.pressure >= Pressure::Lacking
        && limits.data.is_limited.load(Relaxed)
    {
        let message = "the file system of the data directory limits this member by a disk quota. \
                       To add space, raise the quota of its user, group or subvolume";
        member.notices().report(Topic::DISK_QUOTA, message, "");
    } else {
        member.notices().clear(Topic::DISK_QUOTA);
    }
}

impl Limit {
    fn explanation(self) -> Option<&'static str> {
        Some(match self {
            Limit::Size => return None,
            Limit::Quota => {
                "refuses writes because of a disk quota. Raise the quota of the member's user, \
                 group or subvolume well above its usage, or remove other files that count toward \
                 it; deleting keys needs room too"
            }
            Limit::Inodes => {
                "has no free inodes. Remove files of other programs (`df -i` shows the count), or \
                 enlarge it; deleting keys does not help"
            }
            Limit::Unknown => {
                "refuses writes although it reports free space. Check its room for metadata, its \
                 quotas and its storage pool; deleting keys needs room too"
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    const MIB: u64 = 1 << 20;

    /// Returns the usable bytes, and the number of refusals.
    fn measure(quota: u64, expected: u64) -> (u64, u32) {
        let refusals = Cell::new(0);
        let measurement = Measurement::take(10_000 * MIB, expected, |bytes| {
            refusals.update(|count| count + u32::from(bytes > quota));
            bytes > quota
        });
        (measurement.usable(10_000 * MIB), refusals.get())
    }

    #[test]
    fn a_quota_is_measured_closely_and_never_overestimated() {
        for quota in (0..HORIZON_BYTES).step_by(777_777) {
            for expected in [0, quota / 3, quota, quota + MIB, u64::MAX] {
                let (usable, refusals) = measure(quota, expected);
                assert!(usable <= quota && quota - usable <= STEP_BYTES_MIN.max(quota / PRECISION));
                assert!(refusals <= 14, "{quota}, {expected}: {refusals}");
            }
        }
    }

    #[test]
    fn a_quota_that_is_as_expected_costs_one_refusal_and_its_end_is_noticed() {
        assert_eq!(measure(20 * MIB, 20 * MIB), (20 * MIB, 1));
        assert_eq!(measure(u64::MAX, 0), (10_000 * MIB, 0));
    }

    #[test]
    fn a_wrong_refusal_costs_only_a_step() {
        let is_first = Cell::new(true);
        let is_refused = |bytes| is_first.replace(false) || bytes > 32 * MIB;
        let measurement = Measurement::take(1000 * MIB, 32 * MIB, is_refused);
        assert!(measurement.allocated >= 30 * MIB, "{measurement:?}");
    }

    #[test]
    fn without_a_quota_the_reported_room_counts_and_half_of_it_stays_free() {
        for reported in [0, 1, 40 * MIB, u64::MAX] {
            let measurement = Measurement::take(reported, u64::MAX, |bytes| {
                assert!((1..=reported / 2).contains(&bytes));
                false
            });
            assert_eq!(measurement.usable(reported), reported);
        }
    }

    #[test]
    fn later_writes_count_toward_the_quota_until_they_call_for_a_new_measurement() {
        let measurement = Measurement::take(1000 * MIB, 64 * MIB, |bytes| bytes > 64 * MIB);
        assert_eq!(measurement.usable(997 * MIB), 61 * MIB);
        assert_eq!(measurement.usable(1003 * MIB), 64 * MIB);
        assert!(!measurement.is_valid(995 * MIB) && !measurement.is_valid(1005 * MIB));
    }
}
