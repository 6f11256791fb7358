//! Limits the memory that request bodies use while they arrive.
//!
//! A request runs only after its body has ended, even if it ignores the body. The sender is not
//! authenticated yet, so each body is charged while it waits.

use std::pin::Pin;
use std::task::Poll;

use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt as _;
use member::Error;
use proto::error::Code;
use transport::Incoming;

use super::unfinished::{self, Charge};
use super::{Client, Cost, admit_now};

/// Reads a whole body of up to `bytes_max` bytes. `None`: it is larger.
///
/// # Errors
/// The body is truncated, or there is no memory for it.
pub(crate) async fn read(
    body: &mut Incoming,
    client: &impl Client,
    bytes_max: usize,
) -> Result<Option<Bytes>, Error> {
    let mut charge = Charge::default();
    let mut whole = BytesMut::new();
    while let Some(data) = next(body, client, whole.len(), &mut charge).await? {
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
/// The body is truncated, or there is no memory for it.
pub(crate) async fn skip(
    body: &mut Incoming,
    client: &impl Client,
    held: usize,
) -> Result<(), Error> {
    let mut charge = Charge::default();
    while next(body, client, held, &mut charge).await?.is_some() {}
    Ok(())
}

/// The next part of a body. `None`: it has ended.
async fn next(
    body: &mut Incoming,
    client: &impl Client,
    held: usize,
    charge: &mut Charge,
) -> Result<Option<Bytes>, Error> {
    let mut frame = body.frame();
    let frame = std::future::poll_fn(|cx| match Pin::new(&mut frame).poll(cx) {
        Poll::Pending => unfinished::poll_wait(charge, client, held, cx).map(Err),
        Poll::Ready(frame) => Poll::Ready(Ok(frame)),
    });
    let frame = frame.await?;
    // Go's error text for a body that is shorter than its declared length.
    let broken = |_| Error::new(Code::InvalidArgument, "unexpected EOF");
    let frame = frame.transpose().map_err(broken)?;
    Ok(frame.map(|frame| frame.into_data().unwrap_or_default()))
}
