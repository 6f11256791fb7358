//! Writes the log: append, roll to the next segment, release old segments, and manage spares.

mod covered;
mod room;

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use proto::raftpb::{Entry, HardState};

use super::record::{self, Chain, Encoder, SegmentHeader};
use super::recover::{self, Scanned, Verified};
use super::segment::{self, Name, Spare, SpareJob, Start, display, segment_name};
use super::{Batch, Identity, Marker, Options, Recovered, Spares};
use crate::disk::{self, Disk, File, Open};
use crate::fault::{Fault, FaultKind};
// Deliberate bugs for tests; empty in normal builds.
use crate::planted;

/// Largest batch. Offsets in a segment are 32-bit numbers; a larger batch is a mistake of the
/// caller.
pub(super) const BATCH_BYTES_MAX: u64 = 1 << 30;

/// The raft log of one member. It has one writer; the documentation of [`super`] has the rules.
pub struct Wal {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    options: Options,
    identity: Identity,
    active: Active,
    /// Complete segments before the active one, oldest first.
    older: VecDeque<Older>,
    spares: Vec<Spare>,
    spare_number_next: u64,
    /// Whether a [`SpareJob`] is running.
    spare_job_out: bool,
    keeps: Spares,
    hard_state: Option<HardState>,
    /// The last snapshot marker.
    marker: Option<Marker>,
    last_index: u64,
    /// The records from `synced_end` to `end` of the active segment.
    unsynced: Vec<u8>,
    /// A write or sync of `unsynced` met a full disk, so the file may lack any part of it.
    is_tail_unwritten: bool,
    /// A sync of the directory met a full disk.
    are_names_unsynced: bool,
    poisoned: Option<Fault>,
}

/// The segment being written.
struct Active {
    file: Arc<dyn File>,
    name: String,
    sequence: u64,
    /// Offset of the first record after the segment's header, hard state and marker.
    opening_end: u64,
    /// Offset of the next record.
    end: u64,
    /// Everything below this offset is durable.
    synced_end: u64,
    /// Allocated bytes. No record goes beyond this.
    file_bytes: u64,
    /// Checksum and segment tag that the next record must refer to.
    chain: Chain,
}

/// A segment that is complete and synced.
struct Older {
    name: String,
    file_bytes: u64,
    /// Last index of the log when this segment was closed. Its last entries may have been replaced
    /// since, so this can be too high, never too low.
    last_index: u64,
}

/// Free space in the log and its size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    /// Bytes left in the active segment.
    pub active_bytes: u64,
    /// Spares that are ready. With none, the next roll needs [`Options::head_bytes`] of free space.
    pub spares: usize,
    /// Segments on disk, the active one included.
    pub segments: usize,
    /// Bytes of all segments and spares.
    pub total_bytes: u64,
}

impl Wal {
    /// Creates an empty log in `dir`, which is created if needed and must not hold a log. Takes a
    /// few milliseconds: only a small first segment is allocated. A crash at any point leaves
    /// either no log (call again) or an empty one.
    ///
    /// `dir` and its name are durable on return; the caller needs no sync.
    pub fn create(
        disk: Arc<dyn Disk>,
        dir: &Path,
        options: Options,
        identity: Identity,
    ) -> Result<Wal, Fault> {
        disk::create_dir_durable(&*disk, dir)
            .map_err(|error| Fault::write_failed(dir.display(), &error))?;
        for name in disk
            .list(dir)
            .map_err(|error| Fault::read_failed(dir.display(), &error))?
        {
            match Name::parse(&name) {
                Name::Segment { .. } => {
                    return Err(Fault::new(
                        FaultKind::Identity,
                        format!(
                            "{}: already has a WAL ({name}); a new one needs an empty directory.",
                            dir.display()
                        ),
                    ));
                }
                Name::Spare { .. } | Name::Unfinished => remove(&*disk, &dir.join(name))?,
                Name::Other => {}
            }
        }
        let (tmp, file) = fill_in_a_hurry(&*disk, dir, 0, options.head_bytes)?;
        let spare = Spare {
            file,
            name: tmp,
            bytes: options.head_bytes,
            zeroed: true,
        };
        let salt = record::salt(identity, 0, 0);
        planted!(NoSalt: salt = 0);
        let opening = SegmentHeader {
            identity,
            sequence: 0,
            first_index: 1,
            salt,
            file_bytes: spare.bytes,
            previous_end: 0,
            previous_checksum: 0,
            zeroed: true,
        };
        let start = Start {
            opening,
            hard_state: None,
            marker: None,
        };
        let (end, chain) = segment::open_segment(&*disk, dir, &spare, &start)?;
        segment::sync_new_name(&*disk, dir)?;
        Ok(Wal {
            disk,
            dir: dir.into(),
            options,
            identity,
            active: Active::new(spare, &start.opening, end, chain),
            older: VecDeque::new(),
            spares: Vec::new(),
            spare_number_next: 1,
            spare_job_out: false,
            keeps: Spares::Many,
            hard_state: None,
            marker: None,
            last_index: 0,
            unsynced: Vec::new(),
            is_tail_unwritten: false,
            are_names_unsynced: false,
            poisoned: None,
        })
    }

