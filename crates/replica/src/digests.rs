//! Compares the digests of all members at one mark of the log ([`state::digest`]).
//!
//! Members whose v2 stores only count from different numbers have the same data. They are
//! renumbered, not blamed.

use std::collections::BTreeMap;

use proto::etcdserverpb::V2RenumberRequest;
use state::digest::Digest;
use state::v2;

use crate::MemberId;
use crate::corruption::{ANY_MEMBER, Compared, compare_values};

/// The parts of the data that are compared, each by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    V2Keys,
    Users,
    /// A difference is no proof of damage: see [`Digest::passwords`].
    Passwords,
    Leases,
    Members,
}

impl Part {
    /// Its name in the log.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Part::V2Keys => "keys of the v2 API",
            Part::Users => "users and roles",
            Part::Passwords => "passwords",
            Part::Leases => "leases",
            Part::Members => "members, alarms or the cluster's version",
        }
    }
}

/// Result of a comparison.
#[derive(Debug, PartialEq)]
pub struct Findings {
    /// The members that differ from the majority in a part; [`ANY_MEMBER`] if there is no majority.
    pub different: Vec<(Part, Vec<MemberId>)>,
    /// The request to propose if the v2 stores differ only in their numbers.
    pub renumbering: Option<V2RenumberRequest>,
    /// Whether all members have answered.
    pub is_complete: bool,
}

/// Compares this member's digest at `mark` with those of the others. `None`: no answer.
#[must_use]
pub fn compare(
    mark: u64,
    own: (MemberId, Digest),
    others: &[(MemberId, Option<Digest>)],
) -> Findings {
    let answered = others.iter().filter_map(|(_, digest)| *digest);
    let all: Vec<Digest> = answered.chain([own.1]).collect();
    let is_complete = all.len() > others.len();
    // If the nodes have other numbers, the store's index must be off by the same difference.
    let are_nodes_off = all.iter().any(|d| d.v2_newest != own.1.v2_newest);
    let value = |part, digest: Digest| match part {
        Part::V2Keys if are_nodes_off => {
            (digest.v2, digest.v2_index.wrapping_sub(digest.v2_newest))
        }
        Part::V2Keys => (digest.v2, 0),
        Part::Users => (digest.users.into(), 0),
        Part::Passwords => (digest.passwords.into(), 0),
        Part::Leases => (digest.leases.into(), 0),
        Part::Members => (digest.members.into(), 0),
    };
    let mut different = Vec::new();
    let mut are_keys_same = false;
    for part in [
        Part::V2Keys,
        Part::Users,
        Part::Passwords,
        Part::Leases,
        Part::Members,
    ] {
        let others = others.iter();
        let others = others.map(|(id, digest)| (*id, digest.map(|digest| value(part, digest))));
        match compare_values((own.0, value(part, own.1)), others) {
            Compared::Same => are_keys_same |= part == Part::V2Keys,
            Compared::Incomplete => {}
            // The missing answer may make a majority, and then only one member goes out of service.
            Compared::Different(members) if members == [ANY_MEMBER] && !is_complete => {}
            Compared::Different(members) => different.push((part, members)),
        }
    }
    let mut indexes = BTreeMap::<u64, usize>::new();
    for digest in &all {
        *indexes.entry(digest.v2_index).or_default() += 1;
    }
    // Most clients keep their numbers. Among equally many the highest wins.
    let usual = indexes.iter().max_by_key(|(_, count)| **count);
    let renumbering = usual
        .filter(|_| are_keys_same && indexes.len() > 1)
        .map(|(index, _)| v2::to_index_at_mark(mark, *index, are_nodes_off));
    Findings {
        different,
        renumbering,
        is_complete,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAME: Digest = Digest {
        v2: 1,
        v2_newest: 14,
        v2_index: 16,
        users: 2,
        passwords: 3,
        leases: 4,
        members: 5,
    };

    /// Member 1 compares.
    fn of(own: Digest, others: &[Option<Digest>]) -> Findings {
        let others: Vec<_> = (2..).map(MemberId).zip(others.iter().copied()).collect();
        compare(9, (MemberId(1), own), &others)
    }

    fn numbered(v2_newest: u64, v2_index: u64) -> Digest {
        Digest {
            v2_newest,
            v2_index,
            ..SAME
        }
    }

    #[test]
    fn a_member_that_differs_in_any_part_is_named_with_it() {
        for (part, odd) in [
            (Part::V2Keys, Digest { v2: 0, ..SAME }),
            (Part::V2Keys, numbered(15, 16)),
            (Part::Users, Digest { users: 0, ..SAME }),
            (Part::Leases, Digest { leases: 0, ..SAME }),
            (Part::Members, Digest { members: 0, ..SAME }),
        ] {
            let found = of(SAME, &[Some(odd), Some(SAME)]);
            assert_eq!(found.different, [(part, vec![MemberId(2)])]);
            assert_eq!(found.renumbering, None);
            let found = of(odd, &[Some(SAME)]);
            assert_eq!(found.different, [(part, vec![ANY_MEMBER])]);
            // The third member decides, when it is back.
            let found = of(odd, &[Some(SAME), None]);
            assert_eq!((found.different, found.is_complete), (vec![], false));
        }
    }

    #[test]
    fn members_that_only_count_differently_get_the_numbers_of_most() {
        for (own, others, expected) in [
            (SAME, vec![Some(SAME), Some(SAME)], None),
            (numbered(17, 19), vec![Some(SAME); 2], Some((16, true))),
            (numbered(14, 19), vec![Some(SAME); 2], Some((16, false))),
            (SAME, vec![Some(numbered(17, 19))], Some((19, true))),
            // The missing member could have other keys.
            (numbered(17, 19), vec![Some(SAME), None], None),
        ] {
            let found = of(own, &others);
            assert_eq!(found.different, []);
            let expected = expected.map(|(index, moves)| v2::to_index_at_mark(9, index, moves));
            assert_eq!(found.renumbering, expected);
        }
    }
}
