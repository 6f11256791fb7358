//! Changes the records of [`ca::registry`] through the log.

use ca::registry::{Fact, RECORDS_MAX, ROLE, Record};
use contain::core_async;
use proto::{authpb, error, etcdserverpb as pb};
use replica::{Reply, Request};
use state::auth::{Caller, ROOT};

use super::Failure;
use crate::Member;
use crate::managed::records;

/// Obsolete records that one addition deletes.
const PRUNED_MAX: usize = 4;

/// Waits until this member has every record that was acknowledged before.
pub(super) async fn catch_up(member: &Member) -> Result<(), Failure> {
    if member.verdict().is_suspect() {
        let view = member.view.load();
        let name = view
            .members()
            .get(member.member_id)
            .map_or("", |own| &own.name);
        return Err(Failure::Unavailable(format!(
            "member {name} ({:x}): its data differs from that of the others. Run \
             `quorate join --set-aside` on its host; `quorate status` has the details",
            member.member_id
        )));
    }
    let mut barrier = core_async(member.ask(Request::ReadBarrier)).await;
    // The first read can end with the election after a leader's loss.
    if barrier
        .as_ref()
        .is_err_and(|why| **why == error::LEADER_CHANGED)
    {
        barrier = core_async(member.ask(Request::ReadBarrier)).await;
    }
    barrier.map(drop).map_err(|why| {
        Failure::Unavailable(format!(
            "the cluster has no quorum ({}); see `quorate status`",
            why.text
        ))
    })
}

pub(super) async fn add(member: &Member, record: &Record) -> Result<(), Failure> {
    let all = records(&member.view.load());
    let obsolete = all
        .iter()
        .filter(|old| old.is_obsolete(all.len(), ca::now()));
    let mut count = all.len();
    for old in obsolete.take(PRUNED_MAX) {
        delete(member, old).await?;
        count -= 1;
    }
    // Each certificate has at most one revocation, so these are bounded too.
    if count >= RECORDS_MAX && !matches!(record.fact, Fact::Revoked { .. }) {
        return Err(Failure::Rejected(format!(
            "the cluster has {RECORDS_MAX} records of unexpired tokens and certificates, which is \
             the limit; revoke unused tokens, or wait until some expire"
        )));
    }
    if member.view.load().auth().role(ROLE).is_none() {
        let request = pb::AuthRoleAddRequest { name: ROLE.into() };
        propose(member, |entry| entry.auth_role_add = Some(request)).await?;
    }
    let request = pb::AuthRoleGrantPermissionRequest {
        name: ROLE.into(),
        perm: Some(authpb::Permission {
            key: record.encode().into(),
            ..Default::default()
        }),
    };
    propose(member, |entry| {
        entry.auth_role_grant_permission = Some(request)
    })
    .await
}

pub(super) async fn delete(member: &Member, record: &Record) -> Result<(), Failure> {
    let request = pb::AuthRoleRevokePermissionRequest {
        role: ROLE.into(),
        key: record.encode().into(),
        ..Default::default()
    };
    propose(member, |entry| {
        entry.auth_role_revoke_permission = Some(request)
    })
    .await
}

async fn propose(
    member: &Member,
    fill: impl FnOnce(&mut pb::InternalRaftRequest),
) -> Result<(), Failure> {
    let mut request = pb::InternalRaftRequest::default();
    fill(&mut request);
    let revision = member.view.load().auth().revision();
    let (id, data) = member.proposal(
        request,
        Caller {
            user: ROOT,
            revision,
        },
    );
    // Another member may have made the same change.
    let done = [error::ROLE_ALREADY_EXIST, error::PERMISSION_NOT_GRANTED];
    if let Reply::Applied(applied) = core_async(member.ask(Request::Propose { id, data })).await?
        && let Err(rejected) = applied.outcome
        && !done.contains(rejected.0)
    {
        return Err(Failure::rejected(rejected.0.text));
    }
    Ok(())
}
