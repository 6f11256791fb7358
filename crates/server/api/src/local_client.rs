//! Calls that a handler makes on behalf of its client.
//!
//! They carry the client's credentials. Metrics count only the client's own call.

use std::pin::Pin;
use std::rc::Rc;
use std::time::{Duration, Instant};

use auth::User;
use bytes::Bytes;
use client::concurrency::{Events, WatchClient};
use client::{Client, Error};
use futures_util::{Stream, StreamExt};
use prost::Message;
use proto::error::{self, Code};
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use proto::methods::Method;
use transport::Caller;
use transport::grpc::metadata::Metadata;

use crate::call::Call;
use crate::services::watch;
use crate::shard::Shard;
use crate::{grpc, message, route};

/// Time for which [`LocalClient::leave_behind`] repeats a call.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(60);
const CLEANUP_PAUSE: Duration = Duration::from_secs(1);

/// Makes calls for the client of another call.
#[derive(Clone)]
pub(crate) struct LocalClient {
    shard: Rc<Shard>,
    caller: Rc<Caller>,
    metadata: Metadata,
    /// The client's user. Its token may expire while it waits.
    user: Option<User>,
}

impl LocalClient {
    /// Inner calls have no deadline: the code that runs the handler enforces that of `call`.
    pub(crate) fn of(call: &Call) -> Self {
        let mut metadata = call.metadata.clone();
        metadata.timeout = None;
        LocalClient {
            shard: call.shard.clone(),
            caller: call.caller.clone(),
            metadata,
            // On an error, the first inner call fails for the same reason and reports it.
            user: call.user(&call.member().view.load()).unwrap_or(None),
        }
    }

    fn begin(&self, method: Method) -> Call {
        let shard = self.shard.clone();
        let caller = self.caller.clone();
        Call {
            is_inner: true,
            user: self.user.clone(),
            ..Call::new(shard, caller, method, self.metadata.clone())
        }
    }

    /// Makes an idempotent call in the background, and repeats it while the cluster is unavailable.
    pub(crate) fn leave_behind<Q: Message>(&self, method: Method, request: &Q) {
        let message = Bytes::from(request.encode_to_vec());
        let mut call = self.begin(method);
        call.user = self.user.as_ref().map(User::lasting);
        // A new `Caller` detaches the call from the connection, so that it is admitted even if the
        // client does not read its responses.
        call.caller = Rc::new(Caller::new(
            self.caller.protocols,
            self.caller.remote.clone(),
        ));

        tokio::task::spawn_local(async move {
            let member = call.member();
            let deadline = Instant::now() + CLEANUP_TIMEOUT;
            while let Err(why) = route::unary(&call, message.clone()).await {
                // A lock call that is retried on an etcd member does not disarm a late cleanup.
                let has_etcd = member.has_etcd_peer();
                if !is_temporary(&why) || has_etcd || Instant::now() >= deadline {
                    return;
                }
                tokio::select! {
                    () = member.is_closing() => return,
                    () = tokio::time::sleep(CLEANUP_PAUSE) => {}
                }
            }
        });
    }
}

/// Whether a write may succeed later. A member without a leader reports its own timeout as an
/// exceeded deadline.
fn is_temporary(why: &member::Error) -> bool {
    why.code() == Code::Unavailable
        || matches!(why, member::Error::Overload(_))
        || *why == member::Error::from(&error::CONTEXT_DEADLINE_EXCEEDED)
}

impl Client for LocalClient {
    async fn call<Q: client::Request>(&self, request: &Q) -> Result<Q::Response, Error> {
        let call = self.begin(Q::METHOD);
        // Boxed, so that a waiting handler does not keep the memory of its largest earlier call.
        let calling = async {
            route::unary(&call, request.encode_to_vec().into())
                .await?
                .decode()
                .await
        };
        Box::pin(calling).await.map_err(seen_by_client)
    }

    async fn server(&self) -> client::cost::Server {
        client::cost::Server::Quorate
    }
}

impl WatchClient for LocalClient {
    type Events = Watch;

    fn watch(&self, request: WatchCreateRequest) -> Watch {
        // Locks and elections look at each event alone, and a revision may not fit into memory.
        let request = WatchCreateRequest {
            fragment: true,
            ..request
        };
        let request = WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(request)),
        };
        let requests = message::only(request.encode_to_vec().into());
        let responses = watch::watch(Rc::new(self.begin(Method::Watch)), requests);
        Watch(Box::pin(
            message::each(responses).map(|response| message::decode(response?.0)),
        ))
    }
}

/// A watch of this member.
pub(crate) struct Watch(Pin<Box<dyn Stream<Item = Result<WatchResponse, member::Error>>>>);

impl Events for Watch {
    async fn next(&mut self) -> Result<WatchResponse, Error> {
        let ended = || Err(member::Error::internal("the watch has ended"));
        self.0
            .next()
            .await
            .unwrap_or_else(ended)
            .map_err(seen_by_client)
    }
}

/// Converts a member's error to a gRPC status, the only form that the `client` crate recognizes.
fn seen_by_client(why: member::Error) -> Error {
    grpc::status(why).into()
}
