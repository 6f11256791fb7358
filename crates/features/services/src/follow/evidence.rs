//! Compares the evidence of a [`Position`] with the cluster's history.

use bytes::Bytes;
use client::{Client as _, Error, cost};
use proto::error::{self, Code};
use proto::etcdserverpb::RangeRequest;
use transport::grpc::status::Status;

use super::{Position, Source};
use crate::calls;

/// The number of revisions since `position`, if the cluster still has the history that led to it.
/// etcd cannot show that cheaply.
pub(super) async fn backlog(source: &Source, position: &Position) -> Result<Option<i64>, Error> {
    let unknown = || Status::new(Code::Unavailable, "the member does not respond");
    let server = source.channel.confirmed_server().await;
    let server = server.ok_or_else(unknown)?;

    let mut backlog = 0;
    for part in &position.parts {
        let range = RangeRequest {
            key: part.span.start.clone(),
            range_end: part.span.end.clone(),
            revision: part.revision,
            limit: part.evidence_limit(),
            ..RangeRequest::default()
        };
        let Some(request) = cost::written_since(server, part.recent_from, range) else {
            return Ok(None);
        };
        let found = match source.call(&request).await {
            Err(why) if why.is(&error::COMPACTED) || why.is(&error::FUTURE_REV) => return Ok(None),
            Err(why) if why.is_too_large() => return Ok(None),
            found => found?,
        };
        if !part.matches(found.count, &found.kvs) {
            return Ok(None);
        }
        if let Some((key, revision)) = &part.deleted
            && (existed(source, key, revision - 1).await? == Some(false)
                || existed(source, key, *revision).await? == Some(true))
        {
            return Ok(None);
        }
        backlog = backlog.max(found.header.map_or(0, |header| header.revision) - part.revision);
    }
    Ok(Some(backlog))
}

/// Whether most keys of `position` have vanished, or all have changed, as after a power failure of the
/// fleet.
pub(super) async fn is_outdated(source: &Source, position: &Position) -> Result<bool, Error> {
    let Some(part) = position.parts.iter().max_by_key(|part| part.keys) else {
        return Ok(false);
    };
    let range = RangeRequest {
        key: part.span.start.clone(),
        range_end: part.span.end.clone(),
        keys_only: true,
        limit: 1,
        ..RangeRequest::default()
    };
    let Some(request) = cost::written_until(source.server().await, part.revision, range) else {
        return Ok(true);
    };
    let unchanged = source.call(&request).await?;
    Ok(unchanged.kvs.is_empty() || unchanged.count < part.keys / 2)
}

/// `None`: that revision is compacted.
async fn existed(source: &Source, key: &Bytes, revision: i64) -> Result<Option<bool>, Error> {
    let request = RangeRequest {
        revision,
        count_only: true,
        ..calls::range(key.clone())
    };
    match source.call(&request).await {
        Err(why) if why.is(&error::COMPACTED) => Ok(None),
        found => Ok(Some(found?.count > 0)),
    }
}
