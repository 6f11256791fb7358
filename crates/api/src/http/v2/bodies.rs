//! Writes events and listings into bodies, within the memory for responses.

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use member::Error;
use state::v2::{self, Below, Event, Listing};
use transport::grpc::body::Body;

use super::store::now_ns;
use crate::admission::{Anonymous, Client, Cost, admit, admit_response};

/// A listing is written in pieces of about this size, while the client reads.
const PIECE_BYTES: usize = 48 << 10;

/// The line of an event. `with_nodes` is false for `noValueOnSuccess`.
pub(crate) async fn line(
    client: &impl Client,
    event: &Event,
    with_nodes: bool,
) -> Result<Bytes, Error> {
    let write = async || {
        // Room for the names of the fields, so that it is allocated once.
        let bytes = event.node.bytes() + event.prev_node.as_ref().map_or(0, v2::Node::bytes);
        let mut line = Vec::with_capacity(256 + if with_nodes { bytes } else { 0 });
        v2::write_event(&mut line, event, v2::KEYS.as_bytes(), now_ns(), with_nodes);
        line.push(b'\n');
        Ok((line.len(), line))
    };
    let (line, permit) = admit_response(client, 0, write).await?;
    Ok(permit.into_hold().attach(line))
}

/// A directory with the nodes below it.
pub(crate) async fn listing(
    client: &impl Client,
    event: &Event,
    below: Below,
) -> Result<Body, Error> {
    let mut text = Vec::new();
    let listing = Listing::begin(&mut text, (event, below), v2::KEYS.as_bytes(), now_ns());
    let (first, rest) = piece(client, listing, text).await?;
    if rest.is_none() {
        return Ok(Body::Full(Some(first)));
    }
    let others = stream::try_unfold((Anonymous::of(client), rest), async |(client, rest)| {
        let Some(listing) = rest else {
            return Ok::<_, Error>(None);
        };
        // Other calls of the thread go on meanwhile.
        tokio::task::yield_now().await;
        let (piece, rest) = piece(&client, listing, Vec::new()).await?;
        Ok(Some((piece, (client, rest))))
    });
    Ok(Body::Parts(Box::pin(
        stream::iter([Ok(first)]).chain(others.err_into()),
    )))
}

/// Adds the next nodes to `text`, and returns it with the rest of the listing.
async fn piece(
    client: &impl Client,
    listing: Listing,
    mut text: Vec<u8>,
) -> Result<(Bytes, Option<Listing>), Error> {
    let rest = listing.write(&mut text, PIECE_BYTES);
    if rest.is_none() {
        text.push(b'\n');
    }
    let bytes = text.len();
    let permit = admit(client, Cost::Response { bytes, kept: bytes }).await?;
    Ok((permit.into_hold().attach(text), rest))
}
