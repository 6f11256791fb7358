//! Session handling shared by `lock` and `elect`: lease renewal, and the signals that cancel a
//! wait.

use std::io;

use bytes::Bytes;
use cli::CommandError;
use client::concurrency::{WaitError, Waiter};
use client::lease::KeepAlive;
use client::{Channel, Error};
use proto::etcdserverpb::{LeaseGrantRequest, RangeRequest, RangeResponse};
use tokio::signal::unix::{Signal, SignalKind, signal};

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

/// Grants a lease of `ttl` seconds.
pub(super) async fn grant(channel: &Channel, ttl: i64) -> Result<i64, Error> {
    let request = LeaseGrantRequest { ttl, id: 0 };
    let granted = channel.call_until(&request, None).await?;
    Ok(granted.id)
}

/// Keeps a lease alive, and returns when it has ended or can be renewed no more.
pub(super) async fn keep(channel: &Channel, lease: i64) {
    let mut lease = KeepAlive::new(channel, lease);
    while let Ok(Some(_)) = lease.next().await {}
}

/// Takes a place in a queue and waits for its turn, while the lease is kept alive by `kept`.
/// Unless the turn comes, the place is given up.
pub(super) async fn wait(
    channel: &Channel,
    place: &mut Waiter,
    kept: impl Future<Output = ()>,
    signals: &mut Signals,
    expired: &str,
) -> Result<(), CommandError> {
    let outcome = tokio::select! {
        outcome = place.wait(&channel) => match outcome {
            Ok(()) => return Ok(()),
            Err(WaitError::Expired) => Err(CommandError::from(expired.to_owned())),
            Err(WaitError::Failed(why)) => Err(why.into()),
        },
        () = kept => Err(CommandError::from(expired.to_owned())),
        () = signals.next() => Err(CommandError::from("context canceled".to_owned())),
    };
    // The lease ends soon, and with it the place, if this fails.
    let _ = place.leave(&channel).await;
    outcome
}

/// Reads a key, for its owner to print.
pub(super) async fn read(channel: &Channel, key: Bytes) -> Result<RangeResponse, Error> {
    let request = RangeRequest {
        key,
        ..RangeRequest::default()
    };
    channel.call_until(&request, None).await
}
