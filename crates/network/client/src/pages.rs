//! Reads a long range of keys page by page.

use bytes::Bytes;
use prost::Message;
use proto::error::Code;
use proto::etcdserverpb::{RangeRequest, RangeResponse, StatusRequest};

use crate::concurrency::end_of_prefix;
pub use crate::cost::PageSize;
use crate::cost::{self, ETCD_PAGE_BYTES_MAX, ETCD_PAGE_KEYS_MIN, ETCD_WALK_KEYS, Server};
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
    /// A bounded page of etcd covers the keys that share this many bytes with the position.
    shared_bytes: usize,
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
            shared_bytes: 0,
        }
    }

    /// Reads the next page. Call it only while `has_more` is set.
    pub async fn next(&mut self, client: &impl Client) -> Result<RangeResponse, Error> {
        let has_begun = self.remaining_keys.is_some();
        if self.size.is_bounded && has_begun && client.server().await == Server::Etcd {
            return self.next_bounded(client).await;
        }

        self.fit(client).await;
        let page = read_page(client, &mut self.request).await?;
        self.advance(&page);
        Ok(page)
    }

    /// Reads a few keys from a window of the range. The window narrows while etcd counts many keys
    /// in it, and widens when it is exhausted. The page's `count` and `more` refer to the window.
    async fn next_bounded(&mut self, client: &impl Client) -> Result<RangeResponse, Error> {
        loop {
            let mut request = self.request.clone();
            let unread_bytes = self.unread_bytes(client).await;
            if unread_bytes.is_none_or(|bytes| bytes > ETCD_PAGE_BYTES_MAX) {
                request.limit = request.limit.min(ETCD_PAGE_KEYS_MIN);
            }
            let window_end = self.window_end();
            if let Some(end) = &window_end {
                request.range_end = end.clone();
            }

            let page = read_page(client, &mut request).await?;
            self.advance(&page);
            if let Some(end) = window_end.filter(|_| !self.has_more) {
                self.shared_bytes = end.len() - 1;
                self.request.key = end;
                self.has_more = true;
            } else if page.count > ETCD_WALK_KEYS.max(2 * request.limit) {
                self.shared_bytes = self.request.key.len().min(self.shared_bytes + 1);
            }

            if !page.kvs.is_empty() || !self.has_more {
                return Ok(page);
            }
        }
    }

    /// `None` if the window reaches the end of the range.
    fn window_end(&self) -> Option<Bytes> {
        const LAST: &[u8] = &[0];
        let RangeRequest { key, range_end, .. } = &self.request;
        let end = end_of_prefix(key.get(..self.shared_bytes)?);
        let is_inside = end != LAST && (range_end == LAST || end[..] < range_end[..]);
        is_inside.then(|| end.into())
    }

    /// The size of etcd's database, if known, minus the pages so far.
    async fn unread_bytes(&mut self, client: &impl Client) -> Option<u64> {
        if !self.has_asked_size {
            self.has_asked_size = true;
            let status = client.call(&StatusRequest {}).await.ok();
            let bytes = status.as_ref().map(cost::bytes_in_use);
            self.database_bytes = bytes.filter(|bytes| *bytes > 0);
        }
        // Pages beyond the database's size show that it has grown since.
        self.database_bytes?.checked_sub(self.bytes_read)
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

        let keys_max = cost::etcd_page_keys(remaining_keys, self.unread_bytes(client).await);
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

    /// An etcd without a status, which adds up the keys that it counts.
    struct Index {
        keys: Vec<Vec<u8>>,
        walked: std::cell::Cell<usize>,
    }

    impl Client for Index {
        async fn call<Q: crate::Request>(&self, request: &Q) -> Result<Q::Response, Error> {
            if Q::METHOD == proto::methods::Method::Status {
                return Err(Status::from(&proto::error::PERMISSION_DENIED).into());
            }

            let request = RangeRequest::decode(&*request.encode_to_vec()).unwrap();
            let at = |bound: &[u8]| self.keys.partition_point(|key| key[..] < *bound);
            let rest = match &request.range_end[..] {
                [0] => &self.keys[at(&request.key)..],
                end => &self.keys[at(&request.key)..at(end)],
            };
            self.walked.set(self.walked.get() + rest.len());

            let pair = |key: &Vec<u8>| KeyValue {
                key: key.clone().into(),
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
    async fn bounded_pages_of_etcd_have_few_keys_miss_none_and_take_linear_time() {
        const COUNT: u32 = 50_000;
        let shapes: [fn(u32) -> Vec<u8>; 4] = [
            |n| format!("/app/settings/{n}").into(),
            |n| format!("/app/{}/{n:08}", n % 7).into(),
            |n| [&b"/app/"[..], &n.wrapping_mul(2_654_435_761).to_be_bytes()].concat(),
            |n| [&b"/app/\xff"[..], &(!n).to_be_bytes()].concat(),
        ];
        for (shape, range_end) in shapes.into_iter().zip(["/app0", "\0", "/app0", "/app0"]) {
            let mut keys = Vec::from_iter((0..COUNT).map(shape));
            keys.sort();
            let wanted = keys.clone();
            if range_end != "\0" {
                keys.push(range_end.into());
            }
            let walked = Default::default();
            let etcd = Index { keys, walked };

            let range = RangeRequest {
                key: "/app/".into(),
                range_end: range_end.into(),
                ..RangeRequest::default()
            };
            let mut pages = Pages::new(range, PageSize::BOUNDED);
            let mut found = Vec::new();
            while pages.has_more {
                let page = pages.next(&etcd).await.unwrap();
                assert!(page.kvs.len() <= 16);
                found.extend(page.kvs.into_iter().map(|pair| pair.key));
            }
            assert!(found == wanted);
            // Without windows, it would be 1,560 steps for each key.
            let steps_per_key = etcd.walked.get() / COUNT as usize;
            assert!(steps_per_key < 200, "{steps_per_key}");
        }
    }

    #[tokio::test]
    async fn a_rejected_page_is_retried_with_fewer_keys_down_to_one() {
        let calls = read_all(20, usize::MAX).await.unwrap();
        assert_eq!(calls[..3], [(16, 0), (64, 1), (4, 1)]);
        assert!(read_all(0, usize::MAX).await.is_err());
    }
}
