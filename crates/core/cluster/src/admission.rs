//! The join protocol: remove the member that is replaced, and add a learner, which later requests its
//! own promotion. Each step follows from the member list, so a join can be repeated after any failure.

use serde::{Deserialize, Serialize};
use state::membership::{Member, WITNESS_FORBIDS_THIRD};

use crate::Applicant;
use crate::identity::is_foreign;

/// A machine that has been authorized by a token, by its address or by root.
#[derive(Clone, Copy, Debug)]
pub struct Candidate {
    /// `None`: the cluster chooses it.
    pub id: Option<u64>,
    /// The member to remove first. The caller has checked that it does not run.
    pub replaces: Option<u64>,
    pub will_vote: bool,
}

/// The cluster, as of a linearizable read.
#[derive(Clone, Copy, Debug)]
pub struct Capacity<'a> {
    pub members: &'a [Member],
    pub has_witness: bool,
    pub learners_max: usize,
    /// Read replicas that do not count toward `learners_max`.
    pub exempt: &'a [u64],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Remove(u64),
    AddLearner,
    Done,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("{}", WITNESS_FORBIDS_THIRD.text)]
    ThirdVoter,
    #[error(
        "member {0:x} is still a learner, or a read replica that counts toward --max-learners. \
         Start it if it is down. To make room instead, run `etcdctl member remove {0:x}`, and \
         rejoin that member afterwards"
    )]
    OtherLearner(u64),
    #[error(
        "the peer URLs are not authorized; add them to --initial-cluster on the other members, \
         or run `etcdctl member add NAME --learner --peer-urls={0}`"
    )]
    Undeclared(String),
    #[error("the cluster has another --initial-cluster-token")]
    OtherToken,
    #[error("the cluster requires {0}, but this member does not; copy the TLS options of a member")]
    LessSecure(&'static str),
    #[error("the cluster requires TLS, but this member listens without it; use https:// in {0}")]
    PlaintextListener(&'static str),
}

/// Chooses the next step of a join. If the addition would fail, it refuses before any member is
/// removed.
pub fn next_step(capacity: Capacity<'_>, candidate: Candidate) -> Result<Step, Refusal> {
    let is_listed = |id: &u64| capacity.members.iter().any(|member| member.id == *id);
    if candidate.id.as_ref().is_some_and(is_listed) {
        return Ok(Step::Done);
    }

    // The limits apply to the membership without the replaced member.
    let others = capacity
        .members
        .iter()
        .filter(|member| Some(member.id) != candidate.replaces);
    let (mut learners, voters): (Vec<&Member>, Vec<_>) =
        others.partition(|member| member.is_learner);
    if capacity.has_witness && candidate.will_vote && voters.len() > 1 {
        return Err(Refusal::ThirdVoter);
    }

    learners.retain(|learner| !capacity.exempt.contains(&learner.id));
    if let Some(other) = learners.get(capacity.learners_max.saturating_sub(1)) {
        return Err(Refusal::OtherLearner(other.id));
    }

    Ok(candidate
        .replaces
        .filter(is_listed)
        .map_or(Step::AddLearner, Step::Remove))
}

/// The credential of an applicant that has no token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Credential {
    /// It has signed a certificate with the cluster's CA key, so it is root.
    Root,
    /// It runs at the address of a member.
    ListedAddress,
    /// It runs at an address of `--initial-cluster` or of the StatefulSet.
    DeclaredAddress,
    None,
}

/// The callers that can reach a listener, from fewest to most.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Exposure {
    #[default]
    None,
    /// A loopback address or a Unix socket.
    Host,
    Network,
}

/// The widest exposure of a member's listeners without TLS, to which no TLS option applies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plaintext {
    pub clients: Exposure,
    pub peers: Exposure,
}

/// The settings of the member that handles the join request.
#[derive(Clone, Copy, Debug, Default)]
pub struct Policy {
    pub token_hash: Option<u64>,
    /// Any caller on the peer port already has full access to the data.
    pub is_open: bool,
    pub requires_peer_tls: bool,
    pub requires_peer_certificates: bool,
    pub requires_client_certificates: bool,
    pub plaintext: Plaintext,
}

pub fn authorize(
    policy: Policy,
    applicant: &Applicant,
    credential: Credential,
) -> Result<(), Refusal> {
    let is_listed = credential == Credential::ListedAddress;
    let has_plaintext_url = applicant
        .peer_urls
        .iter()
        .any(|url| url.starts_with("http://"));

    if is_foreign(applicant.token_hash, policy.token_hash, is_listed) {
        Err(Refusal::OtherToken)
    } else if credential == Credential::None && !policy.is_open {
        Err(Refusal::Undeclared(applicant.peer_urls.join(",")))
    } else if policy.requires_peer_tls && has_plaintext_url {
        Err(Refusal::LessSecure("TLS between members"))
    } else if credential == Credential::Root {
        Ok(())
    } else {
        check_listeners(policy, applicant)
    }
}