    /// Opens the log in `dir` and returns its content.
    ///
    /// A torn tail is cut: everything after the last good record is overwritten with zeros. Records
    /// that a killed process wrote but did not sync are synced before this returns. Corruption
    /// anywhere else, a missing segment, or an unknown format is a fault that names file, byte,
    /// record and last good index; nothing is changed then.
    pub fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        options: Options,
    ) -> Result<(Wal, Recovered), Fault> {
        let Scanned {
            recovered,
            mut segments,
            spares,
            unfinished,
        } = recover::scan(&*disk, dir)?;
        let last = segments.pop().expect("a scan without segments is a fault");
        let name = display(&last.name);
        let file = disk
            .open(&dir.join(&last.name), Open::Write)
            .map_err(|e| Fault::write_failed(&name, &e))?;
        let torn_from = last.end;
        planted!(NoTailWipe: torn_from = last.file_bytes);
        wipe(&*file, torn_from, last.file_bytes)
            .map_err(|error| Fault::write_failed(&name, &error))?;
        // Write and sync the end again, even if it is not torn. If the previous process was killed,
        // its last records are readable but a power cut could still lose them. If it stopped
        // because of a failed sync, the kernel considers those pages clean, so a sync alone would
        // not write them.
        let unsure_from = last.synced_end;
        planted!(LostTailTrusted: unsure_from = last.end);
        write_again(&*file, unsure_from, last.end)
            .map_err(|error| Fault::write_failed(&name, &error))?;
        sync_tail(&*file).map_err(|error| Fault::sync_failed(&name, &error))?;
        segment::sync_names(&*disk, dir)?;

        let mut wal = Wal {
            active: Active {
                file,
                sequence: last.opening.sequence,
                opening_end: last.opening_end,
                end: last.end,
                synced_end: last.end,
                file_bytes: last.file_bytes,
                chain: last.chain,
                name: last.name,
            },
            older: VecDeque::new(),
            spares: Vec::new(),
            // A file name can hold the largest number.
            spare_number_next: spares.last().map_or(0, |number| number.wrapping_add(1)),
            spare_job_out: false,
            keeps: Spares::Many,
            hard_state: (recovered.hard_state != HardState::default())
                .then_some(recovered.hard_state),
            marker: recovered.marker.clone(),
            last_index: recovered.last_index,
            unsynced: Vec::new(),
            is_tail_unwritten: false,
            are_names_unsynced: false,
            poisoned: None,
            identity: recovered.identity,
            disk,
            dir: dir.into(),
            options,
        };
        let next_first_indexes = segments
            .iter()
            .skip(1)
            .map(|next| next.opening.first_index)
            .chain([last.opening.first_index]);
        wal.older = (segments.iter().zip(next_first_indexes))
            .map(|(old, next)| Older {
                name: old.name.clone(),
                file_bytes: old.file_bytes,
                last_index: next - 1,
            })
            .collect();
        wal.adopt_spares(&spares, &unfinished)?;
        Ok((wal, recovered))
    }

    /// Reads the whole log and checks it as [`Wal::open`] would, without changing anything. No
    /// other process may use the log meanwhile.
    pub fn verify(disk: &dyn Disk, dir: &Path) -> Result<Verified, Fault> {
        recover::verify(disk, dir)
    }

    /// Whether `dir` holds a log, even a corrupt one.
    pub fn exists(disk: &dyn Disk, dir: &Path) -> Result<bool, Fault> {
        match disk.list(dir) {
            Ok(names) => Ok(names
                .iter()
                .any(|name| matches!(Name::parse(name), Name::Segment { .. }))),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(Fault::read_failed(dir.display(), &error)),
        }
    }

    /// The owner of the log in `dir`, read from its newest segment. Nothing else is checked.
    pub fn identity_of(disk: &dyn Disk, dir: &Path) -> Result<Identity, Fault> {
        recover::identity(disk, dir)
    }

    /// Removes every file of the log in `dir`, after its creation was interrupted. The caller must
    /// sync the directory to make this durable.
    pub(crate) fn discard(disk: &dyn Disk, dir: &Path) -> Result<(), Fault> {
        for name in disk
            .list(dir)
            .map_err(|error| Fault::read_failed(dir.display(), &error))?
        {
            if Name::parse(&name) != Name::Other {
                remove(disk, &dir.join(name))?;
            }
        }
        Ok(())
    }

    /// Appends a batch with one write, and with one sync if the batch asks for it. `Ok` for a batch
    /// with `sync` is the member's promise that the batch survives every crash.
    ///
    /// Two kinds of failure:
    ///
    /// - [`FaultKind::NoSpace`] while [`Wal::poisoned`] is `None`: the disk is full, and everything
    ///   promised before is safe. The member is *unavailable* for writes, not broken. A batch without
    ///   `sync` was not taken, and may be repeated after space was freed. A batch with `sync` may
    ///   have been taken: a caller that waits for room appends without `sync`, and then repeats only
    ///   the sync.
    /// - Anything else: the content of the disk is unknown. The log is poisoned: every later call
    ///   returns the same fault, and the member stops.
    ///
    /// Panics if the batch contradicts the log (a gap, a term that falls, an overwritten snapshot):
    /// that is a bug in the caller.
    pub fn append(&mut self, batch: &Batch) -> Result<(), Fault> {
        self.catch_up()?;
        self.check_batch(batch);
        let early = self.early_state(batch);
        let bytes = batch_bytes(batch, early.as_ref());
        if bytes > 0 {
            self.make_room(bytes)?;
            self.write(batch, early.as_ref(), bytes)?;
        }
        planted!(AckBeforeSync => return Ok(()));
        if batch.sync { self.sync() } else { Ok(()) }
    }

    /// Makes everything appended so far durable.
    pub fn sync(&mut self) -> Result<(), Fault> {
        self.catch_up()?;
        self.sync_active()
    }

    /// Repeats what a full disk has interrupted. The log takes nothing new until this succeeds.
    ///
    /// After a failed sync the system may show bytes that it will never write. So the records come
    /// from our own memory. They are the same bytes at the same place, so a crash meanwhile leaves a
    /// usual torn tail.
    fn catch_up(&mut self) -> Result<(), Fault> {
        self.check_poisoned()?;
        if self.are_names_unsynced {
            let synced = segment::sync_names(&*self.disk, &self.dir);
            self.names_synced(synced)?;
        }
        if self.is_tail_unwritten {
            self.write_unsynced(0)?;
            self.sync_active()?;
        }
        Ok(())
    }

    fn sync_active(&mut self) -> Result<(), Fault> {
        if self.active.synced_end < self.active.end {
            let synced = self.active.file.sync();
            planted!(FailedSyncForgotten: synced = Ok(()));
            if let Err(error) = synced {
                self.is_tail_unwritten = true;
                let fault = Fault::sync_failed(display(&self.active.name), &error);
                return Err(self.poison_unless_full(fault));
            }
        }
        self.active.synced_end = self.active.end;
        self.unsynced.clear();
        self.is_tail_unwritten = false;
        Ok(())
    }

    /// Writes the unsynced records, without their first `skip` bytes.
    fn write_unsynced(&mut self, skip: usize) -> Result<(), Fault> {
        assert_eq!(
            self.active.synced_end + self.unsynced.len() as u64,
            self.active.end,
            "memory has all unsynced records"
        );
        let offset = self.active.synced_end + skip as u64;
        let written = self.active.file.write_at(offset, &self.unsynced[skip..]);
        written.map_err(|error| {
            self.is_tail_unwritten = true;
            self.poison_unless_full(Fault::write_failed(display(&self.active.name), &error))
        })
    }

    /// Notes the result of a sync of the directory.
    fn names_synced(&mut self, synced: Result<(), Fault>) -> Result<(), Fault> {
        self.are_names_unsynced = synced.is_err();
        synced.map_err(|fault| self.poison_unless_full(fault))
    }

    /// Releases the segments that hold only entries up to `index`, which must not be beyond the
    /// last marker. Up to [`Options::spares_max`] of them are kept as spares, the others are
    /// removed. Returns the number of released segments.
    ///
    /// First makes the marker durable. Each removal is durable before the next one begins, so that
    /// a crash leaves a log without holes. After [`FaultKind::NoSpace`] the call may be repeated.
    pub fn release(&mut self, index: u64) -> Result<usize, Fault> {
        self.check_poisoned()?;
        let covered = self.marker.as_ref().map_or(0, |marker| marker.index);
        assert!(
            index <= covered,
            "release up to {index} beyond the last marker {covered}"
        );
        let mut released = 0;
        while self
            .older
            .front()
            .is_some_and(|old| old.last_index <= index)
        {
            planted!(ReleaseBeforeSync => self.active.synced_end = self.active.end);
            self.sync()?;
            self.retire_oldest()?;
            released += 1;
        }
        Ok(released)
    }

    /// Returns the job that prepares the next spare, if one is needed and no job is running.
    /// Run it on another thread and pass its result to [`Wal::install_spare`]. Call this after each
    /// append; it costs nothing.
    pub fn spare_job(&mut self) -> Option<SpareJob> {
        if !self.needs_spare() || self.spare_job_out || self.poisoned.is_some() {
            return None;
        }
        self.spare_job_out = true;
        let number = self.next_spare_number();
        let bytes = self.options.segment_bytes;
        Some(SpareJob {
            disk: Arc::clone(&self.disk),
            dir: self.dir.clone(),
            number,
            bytes,
        })
    }

    /// Takes the result of a [`SpareJob`]. If the disk was full, returns that fault for the caller
    /// to log, and the log stays usable. The next [`Wal::spare_job`] tries again, so the caller
    /// should wait a while before it calls that. Any other fault poisons the log.
    pub fn install_spare(&mut self, result: Result<Spare, Fault>) -> Result<(), Fault> {
        assert!(self.spare_job_out, "a spare comes back once");
        self.spare_job_out = false;
        match result {
            Ok(spare) if self.spares.len() < self.spares_max() => {
                self.spares.push(spare);
                Ok(())
            }
            // A file that a full disk can't remove stays until the next start.
            Ok(spare) => remove(&*self.disk, &self.dir.join(&spare.name))
                .map_err(|fault| self.poison_unless_full(fault)),
            Err(fault) if fault.kind() == FaultKind::NoSpace => Err(fault),
            Err(fault) => Err(self.poison(fault)),
        }
    }

    /// The fault that made this log unusable, if any.
    pub fn poisoned(&self) -> Option<&Fault> {
        self.poisoned.as_ref()
    }

    /// The member that owns the log.
    pub fn identity(&self) -> Identity {
        self.identity
    }

    /// The index of the last entry, or of the last marker if the log starts again after it.
    pub fn last_index(&self) -> u64 {
        self.last_index
    }

    /// Free space and size, for metrics and for a warning before the disk is full.
    pub fn space(&self) -> Space {
        let segments =
            self.older.iter().map(|old| old.file_bytes).sum::<u64>() + self.active.file_bytes;
        Space {
            active_bytes: self.active.file_bytes - self.active.end,
            spares: self.spares.len(),
            segments: self.older.len() + 1,
            total_bytes: segments + self.spares.iter().map(|spare| spare.bytes).sum::<u64>(),
        }
    }

    fn write(&mut self, batch: &Batch, early: Option<&HardState>, bytes: u64) -> Result<(), Fault> {
        assert!(
            !self.is_tail_unwritten && !self.are_names_unsynced,
            "not caught up"
        );
        assert!(self.active.end + bytes <= self.active.file_bytes, "no room");
        let active = &mut self.active;
        let synced = u32::try_from(active.synced_end).expect("a segment is smaller than 4 GiB");
        let before = self.unsynced.len();
        let mut encoder = Encoder {
            buffer: &mut self.unsynced,
            chain: active.chain,
            synced,
        };
        if let Some(state) = early {
            encoder.hard_state(state);
        }
        if let Some(marker) = batch.marker {
            encoder.marker(marker);
        }
        if !batch.entries.is_empty() {
            encoder.entries(batch.entries);
        }
        if let Some(state) = late_state(batch, early) {
            encoder.hard_state(state);
        }
        let chain = encoder.chain;
        assert_eq!(
            (self.unsynced.len() - before) as u64,
            bytes,
            "a batch takes the room that was made for it"
        );
        active.end += bytes;
        active.chain = chain;
        self.remember(batch);
        match self.write_unsynced(before) {
            // The batch is taken. The next call writes it again, and reports a disk that stays full.
            Err(fault) if fault.kind() == FaultKind::NoSpace => Ok(()),
            written => written,
        }
    }

    /// The hard state to write before marker and entries. Term and vote are the new ones. The
    /// commit index is at most the last index that the log has now and that this batch does not
    /// replace. If it had to be lowered for that, the full hard state follows after the entries
    /// ([`late_state`]).
    ///
    /// Reason: a crash may keep the first records of a batch and lose the rest. If a commit index
    /// survived without its entries, the next append would put other entries at those indexes, and
    /// they would count as committed.
    fn early_state(&self, batch: &Batch) -> Option<HardState> {
        let state = batch.hard_state?;
        let kept = batch.entries.first().map_or(self.last_index, |first| {
            self.last_index.min(first.index() - 1)
        });
        Some(HardState {
            commit: Some(state.commit().min(kept)),
            ..*state
        })
    }

    fn remember(&mut self, batch: &Batch) {
        if let Some(state) = batch.hard_state {
            self.hard_state = Some(*state);
        }
        if let Some(marker) = batch.marker {
            self.marker = Some(Marker {
                restart: false,
                ..marker.clone()
            });
            if marker.restart {
                self.last_index = marker.index;
            }
        }
        if let Some(last) = batch.entries.last() {
            self.last_index = last.index();
        }
    }

    fn check_batch(&self, batch: &Batch) {
        let mut last = self.last_index;
        let mut covered = self.marker.as_ref().map_or(0, |marker| marker.index);
        if let Some(marker) = batch.marker {
            if marker.restart {
                last = marker.index;
            }
            assert!(
                marker.index <= last,
                "marker at {} beyond the last index {last}",
                marker.index
            );
            assert!(
                marker.index >= covered,
                "marker at {} before the last one at {covered}",
                marker.index
            );
            covered = marker.index;
        }
        if let Some(first) = batch.entries.first().map(Entry::index) {
            assert!(
                first <= last + 1,
                "entries from {first} do not follow index {last}"
            );
            assert!(first > 0, "entries begin at index 1");
            assert!(
                first > covered,
                "entries from {first} overwrite the snapshot at {covered}"
            );
            last = batch.entries.last().map_or(last, Entry::index);
        }
        if let Some(state) = batch.hard_state {
            let old = self.hard_state.as_ref().map_or(0, HardState::term);
            assert!(
                state.term() >= old,
                "term falls from {old} to {}",
                state.term()
            );
            assert!(
                state.commit() <= last,
                "commit {} beyond last index {last}",
                state.commit()
            );
        }
    }

    /// Closes the active segment and opens the next one: a spare, or a small new file if no spare
    /// is ready.
    fn roll(&mut self) -> Result<(), Fault> {
        planted!(NoSyncAtRoll => self.active.synced_end = self.active.end);
        self.sync()?;
        let mut spare = match self.spares.pop() {
            Some(spare) => spare,
            None => self.spare_in_a_hurry()?,
        };
        let sequence = self.active.sequence + 1;
        let previous_checksum = self.active.chain.previous;
        let salt = record::salt(self.identity, sequence, previous_checksum);
        planted!(NoSalt: salt = 0);
        let opening = SegmentHeader {
            identity: self.identity,
            sequence,
            first_index: self.last_index + 1,
            salt,
            file_bytes: spare.bytes,
            previous_end: self.active.end,
            previous_checksum,
            zeroed: spare.zeroed,
        };
        let start = Start {
            opening,
            hard_state: self.hard_state.as_ref(),
            marker: self.marker.as_ref(),
        };
        match segment::open_segment(&*self.disk, &self.dir, &spare, &start) {
            Ok((end, chain)) => {
                let active = Active::new(spare, &start.opening, end, chain);
                let old = std::mem::replace(&mut self.active, active);
                assert_eq!(old.synced_end, old.end, "a closed segment is durable");
                let last_index = self.last_index;
                self.older.push_back(Older {
                    name: old.name,
                    file_bytes: old.file_bytes,
                    last_index,
                });
                let synced = segment::sync_new_name(&*self.disk, &self.dir);
                self.names_synced(synced)
            }
            Err(fault) => {
                // If the disk was full, keep the file as a spare for the next attempt. It is no
                // longer all zeros.
                spare.zeroed = false;
                self.spares.push(spare);
                Err(self.poison_unless_full(fault))
            }
        }
    }

    fn spare_in_a_hurry(&mut self) -> Result<Spare, Fault> {
        let number = self.next_spare_number();
        let bytes = self.options.head_bytes;
        match fill_in_a_hurry(&*self.disk, &self.dir, number, bytes) {
            Ok((name, file)) => Ok(Spare {
                file,
                name,
                bytes,
                zeroed: true,
            }),
            Err(fault) => Err(self.poison_unless_full(fault)),
        }
    }

    /// Turns the oldest segment into a spare or removes it, durably.
    fn retire_oldest(&mut self) -> Result<(), Fault> {
        let old = self.older.pop_front().expect("a segment to release");
        assert!(
            old.last_index <= self.marker.as_ref().map_or(0, |marker| marker.index)
                && self.unsynced.is_empty(),
            "no durable marker covers {}",
            old.name
        );
        let path = self.dir.join(&old.name);
        let kept: u64 = self.spares.iter().map(|spare| spare.bytes).sum();
        let retired = if self.should_recycle(old.file_bytes, kept) {
            self.recycle(&path, old.file_bytes)
        } else {
            remove(&*self.disk, &path)
        };
        if let Err(fault) = retired {
            self.older.push_front(old);
            return Err(self.poison_unless_full(fault));
        }
        let synced = segment::sync_names(&*self.disk, &self.dir);
        self.names_synced(synced)
    }

    /// Makes a spare of a released segment. After an error the segment still has its name.
    fn recycle(&mut self, path: &Path, bytes: u64) -> Result<(), Fault> {
        let failed = |error| Fault::write_failed(path.display(), &error);
        let name = segment::spare_name(self.next_spare_number());
        let file = self.disk.open(path, Open::Write).map_err(failed)?;
        let renamed = self.disk.rename(path, &self.dir.join(&name));
        renamed.map_err(failed)?;
        self.spares.push(Spare {
            file,
            name,
            bytes,
            zeroed: false,
        });
        Ok(())
    }

    /// Takes over the spares left by the previous process. Removes unfinished ones, and those of
    /// the wrong size or too many.
    fn adopt_spares(&mut self, spares: &[u64], unfinished: &[String]) -> Result<(), Fault> {
        for name in unfinished {
            remove(&*self.disk, &self.dir.join(name))?;
        }
        for &number in spares {
            let name = segment::spare_name(number);
            let path = self.dir.join(&name);
            let file = self
                .disk
                .open(&path, Open::Write)
                .map_err(|e| Fault::write_failed(path.display(), &e))?;
            let bytes = file
                .len()
                .map_err(|e| Fault::read_failed(path.display(), &e))?;
            if bytes == self.options.segment_bytes
                && self.spares.len() < self.options.spares_max.max(1)
            {
                // Not known to be zero: a crash may have left the opening of a segment that never
                // got its name.
                self.spares.push(Spare {
                    file,
                    name,
                    bytes,
                    zeroed: false,
                });
            } else {
                drop(file);
                remove(&*self.disk, &path)?;
            }
        }
        Ok(())
    }

    fn next_spare_number(&mut self) -> u64 {
        let number = self.spare_number_next;
        self.spare_number_next = number.wrapping_add(1);
        number
    }

    fn check_poisoned(&self) -> Result<(), Fault> {
        match &self.poisoned {
            Some(fault) => Err(fault.clone()),
            None => Ok(()),
        }
    }

    fn poison(&mut self, fault: Fault) -> Fault {
        self.poisoned.get_or_insert(fault).clone()
    }

    fn poison_unless_full(&mut self, fault: Fault) -> Fault {
        if fault.kind() == FaultKind::NoSpace {
            fault
        } else {
            self.poison(fault)
        }
    }
}

