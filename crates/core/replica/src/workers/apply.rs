//! The apply worker: owns the replicated state, applies entries in order, publishes once per batch.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;

use proto::raftpb;
use state::{Applied, Event, Fact, HashDone, HashJob, ReadView, State, v2};
use storage::fault::Fault;
use storage::wal::Marker;

use crate::snapshots::{Incoming, Received};
use crate::workers::{DiskSpace, StoreDone, StoreJob};
use crate::{Pressure, Ticket};

/// Committed entries in log order, each with the call on this member that waits for it, if any.
#[derive(Debug, Default)]
pub struct ApplyJob {
    pub entries: Vec<(raftpb::Entry, Option<Ticket>)>,
    /// Whether the job has only a few entries that touch a few keys, and the apply worker has no
    /// other job. It takes microseconds, so the thread that has the job may apply it itself instead
    /// of waking the apply thread.
    pub is_cheap: bool,
    /// See [`crate::DiskReport::suspends_quota`].
    pub suspends_quota: bool,
}

/// Result of a batch, for the replica.
#[derive(Debug, Default)]
pub struct ApplyDone {
    /// Index and term of the last entry applied.
    pub index: u64,
    pub term: u64,
    /// The newest revision.
    pub revision: i64,
    pub facts: Vec<Fact>,
    /// Whether any v2 key has a TTL.
    pub v2_keys_expire: bool,
    /// Size of the history, which the quota limits.
    pub usage: state::quota::Usage,
    /// Size of the entries in bytes. It decides when the next checkpoint is due.
    pub bytes: u64,
    /// Operations on keys, for the metrics.
    pub operations: state::Operations,
    /// Jobs that were applied as this batch.
    pub jobs: usize,
}

/// The state for readers, and the changes since the last publication.
#[derive(Clone)]
pub struct Published {
    pub view: ReadView,
    /// Empty if the changes are too many for memory.
    pub events: Arc<[Event]>,
    /// Number of key changes, even if `events` is empty.
    pub changes: usize,
    /// Changes of v2 keys.
    pub v2: Arc<[v2::Change]>,
}

/// The answer to a waiting call.
#[derive(Debug)]
pub struct Completion {
    pub ticket: Ticket,
    pub applied: Box<Applied>,
}

/// Results of a batch, to be used in this order. First publish, then answer, so that a client with
/// an answer finds its effect in the view. Then report to the replica, so that a read that waits
/// for this index finds the effect too.
pub struct ApplyOutput {
    pub published: Published,
    pub answers: Vec<Completion>,
    pub done: ApplyDone,
}

/// Reports to the replica that a received snapshot has replaced the state.
pub struct Installed {
    /// The new state.
    pub view: Box<ReadView>,
}

impl fmt::Debug for Installed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Installed({:?})", self.view.applied())
    }
}

/// Results of a replaced state, to be used in the order of [`ApplyOutput`].
pub struct Replaced {
    /// The new state, which is ahead of all events published so far.
    pub published: Published,
    /// Calls that waited for a physical compaction. The new state has nothing left to remove for
    /// them.
    pub answers: Vec<Completion>,
    pub done: Installed,
}

/// Result of a job of the store worker.
pub enum Stored {
    /// For the replica, as [`crate::Input::Checkpointed`].
    Checkpoint(Marker),
    /// A checkpoint found no room. It is still due.
    Postponed,
    /// The free space was measured.
    Measured,
    /// A rewrite has ended, with or without a new file.
    Rewrite,
    /// The catalog was checked.
    Scrub { is_corrupt: bool },
    /// A received snapshot has replaced the state.
    Replaced(Box<Replaced>),
}

/// Owner of the replicated state.
pub struct ApplyWorker {
    state: State,
    space: DiskSpace,
    store_busy: bool,
    is_replacing: bool,
    /// Marker for the log, of the running checkpoint.
    marker: Option<Marker>,
    is_hashing: bool,
    /// Physical compactions with waiting calls, and their revisions in ascending order. The calls
    /// are answered when the work is done. The replica limits their number.
    physical: VecDeque<(i64, Completion)>,
}

