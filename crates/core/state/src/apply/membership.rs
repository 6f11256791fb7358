//! Applies configuration changes, and the names and client URLs that members publish.

use proto::error;
use proto::membershippb::ClusterMemberAttrSetRequest;
use proto::raftpb::ConfChange;
use storage::catalog::Table;

use super::{ApplyResult, Outputs};
use crate::State;
use crate::membership::{self, Changed, Member, id_to_hex};
use crate::outcome::{Fact, Response, reject};
use crate::tables::meta;
use crate::v2::Action;

/// Applies a configuration change. Raft must receive every change, so a rejected one is passed on
/// with node id 0, which changes nothing.
pub(super) fn change(state: &mut State, change: ConfChange, outputs: &mut Outputs) -> ApplyResult {
    // etcd before 3.6 always uses the default limit.
    let learners_max = if state.small.version.is_at_least(3, 6) {
        membership::learners_max_in(&change)
    } else {
        membership::LEARNERS_MAX_DEFAULT
    };
    let context = match state.small.members.validate(&change, learners_max) {
        Ok(context) => context,
        Err(rejected) => {
            let change = ConfChange {
                node_id: Some(0),
                ..change
            };
            outputs.facts.push(Fact::ConfChanged {
                change,
                conf_state: state.small.members.conf_state(),
            });
            return Err(rejected.into());
        }
    };
    let changed = state.small_mut().members.change(&change, context);
    let raft_attributes = membership::raft_attributes(change.node_id());
    let fact = match changed {
        Changed::Added(member) => {
            state
                .v2
                .count_member_change(Action::Create, raft_attributes);
            Fact::MemberAdded(store(state, member))
        }
        Changed::Updated(member) => {
            state
                .v2
                .count_member_change(Action::Update, raft_attributes);
            Fact::MemberUpdated(store(state, member))
        }
        Changed::Promoted(member) => {
            state
                .v2
                .count_member_change(Action::Update, raft_attributes);
            Fact::MemberPromoted(store(state, member))
        }
        Changed::Witness => {
            let witness = state.small.members.witness().cloned();
            if witness.is_none() {
                let key = id_to_hex(change.node_id());
                state.tables.set(Table::MembersRemoved, key, "removed");
            }
            Fact::WitnessSet(witness)
        }
        Changed::Removed(id) => {
            let key = id_to_hex(id);
            for (action, dir) in [
                (Action::Delete, "members"),
                (Action::Create, "removed_members"),
            ] {
                let path = format!("/0/{dir}/{key}");
                state.v2.count_member_change(action, path);
            }
            assert!(
                state.tables.contains(Table::Members, key.as_bytes()),
                "member {key} has no row"
            );
            state.tables.remove(Table::Members, key.clone());
            state.tables.set(Table::MembersRemoved, key, "removed");
            // The id never returns.
            super::alarm::quarantine(state, id, false, outputs);
            Fact::MemberRemoved { id }
        }
    };
    let (conf_state, row) = (
        state.small.members.conf_state(),
        state.small.members.conf_state_json(),
    );
    assert_eq!(
        membership::conf_state_from_json(&row).as_ref(),
        Ok(&conf_state),
        "a restart reads the row"
    );
    state.tables.set(Table::Meta, meta::CONF_STATE, row);
    outputs.facts.push(Fact::ConfChanged { change, conf_state });
    outputs.facts.push(fact);
    Ok(Response::Members(state.small.members.list()))
}

/// Stores the name and client URLs that a member has published. If the member was removed
/// meanwhile, does nothing. If there never was such a member, rejects the request; etcd panics at
/// that.
pub(super) fn set_attributes(
    state: &mut State,
    request: &ClusterMemberAttrSetRequest,
    outputs: &mut Outputs,
) -> ApplyResult {
    match &request.member_attributes {
        Some(attributes) => publish(
            state,
            request.member_id,
            attributes.name.clone(),
            attributes.client_urls.clone(),
            outputs,
        ),
        None => reject(&error::MEMBER_NOT_FOUND),
    }
}

/// Like [`set_attributes`], for both forms of the request.
pub(super) fn publish(
    state: &mut State,
    id: u64,
    name: String,
    client_urls: Vec<String>,
    outputs: &mut Outputs,
) -> ApplyResult {
    state.end_pending_lineage();
    if state.small.members.removed.contains(&id) {
        return Ok(Response::None);
    }
    let Some(member) = state.small_mut().members.members.get_mut(&id) else {
        return reject(&error::MEMBER_NOT_FOUND);
    };
    (member.name, member.client_urls) = (name, client_urls);
    let member = member.clone();
    let path = format!("/0/members/{}/attributes", id_to_hex(id));
    state.v2.count_member_change(Action::Set, path);
    outputs
        .facts
        .push(Fact::MemberAttributesSet(store(state, member)));
    Ok(Response::None)
}

fn store(state: &mut State, member: Member) -> Member {
    assert_eq!(state.small.members.get(member.id), Some(&member));
    let row = member.to_json();
    assert_eq!(
        Member::from_json(&row).as_ref(),
        Ok(&member),
        "a restart reads the row"
    );
    state.tables.set(Table::Members, id_to_hex(member.id), row);
    member
}
