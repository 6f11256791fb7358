//! In-place migration: writes Quorate's store and log from the etcd data in a [`Source`].

use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use proto::raftpb::HardState;
use state::{Importer, Params};
use storage::bolt::Entry;
use storage::catalog::Catalog;
use storage::datadir::Layout;
use storage::datadir::conversion::{Conversion, Owner, is_interrupted};
use storage::disk::Disk;
use storage::fault::Fault;
use storage::segments::SegmentsOptions;
use storage::wal::{self, Batch, Marker, Wal};

use crate::distributions::Detector;
use crate::source::explained;
use crate::{Progress, Source, need_space};

/// Bytes of entries that are written at once, and of rows between two reports of progress.
const STEP_BYTES: u64 = 1 << 20;

/// Replaces the files of etcd, which `source` has read under the lock of `conversion`. The entries that the
/// backend file lacks are applied by the next start.
///
/// # Errors
/// The backend file is corrupt, space is insufficient, or `progress` or the disk fails.
pub fn migrate_in_place(
    disk: &Arc<dyn Disk>,
    layout: &Layout,
    conversion: &mut Conversion,
    source: &Source,
    options: wal::Options,
    progress: &mut Progress<'_>,
) -> Result<(), Fault> {
    let mut bytes = source.size_max().bytes;
    if need_space(&**disk, &layout.member_dir(), bytes).is_err() {
        bytes = source.size(layout)?.bytes;
    }
    let done = need_space(&**disk, &layout.member_dir(), bytes)
        .and_then(|()| need_space(&**disk, &layout.wal_dir(), source.log_bytes()))
        .and_then(|()| {
            conversion.to(Owner::Quorate, |staging| {
                write_store(disk, layout, &staging.data, source, progress)?;
                write_log(disk, &staging.log, source, options)?;
                record_release(&**disk, layout, source)
            })
        });
    done.map_err(|fault| {
        let is_unchanged = is_interrupted(&**disk, layout) == Ok(false)
            && conversion.owner() == Ok(Some(Owner::Etcd));
        match is_unchanged {
            true => explained(layout, &fault),
            false => fault,
        }
    })
}

/// Without this record, a cluster that has no version yet would choose ours, and then reject the
/// etcd release that it came from.
fn record_release(disk: &dyn Disk, layout: &Layout, source: &Source) -> Result<(), Fault> {
    if source.committed.cluster_version().decided().is_some() {
        return Ok(());
    }
    let dir = layout.member_dir();
    state::version::record_etcd_release(disk, &dir, source.release()?)
        .map_err(|error| Fault::write_failed(dir.display(), &error))
}

fn write_store(
    disk: &Arc<dyn Disk>,
    layout: &Layout,
    dir: &Path,
    source: &Source,
    progress: &mut Progress<'_>,
) -> Result<(), Fault> {
    let options = SegmentsOptions {
        salt: source.identity().member_id as u32,
        ..SegmentsOptions::default()
    };
    let (mut catalog, _) = Catalog::open(disk.clone(), dir)?;
    let mut importer = Importer::new(Params::default(), disk.clone(), dir, options)?;
    if let Some(backend) = &source.backend {
        let (mut done, mut reported, mut result) = (0, 0, Ok(()));
        let mut detector = Detector::default();
        let mut row = |bucket: &[u8], key: &[u8], value: &[u8]| {
            detector.row(bucket, key, value);
            let bucket = std::str::from_utf8(bucket).unwrap_or_default();
            done += (key.len() + value.len()) as u64;
            if done >= reported + STEP_BYTES {
                reported = done;
                progress(done, backend.bytes())?;
            }
            importer.row(bucket, key, Bytes::copy_from_slice(value))
        };
        backend.for_each(|entry| {
            if let Entry::Row { bucket, key, value } = entry {
                result = row(bucket, key, value);
            }
            match result {
                Ok(()) => ControlFlow::Continue(()),
                Err(_) => ControlFlow::Break(()),
            }
        })?;
        result?;

        // Checked here, because a separate pass over the file would prolong every migration.
        if let Some(distribution) = detector.found() {
            distribution.refuse_built_in(&**disk, layout)?;
        }
    }
    importer.adopt(&source.applied, source.is_before_3_4());
    let (state, mut checkpoint) = importer.finish()?;
    let applied = source.applied.applied();
    assert_eq!(state.applied(), applied, "the new log continues the store");
    checkpoint.run(&mut catalog).map(drop)
}

fn write_log(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    source: &Source,
    options: wal::Options,
) -> Result<(), Fault> {
    let mut wal = Wal::create(disk.clone(), dir, options, source.identity())?;
    let (base, applied) = (source.log_base(), source.applied.applied());
    assert!(base <= applied.0, "the log reaches back to the store");
    assert!(
        (applied.0..=source.last_index()).contains(&source.hard_state.commit()),
        "applied entries are committed, and committed ones are in the log"
    );
    let marker = Marker {
        index: base,
        term: (source.log.term_and_bytes(base)).map_or(applied.1, |(term, _)| term),
        conf_state: source.applied.members().conf_state(),
        restart: true,
    };
    let before_entries = HardState {
        commit: Some(base),
        ..source.hard_state
    };
    wal.append(&Batch {
        hard_state: Some(&before_entries),
        marker: (base > 0).then_some(&marker),
        ..Batch::default()
    })?;
    assert_eq!(wal.last_index(), base, "the entries follow the marker");
    let (mut entries, mut bytes) = (Vec::new(), 0);
    for index in base + 1..=source.last_index() {
        let entry = source.log.entry(index)?;
        bytes += entry.data().len() as u64;
        entries.push(entry);
        if bytes >= STEP_BYTES || index == source.last_index() {
            wal.append(&Batch {
                entries: &std::mem::take(&mut entries),
                ..Batch::default()
            })?;
            bytes = 0;
        }
    }
    assert_eq!(wal.last_index(), source.last_index(), "no entry is lost");
    wal.append(&Batch {
        hard_state: Some(&source.hard_state),
        sync: true,
        ..Batch::default()
    })
}
