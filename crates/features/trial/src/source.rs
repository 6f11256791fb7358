//! The only way to the source cluster. The connection is private to this module, and a unary call
//! needs a [`Read`] request, so no other code can write to the cluster. An expensive request
//! needs a [`Permit`].

use std::cell::RefCell;
use std::net::{SocketAddr, UdpSocket};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use client::cost::{self, Server, WatchPlan};
use client::http1::Http;
use client::{Channel, Credentials, Endpoint, Options};
use proto::error::{self, Code};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::methods::Method;
use tokio::time::{Instant, timeout};

use crate::Interruption;
use crate::budget::Permit;

/// Time limit of a pause in a snapshot.
pub(crate) const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(120);
/// As a key, the first one. As the end of a range, none.
pub(crate) const ZERO: Bytes = Bytes::from_static(&[0]);

mod sealed {
    /// A request that adds nothing to the Raft log. Other modules cannot name this trait.
    pub(crate) trait Read: client::Request {}
}
use sealed::Read;

impl Read for pb::RangeRequest {}
impl Read for pb::StatusRequest {}
impl Read for pb::LeaseLeasesRequest {}
impl Read for pb::LeaseTimeToLiveRequest {}
impl Read for pb::MemberListRequest {}

/// One endpoint.
pub(crate) struct Source {
    options: Options,
    timeout: Duration,
    channel: RefCell<Option<Rc<Channel>>>,
}

/// The receiving half of a stream.
pub(crate) struct Responses(client::Stream);

impl Responses {
    /// Cancel safe. `None`: the stream has ended.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, Interruption> {
        Ok(self.0.next_bytes().await?)
    }
}

/// A member that has served a linearizable read.
pub(crate) struct Observation {
    pub(crate) header: pb::ResponseHeader,
    pub(crate) status: pb::StatusResponse,
}

impl Observation {
    pub(crate) fn is_leader(&self) -> bool {
        self.status.leader == self.header.member_id
    }
}

impl Source {
    /// One for each endpoint. Makes no request.
    pub(crate) fn all(options: &Options, timeout: Duration) -> Result<Vec<Source>, String> {
        let mut endpoints = options.endpoints.clone();
        if let Some(why) = endpoints.iter().find_map(Endpoint::mistake) {
            return Err(why.to_owned());
        }
        // Reports unreadable certificates.
        Channel::new(options.clone())?;
        Endpoint::follow_first(&mut endpoints);
        let source = |endpoint| Source {
            options: Options {
                endpoints: vec![endpoint],
                endpoints_file: None,
                ..options.clone()
            },
            timeout,
            channel: RefCell::default(),
        };
        Ok(endpoints.into_iter().map(source).collect())
    }

    pub(crate) fn endpoint(&self) -> &Endpoint {
        &self.options.endpoints[0]
    }

    /// The same endpoint, with a connection of its own.
    pub(crate) fn duplicate(&self) -> Source {
        Source {
            options: self.options.clone(),
            timeout: self.timeout,
            channel: RefCell::default(),
        }
    }

    /// Whether the endpoint is an address of this machine. Resolves no name.
    pub(crate) fn is_local(&self) -> bool {
        self.endpoint()
            .host_port()
            .is_none_or(|text| match text.parse::<SocketAddr>() {
                Ok(address) => UdpSocket::bind(SocketAddr::new(address.ip(), 0)).is_ok(),
                Err(_) => text.starts_with("localhost:"),
            })
    }

    /// The next call connects again, with the current certificate files.
    pub(crate) fn disconnect(&self) {
        self.channel.take();
    }

