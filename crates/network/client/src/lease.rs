//! Leases that are kept alive.

use std::time::Duration;

use backoff::Backoff;
use proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use proto::methods::Method;
use tokio::time::Instant;
use transport::grpc::frame;

use crate::channel::{Channel, Hedged};
use crate::error::Error;
use crate::stream::Stream;

/// First pause before a broken stream is opened again. It grows to a sixth of the TTL.
const PAUSE: Duration = Duration::from_millis(500);
/// Time for the first renewal, before the time to live is known. As long as etcd's client waits.
const FIRST: Duration = Duration::from_secs(5);
/// Limits of the time after which a renewal is late, which is a tenth of the TTL.
const PATIENCE: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(5));

/// Renews a lease three times during its time to live.
///
/// A late renewal is repeated on a spare connection, so the lease outlasts a network outage of half
/// its TTL: that ends a sixth of the TTL before the lease does, at the latest.
pub struct KeepAlive<'a> {
    channel: &'a Channel,
    id: i64,
    /// Assumed until the first renewal.
    ttl: Duration,
    stream: Option<Stream>,
    /// Time of the next renewal.
    next: Instant,
    /// The lease expires then, unless it is renewed before. `None` before the first renewal.
    expires: Option<Instant>,
    /// Why the last try to renew it failed.
    failed: Option<Error>,
}

impl<'a> KeepAlive<'a> {
    /// Begins with the first call of [`KeepAlive::next`].
    pub fn new(channel: &'a Channel, id: i64) -> Self {
        KeepAlive {
            channel,
            id,
            ttl: FIRST,
            stream: None,
            next: Instant::now(),
            expires: None,
            failed: None,
        }
    }

    /// The reason if [`KeepAlive::next`] has given up because no server answered. The lease may still
    /// exist.
    pub fn into_failure(self) -> Option<Error> {
        self.failed
    }

    /// Waits until the next renewal is due, and renews. `None`: the lease was revoked or has expired,
    /// for all that this client knows: no server has answered in time.
    ///
    /// # Errors
    /// The server refuses to renew the lease.
    pub async fn next(&mut self) -> Result<Option<LeaseKeepAliveResponse>, Error> {
        tokio::time::sleep_until(self.next).await;
        let expires = self.expires.unwrap_or_else(|| Instant::now() + FIRST);
        if let Ok(renewed) = tokio::time::timeout_at(expires, self.renewed()).await {
            return renewed;
        }
        let late = Error::DeadlineExceeded { unreachable: None };
        self.failed.get_or_insert(late);
        Ok(None)
    }

    /// Like [`KeepAlive::next`], but waits for a server however long that takes, because a lease
    /// outlasts an outage of the cluster. `None`: a server has reported the end of the lease.
    ///
    /// # Errors
    /// The server refuses to renew the lease.
    pub async fn next_without_deadline(&mut self) -> Result<Option<LeaseKeepAliveResponse>, Error> {
        tokio::time::sleep_until(self.next).await;
        self.renewed().await
    }

    async fn renewed(&mut self) -> Result<Option<LeaseKeepAliveResponse>, Error> {
        let channel = self.channel;
        let request = frame::encode(&LeaseKeepAliveRequest { id: self.id });
        let patience = (self.ttl / 10).clamp(PATIENCE.0, PATIENCE.1);
        let answer: LeaseKeepAliveResponse = loop {
            let first = self.renew_with_retries();
            match (channel.hedged(Method::LeaseKeepAlive, request.clone(), patience, first)).await {
                Hedged::First(answer) => break answer?,
                Hedged::Spare(Ok((stream, answer))) => {
                    self.stream = Some(stream);
                    break frame::decode(answer)?;
                }
                // The next attempt handles the denial, on the new connection.
                Hedged::Spare(Err(_)) => self.stream = None,
            }
        };

        self.failed = None;
        if answer.ttl <= 0 {
            return Ok(None);
        }
        self.ttl = Duration::from_secs(answer.ttl.unsigned_abs());
        let now = Instant::now();
        self.next = now + self.ttl / 3;
        self.expires = Some(now + self.ttl);
        Ok(Some(answer))
    }

    async fn renew_with_retries(&mut self) -> Result<LeaseKeepAliveResponse, Error> {
        let mut pauses = Backoff::new(PAUSE, (self.ttl / 6).clamp(PAUSE, PATIENCE.1));
        loop {
            let why = match self.renew().await {
                Ok(answer) => return Ok(answer),
                Err(why) => self.failed.insert(why).clone(),
            };
            let stream = self.stream.take();
            let has_old_token = self.channel.can_renew(&why);
            if !why.is_unavailable() && !has_old_token {
                return Err(why);
            }

            if let Some(stream) = stream.filter(|_| !has_old_token) {
                stream.leave();
            }
            if !why.has_moved() {
                tokio::time::sleep(pauses.pause()).await;
            }
            // A login is expensive, so a token is kept until a server rejects it.
            if has_old_token || !self.channel.has_token() {
                self.channel.renew_token().await;
            }
        }
    }

    async fn renew(&mut self) -> Result<LeaseKeepAliveResponse, Error> {
        let request = LeaseKeepAliveRequest { id: self.id };
        let stream = match &mut self.stream {
            Some(stream) => {
                stream.sender().send(&request).await;
                stream
            }
            None => {
                let opened = self
                    .channel
                    .stream_or_leave(Method::LeaseKeepAlive, &request)
                    .await?;
                self.stream.insert(opened)
            }
        };
        stream.response().await?.ok_or_else(Error::closed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::channel::Options;
    use crate::endpoint::Endpoint;

    #[tokio::test]
    async fn a_lease_that_no_server_renews_in_time_has_expired() {
        let nobody = Endpoint::parse("127.0.0.1:1").expect("an endpoint");
        let channel = Channel::new(Options::to(vec![nobody])).expect("no certificates");
        let mut lease = KeepAlive::new(&channel, 7);
        lease.expires = Some(Instant::now() + Duration::from_millis(20));
        assert!(matches!(lease.next().await, Ok(None)));
        assert!(
            lease.into_failure().is_some(),
            "nobody knows whether it has"
        );
    }
}
