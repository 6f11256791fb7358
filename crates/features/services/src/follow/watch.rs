//! One stream with a watcher for each span.

use std::time::Duration;

use client::cost::{Allowance, Backlog, Server, WatchPlan};
use client::{Error, Sender, Stream};
use proto::error::Code;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{WatchProgressRequest, WatchRequest, WatchResponse};
use transport::grpc::status::Status;

use super::Source;
use crate::layout::Span;

const MOVE_POLL: Duration = Duration::from_secs(1);

pub(super) struct Watch {
    stream: Stream,
    pub server: Server,
    plans: Vec<WatchPlan>,
    /// The IDs of the watchers that exist so far, in the order of the spans.
    ids: Vec<i64>,
}

impl Watch {
    /// Watches from `start_revision`, which only Quorate accepts, or else from now.
    pub(super) async fn open(
        source: &Source,
        spans: &[Span],
        start_revision: Option<i64>,
        is_merged: bool,
    ) -> Result<Watch, Error> {
        let plan = |span: &Span| {
            let Span { start, end } = span.clone();
            match start_revision {
                Some(revision) => {
                    WatchPlan::since(revision, start, end, Allowance::Backlog(Backlog::UNKNOWN))
                }
                None => WatchPlan::from_now(start, end),
            }
        };
        let plans: Vec<_> = spans
            .iter()
            .map(|span| plan(span).merged(is_merged))
            .collect();
        let (stream, server) = source.channel.watch(&plans[0]).await?;
        Ok(Watch {
            stream,
            server,
            plans,
            ids: Vec::new(),
        })
    }

    /// Whether all watchers exist.
    pub(super) fn is_complete(&self) -> bool {
        self.ids.len() == self.plans.len()
    }

    pub(super) fn sender(&self) -> Sender {
        self.stream.sender()
    }

    /// The next response, with the index of its span. A progress notification for all has none.
    ///
    /// # Errors
    /// The stream or a watcher has ended.
    pub(super) async fn next(&mut self) -> Result<(Option<usize>, WatchResponse), Error> {
        let closed = || Status::new(Code::Unavailable, "the server closed the watch");
        let response: WatchResponse = self.stream.next().await?.ok_or_else(closed)?;
        if response.compact_revision != 0 {
            return Err(Status::from(&proto::error::COMPACTED).into());
        }
        if response.canceled {
            return Err(Status::new(Code::Aborted, response.cancel_reason).into());
        }

        if response.created && !self.is_complete() {
            self.ids.push(response.watch_id);
            if let Some(plan) = self.plans.get(self.ids.len()) {
                let create = plan.request(self.server).map_err(Status::from)?;
                send(&self.sender(), RequestUnion::CreateRequest(create)).await;
            } else if self.ids.len() > 1 && self.server == Server::Quorate {
                // The response to an earlier request did not cover all watchers.
                request_progress(&self.sender()).await;
            }
        }
        let span = self.ids.iter().position(|id| *id == response.watch_id);
        Ok((span, response))
    }
}

impl Source {
    /// Calls `changed` once a watcher of `span` exists, and after each change. It makes no further
    /// calls, so it leaves the failover to others, and returns when they have moved the channel.
    ///
    /// # Errors
    /// The stream or the watcher has ended.
    pub(crate) async fn notice_changes(
        &self,
        span: &Span,
        changed: impl Fn(),
    ) -> Result<(), Error> {
        let connection = self.channel.connection_count();
        let watch = async {
            let mut watch = Watch::open(self, std::slice::from_ref(span), None, false).await?;
            loop {
                watch.next().await?;
                changed();
            }
        };
        let moved = async {
            while self.channel.connection_count() == connection {
                tokio::time::sleep(MOVE_POLL).await;
            }
        };
        tokio::select! {
            failed = watch => failed,
            () = moved => Ok(()),
        }
    }
}

pub(super) async fn request_progress(sender: &Sender) {
    let request = RequestUnion::ProgressRequest(WatchProgressRequest {});
    send(sender, request).await;
}

async fn send(sender: &Sender, request: RequestUnion) {
    let request_union = Some(request);
    sender.send(&WatchRequest { request_union }).await;
}
