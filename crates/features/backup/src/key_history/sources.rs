//! Reads changes from the backups, and from the history that a state still has.
//!
//! The log has requests, not their effects: a transaction depends on other keys, and any request
//! on permissions. So it is replayed as in a restore, from one full backup to the next.

use bytes::Bytes;
use prost::Message as _;
use proto::etcdserverpb::InternalRaftRequest;
use proto::mvccpb::KeyValue;
use state::{Event, ReadError, ReadView, Revision};
use storage::fault::{Fault, FaultKind};

use super::{Attribution, Revisions, Search};
use crate::evidence::HashEvidence;
use crate::replay::{Observer, Step};
use crate::{
    Failure, FullBackup, History, Inventory, Point, Problem, Progress, RestoreContext, Restored,
    Store, Timeline, content,
};

const PAGE_EVENTS: usize = 1_024;
const PAGE_BYTES: usize = 256 << 10;
/// The number of revisions that a view is first read for, and the factor by which it changes.
const FIRST_WINDOW: i64 = 1_024;
const WINDOW_FACTOR: i64 = 4;
/// Less than in a restore, which leaves room for the result. These checkpoints need no sync.
const CHECKPOINT_BYTES: usize = 2 << 20;

/// The newest timeline that can be restored, optionally of one cluster.
#[must_use]
pub fn current_timeline(inventory: &Inventory, cluster_id: Option<u64>) -> Option<Timeline> {
    let mut timelines = inventory.timelines.iter();
    let found = timelines.rfind(|(timeline, history)| {
        cluster_id.is_none_or(|id| id == timeline.cluster_id)
            && !history.is_discarded()
            && history.restorable().is_some()
    });
    found.map(|(timeline, _)| *timeline)
}

/// The stored bytes that a search reads if it does not end early.
#[must_use]
pub fn bytes_to_read(history: &History) -> u64 {
    let parts = history.full_backups().into_iter();
    let parts = parts.flat_map(|full_backup| full_backup.parts);
    let log = history.spans().into_iter();
    let log = log.flat_map(|span| history.chain(span.from.index));
    let objects = parts.chain(log.map(|(object, _)| object));
    objects.map(|object| object.size).sum()
}

/// The last point that the log reaches from a full backup.
fn log_end(history: &History, full_backup: &FullBackup) -> Point {
    let chain = history.chain(full_backup.at.index);
    chain.last().map_or(full_backup.at, |(_, log)| log.last)
}

fn fault(error: ReadError) -> Fault {
    match error {
        ReadError::Fault(fault) => fault,
        ReadError::Rejected(why) => Fault::new(FaultKind::Format, why.to_string()),
    }
}

fn decode(pair: Bytes) -> Result<KeyValue, Fault> {
    KeyValue::decode(pair).map_err(|why| Fault::new(FaultKind::Corrupted, why.to_string()))
}

impl Search {
    /// Reads a timeline of `inventory`, newest full backup first, until the result is complete.
    ///
    /// # Errors
    /// As [`crate::restore`], but a missing or corrupt object only causes a warning and a gap.
    pub fn read_backups(
        &mut self,
        store: &dyn Store,
        inventory: &Inventory,
        timeline: Timeline,
        context: &mut RestoreContext<'_>,
    ) -> Result<(), Failure> {
        let mut history = inventory.timelines[&timeline].clone();
        let mut full_backups = history.full_backups();
        self.timeline = Some((timeline.number, inventory.timelines.len() > 1));

        let log = history.segments().map(|(_, segment)| segment.last);
        for point in log.chain(full_backups.iter().map(|full_backup| full_backup.at)) {
            self.note_time(&point);
        }

        while let Some(full_backup) = full_backups.pop() {
            // An older log is the better source for all revisions that it reaches.
            let older = full_backups.last();
            let first = older.map_or(0, |older| log_end(&history, older).revision + 1);
            self.read_full_backup(store, &mut history, &full_backup, first, context)?;
        }

        if self.contradicts_current() {
            let what = format!(
                "timeline {} contradicts the cluster's data, so it is from an earlier cluster \
                 with the same ID. `quorate keys history --timeline` reads the backups alone",
                timeline.number
            );
            return Err(Failure::Wrong(Problem { what, good: None }));
        }
        let mismatch = history.trial_mismatch();
        self.warnings.extend(mismatch.map(|why| why.to_string()));
        Ok(())
    }

