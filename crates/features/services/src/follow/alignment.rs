//! Decides whether a follower's keys are those of one revision.
//!
//! Each span has its own watcher, so a transaction on two spans arrives in two responses. And a
//! silent watcher may be idle or behind: etcd's progress notifications do not say which. So each span
//! that lags behind the newest one is compared with the cluster. It is unchanged if no key in it is
//! newer than its watcher, and it has the same number of keys.

use client::pages::{PageSize, Pages};
use client::{Client, Error, cost};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use proto::error;
use proto::etcdserverpb::RangeRequest;
use serde::{Deserialize, Serialize};

use super::{Position, read};
use crate::layout::Span;

const CONCURRENT_READS: usize = 16;

/// The delivered keys of one span.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Extent {
    bounds: [Vec<u8>; 2],
    revision: i64,
    keys: i64,
    is_mid_revision: bool,
}

impl Extent {
    /// The same keys, which are known to be those of a later revision too.
    pub(crate) fn at(self, revision: i64) -> Extent {
        Extent { revision, ..self }
    }

    fn span(&self) -> Span {
        let [start, end] = self.bounds.clone().map(Into::into);
        Span { start, end }
    }
}

impl Position {
    pub(crate) fn extents(&self) -> Vec<Extent> {
        let extents = self.parts.iter().map(|part| Extent {
            bounds: [part.span.start.to_vec(), part.span.end.to_vec()],
            revision: part.revision,
            keys: part.keys,
            is_mid_revision: part.is_mid_revision,
        });
        extents.collect()
    }
}

/// The revision at which the cluster had exactly these keys, or 0 if there are none.
/// `None`: events are on their way. `on_page` is called whenever a long comparison advances.
pub(crate) async fn common_revision(
    client: &impl Client,
    parts: &[Extent],
    on_page: &impl Fn(),
) -> Result<Option<i64>, Error> {
    let Some(newest) = parts.iter().max_by_key(|part| part.revision) else {
        return Ok(Some(0));
    };
    if parts.iter().any(|part| part.is_mid_revision) {
        return Ok(None);
    }

    let compare_at = async |revision: i64| {
        let lagging = parts.iter().filter(|part| part.revision < revision);
        let results = stream::iter(lagging)
            .map(|part| is_unchanged(client, part, revision, on_page))
            .buffer_unordered(CONCURRENT_READS);
        let results: Vec<bool> = results.try_collect().await?;
        Ok::<_, Error>((!results.contains(&false)).then_some(revision))
    };
    match compare_at(newest.revision).await {
        Err(why) if why.is(&error::COMPACTED) => {
            compare_at(read::probe(client, &newest.span()).await?).await
        }
        result => result,
    }
}

async fn is_unchanged(
    client: &impl Client,
    part: &Extent,
    revision: i64,
    on_page: &impl Fn(),
) -> Result<bool, Error> {
    let range = RangeRequest {
        key: part.span().start,
        range_end: part.span().end,
        revision,
        keys_only: true,
        ..RangeRequest::default()
    };
    let first_newer = RangeRequest {
        limit: 1,
        ..range.clone()
    };
    let server = client.server().await;
    if let Some(request) = cost::written_since(server, part.revision + 1, first_newer) {
        let newer = client.call(&request).await?;
        return Ok(newer.kvs.is_empty() && newer.count == part.keys);
    }

    let mut pages = Pages::new(range, PageSize::SERVICES);
    let mut keys = 0;
    while pages.has_more {
        let page = pages.next(client).await?;
        if page.kvs.iter().any(|kv| kv.mod_revision > part.revision) {
            return Ok(false);
        }
        keys += page.kvs.len() as i64;
        on_page();
    }
    Ok(keys == part.keys)
}
