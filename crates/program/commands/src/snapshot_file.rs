//! Writes a view of the data in the file format of `etcdctl snapshot save`.

use std::fs::File;
use std::io::{self, Write as _};
use std::ops::ControlFlow;
use std::path::Path;

use cli::Progress;
use ctl::backend::{self, Visit};
use machine::atomic_file;
use sha2::{Digest as _, Sha256};
use state::ReadView;
use storage::bolt::Planner;
use storage::fault::Fault;

use crate::repository::source::{local, share};
use crate::scratch::Scratch;

pub(crate) fn refuse_used(file: &Path) -> Result<(), String> {
    match file.symlink_metadata() {
        Ok(_) => Err(format!(
            "{} exists; remove it, or choose another file",
            file.display()
        )),
        Err(_) => Ok(()),
    }
}

/// Builds the file in `scratch`, which must be on the same file system, and then renames it.
pub(crate) fn write_view(
    view: &ReadView,
    bump: u64,
    scratch: &Scratch,
    file: &Path,
) -> Result<(), String> {
    let new = scratch.dir.join("snapshot");
    write_rows(view, bump, &new).map_err(|fault| local(&fault))?;

    refuse_used(file)?;
    let finish = || {
        let mut new_file = File::options().read(true).append(true).open(&new)?;
        let mut hash = Sha256::new();
        let mut buffer = vec![0; 1 << 16];
        while let count @ 1.. = io::Read::read(&mut new_file, &mut buffer)? {
            hash.update(&buffer[..count]);
        }
        new_file.write_all(&hash.finalize())?;
        new_file.sync_all()?;
        atomic_file::rename(&new, file).map_err(io::Error::from)
    };
    finish().map_err(|error| local(&Fault::write_failed(file.display(), &error)))
}

fn write_rows(view: &ReadView, bump: u64, path: &Path) -> Result<(), Fault> {
    let planner = Planner::new(&view.snapshot_buckets());
    let mut progress = Progress::new();
    let mut written = |done, total| {
        progress.show(|| share("writing", done, total));
        Ok(())
    };
    backend::write(path, planner, |visit| rows(view, bump, visit), &mut written)
}

/// Visits the rows of the file, each with its bucket's number. Omits alarms, and adds the two rows
/// of a revision bump.
fn rows(view: &ReadView, bump: u64, visit: Visit<'_>) -> Result<(), Fault> {
    let buckets = view.snapshot_buckets();
    let mut visit = |bucket, key: &[u8], value: &[u8]| {
        let number = buckets.iter().position(|name| *name == bucket);
        visit(number.expect("it is listed"), key, value)
    };

    // Merge the bump's rows in order. Both sort before the last row, the term, so none is left
    // over.
    let mut added = state::bump_rows(view.revision(), bump)?
        .into_iter()
        .peekable();
    view.snapshot_rows(|bucket, key, value| {
        let mut is_left_out = bucket == "alarm";
        while let Some(row) = added.next_if(|row| (row.0, &row.1[..]) <= (bucket, key)) {
            is_left_out |= (row.0, &row.1[..]) == (bucket, key);
            visit(row.0, &row.1, &row.2)?;
        }
        if is_left_out {
            ControlFlow::Continue(())
        } else {
            visit(bucket, key, value)
        }
    })
}
