//! Compares the digests of all members at one mark of the log ([`state::digest`]).
//!
//! The majority of the voters decides. A learner has no vote, because its data is a copy of the
//! leader's. Members whose v2 stores differ only by an offset in their indexes have the same data.
//! They are renumbered instead of reported as corrupt.

use std::collections::BTreeMap;

use cluster::Voters;
use proto::etcdserverpb::V2RenumberRequest;
use state::digest::Digest;
use state::v2;

use crate::MemberId;
use crate::corruption::ANY_MEMBER;

/// The parts of the data that are compared, each by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    Revision,
    Keys,
    V2Keys,
    Users,
    /// A difference does not prove corruption: see [`Digest::passwords`].
    Passwords,
    Leases,
    Members,
}

impl Part {
    const ALL: [Part; 7] = [
        Part::Revision,
        Part::Keys,
        Part::V2Keys,
        Part::Users,
        Part::Passwords,
        Part::Leases,
        Part::Members,
    ];

    /// Its name in the log.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Part::Revision => "revision",
            Part::Keys => "keys",
            Part::V2Keys => "v2 keys",
            Part::Users => "users and roles",
            Part::Passwords => "passwords",
            Part::Leases => "leases",
            Part::Members => "members, alarms or the cluster version",
        }
    }
}

/// One member of a comparison.
#[derive(Clone, Copy, Debug)]
pub struct Participant {
    pub id: MemberId,
    pub is_learner: bool,
    /// `None`: it has not responded.
    pub digest: Option<Digest>,
}

/// Result of comparing this member's data with the voters' data, ordered from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Agreement {
    /// A majority has the same data.
    Agrees,
    /// Too few have responded, and none of them differs.
    Unknown,
    /// A voter differs, and the missing responses would decide which is right.
    Disputed,
    /// A majority has other data, or no majority is possible.
    Differs,
}

/// Result of a comparison.
#[derive(Debug, PartialEq)]
pub struct Findings {
    pub agreement: Agreement,
    /// The members that differ from the majority in a part; [`ANY_MEMBER`] if there is no majority.
    pub different: Vec<(Part, Vec<MemberId>)>,
    /// The request to propose if the v2 stores differ only in their numbers.
    pub renumbering: Option<V2RenumberRequest>,
    /// Whether all members have answered.
    pub is_complete: bool,
}

/// Compares the digests at `mark`. `all` begins with the comparing member, which has a digest.
#[must_use]
pub fn compare(mark: u64, all: &[Participant]) -> Findings {
    let own = all[0].digest.expect("the comparing member has its digest");
    let digests: Vec<Digest> = all.iter().filter_map(|one| one.digest).collect();
    let is_complete = digests.len() == all.len();

    // If the indexes of the v2 nodes differ, the store's index must differ by the same offset.
    let are_nodes_off = digests.iter().any(|d| d.v2_newest != own.v2_newest);
    let value = |part, digest: Digest| {
        Some(match part {
            Part::Revision => (digest.keys.revision.unsigned_abs(), 0),
            Part::Keys if digest.keys.compacted != own.keys.compacted => return None,
            Part::Keys => (digest.keys.hash?.into(), 0),
            Part::V2Keys if are_nodes_off => {
                (digest.v2, digest.v2_index.wrapping_sub(digest.v2_newest))
            }
            Part::V2Keys => (digest.v2, 0),
            Part::Users => (digest.users.into(), 0),
            Part::Passwords => (digest.passwords.into(), 0),
            Part::Leases => (digest.leases.into(), 0),
            Part::Members => (digest.members.into(), 0),
        })
    };

    let mut agreement = Agreement::Agrees;
    let mut different = Vec::new();
    for part in Part::ALL {
        let (found, members) = vote(all, |digest| value(part, digest));
        if part != Part::Passwords {
            agreement = agreement.max(found);
        }
        if !members.is_empty() {
            different.push((part, members));
        }
    }

    let are_keys_same = is_complete && different.iter().all(|(part, _)| *part != Part::V2Keys);
    let mut indexes = BTreeMap::<u64, usize>::new();
    for digest in &digests {
        *indexes.entry(digest.v2_index).or_default() += 1;
    }
    // Choose the most common v2 index, so that most clients keep theirs. The highest wins a tie.
    let usual = indexes.iter().max_by_key(|(_, count)| **count);
    let renumbering = usual
        .filter(|_| are_keys_same && indexes.len() > 1)
        .map(|(index, _)| v2::to_index_at_mark(mark, *index, are_nodes_off));

    Findings {
        agreement,
        different,
        renumbering,
        is_complete,
    }
}

