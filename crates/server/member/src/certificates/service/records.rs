//! Changes the records of [`ca::registry`] through the log.

use ca::registry::{Fact, RECORDS_MAX, ROLE, Record};
use cluster::state::{Cause, Consumer, Reason};
use contain::core_async;
use proto::{authpb, error, etcdserverpb as pb};
use replica::{Reply, Request};

use super::Failure;
use crate::Member;
use crate::certificates::managed::{Managed, records};
use crate::cluster::administrator::Administrator;

/// Maximum number of obsolete records that one addition deletes.
const PRUNED_MAX: usize = 4;

/// Fails if this member's records may differ from the cluster's.
pub(super) fn check_intact(member: &Member) -> Result<(), Failure> {
    if !member.allows(Consumer::Copies) {
        let view = member.view.load();
        let name = view
            .members()
            .get(member.member_id)
            .map_or("", |own| &own.name);
        let reason = member
            .state()
            .get()
            .reason()
            .unwrap_or(Reason::Inconsistent);
        let facts = format!(
            "member {name} ({:x}): {}",
            member.member_id,
            reason.summary()
        );
        return Err(Failure::Unavailable(
            member.explain(&Cause::new(reason, facts)),
        ));
    }
    Ok(())
}

/// Waits until this member has every record that was acknowledged before.
pub(super) async fn catch_up(member: &Member) -> Result<(), Failure> {
    check_intact(member)?;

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

/// Adds the records that this member knows and the log lacks.
pub(super) async fn write_back(member: &Member, managed: &Managed) -> Result<(), Failure> {
    let missing = || managed.completed(&member.view.load()).1;
    if missing().is_empty() {
        return Ok(());
    }
    catch_up(member).await?;
    for record in missing() {
        insert(member, &Administrator::member(), &record).await?;
    }
    Ok(())
}

pub(super) async fn add(
    member: &Member,
    by: &Administrator,
    record: &Record,
) -> Result<(), Failure> {
    let all = records(&member.view.load());
    let obsolete = all
        .iter()
        .filter(|old| old.is_obsolete(all.len(), ca::now()));
    let mut count = all.len();
    for old in obsolete.take(PRUNED_MAX) {
        delete(member, by, old).await?;
        count -= 1;
    }

    let limit = match record.fact {
        // Each certificate has at most one revocation, so these are bounded too.
        Fact::Revoked { .. } => usize::MAX,
        Fact::AgentRevoked { .. } => 2 * RECORDS_MAX,
        _ => RECORDS_MAX,
    };
    if count >= limit {
        return Err(Failure::Rejected(format!(
            "the cluster has {limit} records of unexpired tokens and certificates, which is \
             the limit; revoke unused tokens, or wait until some expire"
        )));
    }
    insert(member, by, record).await
}

/// Adds a record without checking the limit.
pub(super) async fn insert(
    member: &Member,
    by: &Administrator,
    record: &Record,
) -> Result<(), Failure> {
    if member.view.load().auth().role(ROLE).is_none() {
        let request = pb::AuthRoleAddRequest { name: ROLE.into() };
        propose(member, by, |entry| entry.auth_role_add = Some(request)).await?;
    }

    let request = pb::AuthRoleGrantPermissionRequest {
        name: ROLE.into(),
        perm: Some(authpb::Permission {
            key: record.encode().into(),
            ..Default::default()
        }),
    };
    propose(member, by, |entry| {
        entry.auth_role_grant_permission = Some(request)
    })
    .await
}

pub(super) async fn delete(
    member: &Member,
    by: &Administrator,
    record: &Record,
) -> Result<(), Failure> {
    let request = pb::AuthRoleRevokePermissionRequest {
        role: ROLE.into(),
        key: record.encode().into(),
        ..Default::default()
    };
    propose(member, by, |entry| {
        entry.auth_role_revoke_permission = Some(request)
    })
    .await
}

pub(super) async fn propose(
    member: &Member,
    by: &Administrator,
    fill: impl FnOnce(&mut pb::InternalRaftRequest),
) -> Result<(), Failure> {
    let mut request = pb::InternalRaftRequest::default();
    fill(&mut request);
    by.check(member)?;
    let (id, data) = member.proposal(request, by.caller(member));

    // Another member may have made the same change.
    let done = [
        error::ROLE_ALREADY_EXIST,
        error::USER_ALREADY_EXIST,
        error::PERMISSION_NOT_GRANTED,
    ];
    if let Reply::Applied(applied) = core_async(member.ask(Request::Propose { id, data })).await?
        && let Err(rejected) = applied.outcome
        && !done.contains(rejected.0)
    {
        return Err(Failure::rejected(rejected.0.text));
    }
    Ok(())
}
