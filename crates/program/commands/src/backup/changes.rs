//! Compares the keys of a range at two points in time, page by page.

use std::collections::VecDeque;

use bytes::Bytes;
use cli::CommandError;
use client::Client as _;
use client::pages::{self, PageSize};
use prost::Message;
use proto::etcdserverpb::{RangeRequest, RangeResponse};
use proto::mvccpb::KeyValue;
use state::{ReadError, ReadView};

use crate::changes::Cluster;

/// A source of keys at one revision: the live cluster or a restored backup.
#[derive(Clone, Copy)]
pub(super) enum KeySource<'a> {
    /// At this revision; 0 is the newest.
    Live(&'a Cluster, i64),
    Restored(&'a ReadView),
}

impl KeySource<'_> {
    async fn range(self, request: RangeRequest) -> Result<RangeResponse, CommandError> {
        Ok(match self {
            KeySource::Live(cluster, revision) => {
                let request = RangeRequest {
                    revision,
                    ..request
                };
                cluster.call(&request).await?
            }
            KeySource::Restored(view) => read(view, &request)?,
        })
    }

    pub(super) async fn first_key(
        self,
        range: RangeRequest,
    ) -> Result<Option<Bytes>, CommandError> {
        let request = RangeRequest {
            limit: 1,
            keys_only: true,
            ..range
        };
        Ok(self.range(request).await?.kvs.pop().map(|pair| pair.key))
    }
}

/// The keys of a range, in their order.
pub(super) struct Pages<'a> {
    moment: KeySource<'a>,
    position: pages::Pages,
    page: VecDeque<KeyValue>,
}

impl<'a> Pages<'a> {
    pub(super) fn new(moment: KeySource<'a>, range: &RangeRequest) -> Self {
        Pages {
            moment,
            position: pages::Pages::new(range.clone(), PageSize::BULK),
            page: VecDeque::new(),
        }
    }

    async fn peek(&mut self) -> Result<Option<Bytes>, CommandError> {
        if self.page.is_empty() && self.position.has_more {
            if let KeySource::Live(cluster, _) = self.moment {
                self.position.fit(cluster).await;
            }
            let page = self.moment.range(self.position.request.clone()).await?;
            self.position.advance(&page);
            self.page = page.kvs.into();
        }
        Ok(self.page.front().map(|pair| pair.key.clone()))
    }

    /// Advances to the lowest remaining key of both sources, and returns its pair from each.
    pub(super) async fn join(
        &mut self,
        other: &mut Self,
    ) -> Result<[Option<KeyValue>; 2], CommandError> {
        let keys = [self.peek().await?, other.peek().await?];
        let first = keys.iter().flatten().min();
        let take = |pages: &mut Self, key: &Option<Bytes>| {
            (key.as_ref() == first)
                .then(|| pages.page.pop_front())
                .flatten()
        };
        Ok([take(self, &keys[0]), take(other, &keys[1])])
    }
}

fn read(view: &ReadView, request: &RangeRequest) -> Result<RangeResponse, String> {
    let found = view.range(request).map_err(|error| match error {
        ReadError::Fault(fault) => crate::repository::source::local(&fault),
        ReadError::Rejected(why) => why.to_string(),
    })?;
    let pairs = found.kvs.into_iter().map(KeyValue::decode);
    Ok(RangeResponse {
        kvs: pairs
            .collect::<Result<_, _>>()
            .map_err(|why| why.to_string())?,
        more: found.more,
        ..RangeResponse::default()
    })
}
