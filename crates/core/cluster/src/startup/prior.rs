//! Decides whether a member with an empty log has started before (decision 0010).
//!
//! Its client URLs show that, because it publishes them once its disk has an entry of a leader. Its
//! name does not, because founders know each other's names from the start.

use state::membership::Member;
use storage::wal::Identity;

use super::Options;
use crate::identity::is_foreign;
use crate::{PeerStatus, RemoteCluster, Survey, Voters};

/// The other members' knowledge of a member with an empty log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PriorMembership {
    /// It is new.
    Nothing,
    /// It has started before, so its log is lost.
    Started,
    /// Too few members answered.
    #[default]
    Unknown,
}

/// Judges by the responses of `members` that have this member's cluster ID.
pub fn prior_membership(me: Identity, members: &[Member], survey: &Survey) -> PriorMembership {
    let answers = members.iter().filter_map(|member| {
        let mut responses = survey.of(member).flat_map(PeerStatus::member);
        let found = responses.find(|found| is_evidence(me, found))?;
        Some((member.id, found.members.clone()))
    });
    judge(me.member_id, &answers.collect::<Vec<_>>())
}

/// Whether an operator may settle [`PriorMembership::Unknown`]: a voter lists this member as never
/// started, and no member contradicts it. Only the silent members could know better.
pub fn may_confirm_as_new(me: Identity, members: &[Member], survey: &Survey) -> bool {
    let mut voters = members
        .iter()
        .filter(|it| it.id != me.member_id && !it.is_learner);
    prior_membership(me, members, survey) == PriorMembership::Unknown
        && voters.any(|voter| survey.of(voter).any(|status| expects(me, status)))
}

/// During its replay, a peer's list can show that a member has started, but not that it has not.
fn is_evidence(me: Identity, found: &RemoteCluster) -> bool {
    let is_current = found.log.is_none_or(|log| !log.is_replaying);
    let has_started = |listed: &Member| listed.id == me.member_id && !listed.client_urls.is_empty();
    found.id == me.cluster_id && (is_current || found.members.iter().any(has_started))
}

/// Judges by member lists, each with the ID of the member that sent it.
///
/// A list without this member does not count: it is from before the member was added, or from after
/// its removal.
///
/// A member's start is committed before it matters, so a quorum knows it, and this member may be
/// part of that quorum. So "never started" needs enough voters that every quorum with this member
/// contains one of them. A learner needs as many, because it may have been promoted since the list
/// was current.
fn judge(me: u64, answers: &[(u64, Vec<Member>)]) -> PriorMembership {
    let mut voters_max = 0;
    let mut voters_that_answer = 0;
    for (from, list) in answers.iter().filter(|(from, _)| *from != me) {
        let Some(listed) = list.iter().find(|member| member.id == me) else {
            continue;
        };
        if !listed.client_urls.is_empty() {
            return PriorMembership::Started;
        }

        let others = list.iter().filter(|m| m.id != me && !m.is_learner);
        voters_max = voters_max.max(1 + others.clone().count());
        voters_that_answer += others.filter(|voter| voter.id == *from).count();
    }

    if Voters::new(voters_max, voters_that_answer).intersects_every_majority() {
        PriorMembership::Nothing
    } else {
        PriorMembership::Unknown
    }
}

/// The started member of `cluster` that has this founder's ID or address. A restore or a rejoin gives
/// other IDs than a bootstrap with the same options.
pub(super) fn former_self<'a>(
    options: &Options,
    me: Identity,
    cluster: &'a RemoteCluster,
) -> Option<&'a Member> {
    // An unrelated cluster may still list this address. A default token on either side proves nothing.
    let theirs = cluster.log.and_then(|log| log.token_hash);
    let is_unrelated = cluster.id != me.cluster_id
        && is_foreign(options.token_hash, theirs, true)
        && is_foreign(theirs, options.token_hash, true);

    cluster.members.iter().find(|member| {
        let has_own_url = member
            .peer_urls()
            .iter()
            .any(|url| options.own_urls.contains(url));
        !member.client_urls.is_empty()
            && (member.id == me.member_id || has_own_url && !is_unrelated)
    })
}