/// Result of a slice of background work.
#[derive(Debug)]
pub struct Maintained {
    /// Whether there is more to do.
    pub more: bool,
    /// Answers for physical compactions that are done.
    pub answers: Vec<Completion>,
}

impl ApplyWorker {
    pub(crate) fn new(state: State, space: DiskSpace) -> Self {
        ApplyWorker {
            state,
            space,
            store_busy: false,
            is_replacing: false,
            marker: None,
            is_hashing: false,
            physical: VecDeque::new(),
        }
    }

    /// Applies all jobs as one batch.
    ///
    /// # Errors
    /// A fault: this member's state can't be trusted to follow the log any more, so the member must
    /// stop.
    pub fn apply(
        &mut self,
        jobs: impl IntoIterator<Item = ApplyJob>,
    ) -> Result<ApplyOutput, Fault> {
        assert!(
            !self.is_replacing,
            "the effects of these entries would be lost"
        );
        let mut answers = Vec::new();
        let mut events = Vec::new();
        let mut changes = 0;
        let mut v2 = Vec::new();
        let mut done = ApplyDone::default();
        let mut done_jobs = 0;
        let mut jobs = jobs.into_iter().inspect(|_| done_jobs += 1).peekable();
        self.state
            .suspend_quota(jobs.peek().is_some_and(|job| job.suspends_quota));

        for (entry, ticket) in jobs.flat_map(|job| job.entries) {
            let mut applied = self.state.apply(&entry)?;
            assert_eq!(
                applied.index,
                entry.index(),
                "the state applied another entry than it was given"
            );
            done.bytes += entry_bytes(&entry);
            done.operations.add(&applied.tally, ticket.is_some());

            // A batch publishes all its events or none. If none, watchers read them from history.
            changes += applied.changes as usize;
            events.append(&mut applied.events);
            if events.len() != changes || changes > EVENTS_MAX {
                (events, applied.events) = (Vec::new(), Vec::new());
            }
            v2.append(&mut applied.v2);

            // The response to a physical compaction waits until its background work is done.
            let physical = applied.facts.iter().find_map(|fact| match fact {
                Fact::Compacted {
                    revision,
                    physical: true,
                } => Some(*revision),
                _ => None,
            });
            done.facts.append(&mut applied.facts);
            if let Some(ticket) = ticket {
                let answer = Completion {
                    ticket,
                    applied: Box::new(applied),
                };
                match physical {
                    Some(revision) => {
                        assert!(
                            self.physical
                                .back()
                                .is_none_or(|(last, _)| *last < revision),
                            "compactions ascend"
                        );
                        self.physical.push_back((revision, answer));
                    }
                    None => answers.push(answer),
                }
            }
        }

        (done.index, done.term) = self.state.applied();
        done.jobs = done_jobs;
        self.space.applied(done.bytes, &mut self.state);
        let view = self.state.view();
        done.revision = view.revision();
        assert!(
            events
                .last()
                .is_none_or(|last| last.revision.main == done.revision),
            "the events of a batch lead to its view"
        );
        done.v2_keys_expire = view.v2().expiring() > 0;
        done.usage = view.usage();

        Ok(ApplyOutput {
            published: Published {
                view,
                events: events.into(),
                changes,
                v2: v2.into(),
            },
            answers,
            done,
        })
    }

    /// Whether the store worker has a job. It gets no second one meanwhile.
    #[must_use]
    pub fn is_storing(&self) -> bool {
        self.store_busy
    }

    /// The state as it is now, without new events.
    pub fn published(&self) -> Published {
        Published {
            view: self.state.view(),
            events: Arc::new([]),
            changes: 0,
            v2: Arc::new([]),
        }
    }

    /// A job for the store worker that makes everything applied so far durable; `None` while the
    /// worker has another job.
    pub fn checkpoint(&mut self) -> Option<StoreJob> {
        if self.store_busy {
            return None;
        }
        self.store_busy = true;
        assert!(self.marker.is_none(), "one checkpoint at a time");
        let (index, term) = self.state.applied();
        let conf_state = self.state.view().members().conf_state();
        self.marker = Some(Marker {
            index,
            term,
            conf_state,
            restart: false,
        });
        let mut job = self.state.checkpoint();
        if self.space.room().pressure >= Pressure::Tight {
            job.shrink_catalog();
        }
        Some(StoreJob::Checkpoint(job))
    }

