//! Runs every method of the v3 API, for all protocols: messages in, messages or a typed error out.
//!
//! [`unary`] and [`stream`] count the call, check whether the client may make it now, and enforce
//! its deadline.

use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _};
use member::Consumer;
use member::Error;
use member::Member;
use prost::Message;
use proto::error;
use proto::methods::Method;
use tokio::time::Sleep;

use crate::access;
use crate::admission::{self, Cost, Permit, admit_now};
use crate::call::Call;
use crate::leadership::LeaderRequired;
use crate::message::{Encoded, Requests, Response, Responses};
use crate::observe::audit;
use crate::observe::recorder::CallRecorder;
use crate::route;
use crate::services::lock;

/// Time for which a rejected keepalive stream waits for its first request.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_millis(250);
const ELECTION_WAIT: Duration = Duration::from_secs(1);

/// Calls a unary method, and decodes its response.
pub(crate) async fn typed<R: Message + Default>(
    call: &Call,
    request: &impl Message,
) -> Result<R, Error> {
    unary(call, request.encode_to_vec().into())
        .await?
        .decode()
        .await
}

/// Answers a unary method.
pub(crate) async fn unary(call: &Call, message: Bytes) -> Result<Response, Error> {
    let recorder = CallRecorder::begin(call);
    recorder.received(&message);
    audit::begin(call, Some(&message));

    let outcome = match access::check(call).and_then(|()| call.admit_request(&message)) {
        Ok(()) if !access::is_authorized(call) => {
            let answer = async {
                if let Err(refusal) = access::authorize(call).await {
                    return Err(lock::refused(call.method, refusal));
                }
                route::unary(call, message).await
            };
            call.in_time(Box::pin(answer)).await
        }
        Ok(()) => call.in_time(route::unary(call, message)).await,
        Err(status) => Err(status),
    };

    if let Ok(response) = &outcome {
        recorder.sent(1, response.len());
    }
    let result = outcome.as_ref().map(|_| ());
    audit::end(call, result, recorder.end(result));

    match outcome {
        Ok(Response::Large(length, pieces)) => {
            Ok(Response::Large(length, recorder.sending(pieces)))
        }
        outcome => outcome,
    }
}

/// Opens a streaming method.
pub(crate) async fn stream(call: Call, mut requests: Requests) -> Result<Responses, Error> {
    let call = Rc::new(call);
    let recorder = CallRecorder::begin(call.clone());
    if call.metadata.wants_leader && !call.member().raft.has_leader() {
        Box::pin(await_election(call.member())).await;
    }

    let opened = match access::check(&call) {
        Ok(()) => {
            let open = async {
                let permit = admit_now(&*call, Cost::Open(admission::Open::Stream))?;
                if !access::is_authorized(&call) {
                    access::authorize(&call).await?;
                }
                Ok((route::stream(call.clone(), requests).await?, permit))
            };
            call.in_time(Box::pin(open)).await
        }
        Err(status) => {
            // If the stream ends before Go's `KeepAliveOnce` has sent, it fails instead of retrying.
            if call.method == Method::LeaseKeepAlive
                && !call.member().allows(Consumer::CurrentReads)
            {
                let _ =
                    Box::pin(tokio::time::timeout(FIRST_REQUEST_TIMEOUT, requests.next())).await;
            }
            Err(status)
        }
    };

    // A watch writes an audit line for each of its watchers. Other streams write theirs now,
    // because they may last for days.
    if call.method != Method::Watch || opened.is_err() {
        audit::end(&call, opened.as_ref().map(|_| ()), Instant::now());
    }
    let (responses, permit) = match opened {
        Ok(opened) => opened,
        Err(status) => {
            recorder.end(Err(&status));
            return Err(status);
        }
    };

    let deadline = call.deadline.map(tokio::time::sleep_until);
    let wants_leader = call.metadata.wants_leader;
    Ok(Box::pin(Open {
        responses,
        _permit: permit,
        recorder,
        has_failed: false,
        deadline: deadline.map(Box::pin),
        closing: waits_for_the_client(call.method).then(|| closing(call.member().clone())),
        leader_required: wants_leader.then(|| call.shard.leadership.require()),
    }))
}

/// Waits briefly if the leader was just lost. Streams move between members during a transfer of
/// the leadership, and Go's client closes a watch for good after "no leader".
async fn await_election(member: &Member) {
    let recently = Instant::now().checked_sub(ELECTION_WAIT);
    if recently.is_some_and(|then| !member.raft.is_leaderless_since(then)) {
        let mut leaders = member.raft.leaders();
        let elected = leaders.wait_for(|(_, leader)| *leader != 0);
        let _ = tokio::time::timeout(ELECTION_WAIT, elected).await;
    }
}