/// Whether `member` has no data, or belongs to a new cluster that still expects `me`.
pub(super) fn has_no_record_of(me: Identity, member: &Member, survey: &Survey) -> bool {
    survey
        .of(member)
        .any(|status| matches!(status, PeerStatus::Applicant(_)) || expects(me, status))
}

/// Whether a member of this cluster lists `me` as not started.
fn expects(me: Identity, status: &PeerStatus) -> bool {
    let is_expected = |listed: &Member| listed.id == me.member_id && listed.client_urls.is_empty();
    matches!(status, PeerStatus::Member(found)
        if is_evidence(me, found) && found.members.iter().any(is_expected))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Members 1 to 3. Member 3 has this client URL and role. All have names, as founders do.
    fn list(client_url: &str, is_learner: bool) -> Vec<Member> {
        let member = |id: u64| Member {
            id,
            name: format!("m{id}"),
            ..Member::default()
        };
        let published = (!client_url.is_empty()).then(|| client_url.to_owned());
        let me = Member {
            client_urls: published.into_iter().collect(),
            is_learner,
            ..member(3)
        };
        vec![member(1), member(2), me]
    }

    fn judged(answers: &[(u64, Vec<Member>)]) -> PriorMembership {
        judge(3, answers)
    }

    #[test]
    fn one_who_knows_what_it_published_is_enough() {
        let answers = [(1, list("", false)), (2, list("http://m3", false))];
        assert_eq!(judged(&answers), PriorMembership::Started);
        assert_eq!(judged(&answers[1..]), PriorMembership::Started);
    }

    #[test]
    fn a_new_member_needs_one_of_every_quorum_that_it_may_have_been_in() {
        let answers = [(1, list("", false)), (2, list("", false))];
        assert_eq!(judged(&answers), PriorMembership::Nothing);
        assert_eq!(judged(&answers[..1]), PriorMembership::Unknown);
        assert_eq!(judged(&[]), PriorMembership::Unknown);
        // With two members, the other one is in every quorum.
        let pair = vec![list("", false)[0].clone(), list("", false)[2].clone()];
        assert_eq!(judged(&[(1, pair)]), PriorMembership::Nothing);
    }

    #[test]
    fn a_learner_needs_as_many_answers_as_a_voter() {
        let answers = [(1, list("", true)), (2, list("", true))];
        assert_eq!(judged(&answers), PriorMembership::Nothing);
        // A single list may be old, and the learner a voter by now.
        assert_eq!(judged(&answers[..1]), PriorMembership::Unknown);
        // A leader that promotes a learner relies on the learner's log.
        assert_eq!(
            judged(&[(1, list("http://m3", true))]),
            PriorMembership::Started
        );
    }

    /// Found by `quorate-sim --seed 17975283960034`. A member was removed, and started with an
    /// empty disk at the same moment. The others no longer listed it, and it took itself for new.
    #[test]
    fn a_list_without_the_member_is_no_answer() {
        let without_me = list("", false)[..2].to_vec();
        let removed = [(1, without_me.clone()), (2, without_me.clone())];
        assert_eq!(judged(&removed), PriorMembership::Unknown);
        // A member that was just added waits until enough of the others have applied that.
        let added = [(1, list("", false)), (2, without_me)];
        assert_eq!(judged(&added), PriorMembership::Unknown);
    }

    #[test]
    fn what_a_learner_says_is_no_answer_of_a_quorum() {
        let mut members = list("", false);
        members[1].is_learner = true;
        members.push(Member {
            id: 4,
            ..Member::default()
        });
        let answers = [(1, members.clone()), (2, members)];
        assert_eq!(judged(&answers), PriorMembership::Unknown);
    }
}
