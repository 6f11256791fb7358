//! Reads keys from the running cluster or from a restored backup.

use bytes::Bytes;
use cli::CommandError;
use client::Client;
use client::cost::Server;
use prost::Message;
use proto::etcdserverpb::{RangeRequest, RangeResponse};
use proto::mvccpb::KeyValue;
use state::{ReadError, ReadView};
use transport::grpc::status::Status;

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

/// A restored backup, for code that reads ranges.
pub(super) struct Backup<'a>(pub(super) &'a ReadView);

impl Client for Backup<'_> {
    async fn call<Q: client::Request>(&self, request: &Q) -> Result<Q::Response, client::Error> {
        client::as_range(request, |range| {
            Ok(read(self.0, &range).map_err(Status::internal)?)
        })
    }

    async fn server(&self) -> Server {
        Server::Quorate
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
