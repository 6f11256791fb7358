//! Repeats a late request on a spare connection, and moves the channel there if that one responds.
//!
//! After packet loss, TCP doubles its pauses, so a connection can stay silent long after the network
//! is back. A slow cluster looks the same, but must not get many new connections. So an attempt that
//! has not reached a server is replaced quickly, and one that has is given time. A channel has at
//! most one spare connection.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use backoff::Backoff;
use bytes::Bytes;
use proto::error::{self, Code};
use proto::methods::Method;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};
use transport::BoxFuture;
use transport::grpc::frame;

use super::Channel;
use crate::connection::{Connected, dial, lock};
use crate::link::Link;
use crate::{Endpoint, Error, Request, Stream};

/// The time for a TCP handshake, and the shortest time between two attempts.
const CONNECT: Backoff = Backoff::new(Duration::from_millis(400), Duration::from_millis(400));
/// The times for which a server that accepts the connection may take to respond.
const RESPOND: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(6)).doubling();
/// Recent slow responses stretch the patience by up to this factor.
const STRETCH_MAX: u32 = 3;

/// The outcome of [`Channel::hedged`].
pub(crate) enum Hedged<T> {
    First(T),
    /// The stream on the spare connection and its first message, or the denial of the request.
    Spare(Result<(Stream, Bytes), Error>),
}

/// A connection on which a server has responded.
struct Spare {
    index: usize,
    connected: Connected,
    link: Arc<Link>,
    response: Result<(Stream, Bytes), Error>,
}

impl Channel {
    /// Sends a request that changes nothing, and repeats it on a spare connection after `patience`.
    /// It has no time limit.
    ///
    /// # Errors
    /// The server's response, or a connection that broke.
    pub async fn call_hedged<Q: Request>(
        &self,
        request: &Q,
        patience: Duration,
    ) -> Result<Q::Response, Error> {
        let framed = self.encode(request)?;
        let first = self.unary_encoded(Q::METHOD, framed.clone(), None);
        let response = match self.hedged(Q::METHOD, framed, patience, first).await {
            Hedged::First(response) => response?,
            Hedged::Spare(response) => response?.1,
        };
        Ok(frame::decode(response)?)
    }

    /// Moves back to the first endpoint if that responds to `probe`. The order of the endpoints is
    /// random, so this spreads many clients again after a failover. Returns whether the channel was
    /// there already.
    pub async fn return_to_first<Q: Request>(&self, probe: &Q) -> bool {
        let endpoints = self.reload_endpoints();
        if self.endpoint().await == endpoints[0] {
            return true;
        }
        if let Ok(_only_one) = self.spare.try_lock() {
            let attempt = self.attempt(&endpoints, 0, Q::METHOD, frame::encode(probe));
            let mut respond = RESPOND;
            if let Ok(Ok(spare)) = timeout(respond.pause(), attempt).await {
                self.switch_to(&spare);
            }
        }
        false
    }

    /// Awaits `first`, which sends `framed` in the usual way, or else the response on a spare connection.
    pub(crate) async fn hedged<T>(
        &self,
        method: Method,
        framed: Bytes,
        patience: Duration,
        first: impl Future<Output = T>,
    ) -> Hedged<T> {
        let began = Instant::now();
        let latency = Duration::from_millis(self.latency_ms.load(Ordering::Relaxed));
        let late = async {
            sleep((2 * latency).clamp(patience, STRETCH_MAX * patience)).await;
            self.find_spare(method, framed).await
        };

        let spare = tokio::select! {
            biased;
            response = first => {
                let latency_ms = began.elapsed().as_millis() as u64;
                self.latency_ms.store(latency_ms, Ordering::Relaxed);
                return Hedged::First(response);
            }
            spare = late, if self.connections.local.is_none() => spare,
        };
        self.switch_to(&spare);
        Hedged::Spare(spare.response)
    }

    /// Tries the endpoints in turn, beginning with the one after the present one.
    fn find_spare(&self, method: Method, framed: Bytes) -> BoxFuture<'_, Spare> {
        Box::pin(async move {
            let _only_one = self.spare.lock().await;
            let mut index = self.state.try_lock().map_or(0, |state| state.next);
            let mut connect = CONNECT;
            let mut respond = RESPOND;
            loop {
                let endpoints = self.reload_endpoints();
                index = (index + 1) % endpoints.len();
                let began = Instant::now();
                let mut next_respond = respond;
                let deadline = began + next_respond.pause();

                let attempt = self.attempt(&endpoints, index, method, framed.clone());
                match timeout_at(deadline, attempt).await {
                    Ok(Ok(spare)) if spare.response.is_ok() => return spare,
                    // A member without a quorum can deny a token too, so the other one gets more time.
                    Ok(Ok(spare)) => {
                        sleep_until(deadline).await;
                        return spare;
                    }
                    Ok(Err(Failure::Unreachable)) => sleep_until(began + connect.pause()).await,
                    Ok(Err(Failure::NotServing)) | Err(_) => {
                        respond = next_respond;
                        sleep_until(deadline).await;
                    }
                }
            }
        })
    }

    async fn attempt(
        &self,
        endpoints: &[Endpoint],
        index: usize,
        method: Method,
        framed: Bytes,
    ) -> Result<Spare, Failure> {
        let endpoint = &endpoints[index];
        let mut connect = CONNECT;
        let connections = self.connections.with_connect_timeout(connect.pause());
        let connected = dial(&connections, endpoint.clone(), &self.options, false).await;
        let connected = connected.map_err(|_| Failure::Unreachable)?;

        let info = method.info();
        let response = async {
            let stays_open = info.kind.client_streams();
            let call = self.send(
                &connected,
                connected.request(info.path),
                framed,
                stays_open,
                None,
            );
            let mut stream = call.await?;
            let message = stream.next_bytes().await?.ok_or_else(Error::closed)?;
            Ok((stream, message))
        };
        let mut response: Result<_, Error> = response.await;

        let link = Link::new(&self.monitor, endpoint.clone());
        match &mut response {
            Ok((stream, _)) => stream.link = Some(link.clone()),
            Err(why) if is_denial(why) => {}
            Err(_) => return Err(Failure::NotServing),
        }
        Ok(Spare {
            index,
            connected,
            link,
            response,
        })
    }

    /// Ends the resumable calls on the present connection, so that they continue on the spare one.
    fn switch_to(&self, spare: &Spare) {
        // A task that holds the lock is replacing a connection that has already ended.
        let Ok(mut state) = self.state.try_lock() else {
            return;
        };
        let new = (spare.connected.clone(), spare.link.clone());
        if let Some((_, link)) = state.connected.replace(new) {
            link.replace_with(spare.link.endpoint.clone());
        }
        state.next = spare.index;
        *lock(&self.unreachable) = None;
        self.connection_count.fetch_add(1, Ordering::Relaxed);
    }
}

enum Failure {
    Unreachable,
    NotServing,
}

fn is_denial(why: &Error) -> bool {
    let codes = [Code::PermissionDenied, Code::Unauthenticated];
    matches!(why, Error::Status(status) if codes.contains(&status.code))
        || why.is(&error::USER_EMPTY)
        || why.is(&error::AUTH_OLD_REVISION)
}
