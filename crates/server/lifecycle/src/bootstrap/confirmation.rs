//! The operator's confirmation that a member with an empty log is new (decision 0010).
//!
//! The operator creates a file, which needs no quorum and proves access to the data directory. Its
//! name is random for each process. A file or a command that is left over therefore cannot confirm
//! a later start, before which the member may have lost its data.

use std::path::{Path, PathBuf};

use storage::disk::{Disk as _, OsDisk};

pub(super) struct Confirmation(PathBuf);

impl Confirmation {
    pub(super) fn new(member_dir: &Path) -> Confirmation {
        Confirmation(member_dir.join(format!("confirm-new-{:016x}", crate::settings::draw())))
    }

    /// The absolute path of the file that the operator must create.
    pub(super) fn file(&self) -> String {
        let path = std::path::absolute(&self.0).unwrap_or_else(|_| self.0.clone());
        path.display().to_string()
    }

    /// Removes the file. Returns whether it existed.
    pub(super) fn take(&self) -> bool {
        let is_confirmed = OsDisk.remove(&self.0).is_ok();
        if is_confirmed {
            tracing::warn!(
                "the operator has confirmed that this member is new; it takes part without waiting \
                 for the unreachable members"
            );
        }
        is_confirmed
    }
}
