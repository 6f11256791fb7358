//! Applies entries of the raft log. There is one file for each family of requests:
//!
//! | entry | here |
//! |---|---|
//! | empty (a new leader's first) | [`Fact::TermStarted`] |
//! | range, put, delete, transaction, compaction | `kv` |
//! | lease grant, revoke, checkpoint | `lease` |
//! | alarm | `alarm` |
//! | configuration change, member attributes | `membership` |
//! | cluster version, downgrade | `version` |
//! | users, roles, authentication | `auth`; permissions for all requests: [`crate::auth`] |
//! | v2 request, raw or wrapped (up to 3.5) | `v2`, [`crate::v2`] |
//! | beside another request: renumbering, mark, settlement, lineage ID | [`crate::v2`], [`crate::digest`], `auth`, [`crate::lineage`] |
//! | joint configuration change | a fault: etcd never proposes one and stops at it |
//! | anything else | a fault |
//!
//! An entry that this version does not understand is a fault. Skipping it would be wrong: other
//! members may understand it and change their state, and this one would silently differ from them.
//! Source of the rules: upstream `server/etcdserver/apply`, `server/etcdserver/server.go`.

mod alarm;
mod auth;
mod kv;
mod lease;
mod membership;
mod v2;
mod version;

use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb::{InternalRaftRequest, Request as V2Request};
use proto::nested;
use proto::raftpb::{ConfChange, Entry, EntryType};
use storage::fault::{Fault, FaultKind};

use crate::auth::Caller;
use crate::digest::Mark;
use crate::outcome::{Applied, Event, Fact, ReadError, Response};
use crate::{Deferred, State, Tally};

/// Events and facts of the entry being applied, collected on the way.
#[derive(Default)]
pub(crate) struct Outputs {
    pub events: Vec<Event>,
    pub changes: u32,
    pub facts: Vec<Fact>,
    pub v2: Vec<crate::v2::Change>,
    pub deferred: Deferred,
    pub tally: Tally,
}

/// An answer, a rejection, or a fault.
type ApplyResult = Result<Response, ReadError>;

