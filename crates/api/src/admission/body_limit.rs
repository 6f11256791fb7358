//! Bounds the memory and the time that bodies take while they arrive.
//!
//! A request is carried out only after its body has ended, also if the body means nothing to it.
//! Nobody has checked yet who sends them. So each body has a minute, and the bodies of one client
//! leave room for those of others.

use std::future::Future as _;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt as _;
use member::Member;
use member::calls::fair_budget::Reservation;
use proto::error::{self, Code};
use tokio::time::Sleep;
use transport::Incoming;
use transport::grpc::status::Status;
use transport::listen::Remote;

/// Longest wait for a body. etcd waits for ever.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Bytes of a body that are not counted. A connection takes as much in any case.
const UNCOUNTED: usize = 64 << 10;
/// A body is counted in steps of this many bytes.
const STEP: usize = 256 << 10;

/// Time and memory of one body.
pub struct BodyLimiter {
    timeout: Duration,
    /// Runs while a body arrives.
    timer: Option<Pin<Box<Sleep>>>,
    share: Option<Reservation>,
}

impl Default for BodyLimiter {
    fn default() -> Self {
        BodyLimiter {
            timeout: TIMEOUT,
            timer: None,
            share: None,
        }
    }
}

impl BodyLimiter {
    /// Counts the memory of a body that has not ended yet.
    ///
    /// # Errors
    /// The client's bodies take too much already.
    pub fn hold(&mut self, member: &Member, remote: &Remote, bytes: usize) -> Result<(), Status> {
        let held = UNCOUNTED + self.share.as_ref().map_or(0, Reservation::size);
        if bytes <= held {
            return Ok(());
        }
        let more = (bytes - held).next_multiple_of(STEP);
        let has_room = match &mut self.share {
            Some(share) => share.grow(more),
            None => {
                self.share = member.bodies.take(remote, "", more);
                self.share.is_some()
            }
        };
        if has_room {
            Ok(())
        } else {
            Err(Status::from(&error::REQUEST_TOO_MANY_REQUESTS))
        }
    }

    /// Waits until a body that arrives since the first call has taken too long.
    pub fn poll_late(&mut self, cx: &mut Context<'_>) -> Poll<Status> {
        let timeout = self.timeout;
        let timer = self
            .timer
            .get_or_insert_with(|| Box::pin(tokio::time::sleep(timeout)));
        let why = "timed out reading the body";
        let late = || Status::new(Code::InvalidArgument, why);
        timer.as_mut().poll(cx).map(|()| late())
    }

    /// The body has ended.
    pub fn end(&mut self) {
        self.timer = None;
        self.share = None;
    }
}

/// Reads a whole body of up to `bytes_max` bytes. `None`: it is larger.
///
/// # Errors
/// It stops halfway or takes too long, or the client sends too many at once.
pub async fn read(
    body: &mut Incoming,
    member: &Member,
    remote: &Remote,
    bytes_max: usize,
) -> Result<Option<Bytes>, Status> {
    let mut meter = BodyLimiter::default();
    let mut whole = BytesMut::new();
    while let Some(data) = next(body, &mut meter).await? {
        if whole.len() + data.len() > bytes_max {
            return Ok(None);
        }
        whole.extend_from_slice(&data);
        meter.hold(member, remote, whole.len())?;
    }
    Ok(Some(whole.freeze()))
}

/// Waits for the end of a body, and keeps nothing of it.
///
/// # Errors
/// It stops halfway or takes too long.
pub async fn skip(body: &mut Incoming) -> Result<(), Status> {
    let mut meter = BodyLimiter::default();
    while next(body, &mut meter).await?.is_some() {}
    Ok(())
}

/// The next part of a body. `None`: it has ended.
async fn next(body: &mut Incoming, meter: &mut BodyLimiter) -> Result<Option<Bytes>, Status> {
    let frame = tokio::select! {
        biased;
        frame = body.frame() => frame,
        late = std::future::poll_fn(|cx| meter.poll_late(cx)) => return Err(late),
    };
    // Go's text for the end of a body before its length.
    let broken = |_| Status::new(Code::InvalidArgument, "unexpected EOF");
    let frame = frame.transpose().map_err(broken)?;
    Ok(frame.map(|frame| frame.into_data().unwrap_or_default()))
}

#[cfg(test)]
pub mod tests {
    use super::*;

    /// A meter that runs out of patience at once.
    pub fn impatient() -> BodyLimiter {
        BodyLimiter {
            timeout: Duration::ZERO,
            ..BodyLimiter::default()
        }
    }
}
