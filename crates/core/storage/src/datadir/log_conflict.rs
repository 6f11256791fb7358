//! Detects a `--wal-dir` with the log of an earlier member of the same identity.
//!
//! A restore with the original options repeats the member's IDs and its first entries. The old log
//! then seems to continue the restored store, and would apply its writes a second time.

use super::{Layout, absolute, recorded_wal_dir};
use crate::catalog::Catalog;
use crate::disk::Disk;
use crate::fault::{Fault, FaultKind};
use crate::wal::{self, Recovered};

/// Refuses `--wal-dir` if the member was created with another log that contradicts the given one.
/// Unreadable files are left to the code that opens them.
pub(super) fn check(disk: &dyn Disk, layout: &Layout) -> Result<(), Fault> {
    let Some(given_dir) = &layout.wal_dir else {
        return Ok(());
    };
    let member = layout.member_dir();
    let own_dir = recorded_wal_dir(disk, &member)?.unwrap_or_else(|| member.join("wal"));
    if absolute(&own_dir) == absolute(given_dir) {
        return Ok(());
    }

    let Ok(own) = wal::read(disk, &own_dir) else {
        return Ok(());
    };
    // If the store is ahead of this log, the log is a leftover from copying the WAL elsewhere.
    let store = Catalog::inspect(disk, &layout.store_dir()).ok().flatten();
    if store.is_none_or(|store| store.applied.0 > own.last_index) {
        return Ok(());
    }
    if !wal::read(disk, given_dir).is_ok_and(|given| contradicts(&own, &given)) {
        return Ok(());
    }

    Err(Fault::new(
        FaultKind::Identity,
        format!(
            "the WAL in {given} does not belong to data directory {}, which was restored or created \
             with the WAL in {own}. Move the old files out of {given}, and then move those of {own} there. \
             If you had already copied them, delete {own} instead.",
            layout.data_dir.display(),
            given = given_dir.display(),
            own = own_dir.display(),
        ),
    ))
}

fn contradicts(own: &Recovered, given: &Recovered) -> bool {
    // The log of another member is rejected elsewhere, with its own error.
    if own.identity.member_id != given.identity.member_id {
        return false;
    }
    // The first election begins term 2, so `own` has only its initial entries.
    if own.hard_state.term() <= 1 {
        return given.last_index > own.last_index;
    }

    // In one lineage, an index and a term determine the entry.
    own.entries.iter().any(|entry| {
        let found = given
            .entries
            .binary_search_by_key(&entry.index(), |other| other.index());
        found.is_ok_and(|at| {
            let other = &given.entries[at];
            other.term() == entry.term() && other.data != entry.data
        })
    })
}