    /// Begins to receive the snapshot that `message` announces. `None` while another snapshot
    /// replaces the state. Do not call this before a received snapshot was installed or dropped.
    ///
    /// # Errors
    /// A fault; [`crate::snapshots::ends_member`] says whether this member must stop.
    pub fn receive(&self, message: raftpb::Message) -> Result<Option<Incoming>, Fault> {
        if self.is_replacing {
            return Ok(None);
        }
        Incoming::begin(message, &self.state).map(Some)
    }

    /// A job for the store worker that replaces the state by a received snapshot. `None` while the
    /// worker has another job; the snapshot then stays in `received`. Do not call
    /// [`ApplyWorker::apply`] until the job has come back.
    pub fn install(&mut self, received: &mut Option<Received>) -> Option<StoreJob> {
        if self.store_busy {
            return None;
        }
        let received = received.take()?;
        self.store_busy = true;
        self.is_replacing = true;
        Some(StoreJob::Replace(Box::new(received)))
    }

    /// Takes back a finished job.
    ///
    /// # Errors
    /// A snapshot has replaced the store, and only a restart can load it.
    pub fn stored(&mut self, done: StoreDone) -> Result<Stored, Fault> {
        assert!(self.store_busy, "a job comes back once");
        assert_eq!(
            self.is_replacing,
            matches!(done, StoreDone::Replaced(..)),
            "another job comes back than was issued"
        );
        self.store_busy = false;

        Ok(match done {
            StoreDone::Scrubbed(corruption) => Stored::Scrub {
                is_corrupt: corruption.is_some(),
            },
            StoreDone::Measured(free) => {
                self.space.measured(free, &mut self.state);
                Stored::Measured
            }
            StoreDone::CheckpointPostponed {
                table_bytes, free, ..
            } => {
                self.marker = None;
                self.state.checkpoint_abandoned();
                self.space.set_postponed(Some(table_bytes));
                self.space.measured(free, &mut self.state);
                Stored::Postponed
            }
            StoreDone::Checkpoint(done, free) => {
                let marker = self
                    .marker
                    .take()
                    .expect("a checkpoint was begun with a marker");
                assert_eq!(
                    (marker.index, marker.term),
                    done.applied,
                    "the log is cut to what is durable"
                );
                self.state.checkpointed(done);
                self.space.set_postponed(None);
                self.space.measured(free, &mut self.state);
                Stored::Checkpoint(marker)
            }
            StoreDone::Rewrite(done) => {
                self.state.rewritten(done);
                Stored::Rewrite
            }
            StoreDone::RewriteAbandoned(fault) => {
                self.state.rewrite_abandoned(&fault);
                Stored::Rewrite
            }
            StoreDone::Replaced(received, done, free) => {
                if let Some(fault) = received.state.fault() {
                    return Err(fault.clone());
                }

                self.is_replacing = false;
                let before = self.state.applied().0;
                self.state = received.state;
                self.state.checkpointed(done);
                self.space.set_postponed(None);
                self.space.measured(free, &mut self.state);
                let after = self.state.applied().0;
                assert!(after > before, "a snapshot of {after} replaced {before}");

                let published = self.published();
                Stored::Replaced(Box::new(Replaced {
                    answers: self.physical.drain(..).map(|(_, answer)| answer).collect(),
                    done: Installed {
                        view: Box::new(published.view.clone()),
                    },
                    published,
                }))
            }
        })
    }

    /// Whether [`ApplyWorker::maintain`] has work: dead versions to remove, or a finished
    /// compaction to answer.
    #[must_use]
    pub fn needs_maintenance(&self) -> bool {
        self.state.needs_maintenance() || self.has_finished_compaction()
    }