    async fn channel(&self) -> Result<Rc<Channel>, Interruption> {
        if let Some(channel) = self.channel.borrow().clone() {
            return Ok(channel);
        }
        let channel = Channel::new(self.options.clone()).map_err(Interruption::Unavailable)?;
        // Applying a response takes about three times its size. A larger revision is taken from a
        // snapshot.
        let fits = machine::shares::Share::TrialResponse.of(machine::memory::limit());
        let channel =
            channel.with_answers_up_to(self.options.message_bytes_max.1.min(fits as usize));
        // In these cases, a login or a read would only time out.
        match send(&channel, &pb::StatusRequest {}, self.timeout).await {
            Ok(status) if status.leader == 0 => {
                return Err(Interruption::Unavailable(error::NO_LEADER.text.to_owned()));
            }
            Err(why) if !needs_login(&why) && !is_denied(&why) => return Err(why.into()),
            _ => channel.log_in().await?,
        }
        Ok(self.channel.borrow_mut().insert(Rc::new(channel)).clone())
    }

    pub(crate) async fn read<Q: Read>(&self, request: &Q) -> Result<Q::Response, Interruption> {
        let channel = self.channel().await?;
        match send(&channel, request, self.timeout).await {
            Err(why) if needs_login(&why) => {
                if !matches!(self.options.credentials, Credentials::User { .. }) {
                    return Err(Interruption::Denied(why.to_string()));
                }
                channel.log_in().await?;
                Ok(send(&channel, request, self.timeout).await?)
            }
            response => Ok(response?),
        }
    }

    pub(crate) async fn observe(&self) -> Result<Observation, Interruption> {
        Ok(Observation {
            header: self.read(&probe(0)).await?.header.unwrap_or_default(),
            status: self.read(&pb::StatusRequest {}).await?,
        })
    }

    async fn open(
        &self,
        method: Method,
        request: &impl prost::Message,
        limit: Duration,
    ) -> Result<Responses, Interruption> {
        let channel = self.channel().await?;
        Ok(Responses(
            timeout(limit, channel.stream(method, request)).await??,
        ))
    }

    pub(crate) async fn snapshot(&self, _: Permit) -> Result<Responses, Interruption> {
        self.open(Method::Snapshot, &pb::SnapshotRequest {}, SNAPSHOT_TIMEOUT)
            .await
    }

    pub(crate) async fn watch_after(
        &self,
        revision: i64,
        permit: Permit,
    ) -> Result<Responses, Interruption> {
        // The copy applies whole revisions, so it needs etcd's form of the watch from any server.
        let plan = WatchPlan::since(revision + 1, ZERO, ZERO, permit.allowance());
        let request = plan.request(Server::Etcd);
        self.watch(request.map_err(|why| Interruption::Withheld(why.to_string()))?)
            .await
    }

    /// Watches the changes after this call, which has no backlog.
    pub(crate) async fn watch_from_now(&self) -> Result<Responses, Interruption> {
        let Responses(mut stream) = self.watch(cost::watch_from_now(ZERO, ZERO)).await?;
        let first = timeout(self.timeout, stream.next::<pb::WatchResponse>()).await??;
        let first = first.unwrap_or_default();
        if first.created && !first.canceled {
            return Ok(Responses(stream));
        }

        if first.cancel_reason.ends_with(error::PERMISSION_DENIED.text) {
            return Err(Interruption::Denied(first.cancel_reason));
        }
        Err(Interruption::Withheld(format!(
            "the watch was canceled: {}",
            first.cancel_reason
        )))
    }

    async fn watch(&self, request: pb::WatchCreateRequest) -> Result<Responses, Interruption> {
        let request_union = Some(RequestUnion::CreateRequest(request));
        self.open(
            Method::Watch,
            &pb::WatchRequest { request_union },
            self.timeout,
        )
        .await
    }

    pub(crate) async fn has_compacted_after(&self, known: i64) -> Result<bool, Interruption> {
        match self.read(&probe(known.max(1))).await {
            Err(Interruption::Compacted) => Ok(true),
            other => other.map(|_| false),
        }
    }

