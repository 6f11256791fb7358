//! The catalog: all small data of a member, and the commit that says how far the other files are
//! valid.
//!
//! Leases, users, roles, members, alarms and markers live here in tables named as etcd's buckets,
//! kept on disk as a log of commits. One [`Commit`] names the applied raft
//! index, the changes of the tables, and the end of each segment ([`SegmentEnd`]). After a crash
//! either all of a commit is there or nothing of it. When garbage outweighs content, the catalog is
//! written anew as the next *generation*, which replaces the old file with one rename.
//!
//! No request waits for the catalog: the raft log makes a put durable. A commit here happens in the
//! background, after the segments it names are synced ([`crate::checkpoint`]). It allows the raft
//! log to be cut.
//!
//! The same commits in the same order always produce the same bytes: no clock, no random iteration.
//! So a simulator seed replays every crash (`docs/internals/decisions/0002-catalog-as-a-log.md`). The format
//! is drawn in `docs/internals/formats/catalog.md`.
//!
//! Start with [`Catalog::open`] and [`Catalog::commit`].

mod format;
mod read;
mod tables;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::disk::{Disk, File, Open};
use crate::fault::{Fault, FaultKind};
use crate::paced::PacedFile;
use crate::segments::SegmentEnd;
use format::{FrameWriter, Mark};

pub(crate) use tables::PAIR_BYTES;
pub use tables::{Table, Tables};

/// Passes all rows of the bulk tables ([`Table::is_bulk`]) to its argument, as they are after a commit.
/// Their owner has them in memory anyway, so the catalog asks it when it writes a generation.
pub type Bulk = dyn Fn(&mut dyn FnMut(Table, &[u8], &[u8])) + Send;

/// One change of a table: the key's new value, or `None` to remove it.
pub type Op = (Table, Vec<u8>, Option<Vec<u8>>);

/// Data that becomes durable together.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Commit {
    /// Index and term of the last raft entry whose effects are in the tables and segments. Never
    /// goes back.
    pub applied: (u64, u64),
    /// Whether the tables hold only `ops` and the [`Bulk`] from now on. True for a store that a snapshot
    /// from a peer replaces.
    pub clear: bool,
    /// Changes of tables, in order.
    pub ops: Vec<Op>,
    /// Valid length of each segment, in order. Replaces the list of the previous commit.
    pub segments: Vec<SegmentEnd>,
}

/// State of the catalog as of its last commit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recovered {
    /// As in [`Commit::applied`].
    pub applied: (u64, u64),
    /// As in [`Commit::segments`]; for [`crate::segments::Segments::open`].
    pub segments: Vec<SegmentEnd>,
    /// All tables.
    pub tables: Tables,
}

impl Recovered {
    /// Whether this store came from another member as a snapshot and replaced the previous store
    /// ([`crate::checkpoint::CheckpointJob::replacing_log`]).
    ///
    /// If so, a raft log that lacks the applied entry is older than the store and no longer valid.
    /// If not, such a log has lost entries.
    pub fn replaces_log(&self) -> bool {
        self.tables.get(Table::Local, REPLACES_LOG) == Some(&position_bytes(self.applied)[..])
    }
}

/// Key in [`Table::Local`]. Its value is the position (index, term; 8 bytes each, big endian) at
/// which a snapshot replaced both store and log.
pub(crate) const REPLACES_LOG: &[u8] = b"replaces_log";

pub(crate) fn position_bytes((index, term): (u64, u64)) -> Vec<u8> {
    [index.to_be_bytes(), term.to_be_bytes()].concat()
}

/// The catalog. Owned by the thread that commits.
pub struct Catalog {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    generation: u64,
    /// `None` if the next commit must start a generation: the file is corrupt or has an old format.
    log: Option<GenerationFile>,
    /// Offset of the end of the base, the frames that this generation began with.
    base_end: u64,
    /// All but the bulk tables.
    tables: Tables,
    /// Size of the bulk tables when they were last counted, and the end of the file at that time.
    counted: (u64, u64),
    mark: Option<Mark>,
    /// The file of the previous generation. It stays until the name of this one is durable.
    replaced: Option<PathBuf>,
    poison: Option<Fault>,
    /// [`GARBAGE_BYTES_MIN`]; tests may lower it.
    pub(crate) garbage_bytes_min: u64,
}

