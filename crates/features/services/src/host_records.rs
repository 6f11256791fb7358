//! Reads the records of hosts on demand. No process follows them, and no lookup needs them.

mod forget;

use client::{Client, Error};
use hosts::{Host, HostId};
use proto::error::{self, Code};
use proto::mvccpb::KeyValue;
use transport::grpc::status::Status;

use crate::follow::{Source, read};
use crate::layout::Span;
use crate::marker;
pub use forget::{check_may_forget, forget_hosts, preview_forget};

/// Maximum number of names in a message.
const NAMED_MAX: usize = 10;

/// The hosts whose keys a user may read.
#[derive(Clone, Debug)]
pub struct VisibleHosts(Vec<Span>);

impl VisibleHosts {
    /// The reason why a list of hosts is incomplete, unless [`VisibleHosts::are_all`].
    pub const PARTIAL: &str =
        "this user may read only some hosts, such as those of its own group; use a member for all";

    /// Whether they include all hosts, or all of one group.
    pub fn are_all(&self, group: Option<&str>) -> bool {
        self.cover(&group.map_or(hosts::PREFIX.to_owned(), HostId::group_prefix))
    }

    fn cover(&self, prefix: &str) -> bool {
        let wanted = Span::below(prefix.as_bytes());
        self.0.iter().any(|span| span.covers(&wanted))
    }
}

impl Source {
    /// # Errors
    /// As [`read_hosts`].
    pub async fn read_hosts(&self, take: impl FnMut(Host)) -> Result<VisibleHosts, Error> {
        self.log_in().await?;
        read_hosts(self, take).await
    }
}

/// Passes each host that the user may read to `take`, at one revision that a quorum has confirmed.
/// Only one page of keys is in memory at a time.
///
/// # Errors
/// A call has failed, or the user may read no host.
pub async fn read_hosts(
    client: &impl Client,
    mut take: impl FnMut(Host),
) -> Result<VisibleHosts, Error> {
    let all = [Span::below(hosts::PREFIX.as_bytes())];
    let visible = VisibleHosts(read::readable(client, &all).await?);

    // With only some of its keys, a live host could appear to have failed.
    let mut take_whole = |kvs: &[KeyValue]| {
        let hosts = Host::all_in(kvs).into_iter();
        (hosts.filter(|host| visible.cover(&host.id.prefix()))).for_each(&mut take);
    };
    let mut pending = Vec::new();
    read::pages(client, &visible.0, false, |_, page| {
        take_whole(&complete_hosts(&mut pending, page));
    })
    .await?;
    take_whole(&pending);
    Ok(visible)
}

/// Adds a page to `pending`, and takes all keys out of it but those of the last host, which may
/// continue in the next page.
fn complete_hosts(pending: &mut Vec<KeyValue>, page: &[KeyValue]) -> Vec<KeyValue> {
    let id_of = |kv: &KeyValue| HostId::of_key(&kv.key).map(|(id, _)| id);
    pending.extend(page.iter().filter(|kv| id_of(kv).is_some()).cloned());
    let last = pending.last().and_then(id_of);
    let end = pending.iter().rposition(|kv| id_of(kv) != last);
    pending.drain(..end.map_or(0, |end| end + 1)).collect()
}

/// # Errors
/// An agent could not copy the reason of its host's drain into its instances.
pub fn check_drain_reason(reason: &str) -> Result<(), String> {
    if marker::is_valid_reason(reason) {
        return Ok(());
    }
    Err(format!(
        "the reason must be one line of at most {} bytes",
        marker::REASON_BYTES_MAX
    ))
}

/// The first few of `texts`, and the number of the others.
pub fn enumerate(texts: impl Iterator<Item = String>) -> String {
    let mut texts = texts.fuse();
    let mut named = Vec::from_iter(texts.by_ref().take(NAMED_MAX)).join(", ");
    if let more @ 1.. = texts.count() {
        named += &format!(" and {more} more");
    }
    named
}

/// Names the missing permission if a read of hosts was denied.
pub fn needing_read(why: Error) -> Error {
    needing(
        why,
        &format!("read permission on the prefix {}", hosts::PREFIX),
    )
}

/// Names the missing permission if the call was denied.
pub(crate) fn needing(why: Error, permission: &str) -> Error {
    if !why.is(&error::PERMISSION_DENIED) {
        return why;
    }
    Status::new(
        Code::PermissionDenied,
        format!("{why}: this needs {permission}"),
    )
    .into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_is_not_divided_by_the_end_of_a_page() {
        let kv = |rest: &str| KeyValue {
            key: format!("{}g/{rest}", hosts::PREFIX).into(),
            ..KeyValue::default()
        };
        let kvs = ["a/agent", "a/alive", "a/b", "a/drain", "b/agent", "b/alive"].map(kv);
        for size in 1..=kvs.len() {
            let (mut pending, mut hosts) = (Vec::new(), Vec::new());
            for page in kvs.chunks(size) {
                hosts.extend(Host::all_in(&complete_hosts(&mut pending, page)));
            }
            hosts.extend(Host::all_in(&pending));
            assert_eq!(hosts, Host::all_in(&kvs), "pages of {size}");
        }
    }
}
