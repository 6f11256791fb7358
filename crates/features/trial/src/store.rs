//! The copy: applies entries, publishes them to the uploader, and makes them durable.
//!
//! The lock of the catalog serializes all disk jobs, and is taken before that of the state.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use backup::{Now, TRIAL_TERM_MIN, Uploader};
use machine::shares::Share;
use proto::raftpb::Entry;
use state::{Applied, Importer, Params, ReadView, State};
use storage::catalog::Catalog;
use storage::disk::OsDisk;
use storage::fault::Fault;
use storage::segments::SegmentsOptions;

use crate::decide::Lag;
use crate::directory::{Directory, MemoryShortage, write_failed};
use crate::outbox::{Batch, Outbox};
use crate::{Error, budget, lock, wall_ms, wall_time};

const CHECKPOINT_EVERY: Duration = Duration::from_secs(5);
/// Unsaved bytes that start a checkpoint. At four times as many, a write waits for one.
const CHECKPOINT_BYTES: usize = 2 << 20;
/// Memory of an unsaved entry or change, besides its data.
const OVERHEAD_BYTES: usize = 128;
/// Dead versions that are removed in one turn of the lock.
const SWEEP_VERSIONS: usize = 10_000;
const REWRITE_SHARE: f64 = 0.5;
/// A replay waits this long for the uploads, and then relies on the outbox.
const UPLOAD_WAIT_MAX: Duration = Duration::from_secs(10);

pub(crate) struct Store {
    pub(crate) dir: Directory,
    pub(crate) outbox: Outbox,
    pub(crate) lag: Mutex<Lag>,
    pub(crate) is_stopping: AtomicBool,
    pub(crate) memory_limit: u64,
    catalog: Mutex<Catalog>,
    writer: Mutex<Writer>,
    /// The start of the process, by both clocks.
    began: (Instant, u64),
}

pub(crate) struct Writer {
    state: State,
    term: u64,
    uploader: Option<Uploader>,
    unpublished: Vec<Entry>,
    unsaved: Vec<Batch>,
    unsaved_bytes: usize,
    saved_at: Instant,
    /// After a failure, nothing more is saved or uploaded.
    failure: Option<Error>,
}

impl Writer {
    pub(crate) fn view(&self) -> ReadView {
        self.state.view()
    }

    pub(crate) fn apply(&mut self, data: Vec<u8>) -> Result<Applied, Error> {
        let entry = Entry {
            index: Some(self.state.applied().0 + 1),
            term: Some(self.term),
            data: Some(data.into()),
            ..Entry::default()
        };
        let applied = self
            .state
            .apply(&entry)
            .map_err(|fault| self.fail(fault.into()))?;
        self.unsaved_bytes += entry.data().len() + OVERHEAD_BYTES * (1 + applied.changes as usize);
        self.unpublished.push(entry);
        Ok(applied)
    }

    pub(crate) fn fail(&mut self, error: Error) -> Error {
        self.failure.get_or_insert(error).clone()
    }

    fn check(&self) -> Result<(), Error> {
        self.failure.clone().map_or(Ok(()), Err)
    }

    fn keep_unpublished(&mut self, now: Now) {
        self.unsaved.push(Batch {
            time_ms: now.wall_ms,
            revision: self.view().revision(),
            entries: std::mem::take(&mut self.unpublished),
        });
    }
}

fn open_state(dir: &Directory, memory_limit: u64) -> Result<(Catalog, State), Fault> {
    let (disk, path) = (Arc::new(OsDisk), dir.subdirectory("store")?);
    let params = Params {
        quota_bytes: None,
        memory_bytes: Some(memory_limit),
        ..Params::default()
    };
    let options = SegmentsOptions {
        cache_bytes: 1 << 20,
        ..SegmentsOptions::default()
    };
    if let (catalog, Some(recovered)) = Catalog::open(disk.clone(), &path)? {
        return Ok((
            catalog,
            State::open(params, recovered, disk, path, options)?,
        ));
    }
    // Removes an interrupted first import.
    storage::disk::remove_all(&OsDisk, &path).map_err(write_failed(&path))?;
    let (catalog, _) = Catalog::open(disk.clone(), dir.subdirectory("store")?)?;
    Ok((catalog, State::create(params, disk, path, options)?))
}

