//! Keeps this member's data digests at the latest comparison marks in the log, for peers to query.

use std::collections::VecDeque;

use state::Fact;
use state::digest::{Digest, Mark};
use tokio::sync::watch;

/// Maximum number of marks that are kept. All members of a cluster may compare at the same time. A
/// further mark evicts the oldest, whose comparison is then incomplete and is repeated.
const MARKS_MAX: usize = 8;

/// The digests at the latest comparison marks, with their Raft indexes, oldest first.
#[derive(Default)]
pub(crate) struct RecentDigests(watch::Sender<VecDeque<(u64, Hashing)>>);

enum Hashing {
    /// Not hashed yet. It keeps the data as of the mark in memory.
    Waiting(Box<Mark>),
    Done(Digest),
}

impl RecentDigests {
    /// Takes the marks among the facts of a batch. Does not block.
    pub(crate) fn add(&self, facts: &[Fact]) {
        for fact in facts {
            let Fact::Marked(mark) = fact else { continue };
            self.0.send_modify(|marks| {
                if marks.len() == MARKS_MAX {
                    marks.pop_front();
                }
                marks.push_back((mark.index, Hashing::Waiting(mark.clone())));
            });
        }
    }

    /// Computes the digests, one at a time, on another thread.
    pub(crate) async fn hash_for_ever(&self) {
        let waiting = |marks: &VecDeque<(u64, Hashing)>| {
            marks.iter().rev().find_map(|(_, hashing)| match hashing {
                Hashing::Waiting(mark) => Some(mark.clone()),
                Hashing::Done(_) => None,
            })
        };

        while let Some(mark) = self.wait_for(waiting).await {
            let index = mark.index;
            let Ok(digest) = tokio::task::spawn_blocking(move || mark.digest()).await else {
                return;
            };
            self.0.send_modify(|marks| {
                if let Some((_, hashing)) = marks.iter_mut().find(|(at, _)| *at == index) {
                    *hashing = Hashing::Done(digest);
                }
            });
        }
    }

    /// Waits for the digest at a mark. The caller needs a time limit: a snapshot can skip the mark.
    pub(crate) async fn digest(&self, index: u64) -> Option<Digest> {
        let done = |marks: &VecDeque<(u64, Hashing)>| {
            marks.iter().find_map(|mark| match mark {
                (at, Hashing::Done(digest)) if *at == index => Some(*digest),
                _ => None,
            })
        };
        self.wait_for(done).await
    }

    async fn wait_for<T>(
        &self,
        find: impl Fn(&VecDeque<(u64, Hashing)>) -> Option<T>,
    ) -> Option<T> {
        let mut marks = self.0.subscribe();
        let marks = marks.wait_for(|marks| find(marks).is_some()).await.ok()?;
        find(&marks)
    }
}
