//! Keeps the key `enrollment` of each host current. It informs, and grants nothing.

use client::concurrency::end_of_prefix;
use client::{Client as _, Error};
use hosts::{Enrollment, HostId, Part, Record as _};
use proto::etcdserverpb as pb;

use super::Failure;
use crate::Member;
use crate::own_client::OwnClient;

/// A group with this many keys of hosts, which is about 80,000 hosts, admits no further one.
const GROUP_KEYS_MAX: i64 = 250_000;

/// The certificates that the members issue at present.
pub(super) struct Policy<'a> {
    pub issuer: &'a str,
    pub lifetime: u64,
    pub now: u64,
}

/// Notes the certificate that a host has just received or shown. `is_revoked` is asked after the
/// read, so that this never undoes the mark of a revocation.
///
/// # Errors
/// The host has a token, is new, and its group is full. After any other failure, the host's next
/// poll writes the record.
pub(super) async fn note(
    member: &Member,
    id: &HostId,
    seen: Enrollment,
    policy: &Policy<'_>,
    is_revoked: impl FnOnce() -> bool,
) -> Result<(), Failure> {
    let client = OwnClient(member);
    let key = bytes::Bytes::from(id.key(Part::Enrollment));
    let request = pb::RangeRequest {
        key: key.clone(),
        ..pb::RangeRequest::default()
    };
    let Ok(stored) = client.call(&request).await.map(|mut found| found.kvs.pop()) else {
        return Ok(());
    };
    let group = id.group().unwrap_or_default();
    if stored.is_none() && seen.token.is_some() && is_full(member, group) {
        return Err(Failure::Rejected(format!(
            "the group {group} has too many hosts. Use another group, or run `quorate host forget`"
        )));
    }

    let old = stored.as_ref().and_then(|kv| Enrollment::decode(&kv.value));
    if let Some(new) = update(old, seen, policy).filter(|_| !is_revoked()) {
        let revision = stored.map_or(0, |kv| kv.mod_revision);
        if let Err(why) = hosts::put_if_unchanged(&client, key, revision, new.encode()).await {
            tracing::debug!(host = %id, error = %why, "cannot record an enrollment");
        }
    }
    Ok(())
}

fn is_full(member: &Member, group: &str) -> bool {
    let prefix = HostId::group_prefix(group).into_bytes();
    let count = member
        .view
        .load()
        .count(&prefix, &end_of_prefix(&prefix), 0);
    count.unwrap_or(0) >= GROUP_KEYS_MAX
}

/// The new record, if it is worth a write. A record only moves forward, so that no loop of
/// enrollments or of polls with several certificates fills the store.
fn update(old: Option<Enrollment>, seen: Enrollment, policy: &Policy<'_>) -> Option<Enrollment> {
    let Some(old) = old else { return Some(seen) };
    let slack = policy.lifetime / 8;
    // A longer one is from before a change of the lifetime, or from a wrong clock.
    let is_usual = |one: &Enrollment| one.expires <= policy.now + policy.lifetime + slack;
    let is_newer = if old.issuer == seen.issuer {
        is_usual(&seen) && (seen.expires > old.expires + slack || !is_usual(&old))
    } else {
        seen.issuer == policy.issuer
    };
    let has_other_token = seen.token.is_some() && seen.token != old.token;
    (is_newer || has_other_token || old.revoked.is_some()).then(|| Enrollment {
        token: seen.token.or(old.token),
        ..seen
    })
}

/// Marks hosts as revoked.
pub(super) async fn mark_revoked(
    member: &Member,
    revoked: &[&hosts::Host],
    now: u64,
) -> Result<(), Error> {
    let client = OwnClient(member);
    for batch in revoked.chunks(64) {
        let puts = batch.iter().map(async |host| {
            let mut enrollment = host.enrollment.clone().unwrap_or_default();
            enrollment.revoked.get_or_insert(now);
            let request = pb::PutRequest {
                key: host.id.key(Part::Enrollment).into(),
                value: enrollment.encode(),
                ..pb::PutRequest::default()
            };
            client.call(&request).await
        });
        futures_util::future::try_join_all(Vec::from_iter(puts)).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificates_that_alternate_cause_no_further_writes() {
        let policy = Policy {
            issuer: "new",
            lifetime: 800,
            now: 1_000,
        };
        let certificate = |(issuer, expires): (&str, u64)| Enrollment {
            issuer: issuer.to_owned(),
            expires,
            ..Enrollment::default()
        };
        let all = [
            ("old", 1_700),
            ("new", 9_000),
            ("new", 1_200),
            ("new", 1_790),
            ("new", 1_800),
        ];
        let mut record = Some(Enrollment {
            token: Some("id".to_owned()),
            ..certificate(all[0])
        });
        let mut writes = 0;
        for seen in all.into_iter().cycle().take(100).map(certificate) {
            if let Some(new) = update(record.clone(), seen, &policy) {
                (record, writes) = (Some(new), writes + 1);
            }
        }
        let record = record.unwrap();
        assert_eq!((writes, record.expires), (3, 1_790));
        assert_eq!(record.token.unwrap(), "id");
    }
}
