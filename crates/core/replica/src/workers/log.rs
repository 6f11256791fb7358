//! The log worker: makes all waiting jobs durable with one write and one sync.

use std::sync::Arc;

use proto::raftpb;
use storage::fault::{Fault, FaultKind};
use storage::wal::{Batch, Marker, Spare, SpareJob, Spares, Wal};

use super::wal_hold::{DelayedRelease, WalHold};
use crate::Pressure;

/// Entries and hard state to make durable, and the messages that wait for that.
#[derive(Debug, Default)]
pub struct LogJob {
    /// Returned in [`crate::Input::Persisted`]; 0 if the replica does not wait for the job.
    pub number: u64,
    pub entries: Vec<raftpb::Entry>,
    pub hard_state: Option<raftpb::HardState>,
    /// False if there are neither entries nor a hard state. The messages then wait only for earlier
    /// jobs.
    pub must_sync: bool,
    /// Marker of a durable checkpoint, and the index up to which the log may drop its entries.
    pub release: Option<Box<(Marker, u64)>>,
    /// Restarts the log behind an installed snapshot. Such a job has no entries.
    pub restart: Option<Box<Marker>>,
    /// The new shortage of space in the data directory. It applies at once, even if jobs wait.
    pub pressure: Option<Pressure>,
    /// Messages to send once the job is durable, and not before.
    pub messages: Vec<raftpb::Message>,
}

/// Result of all jobs that were made durable together.
#[derive(Debug, Default)]
pub struct LogDone {
    /// The highest job number: everything up to it is durable. 0 if no job had a number.
    pub number: u64,
    /// Messages to send now, after the report to the replica.
    pub messages: Vec<raftpb::Message>,
}

/// Owner of the write-ahead log.
pub struct LogWorker {
    wal: Wal,
    /// Jobs that failed on a full disk, in order. New jobs queue behind them.
    held: Vec<LogJob>,
    /// The newest checkpoint to which the log was not cut yet: its marker found no room, or its
    /// entry is not written yet.
    release: Option<Box<(Marker, u64)>>,
    /// Index up to which segments may be released. Its marker is appended, but the disk was too
    /// full or too slow to release them.
    cut: Option<u64>,
    /// The index from which the store would restart. After a start that could not read the last
    /// checkpoint, it is lower than the log's marker.
    checkpoint: u64,
    /// `None` without backups.
    delayed: Option<DelayedRelease>,
    pressure: Pressure,
    /// Results of the jobs that are already durable, kept until the held ones are too.
    done: LogDone,
}

impl LogWorker {
    pub(crate) fn new(wal: Wal, checkpoint: u64) -> Self {
        LogWorker {
            wal,
            held: Vec::new(),
            release: None,
            cut: None,
            checkpoint,
            delayed: None,
            pressure: Pressure::None,
            done: LogDone::default(),
        }
    }

    /// Keeps old segments as `hold` requests.
    pub fn set_hold(&mut self, hold: Arc<WalHold>) {
        self.delayed = Some(DelayedRelease { hold, cut: 0 });
    }

    /// Makes the jobs durable, in order. `None` while the disk is full: the worker keeps the jobs
    /// and acknowledges nothing. [`LogWorker::retry`] tries again.
    ///
    /// # Errors
    /// A failed write or sync. The content of the disk is unknown, so the member must stop.
    pub fn run(
        &mut self,
        jobs: impl IntoIterator<Item = LogJob>,
    ) -> Result<Option<LogDone>, Fault> {
        for job in jobs {
            if let Some(pressure) = job.pressure {
                self.set_pressure(pressure)?;
            }
            self.held.push(job);
        }
        self.retry()
    }

    /// Frees as much space as `pressure` calls for, now and from now on. The data directory may be
    /// on the same disk.
    pub(crate) fn set_pressure(&mut self, pressure: Pressure) -> Result<(), Fault> {
        self.pressure = pressure;
        let kept = self.wal.keep_spares(match pressure {
            Pressure::None => Spares::Many,
            Pressure::Tight | Pressure::Short | Pressure::Lacking => Spares::One,
            Pressure::Exhausted => Spares::None,
        });
        if !self.is_full(&kept) {
            kept?;
        }
        if pressure >= Pressure::Short {
            self.give_back(true)?;
        }
        Ok(())
    }

    /// Whether jobs wait for space on the disk.
    pub fn is_held(&self) -> bool {
        !self.held.is_empty()
    }

