//! Loads what is intact of a corrupt data directory, which stays unchanged.

use std::path::Path;
use std::sync::Arc;

use proto::raftpb::Entry;
use state::{Params, State};
use storage::catalog::{Catalog, Recovered};
use storage::datadir::{Layout, need_log};
use storage::disk::Disk;
use storage::fault::Fault;
use storage::segments::{self, Lost, SegmentsOptions};
use storage::wal::{self, Wal};

/// The intact data, and what is missing from it.
pub struct Salvaged {
    pub state: State,
    pub lost: Vec<Lost>,
    /// The revision of the last checkpoint, before the log was replayed.
    pub stored_revision: i64,
    /// Why the log could not be replayed. Writes after the checkpoint are then lost.
    pub lost_log: Option<Fault>,
}

/// Copies the intact records of `from` to `scratch`, and applies the whole log to the copy.
///
/// # Errors
/// The catalog is corrupt: only it has the users, the leases, and the marks that keep deleted keys
/// from returning. The log is not where `from` says. Those of the disk.
pub fn salvage(disk: &Arc<dyn Disk>, from: &Layout, scratch: &Path) -> Result<Salvaged, Fault> {
    need_log(&**disk, from)?;
    let (store, wal_dir) = (from.store_dir(), from.wal_dir());
    let salt = Wal::identity_of(&**disk, &wal_dir).map_or(0, |owner| owner.member_id as u32);
    let (params, options) = (Params::default(), SegmentsOptions::default());

    let commit = Catalog::inspect(&**disk, &store)?;
    let replaces_log = commit.as_ref().is_some_and(Recovered::replaces_log);
    let (mut state, lost) = match commit {
        Some(commit) => {
            let (segments, lost) = segments::salvage(disk, &store, &commit, salt, scratch)?;
            let commit = Recovered { segments, ..commit };
            (
                State::open(params, commit, disk.clone(), scratch, options)?,
                lost,
            )
        }
        None => (
            State::create(params, disk.clone(), scratch, options)?,
            Vec::new(),
        ),
    };

    let stored_revision = state.view().revision();
    let entries = unapplied(&**disk, &wal_dir, state.applied(), replaces_log);
    for entry in entries.iter().flatten() {
        state.apply(entry)?;
    }
    Ok(Salvaged {
        state,
        lost,
        stored_revision,
        lost_log: entries.err(),
    })
}

/// All entries after `applied`, committed or not: the stored commit index may lag.
fn unapplied(
    disk: &dyn Disk,
    dir: &Path,
    applied: (u64, u64),
    replaces_log: bool,
) -> Result<Vec<Entry>, Fault> {
    let mut log = match wal::read(disk, dir) {
        Ok(log) if replaces_log && !log.holds(applied) => return Ok(Vec::new()),
        Ok(log) => log,
        Err(fault) => {
            let tail = wal::salvage(disk, dir, applied.0).filter(|_| !replaces_log);
            return tail.map(|tail| tail.entries).ok_or(fault);
        }
    };

    log.entries.retain(|entry| entry.index() > applied.0);
    let first = log.entries.first().map_or(log.last_index + 1, Entry::index);
    if first != applied.0 + 1 {
        let why = format_args!("it does not continue the store's entry {}", applied.0);
        return Err(Fault::gap(dir.display(), why));
    }
    Ok(log.entries)
}
