//! Sends committed entries to the apply worker in batches, and handles the results.

use state::Fact;
use storage::fault::{Diagnosis, Fault, FaultKind};

use super::Replica;
use super::proposals::request_id;
use crate::workers::{ApplyDone, ApplyJob};
use crate::{Effect, Now, fast_path};

/// Apply jobs in flight: one runs, one is queued so that the worker never idles.
const APPLY_JOBS_MAX: usize = 2;
/// Most entries in one apply job. This bounds the time between two published views.
const APPLY_JOB_ENTRIES_MAX: usize = 4_096;
/// Most entries in a job that may be applied outside the apply thread; see [`fast_path`].
const BRIEF_ENTRIES_MAX: usize = 16;

impl Replica {
    pub(super) fn send_apply_jobs(&mut self, effects: &mut Vec<Effect>) {
        while self.apply_jobs < APPLY_JOBS_MAX && !self.apply_backlog.is_empty() {
            assert!(
                self.installing.is_none(),
                "entries wait for the installation"
            );
            let count = self.apply_backlog.len().min(APPLY_JOB_ENTRIES_MAX);
            let entries: Vec<_> = self
                .apply_backlog
                .drain(..count)
                .map(|entry| {
                    let ticket = request_id(&entry).and_then(|id| self.pending.take(id));
                    (entry, ticket)
                })
                .collect();

            self.apply_jobs += 1;
            let is_cheap = self.apply_jobs == 1
                && entries.len() <= BRIEF_ENTRIES_MAX
                && entries.iter().all(|(entry, _)| fast_path::is_cheap(entry));
            effects.push(Effect::Apply(ApplyJob {
                entries,
                is_cheap,
                suspends_quota: self.stalls.report().suspends_quota,
            }));
        }
    }

    pub(super) fn batch_applied(&mut self, now: Now, done: ApplyDone, effects: &mut Vec<Effect>) {
        assert!(
            (1..=self.apply_jobs).contains(&done.jobs),
            "a batch of {} jobs came back, {} were sent",
            done.jobs,
            self.apply_jobs
        );
        assert!(
            done.index > self.applied,
            "applied index went from {} to {}",
            self.applied,
            done.index
        );
        assert!(
            done.revision >= self.revision,
            "revision went from {} to {}",
            self.revision,
            done.revision
        );

        self.apply_jobs -= done.jobs;
        self.unapplied_bytes -= done.bytes;
        assert_eq!(
            self.unapplied_bytes == 0,
            self.apply_jobs == 0 && self.apply_backlog.is_empty(),
            "the backlog counts each entry once"
        );

        self.applied = done.index;
        self.revision = done.revision;
        self.duties.v2_keys_expire(done.v2_keys_expire);
        self.room.data_bytes = done.usage.counted_bytes;
        self.duties.files_resized(done.usage);
        self.duties.applied(done.index);
        self.checkpoint.bytes += done.bytes;
        self.spare_backlog_after_replay();

        let is_change = |fact: &Fact| matches!(fact, Fact::ConfChanged { .. });
        if done.facts.iter().any(is_change) {
            effects.push(Effect::MembersChanged);
        }
        for fact in &done.facts {
            if let Fact::ConfChanged { change, .. } = fact
                && let Err(why) = self.core.apply_change(change)
            {
                let message = format!(
                    "raft cannot apply the committed membership change {change:?} ({why}); this member \
                         has diverged from its cluster."
                );
                self.stop(
                    Fault::new(FaultKind::Corrupted, message).diagnosed(Diagnosis::Corrupt),
                    effects,
                );
                return;
            }
            if let Fact::WitnessSet(witness) = fact {
                self.core.set_witness(witness.as_ref());
            }
            if matches!(fact, Fact::MemberRemoved { id } if *id == self.config.member.0) {
                self.removed_us = Some(now.monotonic_us);
            }
            self.checkpoint.is_urgent |= matches!(fact, Fact::AlarmRaised { .. });
            self.duties.observe(now, fact);
            self.renewals_applied(fact, effects);
        }
        self.core.applied(done.index, done.term);

        // A new cluster's first entries are its members. After the last of them this member may
        // turn out to be the only voter.
        let raft_state = self.core.raft_state();
        if raft_state.is_own_quorum && raft_state.leader == 0 {
            self.core.campaign();
        }
    }
}
