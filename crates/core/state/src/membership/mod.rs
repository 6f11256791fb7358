//! Members of the cluster, as agreed on through the raft log: their addresses, the ids of removed
//! members, and the raft configuration that results.
//!
//! A change is checked again when it is applied, against the members at that moment. If it is no
//! longer valid, it is rejected and changes nothing. This module knows nothing of health,
//! connections or quorum: those are checked before a change is proposed. Start with
//! [`Membership::validate`]. Source of the rules: upstream
//! `server/etcdserver/api/membership/cluster.go`.

mod json;
mod requests;
mod v2_store;
mod witness;

use std::collections::{BTreeMap, BTreeSet};

use proto::error;
use proto::raftpb::{ConfChange, ConfChangeType, ConfState};
use sha1::{Digest, Sha1};
use storage::planted;

use crate::outcome::Rejected;
use crate::v2;

pub use requests::{publish, set_version};
pub(crate) use v2_store::Reported;
pub use witness::{WITNESS_EXISTS, WITNESS_FORBIDS_THIRD, WITNESS_NEEDS_TWO, Witness};

/// One member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Member {
    /// Its id, which never changes.
    pub id: u64,
    /// Addresses for other members. `None` is JSON's `null`, which etcd writes for a promotion.
    pub peer_urls: Option<Vec<String>>,
    /// Whether it is a learner: it receives the log but has no vote.
    pub is_learner: bool,
    /// Its name. Empty until the member has started and published it.
    pub name: String,
    /// Addresses for clients. Empty until the member has published them.
    pub client_urls: Vec<String>,
}

impl Member {
    /// The peer URLs; an empty list if there are none.
    #[must_use]
    pub fn peer_urls(&self) -> &[String] {
        self.peer_urls.as_deref().unwrap_or_default()
    }

    /// Whether the member has published its name, that is, has ever started.
    #[must_use]
    pub fn is_started(&self) -> bool {
        !self.name.is_empty()
    }

    /// The bytes of its table row, as Go's JSON encoder writes them.
    #[must_use]
    pub fn to_json(&self) -> Vec<u8> {
        json::write_member(self, None)
    }

    /// Reads a table row.
    ///
    /// # Errors
    /// The reason why the JSON is invalid.
    pub fn from_json(bytes: &[u8]) -> Result<Member, String> {
        json::read_context(bytes).map(|context| context.member)
    }
}

/// The context of a configuration change: the member, and whether this promotes a learner.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChangeContext {
    /// The member to add, update or promote.
    pub member: Member,
    /// Whether "add" means to promote this learner to a voter.
    pub is_promote: bool,
}

impl ChangeContext {
    /// The bytes that go into the change, as Go's JSON encoder writes them.
    #[must_use]
    pub fn to_json(&self) -> Vec<u8> {
        json::write_member(&self.member, Some(self.is_promote))
    }

    /// Reads the context of a change.
    ///
    /// # Errors
    /// The reason why the JSON is invalid.
    pub fn from_json(bytes: &[u8]) -> Result<ChangeContext, String> {
        json::read_context(bytes)
    }
}

/// The context of a change that adds a learner. `learners_max` is the largest number of learners
/// afterwards.
///
/// The limit is a flag of each member, so it must be part of the change. If each member used its
/// own flag, members could disagree about the cluster's membership.
#[must_use]
pub fn learner_to_json(learner: &Member, learners_max: usize) -> Vec<u8> {
    let context = json::write_learner(learner, learners_max);
    assert_eq!(
        json::read_learners_max(&context),
        Some(learners_max),
        "all members read the limit"
    );
    context
}

/// The limit on learners in a change, or the default if there is none because an etcd proposed it.
/// etcd does not check the limit before proposing: its members use their own flags when they apply
/// the change (upstream `ValidateConfigurationChange`). So the log may contain a second learner
/// that is rejected there.
pub(crate) fn learners_max_in(change: &ConfChange) -> usize {
    let limit = change.context.as_deref().and_then(json::read_learners_max);
    limit.unwrap_or(LEARNERS_MAX_DEFAULT)
}

