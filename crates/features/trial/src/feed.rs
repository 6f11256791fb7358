//! Receives a watch as fast as etcd sends it, however slowly the copy applies it.
//!
//! etcd parks a watcher that does not read, and scans its whole backlog once it reads again. So a
//! task on another thread moves responses into a queue that overflows to disk. If that task was
//! itself held up, it closes the watch without reading further.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::task::Poll;

use bytes::Bytes;
use prost::Message;
use storage::disk::{File, read_exact_at};
use storage::fault::Fault;
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::directory::{Directory, write_failed};
use crate::follow::PAUSE;
use crate::source::Responses;
use crate::store::Store;
use crate::{Interruption, lock, wall_ms, watch};

/// Responses beyond this size move to the file.
const BATCH_BYTES: usize = 1 << 20;
/// The watch is closed when the file reaches this size.
const FILE_BYTES_MAX: u64 = 2 << 30;
/// The watch is closed after it was left unread for this long.
const UNREAD_MS_MAX: u64 = 1_000;

#[derive(Message)]
struct Batch {
    #[prost(bytes = "bytes", repeated, tag = "1")]
    messages: Vec<Bytes>,
}

struct Queue {
    file: Arc<dyn File>,
    /// Offset and length of the batches in the file, which precede `recent`.
    stored: VecDeque<(u64, u64)>,
    recent: Batch,
    recent_bytes: usize,
    revision: i64,
    end: Option<Interruption>,
}

impl Queue {
    fn push(&mut self, dir: &Directory, message: Bytes) -> Result<(), Interruption> {
        if self.recent_bytes >= BATCH_BYTES {
            let offset = self.stored.back().map_or(0, |(at, length)| at + length);
            if offset >= FILE_BYTES_MAX {
                return Err(Interruption::Behind);
            }

            let bytes = self.recent.encode_to_vec();
            dir.need_space(bytes.len() as u64)?;
            self.file
                .write_at(offset, &bytes)
                .map_err(write_failed(&dir.path))?;
            self.stored.push_back((offset, bytes.len() as u64));
            self.recent.messages.clear();
            self.recent_bytes = 0;
        }

        self.revision = self.revision.max(watch::last_revision(message.clone())?);
        self.recent_bytes += message.len() + size_of::<Bytes>();
        self.recent.messages.push(message);
        Ok(())
    }

    /// Returns the oldest responses, which may be none. Fails once an ended watch has no more.
    fn pop(&mut self) -> Result<Vec<Bytes>, Interruption> {
        if let Some((offset, length)) = self.stored.pop_front() {
            let failed = |error: std::io::Error| Fault::read_failed("the watch queue", &error);
            let mut bytes = vec![0; length as usize];
            read_exact_at(&*self.file, offset, &mut bytes).map_err(failed)?;
            if self.stored.is_empty() {
                self.file.set_len(0).map_err(failed)?;
            }
            return Ok(Batch::decode(Bytes::from(bytes))?.messages);
        }

        self.recent_bytes = 0;
        let messages = std::mem::take(&mut self.recent.messages);
        match self.end.take_if(|_| messages.is_empty()) {
            Some(why) => Err(why),
            None => Ok(messages),
        }
    }
}

struct Shared {
    queue: Mutex<Queue>,
    changed: Notify,
}

impl Shared {
    async fn receive(&self, dir: &Directory, mut responses: Responses) -> Result<!, Interruption> {
        // Unlike the monotonic clock, the wall clock includes a suspension of the machine.
        let mut polled_ms = wall_ms();
        loop {
            let mut next = pin!(timeout(PAUSE, responses.next()));
            let unless_held_up = poll_fn(|context| {
                let before_ms = std::mem::replace(&mut polled_ms, wall_ms());
                if polled_ms.abs_diff(before_ms) > UNREAD_MS_MAX {
                    return Poll::Ready(None);
                }
                next.as_mut().poll(context).map(Some)
            });
            let Ok(received) = unless_held_up.await.ok_or(Interruption::Behind)? else {
                continue;
            };

            let message = received?.ok_or_else(|| {
                Interruption::Unavailable("the member has closed the watch".to_owned())
            })?;
            lock(&self.queue).push(dir, message)?;
            self.changed.notify_one();
        }
    }

    fn end(&self, why: Interruption) {
        lock(&self.queue).end.get_or_insert(why);
        self.changed.notify_one();
    }
}

/// An open watch. Dropping it cancels the watch.
pub(crate) struct Feed {
    shared: Arc<Shared>,
    task: JoinHandle<()>,
}

impl Feed {
    /// The watch delivers all changes after `revision`.
    pub(crate) fn start(
        store: Arc<Store>,
        responses: Responses,
        revision: i64,
    ) -> Result<Feed, Fault> {
        let shared = Arc::new(Shared {
            queue: Mutex::new(Queue {
                file: store.dir.scratch_file()?,
                stored: VecDeque::new(),
                recent: Batch::default(),
                recent_bytes: 0,
                revision,
                end: None,
            }),
            changed: Notify::new(),
        });

        let receiver = shared.clone();
        let task = tokio::spawn(async move {
            let Err(why) = receiver.receive(&store.dir, responses).await;
            receiver.end(why);
        });
        Ok(Feed { shared, task })
    }

    /// The newest revision that has arrived.
    pub(crate) fn revision(&self) -> i64 {
        lock(&self.shared.queue).revision
    }

    /// Cancels the watch. [`Feed::next`] still returns the responses that have arrived.
    pub(crate) fn close(&self, why: Interruption) {
        self.task.abort();
        self.shared.end(why);
    }

    /// Waits for at least one response.
    pub(crate) async fn next(&self) -> Result<Vec<Bytes>, Interruption> {
        loop {
            let messages = lock(&self.shared.queue).pop()?;
            if !messages.is_empty() {
                return Ok(messages);
            }
            self.shared.changed.notified().await;
        }
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        self.task.abort();
    }
}
