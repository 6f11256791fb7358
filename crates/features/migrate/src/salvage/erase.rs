//! Turns lost values, and the keys of ended leases, into deletions at the same revisions.
//!
//! Records never change, so the state is copied once more. No client can then read a placeholder,
//! even at a past revision, and no older value takes its place.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use proto::mvccpb::KeyValue;
use state::{Importer, ReadView, State, backup};
use storage::disk::Disk;
use storage::fault::Fault;
use storage::segments::{Lost, SegmentsOptions};

use super::doubts::{Keys, decode};
use super::report::{Finding, Report};

/// Names the keys that only the loss of their deletion has revived, and that no lease would end.
pub(super) fn name_keys_of_ended_leases(state: &State, report: &mut Report) -> Result<(), Fault> {
    let Some(before) = report.unverified_before else {
        return Ok(());
    };
    let view = state.view();

    // The last record of a key decides. A later lease with the same ID does not have the key.
    let mut keys = BTreeSet::new();
    state.segments().describe(|meta| {
        let is_attached = || {
            let mut attached = view.leases().attached_from(meta.lease, meta.key);
            attached.next().is_some_and(|key| key == meta.key)
        };
        if meta.lease != 0 && meta.revision.main < before && !is_attached() {
            keys.insert(Bytes::copy_from_slice(meta.key));
        } else {
            keys.remove(meta.key);
        }
    })?;

    for key in keys {
        // A compaction may have removed the deletion before the record that it ended.
        if !Keys::one(&key).read(&view, true)?.is_empty() {
            report.keys.insert(key, Finding::LeaseEnded);
        }
    }
    Ok(())
}

/// Copies `state` to `dir` without placeholders, which it adds to `report`, and without the keys of
/// [`Finding::LeaseEnded`]. Removes the old files.
pub(super) fn copy(
    state: State,
    disk: &Arc<dyn Disk>,
    dir: &Path,
    report: &mut Report,
) -> Result<State, Fault> {
    let options = SegmentsOptions::default();
    let mut importer = Importer::new(super::params(), disk.clone(), dir, options)?;
    let view = state.view();

    let mut copied = Ok(());
    view.snapshot_rows(|bucket, key, value| {
        copied = match bucket {
            backup::BUCKET => importer.backup_row(key, value),
            "key" => copy_record(&mut importer, &view, key, value, report),
            _ => importer.row(bucket, key, Bytes::copy_from_slice(value)),
        };
        if copied.is_ok() {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    })?;
    copied?;
    name_keys(&view, report)?;

    drop(view);
    state.discard()?;
    Ok(importer.finish()?.0)
}

fn copy_record(
    importer: &mut Importer,
    view: &ReadView,
    row: &[u8],
    kv: &[u8],
    report: &mut Report,
) -> Result<(), Fault> {
    let kv = Bytes::copy_from_slice(kv);
    let pair = decode(kv.clone())?;
    if pair.value == Lost::PLACEHOLDER {
        report.values.push((pair.key.clone(), pair.mod_revision));
    } else if report.keys.get(&pair.key) != Some(&Finding::LeaseEnded)
        || Keys::one(&pair.key).read(view, false)?.first() != Some(&pair)
    {
        return importer.row("key", row, kv);
    }

    let tombstone = KeyValue {
        key: pair.key,
        ..KeyValue::default()
    };
    // This letter after the revision marks a deletion.
    let row = [row, b"t"].concat();
    importer.row("key", &row, tombstone.encode_to_vec().into())
}

/// Names the keys whose current value is a placeholder.
fn name_keys(view: &ReadView, report: &mut Report) -> Result<(), Fault> {
    for (key, _) in &report.values {
        let current = Keys::one(key).read(view, false)?.pop();
        if current.is_some_and(|pair| pair.value == Lost::PLACEHOLDER)
            && report.keys.get(key) != Some(&Finding::Uncertain)
        {
            report.keys.insert(key.clone(), Finding::ValueLost);
        }
    }
    Ok(())
}