/// A generation is not rewritten for less garbage than this, however small its content.
const GARBAGE_BYTES_MIN: u64 = 1 << 20;
/// [`Catalog::shrink`] saves at least a block.
const SAVED_BYTES_MIN: u64 = 4 << 10;
/// Approximate bytes of pairs in one frame of a base.
const BASE_FRAME_BYTES: u64 = 256 << 10;

impl Catalog {
    /// Opens the newest generation in `dir`. Returns the state of its last commit, or `None` if
    /// there never was one. Cuts a torn last commit, which was never acknowledged. Creates the
    /// directory and an empty catalog if there is none.
    ///
    /// # Errors
    /// A [`Fault`] with the file and offset if anything but the last commit is corrupt. A fault of
    /// kind [`FaultKind::Gap`] if `dir` has segments but no catalog: a new, empty catalog would
    /// make them invalid.
    pub fn open(
        disk: Arc<dyn Disk>,
        dir: impl Into<PathBuf>,
    ) -> Result<(Catalog, Option<Recovered>), Fault> {
        let dir = dir.into();
        crate::disk::create_dir_durable(&*disk, &dir)
            .map_err(|error| Fault::write_failed(dir.display(), &error))?;
        let generations = read::generations(&*disk, &dir)?;
        let Some(newest) = generations.newest else {
            let catalog = Catalog::create(disk, dir)?;
            return Ok((catalog, None));
        };
        let path = log_path(&dir, newest);
        let file = disk
            .open(&path, Open::Write)
            .map_err(|error| Fault::read_failed(path.display(), &error))?;
        let log = read::read_log(&*file, &path, newest)?;
        if log.len > log.end {
            file.set_len(log.end)
                .map_err(|error| Fault::write_failed(path.display(), &error))?;
        }
        // Write the last commit again. If the previous process stopped because of a failed sync,
        // the kernel considers these pages clean although they are not on the disk, so a sync alone
        // would not write them.
        file.write_at(log.end - log.last.len() as u64, &log.last)
            .map_err(|error| Fault::write_failed(path.display(), &error))?;
        // Sync even if the end is not torn. If the previous process was killed, its last commit is
        // readable but a power cut could still lose it. This start will act on that commit (for
        // example by restarting the raft log after it), so it must be durable first.
        file.sync()
            .map_err(|error| Fault::sync_failed(path.display(), &error))?;
        if !generations.strays.is_empty() {
            // The name of the newest generation may not be durable yet.
            disk.sync_dir(&dir)
                .map_err(|error| Fault::sync_failed(dir.display(), &error))?;
        }
        for name in &generations.strays {
            let stray = dir.join(name);
            disk.remove(&stray)
                .map_err(|error| Fault::write_failed(stray.display(), &error))?;
        }
        let read::Log {
            tables,
            mark,
            writer,
            end,
            base_end,
            ..
        } = log;
        let small = tables.small();
        let catalog = Catalog {
            log: (writer.version == format::VERSION).then_some(GenerationFile {
                file,
                writer,
                end,
            }),
            base_end,
            counted: (tables.bytes - small.bytes, end),
            tables: small,
            mark: mark.clone(),
            ..Catalog::blank(disk, dir, newest)
        };
        Ok((catalog, mark.map(|mark| recovered(&mark, tables))))
    }

    /// A catalog that does not read the one in `dir`. Its first commit replaces that.
    ///
    /// # Errors
    /// A [`Fault`] if the directory cannot be used.
    pub fn replacing(disk: Arc<dyn Disk>, dir: impl Into<PathBuf>) -> Result<Catalog, Fault> {
        let dir = dir.into();
        crate::disk::create_dir_durable(&*disk, &dir)
            .map_err(|error| Fault::write_failed(dir.display(), &error))?;
        let newest = match read::generations(&*disk, &dir) {
            Err(fault) if fault.kind() == FaultKind::Gap => None,
            generations => generations?.newest,
        };
        Ok(Catalog::blank(disk, dir, newest.unwrap_or(0)))
    }

    fn blank(disk: Arc<dyn Disk>, dir: PathBuf, generation: u64) -> Catalog {
        Catalog {
            disk,
            dir,
            generation,
            log: None,
            base_end: 0,
            tables: Tables::default(),
            counted: (0, 0),
            mark: None,
            replaced: None,
            poison: None,
            garbage_bytes_min: GARBAGE_BYTES_MIN,
        }
    }

