//! `quorate verify --salvage`: saves the intact keys to a snapshot file, and lists what is lost.

mod report;

use std::fs::File;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::sync::Arc;

use cli::{CommandError, say};
use migrate::Salvaged;
use storage::datadir::Layout;
use storage::disk::{Disk, OsDiskUnsynced, parent_of};

use crate::scratch::Scratch;
use crate::snapshot_file;

pub(super) const EXIT_INCOMPLETE: u8 = 3;

/// The most lines of the list that are printed, if a file can take the whole list.
const LINES_MAX: usize = 1000;

pub(super) fn run(layout: &Layout, file: &Path) -> Result<(), CommandError> {
    snapshot_file::refuse_used(file)?;
    refuse_inside(layout, file)?;
    let scratch = Scratch::new(parent_of(file))?;
    let disk: Arc<dyn Disk> = Arc::new(OsDiskUnsynced);
    let Salvaged { state, report } = migrate::salvage(&disk, layout, &scratch.dir)
        .map_err(|fault| format!("nothing was saved: {}", fault.facts()))?;

    let view = state.view();
    snapshot_file::write_view(&view, 0, &scratch, file)?;

    print_list(&report::list(&report, &view), file);
    for line in report::rules(&report, view.revision()) {
        say!("{line}");
    }

    let (keys, file) = (view.readable_key_count(), file.display());
    say!(
        "Saved {keys} keys at revision {} to {file}.",
        view.revision()
    );
    say!("To continue with them, run: quorate recover --snapshot-file {file}");
    say!("If you start the member manually, add its flags.");
    if report.is_empty() {
        return Ok(());
    }

    let why = format!("{file} may lack data; read the lines LOST and DOUBT before you use it");
    Err(CommandError::from(why).with_code(EXIT_INCOMPLETE))
}

/// Prints the lines, or the first of very many and the name of a new file that has them all.
fn print_list(lines: &[String], snapshot: &Path) {
    let mut path = snapshot.as_os_str().to_owned();
    path.push(".lost");
    let write = || {
        let mut options = File::options();
        // Key names are as private as the snapshot.
        let mut file = options
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&path)?;
        file.write_all((lines.join("\n") + "\n").as_bytes())?;
        file.sync_all()
    };

    let is_in_file = lines.len() > LINES_MAX && write().is_ok();
    let shown = if is_in_file { LINES_MAX } else { lines.len() };
    for line in &lines[..shown] {
        say!("{line}");
    }
    if is_in_file {
        let (more, path) = (lines.len() - shown, path.display());
        say!("LOST     {more} more lines; the whole list is in {path}");
    }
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
