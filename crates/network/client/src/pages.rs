//! Reads a long range of keys page by page.

use prost::Message;
use proto::error::Code;
use proto::etcdserverpb::{RangeRequest, RangeResponse};

use crate::{Client, Error};

/// Limits on the size of a page.
#[derive(Clone, Copy, Debug)]
pub struct PageSize {
    pub keys_first: i64,
    pub keys_max: i64,
    /// Maximum factor by which the number of keys grows from one page to the next.
    pub growth: i64,
    /// Target size. Large values lower the number of keys.
    pub bytes: usize,
}

impl PageSize {
    /// For copying or comparing many keys.
    pub const BULK: PageSize = PageSize {
        keys_first: 16,
        keys_max: 2_000,
        growth: 4,
        bytes: 4 << 20,
    };
}

/// A position in a range. At revision 0 each page shows the latest data; see [`Pages::pin`].
#[derive(Debug)]
pub struct Pages {
    /// The request for the next page.
    pub request: RangeRequest,
    pub has_more: bool,
    size: PageSize,
}

impl Pages {
    pub fn new(mut request: RangeRequest, size: PageSize) -> Self {
        request.limit = size.keys_first;
        Pages {
            request,
            has_more: true,
            size,
        }
    }

    /// Reads the next page. Call it only while `has_more` is set.
    pub async fn next(&mut self, client: &impl Client) -> Result<RangeResponse, Error> {
        let page = read_page(client, &mut self.request).await?;
        self.advance(&page);
        Ok(page)
    }

    /// Moves past `page`, the response to `request`.
    pub fn advance(&mut self, page: &RangeResponse) {
        self.has_more = page.more && !page.kvs.is_empty();
        let Some(last) = page.kvs.last() else { return };
        let bytes: usize = page.kvs.iter().map(Message::encoded_len).sum();
        let fitting = page.kvs.len().saturating_mul(self.size.bytes) / bytes.max(1);
        let grown = self.request.limit * self.size.growth;
        self.request.limit = fitting.clamp(1, grown.min(self.size.keys_max) as usize) as i64;
        self.request.key = [&last.key[..], &[0]].concat().into();
    }

    /// Reads later pages at the revision of `page`, unless one is set. Returns the revision in use.
    pub fn pin(&mut self, page: &RangeResponse) -> i64 {
        if self.request.revision == 0 {
            self.request.revision = page.header.map_or(0, |header| header.revision);
        }
        self.request.revision
    }
}

/// Reads one page. Lowers the request's limit for as long as the response is too large.
pub async fn read_page(
    client: &impl Client,
    request: &mut RangeRequest,
) -> Result<RangeResponse, Error> {
    loop {
        match client.call(request).await {
            Err(Error::Status(why)) if why.code == Code::ResourceExhausted && request.limit > 1 => {
                request.limit = (request.limit / 16).max(1);
            }
            page => return page,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use proto::etcdserverpb::ResponseHeader;
    use proto::mvccpb::KeyValue;
    use transport::grpc::status::Status;

    use super::*;

    /// Has 200 keys of about 100 bytes, and a new revision for each call.
    struct Store {
        limit_max: i64,
        /// Limit and revision of each request.
        calls: RefCell<Vec<(i64, i64)>>,
    }

    impl Client for Store {
        async fn call<Q: crate::Request>(&self, request: &Q) -> Result<Q::Response, Error> {
            let request = RangeRequest::decode(&*request.encode_to_vec()).unwrap();
            let mut calls = self.calls.borrow_mut();
            calls.push((request.limit, request.revision));
            if request.limit > self.limit_max {
                return Err(Status::new(Code::ResourceExhausted, "too large").into());
            }
            let pair = |key| KeyValue {
                key: vec![key].into(),
                value: vec![0; 95].into(),
                ..Default::default()
            };
            let mut rest = (0..200).map(pair).filter(|pair| pair.key >= request.key);
            let page = RangeResponse {
                header: Some(ResponseHeader {
                    revision: calls.len() as i64,
                    ..Default::default()
                }),
                kvs: rest.by_ref().take(request.limit as usize).collect(),
                more: rest.next().is_some(),
                count: 0,
            };
            Ok(Message::decode(&*page.encode_to_vec()).unwrap())
        }
    }

    async fn read_all(limit_max: i64, bytes: usize) -> Result<Vec<(i64, i64)>, Error> {
        let calls = RefCell::default();
        let store = Store { limit_max, calls };
        let size = PageSize {
            bytes,
            ..PageSize::BULK
        };
        let (mut pages, mut keys) = (Pages::new(RangeRequest::default(), size), Vec::new());
        while pages.has_more {
            let page = pages.next(&store).await?;
            pages.pin(&page);
            keys.extend(page.kvs.iter().map(|pair| pair.key[0]));
        }
        assert!(keys.into_iter().eq(0..200));
        Ok(store.calls.take())
    }

    #[tokio::test]
    async fn pages_grow_to_the_target_size_and_keep_the_first_revision() {
        let calls = read_all(i64::MAX, 10_000).await.unwrap();
        assert_eq!(calls, [(16, 0), (64, 1), (100, 1), (100, 1)]);
    }

    #[tokio::test]
    async fn a_rejected_page_is_retried_with_fewer_keys_down_to_one() {
        let calls = read_all(20, usize::MAX).await.unwrap();
        assert_eq!(calls[..3], [(16, 0), (64, 1), (4, 1)]);
        assert!(read_all(0, usize::MAX).await.is_err());
    }
}
