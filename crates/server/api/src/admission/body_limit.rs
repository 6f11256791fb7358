//! Limits the memory and the time that request bodies use while they arrive.
//!
//! A request runs only after its body has ended, even if it ignores the body. The sender is not
//! authenticated yet. So each body must arrive within a minute, and is charged while it waits.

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

use super::unfinished::{self, Charge};
use super::{Client, Cost, admit_now};

/// Longest wait for a body. etcd waits for ever.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Time and memory of one body.
pub(crate) struct BodyLimiter {
    timeout: Duration,
    /// Runs while a body arrives.
    timer: Option<Pin<Box<Sleep>>>,
    charge: Charge,
}

impl Default for BodyLimiter {
    fn default() -> Self {
        BodyLimiter {
            timeout: TIMEOUT,
            timer: None,
            charge: Charge::default(),
        }
    }
}

impl BodyLimiter {
    /// Waits for more of a body of which `bytes` are in memory. Ready when it has timed out or lost
    /// its memory. The first call starts the timer.
    pub(crate) fn poll_wait(
        &mut self,
        client: &impl Client,
        bytes: usize,
        cx: &mut Context<'_>,
    ) -> Poll<Error> {
        if let Err(why) = unfinished::wait(&mut self.charge, client, bytes, cx) {
            return Poll::Ready(why.into());
        }

        let timeout = self.timeout;
        let timer = self
            .timer
            .get_or_insert_with(|| Box::pin(tokio::time::sleep(timeout)));
        let why = "timed out reading the body";
        let late = || Error::new(Code::InvalidArgument, why);
        timer.as_mut().poll(cx).map(|()| late())
    }

    /// Stops the timer and releases the memory, at the end of a body.
    pub(crate) fn end(&mut self) {
        self.timer = None;
        self.charge = Charge::default();
    }
}

/// Reads a whole body of up to `bytes_max` bytes. `None`: it is larger.
///
/// # Errors
/// The body is truncated or times out, or there is no memory for it.
pub(crate) async fn read(
    body: &mut Incoming,
    client: &impl Client,
    bytes_max: usize,
) -> Result<Option<Bytes>, Error> {
    let mut limiter = BodyLimiter::default();
    let mut whole = BytesMut::new();
    while let Some(data) = next(body, client, whole.len(), &mut limiter).await? {
        if whole.len() + data.len() > bytes_max {
            return Ok(None);
        }
        whole.extend_from_slice(&data);
    }
    drop(admit_now(client, Cost::Received(whole.len()))?);
    Ok(Some(whole.freeze()))
}

/// Waits for the end of a body, and keeps nothing more of it than the `held` bytes.
///
/// # Errors
/// The body is truncated or times out, or there is no memory for it.
pub(crate) async fn skip(
    body: &mut Incoming,
    client: &impl Client,
    held: usize,
) -> Result<(), Error> {
    let mut limiter = BodyLimiter::default();
    while next(body, client, held, &mut limiter).await?.is_some() {}
    Ok(())
}

/// The next part of a body. `None`: it has ended.
async fn next(
    body: &mut Incoming,
    client: &impl Client,
    held: usize,
    limiter: &mut BodyLimiter,
) -> Result<Option<Bytes>, Error> {
    let frame = tokio::select! {
        biased;
        frame = body.frame() => frame,
        late = std::future::poll_fn(|cx| limiter.poll_wait(client, held, cx)) => return Err(late),
    };
    // Go's error text for a body that is shorter than its declared length.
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
