//! Reads the keys of hosts.

use bytes::Bytes;
use client::concurrency::end_of_prefix;
use client::pages::{PageSize, Pages};
use client::{Client, Error};
use proto::etcdserverpb::RangeRequest;
use proto::mvccpb::KeyValue;

use crate::host::Host;
use crate::id::{HostId, PREFIX};

/// All hosts at one revision, or those of one group.
///
/// # Errors
/// A call has failed, or the user may not read all of these keys.
pub async fn list(client: &impl Client, group: Option<&str>) -> Result<Vec<Host>, Error> {
    below(
        client,
        &group.map_or(PREFIX.to_owned(), HostId::group_prefix),
    )
    .await
}

/// # Errors
/// As [`list`].
pub async fn find(client: &impl Client, id: &HostId) -> Result<Option<Host>, Error> {
    Ok(below(client, &id.prefix()).await?.pop())
}

async fn below(client: &impl Client, prefix: &str) -> Result<Vec<Host>, Error> {
    let mut kvs = Vec::new();
    scan(client, prefix.as_bytes(), |page| kvs.extend(page)).await?;
    Ok(Host::all_in(&kvs))
}

/// Reads all keys with a prefix at one revision.
pub(crate) async fn scan(
    client: &impl Client,
    prefix: &[u8],
    mut take: impl FnMut(Vec<KeyValue>),
) -> Result<(), Error> {
    let request = RangeRequest {
        key: Bytes::copy_from_slice(prefix),
        range_end: end_of_prefix(prefix).into(),
        ..RangeRequest::default()
    };
    let mut pages = Pages::new(request, PageSize::BULK);
    while pages.has_more {
        let page = pages.next(client).await?;
        pages.pin(&page);
        take(page.kvs);
    }
    Ok(())
}
