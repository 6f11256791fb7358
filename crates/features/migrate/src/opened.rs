//! Opens the store of a member together with its log, and checks that the two belong together.

use std::path::Path;
use std::sync::Arc;

use state::{Params, State};
use storage::catalog::{Catalog, Recovered};
use storage::datadir::{Layout, check_log_owner};
use storage::disk::Disk;
use storage::fault::Fault;
use storage::segments::SegmentsOptions;
use storage::wal;

/// A store at its last checkpoint, and the log that continues it.
pub(crate) struct Opened {
    pub(crate) catalog: Catalog,
    pub(crate) state: State,
    /// Has only the entries that `state` has not applied.
    pub(crate) log: wal::Recovered,
}

/// Opens the store in `store_dir` and reads the log of `layout`.
///
/// # Errors
/// Either is corrupt, the log is another member's, or entries are missing between the two.
pub(crate) fn open(
    disk: &Arc<dyn Disk>,
    store_dir: &Path,
    layout: &Layout,
) -> Result<Opened, Fault> {
    let wal_dir = layout.wal_dir();
    let mut log = wal::read(&**disk, &wal_dir)?;
    let (catalog, recovered) = Catalog::open(disk.clone(), store_dir)?;
    let replaces_log = recovered.as_ref().is_some_and(Recovered::replaces_log);
    let params = Params::default();
    // The store refuses the log of another member.
    let options = SegmentsOptions {
        salt: log.identity.member_id as u32,
        ..SegmentsOptions::default()
    };
    let state = match recovered {
        Some(recovered) => State::open(params, recovered, disk.clone(), store_dir, options)?,
        None => State::create(params, disk.clone(), store_dir, options)?,
    };
    // Only segments name their member, and a store without v3 keys may have none.
    if state.view().key_count() == 0 {
        check_log_owner(&**disk, layout, log.identity)?;
    }
    let applied = state.applied().0;
    if replaces_log && !log.holds(state.applied()) {
        (log.entries, log.last_index) = (Vec::new(), applied);
    }
    log.entries.retain(|entry| entry.index() > applied);
    let last = log.last_index;
    let first = log.entries.first().map_or(last + 1, |entry| entry.index());
    let why = if last < applied {
        format!("it ends at entry {last}, the store at {applied}")
    } else if first > applied + 1 {
        format!("it begins with entry {first}, the store ends at {applied}")
    } else {
        return Ok(Opened {
            catalog,
            state,
            log,
        });
    };
    Err(Fault::gap(wal_dir.display(), why))
}
