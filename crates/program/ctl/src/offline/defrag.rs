//! `defrag --data-dir`: frees the space of deleted and compacted records, in a data directory that
//! no member uses.
//!
//! A running member does the same work in the background. Here it runs to the end: drop dead
//! records, rewrite segments that are partly dead, compress, and write one checkpoint. The raft log is not
//! touched. A crash leaves the store either as it was before or as it is after.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cli::{CommandError, path_error};
use state::{Params, State};
use storage::catalog::Catalog;
use storage::datadir::{self, DataDir, Layout, Permissions};
use storage::disk::OsDisk;
use storage::fault::{Fault, FaultKind};
use storage::human;
use storage::segments::SegmentsOptions;

/// A segment with a larger share of live bytes is not rewritten, as in `Maintenance.Defragment`.
const LIVE_SHARE_MAX: f64 = 0.95;
/// Pause between two attempts to take a lock that another process holds.
const LOCK_EVERY: Duration = Duration::from_millis(50);

pub(crate) fn run(data_dir: &Path, timeout: Duration) -> Result<(), CommandError> {
    defragment(data_dir, timeout).map_err(|why| {
        let data_dir = data_dir.display();
        format!("Failed to defragment etcd data[{data_dir}] ({why})").into()
    })
}

fn defragment(data_dir: &Path, timeout: Duration) -> Result<(), String> {
    let layout = Layout::new(data_dir, None);
    let store = layout.store_dir();
    let is_etcds = layout.is_etcds(&OsDisk);
    if is_etcds.map_err(|error| path_error("stat", data_dir, &error))? {
        return Err("it is the data of an etcd member; use etcd's own tool".to_owned());
    }
    std::fs::metadata(&store).map_err(|error| path_error("stat", &store, &error))?;
    let text = |fault: Fault| fault.to_string();
    let held = acquire(&layout, timeout).map_err(text)?;
    assert_eq!(
        held.state(),
        datadir::State::Member,
        "there is a store, so there is a member"
    );
    let disk = Arc::new(OsDisk);
    let (mut catalog, recovered) = Catalog::open(disk.clone(), &store).map_err(text)?;
    let Some(recovered) = recovered else {
        // All data is still in the log; there is nothing to rewrite.
        say_finished(&store, (0, 0), (0, 0), Duration::ZERO);
        return Ok(());
    };
    let options = SegmentsOptions::default();
    let mut state =
        State::open(Params::default(), recovered, disk, &store, options).map_err(text)?;
    let began = Instant::now();
    let size = |state: &State| {
        let view = state.view();
        (view.file_bytes(), view.live_bytes())
    };
    let before = size(&state);
    while state.maintain(usize::MAX) {}
    // Only sealed segments that are on disk are rewritten.
    state.seal_early();
    let sealed = state.checkpoint().run(&mut catalog).map_err(text)?;
    state.checkpointed(sealed);
    while let Some(job) = state
        .rewrite(LIVE_SHARE_MAX)
        .or_else(|| state.pack(u64::MAX))
    {
        let rewritten = job.run().map_err(text)?;
        state.rewritten(rewritten);
    }
    let done = state.checkpoint().run(&mut catalog).map_err(text)?;
    state.checkpointed(done);
    say_finished(&store, before, size(&state), began.elapsed());
    Ok(())
}

/// Prints the sizes of the files and of what is in use there, both in bytes. Source of the text and
/// the names: upstream `server/storage/backend/backend.go`, `defrag`.
fn say_finished(store: &Path, before: (u64, u64), after: (u64, u64), took: Duration) {
    let path = store.display().to_string();
    let less = |before: u64, after: u64| i128::from(after) - i128::from(before);
    eprintln!(
        "info\tfinished defragmenting directory\t{{\"path\": {path:?}, \"current-db-size-bytes-diff\": {}, \
         \"current-db-size-bytes\": {}, \"current-db-size\": {:?}, \"current-db-size-in-use-bytes-diff\": {}, \
         \"current-db-size-in-use-bytes\": {}, \"current-db-size-in-use\": {:?}, \"took\": \"{took:?}\"}}",
        less(before.0, after.0),
        after.0,
        human::size(after.0),
        less(before.1, after.1),
        after.1,
        human::size(after.1),
    );
}

/// Locks the directory. If another process holds the lock, waits up to `timeout`; zero means
/// without end.
fn acquire(layout: &Layout, timeout: Duration) -> Result<DataDir, Fault> {
    let began = Instant::now();
    loop {
        match DataDir::acquire(Arc::new(OsDisk), layout.clone(), Permissions::Warn) {
            Err(fault)
                if fault.kind() == FaultKind::Locked
                    && (timeout.is_zero() || began.elapsed() < timeout) =>
            {
                std::thread::sleep(LOCK_EVERY);
            }
            result => return result,
        }
    }
}