/// Whether streams of this method last until the client ends them, and so would delay a shutdown.
/// Watches end by themselves, and the other streams are short.
fn waits_for_the_client(method: Method) -> bool {
    matches!(
        method,
        Method::LeaseKeepAlive
            | Method::LoadTurn
            | Method::HealthWatch
            | Method::Reflect
            | Method::ReflectAlpha
    )
}

fn closing(member: Arc<Member>) -> Pin<Box<dyn Future<Output = ()>>> {
    Box::pin(async move { member.is_closing().await })
}

/// An open stream. It ends with its responses, at the deadline, when the member stops, or when the leader
/// is lost and the client required one.
struct Open {
    responses: Responses,
    _permit: Permit,
    /// Counts and logs the call.
    recorder: CallRecorder<Rc<Call>>,
    /// Set after an error. The stream then ends, instead of repeating an error whose cause
    /// persists.
    has_failed: bool,
    deadline: Option<Pin<Box<Sleep>>>,
    /// Ready when the member stops. Set only for streams that would delay the shutdown.
    closing: Option<Pin<Box<dyn Future<Output = ()>>>>,
    /// Set if the client requires a leader. Reports when the leader is lost.
    leader_required: Option<LeaderRequired>,
}

impl Open {
    /// Polls the next responses. Checks the deadline first, because a stream may always be ready.
    fn next_in_time(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Encoded, Error>>> {
        if is_due(&mut self.deadline, cx) {
            let late = Error::from(&error::CONTEXT_DEADLINE_EXCEEDED);
            return Poll::Ready(Some(Err(late)));
        }
        self.responses.as_mut().poll_next(cx)
    }

    fn has_lost_leader(&self, cx: &mut Context<'_>) -> bool {
        let required = self.leader_required.as_ref();
        required.is_some_and(|leader| leader.poll_lost(cx).is_ready())
    }
}

fn is_due<F: Future<Output = ()> + ?Sized>(
    time: &mut Option<Pin<Box<F>>>,
    cx: &mut Context<'_>,
) -> bool {
    let time = time.as_mut();
    time.is_some_and(|time| time.as_mut().poll(cx).is_ready())
}

impl Stream for Open {
    type Item = Result<Encoded, Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.has_failed {
            return Poll::Ready(None);
        }

        let next = match self.next_in_time(cx) {
            Poll::Ready(next) => next,
            Poll::Pending if is_due(&mut self.closing, cx) => {
                Some(Err(Error::from(&error::STOPPED)))
            }
            Poll::Pending if self.has_lost_leader(cx) => Some(Err(Error::from(&error::NO_LEADER))),
            Poll::Pending => return Poll::Pending,
        };

        self.has_failed = matches!(next, Some(Err(_)));
        match &next {
            Some(Ok(encoded)) => self.recorder.sent(encoded.messages(), encoded.len()),
            Some(Err(status)) => _ = self.recorder.end(Err(status)),
            None => _ = self.recorder.end(Ok(())),
        }
        Poll::Ready(next)
    }
}

#[cfg(test)]
mod tests {
    use proto::error::Code;
    use proto::etcdserverpb::StatusResponse;

    use super::*;
    use crate::access::tests::with_authentication;
    use crate::call::tests::call;

    #[tokio::test]
    async fn a_client_without_a_user_is_refused_with_etcds_code() {
        let (view, _) = with_authentication(&[]);
        for (method, code) in [
            (Method::Put, Code::InvalidArgument),
            (Method::Lock, Code::Unknown),
            (Method::Leader, Code::Unknown),
        ] {
            let call = call(method, &[]);
            call.member().view.store(view.clone());
            let refusal = typed::<()>(&call, &()).await.expect_err("no user");
            let expected = (code, error::USER_EMPTY.text.into());
            assert_eq!((refusal.code(), refusal.message()), expected, "{method:?}");
        }
    }

    #[tokio::test]
    async fn a_unary_call_needs_nothing_of_grpc_and_is_counted() {
        let call = call(Method::Status, &[]);
        let response: StatusResponse = typed(&call, &()).await.expect("a status");
        assert_eq!(response.header.expect("a header").member_id, 1);
        let counted = call.metrics();
        let counted = [&counted.started, &counted.received, &counted.sent].map(|c| c.get());
        assert_eq!(counted, [1, 1, 1]);
    }

    #[tokio::test]
    async fn a_stream_needs_nothing_of_grpc_and_ends_at_the_deadline() {
        let call = call(Method::HealthWatch, &[("grpc-timeout", "10m")]);
        let member = call.member().clone();
        let mut pieces = stream(call, crate::message::only(Bytes::new()))
            .await
            .expect("a stream");
        assert!(matches!(pieces.next().await, Some(Ok(_))));
        let end = pieces.next().await.expect("a reason");
        assert_eq!(
            end.err(),
            Some(Error::from(&error::CONTEXT_DEADLINE_EXCEEDED))
        );
        let counted = &member.metrics.calls().methods[Method::HealthWatch as usize];
        assert_eq!([counted.received.get(), counted.sent.get()], [1, 1]);
    }
}
