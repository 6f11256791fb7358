//! Compares the keys of a range at two moments, page by page, and keeps the differences in a file.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, BufWriter, Read as _, Seek as _, Write as _};
use std::path::Path;

use bytes::Bytes;
use cli::CommandError;
use client::Channel;
use client::pages::{self, PageSize};
use ctl::session::Session;
use prost::Message;
use proto::etcdserverpb::{RangeRequest, RangeResponse};
use proto::mvccpb::KeyValue;
use state::{ReadError, ReadView};

/// The running cluster.
pub(super) struct Cluster {
    pub(super) session: Session,
    pub(super) channel: Channel,
}

impl Cluster {
    pub(super) async fn call<Q: client::Request>(
        &self,
        request: &Q,
    ) -> Result<Q::Response, client::Error> {
        self.channel
            .call_until(request, self.session.deadline())
            .await
    }
}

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
            let page = self.moment.range(self.position.request.clone()).await?;
            self.position.advance(&page);
            self.page = page.kvs.into();
        }
        Ok(self.page.front().map(|pair| pair.key.clone()))
    }

    /// The next key of either, as it is in each.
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
        ReadError::Fault(fault) => super::source::local(&fault),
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

/// The planned change of one key.
#[derive(Clone, Message)]
pub(super) struct Change {
    #[prost(bytes = "bytes", tag = 1)]
    pub(super) key: Bytes,
    /// The key must still have this; 0 if it does not exist.
    #[prost(int64, tag = 2)]
    pub(super) mod_revision: i64,
    /// `None`: delete it.
    #[prost(bytes = "bytes", optional, tag = 3)]
    pub(super) value: Option<Bytes>,
    #[prost(int64, tag = 4)]
    pub(super) lease: i64,
}

/// Changes in a file.
pub(super) struct Spool(BufWriter<File>);

impl Spool {
    pub(super) fn new(path: &Path) -> io::Result<Spool> {
        Ok(Spool(BufWriter::new(File::create_new(path)?)))
    }

    pub(super) fn add(&mut self, change: &Change) -> io::Result<()> {
        self.0
            .write_all(&(change.encoded_len() as u64).to_be_bytes())?;
        self.0.write_all(&change.encode_to_vec())
    }

    pub(super) fn read(self) -> io::Result<impl Iterator<Item = io::Result<Change>>> {
        let mut file = BufReader::new(self.0.into_inner()?);
        file.rewind()?;
        let mut next = move || {
            if file.fill_buf()?.is_empty() {
                return Ok(None);
            }
            let mut length = [0; 8];
            file.read_exact(&mut length)?;
            let mut bytes = vec![0; u64::from_be_bytes(length) as usize];
            file.read_exact(&mut bytes)?;
            Ok(Some(Change::decode(Bytes::from(bytes))?))
        };
        Ok(std::iter::from_fn(move || next().transpose()))
    }
}
