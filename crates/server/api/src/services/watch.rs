//! Answers `etcdserverpb.Watch`: translates between the messages of a stream and the hub that owns
//! its watchers.
//!
//! A stream may have many watchers. Requests are read while responses are written. But if a client
//! does not read and many responses wait, its requests have to wait too. `large_events` makes the
//! responses whose events the hub has left unread.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use auth::User;
use bytes::Bytes;
use futures_util::Stream;
use member::Consumer;
use member::Error;
use member::calls::watching;
use proto::error::{self, Code};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::watch_request::RequestUnion;
use replica::watch::{AccessCheck, Message};

use super::large_events;
use crate::access;
use crate::admission::{Cost, Permit, admit_now};
use crate::call::Call;
use crate::message::{self, Encoded, Encoder, MemoryGuard, Requests, Responses};
use crate::observe::audit;
use crate::observe::spans;
use crate::observe::stats;
use crate::observe::traffic;

/// Requests read before responses are sent.
const REQUESTS_AT_ONCE: usize = 64;
/// Bytes taken from the stream's queue at once.
const TAKEN_BYTES: usize = 64 << 10;
/// Events larger than this are not copied. The response uses the bytes that all watchers share.
const SHARED_BYTES: usize = 16 << 10;
/// Time between reports to the hub that a client is still reading a large response. Well below the
/// hub's `Limits::stall_us`.
const READING_REPORTED: Duration = Duration::from_millis(500);

/// Message for watchers without a user when authentication is enabled.
const AUTH_WAS_ENABLED: &str = "quorate: authentication was enabled; watch again with credentials";

/// Serves a watch stream.
pub(crate) fn watch(call: Rc<Call>, requests: Requests) -> Responses {
    let stream = (call.shard.watches).open(call.caller.clone(), call.metadata.merges_events);
    Box::pin(Watch {
        call,
        requests: Some(requests),
        held_up: None,
        stream,
        ready: VecDeque::new(),
        user: None,
        reviewed: None,
        permits: Vec::new(),
        counted: traffic::Watchers::default(),
    })
}

struct Watch {
    call: Rc<Call>,
    /// `None` after the client has closed its direction. This does not end its watchers.
    requests: Option<Requests>,
    /// A request that waits for capacity in the hub. Boxed, because it is rare.
    held_up: Option<Box<Bytes>>,
    stream: watching::Stream,
    ready: VecDeque<Ready>,
    /// The user who created the last watcher, while authentication is enabled.
    user: Option<User>,
    /// Version of the permissions that all watchers were checked with. `None` before the first one.
    reviewed: Option<(bool, u64)>,
    /// Permits of the watchers that were created while memory is short.
    permits: Vec<Permit>,
    counted: traffic::Watchers,
}

/// Responses that were taken from the stream's queue.
enum Ready {
    Encoded(Encoded),
    /// A response that is read while it is sent, and the time of the last report to the hub.
    Large(Responses, Instant),
}

impl Watch {
    fn poll_requests(&mut self, cx: &mut Context<'_>) -> Result<(), Error> {
        let mut count = 0;
        while !self.stream.is_behind() {
            if count == REQUESTS_AT_ONCE {
                cx.waker().wake_by_ref();
                break;
            }

            let message = match (self.held_up.take(), &mut self.requests) {
                (Some(message), _) => *message,
                (None, None) => break,
                (None, Some(requests)) => match requests.as_mut().poll_next(cx)? {
                    Poll::Pending => break,
                    Poll::Ready(None) => {
                        self.requests = None;
                        break;
                    }
                    Poll::Ready(Some(message)) => {
                        self.call.received(&message);
                        message
                    }
                },
            };

            if self.stream.poll_capacity(cx).is_pending() {
                self.held_up = Some(Box::new(message));
                break;
            }
            self.send(message::decode(message)?);
            count += 1;
        }
        Ok(())
    }

