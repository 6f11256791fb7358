//! Calls on behalf of others, for a proxy: messages stay encoded, and each call has its own token.
//!
//! Calls share one connection. Long-lived calls take at most half of the streams that the server
//! allows on it, and then get additional connections, so that no call waits for them.
//!
//! After the status `Unavailable`, or a learner's refusal, new calls go to the next endpoint.
//! A member that does not respond is left as [`crate::failover`] describes.

use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use proto::error::{Code, NOT_SUPPORTED_FOR_LEARNER, TOO_MANY_REQUESTS};
use proto::methods::Method;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use transport::BoxFuture;
use transport::grpc::frame;
use transport::grpc::metadata::Metadata;
use transport::grpc::status::Status;

use crate::channel::{Options, may_repeat};
use crate::connection::{Connected, HEAD_START, dial, lock};
use crate::cost::Server;
use crate::endpoint::{Connections, Endpoint, first_open, shuffle};
use crate::failover::{Members as _, Monitor};
use crate::identify;
use crate::link::{self, Cluster, Link};
use crate::stream::{Sender, Stream};

/// Shortest time between two attempts to connect, however many calls wait.
const DIAL_GAP: Duration = Duration::from_millis(100);
/// Additional connections for long-lived calls. When all are full, such calls are refused.
const EXTRA_CONNECTIONS_MAX: usize = 1024;
/// Attempts to resend a request that the server did not process. By default nginx closes a
/// connection after 1,000 requests.
const RESENDS_MAX: usize = 8;

/// The way of a proxy to a cluster.
#[derive(Debug)]
pub struct Relay {
    options: Options,
    pings_when_idle: bool,
    connections: Connections,
    monitor: Arc<Monitor<Cluster>>,
    /// Held while connecting, so that calls share one connection.
    state: Mutex<State>,
    /// Why the last attempt to connect failed.
    unreachable: std::sync::Mutex<Option<String>>,
}

#[derive(Debug)]
struct State {
    pool: Option<Arc<Pool>>,
    /// The endpoint to begin with.
    next: usize,
    dialed: Instant,
}

/// A connection. Each long-lived call holds one reference, so the count is the streams they use.
type Slot = Arc<Connected>;

/// The connections to one endpoint.
#[derive(Debug)]
struct Pool {
    endpoint: usize,
    connected: Slot,
    /// For long-lived calls only. Each closes with its last call. Locked while one is opened.
    extra: Mutex<Vec<Weak<Connected>>>,
    link: Arc<Link>,
}

impl Pool {
    fn note(&self, why: impl Into<Status>) -> Status {
        let why = why.into();
        if why.code == Code::Unavailable || is_of_learner(&why) {
            self.link.leave();
        }
        why
    }
}

/// A call of a [`Relay`] in progress. Unread answers fill the window of its connection.
pub struct Relayed {
    stream: Stream,
    pool: Arc<Pool>,
    _slot: Option<Slot>,
}

impl Relayed {
    /// The next message; `None` when the call has ended without an error.
    ///
    /// # Errors
    /// The call has failed.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        let next = self.stream.next_bytes().await;
        next.map_err(|why| self.pool.note(why))
    }

    /// A way to send more messages.
    pub fn sender(&self) -> Sender {
        self.stream.sender()
    }
}

impl Relay {
    /// Reads the certificates. A call waits up to `dial_timeout` for a connection. The credentials
    /// of `options` are not used.
    ///
    /// # Errors
    /// A file cannot be read or does not hold what it should.
    pub fn new(mut options: Options, pings_when_idle: bool) -> Result<Self, String> {
        assert!(!options.endpoints.is_empty(), "there is an endpoint");
        Endpoint::follow_first(&mut options.endpoints);
        let connections = Connections::new(options.tls.as_ref(), &[b"h2"], None)?;
        let relay = Relay {
            pings_when_idle,
            monitor: Cluster::monitor(&connections, &options),
            connections,
            state: Mutex::new(State {
                pool: None,
                next: 0,
                dialed: Instant::now() - DIAL_GAP,
            }),
            unreachable: std::sync::Mutex::default(),
            options,
        };
        relay.set_endpoints(relay.options.endpoints.clone());
        Ok(relay)
    }

    /// The present endpoints.
    pub fn endpoints(&self) -> Vec<Endpoint> {
        self.monitor.members.addresses()
    }

