//! The v2 keys in a backup: one more bucket in etcd's backend file.
//!
//! etcd restores such a file, ignores the bucket, and keeps it forever. So the bucket records the
//! log entry at which it was written, and is valid only in a file that is still at this entry.
//! `docs/internals/formats/bolt.md` describes the rows.

use std::ops::ControlFlow;

use storage::fault::{Fault, FaultKind};

use crate::{BUCKETS, ReadView};

/// Name of the bucket. It sorts after etcd's buckets.
pub const BUCKET: &str = "quorate_v2";

/// A row of the bucket.
pub(crate) enum Row<'r> {
    /// Index and term of the last entry that the bucket includes.
    Applied((u64, u64)),
    /// Key and value of a row of the catalog's table `v2`.
    V2(&'r [u8], &'r [u8]),
}

impl ReadView {
    /// The rows of a snapshot file: [`ReadView::rows`], then [`BUCKET`] if there are v2 keys.
    ///
    /// # Errors
    /// As [`ReadView::rows`].
    pub fn snapshot_rows(
        &self,
        mut visit: impl FnMut(&'static str, &[u8], &[u8]) -> ControlFlow<()>,
    ) -> Result<(), Fault> {
        let mut flow = ControlFlow::Continue(());
        self.rows(|bucket, key, value| {
            flow = visit(bucket, key, value);
            flow
        })?;

        if flow.is_continue() && !self.v2.is_empty() {
            self.backup_rows(|key, value| visit(BUCKET, key, value));
        }
        Ok(())
    }

    /// The buckets of [`ReadView::snapshot_rows`], in order.
    #[must_use]
    pub fn snapshot_buckets(&self) -> Vec<&'static str> {
        let v2 = (!self.v2.is_empty()).then_some(BUCKET);
        BUCKETS.into_iter().chain(v2).collect()
    }

    /// Passes the rows of [`BUCKET`] to `visit`, in order, until it breaks.
    pub fn backup_rows(&self, mut visit: impl FnMut(&[u8], &[u8]) -> ControlFlow<()>) {
        let applied = [self.applied.0, self.applied.1].map(u64::to_be_bytes);
        if visit(&0_u64.to_be_bytes(), applied.as_flattened()).is_break() {
            return;
        }

        // Rows are numbered, because a path can be longer than a key of bbolt.
        let mut number = 0_u64;
        self.v2.rows(|key, value| {
            number += 1;
            let row = [&(key.len() as u64).to_be_bytes(), key, value].concat();
            visit(&number.to_be_bytes(), &row).is_continue()
        });
    }
}

/// Reads a row of [`BUCKET`].
pub(crate) fn row<'r>(key: &[u8], value: &'r [u8]) -> Result<Row<'r>, Fault> {
    let read = || {
        let (first, rest) = value.split_first_chunk()?;
        let first = u64::from_be_bytes(*first);
        if key == [0; 8] {
            let term = u64::from_be_bytes(rest.try_into().ok()?);
            return Some(Row::Applied((first, term)));
        }
        let (key, value) = rest.split_at_checked(usize::try_from(first).ok()?)?;
        Some(Row::V2(key, value))
    };

    read().ok_or_else(|| {
        let key = key.escape_ascii();
        let why = format!("row \"{key}\" of bucket {BUCKET} is truncated; the file is corrupt.");
        Fault::new(FaultKind::Corrupted, why)
    })
}
