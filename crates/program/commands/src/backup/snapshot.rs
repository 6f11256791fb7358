//! `backup restore` into a snapshot file.

use std::path::Path;
use std::sync::Arc;

use backup::Plan;
use cli::say;
use cluster::restore::Request;
use storage::disk::{OsDiskUnsynced, parent_of};

use crate::repository::source::Source;
use crate::scratch::Scratch;
use crate::snapshot_file::write_view;

pub(super) fn write(
    source: &Source,
    plan: &Plan,
    file: &Path,
    request: &Request,
) -> Result<(), String> {
    let scratch = Scratch::new(parent_of(file))?;
    let restored = source.restore(plan, Arc::new(OsDiskUnsynced), &scratch.dir, 0)?;
    let bump = request.bump(&restored.origin(&source.inventory, plan.timeline));
    write_view(&restored.view(), bump, &scratch, file)?;

    super::new_cluster::say_bump(restored.at.revision, bump);
    say!(
        "Wrote {}. Use `etcdutl snapshot restore` to create a data directory from it.",
        file.display()
    );
    Ok(())
}
