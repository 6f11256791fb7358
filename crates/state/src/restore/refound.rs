//! Gives the data of a state to a new cluster, without copying its records.

use std::ops::ControlFlow;

use bytes::Bytes;
use storage::catalog::Table;
use storage::checkpoint::CheckpointJob;
use storage::fault::{Fault, FaultKind};
use storage::segments::Revision;

use super::Importer;
use crate::membership::Member;
use crate::mvcc::hash::revision_key;
use crate::mvcc::load::Loader;
use crate::tables::meta;
use crate::{State, v2};

impl State {
    /// Returns the checkpoint after which this state's directory is as [`Importer::refound`] makes it,
    /// but without alarms. A `bump` above 0 is added to the revision, and all before that is compacted.
    ///
    /// # Errors
    /// The bump is too large.
    pub fn refound(self, members: &[Member], term: u64, bump: u64) -> Result<CheckpointJob, Fault> {
        assert!(self.fault.is_none(), "an entry may be applied in part");
        assert!(!members.is_empty(), "a cluster has a member");
        let mut rows = (*self.tables.rows()).clone();
        rows.retain(|(table, _), _| *table != Table::Alarm);
        let _ = self.leases.as_view().rows(|key, value| {
            rows.insert((Table::Lease, key.to_vec()), value.to_vec());
            ControlFlow::Continue(())
        });
        let mut segments = self.store.segments;
        if bump > 0 {
            let revision = self.store.revision;
            let main = revision.checked_add_unsigned(bump).ok_or_else(|| {
                let why = format!("revision {revision} can't be bumped by {bump}");
                Fault::new(FaultKind::Format, why)
            })?;
            let bumped = Revision { main, sub: 0 };
            segments.append(bumped, false, Bytes::new());
            let row = (Table::Meta, meta::SCHEDULED_COMPACT_REV.to_vec());
            rows.insert(row, revision_key(bumped).to_vec());
        }
        segments.repeat_marks();
        let mut importer = Importer {
            params: self.params,
            segments,
            // The state that it would give is dropped, so it needs no keys.
            loader: Loader::default(),
            rows,
            applied: self.applied,
            flush_bytes: u64::MAX,
            v2_before: v2::View::default(),
            v2_applied: Some(self.applied),
        };
        importer.set_v2(&self.v2);
        importer.refound(members, term)?;
        Ok(importer.finish()?.1)
    }
}
