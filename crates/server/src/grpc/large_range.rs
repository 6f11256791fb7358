//! The answer to a large range or transaction of ranges, which is read while it is sent.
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
use super::kv;
use super::status::Status;
use crate::member::Member;
use crate::member::reads::read_failed;

/// Bytes read at once. They take about as long as a few small calls.
pub const PIECE_BYTES: usize = 256 << 10;
/// The view of the range is kept for this long. Later pieces come from newer views, so that a
/// client that does not read keeps no old files and memory. The answer then breaks off if a
/// compaction has removed one of its versions.
const VIEW_KEPT: Duration = Duration::from_secs(60);

/// The pieces of one framed message.
pub struct LargeRange {
    member: Arc<Member>,
    view: Rc<RefCell<Option<Arc<ReadView>>>>,
    letting_go: JoinHandle<()>,
    parts: VecDeque<Part>,
}

/// A part of the message.
pub enum Part {
    Ready(Bytes),
    /// At least one pair.
    Unread(Unread),
}

impl LargeRange {
    pub fn new(member: Arc<Member>, view: Arc<ReadView>, parts: VecDeque<Part>) -> Self {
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
    pub fn pieces(self) -> Pieces {
        Box::pin(stream::unfold(self, async |mut range| {
            // Lets the thread look for requests on other connections, whatever else is ready.
            tokio::task::yield_now().await;
            range.next().map(|piece| (piece, range))
        }))
    }

    fn next(&mut self) -> Option<Result<Piece, Status>> {
        let data = match self.parts.pop_front()? {
            Part::Ready(data) => Ok(data),
            Part::Unread(unread) => self.read_on(unread),
        };
        let messages = usize::from(self.parts.is_empty());
        Some(data.map(|data| Piece { data, messages }))
    }

    /// Reads a piece, and keeps the rest for the next one.
    fn read_on(&mut self, mut unread: Unread) -> Result<Bytes, Status> {
        let view = self.view.borrow().clone();
        let view = view.unwrap_or_else(|| self.member.view.load_full());
        let kvs = view.read_on(&mut unread, PIECE_BYTES);
        if !unread.is_empty() {
            self.parts.push_front(Part::Unread(unread));
        }
        let kvs = kvs.map_err(read_failed)?;
        let mut data =
            BytesMut::with_capacity(kvs.iter().map(|kv| kv::field_bytes(kv.len())).sum());
        kvs.iter().for_each(|kv| kv::put_pair(kv, &mut data));
        Ok(data.freeze())
    }
}

impl Drop for LargeRange {
    fn drop(&mut self) {
        self.letting_go.abort();
    }
}
