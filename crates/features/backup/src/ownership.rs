//! Records which lineage writes a timeline, and whether the operator has given that lineage up.
//!
//! Cluster IDs repeat after a wipe or a restore, so a timeline's name does not identify its writer.
//! A leader claims the timeline with its lineage ID, as a trial does with its term: see [`crate::trial`].

use crate::content::compress;
use crate::{History, Inventory, Kind, Store, StoreError, Timeline};

impl History {
    /// The IDs of the lineages that claim this timeline. There are several only after a race.
    pub(crate) fn owners(&self) -> impl Iterator<Item = u64> {
        self.objects.keys().filter_map(|object| match object.kind {
            Kind::Owner { lineage } => Some(lineage),
            _ => None,
        })
    }

    /// False only if both sides have a lineage ID, and they differ.
    #[must_use]
    pub fn may_belong_to(&self, lineage_id: Option<u64>) -> bool {
        let is_unclaimed = self.owners().next().is_none();
        is_unclaimed || lineage_id.is_none_or(|id| self.owners().any(|owner| owner == id))
    }

    /// Whether the operator has given up this timeline's cluster, and it has not uploaded since.
    #[must_use]
    pub fn is_discarded(&self) -> bool {
        let end = self.tip().map_or(0, |tip| tip.index);
        let mut objects = self.objects.keys();
        objects.any(|object| matches!(object.kind, Kind::Discarded { index } if index >= end))
    }
}

impl Inventory {
    /// Marks a timeline of this inventory as discarded. Its objects stay restorable by its number.
    ///
    /// # Errors
    /// The request failed.
    pub fn discard(&self, store: &dyn Store, timeline: Timeline) -> Result<(), StoreError> {
        let tip = self.timelines.get(&timeline).and_then(History::tip);
        let index = tip.map_or(0, |tip| tip.index);
        store
            .put(timeline, Kind::Discarded { index }, compress(&[b""]))
            .map(drop)
    }
}