/// Default limit on the number of learners. Source: upstream `DefaultMaxLearners`, until 3.5
/// `maxLearners`.
pub const LEARNERS_MAX_DEFAULT: usize = 1;

/// Computes the id of a member: the first 8 bytes of SHA-1 over its sorted peer URLs, the cluster
/// token and, for a member added to a running cluster, the time in seconds since 1970. For such a
/// member the token is empty.
#[must_use]
pub fn member_id(peer_urls: &[String], token: &str, unix_s: Option<i64>) -> u64 {
    let mut urls: Vec<&str> = peer_urls.iter().map(String::as_str).collect();
    urls.sort_unstable();
    let time = unix_s
        .map(|seconds| seconds.to_string())
        .unwrap_or_default();
    id_of(&[urls.concat().as_bytes(), token.as_bytes(), time.as_bytes()].concat())
}

/// Computes the id of a cluster: the first 8 bytes of SHA-1 over the ids of its initial members, in
/// ascending order.
#[must_use]
pub fn cluster_id(member_ids: &[u64]) -> u64 {
    let mut ids = member_ids.to_vec();
    ids.sort_unstable();
    let bytes: Vec<u8> = ids.iter().flat_map(|id| id.to_be_bytes()).collect();
    id_of(&bytes)
}

fn id_of(bytes: &[u8]) -> u64 {
    let digest: [u8; 20] = Sha1::digest(bytes).into();
    let (first, _) = digest
        .split_first_chunk()
        .expect("a SHA-1 digest has 20 bytes");
    u64::from_be_bytes(*first)
}

/// Formats an id as etcd does in keys and paths.
#[must_use]
pub fn id_to_hex(id: u64) -> String {
    format!("{id:x}")
}

/// Parses an id written by [`id_to_hex`].
#[must_use]
pub fn id_from_hex(text: &str) -> Option<u64> {
    // `from_str_radix` also accepts a sign.
    let plain = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    plain.then(|| u64::from_str_radix(text, 16).ok()).flatten()
}

/// The members and the raft configuration.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Membership {
    /// By id.
    pub members: BTreeMap<u64, Member>,
    /// Ids of removed members, which may never join again.
    pub removed: BTreeSet<u64>,
    /// Ids that raft counts as voters. They follow from the changes in the log, not from `members`:
    /// a backup restored for new members starts with a list of members, but raft's configuration
    /// still comes from the changes.
    voters: BTreeSet<u64>,
    learners: BTreeSet<u64>,
    witness: Option<Witness>,
}

/// Encodes a raft configuration as Go's JSON encoder does for the meta table.
pub(crate) fn conf_state_to_json(conf_state: &ConfState) -> Vec<u8> {
    json::write_conf_state(conf_state)
}

/// Encodes the members as etcd's version 2 store, for a snapshot that an etcd may receive.
/// `version` is the cluster version, `v2` the keys of the v2 API.
#[must_use]
pub fn v2_store(members: &Membership, version: Option<&str>, v2: &v2::View) -> Vec<u8> {
    v2_store::write(members, version, v2)
}

/// Reads members and removed ids from a document written by [`v2_store()`] or by etcd. An empty
/// document has none; a later etcd may send that.
pub(crate) fn from_v2_store(document: &[u8]) -> Result<Reported, String> {
    match document {
        [] => Ok(Reported::default()),
        document => v2_store::read(document),
    }
}

/// Path of a member's peer URLs in etcd's v2 store.
pub(crate) fn raft_attributes(id: u64) -> String {
    format!("/0/members/{}/raftAttributes", id_to_hex(id))
}

/// The effect of a valid change.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Changed {
    Added(Member),
    Removed(u64),
    Updated(Member),
    Promoted(Member),
    Witness,
}

impl Membership {
    /// All members by ascending id.
    #[must_use]
    pub fn list(&self) -> Vec<Member> {
        self.members.values().cloned().collect()
    }

