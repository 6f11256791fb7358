//! `quorate verify --salvage`: saves the intact keys to a snapshot file, and lists what is lost.

use std::path::Path;
use std::sync::Arc;

use cli::say;
use migrate::Salvaged;
use state::ReadView;
use storage::datadir::Layout;
use storage::disk::{Disk, OsDiskUnsynced, parent_of};
use storage::segments::Lost;

use crate::backup::scratch::Scratch;
use crate::backup::snapshot;

pub(super) fn run(layout: &Layout, file: &Path) -> Result<(), String> {
    snapshot::refuse_used(file)?;
    refuse_inside(layout, file)?;
    let scratch = Scratch::new(parent_of(file))?;
    let disk: Arc<dyn Disk> = Arc::new(OsDiskUnsynced);
    let Salvaged {
        state,
        lost,
        stored_revision,
        lost_log,
    } = migrate::salvage(&disk, layout, &scratch.dir)
        .map_err(|fault| format!("nothing was saved: {}", fault.facts()))?;

    let view = state.view();
    snapshot::write_view(&view, 0, &scratch, file)?;

    for lost in &lost {
        say!("LOST     {}", describe(lost, &view));
    }
    if let Some(fault) = &lost_log {
        say!(
            "LOST     any writes after revision {stored_revision}: {}",
            fault.finding()
        );
    } else if lost.is_empty() {
        say!("Nothing is lost.");
    } else if view.revision() > stored_revision {
        say!(
            "The writes after revision {stored_revision} were repeated from the log. A transaction that compared a lost key may have had another result."
        );
    }

    let (keys, file) = (view.readable_key_count(), file.display());
    say!(
        "Saved {keys} keys at revision {} to {file}.",
        view.revision()
    );
    say!("To continue with them, run: quorate recover --snapshot-file {file}");
    say!("If you start the member manually, add its flags.");
    Ok(())
}

/// The member's directories must stay as they are, because they may be the only copy.
fn refuse_inside(layout: &Layout, file: &Path) -> Result<(), String> {
    let parent = parent_of(file);
    let parent = parent
        .canonicalize()
        .map_err(|error| format!("cannot write to {}: {error}", parent.display()))?;
    for dir in [layout.data_dir(), &layout.wal_dir()] {
        if dir.canonicalize().is_ok_and(|dir| parent.starts_with(dir)) {
            let (file, dir) = (file.display(), dir.display());
            return Err(format!("{file} is inside {dir}; choose a file elsewhere"));
        }
    }
    Ok(())
}

fn describe(lost: &Lost, view: &ReadView) -> String {
    match lost {
        Lost::Value { key, revision } => {
            let now = match view.get(key, view.revision()) {
                Ok(Some(_)) => "its current value is saved",
                _ => "the key is not in the file",
            };
            let (key, revision) = (key.escape_ascii(), revision.main);
            format!("the value of \"{key}\" at revision {revision}; {now}")
        }
        Lost::Records {
            file,
            bytes,
            after,
            before,
        } => {
            let after = after.map_or("the start".to_owned(), |at| format!("revision {}", at.main));
            let before = before.map_or("the log".to_owned(), |at| format!("revision {}", at.main));
            format!(
                "changes to unknown keys between {after} and {before} (bytes {} to {} of {}); \
                 such keys may be missing, outdated, or present although deleted",
                bytes.start,
                bytes.end,
                file.display()
            )
        }
    }
}
