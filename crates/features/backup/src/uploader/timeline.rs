//! Chooses the timeline that a leader writes.
//!
//! The cluster ID is not enough: it follows from names and URLs, so two clusters can share it.

use crate::tail::Tail;
use crate::{History, Inventory, Line};

/// The newest entry of a timeline, compared with this member's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tip {
    /// The timeline has no entry yet.
    Empty,
    Matches,
    Differs,
    /// It precedes the entries in memory, so it can't be compared.
    Older,
}

/// The member that chooses.
#[derive(Clone, Copy)]
pub(super) struct Writer {
    pub(super) cluster_id: u64,
    /// The timeline that it is writing now.
    pub(super) current: Option<Line>,
    /// The last timeline that it wrote, also before a restart.
    pub(super) previous: Option<Line>,
    pub(super) is_sole_member: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Choice {
    /// The timeline has this member's history.
    Continue(Line),
    /// It is the only one that another member of this cluster can have written.
    Assume(Line),
    Begin(Line),
    /// The repository belongs to the cluster with this ID.
    Foreign(u64),
}

/// Compares each timeline with `tail`. Oldest first.
pub(super) fn tips(inventory: &Inventory, tail: &mut Tail) -> Vec<(Line, Tip)> {
    let mut compare = |history: &History| {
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
    let lines = inventory.lines.iter();
    lines
        .map(|(line, history)| (*line, compare(history)))
        .collect()
}

pub(super) fn choose(tips: &[(Line, Tip)], writer: Writer) -> Choice {
    let cluster_id = writer.cluster_id;
    // Of two clusters that take the same number at once, the lower ID keeps it.
    let is_valid = |line: Line| {
        !tips
            .iter()
            .any(|(o, _)| o.number == line.number && *o < line)
    };
    if let Some((owner, _)) = tips.first()
        && !tips
            .iter()
            .any(|(line, _)| line.is_kin(cluster_id) && is_valid(*line))
    {
        return Choice::Foreign(owner.cluster_id);
    }
    // Former members that regain a quorum must not compete with the recovered cluster.
    for (own, _) in tips
        .iter()
        .filter(|(line, _)| line.cluster_id == cluster_id)
    {
        if let Some((successor, _)) = tips.iter().find(|(line, _)| own.is_replaced_by(*line)) {
            return Choice::Foreign(successor.cluster_id);
        }
    }
    if let Some(current) = writer.current
        && is_valid(current)
        && !tips.contains(&(current, Tip::Differs))
    {
        return Choice::Continue(current);
    }
    let mut ours = tips.to_vec();
    ours.retain(|(line, _)| line.cluster_id == cluster_id && is_valid(*line));
    if let Some((line, _)) = ours.iter().rfind(|(_, tip)| *tip == Tip::Matches) {
        return Choice::Continue(*line);
    }
    let older = ours.iter().filter(|(_, tip)| *tip == Tip::Older).count();
    let previous = writer
        .previous
        .filter(|line| ours.contains(&(*line, Tip::Older)));
    match (previous, ours.last()) {
        (Some(line), _) | (None, Some(&(line, Tip::Empty))) => Choice::Continue(line),
        (None, Some(&(line, Tip::Older))) if older == 1 && !writer.is_sole_member => {
            Choice::Assume(line)
        }
        _ => {
            let number = tips
                .last()
                .map_or(1, |(line, _)| line.number.saturating_add(1));
            Choice::Begin(Line { number, cluster_id })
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
        current: None,
        previous: None,
        is_sole_member: false,
    };

    fn line(number: u32) -> Line {
        Line {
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
            previous: Some(line(1)),
            ..sole
        };
        let running = Writer {
            current: Some(line(1)),
            ..restarted
        };
        let cases: [(&[Tip], Writer, Choice); 14] = [
            (&[], WRITER, Begin(line(1))),
            (&[], running, Continue(line(1))),
            (&[Empty], WRITER, Continue(line(1))),
            (&[Matches], sole, Continue(line(1))),
            (&[Matches, Empty], sole, Continue(line(1))),
            (&[Matches, Older], sole, Continue(line(1))),
            (&[Differs], restarted, Begin(line(2))),
            (&[Differs], running, Begin(line(2))),
            (&[Older], WRITER, Assume(line(1))),
            (&[Older], sole, Begin(line(2))),
            (&[Older, Older], restarted, Continue(line(1))),
            (&[Older, Older], WRITER, Begin(line(3))),
            (&[Older, Differs], WRITER, Begin(line(3))),
            (&[Differs, Older], WRITER, Assume(line(2))),
        ];
        for (row, (tips, writer, expected)) in cases.into_iter().enumerate() {
            let tips: Vec<_> = (1..).map(line).zip(tips.iter().copied()).collect();
            assert_eq!(choose(&tips, writer), expected, "row {row}");
        }
    }

    #[test]
    fn a_recovery_ends_the_old_timeline_but_a_restore_does_not() {
        let beside = |cluster_id| {
            let later = Line {
                number: 2,
                cluster_id,
            };
            choose(&[(line(1), Matches), (later, Differs)], WRITER)
        };
        assert_eq!(beside(line(1).heir(&[1])), Continue(line(1)));
        assert_eq!(beside(line(1).successor(5)), Foreign(line(1).successor(5)));
    }

    #[test]
    fn only_the_owner_and_clusters_restored_from_it_may_write() {
        let rival = Line {
            number: 1,
            cluster_id: 8,
        };
        let tips = [(line(1), Differs), (rival, Matches)];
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
        let (number, cluster_id) = (2, line(1).heir(&[1]));
        assert_eq!(of(cluster_id), Begin(Line { number, cluster_id }));
    }
}
