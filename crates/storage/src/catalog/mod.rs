//! The catalog: all small data of a member, and the commit that says how far the other files are
//! valid.
//!
//! Leases, users, roles, members, alarms and markers live here in tables named as etcd's buckets,
//! held in memory and kept on disk as a log of commits. One [`Commit`] names the applied raft
//! index, the changes of the tables, and the end of each segment ([`SegmentEnd`]). After a crash
//! either all of a commit is there or nothing of it. When garbage outweighs content, the catalog is
//! written anew as the next *generation*, which replaces the old file with one rename.
//!
//! No request waits for the catalog: the raft log makes a put durable. A commit here happens in the
//! background, after the segments it names are synced ([`crate::checkpoint`]). It allows the raft
//! log to be cut.
//!
//! The same commits in the same order always produce the same bytes: no clock, no random iteration.
//! So a simulator seed replays every crash (`docs/decisions/0002-catalog-as-a-log.md`). The format
//! is drawn in `docs/formats/catalog.md`.
//!
//! Start with [`Catalog::open`] and [`Catalog::commit`].

mod format;
mod read;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::disk::{Disk, File, Open};
use crate::fault::{Fault, FaultKind};
use crate::paced::PacedFile;
use crate::segments::SegmentEnd;
use format::{FrameWriter, Mark, OpRef};

/// A table, named after the etcd bucket with the same content.
///
/// The numbers are on disk: a new table gets a new number, and old numbers are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Table {
    /// `meta`: consistent index, compaction markers, conf state, storage version.
    Meta = 1,
    /// `lease`.
    Lease = 2,
    /// `auth`.
    Auth = 3,
    /// `authUsers`.
    AuthUsers = 4,
    /// `authRoles`.
    AuthRoles = 5,
    /// `members`.
    Members = 6,
    /// `members_removed`.
    MembersRemoved = 7,
    /// `cluster`.
    Cluster = 8,
    /// `alarm`.
    Alarm = 9,
    /// The tree of the v2 API, which etcd keeps outside bbolt.
    V2 = 10,
    /// Data about this member's own files. Never part of a hash or of a snapshot.
    Local = 11,
}

impl Table {
    /// All tables, in the order of their numbers.
    pub const ALL: [Table; 11] = [
        Table::Meta,
        Table::Lease,
        Table::Auth,
        Table::AuthUsers,
        Table::AuthRoles,
        Table::Members,
        Table::MembersRemoved,
        Table::Cluster,
        Table::Alarm,
        Table::V2,
        Table::Local,
    ];

    /// etcd's name of the bucket.
    pub fn name(self) -> &'static str {
        match self {
            Table::Meta => "meta",
            Table::Lease => "lease",
            Table::Auth => "auth",
            Table::AuthUsers => "authUsers",
            Table::AuthRoles => "authRoles",
            Table::Members => "members",
            Table::MembersRemoved => "members_removed",
            Table::Cluster => "cluster",
            Table::Alarm => "alarm",
            Table::V2 => "v2",
            Table::Local => "local",
        }
    }

    fn from_number(number: u32) -> Option<Table> {
        Table::ALL.into_iter().find(|table| *table as u32 == number)
    }
}

/// The content of all tables. A clone shares each table until it is changed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tables {
    maps: BTreeMap<Table, Arc<Pairs>>,
    /// Bytes of all keys and values, plus [`PAIR_BYTES`] for each pair.
    bytes: u64,
}

type Pairs = BTreeMap<Vec<u8>, Vec<u8>>;

/// Approximate bytes on disk of a pair, besides its key and value.
const PAIR_BYTES: u64 = 8;

impl Tables {
    /// Value of a key.
    pub fn get(&self, table: Table, key: &[u8]) -> Option<&[u8]> {
        self.maps.get(&table)?.get(key).map(Vec::as_slice)
    }

    /// All pairs of a table, by key.
    pub fn iter(&self, table: Table) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.maps
            .get(&table)
            .into_iter()
            .flat_map(|pairs| pairs.iter())
            .map(|(key, value)| (key.as_slice(), value.as_slice()))
    }

    /// The number of pairs in a table.
    pub fn len(&self, table: Table) -> usize {
        self.maps.get(&table).map_or(0, |pairs| pairs.len())
    }

    /// Whether all tables are empty.
    pub fn is_empty(&self) -> bool {
        self.maps.values().all(|pairs| pairs.is_empty())
    }

    fn apply(&mut self, table: Table, key: &[u8], value: Option<&[u8]>) {
        let map = Arc::make_mut(self.maps.entry(table).or_default());
        let size = |value: &[u8]| key.len() as u64 + value.len() as u64 + PAIR_BYTES;
        let Some(value) = value else {
            self.bytes -= map.remove(key).map_or(0, |old| size(&old));
            return;
        };
        self.bytes += size(value);
        let stored = map.entry(key.to_vec()).and_modify(|old| {
            self.bytes -= size(old);
            old.clear();
        });
        // A new value mostly has the size of the old one, and takes its place in memory.
        let stored = stored.or_default();
        stored.reserve_exact(value.len());
        stored.extend_from_slice(value);
        stored.shrink_to_fit();
    }
}

