//! Makes the data directory of a member of etcd one of ours, and the other way round.
//!
//! ```text
//!   etcd's files --Source::read--> Source --migrate_in_place--> store and log --back--> etcd's files
//! ```
//!
//! The member keeps its id, term, vote and entries. A refusal comes before the first change, and says
//! how to go on. `storage::datadir::conversion` makes the change atomic.
#![forbid(unsafe_code)]

mod additions;
mod backup;
mod client_changes;
mod dependent_tools;
mod distributions;
mod in_place;
mod new_cluster;
mod opened;
mod rollback;
mod salvage;
mod source;
#[cfg(test)]
mod tests;

use std::path::Path;

use storage::disk::Disk;
use storage::fault::{Fault, FaultKind};
use storage::human;

pub use additions::{Addition, Switch, additions};
pub use backup::{backup, last_revision};
pub use client_changes::{ClientChange, since as client_changes};
pub use dependent_tools::{DEPENDENT_TOOLS, DependentTool};
pub use distributions::{DISTRIBUTIONS, Distribution};
pub use in_place::migrate_in_place;
pub use new_cluster::{OldData, create_member, load_directory};
pub use rollback::{RollbackSummary, Target, roll_back};
pub use salvage::{Finding, Report, Salvaged, Unreadable, salvage};
pub use source::{Size, Source};

/// Gets the bytes done so far and in all. An error ends the work, and leaves the directory as it was.
pub type Progress<'a> = dyn FnMut(u64, u64) -> Result<(), Fault> + 'a;

fn refusal(text: String) -> Fault {
    Fault::new(FaultKind::Format, text)
}

/// Refuses if the file system of `dir` lacks `bytes`.
///
/// # Errors
/// A fault of kind `NoSpace` with both numbers.
pub fn need_space(disk: &dyn Disk, dir: &Path, bytes: u64) -> Result<(), Fault> {
    let free = disk.free_space(dir);
    let free = free.map_err(|error| Fault::read_failed(dir.display(), &error))?;
    if free >= bytes {
        return Ok(());
    }
    let [needed, more, free] = [bytes, bytes - free, free].map(human::size);
    let dir = dir.display();
    let text = format!(
        "the new files need about {needed} in addition to the old ones, but {dir} has {free} free; free {more} more"
    );
    Err(Fault::new(FaultKind::NoSpace, text))
}