    /// Rereads the file and returns any corruption. The next commit then replaces the file.
    pub fn scrub(&mut self) -> Option<Fault> {
        let path = log_path(&self.dir, self.generation);
        let corruption =
            read::check(&*self.disk, &path, self.generation, self.log.as_ref()?.end).err()?;
        self.log = None;
        Some(corruption)
    }

    /// Whether a file of the store belongs to the catalog.
    #[must_use]
    pub fn is_own_file(name: &str) -> bool {
        name.starts_with("catalog-")
    }

    /// Reads the state of the last commit without changing anything on disk, for offline tools.
    ///
    /// # Errors
    /// As [`Catalog::open`]; [`FaultKind::Gap`] also if there is no catalog at all.
    pub fn inspect(disk: &dyn Disk, dir: &Path) -> Result<Option<Recovered>, Fault> {
        let Some(newest) = read::generations(disk, dir)?.newest else {
            return Err(Fault::gap(
                format_args!("catalog in {}", dir.display()),
                "not found",
            ));
        };
        let path = log_path(dir, newest);
        let file = disk
            .open(&path, Open::Read)
            .map_err(|error| Fault::read_failed(path.display(), &error))?;
        let log = read::read_log(&*file, &path, newest)?;
        Ok(log.mark.map(|mark| recovered(&mark, log.tables)))
    }

    /// Makes a commit durable with one write and one sync for each MiB. The segments it names must
    /// have been synced before.
    ///
    /// If garbage outweighs content afterwards, also writes the next generation.
    ///
    /// # Errors
    /// [`FaultKind::NoSpace`] if the disk is full: the same commit may be tried again. A crash
    /// meanwhile leaves this commit or the one before. Any other [`Fault`] is final: every later commit returns it again.
    ///
    /// # Panics
    /// If the applied index is lower than in the last commit.
    pub fn commit(&mut self, commit: &Commit, bulk: &Bulk) -> Result<(), Fault> {
        if let Some(fault) = &self.poison {
            return Err(fault.clone());
        }
        let before = self.mark.as_ref().map_or(0, |mark| mark.index);
        assert!(
            commit.clear || commit.applied.0 >= before,
            "applied index goes back from {before} to {}",
            commit.applied.0
        );
        assert!(
            commit.clear || commit.applied.1 >= self.applied().1,
            "term goes back to {}",
            commit.applied.1
        );
        let result = self
            .remove_replaced()
            .and_then(|()| self.write_commit(commit, bulk));
        self.keep_poison(result)?;
        if self.has_much_garbage(bulk) {
            self.drop_garbage(commit, bulk)?;
        }
        Ok(())
    }

    /// Writes the next generation if that saves even a little space. `commit` must be the last one.
    /// Visits the whole bulk.
    ///
    /// # Errors
    /// A final [`Fault`], as in [`Catalog::commit`].
    pub fn shrink(&mut self, commit: &Commit, bulk: &Bulk) -> Result<(), Fault> {
        assert_eq!(self.applied(), commit.applied, "another commit is the last");
        self.count(bulk);
        let ends = size_of_val(&commit.segments[..]) as u64;
        let content = self.tables.bytes + self.counted.0 + ends;
        if self.replaced.is_none() && self.bytes() > content + content / 4 + SAVED_BYTES_MIN {
            self.drop_garbage(commit, bulk)?;
        }
        Ok(())
    }

    fn drop_garbage(&mut self, last: &Commit, bulk: &Bulk) -> Result<(), Fault> {
        let result = self.next_generation(self.tables.clone(), bulk, Mark::of(last));
        match self.keep_poison(result) {
            // The commit itself is durable. The next commit goes on with the generation.
            Err(fault) if fault.kind() == FaultKind::NoSpace => Ok(()),
            result => result,
        }
    }

    /// Durably removes what a commit has written before it met a full disk, so that another one may
    /// follow. Returns false if that is not possible: a crash may then leave that commit, and only
    /// the same one may be tried again.
    ///
    /// # Errors
    /// A final [`Fault`], as in [`Catalog::commit`].
    pub fn undo_commit(&mut self) -> Result<bool, Fault> {
        // The commit may be the base of the new generation.
        if self.replaced.is_some() {
            return Ok(false);
        }
        let Some(log) = &self.log else {
            return Ok(true);
        };

        let path = log_path(&self.dir, self.generation);
        let cut = (log.file.set_len(log.end))
            .map_err(|error| Fault::write_failed(path.display(), &error))
            .and_then(|()| PacedFile::new(log.file.clone(), &path).finish().map(drop));
        match self.keep_poison(cut) {
            Err(fault) if fault.kind() == FaultKind::NoSpace => Ok(false),
            cut => cut.map(|()| true),
        }
    }