/// Applies an entry that follows the last one.
pub(crate) fn entry(state: &mut State, entry: &Entry) -> Result<Applied, Fault> {
    state.record_origin(entry);

    let mut outputs = Outputs::default();
    let revision = state.store.revision;
    let data = entry.data.clone().unwrap_or_default();
    let (request_id, answer) = match EntryType::try_from(entry.r#type.unwrap_or_default()) {
        Ok(EntryType::EntryNormal) if data.is_empty() => {
            outputs.facts.push(Fact::TermStarted { term: entry.term() });
            (0, Ok(Response::None))
        }
        Ok(EntryType::EntryNormal) => match request(&data) {
            Some(request) => normal(state, &request, entry, &mut outputs),
            // etcd up to 3.5 writes some requests in the form they had before 3.0. Those do not
            // decode as a request of today, because their second field is not a message.
            None => match V2Request::decode(data) {
                Ok(request) if request.method().is_empty() => {
                    return Err(not_understood(entry, "it is not a request"));
                }
                Ok(request) => (
                    request.id(),
                    v2::apply_of_etcd(state, &request, entry, &mut outputs),
                ),
                Err(error) => {
                    return Err(not_understood(
                        entry,
                        &format!("cannot decode its content ({error})"),
                    ));
                }
            },
        },
        Ok(EntryType::EntryConfChange) => match ConfChange::decode(data) {
            Ok(change) => (change.id(), membership::change(state, change, &mut outputs)),
            Err(error) => {
                return Err(not_understood(
                    entry,
                    &format!("cannot decode its configuration change ({error})"),
                ));
            }
        },
        Ok(EntryType::EntryConfChangeV2) => {
            return Err(not_understood(
                entry,
                "joint configuration changes are not supported",
            ));
        }
        Err(_) => {
            return Err(not_understood(
                entry,
                &format!("unknown entry type {}", entry.r#type.unwrap_or_default()),
            ));
        }
    };
    let outcome = match answer {
        Ok(response) => Ok(response),
        Err(ReadError::Rejected(rejected)) => Err(rejected),
        Err(ReadError::Fault(fault)) => return Err(fault),
    };
    let Outputs {
        events,
        changes,
        facts,
        v2,
        deferred,
        tally,
    } = outputs;
    assert_eq!(
        state.store.revision - revision,
        i64::from(changes > 0),
        "an entry with changes takes one revision, others none"
    );
    assert_eq!(
        facts
            .iter()
            .any(|fact| matches!(fact, Fact::ConfChanged { .. })),
        entry.r#type() == EntryType::EntryConfChange,
        "raft gets every configuration change"
    );
    Ok(Applied {
        index: entry.index(),
        term: entry.term(),
        request_id,
        outcome,
        deferred,
        events,
        changes,
        facts,
        v2,
        tally,
    })
}

/// Whether the entry changes what etcd up to 3.5 keeps in its v2 store: members, the cluster's version
/// and the keys of the v2 API.
pub(crate) fn is_for_v2_store(entry: &Entry) -> bool {
    let data = entry.data.clone().unwrap_or_default();
    entry.r#type.unwrap_or_default() != EntryType::EntryNormal as i32
        || request(&data).is_none_or(|request| {
            request.v2.is_some()
                || request.v2_renumber.is_some()
                || request.mark
                || request.cluster_version_set.is_some()
                || request.cluster_member_attr_set.is_some()
        })
}

/// The request of an entry. `None`: it has another form, or is malformed. It is decoded where it
/// stays, because it has a place for every kind of request, and each copy takes time.
fn request(data: &Bytes) -> Option<Box<InternalRaftRequest>> {
    let mut request = Box::<InternalRaftRequest>::default();
    match request.merge(data.clone()) {
        Ok(()) => Some(request),
        Err(_) => nested::raft_request(data.clone()).map(Box::new),
    }
}

/// The order of the cases matters only for an entry with more than one request. Those are the
/// entries of [`crate::membership::publish`] and `set_version`, which carry the same request in two
/// forms, and of [`crate::v2::propose`], which carry a second request that does nothing.
fn normal(
    state: &mut State,
    request: &InternalRaftRequest,
    entry: &Entry,
    outputs: &mut Outputs,
) -> (u64, ApplyResult) {
    let id = match request.id {
        0 => request.header.as_ref().map_or(0, |header| header.id),
        id => id,
    };
    let caller = Caller::of(request.header.as_ref());
    if auth::needs_root(request)
        && let Err(rejected) = state.small.auth.may_administer(caller)
    {
        return (id, Err(rejected.into()));
    }
    if let Some(request) = &request.v2_renumber {
        state.v2.renumber(request, &mut outputs.v2);
    }
    if request.settle_auth {
        auth::settle(state, entry.index(), outputs);
    }
    if !request.history.is_empty() {
        state.change_lineage(&request.history);
    }
    if request.mark {
        state.v2.mark(entry.index());
        let mark = Mark::of(state, entry.index());
        outputs.facts.push(Fact::Marked(Box::new(mark)));
    }
    // Only etcd 3.6 and newer publish themselves without the form of v2.
    if request.cluster_member_attr_set.is_some() && request.v2.is_none() {
        state.v2.unsettle();
    }
    let answer = if let Some(request) = &request.cluster_version_set {
        version::set(state, &request.ver, outputs)
    } else if let Some(request) = &request.cluster_member_attr_set {
        membership::set_attributes(state, request, outputs)
    } else if let Some(request) = &request.downgrade_info_set {
        version::downgrade(state, request, outputs)
    } else if let Some(request) = &request.v2 {
        v2::apply(state, request, entry, outputs)
    } else if request.downgrade_version_test.is_some() {
        Ok(Response::None)
    } else if let Some(request) = &request.range {
        kv::range(state, request, caller)
    } else if let Some(request) = &request.put {
        kv::put(state, request, caller, outputs)
    } else if let Some(request) = &request.delete_range {
        kv::delete_range(state, request, caller, outputs)
    } else if let Some(request) = &request.txn {
        if state.small.auth.is_unsettled() && !state.small.version.is_at_least(3, 3) {
            kv::txn(state, &kv::as_in_3_2(request), caller, outputs)
        } else {
            kv::txn(state, request, caller, outputs)
        }
    } else if let Some(request) = &request.compaction {
        kv::compaction(state, request, outputs)
    } else if let Some(request) = &request.lease_grant {
        lease::grant(state, request, outputs)
    } else if let Some(request) = &request.lease_revoke {
        lease::revoke(state, request, caller, outputs)
    } else if let Some(request) = &request.lease_checkpoint {
        lease::checkpoint(state, request, outputs)
    } else if let Some(request) = &request.alarm {
        alarm::apply(state, request, outputs)
    } else {
        auth::apply(state, request, entry, outputs)
    };
    (id, answer)
}

/// A fault that names the entry and the reason, and says what to do.
fn not_understood(entry: &Entry, why: &str) -> Fault {
    Fault::new(
        FaultKind::Format,
        format!(
            "this member does not understand log entry {} of term {}: {why}; it stops to avoid \
             diverging from the other members. Upgrade this member, or remove it from the cluster.",
            entry.index(),
            entry.term()
        ),
    )
}