/// Compares one part. Returns the agreement of the first member, and the members that differ.
fn vote<V: Ord>(
    all: &[Participant],
    value: impl Fn(Digest) -> Option<V>,
) -> (Agreement, Vec<MemberId>) {
    let value = |one: &Participant| value(one.digest?);
    let voters = || all.iter().filter(|one| !one.is_learner);
    let mut votes = BTreeMap::<V, usize>::new();
    for value in voters().filter_map(value) {
        *votes.entry(value).or_default() += 1;
    }

    let own = value(&all[0]);
    if let Some((right, _)) = votes
        .iter()
        .find(|(_, n)| Voters::new(voters().count(), **n).has_data_majority())
    {
        let is_wrong = |one: &&Participant| value(one).is_some_and(|value| value != *right);
        let agreement = match own {
            Some(own) if own == *right => Agreement::Agrees,
            Some(_) => Agreement::Differs,
            None => Agreement::Unknown,
        };
        return (
            agreement,
            all.iter().filter(is_wrong).map(|one| one.id).collect(),
        );
    }

    // No value has a majority.
    match votes.len() {
        0 | 1 => (Agreement::Unknown, Vec::new()),
        _ if votes.values().sum::<usize>() == voters().count() => {
            (Agreement::Differs, vec![ANY_MEMBER])
        }
        // The missing response may make a majority, and then only one member is quarantined.
        _ => (Agreement::Disputed, Vec::new()),
    }
}

#[cfg(test)]
mod tests {
    use state::digest::KeysDigest;

    use super::*;

    const KEYS: KeysDigest = KeysDigest {
        revision: 7,
        compacted: 3,
        hash: Some(6),
    };
    const SAME: Digest = Digest {
        v2: 1,
        v2_newest: 14,
        v2_index: 16,
        users: 2,
        passwords: 3,
        leases: 4,
        members: 5,
        keys: KEYS,
    };

    /// Member 1 compares.
    fn of(own: Digest, others: &[Option<Digest>]) -> Findings {
        with_learners(own, others, &[])
    }

    fn with_learners(own: Digest, others: &[Option<Digest>], learners: &[u64]) -> Findings {
        let digests = [&[Some(own)], others].concat();
        let all = (1..).zip(digests).map(|(id, digest)| Participant {
            id: MemberId(id),
            is_learner: learners.contains(&id),
            digest,
        });
        compare(9, &all.collect::<Vec<_>>())
    }

    fn keyed(keys: KeysDigest) -> Digest {
        Digest { keys, ..SAME }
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
            (
                Part::Revision,
                keyed(KeysDigest {
                    revision: 8,
                    ..KEYS
                }),
            ),
            (
                Part::Keys,
                keyed(KeysDigest {
                    hash: Some(0),
                    ..KEYS
                }),
            ),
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
    fn only_a_majority_of_the_voters_confirms_a_member() {
        use Agreement::{Agrees, Differs, Disputed, Unknown};
        let odd = keyed(KeysDigest {
            hash: Some(0),
            ..KEYS
        });
        let compacted = keyed(KeysDigest {
            compacted: 5,
            hash: Some(0),
            ..KEYS
        });
        let unhashed = keyed(KeysDigest { hash: None, ..KEYS });
        let salted = Digest {
            passwords: 0,
            ..SAME
        };
        for (own, others, learners, agreement, blamed) in [
            (SAME, vec![], &[][..], Agrees, &[][..]),
            (SAME, vec![Some(SAME), None], &[], Agrees, &[]),
            (SAME, vec![None, None], &[], Unknown, &[]),
            (SAME, vec![Some(odd), None], &[], Disputed, &[]),
            (SAME, vec![Some(odd), Some(SAME)], &[], Agrees, &[2]),
            (odd, vec![Some(SAME), Some(SAME)], &[], Differs, &[1]),
            (odd, vec![Some(SAME)], &[], Differs, &[0]),
            (SAME, vec![Some(compacted); 2], &[], Unknown, &[]),
            (SAME, vec![Some(unhashed); 2], &[], Unknown, &[]),
            (salted, vec![Some(SAME); 2], &[], Agrees, &[1]),
            (SAME, vec![Some(odd)], &[2], Agrees, &[2]),
            (odd, vec![Some(SAME)], &[1], Differs, &[1]),
            (odd, vec![Some(odd), Some(SAME), None], &[2], Disputed, &[]),
        ] {
            let found = with_learners(own, &others, learners);
            let ids = found.different.iter().flat_map(|(_, ids)| ids);
            let ids: Vec<u64> = ids.map(|id| id.0).collect();
            assert_eq!(
                (found.agreement, &ids[..]),
                (agreement, blamed),
                "{own:?} {others:?}"
            );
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