    /// Sets the endpoints of later connections. If the first of all had TLS, these have it too.
    pub fn set_endpoints(&self, mut endpoints: Vec<Endpoint>) {
        assert!(!endpoints.is_empty(), "there is an endpoint");
        if self.connections.is_secure(&self.options.endpoints[0]) {
            endpoints.iter_mut().for_each(Endpoint::require_tls);
        }
        if self.options.spreads {
            shuffle(&mut endpoints);
        }
        *lock(&self.monitor.members.endpoints) = endpoints;
    }

    /// Sends one message and waits for one. A call that may be made twice is tried at each endpoint.
    ///
    /// # Errors
    /// The server's answer, or there is no connection.
    pub async fn unary(
        &self,
        method: Method,
        metadata: &Metadata,
        request: &[u8],
    ) -> Result<Bytes, Status> {
        let framed = self.framed(request)?;
        let is_harmless = may_repeat(method) || method == Method::LeaseKeepAlive;
        let goes_on = |why: &Status| {
            why.code == Code::Unavailable
                && (is_harmless || why.message == proto::error::OUT_OF_SERVICE.text)
                || is_of_learner(why)
        };
        let mut repeats = lock(&self.monitor.members.endpoints).len();
        let mut may_move = link::may_move(method);
        loop {
            let pool = self.pool().await?;
            let answer = async {
                let mut call = self
                    .send(pool, method, metadata, &framed, false, may_move)
                    .await?;
                let response = pin!(call.stream.only_message());
                let response = call.pool.link.call(may_move, response).await;
                response.map_err(|why| call.pool.note(why))
            };
            match answer.await {
                Err(why) if goes_on(&why) && repeats > 0 => {
                    repeats -= 1;
                    // The call itself may be what overloads a member, so it moves only once.
                    may_move &= why != link::moved();
                }
                answer => return answer,
            }
        }
    }

    /// Opens a stream and sends its first message. A snapshot gets a connection of its own, so it
    /// may be read slowly.
    ///
    /// # Errors
    /// As [`Relay::unary`].
    pub async fn stream(
        &self,
        method: Method,
        metadata: &Metadata,
        first: &[u8],
    ) -> Result<Relayed, Status> {
        let first = self.framed(first)?;
        let stays_open = method.info().kind.client_streams();
        let may_move = link::may_move(method);

        let pool = self.pool().await?;
        let mut call = self
            .send(pool, method, metadata, &first, stays_open, may_move)
            .await?;
        call.stream.link = may_move.then(|| call.pool.link.clone());
        Ok(call)
    }

    /// The endpoint of the present connection, or the first one if none can be reached.
    pub async fn endpoint(&self) -> Endpoint {
        let index = self.pool().await.map_or(0, |pool| pool.endpoint);
        let endpoints = self.endpoints();
        endpoints[index % endpoints.len()].clone()
    }

    /// The program at the current endpoint.
    pub async fn server(&self) -> Server {
        match self.pool().await {
            Ok(pool) => identify::server(&pool.connected, &pool.link, identify::TIMEOUT).await,
            Err(_) => Server::Etcd,
        }
    }

    /// Awaits a response that the current member owes on an open stream.
    pub async fn observe<T>(&self, response: impl Future<Output = T>) -> T {
        // While the lock is held for connecting, there is no current member.
        let link = self
            .state
            .try_lock()
            .ok()
            .and_then(|state| Some(state.pool.as_ref()?.link.clone()));
        match link {
            Some(link) => link.observe(response).await,
            None => response.await,
        }
    }

    fn framed(&self, message: &[u8]) -> Result<Bytes, Status> {
        self.options.check_request(message.len())?;
        Ok(frame::prefixed(message))
    }

    /// Starts a call. `stays_open`: more messages may follow `first`.
    async fn send(
        &self,
        mut pool: Arc<Pool>,
        method: Method,
        metadata: &Metadata,
        first: &Bytes,
        stays_open: bool,
        may_move: bool,
    ) -> Result<Relayed, Status> {
        let mut resends = 0;
        loop {
            let slot = match method {
                Method::Snapshot => Some(Arc::new(self.dial_beside(&pool).await?)),
                Method::Watch | Method::Observe | Method::Lock | Method::Campaign => {
                    Some(self.reserve(&pool).await?)
                }
                _ => None,
            };
            let connected = slot.as_ref().unwrap_or(&pool.connected);
            let mut request = connected.request(method.info().path);
            if metadata.wants_leader {
                request = request.header("hasleader", "true");
            }
            if let Some(token) = &metadata.token {
                request = request.header("token", token);
            }
            let sent = {
                let call = pin!(connected.send(request, first.clone(), stays_open));
                pool.link.call(may_move, call).await
            };
            let why = match sent {
                Ok(stream) => {
                    return Ok(Relayed {
                        stream,
                        pool,
                        _slot: slot,
                    });
                }
                Err(why) => why,
            };
            let status = pool.note(why.status);
            if !why.is_unprocessed || resends == RESENDS_MAX {
                return Err(status);
            }
            resends += 1;
            pool = self.pool().await?;
        }
    }

