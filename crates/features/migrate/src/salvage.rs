//! Loads what is intact of a corrupt data directory, which stays unchanged.
//!
//! For any corruption, each key of the result is as the member had it, or the [`Report`] covers it.
//!
//! 1. Copy the store. A lost value becomes a placeholder, so that its key still exists.
//! 2. Apply the log as far as it is intact. [`entry`] finds the writes that depend on lost data, and
//!    [`doubts`] keeps the keys that they may have changed.
//! 3. Turn the placeholders, and the keys whose lease has ended, into deletions ([`erase`]).

mod doubts;
mod entry;
mod erase;
mod report;
#[cfg(test)]
mod tests;

use std::path::Path;
use std::sync::Arc;

use state::{Params, State};
use storage::catalog::{Catalog, Recovered};
use storage::datadir::{Layout, need_log};
use storage::disk::Disk;
use storage::fault::Fault;
use storage::segments::{self, Lost, SegmentsOptions};
use storage::wal::{self, Intact, LogEnd, Wal};

use doubts::Doubts;
pub use report::{Finding, Report, Unreadable};

/// The intact data, and how it may differ from the member's.
pub struct Salvaged {
    pub state: State,
    pub report: Report,
}

/// Copies the intact records of `from` to `scratch`, and applies the intact log to the copy.
///
/// # Errors
/// The catalog is corrupt: only it has the users, the leases, and the marks that keep deleted keys
/// from returning. There is neither a checkpoint nor an intact entry. The log is not where `from`
/// says. Those of the disk.
pub fn salvage(disk: &Arc<dyn Disk>, from: &Layout, scratch: &Path) -> Result<Salvaged, Fault> {
    need_log(&**disk, from)?;
    let (store_dir, wal_dir) = (from.store_dir(), from.wal_dir());
    let commit = Catalog::inspect(&**disk, &store_dir)?;

    let applied = commit.as_ref().map_or((0, 0), |commit| commit.applied);
    let replaces_log = commit.as_ref().is_some_and(Recovered::replaces_log);
    let log = wal::read_intact(&**disk, &wal_dir, applied, replaces_log)?;
    if let (None, [], LogEnd::Corrupt(why)) = (&commit, &log.entries[..], &log.end) {
        let why = format_args!("it has no intact checkpoint, and {why}");
        return Err(Fault::corrupted(store_dir.display(), why));
    }

    let (mut state, lost) = copy_store(disk, from, commit, &scratch.join("replayed"))?;
    let has_placeholders = lost.iter().any(|lost| matches!(lost, Lost::Value { .. }));
    let unreadable: Vec<_> = lost.into_iter().filter_map(Unreadable::of).collect();
    let mut doubts = Doubts::new(&state, &unreadable)?;
    let uncommitted_after = replay(&mut state, &mut doubts, &log)?;

    let mut report = Report {
        unreadable,
        uncommitted_after,
        ..doubts.into_report(log.end)
    };
    erase::name_keys_of_ended_leases(&state, &mut report)?;
    if has_placeholders || report.keys.values().any(|it| *it == Finding::LeaseEnded) {
        state = erase::copy(state, disk, &scratch.join("erased"), &mut report)?;
    }
    Ok(Salvaged { state, report })
}

fn copy_store(
    disk: &Arc<dyn Disk>,
    from: &Layout,
    commit: Option<Recovered>,
    to: &Path,
) -> Result<(State, Vec<Lost>), Fault> {
    let (params, options) = (params(), SegmentsOptions::default());
    let Some(commit) = commit else {
        let state = State::create(params, disk.clone(), to, options)?;
        return Ok((state, Vec::new()));
    };

    let salt = Wal::identity_of(&**disk, &from.wal_dir()).map_or(0, |owner| owner.member_id as u32);
    // If the log is corrupt too, the owner is still one of the members.
    let members = state::members_in(&commit.tables)?.conf_state();
    let ids = members.voters.iter().chain(&members.learners);
    let other_salts = Vec::from_iter(ids.map(|id| *id as u32));

    let store_dir = from.store_dir();
    let (segments, lost) = segments::salvage(disk, &store_dir, &commit, salt, &other_salts, to)?;
    let commit = Recovered { segments, ..commit };
    Ok((
        State::open(params, commit, disk.clone(), to, options)?,
        lost,
    ))
}

/// Without a quota, an entry that is rejected has changed nothing.
fn params() -> Params {
    Params {
        quota_bytes: None,
        ..Params::default()
    }
}

/// Applies all entries, committed or not: the stored commit index may lag. Returns the revision
/// before the first request that may never have been committed.
fn replay(state: &mut State, doubts: &mut Doubts, log: &Intact) -> Result<Option<i64>, Fault> {
    let mut uncommitted_after = None;
    for entry in &log.entries {
        let before = state.view();
        // A sole voter commits whatever its log has.
        if entry.index() > log.committed
            && !entry.data().is_empty()
            && before.members().conf_state().voters.len() > 1
        {
            uncommitted_after.get_or_insert(before.revision());
        }

        let known = entry::Known {
            is_committed: uncommitted_after.is_none(),
            is_rejected: state.apply(entry)?.outcome.is_err(),
        };
        entry::follow(doubts, &before, entry, known)?;
    }
    Ok(uncommitted_after)
}