    /// The free bytes on the catalog's disk, if its file system reports them.
    pub fn free_bytes(&self) -> Option<u64> {
        self.disk.free_space(&self.dir).ok()
    }

    /// The tables as of the last commit, without the bulk.
    pub fn tables(&self) -> &Tables {
        &self.tables
    }

    /// Index and term of the last commit, zeros before the first.
    pub fn applied(&self) -> (u64, u64) {
        self.mark
            .as_ref()
            .map_or((0, 0), |mark| (mark.index, mark.term))
    }

    /// Size of the file in bytes.
    pub fn bytes(&self) -> u64 {
        self.log.as_ref().map_or(0, |log| log.end)
    }

    /// Number of the generation; it grows by one with each rewrite.
    pub fn generation(&self) -> u64 {
        self.generation
    }

    fn create(disk: Arc<dyn Disk>, dir: PathBuf) -> Result<Catalog, Fault> {
        let (log, _) = write_generation(&*disk, &dir, 1, &Tables::default(), &|_| {}, None)?;
        disk.sync_dir(&dir)
            .map_err(|error| Fault::sync_failed(dir.display(), &error))?;
        Ok(Catalog {
            base_end: log.end,
            log: Some(log),
            ..Catalog::blank(disk, dir, 1)
        })
    }

    fn write_commit(&mut self, commit: &Commit, bulk: &Bulk) -> Result<(), Fault> {
        assert!(
            self.replaced.is_none(),
            "a crash could bring back the old generation"
        );
        let mark = Mark::of(commit);
        let ops = commit.ops.iter();
        let ops = ops.map(|(table, key, value)| (*table, key.as_slice(), value.as_deref()));
        let apply = |tables: &mut Tables| {
            for (table, key, value) in ops.clone().filter(|(table, ..)| !table.is_bulk()) {
                tables.apply(table, key, value);
            }
            assert_eq!(tables.bytes == 0, tables.is_empty());
        };
        let Some(log) = self.log.as_mut().filter(|_| !commit.clear) else {
            let mut tables = if commit.clear {
                Tables::default()
            } else {
                self.tables.clone()
            };
            apply(&mut tables);
            return self.next_generation(tables, bulk, mark);
        };
        let path = log_path(&self.dir, self.generation);
        let (bytes, writer) = log.writer.frame(Some(&mark), false, ops.clone());
        let mut file = PacedFile::new(log.file.clone(), &path);
        if let Err(fault) = file.write_at(log.end, &bytes) {
            // Best effort. If it fails, the next commit overwrites the leftover, or the next open
            // cuts it as a torn commit.
            let _ = log.file.set_len(log.end);
            return Err(fault);
        }
        file.finish()?;
        log.writer = writer;
        log.end += bytes.len() as u64;
        apply(&mut self.tables);
        self.mark = Some(mark);
        Ok(())
    }

    /// Whether the commits since the base outweigh the content. Counts the bulk again whenever the file
    /// has grown by a quarter of it.
    fn has_much_garbage(&mut self, bulk: &Bulk) -> bool {
        let end = self.bytes();
        let (bulk_bytes, counted_at) = self.counted;
        if end - counted_at > self.garbage_bytes_min + bulk_bytes / 4 {
            self.count(bulk);
        }
        end - self.base_end > self.garbage_bytes_min + self.tables.bytes + self.counted.0
    }

    fn count(&mut self, bulk: &Bulk) {
        let mut bytes = 0;
        bulk(&mut |_, key, value| bytes += (key.len() + value.len()) as u64 + PAIR_BYTES);
        self.counted = (bytes, self.bytes());
    }

    fn next_generation(&mut self, tables: Tables, bulk: &Bulk, mark: Mark) -> Result<(), Fault> {
        let old = log_path(&self.dir, self.generation);
        let generation = self.generation + 1;
        let (log, bulk_bytes) = write_generation(
            &*self.disk,
            &self.dir,
            generation,
            &tables,
            bulk,
            Some(&mark),
        )?;
        (self.base_end, self.counted) = (log.end, (bulk_bytes, log.end));
        (self.generation, self.log) = (generation, Some(log));
        (self.tables, self.mark) = (tables, Some(mark));
        self.replaced = Some(old);
        self.remove_replaced()
    }