    fn note_time(&mut self, point: &Point) {
        if point.time_ms < self.query.since_ms {
            self.too_old = self.too_old.max(point.revision);
        }
    }

    /// Reads the history in a full backup from revision `first` on, and the log after the backup.
    fn read_full_backup(
        &mut self,
        store: &dyn Store,
        history: &mut History,
        full_backup: &FullBackup,
        first: i64,
        context: &mut RestoreContext<'_>,
    ) -> Result<(), Failure> {
        let start = full_backup.at.revision;
        let end = log_end(history, full_backup);
        let logged = self.missing(start + 1..=end.revision);
        if logged.is_none() && self.missing(first..=start).is_none() {
            return Ok(());
        }

        let mut restored = match self.load(store, history, full_backup, context) {
            Err(Failure::Broken(problem)) => {
                self.warnings.push(problem.what);
                return Ok(());
            }
            loaded => loaded?,
        };
        self.read_view(&restored.view(), first, context.progress)?;

        if let Some(logged) = logged {
            let wants = |at: &Point, _| at.revision < *logged.end();
            restored.checkpoint_bytes = CHECKPOINT_BYTES;
            restored.follow(store, history, end.index, &wants, self, context)?;
            self.cover(start + 1..=restored.at.revision);
            self.warnings.append(&mut restored.bypassed);
            self.warnings.dedup();
        }
        Ok(())
    }

    fn load(
        &mut self,
        store: &dyn Store,
        history: &History,
        full_backup: &FullBackup,
        context: &mut RestoreContext<'_>,
    ) -> Result<Restored, Failure> {
        let head = HashEvidence::read(store, &full_backup.head)?;
        if let Some(finding) = head.suspicion(history) {
            let warning = format!("{} may have wrong data: {finding}", head.object);
            self.warnings.push(warning);
        }
        Restored::from_full_backup(store, full_backup, &head, context)
    }

    /// Calls [`Search::set_current`] for a member's own data.
    ///
    /// # Errors
    /// A fault of the view's files.
    pub fn read_current(&mut self, view: &ReadView) -> Result<(), Fault> {
        if let Some(pair) = self.first_pair(view)? {
            self.set_current(pair, view.revision());
        }
        Ok(())
    }

    fn first_pair(&self, view: &ReadView) -> Result<Option<KeyValue>, Fault> {
        let mut request = self.query.range(0);
        request.limit = 1;
        let mut found = view.range(&request).map_err(fault)?;
        found.kvs.pop().map(decode).transpose()
    }

    /// Reads the missing revisions from `first` on, as far as the view has them.
    ///
    /// # Errors
    /// A fault of the view's files, or of `progress`.
    pub fn read_view(
        &mut self,
        view: &ReadView,
        first: i64,
        progress: Progress<'_>,
    ) -> Result<(), Fault> {
        if let Some(pair) = self.first_pair(view)? {
            self.cover_unchanged(&pair, view.revision());
        }

        let compacted = view.compact_revision();
        self.read_revisions(view, first.max(compacted + 1)..=view.revision(), progress)?;

        if self.missing(first..=compacted).is_none() {
            return Ok(());
        }
        let survivors = view.range_head(&self.query.range(compacted), PAGE_BYTES);
        let (head, mut cursor) = survivors.map_err(fault)?;
        let mut page = head.kvs;
        loop {
            for pair in page {
                self.add_survivor(&decode(pair)?, compacted);
            }
            if cursor.is_empty() {
                return Ok(());
            }
            progress(0)?;
            page = view.read_on(&mut cursor, PAGE_BYTES).map_err(fault)?;
        }
    }