    /// The member with this id.
    #[must_use]
    pub fn get(&self, id: u64) -> Option<&Member> {
        self.members.get(&id)
    }

    /// Raft's configuration. A witness is one of its voters.
    #[must_use]
    pub fn conf_state(&self) -> ConfState {
        let mut voters = self.voters.clone();
        voters.extend(self.witness().map(|witness| witness.id));
        ConfState {
            voters: voters.into_iter().collect(),
            learners: self.learners.iter().copied().collect(),
            auto_leave: Some(false),
            ..Default::default()
        }
    }

    /// Encodes [`Membership::conf_state`] as Go's JSON encoder does for the meta table. A witness
    /// is an additional field, so anything that replaces the configuration also drops the witness.
    #[must_use]
    pub fn conf_state_json(&self) -> Vec<u8> {
        let mut row = json::write_conf_state(&self.conf_state());
        if let Some(witness) = &self.witness {
            row.pop();
            row.extend(format!(",{}}}", witness.json_field()).bytes());
        }
        row
    }

    /// Checks a change by etcd's rules for applying and replaying changes.
    ///
    /// # Errors
    /// The reason why the change is invalid.
    pub fn validate(
        &self,
        change: &ConfChange,
        learners_max: usize,
    ) -> Result<ChangeContext, Rejected> {
        let id = change.node_id();
        if self.removed.contains(&id) {
            return Err(Rejected(&error::MEMBER_NOT_FOUND));
        }
        if self.validate_witness(change)? {
            return Ok(ChangeContext::default());
        }
        let kind = ConfChangeType::try_from(change.r#type.unwrap_or_default());
        match kind {
            Ok(ConfChangeType::ConfChangeRemoveNode) => {
                self.existing(id)?;
                // Raft needs at least one voter. etcd panics here, and again at every restart.
                if self.voters.iter().eq([&id]) {
                    return Err(Rejected(&error::NOT_ENOUGH_STARTED_MEMBERS));
                }
                Ok(ChangeContext::default())
            }
            Ok(ConfChangeType::ConfChangeUpdateNode) => {
                self.existing(id)?;
                let context = context_of(change)?;
                self.check_urls_unused(id, context.member.peer_urls())?;
                Ok(context)
            }
            Ok(ConfChangeType::ConfChangeAddNode | ConfChangeType::ConfChangeAddLearnerNode) => {
                let context = context_of(change)?;
                if context.is_promote {
                    if !self.existing(id)?.is_learner {
                        return Err(Rejected(&error::MEMBER_NOT_LEARNER));
                    }
                    self.check_room_for_voter()?;
                    return Ok(context);
                }
                if self.members.contains_key(&id) {
                    return Err(Rejected(&error::MEMBER_EXIST));
                }
                self.check_urls_unused(id, context.member.peer_urls())?;
                let as_learner = kind == Ok(ConfChangeType::ConfChangeAddLearnerNode);
                if !as_learner {
                    self.check_room_for_voter()?;
                }
                if context.member.is_learner && as_learner && self.learner_count() >= learners_max {
                    return Err(Rejected(&error::TOO_MANY_LEARNERS));
                }
                Ok(context)
            }
            // No member proposes such a change. etcd panics here, and again at every restart.
            Err(_) => Err(Rejected(&error::UNKNOWN_METHOD)),
        }
    }

    /// Applies a change that [`Membership::validate`] has accepted.
    pub(crate) fn change(&mut self, change: &ConfChange, context: ChangeContext) -> Changed {
        if self.change_witness(change) {
            return Changed::Witness;
        }
        let id = change.node_id();
        match change.r#type() {
            ConfChangeType::ConfChangeRemoveNode => {
                let was_voter = self.voters.remove(&id);
                assert!(
                    !was_voter || !self.voters.is_empty(),
                    "the last voter is removed"
                );
                self.learners.remove(&id);
                let removed = self.members.remove(&id);
                assert!(removed.is_some(), "{id:x} is no member");
                self.removed.insert(id);
                Changed::Removed(id)
            }
            ConfChangeType::ConfChangeUpdateNode => {
                let member = self
                    .members
                    .get_mut(&id)
                    .expect("a member to update has been found");
                // Change only the peer URLs; a learner stays a learner.
                member.peer_urls = context.member.peer_urls;
                planted!(UpdatePromotes => member.is_learner = false);
                Changed::Updated(member.clone())
            }
            ConfChangeType::ConfChangeAddLearnerNode if !context.is_promote => {
                self.learners.insert(id);
                self.add(context.member)
            }
            ConfChangeType::ConfChangeAddNode if !context.is_promote => {
                self.voters.insert(id);
                self.add(context.member)
            }
            ConfChangeType::ConfChangeAddNode | ConfChangeType::ConfChangeAddLearnerNode => {
                self.learners.remove(&id);
                self.voters.insert(id);
                let member = self
                    .members
                    .get_mut(&id)
                    .expect("a member to promote has been found");
                assert!(member.is_learner, "voter {id:x} is promoted");
                member.is_learner = false;
                Changed::Promoted(member.clone())
            }
        }
    }

