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
use member::Error;
use proto::error::Code;
use tokio::time::Sleep;
use transport::Incoming;

use super::{Client, Cost, FREE_BYTES, Permit, admit_now};

/// Longest wait for a body. etcd waits for ever.
const TIMEOUT: Duration = Duration::from_secs(60);
/// A body is counted in steps of this many bytes.
const STEP: usize = 256 << 10;

/// Time and memory of one body.
pub(crate) struct BodyLimiter {
    timeout: Duration,
    /// Runs while a body arrives.
    timer: Option<Pin<Box<Sleep>>>,
    /// The bytes that it may have, and the permit for them.
    counted: Option<(usize, Permit)>,
}

impl Default for BodyLimiter {
    fn default() -> Self {
        BodyLimiter {
            timeout: TIMEOUT,
            timer: None,
            counted: None,
        }
    }
}

impl BodyLimiter {
    /// Counts the memory of a body that has not ended yet.
    ///
    /// # Errors
    /// The client's bodies take too much already.
    pub(crate) fn hold(&mut self, client: &impl Client, bytes: usize) -> Result<(), Error> {
        if self
            .counted
            .as_ref()
            .is_none_or(|(counted, _)| *counted < bytes)
        {
            let steps = bytes.saturating_sub(FREE_BYTES).next_multiple_of(STEP);
            let bytes = bytes.min(FREE_BYTES) + steps;
            self.counted = None;
            self.counted = Some((bytes, admit_now(client, Cost::Body(bytes))?));
        }
        Ok(())
    }

    /// Waits until a body that arrives since the first call has taken too long.
    pub(crate) fn poll_late(&mut self, cx: &mut Context<'_>) -> Poll<Error> {
        let timeout = self.timeout;
        let timer = self
            .timer
            .get_or_insert_with(|| Box::pin(tokio::time::sleep(timeout)));
        let why = "timed out reading the body";
        let late = || Error::new(Code::InvalidArgument, why);
        timer.as_mut().poll(cx).map(|()| late())
    }

    /// The body has ended.
    pub(crate) fn end(&mut self) {
        self.timer = None;
        self.counted = None;
    }
}

/// Reads a whole body of up to `bytes_max` bytes. `None`: it is larger.
///
/// # Errors
/// It stops halfway or takes too long, or the client sends too many at once.
pub(crate) async fn read(
    body: &mut Incoming,
    client: &impl Client,
    bytes_max: usize,
) -> Result<Option<Bytes>, Error> {
    let mut limiter = BodyLimiter::default();
    let mut whole = BytesMut::new();
    while let Some(data) = next(body, &mut limiter).await? {
        if whole.len() + data.len() > bytes_max {
            return Ok(None);
        }
        whole.extend_from_slice(&data);
        limiter.hold(client, whole.len())?;
    }
    Ok(Some(whole.freeze()))
}

/// Waits for the end of a body, and keeps nothing of it.
///
/// # Errors
/// It stops halfway or takes too long.
pub(crate) async fn skip(body: &mut Incoming) -> Result<(), Error> {
    let mut limiter = BodyLimiter::default();
    while next(body, &mut limiter).await?.is_some() {}
    Ok(())
}

/// The next part of a body. `None`: it has ended.
async fn next(body: &mut Incoming, limiter: &mut BodyLimiter) -> Result<Option<Bytes>, Error> {
    let frame = tokio::select! {
        biased;
        frame = body.frame() => frame,
        late = std::future::poll_fn(|cx| limiter.poll_late(cx)) => return Err(late),
    };
    // Go's text for the end of a body before its length.
    let broken = |_| Error::new(Code::InvalidArgument, "unexpected EOF");
    let frame = frame.transpose().map_err(broken)?;
    Ok(frame.map(|frame| frame.into_data().unwrap_or_default()))
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// A limiter whose time is up at once.
    pub(crate) fn impatient() -> BodyLimiter {
        BodyLimiter {
            timeout: Duration::ZERO,
            ..BodyLimiter::default()
        }
    }
}
