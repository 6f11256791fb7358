//! Turns the placeholders of lost values into deletions at the same revisions.
//!
//! Records never change, so the state is copied once more. No client can then read a placeholder,
//! even at a past revision, and no older value takes its place.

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

/// Copies `state` to `dir` without placeholders, which it adds to `report`. Removes the old files.
pub(super) fn placeholders(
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
            "key" => copy_record(&mut importer, key, value, report),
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
    row: &[u8],
    kv: &[u8],
    report: &mut Report,
) -> Result<(), Fault> {
    let kv = Bytes::copy_from_slice(kv);
    let pair = decode(kv.clone())?;
    if pair.value != Lost::PLACEHOLDER {
        return importer.row("key", row, kv);
    }

    report.values.push((pair.key.clone(), pair.mod_revision));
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
