//! `hashkv`: the hash that a member with this history would return. Unlike etcd's tool it does not
//! write to the file.
//!
//! Memory: the index of the keys and their revisions, as in a member; no values.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use cli::CommandError;
use prost::Message;
use proto::mvccpb::KeyValue;
use state::{Importer, Params, ReadError};
use storage::disk::MemDisk;
use storage::segments::SegmentsOptions;

use super::snapshot_file::{SnapshotFile, Stop, feed};
use crate::print::columns::{Column, Printer};

pub(crate) fn run(path: &Path, revision: i64, printer: Printer) -> Result<(), CommandError> {
    std::fs::metadata(path)
        .map_err(|error| super::snapshot_file::not_found("stat", path, &error))?;
    let reader = SnapshotFile::open(path)?.reader()?;
    let options = SegmentsOptions::default();
    let mut importer = Importer::new(
        Params::default(),
        Arc::new(MemDisk::new()),
        "store",
        options,
    )?;
    // The first pass builds the index, which shows the records that a compaction has kept. The
    // second pass hashes them.
    feed(&reader, |bucket, key, value| match bucket {
        "key" => importer
            .row(bucket, key, without_value(value))
            .map_err(CommandError::from),
        "meta" => importer.row(bucket, key, value).map_err(CommandError::from),
        // Other buckets do not count for the hash. They may hold data that this version does not
        // support (users and roles).
        _ => Ok(()),
    })?;
    let (state, _) = importer.finish()?;
    let hashed = state.view().hash_kv_of(revision, |hash| {
        feed(&reader, |bucket, key, value| match bucket {
            "key" => hash(key, value).map_err(Stop),
            _ => Ok(()),
        })
        .map_err(|Stop(fault)| fault)
    });
    let answer = match hashed {
        Ok(answer) => answer,
        Err(ReadError::Rejected(rejected)) => {
            let text = rejected.0.text.trim_start_matches("etcdserver: ");
            return Err(text.to_owned().into());
        }
        Err(ReadError::Fault(fault)) => return Err(fault.into()),
    };
    printer.print(&[
        Column::number("HASH", "Hash", "hash", i64::from(answer.hash)),
        Column::number(
            "HASH REVISION",
            "Hash revision",
            "hashRevision",
            answer.hash_revision,
        ),
        Column::number(
            "COMPACT REVISION",
            "Compact revision",
            "compactRevision",
            answer.compact_revision,
        ),
    ])
}

/// The record without its value: the index needs no more. A record that cannot be decoded stays as
/// it is, and the importer rejects it.
fn without_value(record: Bytes) -> Bytes {
    match KeyValue::decode(&record[..]) {
        Ok(kv) => {
            let value = Bytes::new();
            KeyValue { value, ..kv }.encode_to_vec().into()
        }
        Err(_) => record,
    }
}
