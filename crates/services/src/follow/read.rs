//! Reads the keys of v3 that a user may read, page by page.

use client::Error;
use prost::Message;
use proto::authpb::permission::Type;
use proto::error::{self, Code};
use proto::etcdserverpb as pb;
use proto::methods::Method;
use proto::mvccpb::KeyValue;

use crate::directory::{Api, Directory, Life};
use crate::layout::Span;

/// Keys of one page. DNS waits while a page is entered.
const PAGE_KEYS: i64 = 500;

/// A cluster, with the permissions of one user.
#[expect(async_fn_in_trait, reason = "it runs on one thread")]
pub trait Calls {
    /// Makes a unary call. A range with `more` may have fewer keys than its limit, but has one.
    async fn call<R: Message + Default>(
        &self,
        method: Method,
        request: &impl Message,
    ) -> Result<R, Error>;

    /// The user's name, if it is known.
    fn user(&self) -> Option<String>;
}

/// The revision of the server that answers, if the user may read all of `span`.
pub(super) async fn probe(calls: &impl Calls, span: &Span) -> Result<i64, Error> {
    let request = pb::RangeRequest {
        key: span.start.clone(),
        range_end: span.end.clone(),
        serializable: true,
        count_only: true,
        ..pb::RangeRequest::default()
    };
    let answer: pb::RangeResponse = calls.call(Method::Range, &request).await?;
    Ok(answer.header.map_or(0, |header| header.revision))
}

/// The parts of `wanted` that the user may read; never none. A range is refused as a whole if one of its
/// keys is not permitted, so then the user's roles are read.
pub(crate) async fn readable(calls: &impl Calls, wanted: &[Span]) -> Result<Vec<Span>, Error> {
    let (mut spans, mut refused, mut refusal) = (Vec::new(), Vec::new(), None);
    for span in wanted {
        match probe(calls, span).await {
            Ok(_) => spans.push(span.clone()),
            Err(why) if why.is(&error::PERMISSION_DENIED) => {
                refused.push(span);
                refusal = Some(why);
            }
            Err(why) => return Err(why),
        }
    }
    if let Some(name) = calls.user().filter(|_| refusal.is_some()) {
        let user: pb::AuthUserGetResponse = calls
            .call(Method::UserGet, &pb::AuthUserGetRequest { name })
            .await?;
        for role in user.roles {
            let role: pb::AuthRoleGetResponse = calls
                .call(Method::RoleGet, &pb::AuthRoleGetRequest { role })
                .await?;
            for perm in role
                .perm
                .iter()
                .filter(|perm| perm.perm_type != Type::Write as i32)
            {
                spans.extend(
                    refused
                        .iter()
                        .filter_map(|span| span.within(&perm.key, &perm.range_end)),
                );
            }
        }
    }
    match refusal {
        Some(why) if spans.is_empty() => Err(why),
        _ => Ok(Span::joined(spans)),
    }
}

/// Reads all keys at one revision, which it returns. `take` gets each page with the span that it covers.
pub(crate) async fn pages(
    calls: &impl Calls,
    spans: &[Span],
    serializable: bool,
    mut take: impl FnMut(&Span, &[KeyValue]),
) -> Result<i64, Error> {
    let (mut revision, mut limit) = (0, PAGE_KEYS);
    for span in spans {
        let mut start = span.start.clone();
        while start < span.end {
            let request = pb::RangeRequest {
                key: start.clone(),
                range_end: span.end.clone(),
                limit,
                revision,
                serializable,
                ..pb::RangeRequest::default()
            };
            let page: pb::RangeResponse = match calls.call(Method::Range, &request).await {
                Err(Error::Status(why)) if why.code == Code::ResourceExhausted && limit > 1 => {
                    limit = (limit / 16).max(1);
                    continue;
                }
                page => page?,
            };
            if revision == 0 {
                revision = page.header.as_ref().map_or(0, |header| header.revision);
            }
            let end = match page.kvs.last() {
                Some(last) if page.more => [&last.key[..], &[0]].concat().into(),
                _ => span.end.clone(),
            };
            take(
                &Span {
                    start,
                    end: end.clone(),
                },
                &page.kvs,
            );
            (start, limit) = (end, (2 * limit).min(PAGE_KEYS));
        }
    }
    Ok(revision)
}

pub(crate) fn put(directory: &mut Directory, kv: &KeyValue) -> Option<String> {
    directory.put(Api::V3, &kv.key, &kv.value, Life::of_lease(kv.lease))
}
