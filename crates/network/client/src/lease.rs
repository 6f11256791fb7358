//! Leases that are kept alive.

use std::time::Duration;

use proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use proto::methods::Method;
use tokio::time::Instant;

use crate::channel::Channel;
use crate::error::Error;
use crate::stream::Stream;

/// Pause before a broken stream is opened again.
const PAUSE: Duration = Duration::from_millis(500);
/// Time for the first renewal, before the time to live is known. As long as etcd's client waits.
const FIRST: Duration = Duration::from_secs(5);

/// Renews a lease three times during its time to live.
pub struct KeepAlive<'a> {
    channel: &'a Channel,
    id: i64,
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

    async fn renewed(&mut self) -> Result<Option<LeaseKeepAliveResponse>, Error> {
        loop {
            let renewed = self.renew().await;
            self.failed = renewed.as_ref().err().cloned();
            match renewed {
                Ok(answer) if answer.ttl <= 0 => return Ok(None),
                Ok(answer) => {
                    let ttl = Duration::from_secs(answer.ttl.unsigned_abs());
                    let now = Instant::now();
                    (self.next, self.expires) = (now + ttl / 3, Some(now + ttl));
                    return Ok(Some(answer));
                }
                Err(why) if why.is_unavailable() || self.channel.can_renew(&why) => {
                    if let Some(stream) = self.stream.take() {
                        stream.leave();
                    }
                    if !why.has_moved() {
                        tokio::time::sleep(PAUSE).await;
                    }
                    self.channel.renew_token().await;
                }
                Err(why) => return Err(why),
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