    /// Runs a slice of the sweep after a compaction: removes at most `budget` dead versions. A
    /// physical compaction is answered when its own work is done, even if later ones have left
    /// more.
    pub fn maintain(&mut self, budget: usize) -> Maintained {
        let more = self.state.maintain(budget);
        if !more {
            self.space.review(&mut self.state);
        }
        let mut answers = Vec::new();
        while self.has_finished_compaction()
            && let Some((_, answer)) = self.physical.pop_front()
        {
            answers.push(answer);
        }
        Maintained { more, answers }
    }

    /// Whether the oldest physical compaction is complete.
    fn has_finished_compaction(&self) -> bool {
        let oldest = self.physical.front();
        oldest.is_some_and(|(revision, _)| self.is_compacted(*revision))
    }

    /// Versions of keys that compactions removed since the start.
    pub fn removed(&self) -> u64 {
        self.state.removed()
    }

    /// Whether the compaction at `revision` is complete: all dead versions are removed, and its
    /// hash is known.
    pub fn is_compacted(&self, revision: i64) -> bool {
        self.state.is_tidy(revision) && !self.state.is_hash_wanted(revision)
    }

    /// A job that computes the hash of a compaction on another thread; `None` if one is running or
    /// none is wanted.
    pub fn hash_job(&mut self) -> Option<HashJob> {
        if self.is_hashing {
            return None;
        }
        let job = self.state.hash_job()?;
        self.is_hashing = true;
        Some(job)
    }

    /// Takes back the result of a [`HashJob`]. [`ApplyWorker::needs_maintenance`] may be true now.
    pub fn hashed(&mut self, done: &HashDone) {
        assert!(self.is_hashing, "a hash comes back once");
        self.is_hashing = false;
        self.state.hashed(done);
    }

    /// Changes the sizes of the store's buffers.
    pub fn resize(&mut self, sizes: &storage::segments::SegmentsOptions) {
        self.state.resize(sizes);
    }

    /// Closes the segment that is being written, if it has dead data. After the next checkpoint a
    /// rewrite can then reach it too.
    pub fn seal_early(&mut self) {
        self.state.seal_early();
    }

    /// A job that rewrites a corrupt or mostly dead segment, or else compresses one with a sequence
    /// below `ripe_below`. `None` if there is none, or while the store worker has another job.
    /// The job fits into the free space, unless it `may_exceed` that.
    pub fn rewrite(
        &mut self,
        live_share_max: f64,
        ripe_below: u64,
        may_exceed: bool,
    ) -> Option<StoreJob> {
        if self.store_busy {
            return None;
        }
        self.space.limit_rewrite(&mut self.state, may_exceed);
        let job = self.state.rewrite(live_share_max);
        let job = job.or_else(|| self.state.pack(ripe_below))?;
        self.store_busy = true;
        Some(StoreJob::Rewrite(job))
    }

    /// A job that makes the next checkpoint smaller, for the idle store worker. See
    /// [`State::shrink_unflushed`].
    pub fn shrink_unflushed(&mut self) -> Option<StoreJob> {
        let job = self.state.shrink_unflushed()?;
        Some(self.issue(StoreJob::Rewrite(job)))
    }

    /// A job that checks the catalog, for the idle store worker.
    pub fn scrub(&mut self) -> StoreJob {
        self.issue(StoreJob::Scrub)
    }

    /// A job that measures the free space, for the idle store worker.
    pub fn measure(&mut self) -> StoreJob {
        self.issue(StoreJob::Measure)
    }

    fn issue(&mut self, job: StoreJob) -> StoreJob {
        assert!(!self.store_busy, "the store worker has a job");
        self.store_busy = true;
        job
    }

    pub(crate) fn space(&self) -> &DiskSpace {
        &self.space
    }

    /// See [`State::tend`].
    pub fn tend(&mut self) {
        self.state.tend();
    }

    /// See [`State::seal_sparse`].
    pub fn seal_sparse(&mut self, live_share_max: f64) -> bool {
        self.state.seal_sparse(live_share_max)
    }

    /// See [`State::seal_corrupt`].
    pub fn seal_corrupt(&mut self) -> bool {
        self.state.seal_corrupt()
    }

    /// Read access to the whole state, for the parts that a view does not have.
    pub fn state(&self) -> &State {
        &self.state
    }
}

