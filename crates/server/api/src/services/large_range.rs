//! An answer with many pairs, which is read while it is sent.
//!
//! So it needs little memory, and the thread answers other calls meanwhile. The client receives one
//! message, as always: its length is known before the values are read.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::stream;
use member::Error;
use member::Member;
use proto::error;
use state::{RangeCursor, ReadView};
use tokio::task::JoinHandle;

use super::disk_read::{self, PIECE_BYTES};
use super::lazy_response::{self, LazyResponse, Part};
use crate::admission::Permit;
use crate::call::Call;
use crate::message::{ChunkStream, Encoded, MemoryGuard, Response};

/// The view of the range is kept for this long. Later pieces come from newer views, so that a
/// client that does not read keeps no old files and memory. The answer then breaks off if a
/// compaction has passed its revision. The answer to a write can use no newer view: it breaks off
/// if the client reads nothing during one such period.
const VIEW_KEPT: Duration = Duration::from_secs(60);

/// Answers with a response that was begun in this view.
pub(crate) fn answer(
    call: &Call,
    view: Arc<ReadView>,
    (begun, permit): (LazyResponse, Permit),
) -> Result<Response, Error> {
    let LazyResponse {
        length, mut parts, ..
    } = begun;
    lazy_response::check_length(length)?;
    if parts.iter().all(|part| matches!(part, Part::Ready(_))) {
        let whole = Encoded::written(length, |to| take_ready(&mut parts, to));
        return Ok(Response::Whole(whole.holding(permit.into_hold())));
    }
    let mut start = BytesMut::with_capacity(length.min(PIECE_BYTES));
    take_ready(&mut parts, &mut start);
    parts.push_front(Part::Ready(start.freeze()));
    let range = LargeRange::new(call, view, parts, permit.into_hold());
    Ok(Response::Large(length, range.pieces()))
}

/// Moves the parts before the next unread pair.
fn take_ready(parts: &mut VecDeque<Part>, to: &mut BytesMut) {
    while let Some(Part::Ready(data)) = parts.front() {
        to.extend_from_slice(data);
        parts.pop_front();
    }
}

/// The pieces of one message.
struct LargeRange {
    rest: Rc<RefCell<Rest>>,
    letting_go: JoinHandle<()>,
    hold: MemoryGuard,
}

/// The parts that are not sent yet, and where they are read.
struct Rest {
    member: Arc<Member>,
    view: Option<Arc<ReadView>>,
    parts: VecDeque<Part>,
    /// Whether the client has read a piece since [`Rest::let_go`].
    has_moved: bool,
    is_given_up: bool,
}

impl LargeRange {
    fn new(call: &Call, view: Arc<ReadView>, parts: VecDeque<Part>, hold: MemoryGuard) -> Self {
        let rest = Rc::new(RefCell::new(Rest {
            member: call.member().clone(),
            view: Some(view),
            parts,
            has_moved: false,
            is_given_up: false,
        }));
        let kept = rest.clone();
        let letting_go = tokio::task::spawn_local(async move {
            loop {
                tokio::time::sleep(VIEW_KEPT).await;
                kept.borrow_mut().let_go();
            }
        });
        LargeRange {
            rest,
            letting_go,
            hold,
        }
    }

    /// Makes the pieces while the client reads.
    fn pieces(self) -> ChunkStream {
        Box::pin(stream::unfold(self, async |range| {
            // Lets the thread look for requests on other connections, whatever else is ready.
            tokio::task::yield_now().await;
            let part = range.rest.borrow_mut().next()?;
            let piece = match part {
                Ok(Part::Ready(data)) => Ok(data),
                Ok(Part::RangeCursor(cursor, number)) => range.read_on(cursor, number).await,
                Err(error) => Err(error),
            };
            let piece = piece.map(|piece| range.hold.clone().attach(piece));
            Some((piece, range))
        }))
    }