impl Store {
    pub(crate) fn open(
        dir: Directory,
        outbox_bytes_max: u64,
        memory_limit: u64,
    ) -> Result<Store, Error> {
        // A service that restarts must not download the same snapshot again.
        let shortage = dir.marker().memory_shortage;
        if let Some(shortage) = shortage.filter(|known| memory_limit <= known.limit) {
            return Err(shortage.into());
        }

        let (catalog, state) = open_state(&dir, memory_limit)?;
        let (mut checkpoint, mut term) = state.applied();
        if checkpoint == 0 || dir.marker().inode != dir.inode {
            term = (wall_time().as_micros() as u64)
                .max(TRIAL_TERM_MIN)
                .max(term + 1);
            checkpoint = 0;
        }
        let store = Store {
            outbox: Outbox::open(dir.subdirectory("outbox")?, checkpoint, outbox_bytes_max)?,
            dir,
            lag: Mutex::default(),
            is_stopping: AtomicBool::new(false),
            memory_limit,
            catalog: Mutex::new(catalog),
            writer: Mutex::new(Writer {
                state,
                term,
                uploader: None,
                unpublished: Vec::new(),
                unsaved: Vec::new(),
                unsaved_bytes: 0,
                saved_at: Instant::now(),
                failure: None,
            }),
            began: (Instant::now(), wall_ms()),
        };
        if store.has_copy() {
            // It has the term, and is an entry in the outbox from which uploads can resume.
            let mut writer = lock(&store.writer);
            writer.apply(Vec::new())?;

            // The present time would claim that the source has not changed during the stop.
            let mut now = store.now();
            now.wall_ms = store.outbox.last_time_ms().unwrap_or(now.wall_ms);
            writer.keep_unpublished(now);
            drop(writer);
            store.checkpoint()?;
        }
        store.dir.update(|marker| {
            marker.inode = store.dir.inode;
            marker.memory_shortage = None;
        })?;
        Ok(store)
    }

    pub(crate) fn view(&self) -> ReadView {
        lock(&self.writer).view()
    }

    pub(crate) fn revision(&self) -> i64 {
        self.view().revision()
    }

