//! Watches that survive broken connections.

use std::time::Duration;

use proto::error::Code;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse};
use proto::methods::Method;

use crate::channel::Channel;
use crate::error::Error;
use crate::stream::Stream;

/// Pause before a watch is opened again.
const PAUSE: Duration = Duration::from_millis(100);

/// One watch. After a broken connection it goes on with the revision after the last one received.
pub struct Watch<'a> {
    channel: &'a Channel,
    request: WatchCreateRequest,
    stream: Option<Stream>,
    /// Whether to ask for the server's revision once the stream is open.
    wants_progress: bool,
}

impl<'a> Watch<'a> {
    /// A watch that opens with the first call of [`Watch::next`].
    pub fn new(channel: &'a Channel, request: WatchCreateRequest) -> Self {
        Watch {
            channel,
            request,
            stream: None,
            wants_progress: false,
        }
    }

    /// The next answer with events, progress or the end of the watch. After an answer with
    /// `canceled` there are no more.
    ///
    /// # Errors
    /// The server refuses to watch, and will go on to refuse.
    pub async fn next(&mut self) -> Result<WatchResponse, Error> {
        loop {
            if let Some(answer) = self.next_or_created().await? {
                return Ok(answer);
            }
        }
    }

    /// Like [`Watch::next`], but returns `None` when a server has created the watch.
    ///
    /// # Errors
    /// As [`Watch::next`].
    pub async fn next_or_created(&mut self) -> Result<Option<WatchResponse>, Error> {
        loop {
            match self.receive().await {
                // The server has forgotten the token since the last time.
                Ok(answer)
                    if answer.canceled && self.channel.has_old_token(&answer.cancel_reason) =>
                {
                    self.stream = None;
                    tokio::time::sleep(PAUSE).await;
                    match self.channel.log_in().await {
                        Err(why @ Error::Status(_)) if !may_resume(&why) => return Err(why),
                        // If no server was there, the stream waits for one.
                        _ => {}
                    }
                }
                Ok(answer) => {
                    self.remember(&answer);
                    let is_news = !answer.created || answer.canceled || !answer.events.is_empty();
                    return Ok(is_news.then_some(answer));
                }
                Err(why) if may_resume(&why) => {
                    if let Some(stream) = self.stream.take() {
                        stream.leave();
                    }
                    tokio::time::sleep(PAUSE).await;
                    self.channel.renew_token().await;
                }
                Err(why) => return Err(why),
            }
        }
    }

    /// Asks the server for its revision with the next call of [`Watch::next`], which returns the
    /// answer.
    pub fn ask_for_progress(&mut self) {
        self.wants_progress = true;
    }

    async fn receive(&mut self) -> Result<WatchResponse, Error> {
        if self.stream.is_none() {
            let create = RequestUnion::CreateRequest(self.request.clone());
            let request = WatchRequest {
                request_union: Some(create),
            };
            let opened = self
                .channel
                .stream_or_leave(Method::Watch, &request)
                .await?;
            self.stream = Some(opened);
        }
        let stream = self.stream.as_mut().expect("opened above");
        if self.wants_progress {
            let request = RequestUnion::ProgressRequest(WatchProgressRequest {});
            let request = WatchRequest {
                request_union: Some(request),
            };
            stream.sender().send(&request).await;
            self.wants_progress = false;
        }
        let answer = stream.next().await?;
        answer.ok_or_else(Error::closed)
    }

    fn remember(&mut self, answer: &WatchResponse) {
        let revision = answer.header.as_ref().map_or(0, |header| header.revision);
        if let Some(last) = answer.events.last().and_then(|event| event.kv.as_ref()) {
            self.request.start_revision = last.mod_revision + 1;
        } else if answer.created && self.request.start_revision == 0 && !answer.canceled {
            // Without this, changes made while the connection is broken would be missed.
            self.request.start_revision = revision + 1;
        }
    }
}

/// Source: upstream `client/v3/client.go`, `isHaltErr`.
fn may_resume(why: &Error) -> bool {
    match why {
        Error::Status(status) => matches!(status.code, Code::Unavailable | Code::Internal),
        Error::DeadlineExceeded { .. } => false,
    }
}
