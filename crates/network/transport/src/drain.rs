//! Drains request bodies that a handler did not read to the end.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use http_body::Body;
use http_body_util::BodyExt as _;

/// Limit for discarded bytes of a request's body. Source: Go `net/http`, `maxPostHandlerReadBytes`.
const DISCARDED_BYTES_MAX: usize = 256 << 10;
/// Longest wait for these bytes.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(1);

/// Reads the rest of a request's body, within bounds. Returns whether that was all of it.
///
/// A response before the end of the body would reset the HTTP/2 stream, or end the HTTP/1
/// connection. A client that still sends would report an error.
pub async fn discard(mut body: impl Body<Data = Bytes> + Unpin) -> bool {
    if body.is_end_stream() {
        return true;
    }
    let read = async {
        let mut count = 0;
        while count <= DISCARDED_BYTES_MAX {
            match body.frame().await {
                Some(Ok(frame)) => count += frame.data_ref().map_or(0, Bytes::len),
                Some(Err(_)) => return false,
                None => return true,
            }
        }
        false
    };
    let read = tokio::time::timeout(DISCARD_TIMEOUT, read).await;
    read.unwrap_or(false)
}

/// Receives a partly read request body, so that the connection can drain it.
pub(crate) type DrainSlot = Rc<Cell<Option<hyper::body::Incoming>>>;

/// A request body that moves into its connection's [`DrainSlot`] when it is dropped.
pub struct DrainOnDrop {
    /// `None` only while it is dropped.
    body: Option<hyper::body::Incoming>,
    slot: DrainSlot,
}

impl DrainOnDrop {
    pub(crate) fn new(body: hyper::body::Incoming, slot: DrainSlot) -> Self {
        let body = Some(body);
        DrainOnDrop { body, slot }
    }

    pub(crate) fn body(&self) -> &hyper::body::Incoming {
        self.body.as_ref().expect("it is not being dropped")
    }

    pub(crate) fn body_mut(&mut self) -> &mut hyper::body::Incoming {
        self.body.as_mut().expect("it is not being dropped")
    }
}

impl Drop for DrainOnDrop {
    fn drop(&mut self) {
        self.slot.set(self.body.take());
    }
}