    /// Goes back in growing windows, because the newest revisions often suffice. For few keys, the
    /// index names their changes, and the history of other keys is not read.
    fn read_revisions(
        &mut self,
        view: &ReadView,
        revisions: Revisions,
        progress: Progress<'_>,
    ) -> Result<(), Fault> {
        let range = self.query.range(0);
        let keys = [(&range.key[..], &range.range_end[..])];
        let mut width = FIRST_WINDOW;
        while let Some(run) = self.missing(revisions.clone()) {
            progress(0)?;
            let last = *run.end();
            let window = (last - width + 1).max(*run.start())..=last;
            let length = last - window.start() + 1;

            match view.events_in(&keys, window.clone(), PAGE_EVENTS, PAGE_BYTES)? {
                Some(page) if page.next.main > last => self.add_events(view, &page.events)?,
                // A page has the oldest changes, and at least one whole revision.
                Some(_) => {
                    width = (length / WINDOW_FACTOR).max(1);
                    continue;
                }
                None => self.read_events(view, &window, progress)?,
            }
            self.cover(window);
            width = width.saturating_mul(WINDOW_FACTOR);
        }
        Ok(())
    }

    fn read_events(
        &mut self,
        view: &ReadView,
        run: &Revisions,
        progress: Progress<'_>,
    ) -> Result<(), Fault> {
        let mut next = Revision {
            main: *run.start(),
            sub: 0,
        };
        while next.main <= *run.end() {
            progress(0)?;
            let page = view.events(next, *run.end(), PAGE_EVENTS, PAGE_BYTES);
            let page = page.map_err(fault)?;
            self.add_events(view, &page.events)?;
            next = page.next;
        }
        Ok(())
    }

    fn add_events(&mut self, view: &ReadView, events: &[Event]) -> Result<(), Fault> {
        for event in events {
            if self.query.selects(&event.key) {
                let previous = view.get(&event.key, event.revision.main - 1)?;
                let previous = previous.map(decode).transpose()?;
                self.add_event(&decode(event.kv.clone())?, previous.as_ref());
            }
        }
        Ok(())
    }
}

impl Observer for Search {
    fn changed(&mut self, step: &Step<'_>) -> Result<(), Fault> {
        let revision = step.at.revision;
        self.note_time(step.at);

        // An entry with very many changes leaves its events to the history.
        let is_large = step.events.is_empty();
        let is_selected = |event: &Event| self.query.selects(&event.key);
        if !(is_large || step.events.iter().any(is_selected)) || !self.wants(revision) {
            return Ok(());
        }

        let view = step.state.view();
        if is_large {
            self.read_events(&view, &(revision..=revision), &mut |_| Ok(()))?;
        } else {
            self.add_events(&view, step.events)?;
        }
        if let Some(entry) = self.entries.get_mut(&revision) {
            entry.attribution = Some(attribution(step));
        }
        Ok(())
    }
}

fn attribution(step: &Step<'_>) -> Attribution {
    let time_ms = step.at.time_ms;
    // A trial builds its own requests, as root, from events that it may receive much later.
    if step.at.is_from_trial() {
        return Attribution {
            time_ms,
            is_upper_bound: true,
            ..Attribution::default()
        };
    }

    let data = step.entry.data.clone().unwrap_or_default();
    let request = InternalRaftRequest::decode(data.clone()).ok();
    let request = request.or_else(|| proto::nested::raft_request(data));
    let request = request.unwrap_or_default();
    let ended_lease = request.lease_revoke.map(|revoke| revoke.id);

    // The leader revokes expired leases in root's name, so that name proves nothing there.
    let user = request.header.unwrap_or_default().username;
    let may_be_expiry = ended_lease.is_some() && user == state::auth::ROOT;
    Attribution {
        time_ms,
        is_upper_bound: content::is_late(step.encoded).unwrap_or(true),
        user: Some(user).filter(|user| !user.is_empty() && !may_be_expiry),
        ended_lease,
    }
}
