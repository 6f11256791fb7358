//! Runs every gRPC method of the member. The members API of v2 calls some of them, too.
//!
//! Both functions count the call, check whether the client may make it now, and keep its deadline.
//! Responses are framed for gRPC: the v2 API cuts off [`super::frame::PREFIX_BYTES`].

use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;

use bytes::{Bytes, BytesMut};
use futures_util::{Stream, StreamExt as _};
use member::Member;
use proto::error;
use proto::methods::Method;
use tokio::time::Sleep;
use transport::grpc::body::{Piece, Pieces};
use transport::grpc::frame::Messages;
use transport::grpc::status::Status;

use crate::access;
use crate::call::Call;
use crate::leadership::LeaderRequired;
use crate::observe::audit;
use crate::observe::recorder::CallRecorder;
use crate::route;
use crate::services::lock;

/// The framed response of a unary method.
pub enum Answer {
    Whole(Bytes),
    /// Its length, and its pieces, which are made while the client reads. Each piece ends behind a
    /// field, or behind the length of an inner message.
    Large(usize, Pieces),
}

impl Answer {
    pub(super) fn len(&self) -> usize {
        match self {
            Answer::Whole(answer) => answer.len(),
            Answer::Large(length, _) => *length,
        }
    }

    /// All of the response at once.
    pub async fn whole(self) -> Result<Bytes, Status> {
        let (length, mut pieces) = match self {
            Answer::Whole(answer) => return Ok(answer),
            Answer::Large(length, pieces) => (length, pieces),
        };
        let mut whole = BytesMut::with_capacity(length);
        while let Some(piece) = pieces.next().await {
            whole.extend_from_slice(&piece?.data);
            // Other calls of the thread go on meanwhile.
            tokio::task::yield_now().await;
        }
        Ok(whole.freeze())
    }
}

/// Answers a unary method, with all of the response at once.
pub async fn unary(call: &Call, message: Bytes) -> Result<Bytes, Status> {
    answer(call, message).await?.whole().await
}

/// Answers a unary method.
pub async fn answer(call: &Call, message: Bytes) -> Result<Answer, Status> {
    let recorder = CallRecorder::begin(call);
    recorder.received(&message);
    call.response_budget.keeps(message.len());
    audit::begin(call, Some(&message));
    let outcome = match access::admit(call) {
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
        Ok(Answer::Large(length, pieces)) => Ok(Answer::Large(length, recorder.sending(pieces))),
        outcome => outcome,
    }
}

/// Opens a streaming method.
pub async fn stream(call: Call, messages: Messages) -> Result<Pieces, Status> {
    let call = Rc::new(call);
    let recorder = CallRecorder::begin(call.clone());
    let opened = match access::admit(&call) {
        Ok(()) => {
            let open = async {
                if !access::is_authorized(&call) {
                    access::authorize(&call).await?;
                }
                route::stream(call.clone(), messages).await
            };
            call.in_time(Box::pin(open)).await
        }
        Err(status) => Err(status),
    };
    // A watch has a line for each of its watchers. Other streams have theirs now, because they may
    // last for days.
    if call.method != Method::Watch || opened.is_err() {
        audit::end(&call, opened.as_ref().map(|_| ()), Instant::now());
    }
    let pieces = match opened {
        Ok(pieces) => pieces,
        Err(status) => {
            recorder.end(Err(&status));
            return Err(status);
        }
    };
    let deadline = call.deadline.map(tokio::time::sleep_until);
    let wants_leader = call.metadata.wants_leader;
    Ok(Box::pin(Open {
        pieces,
        recorder,
        deadline: deadline.map(Box::pin),
        closing: waits_for_the_client(call.method).then(|| closing(call.member().clone())),
        leader_required: wants_leader.then(|| call.shard.leadership.require()),
    }))
}

/// Whether streams of a method go on until their client ends them, so that they would hold up a member
/// that stops. Watches end by themselves, and others are soon done.
fn waits_for_the_client(method: Method) -> bool {
    matches!(
        method,
        Method::LeaseKeepAlive | Method::HealthWatch | Method::Reflect | Method::ReflectAlpha
    )
}

fn closing(member: Arc<Member>) -> Pin<Box<dyn Future<Output = ()>>> {
    Box::pin(async move { member.is_closing().await })
}

/// An open stream. It ends with its pieces, at the deadline, when the member stops, or when the leader
/// is lost and the client required one.
struct Open {
    pieces: Pieces,
    /// Counts and logs the call.
    recorder: CallRecorder<Rc<Call>>,
    deadline: Option<Pin<Box<Sleep>>>,
    /// Ready when the member stops, if the stream would hold that up.
    closing: Option<Pin<Box<dyn Future<Output = ()>>>>,
    /// Set if the client requires a leader. Reports when the leader is lost.
    leader_required: Option<LeaderRequired>,
}

impl Open {
    /// The next piece. The deadline comes first, because a stream may always have more.
    fn piece_in_time(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Piece, Status>>> {
        if is_due(&mut self.deadline, cx) {
            let late = Status::from(&error::CONTEXT_DEADLINE_EXCEEDED);
            return Poll::Ready(Some(Err(late)));
        }
        self.pieces.as_mut().poll_next(cx)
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
    type Item = Result<Piece, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let next = match self.piece_in_time(cx) {
            Poll::Ready(next) => next,
            Poll::Pending if is_due(&mut self.closing, cx) => {
                Some(Err(Status::from(&error::STOPPED)))
            }
            Poll::Pending if self.has_lost_leader(cx) => Some(Err(Status::from(&error::NO_LEADER))),
            Poll::Pending => return Poll::Pending,
        };
        match &next {
            Some(Ok(piece)) => self.recorder.sent(piece.messages, piece.data.len()),
            Some(Err(status)) => _ = self.recorder.end(Err(status)),
            None => _ = self.recorder.end(Ok(())),
        }
        Poll::Ready(next)
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use proto::error::Code;
    use proto::etcdserverpb::StatusResponse;
    use transport::grpc::frame::PREFIX_BYTES;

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
            let refusal = unary(&call, Bytes::new()).await.expect_err("no user");
            let expected = Status::new(code, error::USER_EMPTY.text);
            assert_eq!(refusal, expected, "{method:?}");
        }
    }

    #[tokio::test]
    async fn a_unary_call_needs_nothing_of_grpc_and_is_counted() {
        let call = call(Method::Status, &[]);
        let response = unary(&call, Bytes::new()).await.expect("an answer");
        let response = StatusResponse::decode(&response[PREFIX_BYTES..]).expect("a status");
        assert_eq!(response.header.expect("a header").member_id, 1);
        let counted = call.metrics();
        let counted = [&counted.started, &counted.received, &counted.sent].map(|c| c.get());
        assert_eq!(counted, [1, 1, 1]);
    }

    #[tokio::test]
    async fn a_stream_needs_nothing_of_grpc_and_ends_at_the_deadline() {
        let call = call(Method::HealthWatch, &[("grpc-timeout", "10m")]);
        let member = call.member().clone();
        let mut pieces = stream(call, Messages::one(&[])).await.expect("a stream");
        assert!(matches!(pieces.next().await, Some(Ok(_))));
        let end = pieces.next().await.expect("a reason");
        assert_eq!(end, Err(Status::from(&error::CONTEXT_DEADLINE_EXCEEDED)));
        let counted = &member.metrics.calls().methods[Method::HealthWatch as usize];
        assert_eq!([counted.received.get(), counted.sent.get()], [1, 1]);
    }
}