impl Active {
    fn new(spare: Spare, opening: &SegmentHeader, end: u64, chain: Chain) -> Active {
        Active {
            file: spare.file,
            name: segment_name(opening.sequence, opening.first_index),
            sequence: opening.sequence,
            opening_end: end,
            end,
            synced_end: end,
            file_bytes: spare.bytes,
            chain,
        }
    }
}

/// The full hard state to write after the entries, if [`Wal::early_state`] had to lower its commit
/// index.
fn late_state<'a>(batch: &Batch<'a>, early: Option<&HardState>) -> Option<&'a HardState> {
    batch
        .hard_state
        .filter(|state| early.is_some_and(|early| early.commit() < state.commit()))
}

fn batch_bytes(batch: &Batch, early: Option<&HardState>) -> u64 {
    let states = u64::from(early.is_some()) + u64::from(late_state(batch, early).is_some());
    let marker = batch.marker.map_or(0, record::marker_record_bytes);
    let entries = if batch.entries.is_empty() {
        0
    } else {
        record::entries_record_bytes(batch.entries)
    };
    states * record::HARD_STATE_RECORD_BYTES + marker + entries
}

/// Creates a small file of zeros under a temporary name, on the calling thread.
fn fill_in_a_hurry(
    disk: &dyn Disk,
    dir: &Path,
    number: u64,
    bytes: u64,
) -> Result<(String, Arc<dyn File>), Fault> {
    let name = format!("{number:016x}.tmp");
    let path = dir.join(&name);
    match segment::fill(disk, &path, bytes) {
        Ok(file) => Ok((name, file)),
        Err(fault) => {
            // Free the space. If this fails too, the next start removes the file.
            let _ = disk.remove(&path);
            Err(fault)
        }
    }
}