/// Refuses an applicant through which callers could bypass the TLS of the admitting member.
fn check_listeners(policy: Policy, applicant: &Applicant) -> Result<(), Refusal> {
    if policy.requires_client_certificates {
        if applicant.accepts_any_client {
            return Err(Refusal::LessSecure("client certificates"));
        }
        if applicant.plaintext.clients > policy.plaintext.clients {
            return Err(Refusal::PlaintextListener(
                "--listen-client-urls and --listen-client-http-urls",
            ));
        }
    }

    if policy.requires_peer_tls {
        if policy.requires_peer_certificates && applicant.accepts_any_peer {
            return Err(Refusal::LessSecure("peer certificates"));
        }
        if applicant.plaintext.peers > policy.plaintext.peers {
            return Err(Refusal::PlaintextListener("--listen-peer-urls"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_is_removed_only_if_its_replacement_fits() {
        // Voters, learners and read replicas, with IDs from 1. The candidate is 4.
        for (roles, has_witness, replaces, expected) in [
            ("vvv", false, Some(2), Ok(Step::Remove(2))),
            ("vv", false, Some(3), Ok(Step::AddLearner)),
            ("vvvl", false, Some(2), Ok(Step::Done)),
            ("vvl", false, Some(2), Err(Refusal::OtherLearner(3))),
            ("vvl", false, Some(3), Ok(Step::Remove(3))),
            ("vvr", false, None, Ok(Step::AddLearner)),
            ("vv", true, Some(2), Ok(Step::Remove(2))),
            ("vvr", true, Some(3), Err(Refusal::ThirdVoter)),
        ] {
            let members: Vec<_> = (1..)
                .zip(roles.chars())
                .map(|(id, role)| Member {
                    id,
                    is_learner: role != 'v',
                    ..Member::default()
                })
                .collect();
            let exempt = roles.find('r').map(|index| index as u64 + 1);
            let capacity = Capacity {
                members: &members,
                has_witness,
                learners_max: 1,
                exempt: exempt.as_slice(),
            };
            assert_eq!(
                next_step(
                    capacity,
                    Candidate {
                        id: Some(4),
                        replaces,
                        will_vote: true
                    }
                ),
                expected,
                "{roles}"
            );
        }
    }

    #[test]
    fn a_plaintext_listener_may_be_as_exposed_as_the_leaders() {
        for (leader, newcomer, is_admitted) in [
            (Exposure::None, Exposure::Host, false),
            (Exposure::Host, Exposure::None, true),
            (Exposure::Host, Exposure::Host, true),
            (Exposure::Host, Exposure::Network, false),
            (Exposure::Network, Exposure::Network, true),
        ] {
            let policy = Policy {
                requires_peer_tls: true,
                requires_client_certificates: true,
                plaintext: Plaintext {
                    clients: leader,
                    peers: leader,
                },
                ..Policy::default()
            };
            for (clients, peers) in [(newcomer, leader), (leader, newcomer)] {
                let applicant = Applicant {
                    plaintext: Plaintext { clients, peers },
                    ..Applicant::default()
                };
                let outcome = authorize(policy, &applicant, Credential::DeclaredAddress);
                assert_eq!(outcome.is_ok(), is_admitted, "{leader:?} {applicant:?}");
            }
        }
    }

    #[test]
    fn peer_certificates_are_required_only_if_the_leader_requires_them() {
        let applicant = Applicant {
            accepts_any_peer: true,
            ..Applicant::default()
        };
        for requires_peer_certificates in [false, true] {
            let policy = Policy {
                requires_peer_tls: true,
                requires_peer_certificates,
                ..Policy::default()
            };
            let outcome = authorize(policy, &applicant, Credential::DeclaredAddress);
            assert_eq!(outcome.is_err(), requires_peer_certificates);
        }
    }

    #[test]
    fn a_declared_address_overrides_neither_the_token_nor_tls() {
        let policy = Policy {
            token_hash: Some(1),
            is_open: false,
            requires_peer_tls: true,
            requires_client_certificates: true,
            ..Policy::default()
        };
        for (url, token_hash, accepts_any_client, expected) in [
            ("https://a:1", 1, false, Ok(())),
            ("https://a:1", 2, false, Err(Refusal::OtherToken)),
            (
                "http://a:1",
                1,
                false,
                Err(Refusal::LessSecure("TLS between members")),
            ),
            (
                "https://a:1",
                1,
                true,
                Err(Refusal::LessSecure("client certificates")),
            ),
        ] {
            let applicant = Applicant {
                peer_urls: vec![url.into()],
                token_hash: Some(token_hash),
                accepts_any_client,
                ..Applicant::default()
            };
            assert_eq!(
                authorize(policy, &applicant, Credential::DeclaredAddress),
                expected
            );
            assert!(authorize(policy, &applicant, Credential::None).is_err());
        }
    }
}