    pub(crate) fn has_copy(&self) -> bool {
        self.view().applied().0 > 0
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Relaxed)
    }

    /// Returns the first failure of any thread.
    pub(crate) fn check(&self) -> Result<(), Error> {
        lock(&self.writer).check()
    }

    pub(crate) fn uptime_ms(&self) -> u64 {
        self.began.0.elapsed().as_millis() as u64
    }

    fn now(&self) -> Now {
        Now {
            mono_ms: self.began.1 + self.uptime_ms(),
            wall_ms: wall_ms(),
        }
    }

    /// Publishes the entries of `work` as one batch, even if it then fails.
    pub(crate) fn write<E: From<Error>>(
        &self,
        work: impl FnOnce(&mut Writer) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut guard = lock(&self.writer);
        let writer = &mut *guard;
        writer.check()?;
        let result = work(writer);
        writer.check()?;
        if !writer.unpublished.is_empty() {
            let (view, now) = (Arc::new(writer.view()), self.now());
            let mut lag = lock(&self.lag);
            if let Some(uploader) = &mut writer.uploader {
                uploader.published(&writer.unpublished, view.clone(), now);
                if !lag.is_current(self.uptime_ms()) {
                    uploader.mark_late();
                }
            }
            lag.reached(view.revision());
            writer.keep_unpublished(now);
        }
        let is_full = writer.unsaved_bytes >= 4 * CHECKPOINT_BYTES;
        drop(guard);
        if is_full {
            self.checkpoint()?;
        }
        self.check_memory()?;
        result
    }

    /// Fails before a growing copy is killed for its memory.
    fn check_memory(&self) -> Result<(), Error> {
        let footprint = self.view().footprint().bytes();
        // The footprint overstates keys with common prefixes, so a measurement must confirm it.
        if budget::memory_needed(footprint) > self.memory_limit
            && machine::memory::used().is_none_or(|used| used > Share::Tight.of(self.memory_limit))
        {
            return Err(self.lack_memory(footprint));
        }
        Ok(())
    }

    /// Records that data with this footprint does not fit.
    fn lack_memory(&self, footprint: u64) -> Error {
        let shortage = MemoryShortage {
            limit: self.memory_limit,
            needed: budget::memory_needed(footprint).max(self.memory_limit.saturating_mul(5) / 4),
        };
        match self
            .dir
            .update(|marker| marker.memory_shortage = Some(shortage))
        {
            Ok(()) => shortage.into(),
            Err(fault) => fault.into(),
        }
    }

    /// Blocks while the log is being uploaded, so that a replay does not overflow the outbox.
    pub(crate) fn await_uploads(&self) {
        let index = self.view().applied().0;
        let began = Instant::now();
        let is_behind = |uploader: &mut Uploader, now: Now| {
            uploader.position() < index && uploader.status(now).last_error.is_none()
        };
        self.uploader(|uploader, _| uploader.flush());
        while self.uploader(is_behind) == Some(true) && began.elapsed() < UPLOAD_WAIT_MAX {
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// Applies entries that change no key.
    pub(crate) fn apply_all(
        &self,
        entries: impl IntoIterator<Item = Vec<u8>>,
    ) -> Result<(), Error> {
        self.write(|writer| {
            for data in entries {
                if let Err(why) = writer.apply(data)?.outcome {
                    tracing::warn!(error = %why, "the copy has rejected a change of the source");
                }
            }
            Ok(())
        })
    }

    fn disk_job<T>(&self, job: impl FnOnce(&mut Catalog) -> Result<T, Error>) -> Result<T, Error> {
        let mut catalog = lock(&self.catalog);
        self.check()?;
        job(&mut catalog).map_err(|error| lock(&self.writer).fail(error))
    }

    /// Makes all published entries durable.
    pub(crate) fn checkpoint(&self) -> Result<(), Error> {
        self.disk_job(|catalog| self.save(catalog))
    }

    fn save(&self, catalog: &mut Catalog) -> Result<(), Error> {
        let mut writer = lock(&self.writer);
        writer.check()?;
        let bytes = std::mem::take(&mut writer.unsaved_bytes) as u64;
        if bytes == 0 {
            return Ok(());
        }
        // The data goes to both the segments and the outbox.
        self.dir.need_space(2 * bytes)?;

        writer.saved_at = Instant::now();
        let batches = std::mem::take(&mut writer.unsaved);
        let uploaded = writer.uploader.as_ref().map_or(0, Uploader::position);
        let mut job = writer.state.checkpoint();
        drop(writer);
        self.outbox.add(batches, uploaded)?;
        let done = job.run(catalog)?;
        lock(&self.writer).state.checkpointed(done);
        Ok(())
    }

    /// Does one step of the background work. Returns whether more may be due.
    pub(crate) fn tidy(&self) -> Result<bool, Error> {
        self.disk_job(|catalog| {
            let mut writer = lock(&self.writer);
            let is_sweeping = writer.state.maintain(SWEEP_VERSIONS);
            let is_due = writer.unsaved_bytes >= CHECKPOINT_BYTES
                || writer.saved_at.elapsed() >= CHECKPOINT_EVERY;
            if is_due && writer.unsaved_bytes > 0 {
                writer.state.tend();
                drop(writer);
                self.save(catalog)?;
                writer = lock(&self.writer);
            }
            if let Some(job) = writer.state.hash_job() {
                drop(writer);
                let done = job.run()?;
                lock(&self.writer).state.hashed(&done);
                return Ok(true);
            }
            if is_sweeping {
                return Ok(true);
            }
            let state = &mut writer.state;
            let job = state
                .rewrite(REWRITE_SHARE)
                .or_else(|| state.pack(state.segments().sequence()));
            drop(writer);
            let Some(job) = job else { return Ok(false) };
            let rewritten = job.run()?;
            let mut writer = lock(&self.writer);
            writer.state.rewritten(rewritten);
            // A checkpoint removes the old file.
            writer.unsaved_bytes += 1;
            drop(writer);
            self.save(catalog).map(|()| true)
        })
    }

    /// Replaces the copy atomically with the rows that `fill` imports.
    pub(crate) fn install(
        &self,
        fill: impl FnOnce(&mut Importer) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let mut catalog = lock(&self.catalog);
        self.save(&mut catalog)
            .map_err(|error| lock(&self.writer).fail(error))?;
        let writer = lock(&self.writer);
        let mut importer = Importer::beside(&writer.state)?;
        // No entry has this index, so no log leads from the old copy to the new one.
        let position = [
            ("consistent_index", writer.state.applied().0 + 1),
            ("term", writer.term),
        ];
        drop(writer);

        let filled = fill(&mut importer).and_then(|()| match importer.excess() {
            Some(index) => Err(self.lack_memory(self.view().footprint().bytes() + index)),
            None => Ok(()),
        });
        if let Err(error) = filled {
            // The next start also removes these files.
            let _ = importer.abandon();
            return Err(error);
        }
        for (key, number) in position {
            importer.take("meta", key.as_bytes(), number.to_be_bytes().to_vec().into())?;
        }
        let (mut state, mut job) = importer.finish()?;
        let done = job.run(&mut catalog);

        let mut writer = lock(&self.writer);
        state.checkpointed(done.map_err(|fault| writer.fail(fault.into()))?);
        writer.state = state;
        // As in `Store::open`.
        writer.apply(Vec::new())?;
        writer.keep_unpublished(self.now());
        let view = Arc::new(writer.view());
        if let Some(uploader) = &mut writer.uploader {
            uploader.published(&[], view, self.now());
        }
        Ok(())
    }

    pub(crate) fn start_uploader(&self, options: backup::Options) {
        let mut writer = lock(&self.writer);
        let mut uploader = Uploader::new(options, Arc::new(writer.view()), self.now());
        uploader.recall(self.outbox.waypoints());
        uploader.lead(Some(writer.term), self.now());
        writer.uploader = Some(uploader);
    }

    /// `None` before [`Store::start_uploader`].
    pub(crate) fn uploader<T>(&self, call: impl FnOnce(&mut Uploader, Now) -> T) -> Option<T> {
        Some(call(lock(&self.writer).uploader.as_mut()?, self.now()))
    }
}