    /// Rebuilds the membership from data read from disk.
    pub(crate) fn restore(
        members: Vec<Member>,
        removed: Vec<u64>,
        conf_state: &ConfState,
        witness: Option<Witness>,
    ) -> Membership {
        let is_member = |id: &u64| witness.as_ref().is_none_or(|witness| witness.id != *id);
        Membership {
            members: members
                .into_iter()
                .map(|member| (member.id, member))
                .collect(),
            removed: removed.into_iter().collect(),
            voters: conf_state
                .voters
                .iter()
                .copied()
                .filter(is_member)
                .collect(),
            learners: conf_state.learners.iter().copied().collect(),
            witness,
        }
    }

    fn add(&mut self, member: Member) -> Changed {
        let id = member.id;
        assert!(!self.removed.contains(&id), "removed member {id:x} returns");
        assert!(
            self.voters.contains(&id) || self.learners.contains(&id),
            "raft does not know member {id:x}"
        );
        let old = self.members.insert(id, member.clone());
        assert!(old.is_none(), "member {id:x} is added twice");
        Changed::Added(member)
    }

    fn learner_count(&self) -> usize {
        self.members
            .values()
            .filter(|member| member.is_learner)
            .count()
    }

    fn existing(&self, id: u64) -> Result<&Member, Rejected> {
        self.members
            .get(&id)
            .ok_or(Rejected(&error::MEMBER_NOT_FOUND))
    }

    fn check_urls_unused(&self, id: u64, urls: &[String]) -> Result<(), Rejected> {
        let mut others = self.members.values().filter(|member| member.id != id);
        let urls: BTreeSet<&String> = urls.iter().collect();
        let used = others.any(|member| member.peer_urls().iter().any(|url| urls.contains(url)));
        if used {
            Err(Rejected(&error::PEER_URL_EXIST))
        } else {
            Ok(())
        }
    }
}

/// Reads a raft configuration from the meta table.
pub(crate) fn conf_state_from_json(bytes: &[u8]) -> Result<ConfState, String> {
    json::read_conf_state(bytes)
}

/// The downgrade record of the cluster table. It has the target version while a downgrade is
/// active.
pub(crate) fn downgrade_to_json(target: Option<&str>) -> Vec<u8> {
    json::write_downgrade(target)
}

/// Reads a record written by [`downgrade_to_json`].
pub(crate) fn downgrade_from_json(bytes: &[u8]) -> Result<Option<String>, String> {
    json::read_downgrade(bytes)
}

/// Decodes the context of a change and checks that it is about the member that the change names. If
/// it is not, etcd panics, and again at every restart.
fn context_of(change: &ConfChange) -> Result<ChangeContext, Rejected> {
    let bytes = change.context.as_deref().unwrap_or_default();
    match json::read_context(bytes) {
        Ok(context) if context.member.id == change.node_id() => Ok(context),
        _ => Err(Rejected(&error::MEMBER_BAD_URLS)),
    }
}

#[cfg(test)]
mod tests;