    /// The compacted revision, if it is above `known`.
    pub(crate) async fn compacted_after(&self, known: i64) -> Result<Option<i64>, Interruption> {
        if !self.has_compacted_after(known).await? {
            return Ok(None);
        }

        let request = cost::watch_of_compacted(ZERO, 1);
        let Responses(mut stream) = self.watch(request).await?;
        while let Some(response) =
            timeout(self.timeout, stream.next::<pb::WatchResponse>()).await??
        {
            if response.compact_revision > 0 {
                return Ok(Some(response.compact_revision));
            }
        }
        Ok(None)
    }

    /// `None` if it is unknown. Only etcd 3.6 and later have it in their status.
    pub(crate) async fn quota(&self, status: &pb::StatusResponse) -> Option<u64> {
        let quota = match status.db_size_quota {
            0 => self.metric("etcd_server_quota_backend_bytes").await?,
            quota => quota,
        };
        // A negative quota is disabled.
        (quota != 0).then_some(u64::try_from(quota).unwrap_or(u64::MAX))
    }

    pub(crate) async fn resident_bytes(&self) -> Option<u64> {
        u64::try_from(self.metric("process_resident_memory_bytes").await?).ok()
    }

    /// `None` if the client port serves no metrics.
    async fn metric(&self, name: &str) -> Option<i64> {
        let http = Http::new(self.options.tls.as_ref(), self.timeout).ok()?;
        let request = http::Request::get("/metrics").body(Bytes::new()).ok()?;
        let page = timeout(self.timeout, http.send(self.endpoint(), request))
            .await
            .ok()?
            .ok()?;
        let mut lines = str::from_utf8(page.body()).ok()?.lines();
        let value = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))?;
        Some(value.parse::<f64>().ok()? as i64)
    }
}

/// The cheapest linearizable read.
fn probe(revision: i64) -> pb::RangeRequest {
    pb::RangeRequest {
        key: ZERO,
        revision,
        count_only: true,
        ..Default::default()
    }
}

/// Makes a single attempt, because quick retries would burden a cluster in trouble.
async fn send<Q: Read>(
    channel: &Channel,
    request: &Q,
    limit: Duration,
) -> Result<Q::Response, client::Error> {
    channel
        .unary_once(Q::METHOD.info().path, request, Some(Instant::now() + limit))
        .await
}

/// Maintenance calls of etcd 3.4 and 3.5 report the same errors with another prefix and code.
fn has_text(why: &client::Error, errors: &[error::RpcError]) -> bool {
    let text = why.to_string();
    errors
        .iter()
        .any(|error| text.ends_with(error.text.trim_start_matches("etcdserver: ")))
}

fn needs_login(why: &client::Error) -> bool {
    has_text(
        why,
        &[
            error::INVALID_AUTH_TOKEN,
            error::AUTH_OLD_REVISION,
            error::USER_EMPTY,
        ],
    )
}

fn is_denied(why: &client::Error) -> bool {
    let is_local = matches!(why, client::Error::Status(status) if status.code == Code::Unavailable);
    let denials = [
        error::PERMISSION_DENIED,
        error::AUTH_FAILED,
        error::USER_NOT_FOUND,
        error::NO_PASSWORD_USER,
    ];
    !is_local && has_text(why, &denials)
}

impl From<client::Error> for Interruption {
    fn from(why: client::Error) -> Interruption {
        match why {
            _ if why.is(&error::COMPACTED) => Interruption::Compacted,
            _ if why.is_too_large() => Interruption::TooLarge,
            _ if is_denied(&why) => Interruption::Denied(why.to_string()),
            client::Error::Status(status) => Interruption::Unavailable(status.message.into_owned()),
            client::Error::DeadlineExceeded { unreachable } => {
                Interruption::Unavailable(unreachable.unwrap_or_else(|| NO_RESPONSE.to_owned()))
            }
        }
    }
}

const NO_RESPONSE: &str = "timed out; the member is frozen, overloaded or without a quorum";

impl From<tokio::time::error::Elapsed> for Interruption {
    fn from(_: tokio::time::error::Elapsed) -> Interruption {
        Interruption::Unavailable(NO_RESPONSE.to_owned())
    }
}
