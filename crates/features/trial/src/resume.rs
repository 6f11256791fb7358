//! Gathers the facts for the budget, and finds out whether a watch alone can continue the copy.

use client::cost::{Backlog, bytes_in_use};
use prost::Message as _;
use proto::etcdserverpb::RangeRequest;
use proto::mvccpb::KeyValue;
use state::{EventKind, ReadView};

use crate::budget::{Baseline, Budget, Ending, Permit, Request};
use crate::follow::Trial;
use crate::source::Source;
use crate::{Error, Interruption, history, wall_ms};

/// The search for the copy's last put ends after this many revisions.
const RECENT_REVISIONS: usize = 16;

/// Checks cheaply that the member has the copy's last changes, back to a put. A restored cluster can
/// have the same ID, and pass the same revision with other writes. False: there is no such evidence.
async fn has_same_history(source: &Source, view: &ReadView) -> Result<bool, Interruption> {
    let revisions = view.compact_revision().max(2)..=view.revision();
    for revision in revisions.rev().take(RECENT_REVISIONS) {
        let from = state::Revision {
            main: revision,
            sub: 0,
        };
        let event = view.events(from, revision, 1, 1)?.events.pop();
        let Some(event) = event.filter(|event| !event.key.is_empty()) else {
            break;
        };

        // A deleted key is also absent from most other histories, so its last version is compared.
        let is_deletion = event.kind == EventKind::Delete;
        let first = (revision - i64::from(is_deletion)).max(view.compact_revision());
        for revision in first..=revision {
            let request = RangeRequest {
                key: event.key.clone(),
                revision,
                ..Default::default()
            };
            let ours = view.get(&event.key, revision)?.map(KeyValue::decode);
            if source.read(&request).await?.kvs.pop() != ours.transpose()? {
                return Err(history::differs(&event.key, revision));
            }
        }
        if !is_deletion {
            return Ok(true);
        }
    }
    Ok(view.revision() == 1)
}

impl Trial<'_> {
    /// Stores the budget durably if `change` has changed it.
    pub(crate) fn budget<T>(&self, change: impl FnOnce(&mut Budget, u64) -> T) -> Result<T, Error> {
        let before = self.store.dir.marker().budget;
        let mut budget = before.clone();
        let result = change(&mut budget, wall_ms());
        if budget != before {
            self.store.dir.update(|marker| marker.budget = budget)?;
        }
        Ok(result)
    }

    /// Ends the pending request, if there is one.
    pub(crate) fn settle(&self, failure: Option<&Interruption>) -> Result<(), Error> {
        let ending = match failure {
            None => Ending::Completed,
            Some(Interruption::Unavailable(_)) => Ending::Harmed,
            Some(_) => Ending::Abandoned,
        };
        self.budget(|budget, now_ms| budget.ended(ending, now_ms))
    }

    /// `None`: the copy has to catch up from a snapshot.
    pub(crate) async fn permit_watch(
        &self,
        source: &Source,
    ) -> Result<Option<Permit>, Interruption> {
        let view = self.store.view();
        if !has_same_history(source, &view).await? {
            return Ok(None);
        }

        let baseline = self.store.dir.marker().budget.baseline;
        let has_compacted = source.has_compacted_after(baseline.compacted).await?;
        let seen = self.observe(source).await?;
        let in_use = bytes_in_use(&seen.status);
        let backlog = Backlog {
            revisions: seen.header.revision - view.revision(),
            bytes: baseline.backlog_bytes(seen.header.member_id, in_use, has_compacted),
        };

        let endpoint = source.endpoint().to_string();
        let request = Request::OldWatch(backlog);
        let decision = self.budget(|budget, now_ms| budget.ask(request, &endpoint, now_ms))?;
        if let Err(reason) = &decision {
            tracing::info!(%reason, revisions = backlog.revisions, "catching up from a snapshot");
        }
        Ok(decision.ok())
    }

    /// Records the sizes of all members, because the next watch may go to any of them.
    pub(crate) async fn record_baseline(&self, followed: &Source) -> Result<(), Interruption> {
        let compacted = self.store.view().compact_revision();
        let mut sizes = Vec::new();
        for status in self.survey().await.statuses {
            if let Some(header) = &status.header {
                sizes.push((header.member_id, bytes_in_use(&status)));
            }
        }

        // The sizes must not include a change that the copy could still lose.
        self.reach(self.observe(followed).await?.header.revision)
            .await?;
        self.store.checkpoint()?;
        Ok(self.budget(|budget, _| budget.baseline = Baseline { compacted, sizes })?)
    }
}