    /// Lets the hub cancel the watchers that the user has no permission for any more.
    ///
    /// If authentication was enabled after a watcher was created without a user, the stream ends
    /// with an error after which clients of etcd open it again, now with a token.
    fn review(&mut self) -> Result<(), Error> {
        access::need_service(self.call.member(), Consumer::CurrentReads)?;

        let Some(reviewed) = self.reviewed else {
            return Ok(());
        };
        let view = self.call.member().view.load();
        let version = auth::version(view.auth());
        if version == reviewed {
            return Ok(());
        }
        self.reviewed = Some(version);
        if !view.auth().is_enabled() {
            return Ok(());
        }

        let Some(user) = self.user.clone() else {
            return Err(Error::new(Code::Unavailable, AUTH_WAS_ENABLED));
        };
        let view = Arc::clone(&view);
        let access_check = move |key: &[u8], range_end: &[u8]| {
            let auth = view.auth();
            let refused = auth.may_read(user.at(auth), key, range_end).err()?;
            Some(refused.0.long_text().into())
        };
        self.stream.review(AccessCheck(Box::new(access_check)));
        Ok(())
    }

    /// The reason for refusing a watcher, in the long form that clients of etcd look for.
    fn refusal(&mut self, create: &pb::WatchCreateRequest) -> Option<String> {
        let view = self.call.member().view.load_full();
        let key = match &create.key[..] {
            b"" => b"\0",
            key => key,
        };
        if let Ok(Some(user)) = self.call.user(&view) {
            self.user = Some(user.lasting());
        }

        let permitted = self.call.permit(&view, |auth, user| {
            auth.may_read(user, key, &create.range_end)
        });
        if permitted.is_ok() {
            let version = auth::version(view.auth());
            self.reviewed.get_or_insert(version);
        }
        permitted.err().map(|why| why.long_text())
    }

    /// Returns the reason for the client if there is no memory for a watcher.
    fn admit(&mut self, create: &pb::WatchCreateRequest) -> Result<(), String> {
        let cost = Cost::Watcher(create.key.len() + create.range_end.len());
        let permit = admit_now(&*self.call, cost).map_err(|why| why.error().text)?;
        if permit.has_memory() {
            self.permits.push(permit);
        } else {
            // Memory is no longer short, and the measured usage includes the earlier watchers by
            // now, so release their permits.
            self.permits = Vec::new();
        }
        Ok(())
    }