/// One change of a table: the key's new value, or `None` to remove it.
pub type Op = (Table, Vec<u8>, Option<Vec<u8>>);

/// Data that becomes durable together.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Commit {
    /// Index and term of the last raft entry whose effects are in the tables and segments. Never
    /// goes back.
    pub applied: (u64, u64),
    /// Whether to empty all tables before `ops`. True for a store that a snapshot from a peer
    /// replaces.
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
    file: Arc<dyn File>,
    writer: FrameWriter,
    /// Offset of the end of the last good frame.
    end: u64,
    /// Offset of the end of the base, the frames that this generation began with.
    base_end: u64,
    tables: Tables,
    mark: Option<Mark>,
    /// The file of the previous generation. It stays until the name of this one is durable.
    replaced: Option<PathBuf>,
    poison: Option<Fault>,
    /// [`GARBAGE_BYTES_MIN`]; tests may lower it.
    pub(crate) garbage_bytes_min: u64,
}

/// A generation is not rewritten for less garbage than this, however small its content.
const GARBAGE_BYTES_MIN: u64 = 1 << 20;
/// Approximate bytes of pairs in one frame of a base.
const BASE_FRAME_BYTES: u64 = 256 << 10;

impl Catalog {
    /// Opens the newest generation in `dir`. Returns the state of its last commit, or `None` if
    /// there never was one. Cuts a torn last commit, which was never acknowledged. Creates the
    /// directory and an empty catalog if there is none.
    ///
    /// # Errors
    /// A [`Fault`] that names file and byte if anything but the last commit is damaged. A fault of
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
        let recovered = mark.as_ref().map(|mark| recovered(mark, &tables));
        let catalog = Catalog {
            disk,
            dir,
            generation: newest,
            file,
            writer,
            end,
            base_end,
            tables,
            mark,
            replaced: None,
            poison: None,
            garbage_bytes_min: GARBAGE_BYTES_MIN,
        };
        Ok((catalog, recovered))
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
                "there is none",
            ));
        };
        let path = log_path(dir, newest);
        let file = disk
            .open(&path, Open::Read)
            .map_err(|error| Fault::read_failed(path.display(), &error))?;
        let log = read::read_log(&*file, &path, newest)?;
        Ok(log.mark.as_ref().map(|mark| recovered(mark, &log.tables)))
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
    pub fn commit(&mut self, commit: &Commit) -> Result<(), Fault> {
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
            .and_then(|()| self.write_commit(commit));
        self.keep_poison(result)?;
        if self.end - self.base_end > self.garbage_bytes_min + self.tables.bytes {
            let result = self.next_generation();
            match self.keep_poison(result) {
                // The commit itself is durable. The next commit goes on with the generation.
                Err(fault) if fault.kind() == FaultKind::NoSpace => {}
                result => result?,
            }
        }
        Ok(())
    }

    /// The tables as of the last commit.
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
        self.end
    }

    /// Number of the generation; it grows by one with each rewrite.
    pub fn generation(&self) -> u64 {
        self.generation
    }

    fn create(disk: Arc<dyn Disk>, dir: PathBuf) -> Result<Catalog, Fault> {
        let made = write_generation(&*disk, &dir, 1, &Tables::default(), None)?;
        disk.sync_dir(&dir)
            .map_err(|error| Fault::sync_failed(dir.display(), &error))?;
        let Made { file, writer, end } = made;
        Ok(Catalog {
            disk,
            dir,
            generation: 1,
            file,
            writer,
            end,
            base_end: end,
            tables: Tables::default(),
            mark: None,
            replaced: None,
            poison: None,
            garbage_bytes_min: GARBAGE_BYTES_MIN,
        })
    }

    fn write_commit(&mut self, commit: &Commit) -> Result<(), Fault> {
        assert!(
            self.replaced.is_none(),
            "a crash could bring back the old generation"
        );
        let path = log_path(&self.dir, self.generation);
        let mark = Mark::of(commit);
        let ops = commit.ops.iter();
        let ops = ops.map(|(table, key, value)| (*table, key.as_slice(), value.as_deref()));
        let (bytes, writer) = self.writer.frame(Some(&mark), commit.clear, ops.clone());
        let mut file = PacedFile::new(self.file.clone(), &path);
        if let Err(fault) = file.write_at(self.end, &bytes) {
            // Best effort. If it fails, the next commit overwrites the leftover, or the next open
            // cuts it as a torn commit.
            let _ = self.file.set_len(self.end);
            return Err(fault);
        }
        file.finish()?;
        self.writer = writer;
        self.end += bytes.len() as u64;
        // The tables need about as much memory again.
        drop(bytes);
        if commit.clear {
            self.tables = Tables::default();
        }
        for (table, key, value) in ops {
            self.tables.apply(table, key, value);
        }
        assert_eq!(self.tables.bytes == 0, self.tables.is_empty());
        self.mark = Some(mark);
        Ok(())
    }

    fn next_generation(&mut self) -> Result<(), Fault> {
        assert!(
            self.mark.is_some(),
            "only the first generation begins without a commit"
        );
        let old = log_path(&self.dir, self.generation);
        let made = write_generation(
            &*self.disk,
            &self.dir,
            self.generation + 1,
            &self.tables,
            self.mark.as_ref(),
        )?;
        self.generation += 1;
        Made {
            file: self.file,
            writer: self.writer,
            end: self.end,
        } = made;
        self.base_end = self.end;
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
        self.disk
            .remove(old)
            .map_err(|error| Fault::write_failed(old.display(), &error))?;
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

fn recovered(mark: &Mark, tables: &Tables) -> Recovered {
    Recovered {
        applied: (mark.index, mark.term),
        segments: mark.segment_ends(),
        tables: tables.clone(),
    }
}

fn log_path(dir: &Path, generation: u64) -> PathBuf {
    dir.join(format!("catalog-{generation:016x}.log"))
}

fn new_path(dir: &Path, generation: u64) -> PathBuf {
    dir.join(format!("catalog-{generation:016x}.new"))
}

/// A new generation, complete and synced. Its final name is not durable yet.
struct Made {
    file: Arc<dyn File>,
    writer: FrameWriter,
    end: u64,
}

/// Writes a whole generation to a temporary file, syncs it, and only then renames it. So every file
/// with the name of a log is complete.
fn write_generation(
    disk: &dyn Disk,
    dir: &Path,
    generation: u64,
    tables: &Tables,
    mark: Option<&Mark>,
) -> Result<Made, Fault> {
    let (new, log) = (new_path(dir, generation), log_path(dir, generation));
    let result = fill_generation(disk, &new, generation, tables, mark).and_then(|made| {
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
    mark: Option<&Mark>,
) -> Result<Made, Fault> {
    let failed = |error: std::io::Error| Fault::write_failed(path.display(), &error);
    let file = disk.open(path, Open::Create).map_err(failed)?;
    file.set_len(0).map_err(failed)?;
    let (header, mut writer) = FrameWriter::begin(generation);
    let mut file = PacedFile::new(file, path);
    file.write_at(0, &header)?;
    let mut end = header.len() as u64;
    let mut put = |mark, ops: &[OpRef<'_>]| -> Result<(), Fault> {
        let (bytes, next) = writer.frame(mark, false, ops.iter().copied());
        file.write_at(end, &bytes)?;
        writer = next;
        end += bytes.len() as u64;
        Ok(())
    };
    let (mut ops, mut frame_bytes, mut earlier_bytes) = (Vec::new(), 0, 0);
    for table in Table::ALL {
        for (key, value) in tables.iter(table) {
            ops.push((table, key, Some(value)));
            frame_bytes += (key.len() + value.len()) as u64 + PAIR_BYTES;
            if frame_bytes >= BASE_FRAME_BYTES {
                put(None, &ops)?;
                ops.clear();
                earlier_bytes += std::mem::take(&mut frame_bytes);
            }
        }
    }
    assert_eq!(
        earlier_bytes + frame_bytes,
        tables.bytes,
        "a generation has all pairs"
    );
    assert!(
        mark.is_some() || tables.is_empty(),
        "pairs without a commit"
    );
    if mark.is_some() {
        put(mark, &ops)?;
    }
    let file = file.finish()?;
    Ok(Made { file, writer, end })
}
