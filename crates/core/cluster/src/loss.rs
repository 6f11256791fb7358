//! Decides what a member loses if it gives up its data for that of another lineage.

use std::fmt;

use state::extent::Extent;

use crate::identity::{Event, Process, Relation, relate};

/// Writes that a member may have, and that the cluster which it joins lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Loss {
    /// The last revision that both provably have.
    pub shared_revision: Option<i64>,
    /// `None`: the data cannot be read.
    pub extent: Option<Extent>,
    /// False if the cluster was made from this lineage at a known revision: the operator accepted
    /// the loss with that restore or recovery.
    pub needs_consent: bool,
}

impl Loss {
    /// The loss of `own`, which has stored `extent`, if it joins `target`.
    ///
    /// `has_diverged`: it has committed entries that its cluster has lost. A rollback of the other
    /// members' volumes causes that, and keeps the lineage ID.
    pub fn of(
        own: &Process,
        extent: Option<Extent>,
        has_diverged: bool,
        target: &Process,
    ) -> Option<Loss> {
        if own.shares_lineage_with(target) {
            return has_diverged.then_some(Loss {
                shared_revision: None,
                extent,
                needs_consent: true,
            });
        }

        let relation = relate(own, target);
        let shared_revision = own.shared_revision(target).filter(|_| !has_diverged);
        let has_more =
            extent.is_none_or(|own| own.has_v2_keys || own.revision > shared_revision.unwrap_or(1));
        // Even without a write, a return to the predecessor undoes the recovery.
        if !has_more && relation != Relation::Predecessor {
            return None;
        }

        // A snapshot from before the lineage ID identifies its source only by the members.
        let is_early_restore = relation == Relation::Rival
            && own.predates_ids()
            && own.ancestry.source_members != target.ancestry.source_members
            && target.ancestry.source_members.contains(&own.member_id);

        let is_known_source = relation.is_newer() && shared_revision.is_some();
        Some(Loss {
            shared_revision,
            extent,
            needs_consent: !is_known_source && !is_early_restore,
        })
    }
}

/// The revision at which `target` or one of its ancestors left the lineage of `own`, unless a restore
/// or recovery is known to have done that. A forced start does not show what it loses.
pub fn unconfirmed_fork(own: &Process, target: &Process) -> Option<i64> {
    let lineage = target.lineage.as_ref()?;
    let own_id = own.lineage_id()?;

    // A lineage records only its own event, and not those of its parents.
    let is_confirmed = if lineage.parents.first()?.id == own_id {
        lineage.event != Event::Force
    } else {
        relate(own, target) == Relation::Successor
    };
    lineage.fork_from(own_id).filter(|_| !is_confirmed)
}

/// Whether the operator has accepted the loss of all writes that `target` lacks, by restoring or
/// recovering it from the lineage of `own`.
pub fn is_accepted(own: &Process, target: &Process) -> bool {
    Loss::of(own, None, false, target).is_none_or(|loss| !loss.needs_consent)
        && unconfirmed_fork(own, target).is_none()
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.shared_revision {
            Some(revision) => write!(
                f,
                "the cluster lacks every write in this data after revision {revision}"
            )?,
            None => f.write_str(
                "the cluster does not continue this data, and may lack every write in it",
            )?,
        }

        if let Some(extent) = self.extent.filter(|extent| extent.revision > 0) {
            let v2 = if extent.has_v2_keys {
                ", and has v2 keys"
            } else {
                ""
            };
            write!(f, " (the data ends near revision {}{v2})", extent.revision)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use state::lineage::Parent;

    use super::*;
    use crate::identity::{Ancestry, Lineage, UNKNOWN_FORK};

    /// All have one cluster ID. A lineage leaves its parent at revision 10.
    fn process(id: u64, parent: Option<u64>) -> Process {
        let lineage = Lineage {
            id,
            parents: Vec::from_iter(parent.map(|id| Parent { id, revision: 10 })),
            ..Lineage::default()
        };
        Process {
            cluster_id: 7,
            lineage: Some(lineage),
            ..Process::default()
        }
    }

    #[test]
    fn a_restore_accepts_the_loss_but_a_forced_start_does_not() {
        let first = &process(1, None);
        let mut child = process(2, Some(1));
        assert!(is_accepted(first, &child) && !is_accepted(&child, first));
        child.lineage.as_mut().unwrap().event = Event::Force;
        assert!(!is_accepted(first, &child));
    }

    #[test]
    fn only_a_descendant_replaces_writes_without_consent() {
        let first = &process(1, None);
        let refounded = &process(2, None);
        let restored = &process(3, Some(1));
        let sibling = &process(4, Some(1));
        let mut recovered = process(5, Some(1));
        recovered.ancestry.replaced_lineages.push(1);
        let mut from_diverged = recovered.clone();
        from_diverged.lineage.as_mut().unwrap().parents[0].revision = UNKNOWN_FORK;
        let mut over_refounded = recovered.clone();
        over_refounded.ancestry.replaced_lineages.push(2);
        let early = &Process {
            member_id: 9,
            member_ids: vec![9],
            ..Process::default()
        };
        let early_restore = &Process {
            ancestry: Ancestry::after_restore(vec![9]),
            ..process(6, None)
        };
        let at = |revision| {
            Some(Extent {
                revision,
                has_v2_keys: false,
            })
        };
        let only_v2 = Some(Extent {
            revision: 1,
            has_v2_keys: true,
        });

        assert!(Loss::of(first, at(11), true, first).is_some_and(|loss| loss.needs_consent));
        assert!(Loss::of(first, at(9), true, &recovered).is_some_and(|loss| loss.needs_consent));
        for (own, extent, target, needs_consent) in [
            (first, None, first, None),
            (first, at(1), refounded, None),
            (first, at(2), refounded, Some(true)),
            (first, only_v2, refounded, Some(true)),
            (first, None, refounded, Some(true)),
            (first, at(10), restored, None),
            (first, at(11), restored, Some(false)),
            (first, at(11), &recovered, Some(false)),
            (first, at(9), &from_diverged, Some(true)),
            (refounded, at(9), &over_refounded, Some(true)),
            (refounded, at(1), &over_refounded, None),
            (restored, at(10), first, None),
            (restored, at(11), first, Some(true)),
            (restored, at(10), sibling, None),
            (restored, at(11), sibling, Some(true)),
            (&recovered, at(10), first, Some(true)),
            (early, at(11), early_restore, Some(false)),
            (early, at(11), refounded, Some(true)),
        ] {
            let found = Loss::of(own, extent, false, target).map(|loss| loss.needs_consent);
            assert_eq!(found, needs_consent, "{own:?} {extent:?} {target:?}");
        }
    }
}
