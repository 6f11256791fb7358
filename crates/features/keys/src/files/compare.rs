//! Reads a prefix at one revision, and pairs its keys with those of the files.

use std::cmp::Ordering;
use std::collections::VecDeque;

use bytes::Bytes;
use client::Client;
use client::concurrency::end_of_prefix;
use client::pages::{PageSize, Pages};
use proto::etcdserverpb::RangeRequest;
use proto::mvccpb::KeyValue;

use super::Source;
use crate::error::Result;
use crate::plan::Change;

/// The keys of a prefix in ascending order, as they were when the snapshot was opened.
pub struct Snapshot<'a, C> {
    client: &'a C,
    pages: Pages,
    page: VecDeque<KeyValue>,
    pub prefix: &'a [u8],
    pub revision: i64,
    pub count: i64,
}

impl<'a, C: Client> Snapshot<'a, C> {
    pub async fn open(client: &'a C, prefix: &'a [u8]) -> Result<Self> {
        Snapshot::open_at(client, prefix, 0).await
    }

    /// Revision 0 is the newest.
    pub async fn open_at(client: &'a C, prefix: &'a [u8], revision: i64) -> Result<Self> {
        let range = RangeRequest {
            revision,
            key: Bytes::copy_from_slice(prefix.max(b"\0".as_slice())),
            range_end: end_of_prefix(prefix).into(),
            ..RangeRequest::default()
        };
        let mut pages = Pages::new(range, PageSize::BOUNDED);
        let first = pages.next(client).await?;
        let revision = pages.pin(&first);
        Ok(Snapshot {
            client,
            pages,
            page: first.kvs.into(),
            prefix,
            revision,
            count: first.count,
        })
    }

    async fn peek(&mut self) -> Result<Option<&KeyValue>> {
        if self.page.is_empty() && self.pages.has_more {
            self.page = self.pages.next(self.client).await?.kvs.into();
        }
        Ok(self.page.front())
    }

    pub(super) async fn pop(&mut self) -> Result<Option<KeyValue>> {
        self.peek().await?;
        Ok(self.page.pop_front())
    }
}

/// A key that exists in the cluster, in the files, or in both.
pub struct Pair {
    pub key: Bytes,
    pub stored: Option<KeyValue>,
    pub in_files: Option<Bytes>,
}

impl Pair {
    pub fn stored_value(&self) -> Option<&[u8]> {
        self.stored.as_ref().map(|stored| &stored.value[..])
    }

    pub fn has_lease(&self) -> bool {
        self.stored.as_ref().is_some_and(|stored| stored.lease != 0)
    }

    /// Whether only the cluster has the key, and it records that a service instance is drained.
    pub fn is_drain_marker(&self) -> bool {
        let is_marker = |value| services::is_drain_marker(&self.key, value);
        self.in_files.is_none() && self.stored_value().is_some_and(is_marker)
    }

    /// The change that makes the key equal to the files.
    pub fn change(&self) -> Change {
        Change {
            key: self.key.clone(),
            mod_revision: self.stored.as_ref().map_or(0, |stored| stored.mod_revision),
            value: self.in_files.clone(),
            ..Change::default()
        }
    }

    pub fn differs(&self) -> bool {
        self.stored_value() != self.in_files.as_deref()
    }
}

/// The cluster and the files, side by side.
pub struct Comparison<'a, C> {
    pub snapshot: Snapshot<'a, C>,
    pub source: Source,
}

impl<C: Client> Comparison<'_, C> {
    /// Whether further keys begin with the key of the last pair and a slash.
    pub async fn is_also_folder(&mut self, pair: &Pair) -> Result<bool> {
        let folder = Bytes::from([&pair.key[..], b"/"].concat());
        let in_files = self.source.next_key();
        if pair.stored.is_none() && in_files.is_some_and(|next| next.starts_with(&folder)) {
            return Ok(true);
        }

        match self.snapshot.peek().await? {
            // `db-old` sorts between `db` and `db/host`.
            Some(next) if next.key < folder => {}
            next => return Ok(next.is_some_and(|next| next.key.starts_with(&folder))),
        }
        let request = RangeRequest {
            range_end: end_of_prefix(&folder).into(),
            key: folder,
            revision: self.snapshot.revision,
            count_only: true,
            ..RangeRequest::default()
        };
        Ok(self.snapshot.client.call(&request).await?.count > 0)
    }

    /// Returns the next key of either side.
    pub async fn next_pair(&mut self) -> Result<Option<Pair>> {
        let stored = self.snapshot.peek().await?.map(|stored| &stored.key);
        let (order, key) = match (stored, self.source.next_key()) {
            (None, None) => return Ok(None),
            (Some(stored), None) => (Ordering::Less, stored),
            (None, Some(in_files)) => (Ordering::Greater, in_files),
            (Some(stored), Some(in_files)) => (stored.cmp(in_files), stored.min(in_files)),
        };

        let mut pair = Pair {
            key: key.clone(),
            stored: None,
            in_files: None,
        };
        if order.is_le() {
            pair.stored = self.snapshot.pop().await?;
        }
        if order.is_ge() {
            pair.in_files = self.source.pop_value()?;
        }
        Ok(Some(pair))
    }
}