/// Reads the bytes from `start` to `end` and writes them again.
fn write_again(file: &dyn File, start: u64, end: u64) -> std::io::Result<()> {
    let mut buffer = vec![0; (64 << 10).min(end.saturating_sub(start) as usize)];
    let mut at = start;
    while at < end {
        let wanted = buffer.len().min((end - at) as usize);
        let n = disk::read_full_at(file, at, &mut buffer[..wanted])?;
        if n == 0 {
            break;
        }
        file.write_at(at, &buffer[..n])?;
        at += n as u64;
    }
    Ok(())
}

/// Makes durable what a process before this one has written.
fn sync_tail(file: &dyn File) -> std::io::Result<()> {
    planted!(UnsyncedTailTrusted => return Ok(()));
    file.sync()
}

/// Overwrites everything from `start` to the end of the file with zeros. Skips parts that are zero
/// already.
fn wipe(file: &dyn File, start: u64, file_bytes: u64) -> std::io::Result<()> {
    let mut buffer = vec![0; (64 << 10).min(file_bytes.saturating_sub(start) as usize)];
    let mut at = start;
    while at < file_bytes {
        let n = disk::read_full_at(file, at, &mut buffer)?;
        if n == 0 {
            break;
        }
        if buffer.iter().take(n).any(|&byte| byte != 0) {
            segment::write_zeros(file, at, at + n as u64)?;
        }
        at += n as u64;
    }
    Ok(())
}

fn remove(disk: &dyn Disk, path: &Path) -> Result<(), Fault> {
    disk.remove(path)
        .map_err(|error| Fault::write_failed(path.display(), &error))
}
