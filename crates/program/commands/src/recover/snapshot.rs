//! The snapshot file of `quorate recover --snapshot-file`.

use std::fs::File;
use std::io::{self, IsTerminal as _};
use std::path::Path;

use cli::path_error;
use cluster::recover::Facts;
use storage::bolt::Reader;
use storage::catalog::{Catalog, Table};
use storage::datadir::Layout;
use storage::disk::OsDisk;

use crate::backup::scratch::Scratch;

/// Opens the file, or a temporary copy of standard input for `-`, and verifies its checksum.
pub(super) fn open(path: &str) -> Result<Reader, String> {
    let verified = |path: &Path| {
        ctl::restore::open_verified(path).map_err(|why| format!("cannot use the snapshot: {why}"))
    };
    if path != "-" {
        return verified(Path::new(path));
    }
    if io::stdin().is_terminal() {
        return Err(
            "redirect the snapshot to standard input; with `kubectl exec`, omit -t".to_owned(),
        );
    }
    // The open file outlives its directory.
    let scratch = Scratch::temporary()?;
    let copy = scratch.dir.join("stdin");
    let copied =
        File::create(&copy).and_then(|mut file| io::copy(&mut io::stdin().lock(), &mut file));
    match copied.map_err(|why| path_error("write", &copy, &why))? {
        0 => Err("standard input is empty; with `kubectl exec`, add -i".to_owned()),
        _ => verified(&copy),
    }
}

/// Estimates the highest revision that clients have seen: an earlier bump shows as a compaction,
/// and a log entry adds at most one revision.
pub(super) fn revision_max(old: &Layout, facts: &Facts) -> i64 {
    let store = Catalog::inspect(&OsDisk, &old.store_dir()).ok().flatten();
    let rows = store
        .iter()
        .flat_map(|store| store.tables.iter(Table::Meta));
    let compacted = rows
        .filter(|(key, _)| key.ends_with(b"CompactRev"))
        .filter_map(|(_, value)| Some(i64::from_be_bytes(*value.first_chunk()?)))
        .max();
    let entries = facts.local.stored().map_or(0, |own| own.last.index);
    compacted.unwrap_or(0).saturating_add_unsigned(entries)
}
