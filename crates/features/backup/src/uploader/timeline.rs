//! Chooses the timeline that a leader writes.
//!
//! The cluster ID is not enough: it follows from names and URLs, so two clusters can share it.

use crate::tail::Tail;
use crate::{History, Inventory, Timeline};

/// The newest entry of a timeline, compared with this member's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tip {
    /// The timeline has no entry yet.
    Empty,
    Matches,
    Differs,
    /// It precedes the entries in memory, so it can't be compared.
    Older,
    /// Another lineage has claimed the timeline.
    OtherLineage,
    /// It is another cluster's, which the operator has given up.
    Discarded,
}

/// The member that chooses.
#[derive(Clone, Copy)]
pub(super) struct Writer {
    pub(super) cluster_id: u64,
    pub(super) lineage_id: Option<u64>,
    /// The cluster is older than that ID. It may have had another, which members of etcd have lost.
    pub(super) predates_id: bool,
    /// The timeline that it is writing now.
    pub(super) current: Option<Timeline>,
    /// The last timeline that it wrote, also before a restart.
    pub(super) previous: Option<Timeline>,
    pub(super) is_sole_member: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Choice {
    /// The timeline has this member's lineage.
    Continue(Timeline),
    /// It is the only one that another member of this cluster can have written.
    Assume(Timeline),
    Begin(Timeline),
    /// The repository belongs to the cluster with this ID.
    Foreign(u64),
    /// A recovery has replaced this cluster, and has begun this timeline.
    Replaced(Timeline),
}

/// Compares each timeline with `tail`. Oldest first.
pub(super) fn tips(inventory: &Inventory, tail: &mut Tail, writer: Writer) -> Vec<(Timeline, Tip)> {
    let mut compare = |history: &History| {
        if tail.last.is_from_trial() || history.is_from_trial() {
            let is_own = history.belongs_to_trial(tail.last.term)
                && history
                    .tip()
                    .is_none_or(|tip| tail.has(&tip) != Some(false));
            return if is_own { Tip::Matches } else { Tip::Differs };
        }
        let Some(tip) = history.tip() else {
            return Tip::Empty;
        };
        match tail.has(&tip) {
            Some(true) => Tip::Matches,
            None if tip.term <= tail.start.term && tip.revision <= tail.start.revision => {
                Tip::Older
            }
            Some(false) | None => Tip::Differs,
        }
    };

    let classify = |(&timeline, history): (&Timeline, &History)| {
        let is_claimed_by_other = history
            .owners()
            .any(|owner| Some(owner) != writer.lineage_id);
        let is_known = [writer.current, writer.previous].contains(&Some(timeline));
        let tip = match compare(history) {
            _ if timeline.cluster_id != writer.cluster_id && history.is_discarded() => {
                Tip::Discarded
            }
            // Getting an ID does not change the log, so the evidence from the log still counts.
            Tip::Matches if writer.predates_id => Tip::Matches,
            Tip::Older if writer.predates_id && is_known => Tip::Older,
            _ if !history.may_belong_to(writer.lineage_id) => Tip::OtherLineage,
            // After a race of two claims, or without an ID of its own, the writer needs evidence.
            Tip::Empty | Tip::Older if is_claimed_by_other && !is_known => Tip::Differs,
            tip => tip,
        };
        (timeline, tip)
    };
    inventory.timelines.iter().map(classify).collect()
}

pub(super) fn choose(tips: &[(Timeline, Tip)], writer: Writer) -> Choice {
    let cluster_id = writer.cluster_id;
    // Of two clusters that take the same number at once, the lower ID keeps it.
    let is_valid = |timeline: Timeline| {
        !tips
            .iter()
            .any(|(o, _)| o.number == timeline.number && *o < timeline)
    };
    if let Some((owner, _)) = tips.first()
        && !tips
            .iter()
            .any(|(timeline, _)| timeline.is_related_to(cluster_id) && is_valid(*timeline))
    {
        return Choice::Foreign(owner.cluster_id);
    }
    // Former members that regain a quorum must not compete with the recovered cluster.
    for (own, _) in tips
        .iter()
        .filter(|(timeline, tip)| timeline.cluster_id == cluster_id && *tip != Tip::OtherLineage)
    {
        if let Some((successor, _)) = tips
            .iter()
            .find(|(timeline, tip)| own.is_replaced_by(*timeline) && *tip != Tip::Discarded)
        {
            return Choice::Replaced(*successor);
        }
    }
    if let Some(current) = writer.current
        && is_valid(current)
        && !tips.contains(&(current, Tip::Differs))
        && !tips.contains(&(current, Tip::OtherLineage))
    {
        return Choice::Continue(current);
    }
    let mut ours = tips.to_vec();
    ours.retain(|(timeline, tip)| {
        *tip != Tip::OtherLineage && timeline.cluster_id == cluster_id && is_valid(*timeline)
    });
    if let Some((timeline, _)) = ours.iter().rfind(|(_, tip)| *tip == Tip::Matches) {
        return Choice::Continue(*timeline);
    }
    let older = ours.iter().filter(|(_, tip)| *tip == Tip::Older).count();
    let previous = writer
        .previous
        .filter(|timeline| ours.contains(&(*timeline, Tip::Older)));
    match (previous, ours.last()) {
        (Some(timeline), _) | (None, Some(&(timeline, Tip::Empty))) => Choice::Continue(timeline),
        (None, Some(&(timeline, Tip::Older))) if older == 1 && !writer.is_sole_member => {
            Choice::Assume(timeline)
        }
        _ => {
            let number = tips
                .last()
                .map_or(1, |(timeline, _)| timeline.number.saturating_add(1));
            Choice::Begin(Timeline { number, cluster_id })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Choice::{Assume, Begin, Continue, Foreign};
    use super::Tip::{Differs, Empty, Matches, Older};
    use super::*;

    const WRITER: Writer = Writer {
        cluster_id: 7,
        lineage_id: None,
        predates_id: false,
        current: None,
        previous: None,
        is_sole_member: false,
    };

    fn timeline(number: u32) -> Timeline {
        Timeline {
            number,
            cluster_id: 7,
        }
    }

    #[test]
    fn a_timeline_is_continued_only_with_evidence() {
        let sole = Writer {
            is_sole_member: true,
            ..WRITER
        };
        let restarted = Writer {
            previous: Some(timeline(1)),
            ..sole
        };
        let running = Writer {
            current: Some(timeline(1)),
            ..restarted
        };
        let cases: [(&[Tip], Writer, Choice); 14] = [
            (&[], WRITER, Begin(timeline(1))),
            (&[], running, Continue(timeline(1))),
            (&[Empty], WRITER, Continue(timeline(1))),
            (&[Matches], sole, Continue(timeline(1))),
            (&[Matches, Empty], sole, Continue(timeline(1))),
            (&[Matches, Older], sole, Continue(timeline(1))),
            (&[Differs], restarted, Begin(timeline(2))),
            (&[Differs], running, Begin(timeline(2))),
            (&[Older], WRITER, Assume(timeline(1))),
            (&[Older], sole, Begin(timeline(2))),
            (&[Older, Older], restarted, Continue(timeline(1))),
            (&[Older, Older], WRITER, Begin(timeline(3))),
            (&[Older, Differs], WRITER, Begin(timeline(3))),
            (&[Differs, Older], WRITER, Assume(timeline(2))),
        ];
        for (row, (tips, writer, expected)) in cases.into_iter().enumerate() {
            let tips: Vec<_> = (1..).map(timeline).zip(tips.iter().copied()).collect();
            assert_eq!(choose(&tips, writer), expected, "row {row}");
        }
    }

    #[test]
    fn a_recovery_ends_the_old_timeline_but_a_restore_does_not() {
        let beside = |cluster_id| {
            let later = Timeline {
                number: 2,
                cluster_id,
            };
            choose(&[(timeline(1), Matches), (later, Differs)], WRITER)
        };
        assert_eq!(
            beside(timeline(1).restored_cluster_id(&[1])),
            Continue(timeline(1))
        );
        assert_eq!(
            beside(timeline(1).successor(5)),
            Choice::Replaced(Timeline {
                number: 2,
                cluster_id: timeline(1).successor(5)
            })
        );
    }

    #[test]
    fn only_the_owner_and_clusters_restored_from_it_may_write() {
        let rival = Timeline {
            number: 1,
            cluster_id: 8,
        };
        let tips = [(timeline(1), Differs), (rival, Matches)];
        let of = |cluster_id| {
            choose(
                &tips,
                Writer {
                    cluster_id,
                    ..WRITER
                },
            )
        };
        assert_eq!([of(8), of(9)], [Foreign(7); 2]);
        let (number, cluster_id) = (2, timeline(1).restored_cluster_id(&[1]));
        assert_eq!(of(cluster_id), Begin(Timeline { number, cluster_id }));
    }
}
