//! Reads the keys of v3 that a user may read, page by page.

use client::pages::{PageSize, Pages};
use client::{Client, Error};
use proto::authpb::permission::Type;
use proto::error;
use proto::etcdserverpb as pb;
use proto::mvccpb::KeyValue;

use crate::directory::{Api, Directory, Lifetime};
use crate::layout::Span;

/// Stands for a value that is too large to read. It is not UTF-8, so no reader accepts it.
const OVERSIZED: &[u8] = b"\xff";

/// The revision of the server that answers, if the user may read all of `span`.
pub(crate) async fn probe(client: &impl Client, span: &Span) -> Result<i64, Error> {
    let request = pb::RangeRequest {
        key: span.start.clone(),
        range_end: span.end.clone(),
        serializable: true,
        count_only: true,
        ..pb::RangeRequest::default()
    };
    let answer = client.call(&request).await?;
    Ok(answer.header.map_or(0, |header| header.revision))
}

/// The parts of `wanted` that the user may read; never none. A range is refused as a whole if one of its
/// keys is not permitted, so then the user's roles are read.
pub(crate) async fn readable(client: &impl Client, wanted: &[Span]) -> Result<Vec<Span>, Error> {
    let (mut spans, mut refused, mut refusal) = (Vec::new(), Vec::new(), None);
    for span in wanted {
        match probe(client, span).await {
            Ok(_) => spans.push(span.clone()),
            Err(why) if why.is(&error::PERMISSION_DENIED) => {
                refused.push(span);
                refusal = Some(why);
            }
            Err(why) => return Err(why),
        }
    }
    if let Some(name) = client.user().filter(|_| refusal.is_some()) {
        let user = client.call(&pb::AuthUserGetRequest { name }).await?;
        for role in user.roles {
            let role = client.call(&pb::AuthRoleGetRequest { role }).await?;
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
    client: &impl Client,
    spans: &[Span],
    serializable: bool,
    mut take: impl FnMut(&Span, &[KeyValue]),
) -> Result<i64, Error> {
    let take = async |span: &Span, page: &[KeyValue], _| take(span, page);
    pages_at(client, spans, (0, serializable), take).await
}

/// Like [`pages`], at `revision` unless that is 0. `take` also gets the revision.
pub(super) async fn pages_at(
    client: &impl Client,
    spans: &[Span],
    (mut revision, serializable): (i64, bool),
    mut take: impl AsyncFnMut(&Span, &[KeyValue], i64),
) -> Result<i64, Error> {
    for span in spans.iter().filter(|span| span.start < span.end) {
        let request = pb::RangeRequest {
            key: span.start.clone(),
            range_end: span.end.clone(),
            revision,
            serializable,
            ..pb::RangeRequest::default()
        };
        let mut pages = Pages::new(request, PageSize::SERVICES);
        while pages.has_more {
            let start = pages.request.key.clone();
            let page = next_page(client, &mut pages).await?;
            revision = pages.pin(&page);
            let end = match pages.has_more {
                true => pages.request.key.clone(),
                false => span.end.clone(),
            };
            take(&Span { start, end }, &page.kvs, revision).await;
        }
    }
    Ok(revision)
}

/// A value that exceeds the limit for a response is read as [`OVERSIZED`].
async fn next_page(client: &impl Client, pages: &mut Pages) -> Result<pb::RangeResponse, Error> {
    match pages.next(client).await {
        Err(why) if why.is_too_large() && pages.request.limit == 1 => {
            pages.request.keys_only = true;
            let page = pages.next(client).await;
            pages.request.keys_only = false;

            let mut page = page?;
            for kv in &mut page.kvs {
                kv.value = OVERSIZED.into();
            }
            Ok(page)
        }
        page => page,
    }
}

pub(crate) fn put(directory: &mut Directory, kv: &KeyValue) -> Option<String> {
    directory.put(Api::V3, &kv.key, &kv.value, Lifetime::of_lease(kv.lease))
}