    /// Makes the name of this generation durable, and removes the one before. No commit may come
    /// earlier: a crash could bring back the old generation, which lacks it.
    fn remove_replaced(&mut self) -> Result<(), Fault> {
        let Some(old) = &self.replaced else {
            return Ok(());
        };
        self.disk
            .sync_dir(&self.dir)
            .map_err(|error| Fault::sync_failed(self.dir.display(), &error))?;
        match self.disk.remove(old) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                return Err(Fault::write_failed(old.display(), &error));
            }
            _ => {}
        }
        self.replaced = None;
        Ok(())
    }

    fn keep_poison(&mut self, result: Result<(), Fault>) -> Result<(), Fault> {
        if let Err(fault) = &result
            && fault.kind() != FaultKind::NoSpace
        {
            self.poison = Some(fault.clone());
        }
        result
    }
}

fn recovered(mark: &Mark, tables: Tables) -> Recovered {
    Recovered {
        applied: (mark.index, mark.term),
        segments: mark.segment_ends(),
        tables,
    }
}

fn log_path(dir: &Path, generation: u64) -> PathBuf {
    dir.join(format!("catalog-{generation:016x}.log"))
}

fn new_path(dir: &Path, generation: u64) -> PathBuf {
    dir.join(format!("catalog-{generation:016x}.new"))
}

/// The open file of one catalog generation.
struct GenerationFile {
    file: Arc<dyn File>,
    writer: FrameWriter,
    /// Offset of the end of the last good frame.
    end: u64,
}

/// Writes a whole generation to a temporary file, syncs it, and only then renames it. So every file
/// with the name of a log is complete. The name is not durable yet. Also returns the size of the bulk.
fn write_generation(
    disk: &dyn Disk,
    dir: &Path,
    generation: u64,
    tables: &Tables,
    bulk: &Bulk,
    mark: Option<&Mark>,
) -> Result<(GenerationFile, u64), Fault> {
    let (new, log) = (new_path(dir, generation), log_path(dir, generation));
    let result = fill_generation(disk, &new, generation, tables, bulk, mark).and_then(|made| {
        disk.rename(&new, &log)
            .map_err(|error| Fault::write_failed(log.display(), &error))?;
        Ok(made)
    });
    if let Err(fault) = &result
        && fault.kind() == FaultKind::NoSpace
    {
        // Best effort. If the removal fails, the next open removes the file.
        let _ = disk.remove(&new);
    }
    result
}

fn fill_generation(
    disk: &dyn Disk,
    path: &Path,
    generation: u64,
    tables: &Tables,
    bulk: &Bulk,
    mark: Option<&Mark>,
) -> Result<(GenerationFile, u64), Fault> {
    let failed = |error: std::io::Error| Fault::write_failed(path.display(), &error);
    let file = disk.open(path, Open::Create).map_err(failed)?;
    file.set_len(0).map_err(failed)?;
    let (header, mut writer) = FrameWriter::begin(generation);
    let mut file = PacedFile::new(file, path);
    file.write_at(0, &header)?;
    let mut end = header.len() as u64;
    let mut put = |mark, ops: &mut Vec<Op>| -> Result<(), Fault> {
        let rows = ops.iter();
        let rows = rows.map(|(table, key, value)| (*table, key.as_slice(), value.as_deref()));
        let (bytes, next) = writer.frame(mark, false, rows);
        file.write_at(end, &bytes)?;
        writer = next;
        end += bytes.len() as u64;
        ops.clear();
        Ok(())
    };
    let (mut ops, mut all_bytes, mut written_bytes, mut written) = (Vec::new(), 0, 0, Ok(()));
    let mut add = |table, key: &[u8], value: &[u8]| {
        if written.is_err() {
            return;
        }
        ops.push((table, key.to_vec(), Some(value.to_vec())));
        all_bytes += (key.len() + value.len()) as u64 + PAIR_BYTES;
        if all_bytes - written_bytes >= BASE_FRAME_BYTES {
            (written, written_bytes) = (put(None, &mut ops), all_bytes);
        }
    };
    for table in Table::ALL {
        tables
            .iter(table)
            .for_each(|(key, value)| add(table, key, value));
    }
    bulk(&mut add);
    written?;
    assert!(mark.is_some() || all_bytes == 0, "pairs without a commit");
    if mark.is_some() {
        put(mark, &mut ops)?;
    }
    let file = file.finish()?;
    Ok((
        GenerationFile { file, writer, end },
        all_bytes - tables.bytes,
    ))
}