/// Most events of a batch. Watchers read those of a larger one from the history.
const EVENTS_MAX: usize = 16_384;
/// Estimated bytes of an entry besides its data.
const ENTRY_OVERHEAD: u64 = 32;

/// The size of an entry in [`ApplyDone::bytes`].
pub(crate) fn entry_bytes(entry: &raftpb::Entry) -> u64 {
    entry.data().len() as u64 + ENTRY_OVERHEAD
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use proto::etcdserverpb as pb;
    use storage::disk::MemDisk;
    use storage::segments::SegmentsOptions;

    use super::*;

    fn worker() -> ApplyWorker {
        let disk = Arc::new(MemDisk::new());
        let options = SegmentsOptions::default();
        let state = State::create(state::Params::default(), disk, "data", options);
        ApplyWorker::new(state.expect("an empty disk"), DiskSpace::default())
    }

    /// Puts `a` until the store is at `revision`.
    fn put_until(worker: &mut ApplyWorker, revision: i64) {
        while worker.published().view.revision() < revision {
            let put = pb::PutRequest {
                key: "a".into(),
                ..Default::default()
            };
            let request = pb::InternalRaftRequest {
                put: Some(put),
                ..Default::default()
            };
            assert!(apply(worker, request, None).is_empty());
        }
    }

    fn compact(worker: &mut ApplyWorker, revision: i64, waits: Option<Ticket>) -> Vec<Ticket> {
        let compaction = Some(pb::CompactionRequest {
            revision,
            physical: waits.is_some(),
        });
        let request = pb::InternalRaftRequest {
            compaction,
            ..Default::default()
        };
        apply(worker, request, waits)
    }

    fn apply(
        worker: &mut ApplyWorker,
        request: pb::InternalRaftRequest,
        ticket: Option<Ticket>,
    ) -> Vec<Ticket> {
        let entry = raftpb::Entry {
            term: Some(1),
            index: Some(worker.state().applied().0 + 1),
            data: Some(request.encode_to_vec().into()),
            ..Default::default()
        };
        let job = ApplyJob {
            entries: vec![(entry, ticket)],
            is_cheap: false,
            suspends_quota: false,
        };
        let output = worker.apply([job]).expect("no fault");
        output.answers.into_iter().map(|a| a.ticket).collect()
    }

    fn hash_all(worker: &mut ApplyWorker) {
        while let Some(job) = worker.hash_job() {
            worker.hashed(&job.run().expect("no fault"));
        }
    }

    fn maintain(worker: &mut ApplyWorker, budget: usize) -> Vec<Ticket> {
        let maintained = worker.maintain(budget);
        maintained.answers.into_iter().map(|a| a.ticket).collect()
    }

    /// Such a call was answered only when a later compaction had something to remove (difftest seed
    /// 77, episode 22).
    #[test]
    fn a_physical_compaction_is_answered_even_when_there_is_nothing_to_tidy() {
        let mut worker = worker();
        put_until(&mut worker, 2);
        assert!(compact(&mut worker, 2, Some(Ticket(7))).is_empty());
        assert!(!worker.needs_maintenance(), "the hash is not there");
        hash_all(&mut worker);
        assert!(worker.needs_maintenance());
        assert_eq!(maintain(&mut worker, 10), [Ticket(7)]);
        assert!(!worker.needs_maintenance());
    }

    #[test]
    fn a_physical_compaction_does_not_wait_for_the_work_of_later_ones() {
        let mut worker = worker();
        put_until(&mut worker, 20);
        // Three versions are dead at 5.
        assert!(compact(&mut worker, 5, Some(Ticket(1))).is_empty());
        assert!(compact(&mut worker, 19, None).is_empty());
        assert!(compact(&mut worker, 20, Some(Ticket(2))).is_empty());
        hash_all(&mut worker);
        assert!(maintain(&mut worker, 2).is_empty());
        assert_eq!(maintain(&mut worker, 1), [Ticket(1)]);
        assert_eq!(maintain(&mut worker, 100), [Ticket(2)]);
        assert!(!worker.needs_maintenance());
    }
}