    /// Reads a piece, and keeps the rest for the next one.
    async fn read_on(&self, cursor: RangeCursor, number: u32) -> Result<Bytes, Error> {
        let member = self.rest.borrow().member.clone();
        let view = self.rest.borrow().view.clone();
        let view = view.unwrap_or_else(|| member.view.load_full());
        let read = move |cursor: &mut _| view.read_on(cursor, PIECE_BYTES);
        let (kvs, cursor) = disk_read::next_piece(&member, cursor, read).await?;

        let parts = &mut self.rest.borrow_mut().parts;
        if !cursor.is_empty() {
            parts.push_front(Part::RangeCursor(cursor, number));
        }
        let mut data = BytesMut::new();
        lazy_response::put_pairs(number, &kvs?, &mut data);
        take_ready(parts, &mut data);
        Ok(data.freeze())
    }
}

impl Rest {
    /// See [`VIEW_KEPT`].
    fn let_go(&mut self) {
        self.view = None;
        let keeps_files =
            |part: &Part| matches!(part, Part::RangeCursor(cursor, _) if cursor.keeps_files());
        if !std::mem::take(&mut self.has_moved) && self.parts.iter().any(keeps_files) {
            self.parts.clear();
            self.is_given_up = true;
        }
    }

    fn next(&mut self) -> Option<Result<Part, Error>> {
        self.has_moved = true;
        if std::mem::take(&mut self.is_given_up) {
            return Some(Err(Error::from(&error::TIMEOUT)));
        }
        self.parts.pop_front().map(Ok)
    }
}

impl Drop for LargeRange {
    fn drop(&mut self) {
        self.letting_go.abort();
    }
}

#[cfg(test)]
mod tests {
    use futures_util::StreamExt as _;
    use prost::Message as _;
    use proto::etcdserverpb as pb;
    use proto::methods::Method;
    use proto::raftpb::Entry;
    use replica::Ticket;
    use replica::workers::ApplyJob;

    use super::lazy_response::ResponseEncoder;
    use super::*;
    use crate::admission::{Cost, admit_now};
    use crate::call::tests::call;

    /// The answer to a deletion of ten large pairs.
    fn deletion() -> ChunkStream {
        let mut requests = vec![pb::InternalRaftRequest::default(); 11];
        for (key, request) in (b'a'..).zip(&mut requests[..10]) {
            request.put = Some(pb::PutRequest {
                key: vec![key].into(),
                value: vec![0; PIECE_BYTES].into(),
                ..Default::default()
            });
        }
        requests[10].delete_range = Some(pb::DeleteRangeRequest {
            key: "a".into(),
            range_end: "z".into(),
            prev_kv: true,
        });
        let entries = (1..).zip(requests).map(|(index, request)| {
            let entry = Entry {
                term: Some(1),
                index: Some(index),
                data: Some(request.encode_to_vec().into()),
                ..Default::default()
            };
            (entry, Some(Ticket(index)))
        });
        let job = ApplyJob {
            entries: entries.collect(),
            is_cheap: false,
            suspends_quota: false,
        };
        let mut apply = member::testing::parts().booted.apply;
        let mut output = apply.apply([job]).expect("no fault");
        let view = Arc::new(output.published.view);
        let deferred = &mut output.answers[10].applied.deferred;
        let draft = ResponseEncoder::new(&view, usize::MAX).deletion(&Default::default(), deferred);
        let call = call(Method::DeleteRange, &[]);
        let permit = admit_now(&call, Cost::Response { bytes: 0, kept: 0 }).expect("no limit");
        match answer(&call, view, (draft.expect("a draft"), permit)) {
            Ok(Response::Large(_, pieces)) => pieces,
            _ => panic!("no large answer"),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_answer_to_a_write_waits_for_a_slow_client_but_not_for_one_that_stopped() {
        let read = async |pause| {
            let mut pieces = deletion();
            while let Some(piece) = pieces.next().await {
                piece?;
                tokio::time::sleep(pause).await;
            }
            Ok(())
        };
        let tasks = tokio::task::LocalSet::new();
        assert_eq!(tasks.run_until(read(VIEW_KEPT * 3 / 4)).await, Ok(()));
        let late = Error::from(&error::TIMEOUT);
        assert_eq!(tasks.run_until(read(VIEW_KEPT * 3)).await, Err(late));
    }
}
