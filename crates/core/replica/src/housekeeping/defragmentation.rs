//! Defragmentation: releases all unused disk space, for calls that wait for it.
//!
//! Space is released all the time, as segments become mostly dead. A defragmentation releases the
//! rest. It closes the segment that is being written, rewrites segments with only a little dead
//! data, and writes a checkpoint, which removes the old files. It ends in bounded time under any
//! load: it waits only for earlier compactions, and the number of its rewrites is fixed at their
//! start.

use storage::planted;

use super::EAGER_SHARE;
use crate::workers::{ApplyWorker, StoreJob};

/// The requests, and the pass that serves them.
#[derive(Default)]
pub(super) struct Defragmentation {
    /// Number of the newest request.
    asked: u64,
    /// All requests up to this one are answered.
    answered: u64,
    pass: Option<Pass>,
}

struct Pass {
    /// The newest request at the start of the pass. Later requests wait for the next pass, because
    /// their dead data may lie in a segment that this pass has not closed.
    number: u64,
    stage: Stage,
}

enum Stage {
    /// Waits until everything that the compaction at this revision left is marked as dead.
    Sweep { compacted: i64 },
    /// This many rewrites may still follow. `copied` bytes wait for the checkpoint that removes their
    /// old files.
    Rewrite { left: usize, copied: u64 },
    /// The checkpoint that removes the replaced files is running.
    Release,
}

impl Defragmentation {
    pub(crate) fn ask(&mut self, number: u64) {
        let last = self.asked;
        assert!(number > last, "request {number} came after {last}");
        self.asked = number;
    }

    pub(crate) fn is_wanted(&self) -> bool {
        self.asked > self.answered
    }

    /// The next job of the pass, for an idle store worker. `may_rewrite` is false while the disk
    /// has no room for a copy.
    pub(crate) fn next_job(
        &mut self,
        apply: &mut ApplyWorker,
        may_rewrite: bool,
    ) -> Option<StoreJob> {
        let pass = self.pass.get_or_insert_with(|| Pass {
            number: self.asked,
            stage: Stage::Sweep {
                compacted: apply.state().view().compact_revision(),
            },
        });
        match &mut pass.stage {
            Stage::Sweep { compacted } if !apply.state().is_tidy(*compacted) => None,
            Stage::Sweep { .. } => {
                apply.seal_early();
                // A rewrite leaves at most as many segments as it replaces, but small ones are
                // merged again afterwards.
                let left = 2 * apply.state().segments().count();
                pass.stage = Stage::Rewrite { left, copied: 0 };
                apply.checkpoint()
            }
            Stage::Rewrite { left, copied } => {
                if *copied > apply.space().room().headroom_bytes / 4 {
                    *copied = 0;
                    return apply.checkpoint();
                }
                if *left > 0
                    && may_rewrite
                    && let Some(job) = apply.rewrite(EAGER_SHARE, 0, false)
                {
                    *left -= 1;
                    if let StoreJob::Rewrite(rewrite) = &job {
                        *copied += rewrite.bytes();
                    }
                    return Some(job);
                }
                pass.stage = Stage::Release;
                apply.checkpoint()
            }
            Stage::Release => unreachable!("the last checkpoint of the pass is under way"),
        }
    }

    /// Handles a durable checkpoint. If it ended a pass, returns the newest request that the pass
    /// served.
    pub(crate) fn checkpointed(&mut self) -> Option<u64> {
        let is_last = |pass: &mut Pass| matches!(pass.stage, Stage::Release);
        let Pass { number, .. } = self.pass.take_if(is_last)?;
        assert!(
            (self.answered..=self.asked).contains(&number),
            "a pass for request {number}"
        );
        self.answered = number;
        planted!(DefragmentationForgotten => self.answered = self.asked);
        Some(number)
    }
}
