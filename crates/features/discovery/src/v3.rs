//! v3 discovery: the list lies in the keys of an ordinary cluster, below `/_etcd/registry/TOKEN`.
//!
//! `_config/size` holds the size, `members/ID` one member each. Source: upstream
//! `server/etcdserver/api/v3discovery/discovery.go`.

use std::time::Duration;

use bytes::Bytes;
use client::cost::watch_after_read;
use client::{Channel, Options};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::methods::Method;
use tokio::time::Instant;

use crate::registry::{Error, Registered, Registry, RegistryError, Service};

/// A list in a cluster.
#[derive(Debug)]
pub struct Token {
    channel: Channel,
    token: String,
    endpoints: String,
    request_timeout: Duration,
}

impl Token {
    /// # Errors
    /// A file of certificates cannot be read or does not hold what it should.
    pub fn new(token: &str, options: Options, request_timeout: Duration) -> Result<Self, String> {
        let endpoints: Vec<_> = options.endpoints.iter().map(ToString::to_string).collect();
        Ok(Token {
            endpoints: endpoints.join(","),
            channel: Channel::new(options)?,
            token: token.to_owned(),
            request_timeout,
        })
    }

    /// The key of something below the token.
    fn key(&self, name: &str) -> Bytes {
        format!("/_etcd/registry/{}/{name}", self.token).into()
    }

    async fn range(
        &self,
        key: Bytes,
        range_end: Bytes,
    ) -> Result<pb::RangeResponse, RegistryError> {
        let request = pb::RangeRequest {
            key,
            range_end,
            ..Default::default()
        };
        let deadline = Instant::now() + self.request_timeout;
        let answer = self.channel.call_until(&request, Some(deadline)).await;
        answer.map_err(|why| RegistryError::Passing(why.to_string()))
    }

    /// First key and end of all members. The end is the first key behind the slash.
    fn members(&self) -> (Bytes, Bytes) {
        (self.key("members/"), self.key("members0"))
    }
}

impl Service for Token {
    fn shown(&self) -> String {
        format!("{}/_etcd/registry/{}", self.endpoints, self.token)
    }

    async fn read(&self) -> Result<Registry, RegistryError> {
        let size = self.range(self.key("_config/size"), Bytes::new()).await?;
        let size = size.kvs.first().ok_or(Error::SizeNotFound)?;
        let size = std::str::from_utf8(&size.value).ok();
        let size = size
            .and_then(|size| size.parse().ok())
            .filter(|size| *size > 0);
        let size = size.ok_or(Error::BadSize)?;
        let (first, end) = self.members();
        let prefix = first.len();
        let answer = self.range(first, end).await?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
        let registered = answer.kvs.iter().filter_map(|kv| {
            let (id, value) = (text(&kv.key[prefix..]), text(&kv.value));
            if !value.contains('=') {
                let why = "invalid peer info returned from discovery service";
                tracing::warn!("member-id" = id, "member-info" = value, "{why}");
                return None;
            }
            Some(Registered {
                id,
                value,
                created: u64::try_from(kv.create_revision).unwrap_or(0),
            })
        });
        let members = registered.collect();
        let revision = answer.header.map_or(0, |header| header.revision);
        Ok(Registry {
            size,
            members,
            index: u64::try_from(revision).unwrap_or(0),
        })
    }

    /// A member that registers again changes nothing, so a repetition does no harm.
    async fn register(&self, id: &str, value: &str, _: bool) -> Result<(), RegistryError> {
        let request = pb::PutRequest {
            key: self.key(&format!("members/{id}")),
            value: Bytes::copy_from_slice(value.as_bytes()),
            ..Default::default()
        };
        let deadline = Instant::now() + self.request_timeout;
        let answer = self.channel.call_until(&request, Some(deadline)).await;
        answer
            .map(drop)
            .map_err(|why| RegistryError::Passing(why.to_string()))
    }

    async fn changed(&self, index: u64) {
        let (key, range_end) = self.members();
        let start_revision = i64::try_from(index).unwrap_or(i64::MAX - 1) + 1;
        let create = watch_after_read(key, range_end, start_revision);
        let request = pb::WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(create)),
        };

        // Whatever comes of it, the list is read again. A watch that resumed by itself could start
        // hours in the past.
        let Ok(mut stream) = self.channel.stream(Method::Watch, &request).await else {
            return;
        };
        while let Ok(Some(response)) = stream.next::<pb::WatchResponse>().await
            && response.created
            && !response.canceled
            && response.events.is_empty()
        {}
    }
}
