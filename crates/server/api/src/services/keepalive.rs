//! Answers `etcdserverpb.Lease/LeaseKeepAlive`. Many keepalives of a stream may run at once. Their
//! answers keep the order of the requests.

use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_util::Stream;
use member::Consumer;
use member::Error;
use member::Member;
use member::calls;
use member::cluster::forward;
use proto::error::{self, RpcError};
use proto::etcdserverpb as pb;
use replica::{Reply, Request};
use tokio::task::JoinHandle;

use crate::access;
use crate::admission::{self, Cost, Permit, admit_now};
use crate::call::Call;
use crate::message::{self, Encoded, Encoder, Requests, Responses};
use crate::restriction::Host;
use crate::shard::{Shard, refused};

/// Keepalives of one stream that may wait for their answers. Further requests stay in the
/// connection's buffer.
const IN_FLIGHT_MAX: usize = 128;
/// Size at which collected answers are sent.
const PIECE_BYTES: usize = 16 << 10;

/// Serves a stream of keepalives. If a lease does not exist, the answer has a TTL of 0.
pub(crate) fn keep_alive(call: Rc<Call>, requests: Requests) -> Responses {
    Box::pin(KeepAlives {
        call,
        requests,
        in_flight: VecDeque::new(),
        is_over: false,
        failed: None,
    })
}

struct KeepAlives {
    call: Rc<Call>,
    requests: Requests,
    in_flight: VecDeque<PendingRenewal>,
    /// Whether the client has closed its direction.
    is_over: bool,
    /// Error that ends the stream after the answers before it are sent.
    failed: Option<Error>,
}

/// A lease renewal in flight.
struct PendingRenewal {
    id: i64,
    /// Built before the renewal, so that its revision may be too old, but never too new.
    header: Option<pb::ResponseHeader>,
    renewal: Renewal,
    _permit: Permit,
}

/// The member that renews the lease.
enum Renewal {
    /// This member, which leads as far as it knows.
    Here(calls::Call),
    /// The leader. All forwarded keepalives of a stream run at the same time.
    Forwarded(JoinHandle<Result<Option<i64>, &'static RpcError>>),
}

impl Renewal {
    fn begin(shard: &Shard, permit: &Permit, id: i64) -> Result<Self, Error> {
        let member = &shard.member;
        if !member.raft.get().is_leader {
            return Ok(Renewal::forwarded(member, id));
        }
        let call = shard.send(permit, Request::LeaseRenew { id });
        Ok(Renewal::Here(call.map_err(refused)?))
    }

    fn forwarded(member: &Arc<Member>, id: i64) -> Self {
        let member = member.clone();
        Renewal::Forwarded(tokio::spawn(
            async move { forward::renew(&member, id).await },
        ))
    }

    /// Returns the TTL for the client. If this member no longer leads, forwards the request to the
    /// new leader.
    fn poll(
        &mut self,
        member: &Arc<Member>,
        id: i64,
        cx: &mut Context<'_>,
    ) -> Poll<Result<i64, Error>> {
        loop {
            match self {
                Renewal::Here(call) => match ready!(Pin::new(call).poll(cx)) {
                    Ok(Reply::LeaseRenewed { ttl_s }) => {
                        return Poll::Ready(Ok(ttl_s.unwrap_or(0)));
                    }
                    Ok(other) => {
                        return Poll::Ready(Err(Error::internal(format!(
                            "unexpected renewal reply {other:?}"
                        ))));
                    }
                    Err(why) if forward::is_not_leading(why) => {
                        *self = Renewal::forwarded(member, id);
                    }
                    Err(why) => return Poll::Ready(Err(refused(why))),
                },
                Renewal::Forwarded(task) => {
                    return Poll::Ready(match ready!(Pin::new(task).poll(cx)) {
                        Ok(Ok(ttl_s)) => Ok(ttl_s.unwrap_or(0)),
                        Ok(Err(why)) => Err(Error::from(why)),
                        Err(_) => Err(Error::from(&error::STOPPED)),
                    });
                }
            }
        }
    }
}

impl Drop for Renewal {
    fn drop(&mut self) {
        if let Renewal::Forwarded(task) = self {
            task.abort();
        }
    }
}

impl KeepAlives {
    fn member(&self) -> &Arc<Member> {
        self.call.member()
    }

    /// Counts a refusal by the replica, as a permit does for other calls.
    fn noted(&self, why: Error) -> Error {
        match why {
            Error::Overload(why) => admission::refused(&*self.call, why).into(),
            other => other,
        }
    }

    /// Reads the client's requests while fewer than [`IN_FLIGHT_MAX`] are waiting.
    fn poll_questions(&mut self, cx: &mut Context<'_>) -> Result<(), Error> {
        while !self.is_over && self.in_flight.len() < IN_FLIGHT_MAX {
            let Poll::Ready(message) = self.requests.as_mut().poll_next(cx)? else {
                break;
            };
            let Some(message) = message else {
                self.is_over = true;
                break;
            };
            self.call.received(&message);
            let pb::LeaseKeepAliveRequest { id } = message::decode(message)?;

            access::need_service(self.member(), Consumer::StaleReads)?;
            let view = self.member().view.load();
            // Authentication may have been enabled after the stream was opened.
            self.call.need_user(&view)?;
            self.call
                .permit(&view, |auth, user| auth.may_renew(user, view.leases(), id))?;
            Host::of(&self.call).map_or(Ok(()), |host| host.check_lease(id))?;

            let header = self.member().header(view.revision());
            let permit = admit_now(&*self.call, Cost::Request)?;
            let renewal = Renewal::begin(&self.call.shard, &permit, id);
            let renewal = renewal.map_err(|why| self.noted(why))?;
            self.in_flight.push_back(PendingRenewal {
                id,
                header,
                renewal,
                _permit: permit,
            });
        }
        Ok(())
    }

    /// Collects finished answers from the front of the queue.
    fn poll_answers(&mut self, cx: &mut Context<'_>) -> Encoder {
        let mut answers = Encoder::default();
        while self.failed.is_none()
            && answers.len() < PIECE_BYTES
            && let Some(front) = self.in_flight.front_mut()
            && let Poll::Ready(answer) = front.renewal.poll(self.call.member(), front.id, cx)
        {
            let PendingRenewal { id, header, .. } =
                self.in_flight.pop_front().expect("the front was just seen");
            match answer {
                Ok(ttl) => answers.push(&pb::LeaseKeepAliveResponse { header, id, ttl }, &[]),
                Err(status) => self.failed = Some(self.noted(status)),
            }
        }
        answers
    }
}

impl Stream for KeepAlives {
    type Item = Result<Encoded, Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.failed.is_none()
            && let Err(status) = self.poll_questions(cx)
        {
            self.failed = Some(status);
        }

        let answers = self.poll_answers(cx);
        if !answers.is_empty() {
            return Poll::Ready(Some(Ok(answers.finish())));
        }

        if let Some(status) = self.failed.take() {
            self.in_flight.clear();
            return Poll::Ready(Some(Err(status)));
        }
        if self.is_over && self.in_flight.is_empty() {
            return Poll::Ready(None);
        }
        Poll::Pending
    }
}
