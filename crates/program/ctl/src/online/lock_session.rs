//! Session handling shared by `lock` and `elect`: lease renewal, and the signals that cancel a
//! wait.

use std::io::{self, Write as _};
use std::time::Duration;

use bytes::Bytes;
use cli::CommandError;
use client::concurrency::{WaitError, Waiter};
use client::lease::KeepAlive;
use client::{Channel, Error};
use futures_util::future::{Fuse, FusedFuture as _, FutureExt as _, LocalBoxFuture};
use proto::error;
use proto::etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest, RangeRequest, RangeResponse};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::{Instant, sleep};

/// Time limit for revoking the lease. It outlasts the election of a new cluster leader.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(250);
const CANCELED: &str = "context canceled";

/// The signals that end a wait or a turn, and not the program.
pub struct Signals {
    interrupt: Signal,
    terminate: Signal,
}

impl Signals {
    /// From now on these signals do not end the program.
    pub fn catch() -> Result<Signals, CommandError> {
        let catch =
            |kind| signal(kind).map_err(|why: io::Error| CommandError::from(why.to_string()));
        Ok(Signals {
            interrupt: catch(SignalKind::interrupt())?,
            terminate: catch(SignalKind::terminate())?,
        })
    }

    /// Waits for one of them.
    pub async fn next(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }
}

/// A lease that is renewed while one of its methods is awaited.
pub(super) struct LockSession<'a> {
    channel: &'a Channel,
    lease: i64,
    signals: Signals,
    renewals: Fuse<LocalBoxFuture<'a, Result<(), Error>>>,
    /// etcd's error for a lease that ends before its turn.
    expired: &'static str,
}

impl<'a> LockSession<'a> {
    /// Grants a lease of `ttl` seconds. From now on, SIGINT and SIGTERM only cancel waits.
    pub(super) async fn grant(
        channel: &'a Channel,
        ttl: i64,
        expired: &'static str,
    ) -> Result<Self, CommandError> {
        let mut signals = Signals::catch()?;
        let request = LeaseGrantRequest { ttl, id: 0 };
        let lease = tokio::select! {
            granted = channel.call_until(&request, None) => granted?.id,
            () = signals.next() => return Err(CANCELED.to_owned().into()),
        };
        Ok(LockSession {
            channel,
            lease,
            signals,
            renewals: renew(channel, lease).boxed_local().fuse(),
            expired,
        })
    }

    /// Joins the queue `name`, and waits until all older keys are gone.
    pub(super) async fn acquire(
        &mut self,
        name: &[u8],
        value: Bytes,
    ) -> Result<Waiter, CommandError> {
        let LockSession {
            channel,
            lease,
            expired,
            ..
        } = *self;
        self.cancelable(async {
            let mut place = Waiter::take(&channel, name, lease, value).await?;
            match place.wait(&channel).await {
                Ok(()) => Ok(place),
                Err(WaitError::Expired) => Err(expired.to_owned().into()),
                Err(WaitError::Failed(why)) => Err(why.into()),
            }
        })
        .await
    }

    /// Reads a key, for its owner to print.
    pub(super) async fn read(&mut self, key: Bytes) -> Result<RangeResponse, CommandError> {
        let request = RangeRequest {
            key,
            ..RangeRequest::default()
        };
        let response = self.channel.call_until(&request, None);
        self.cancelable(async { Ok(response.await?) }).await
    }

    /// Waits for a signal. Fails with `expired` if the lease is not renewed in time.
    pub(super) async fn hold(&mut self, expired: &str) -> Result<(), CommandError> {
        tokio::select! {
            () = self.signals.next() => Ok(()),
            _ = &mut self.renewals => Err(expired.to_owned().into()),
        }
    }

    /// Returns when a member confirms that the lease has ended. A timeout only causes a warning,
    /// because a lease survives an outage of the whole cluster.
    pub(super) async fn lost(&mut self) {
        let mut has_warned = false;
        while let Err(why) = (&mut self.renewals).await {
            if !std::mem::replace(&mut has_warned, true) {
                warn(&format!(
                    "cannot renew the lease, so another client may acquire the lock: {why}"
                ));
            }
            self.renewals = renew(self.channel, self.lease).boxed_local().fuse();
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Revokes the lease. That deletes the key, and also rejects its creation if that is in flight.
    pub(super) async fn release(self) {
        // Scripts learn of an expiry from our exit, so nothing may delay it.
        if self.renewals.is_terminated() {
            return;
        }
        // A suspended renewal may hold the channel's lock.
        drop(self.renewals);

        let request = LeaseRevokeRequest { id: self.lease };
        let deadline = Instant::now() + RELEASE_TIMEOUT;
        while let Err(why) = self.channel.call_until(&request, Some(deadline)).await {
            if why.is(&error::LEASE_NOT_FOUND) {
                return;
            }
            if Instant::now() >= deadline {
                return warn(&format!("the key remains until its lease expires: {why}"));
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn cancelable<T>(
        &mut self,
        work: impl Future<Output = Result<T, CommandError>>,
    ) -> Result<T, CommandError> {
        tokio::select! {
            biased;
            () = self.signals.next() => Err(CANCELED.to_owned().into()),
            _ = &mut self.renewals => Err(self.expired.to_owned().into()),
            outcome = work => outcome,
        }
    }
}

/// Renews a lease until a member reports its end. After an error, the lease may still exist.
async fn renew(channel: &Channel, lease: i64) -> Result<(), Error> {
    let mut lease = KeepAlive::new(channel, lease);
    while lease.next().await?.is_some() {}
    lease.into_failure().map_or(Ok(()), Err)
}

/// A closed standard error must not end the holder of a lock.
pub(super) fn warn(message: &str) {
    let _ = writeln!(io::stderr(), "warning: {message}");
}
