//! Sends and installs snapshots. Their format: [`crate::snapshots`].

use proto::raftpb;
use storage::fault::{Diagnosis, Fault, FaultKind};
use storage::planted;
use storage::wal::Marker;

use super::Replica;
use crate::raft_core::Ready;
use crate::workers::{Installed, LogJob};
use crate::{Effect, snapshots};

/// An accepted snapshot whose installation is under way. Raft gets no ticks and no messages
/// meanwhile: its log begins after entries that the state does not have yet. This lasts for one
/// commit of the catalog and one log write.
#[derive(Debug)]
pub(super) struct Installing {
    position: (u64, u64),
    /// Number of the ready that completes the installation.
    number: u64,
    /// Restarts the log after the snapshot, with the messages to send afterwards. Issued when the
    /// store is in place.
    job: Option<LogJob>,
}

impl Replica {
    /// Reports the result to raft when no other snapshot to this member is in flight. A receiver
    /// drops one snapshot when the next begins. If raft heard of the first one's failure it would
    /// send another, which would replace the one that is arriving, and so on.
    pub(super) fn snapshot_sent(&mut self, to: u64, is_sent: bool) {
        let Some(count) = self.sending.get_mut(&to) else {
            return;
        };
        *count -= 1;
        if *count == 0 {
            self.sending.remove(&to);
            self.core.report_snapshot(to, is_sent);
        }
    }

    /// Gives a received snapshot to raft after everything committed before it is applied. Otherwise
    /// raft would see older membership changes after those of the snapshot.
    pub(super) fn offer_snapshot(&mut self, effects: &mut Vec<Effect>) {
        let Some(message) = &self.received else {
            return;
        };
        let (index, _) = snapshots::position(message);
        let is_late = index <= self.applied;
        if !is_late && (self.apply_jobs > 0 || !self.apply_backlog.is_empty()) {
            return;
        }

        let message = self.received.take().expect("it was just seen");
        if !is_late {
            let taken = self.core.receive(&message);
            assert_eq!(
                taken,
                Ok(()),
                "a snapshot asks for nothing that was promised"
            );
        }

        // Raft ignores a snapshot that is stale, comes from a former leader, or covers only entries
        // that the log already has.
        if !self.core.has_snapshot() {
            effects.push(Effect::DropSnapshot);
        }
    }

    /// Raft has accepted a snapshot, and its log now begins after it. Replaces the store first,
    /// then the log on disk, then sends the messages that wait for both.
    pub(super) fn install(
        &mut self,
        ready: Ready,
        snapshot: (u64, u64, raftpb::ConfState),
        effects: &mut Vec<Effect>,
    ) {
        let (index, term, conf_state) = snapshot;
        assert!(self.installing.is_none(), "one installation at a time");
        assert!(
            self.apply_jobs == 0 && index > self.applied,
            "a snapshot of {index} while {} is applied, and {} batches under way",
            self.applied,
            self.apply_jobs
        );

        // The snapshot may contain the pending conditional changes, so they must not fail as
        // overtaken.
        self.conditions.clear();
        self.disk.log_replaced();
        self.apply_backlog.clear();
        self.unapplied_bytes = 0;

        let job = LogJob {
            number: ready.number,
            hard_state: ready.hard_state,
            must_sync: true,
            restart: Some(Box::new(Marker {
                index,
                term,
                conf_state,
                restart: true,
            })),
            messages: ready.messages_durable,
            ..LogJob::default()
        };
        self.installing = Some(Installing {
            position: (index, term),
            number: ready.number,
            job: Some(job),
        });
        effects.push(Effect::InstallSnapshot);
    }

    /// The store is replaced. Restarts the log on disk.
    pub(super) fn installed(&mut self, installed: &Installed, effects: &mut Vec<Effect>) {
        let view = &installed.view;
        let installing = self
            .installing
            .as_mut()
            .expect("an installation is under way");
        assert_eq!(
            installing.position,
            view.applied(),
            "another snapshot was installed than raft has taken"
        );

        let of_raft = self.core.conf_state();
        let of_state = view.members().conf_state();
        if of_raft != of_state {
            let message = format!(
                "the snapshot of entry {} has the members {of_state:?}, but was announced with {of_raft:?}; \
                 this member has diverged from its cluster.",
                installing.position.0
            );
            return self.stop(
                Fault::new(FaultKind::Corrupted, message).diagnosed(Diagnosis::Corrupt),
                effects,
            );
        }

        let job = installing.job.take().expect("an installation ends once");
        assert!(
            self.persist_jobs.back() < Some(&job.number),
            "raft has gone on during the installation"
        );
        self.persist_jobs.push_back(job.number);
        effects.push(Effect::Persist(job));

        effects.push(Effect::MembersChanged);
        self.core.set_witness(view.members().witness());
        self.revision = view.revision();
        planted!(SnapshotForgetsLeases => return);
        self.duties.restore(view);
    }

    /// The log on disk has restarted. Raft resumes.
    pub(super) fn finish_install(&mut self, number: u64) {
        let done = self
            .installing
            .take_if(|installing| installing.job.is_none() && installing.number <= number);
        let Some(Installing {
            position: (index, term),
            ..
        }) = done
        else {
            return;
        };
        assert!(
            self.apply_jobs == 0 && index > self.applied,
            "entries were applied during the installation"
        );

        self.core.applied(index, term);
        self.applied = index;
        self.checkpoint.index = index;
        self.checkpoint.bytes = 0;
    }
}