    /// Retries the jobs that failed on a full disk.
    ///
    /// Before it reports the disk as full, it drops the segments that a checkpoint has made
    /// superfluous, to make room. Otherwise a member could hold a durable checkpoint and a full log
    /// for ever.
    pub fn retry(&mut self) -> Result<Option<LogDone>, Fault> {
        while !self.held.is_empty() {
            // A restart is written alone: earlier entries must not be merged with later ones.
            let restart = self.held.iter().position(|job| job.restart.is_some());
            let written = match restart {
                Some(0) => self.restart()?,
                Some(at) => self.write_first(at)?,
                None => self.write_first(self.held.len())?,
            };
            if !written {
                return Ok(None);
            }
        }
        Ok(Some(std::mem::take(&mut self.done)))
    }

    /// Restarts the log, as the first job requests. False if the disk is full.
    fn restart(&mut self) -> Result<bool, Fault> {
        let mut taken = self.append_restart();
        if self.is_full(&taken) && self.give_back(true)? > 0 {
            taken = self.append_restart();
        }
        let written = taken.and_then(|()| self.sync());
        if self.is_full(&written) {
            return Ok(false);
        }
        written?;
        self.take_done(1)?;
        Ok(true)
    }

    /// Appends the marker of the first job. Afterwards the job only waits for a sync.
    fn append_restart(&mut self) -> Result<(), Fault> {
        let job = &mut self.held[0];
        assert!(job.entries.is_empty(), "a restart has no entries");
        self.wal.append(&Batch {
            hard_state: job.hard_state.as_ref(),
            marker: job.restart.as_deref(),
            ..Batch::default()
        })?;
        self.cut = job.restart.take().map(|marker| marker.index);
        self.checkpoint = self.cut.unwrap_or(self.checkpoint);
        job.hard_state = None;
        job.must_sync = true;
        // This marker replaces any older checkpoint to which the log was not cut yet.
        self.release = None;
        Ok(())
    }

    /// Writes the first `count` jobs with one write and one sync. False if the disk is full.
    fn write_first(&mut self, count: usize) -> Result<bool, Fault> {
        let mut written = self.write(count);
        if self.is_full(&written) {
            // Use the checkpoints of these jobs now, because releasing segments may make room.
            for job in &mut self.held[..count] {
                self.release = job.release.take().or(self.release.take());
            }
            if self.give_back(true)? > 0 {
                written = self.write(count);
            }
        }
        if self.is_full(&written) {
            return Ok(false);
        }
        written?;
        self.take_done(count)?;
        Ok(true)
    }

    /// Collects the results of the first `count` jobs, which are durable now.
    fn take_done(&mut self, count: usize) -> Result<(), Fault> {
        for job in self.held.drain(..count) {
            assert!(
                job.entries.is_empty() && job.hard_state.is_none() && job.restart.is_none(),
                "job {} is acknowledged and not written",
                job.number
            );
            assert!(
                job.number == 0 || job.number > self.done.number,
                "job {} comes after {}",
                job.number,
                self.done.number
            );
            self.done.number = self.done.number.max(job.number);
            self.done.messages.extend(job.messages);
            self.release = job.release.or(self.release.take());
        }
        self.give_back(self.pressure >= Pressure::Short)?;
        Ok(())
    }

    /// Cuts the log to the newest checkpoint, if possible, and returns the number of segments
    /// dropped. If the marker finds no room, the next jobs try again, because no call waits for it.
    fn give_back(&mut self, is_disk_full: bool) -> Result<usize, Fault> {
        let mut released = self.cut_to_checkpoint();
        if self.is_full(&released) || is_disk_full && released.is_ok() {
            // New entries matter more than old ones for lagging followers and backups.
            if let Some(index) = self.wal.marker_index() {
                let earlier = released.unwrap_or(0);
                released = self
                    .wal
                    .release(index.min(self.checkpoint))
                    .map(|count| earlier + count);
            }
        } else if let Some(delayed) = &self.delayed
            && released.is_ok()
        {
            released = delayed.run(&mut self.wal);
        }

        if self.is_full(&released) {
            return Ok(0);
        }
        released
    }