    /// Reserves a stream for a long-lived call, on a new connection if necessary.
    async fn reserve(&self, pool: &Pool) -> Result<Slot, Status> {
        let reserve = async {
            let mut extra = pool.extra.lock().await;
            // The other half is for short calls, such as the `Unlock` that the long ones wait for.
            if Arc::strong_count(&pool.connected) <= pool.connected.streams_max() / 2 {
                return Ok(pool.connected.clone());
            }
            extra.retain(|connected| connected.strong_count() > 0);
            let has_capacity =
                |slot: &Slot| !slot.is_closed() && Arc::strong_count(slot) <= slot.streams_max();
            if let Some(slot) = extra
                .iter()
                .rev()
                .filter_map(Weak::upgrade)
                .find(has_capacity)
            {
                return Ok(slot);
            }
            if extra.len() >= EXTRA_CONNECTIONS_MAX {
                return Err(Status::from(&TOO_MANY_REQUESTS));
            }
            let slot = Arc::new(self.dial_beside(pool).await?);
            extra.push(Arc::downgrade(&slot));
            tracing::info!(
                limit = slot.streams_max(),
                connections = extra.len() + 1,
                "opened another connection, because the server limits concurrent streams"
            );
            Ok(slot)
        };
        let reserved = timeout(self.options.dial_timeout, reserve).await;
        reserved.map_err(|_| unavailable("i/o timeout".to_owned()))?
    }

    /// Opens another connection, to the pool's endpoint if possible.
    async fn dial_beside(&self, pool: &Pool) -> Result<Connected, Status> {
        Ok(self.dial(pool.endpoint).await.map_err(unavailable)?.1)
    }

    /// The shared connection.
    async fn pool(&self) -> Result<Arc<Pool>, Status> {
        let connect = async {
            let mut state = self.state.lock().await;
            if let Some(pool) = &state.pool
                && !pool.link.is_left()
                && !pool.connected.is_closed()
            {
                return pool.clone();
            }
            if let Some(left) = state.pool.take() {
                state.next = left.link.successor().unwrap_or(state.next + 1);
            }
            sleep_until(state.dialed + DIAL_GAP).await;
            loop {
                state.dialed = Instant::now();
                match self.dial(state.next).await {
                    Ok((index, connected, endpoint)) => {
                        let pool = Arc::new(Pool {
                            endpoint: index,
                            connected: Arc::new(connected),
                            extra: Mutex::default(),
                            link: Link::new(&self.monitor, endpoint),
                        });
                        *lock(&self.unreachable) = None;
                        state.next = index;
                        return state.pool.insert(pool).clone();
                    }
                    Err(why) => {
                        if lock(&self.unreachable).replace(why.clone()).is_none() {
                            tracing::warn!(
                                error = why,
                                "the proxy cannot reach any member; check --endpoints"
                            );
                        }
                    }
                }
                sleep(DIAL_GAP).await;
            }
        };
        let pool = timeout(self.options.dial_timeout, connect).await;
        pool.map_err(|_| {
            let why = lock(&self.unreachable).clone();
            unavailable(why.unwrap_or_else(|| "i/o timeout".to_owned()))
        })
    }

    fn dial(&self, first: usize) -> BoxFuture<'_, Result<(usize, Connected, Endpoint), String>> {
        Box::pin(async move {
            let open = |to| dial(&self.connections, to, &self.options, self.pings_when_idle);
            let mut endpoints = self.endpoints();
            let opened = first_open(&endpoints, first, HEAD_START, open).await;
            let (index, connected) = opened.map_err(|why| why.text)?;
            Ok((index, connected, endpoints.swap_remove(index)))
        })
    }
}

/// Whether a learner has refused the call, which then had no effect.
fn is_of_learner(why: &Status) -> bool {
    why.message == NOT_SUPPORTED_FOR_LEARNER.text
}

fn unavailable(why: String) -> Status {
    Status::new(
        Code::Unavailable,
        format!("the proxy cannot reach any member: {why}"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_endpoints_never_take_tls_away() {
        let first = vec![Endpoint::in_list("https://a:1")];
        let relay = Relay::new(Options::to(first), false).expect("no files");
        relay.set_endpoints(vec![Endpoint::in_list("http://b:1")]);
        assert!(relay.connections.is_secure(&relay.endpoints()[0]));
    }
}
