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
use state::{ReadView, Unread};
use tokio::task::JoinHandle;

use super::body::{Piece, Pieces};
use super::call::Call;
use super::draft::{self, Draft, Part};
use super::frame;
use super::invoke::Answer;
use super::status::Status;
use crate::member::Member;
use crate::member::reads::read_failed;

/// Bytes read at once. They take about as long as a few small calls.
const PIECE_BYTES: usize = 256 << 10;
/// The view of the range is kept for this long. Later pieces come from newer views, so that a
/// client that does not read keeps no old files and memory. The answer then breaks off if a
/// compaction has passed its revision.
const VIEW_KEPT: Duration = Duration::from_secs(60);

/// Frames a draft that was made of this view.
pub fn answer(call: &Call, view: Arc<ReadView>, draft: Draft) -> Result<Answer, Status> {
    draft::check_length(draft.length)?;
    let (length, mut parts) = (frame::PREFIX_BYTES + draft.length, draft.parts);
    let mut start = BytesMut::with_capacity(length.min(PIECE_BYTES));
    frame::put_prefix(&mut start, draft.length);
    take_ready(&mut parts, &mut start);
    if parts.is_empty() {
        return Ok(Answer::Whole(start.freeze()));
    }
    parts.push_front(Part::Ready(start.freeze()));
    let range = LargeRange::new(call.member().clone(), view, parts);
    Ok(Answer::Large(length, range.pieces()))
}

/// Moves the parts before the next unread pair.
fn take_ready(parts: &mut VecDeque<Part>, to: &mut BytesMut) {
    while let Some(Part::Ready(data)) = parts.front() {
        to.extend_from_slice(data);
        parts.pop_front();
    }
}

/// The pieces of one framed message.
struct LargeRange {
    member: Arc<Member>,
    view: Rc<RefCell<Option<Arc<ReadView>>>>,
    letting_go: JoinHandle<()>,
    parts: VecDeque<Part>,
}

impl LargeRange {
    fn new(member: Arc<Member>, view: Arc<ReadView>, parts: VecDeque<Part>) -> Self {
        let view = Rc::new(RefCell::new(Some(view)));
        let kept = view.clone();
        let letting_go = tokio::task::spawn_local(async move {
            tokio::time::sleep(VIEW_KEPT).await;
            kept.take();
        });
        LargeRange {
            member,
            view,
            letting_go,
            parts,
        }
    }

    /// Makes the pieces while the client reads.
    fn pieces(self) -> Pieces {
        Box::pin(stream::unfold(self, async |mut range| {
            // Lets the thread look for requests on other connections, whatever else is ready.
            tokio::task::yield_now().await;
            range.next().map(|piece| (piece, range))
        }))
    }

    fn next(&mut self) -> Option<Result<Piece, Status>> {
        let data = match self.parts.pop_front()? {
            Part::Ready(data) => Ok(data),
            Part::Unread(unread, number) => self.read_on(unread, number),
        };
        let messages = usize::from(self.parts.is_empty());
        Some(data.map(|data| Piece { data, messages }))
    }

    /// Reads a piece, and keeps the rest for the next one.
    fn read_on(&mut self, mut unread: Unread, number: u32) -> Result<Bytes, Status> {
        let view = self.view.borrow().clone();
        let view = view.unwrap_or_else(|| self.member.view.load_full());
        let kvs = view.read_on(&mut unread, PIECE_BYTES);
        if !unread.is_empty() {
            self.parts.push_front(Part::Unread(unread, number));
        }
        let mut data = BytesMut::new();
        draft::put_pairs(number, &kvs.map_err(read_failed)?, &mut data);
        take_ready(&mut self.parts, &mut data);
        Ok(data.freeze())
    }
}

impl Drop for LargeRange {
    fn drop(&mut self) {
        self.letting_go.abort();
    }
}