    fn cut_to_checkpoint(&mut self) -> Result<usize, Fault> {
        if let Some((marker, index)) = self.release.as_deref()
            && marker.index <= self.wal.last_index()
        {
            assert!(
                *index <= marker.index && !marker.restart,
                "a checkpoint would drop later entries"
            );
            self.wal.append(&Batch {
                marker: Some(marker),
                ..Batch::default()
            })?;
            self.cut = self.cut.max(Some(*index));
            self.checkpoint = marker.index;
            self.release = None;
        }

        // No message depends on the marker, so it may wait for the sync of the next entries.
        let Some(index) = self
            .cut
            .filter(|index| !self.wal.should_delay_release(*index))
        else {
            return Ok(0);
        };
        self.sync()?;
        let released = match &mut self.delayed {
            Some(delayed) => {
                delayed.cut = delayed.cut.max(index);
                0
            }
            None => self.wal.release(index)?,
        };
        self.cut = None;
        Ok(released)
    }

    /// Whether a call failed only for lack of room, and may be repeated.
    fn is_full<T>(&self, result: &Result<T, Fault>) -> bool {
        result
            .as_ref()
            .is_err_and(|fault| fault.kind() == FaultKind::NoSpace)
            && self.wal.poisoned().is_none()
    }

    /// Appends the first `count` jobs and syncs. Appended records are removed from their jobs, so
    /// that a retry does not append them twice.
    fn write(&mut self, count: usize) -> Result<(), Fault> {
        if !self.held[..count].iter().any(|job| job.must_sync) {
            return Ok(());
        }

        let mut first = 0;
        let mut jobs_max = count;
        while first < count {
            let run = Run::first_of(&self.held[first..count.min(first + jobs_max)]);
            let appended = self.wal.append(&Batch {
                hard_state: run.hard_state.as_ref(),
                entries: &run.entries,
                ..Batch::default()
            });
            // No segment can grow on a full disk, but smaller batches may fit the existing ones.
            if self.is_full(&appended) && run.jobs > 1 {
                jobs_max = run.jobs / 2;
                continue;
            }
            appended?;

            for job in &mut self.held[first..first + run.jobs] {
                job.hard_state = None;
                job.entries = Vec::new();
            }
            first += run.jobs;
        }
        self.sync()
    }

    fn sync(&mut self) -> Result<(), Fault> {
        self.wal.append(&Batch {
            sync: true,
            ..Batch::default()
        })
    }

    /// A job that prepares a spare segment in the background, if one is needed. Ask after every
    /// run.
    pub fn spare_job(&mut self) -> Option<SpareJob> {
        self.wal.spare_job()
    }

    /// Takes a prepared spare segment. A full disk is no reason to stop: its fault is returned as
    /// `Ok(Some(..))`, to be logged, and the next [`LogWorker::spare_job`] tries again.
    pub fn install_spare(&mut self, spare: Result<Spare, Fault>) -> Result<Option<Fault>, Fault> {
        match self.wal.install_spare(spare) {
            Ok(()) => Ok(None),
            Err(fault) if fault.kind() == FaultKind::NoSpace => Ok(Some(fault)),
            Err(fault) => Err(fault),
        }
    }
}

/// Jobs merged into one write: their last hard state, and their consecutive entries.
///
/// All waiting jobs are one run, unless raft replaced a tail between two of them. A run never has the
/// hard state of a later one, which could commit entries that are about to be replaced.
#[derive(Debug, Default)]
struct Run {
    jobs: usize,
    hard_state: Option<raftpb::HardState>,
    entries: Vec<raftpb::Entry>,
}

