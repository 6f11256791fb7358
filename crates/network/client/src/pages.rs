//! Reads a long range of keys page by page.

use prost::Message;
use proto::error::Code;
use proto::etcdserverpb::{RangeRequest, RangeResponse, StatusRequest};

pub use crate::cost::PageSize;
use crate::cost::{self, ETCD_PAGE_KEYS_MIN, Server};
use crate::{Client, Error};

/// A position in a range. At revision 0 each page shows the latest data; see [`Pages::pin`].
#[derive(Debug)]
pub struct Pages {
    /// The request for the next page.
    pub request: RangeRequest,
    pub has_more: bool,
    size: PageSize,
    /// `None` before the first page.
    remaining_keys: Option<i64>,
    bytes_read: u64,
    /// The status of etcd has been requested. A user may lack the permission for it.
    has_asked_size: bool,
    database_bytes: Option<u64>,
}

impl Pages {
    pub fn new(mut request: RangeRequest, size: PageSize) -> Self {
        request.limit = size.keys_first;
        Pages {
            request,
            has_more: true,
            size,
            remaining_keys: None,
            bytes_read: 0,
            has_asked_size: false,
            database_bytes: None,
        }
    }

    /// Reads the next page. Call it only while `has_more` is set.
    pub async fn next(&mut self, client: &impl Client) -> Result<RangeResponse, Error> {
        self.fit(client).await;
        let page = read_page(client, &mut self.request).await?;
        self.advance(&page);
        Ok(page)
    }

    /// Lowers the limit of `request` to what the server can afford. [`Pages::next`] includes this.
    pub async fn fit(&mut self, client: &impl Client) {
        if self.request.limit <= ETCD_PAGE_KEYS_MIN || client.server().await == Server::Quorate {
            return;
        }
        let Some(remaining_keys) = self.remaining_keys else {
            self.request.limit = ETCD_PAGE_KEYS_MIN;
            return;
        };

        if !self.has_asked_size {
            self.has_asked_size = true;
            let status = client.call(&StatusRequest {}).await.ok();
            let bytes = status.as_ref().map(cost::bytes_in_use);
            self.database_bytes = bytes.filter(|bytes| *bytes > 0);
        }
        // Pages beyond the database's size show that it has grown since.
        let unread = |bytes: u64| bytes.checked_sub(self.bytes_read);
        let keys_max = cost::etcd_page_keys(remaining_keys, self.database_bytes.and_then(unread));
        self.request.limit = self.request.limit.min(keys_max);
    }

    /// Moves past `page`, the response to `request`.
    pub fn advance(&mut self, page: &RangeResponse) {
        self.has_more = page.more && !page.kvs.is_empty();
        let Some(last) = page.kvs.last() else { return };
        let bytes: usize = page.kvs.iter().map(Message::encoded_len).sum();
        self.bytes_read += bytes as u64;
        self.remaining_keys = Some(page.count - page.kvs.len() as i64);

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

        async fn server(&self) -> Server {
            Server::Quorate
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

    /// An etcd with 3,300 keys, of which 300 have 500 kB.
    struct Etcd {
        shows_status: bool,
        large: std::ops::Range<u16>,
    }

    impl Client for Etcd {
        async fn call<Q: crate::Request>(&self, request: &Q) -> Result<Q::Response, Error> {
            if Q::METHOD == proto::methods::Method::Status {
                let status = proto::etcdserverpb::StatusResponse {
                    db_size_in_use: 151_000_000,
                    ..Default::default()
                };
                return match self.shows_status {
                    true => Ok(Message::decode(&*status.encode_to_vec()).unwrap()),
                    false => Err(Status::from(&proto::error::PERMISSION_DENIED).into()),
                };
            }

            let request = RangeRequest::decode(&*request.encode_to_vec()).unwrap();
            let is_left = |number: &u16| number.to_be_bytes()[..] >= request.key[..];
            let rest = Vec::from_iter((0..3_300).filter(is_left));
            let pair = |number: &u16| KeyValue {
                key: number.to_be_bytes().to_vec().into(),
                value: vec![
                    0;
                    if self.large.contains(number) {
                        500_000
                    } else {
                        10
                    }
                ]
                .into(),
                ..Default::default()
            };
            let page = RangeResponse {
                kvs: rest.iter().take(request.limit as usize).map(pair).collect(),
                more: rest.len() > request.limit as usize,
                count: rest.len() as i64,
                header: None,
            };
            Ok(Message::decode(&*page.encode_to_vec()).unwrap())
        }
    }

    #[tokio::test]
    async fn large_values_before_or_after_small_ones_do_not_make_a_huge_page_of_etcd() {
        for (shows_status, large, bytes_max) in [
            (true, 0..300, 9_000_000),
            (false, 0..300, 9_000_000),
            (true, 3_000..3_300, 9_000_000),
            (false, 3_000..3_300, 65_000_000),
        ] {
            let etcd = Etcd {
                shows_status,
                large,
            };
            for size in [PageSize::BULK, PageSize::SERVICES] {
                let mut pages = Pages::new(RangeRequest::default(), size);
                let mut count = 0;
                while pages.has_more {
                    let page = pages.next(&etcd).await.unwrap();
                    assert!(page.encoded_len() < bytes_max);
                    count += page.kvs.len();
                }
                assert_eq!(count, 3_300);
            }
        }
    }

    #[tokio::test]
    async fn a_rejected_page_is_retried_with_fewer_keys_down_to_one() {
        let calls = read_all(20, usize::MAX).await.unwrap();
        assert_eq!(calls[..3], [(16, 0), (64, 1), (4, 1)]);
        assert!(read_all(0, usize::MAX).await.is_err());
    }
}
