//! Keeps a change of leader from dropping encryption or shortening retention.
//!
//! Options are not replicated, so the evidence is in the repository. The other voters' options
//! show whether a change is deliberate; a voter that does not respond agrees to nothing.

use cluster::Voters;

use crate::{History, Inventory, Kind, Retention, Timeline};

/// The options of one member that protect existing backups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Policy {
    /// See [`crate::Options::recipients`].
    pub recipients: u32,
    pub retention: Retention,
    /// For each of [`Retention::periods`], whether the operator has set it.
    pub explicit_retention: [bool; 3],
}

/// The reason that a leader must not upload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pause {
    NoKey,
    OtherKey,
}

impl Pause {
    pub(crate) fn text(self) -> &'static str {
        match self {
            Pause::NoKey => {
                "uploads are paused because the backups are encrypted, and this member has no key. \
                 Set ETCD_BACKUP_RECIPIENTS. Only to stop encrypting, set \
                 ETCD_BACKUP_ALLOW_UNENCRYPTED=true"
            }
            Pause::OtherKey => {
                "uploads are paused because the backups are encrypted to other keys than this \
                 member's. Set the same ETCD_BACKUP_RECIPIENTS on every member; new keys take \
                 effect when a majority has them"
            }
        }
    }
}

impl History {
    /// Whether the newest data is encrypted, and the recipients of the newest full backup, or 0.
    /// `None` without data.
    pub(crate) fn encryption(&self) -> Option<(bool, u32)> {
        let data = self.objects.iter().filter(|(object, _)| {
            matches!(
                object.kind,
                Kind::FullBackup { .. } | Kind::Part { .. } | Kind::Log(_)
            )
        });
        let (newest, _) = data.max_by_key(|(object, listed)| {
            (
                object.kind.last_index(),
                listed.written_ms,
                object.is_encrypted,
            )
        })?;
        let recipients = self
            .all_full_backups()
            .last()
            .map_or(0, |full| full.recipients);
        Some((newest.is_encrypted || recipients != 0, recipients))
    }

    /// The highest sequence number of a [`Kind::Retention`], and the longest periods that have it.
    pub(crate) fn recorded_retention(&self) -> Option<(u64, Retention)> {
        let records = self.objects.keys().filter_map(|object| match object.kind {
            Kind::Retention { sequence, periods } => Some((sequence, periods)),
            _ => None,
        });
        records.reduce(|before, (sequence, periods)| match before.0 == sequence {
            true => (sequence, periods.longest(before.1)),
            false => (sequence, periods),
        })
    }
}

impl Inventory {
    /// The retention that a leader has recorded for the timeline, or else the default one.
    #[must_use]
    pub fn retention(&self, timeline: Timeline) -> Retention {
        let recorded = lineage(self, timeline).find_map(History::recorded_retention);
        recorded.map_or(Retention::DEFAULT, |(_, periods)| periods)
    }
}

/// The timeline, and then those that its cluster wrote or was restored from, newest first.
fn lineage(inventory: &Inventory, own: Timeline) -> impl Iterator<Item = &History> {
    let earlier = inventory.timelines.range(..own).rev();
    let related = earlier.filter(move |(timeline, _)| timeline.is_related_to(own.cluster_id));
    inventory
        .timelines
        .get(&own)
        .into_iter()
        .chain(related.map(|(_, history)| history))
}

impl Policy {
    /// Checks that a leader with this policy may write `timeline`. `others` are the other voters.
    pub(crate) fn check_encryption(
        &self,
        others: &[Option<Policy>],
        inventory: &Inventory,
        timeline: Timeline,
    ) -> Result<(), Pause> {
        let keys = || others.iter().flatten().map(|other| other.recipients);
        let stored = lineage(inventory, timeline).find_map(History::encryption);
        let (is_encrypted, recipients) = stored.unwrap_or((keys().any(|key| key != 0), 0));
        if is_encrypted && self.recipients == 0 {
            return Err(Pause::NoKey);
        }
        let agreeing = 1 + keys().filter(|key| *key == self.recipients).count();
        let is_change = recipients != 0 && recipients != self.recipients;
        if is_change && !Voters::new(1 + others.len(), agreeing).has_quorum() {
            return Err(Pause::OtherKey);
        }
        Ok(())
    }

    /// The longest periods that any voter is known to have.
    pub(crate) fn configured_retention(&self, others: &[Option<Policy>]) -> Retention {
        let known = others.iter().flatten().map(|other| other.retention);
        known.fold(self.retention, Retention::longest)
    }

    /// The retention to apply. A recorded period is shortened only if every voter sets it.
    pub(crate) fn effective_retention(
        &self,
        others: &[Option<Policy>],
        inventory: &Inventory,
        timeline: Timeline,
    ) -> Retention {
        let recorded = lineage(inventory, timeline).find_map(History::recorded_retention);
        let mut binding = recorded.map_or([0; 3], |(_, recorded)| recorded.periods());
        for (position, period) in binding.iter_mut().enumerate() {
            let sets_it = |policy: &Policy| policy.explicit_retention[position];
            if sets_it(self)
                && others
                    .iter()
                    .all(|other| other.as_ref().is_some_and(sets_it))
            {
                *period = 0;
            }
        }
        self.configured_retention(others)
            .longest(Retention::from_periods(binding))
    }
}