impl Run {
    fn first_of(jobs: &[LogJob]) -> Self {
        let mut run = Run::default();
        for job in jobs {
            if let (Some(last), Some(next)) = (run.entries.last(), job.entries.first())
                && last.index() + 1 != next.index()
            {
                break;
            }
            assert!(job.restart.is_none(), "a restart is written alone");
            run.jobs += 1;
            run.hard_state = job.hard_state.or(run.hard_state);
            run.entries.extend(job.entries.iter().cloned());
        }
        run
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;
    use storage::disk::MemDisk;
    use storage::disk::memory::DiskFull;
    use storage::wal::{Identity, Options};

    const DIR: &str = "wal";

    fn options() -> Options {
        Options::with_segment_bytes(4096, 4096)
    }

    fn log(disk: &MemDisk) -> LogWorker {
        let identity = Identity {
            cluster_id: 1,
            member_id: 2,
        };
        let wal = Wal::create(Arc::new(disk.clone()), Path::new(DIR), options(), identity);
        LogWorker::new(wal.expect("an empty disk"), 0)
    }

    fn entries(number: u64, indexes: std::ops::RangeInclusive<u64>, bytes: usize) -> LogJob {
        let entry = |index| raftpb::Entry {
            r#type: Some(0),
            term: Some(1),
            index: Some(index),
            data: Some(vec![7; bytes].into()),
        };
        LogJob {
            number,
            entries: indexes.map(entry).collect(),
            must_sync: true,
            ..LogJob::default()
        }
    }

    fn checkpoint(index: u64) -> LogJob {
        let marker = Marker {
            index,
            term: 1,
            ..Marker::default()
        };
        LogJob {
            release: Some(Box::new((marker, index))),
            ..LogJob::default()
        }
    }

    /// Fills the disk: no file can grow, and none can be created.
    fn fill(disk: &MemDisk) {
        disk.faults(|faults| faults.capacity_bytes = Some(0));
    }

    fn last_index(disk: &MemDisk) -> u64 {
        let opened = Wal::open(Arc::new(disk.fork()), Path::new(DIR), options());
        opened.expect("a sound log").1.last_index
    }

    /// Found by the simulator: such a member refused to start.
    #[test]
    fn entries_that_replace_others_of_the_same_write_are_committed_and_not_those() {
        let disk = MemDisk::new();
        let mut log = log(&disk);
        let mut replacing = entries(2, 2..=3, 10);
        for entry in &mut replacing.entries {
            entry.term = Some(2);
        }
        replacing.hard_state = Some(raftpb::HardState {
            term: Some(2),
            vote: Some(0),
            commit: Some(3),
        });
        let done = log.run([entries(1, 1..=3, 10), replacing]);
        assert!(done.expect("no fault").is_some());
        assert_eq!(last_index(&disk), 3);
    }

    #[test]
    fn a_checkpoint_makes_room_for_what_waits_on_a_full_disk() {
        let disk = MemDisk::new();
        let mut log = log(&disk);
        for index in 1..=12 {
            let done = log
                .run([entries(index, index..=index, 1000)])
                .expect("room");
            assert_eq!(done.expect("room").number, index);
        }
        fill(&disk);
        let mut held = None;
        for index in 13..40 {
            if log
                .run([entries(index, index..=index, 1000)])
                .expect("no fault")
                .is_none()
            {
                held = Some(index);
                break;
            }
        }
        let held = held.expect("the disk is full");
        assert!(log.retry().expect("no fault").is_none() && log.is_held());
        // There is space: in segments that the checkpoint makes superfluous.
        let done = log.run([checkpoint(9)]).expect("no fault");
        assert_eq!(done.expect("room again").number, held);
        assert!(!log.is_held());
        assert_eq!(last_index(&disk), held);
    }

    #[test]
    fn a_full_disk_releases_no_entry_that_the_store_lacks_despite_a_later_marker() {
        let disk = MemDisk::new();
        let mut log = log(&disk);
        for index in 1..=12 {
            log.run([entries(index, index..=index, 1000)])
                .expect("room");
        }
        let mut keeping = checkpoint(12);
        keeping.release.as_mut().expect("a checkpoint").1 = 0;
        log.run([keeping]).expect("room");

        let mut restarted = LogWorker::new(log.wal, 4);
        fill(&disk);
        for index in 13..40 {
            restarted
                .run([entries(index, index..=index, 1000)])
                .expect("no fault");
        }
        assert!(restarted.is_held() && terms(&disk, 5, (12, 1)).is_some());
    }

    fn terms(disk: &MemDisk, first: u64, last: (u64, u64)) -> Option<Vec<u64>> {
        let entries = storage::wal::read_range(disk, Path::new(DIR), first, last, 1 << 20);
        Some(entries.ok()?.iter().map(raftpb::Entry::term).collect())
    }

    #[test]
    fn a_hold_keeps_entries_within_its_budget_until_the_disk_is_full() {
        let (disk, hold) = (MemDisk::new(), Arc::new(WalHold::default()));
        let mut log = log(&disk);
        log.set_hold(hold.clone());
        let mut write = |indexes: std::ops::RangeInclusive<u64>| {
            for index in indexes {
                let done = log.run([entries(index, index..=index, 1000), checkpoint(index)]);
                assert!(done.expect("no fault").is_some(), "no room for {index}");
            }
        };
        let has = |first, last| terms(&disk, first, (last, 1)).is_some();
        hold.set(10, 1 << 20);
        write(1..=40);
        assert!(has(10, 40) && !has(5, 40));
        hold.set(10, 4 * 4096);
        write(41..=41);
        assert!(has(30, 41) && !has(20, 41));
        hold.set(30, 1 << 20);
        fill(&disk);
        write(42..=80);
        assert!(!has(30, 80));
    }

    #[test]
    fn a_range_has_no_replaced_entries_and_does_not_span_a_snapshot() {
        let (disk, hold) = (MemDisk::new(), Arc::new(WalHold::default()));
        let mut log = log(&disk);
        hold.set(0, 1 << 20);
        log.set_hold(hold);
        for jobs in history() {
            log.run(jobs).expect("room");
        }
        assert_eq!(terms(&disk, 8, (11, 3)), Some(vec![1, 1, 2, 3]));
        assert_eq!(terms(&disk, 21, (22, 3)), Some(vec![3, 3]));
        assert_eq!(terms(&disk, 8, (22, 3)), None);
        assert_eq!(last_index(&disk), 22);
    }

    /// Appends, a tail that a new leader replaces, a checkpoint, and a snapshot.
    fn history() -> Vec<Vec<LogJob>> {
        let state = |term, commit| {
            Some(raftpb::HardState {
                term: Some(term),
                vote: Some(0),
                commit: Some(commit),
            })
        };
        let of_term = |term, commit, mut job: LogJob| {
            job.entries.iter_mut().for_each(|e| e.term = Some(term));
            job.hard_state = state(term, commit);
            job
        };
        let restart = LogJob {
            number: 12,
            hard_state: state(3, 20),
            restart: Some(Box::new(Marker {
                index: 20,
                term: 3,
                restart: true,
                ..Marker::default()
            })),
            ..LogJob::default()
        };
        let mut history: Vec<_> = (1..=8)
            .map(|index| vec![entries(index, index..=index, 1000)])
            .collect();
        history.extend([
            vec![
                of_term(1, 8, entries(9, 9..=11, 700)),
                of_term(2, 9, entries(10, 10..=11, 700)),
                of_term(3, 11, entries(11, 11..=11, 700)),
            ],
            vec![checkpoint(8)],
            vec![restart],
            vec![of_term(3, 22, entries(13, 21..=22, 1000))],
        ]);
        history
    }

    #[test]
    fn a_disk_without_room_for_any_operation_only_delays_the_jobs() {
        for only_syncs in [false, true] {
            for after in 0.. {
                let disk = MemDisk::new();
                let mut log = log(&disk);
                let full = DiskFull {
                    after,
                    only_syncs,
                    error: std::io::ErrorKind::StorageFull,
                };
                disk.faults(|faults| faults.no_room = Some(full));
                for jobs in history() {
                    log.run(jobs).expect("a full disk is no fault");
                }
                let was_held = log.is_held();
                disk.faults(|faults| faults.no_room = None);
                let done = log.retry().expect("no fault").expect("room");
                assert_eq!(done.number, if was_held { 13 } else { 0 }, "{full:?}");
                disk.crash(&mut |_: usize| 0);
                assert_eq!(last_index(&disk), 22, "{full:?}");
                if !was_held {
                    assert!(after > 40, "{after}");
                    break;
                }
            }
        }
    }

    #[test]
    fn a_checkpoint_without_room_for_its_marker_does_not_stop_the_member() {
        let disk = MemDisk::new();
        let mut log = log(&disk);
        // Fill the only segment until no marker fits.
        let mut last = 0;
        for bytes in [3000, 700, 80, 30, 1] {
            fill(&disk);
            while log
                .run([entries(last + 1, last + 1..=last + 1, bytes)])
                .expect("no fault")
                .is_some()
            {
                last += 1;
            }
            log.held.clear();
        }
        let done = log
            .run([checkpoint(last)])
            .expect("a full disk is no fault");
        assert!(done.is_some() && !log.is_held());
        assert!(
            log.release.is_some(),
            "there was room for the marker, so this shows nothing"
        );
        // The marker is not forgotten: once there is room, it is written before the next entries.
        disk.faults(|faults| faults.capacity_bytes = None);
        assert!(
            log.run([entries(9, last + 1..=last + 1, 10)])
                .expect("room")
                .is_some()
        );
        let opened = Wal::open(Arc::new(disk.fork()), Path::new(DIR), options());
        let marker = opened.expect("a sound log").1.marker.expect("the marker");
        assert_eq!(marker.index, last);
    }
}
