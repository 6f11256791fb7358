//! The snapshot file of `quorate recover --snapshot-file`.

use std::collections::HashSet;
use std::fs::File;
use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, IsTerminal as _};
use std::ops::ControlFlow;
use std::path::Path;

use cli::path_error;
use cluster::identity::Lineage;
use cluster::recover::Facts;
use prost::Message as _;
use proto::mvccpb::KeyValue;
use state::membership::Member;
use storage::bolt::{Entry, Reader};
use storage::catalog::{Catalog, Table};
use storage::datadir::Layout;
use storage::disk::OsDisk;

use crate::scratch::Scratch;

/// The length of a revision's key in a snapshot, if it records a deletion.
const TOMBSTONE_KEY_BYTES: usize = 18;

/// What the operator needs to recognize a snapshot.
#[derive(Default)]
pub(super) struct Contents {
    /// The revision of the last write.
    pub(super) revision: i64,
    pub(super) keys: usize,
    pub(super) members: Vec<Member>,
    pub(super) lineage: Option<Lineage>,
}

impl Contents {
    /// Keeps only a hash of each key in memory. An invalid row is left for the restore to report.
    pub(super) fn read(file: &Reader) -> Result<Contents, String> {
        let mut contents = Contents {
            revision: 1,
            ..Contents::default()
        };
        let hasher = RandomState::new();
        let mut keys = HashSet::new();

        let walked = file.for_each(|entry| {
            match entry {
                Entry::Row {
                    bucket: b"key",
                    key,
                    value,
                } => {
                    contents.revision = key
                        .first_chunk()
                        .map_or(0, |main| i64::from_be_bytes(*main));
                    let hash = hasher.hash_one(KeyValue::decode(value).unwrap_or_default().key);
                    if key.len() == TOMBSTONE_KEY_BYTES {
                        keys.remove(&hash);
                    } else {
                        keys.insert(hash);
                    }
                }
                Entry::Row {
                    bucket: b"members",
                    value,
                    ..
                } => contents.members.extend(Member::from_json(value)),
                Entry::Row { bucket, key, value } => {
                    contents.lineage =
                        Lineage::in_snapshot(bucket, key, value).or(contents.lineage.take());
                }
                Entry::Bucket(_) => {}
            }
            ControlFlow::Continue(())
        });
        walked.map_err(|fault| format!("cannot use the snapshot: {}", fault.finding()))?;

        contents.keys = keys.len();
        Ok(contents)
    }
}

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

    // The scratch directory is removed on return, but the open file stays readable.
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
