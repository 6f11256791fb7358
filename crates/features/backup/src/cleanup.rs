//! Deletes surplus objects, and continues past those that the store refuses to delete.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::discriminant;

use crate::content::compress;
use crate::{Host, Kind, Object, Store, StoreError, StoreErrorKind, Timeline};

/// After this many refusals in a row, the distance between two attempts doubles each time. An
/// append-only bucket then costs a logarithmic number of requests, and a range under a legal hold
/// does not hide the objects after it.
const REFUSALS_BEFORE_SKIPPING: u32 = 4;

/// The deletions that retention asks for.
#[derive(Default)]
pub(crate) struct Cleanup {
    /// In this order the work may stop anywhere: a head precedes its parts, old log precedes new.
    pub(crate) objects: BTreeSet<Object>,
    /// The [`Kind::Expired`] markers to store before deleting any log. A refused deletion or a
    /// delayed upload can leave old segments behind, and the gaps after them are not corruption.
    pub(crate) expired: BTreeMap<Timeline, u64>,
}

/// The result of a [`Cleanup`].
#[derive(Default)]
pub(crate) struct Cleaned {
    pub(crate) removed: u64,
    pub(crate) remaining: u64,
    /// The first refused deletion.
    pub(crate) refusal: Option<StoreError>,
}

impl StoreError {
    /// Whether a failed deletion may concern only its object. Servers report locks in many ways,
    /// so an unclassified error counts too.
    pub(crate) fn is_refusal(&self) -> bool {
        matches!(self.kind, StoreErrorKind::Denied | StoreErrorKind::Other)
    }
}

impl Cleanup {
    pub(crate) fn run(mut self, store: &dyn Store, host: &dyn Host) -> Result<Cleaned, StoreError> {
        let objects = Vec::from_iter(std::mem::take(&mut self.objects));
        let (mut cleaned, mut kept_full_backups) = (Cleaned::default(), BTreeSet::new());
        let group_of = |object: &Object| (object.timeline, discriminant(&object.kind));
        for group in objects.chunk_by(|a, b| group_of(a) == group_of(b)) {
            let (mut refusals, mut next) = (0_u32, 0);
            for (position, object) in group.iter().enumerate().take_while(|_| host.goes_on()) {
                // A head without its parts would be reported as corruption.
                let is_needed = matches!(object.kind, Kind::Part { index, id, .. }
                    if kept_full_backups.contains(&(object.timeline, index, id)));
                if position >= next && !is_needed {
                    let Some(refusal) = self.remove(store, object)? else {
                        (cleaned.removed, refusals) = (cleaned.removed + 1, 0);
                        continue;
                    };
                    cleaned.refusal.get_or_insert(refusal);
                    refusals += 1;
                    let distance = 1_usize << refusals.saturating_sub(REFUSALS_BEFORE_SKIPPING);
                    next = (position + distance).min(group.len() - 1);
                }
                cleaned.remaining += 1;
                if let Kind::FullBackup { at, id, .. } = object.kind {
                    kept_full_backups.insert((object.timeline, at.index, id));
                }
            }
        }
        Ok(cleaned)
    }

    /// Returns the store's refusal, if any.
    fn remove(
        &mut self,
        store: &dyn Store,
        object: &Object,
    ) -> Result<Option<StoreError>, StoreError> {
        if matches!(object.kind, Kind::Log(_))
            && let Some(&index) = self.expired.get(&object.timeline)
        {
            match store.put(object.timeline, Kind::Expired { index }, compress(&[b""])) {
                Ok(_) => _ = self.expired.remove(&object.timeline),
                // The deletion frees space for the next attempt.
                Err(why) if why.kind == StoreErrorKind::Full || why.is_refusal() => {}
                Err(why) => return Err(why),
            }
        }
        match store.remove(object) {
            Err(why) if !why.is_refusal() => Err(why),
            outcome => Ok(outcome.err()),
        }
    }
}