    /// Passes a request to the hub. Ignores a request of an unknown kind, as etcd does.
    fn send(&mut self, request: pb::WatchRequest) {
        self.counted.received(&self.call, &request);
        let revision = self.call.member().view.load().revision();
        match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => {
                tracing::debug!(
                    remote = self.call.caller.address(),
                    "request content" = stats::watch(&create),
                    "watch requested"
                );

                let refusal = self.refusal(&create).or_else(|| self.admit(&create).err());
                audit::watcher(&self.call, &create, refusal.as_deref());
                if refusal.is_none() {
                    spans::watcher(&self.call, &create);
                }

                let refusal = refusal.map(Cow::Owned);
                self.stream.create(create, revision, refusal);
            }
            Some(RequestUnion::CancelRequest(cancel)) => self.stream.cancel(cancel.watch_id),
            Some(RequestUnion::ProgressRequest(_)) => self.stream.progress(revision),
            None => {}
        }
    }

    fn poll_responses(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Error>> {
        let mut taken = Vec::new();
        let credit_guard = ready!(self.stream.poll_take(cx, TAKEN_BYTES, &mut taken))?;
        let begun = Instant::now();
        self.encode(&taken, MemoryGuard::of(credit_guard));
        self.count(&taken, begun.elapsed());
        self.counted.sent(&self.call, &taken);
        Poll::Ready(Ok(()))
    }

    /// Small messages are encoded together. Large events are not copied.
    fn encode(&mut self, messages: &[Message], hold: MemoryGuard) {
        let mut encoder = Encoder::default();
        for message in messages {
            if message.canceled {
                self.log_cancelled(message);
            }
            let head = pb::WatchResponse {
                header: self.call.member().header(message.header_revision),
                watch_id: message.watch_id,
                created: message.created,
                canceled: message.canceled,
                compact_revision: message.compact_revision,
                cancel_reason: message.cancel_reason.to_string(),
                fragment: message.fragment,
                events: Vec::new(),
            };

            // The events are the last field of the message, so they can follow directly.
            if let Some(unread) = &message.unread {
                self.push(std::mem::take(&mut encoder), hold.clone());
                let member = self.call.member().clone();
                let unread = (**unread).clone();
                let large = large_events::respond(member, head, unread, hold.clone());
                self.ready.push_back(Ready::Large(large, Instant::now()));
            } else if message.events.len() > SHARED_BYTES {
                let encoded =
                    std::mem::take(&mut encoder).finish_with(&head, message.events.clone());
                let encoded = encoded.holding(hold.clone());
                self.ready.push_back(Ready::Encoded(encoded));
            } else {
                encoder.push(&head, &message.events);
            }
        }
        self.push(encoder, hold);
    }

    fn push(&mut self, encoder: Encoder, hold: MemoryGuard) {
        if !encoder.is_empty() {
            // Most streams never have two responses queued, so avoid the default growth.
            self.ready.reserve_exact(1);
            let encoded = encoder.finish().holding(hold);
            self.ready.push_back(Ready::Encoded(encoded));
        }
    }

    /// The next of the responses that were taken; `None` if there are no more.
    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Encoded, Error>>> {
        loop {
            let (mut large, mut reported) = match self.ready.pop_front() {
                None => return Poll::Ready(None),
                Some(Ready::Encoded(encoded)) => return Poll::Ready(Some(Ok(encoded))),
                Some(Ready::Large(large, reported)) => (large, reported),
            };
            let next = large.as_mut().poll_next(cx);
            if matches!(next, Poll::Ready(None)) {
                continue;
            }

            if reported.elapsed() >= READING_REPORTED {
                self.stream.report_reading();
                reported = Instant::now();
            }
            self.ready.push_front(Ready::Large(large, reported));

            // The rest may take minutes, and a member that stops must not wait for it.
            return match self.stream.end() {
                Some(why) => Poll::Ready(Some(Err(why.into()))),
                None => next,
            };
        }
    }

    fn log_cancelled(&self, message: &Message) {
        let reason = match &*message.cancel_reason {
            "" if message.compact_revision > 0 => error::COMPACTED.text,
            "" => "the client cancelled it",
            reason => reason,
        };
        tracing::debug!(
            remote = self.call.caller.address(),
            "watch-id" = message.watch_id,
            "compact-revision" = message.compact_revision,
            reason,
            "watch cancelled"
        );
    }

    /// Records the duration of messages that were encoded together, in equal shares. Reading the
    /// clock for each one would cost as much as a small message.
    fn count(&self, messages: &[Message], took: Duration) {
        let sending = &self.call.member().metrics.watch_sending;
        let share = took / u32::try_from(messages.len()).unwrap_or(u32::MAX);

        let (mut control, mut progress, mut with_events, mut events) = (0, 0, 0, 0);
        for message in messages {
            match message.event_count {
                0 if message.created || message.canceled => control += 1,
                0 => progress += 1,
                count => {
                    with_events += 1;
                    events += count as u64;
                }
            }
        }

        for (histogram, count) in [
            (&sending.control, control),
            (&sending.progress, progress),
            (&sending.events, with_events),
        ] {
            if count > 0 {
                histogram.observe_several(share, count);
            }
        }

        if events > 0 {
            let per_event = share.mul_f64(with_events as f64 / events as f64);
            sending.per_event.observe_several(per_event, with_events);
        }
    }
}

impl Stream for Watch {
    type Item = Result<Encoded, Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if !matches!(self.ready.front(), Some(Ready::Encoded(_)))
            && let Err(status) = self.review().and_then(|()| self.poll_requests(cx))
        {
            return Poll::Ready(Some(Err(status)));
        }

        loop {
            if let Some(next) = ready!(self.poll_ready(cx)) {
                return Poll::Ready(Some(next));
            }
            if self.poll_responses(cx)?.is_pending() {
                // Most streams are idle most of the time.
                self.ready.shrink_to_fit();
                return Poll::Pending;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proto::methods::Method;

    use super::*;
    use crate::access::tests::with_authentication;
    use crate::call::tests::call;

    #[tokio::test]
    async fn a_stream_that_never_had_a_watcher_outlives_changes_of_users() {
        let call = Rc::new(call(Method::Watch, &[]));
        call.member().view.store(with_authentication(&[]).0);
        let mut watch = Watch {
            stream: call.shard.watches.open(call.caller.clone(), false),
            call: call.clone(),
            requests: None,
            held_up: None,
            ready: VecDeque::new(),
            user: None,
            reviewed: None,
            permits: Vec::new(),
            counted: traffic::Watchers::default(),
        };
        let refusal = watch.refusal(&pb::WatchCreateRequest::default());
        assert_eq!(refusal, Some(error::USER_EMPTY.long_text()));
        call.member().view.store(with_authentication(&["bob"]).0);
        assert_eq!(watch.review(), Ok(()));
    }
}
