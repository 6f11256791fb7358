//! Reads all keys of a follower. A load waits for its turn, and continues after a failure.

use std::time::Duration;

use bytes::Bytes;
use client::cost::Server;
use client::{Client as _, Error, Stream};
use proto::error::Code;
use proto::methods::Method;
use proto::quoratepb::{LoadTurnRequest, LoadTurnResponse};
use tokio::time::{Instant, sleep};

use super::{Position, Source, evidence, read};
use crate::layout::Span;
use crate::update::Update;

/// Pause while another process of this host has the turn.
const TURN_PAUSE: Duration = Duration::from_secs(1);

/// The progress of a load.
pub(super) struct Load {
    /// Of the keys before `next`.
    pub position: Position,
    next: Bytes,
    /// The time at which a quorum confirmed the revision, if one did.
    pub confirmed: Option<Instant>,
}

impl Load {
    pub(super) fn new(spans: &[Span]) -> Load {
        Load {
            position: Position::new(spans),
            next: Bytes::new(),
            confirmed: None,
        }
    }

    /// Whether it has begun, and the cluster still has the keys that it has read.
    pub(super) async fn can_continue(&self, source: &Source) -> Result<bool, Error> {
        let read = self.position.before(&self.next);
        Ok(!read.parts.is_empty() && evidence::backlog(source, &read).await?.is_some())
    }

    /// Reads the remaining pages, and reports each.
    pub(super) async fn finish(
        &mut self,
        source: &Source,
        serializable: bool,
        turn: Option<&Stream>,
        report: impl Fn(Update<'_>),
    ) -> Result<(), Error> {
        let rest = self.position.parts.iter().map(|part| Span {
            start: part.span.start.clone().max(self.next.clone()),
            end: part.span.end.clone(),
        });
        let (rest, revision) = (Vec::from_iter(rest), self.position.revision());
        if revision == 0 {
            self.confirmed = (!serializable).then(Instant::now);
        }
        let take = async |span: &Span, page: &[_], revision| {
            self.position.add_page(span, page);
            self.position.advance_to(revision);
            self.next = span.end.clone();
            report(Update::Page(span, page));
            if let Some(turn) = turn {
                turn.sender().send(&LoadTurnRequest {}).await;
            }
        };
        read::pages_at(source, &rest, (revision, serializable), take).await?;
        Ok(())
    }
}

/// Waits until the member lets this host load. The turn ends when the stream is dropped. `None`: the
/// server gives no turns.
pub(super) async fn turn(source: &Source) -> Result<Option<Stream>, Error> {
    if source.server().await != Server::Quorate {
        return Ok(None);
    }
    let ask = async || {
        let mut stream = (source.channel.stream(Method::LoadTurn, &LoadTurnRequest {})).await?;
        stream.next::<LoadTurnResponse>().await?;
        Ok::<_, Error>(stream)
    };
    loop {
        match ask().await {
            Ok(stream) => return Ok(Some(stream)),
            Err(Error::Status(why)) if why.code == Code::ResourceExhausted => {
                sleep(TURN_PAUSE).await
            }
            Err(why) if why.is_unavailable() => return Err(why),
            // A learner, a proxy, or a denial that the first page meets too.
            Err(_) => return Ok(None),
        }
    }
}
