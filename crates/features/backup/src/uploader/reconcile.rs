//! Reconciles the leader's state with a repository scan: chooses the timeline, detects lost objects
//! and other writers, and plans the cleanup.

use state::ReadView;
use state::lineage::Event;

use super::cursor::Cursor;
use super::timeline::{self, Choice, Writer};
use super::{Now, State, Uploader, UploaderEvent};
use crate::policy::Pause;
use crate::recent_uploads::RepositoryScan;
use crate::trial::Claim;
use crate::{
    Conflict, DAY_MS, History, Inventory, Kind, Point, Policy, Problem, Retention, Span, Timeline,
};

/// Time between listings while a shorter retention awaits the agreement of all voters.
const RETENTION_RECHECK_MS: u64 = 600_000;

/// The reason that a leader uploads nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// The repository is another cluster's.
    Foreign(String),
    /// The encryption options do not match the repository.
    Paused(&'static str),
}

fn lineage_id(view: &ReadView) -> Option<u64> {
    view.lineage()
        .map(|lineage| lineage.id)
        .filter(|id| *id != 0)
}

impl Uploader {
    /// `None` for a trial, which is identified by its term.
    fn lineage_id(&self) -> Option<u64> {
        lineage_id(&self.view).filter(|_| !self.tail.last.is_from_trial())
    }

    /// Whether the cluster is about to get its ID, with the first member that it publishes.
    pub(super) fn awaits_lineage_id(&self) -> bool {
        !self.tail.last.is_from_trial()
            && !self.view.members().members.is_empty()
            && self
                .view
                .lineage()
                .is_some_and(|lineage| lineage.is_pending())
    }

    /// Lists the repository again if a change since the view `earlier` affects the choice of timeline.
    pub(super) fn rescan_after_change(&mut self, earlier: &ReadView) {
        match self.state {
            State::Uploading(..) if lineage_id(earlier) != lineage_id(&self.view) => {
                self.schedule.scan_now()
            }
            // A member that returns from a recovery has discarded the timeline that blocks this one.
            State::Listing(_)
                if earlier.members().members.len() != self.view.members().members.len() =>
            {
                // A listing that is running may predate the marker.
                self.epoch += 1;
                self.tasks.not_before = 0;
            }
            _ => {}
        }
    }

    pub(super) fn is_sole_member(&self) -> bool {
        self.view.members().members.len() == 1
    }

    pub(super) fn choose_timeline(&mut self, inventory: &Inventory) -> Choice {
        // A sole member whose timeline has a later term may run on an old copy of its directory.
        let previous = self.options.previous_timeline.filter(|(timeline, term)| {
            let tip = inventory.timelines.get(timeline).and_then(History::tip);
            !self.is_sole_member() || tip.is_none_or(|tip| tip.term <= *term)
        });
        let writer = Writer {
            cluster_id: self.options.cluster_id,
            lineage_id: self.lineage_id(),
            predates_id: self
                .view
                .lineage()
                .is_some_and(|own| own.event == Event::Upgrade),
            current: self.state.cursor().map(|cursor| cursor.timeline),
            previous: previous.map(|(timeline, _)| timeline),
            is_sole_member: self.is_sole_member(),
        };
        timeline::choose(&timeline::tips(inventory, &mut self.tail, writer), writer)
    }

    /// `others` are the policies of the other voters.
    pub(super) fn scanned(
        &mut self,
        scan: RepositoryScan,
        others: &[Option<Policy>],
        now: Now,
    ) -> Result<(), Obstacle> {
        let inventory = &scan.inventory;
        let choice = self.choose_timeline(inventory);
        let timeline = match choice {
            Choice::Continue(timeline) | Choice::Assume(timeline) | Choice::Begin(timeline) => {
                timeline
            }
            Choice::Foreign(owner) => {
                self.stop_uploading(now);
                return Err(Obstacle::Foreign(format!(
                    "this repository has the backups of cluster {owner:x}, but this is cluster \
                     {:x}; nothing is uploaded. Give each cluster its own --backup-url",
                    self.options.cluster_id
                )));
            }
            Choice::Replaced(successor) => {
                self.stop_uploading(now);
                return Err(Obstacle::Foreign(format!(
                    "this repository has the backups of cluster {:x}, which was recovered from this \
                     one; nothing is uploaded. If you keep that cluster, stop this one's members. If \
                     you have given it up, move the directory {successor} out of the repository",
                    successor.cluster_id
                )));
            }
        };
        let none = History::default();
        let history = inventory.timelines.get(&timeline).unwrap_or(&none);
        let missing_owner = self
            .lineage_id()
            .filter(|id| history.owners().all(|owner| owner != *id))
            .filter(|_| self.schedule.claimed != Some(timeline))
            .map(|lineage| Kind::Owner { lineage });
        if self
            .state
            .cursor()
            .is_some_and(|cursor| cursor.timeline == timeline)
        {
            self.check_for_loss(inventory, history, now);
        } else {
            match self
                .options
                .policy()
                .check_encryption(others, inventory, timeline)
            {
                Ok(()) => {}
                Err(Pause::NoKey) if self.options.settings.allows_unencrypted => {}
                Err(why) => {
                    self.stop_uploading(now);
                    return Err(Obstacle::Paused(why.text()));
                }
            }

            // Another writer may choose an empty timeline at the same moment. So a claim precedes
            // the first upload, and the next listing shows whether it is the only one.
            let claim = if self.tail.last.is_from_trial() {
                let term = self.tail.last.term;
                (choice == Choice::Begin(timeline)).then_some(Kind::Claim { term })
            } else {
                missing_owner.filter(|_| history.tip().is_none())
            };
            if let Some(kind) = claim {
                self.stop_uploading(now);
                self.schedule.claim = Some(Claim::new(inventory, timeline, kind));
                return Ok(());
            }

            let has_vanished = self.options.previous_timeline.is_some_and(|(previous, _)| previous.cluster_id == timeline.cluster_id)
                && self.options.is_directory
                // A timeline that was begun, but never got any data, would still have its claim.
                && (history.objects.is_empty() || self.schedule.claimed == Some(timeline))
                && inventory.timelines.values().all(|other| other.tip().is_none());
            self.start_uploading(timeline, history, now);
            self.schedule.vanished_before = has_vanished.then_some(self.tail.last);
        }
        self.schedule.claim = missing_owner.map(|kind| Claim::existing(timeline, kind));
        let oldest = history.extent().map(|extent| extent.from.index);
        self.schedule
            .vanished_before
            .take_if(|point| oldest.is_some_and(|oldest| oldest < point.index));

        if let Choice::Assume(_) = choice {
            // If it is another cluster's after all, that one warns within hours.
            self.schedule.keep_all_until = now.mono_ms + DAY_MS;
        }
        self.report_conflicts(inventory, timeline, history);
        self.report_gap(inventory, timeline);
        let retention = self.settle_retention(others, inventory, timeline);
        self.plan_cleanup(&scan.into_listed(), timeline, retention, now);
        if self.schedule.retention_override.is_some() {
            self.schedule.scan_at = now.mono_ms + RETENTION_RECHECK_MS;
        }
        Ok(())
    }

    fn stop_uploading(&mut self, now: Now) {
        let leadership = self.state.leadership().expect("only a leader surveys");
        self.enter(State::Listing(leadership));
        self.behind_since.get_or_insert(now.mono_ms);
    }

    fn report_gap(&mut self, inventory: &Inventory, timeline: Timeline) {
        let history = inventory.timelines.get(&timeline);
        let log_end = history
            .and_then(History::log_end)
            .map_or(0, |end| end.index);
        let cursor = self.state.cursor().expect("it has a timeline");
        // A full backup may be ahead of a log that is still being uploaded.
        let passed = if cursor.begins {
            cursor.sent.index
        } else {
            log_end
        };
        let listed = inventory
            .gaps(timeline)
            .into_iter()
            .rfind(|gap| gap.after.index < passed);
        self.schedule.gap = listed.or(self.schedule.gap.filter(|_| !cursor.is_streaming()));
    }

    /// Returns the retention to apply, and has it recorded if it is new.
    fn settle_retention(
        &mut self,
        others: &[Option<Policy>],
        inventory: &Inventory,
        timeline: Timeline,
    ) -> Retention {
        let policy = self.options.policy();
        let periods = policy.effective_retention(others, inventory, timeline);
        let history = inventory.timelines.get(&timeline);
        let (sequence, recorded) = history.and_then(History::recorded_retention).unzip();
        let sequence = sequence.map_or(1, |last| last + 1);
        self.schedule.retention_record =
            (recorded != Some(periods)).then_some(Kind::Retention { sequence, periods });
        self.schedule.retention_override =
            (periods != policy.configured_retention(others)).then_some(periods);
        periods
    }

    fn start_uploading(&mut self, timeline: Timeline, history: &History, now: Now) {
        let leadership = self.state.leadership().expect("only a leader surveys");
        let mut cursor = Cursor::new(timeline, history, &self.tail, now);
        let finding = self.findings.last().max(history.findings().next());
        if let Some(finding) = finding {
            cursor.suspect(finding);
        }
        let is_new = history.objects.keys().all(|object| {
            matches!(
                object.kind,
                Kind::Retention { .. } | Kind::Claim { .. } | Kind::Owner { .. }
            )
        });
        self.events.push(match is_new {
            true => UploaderEvent::Began(timeline),
            false => UploaderEvent::Continued(timeline),
        });
        let finding = finding.filter(|_| cursor.is_suspect());
        self.events.extend(finding.map(UploaderEvent::Suspect));
        let is_gap = !is_new && !cursor.is_streaming() && !cursor.is_suspect();
        let (full_backup, restorable) = (cursor.full_backup, cursor.restorable);
        self.enter(State::Uploading(leadership, Box::new(cursor)));
        self.options.previous_timeline = Some((timeline, leadership.term));
        let full_backup_stored =
            full_backup.map_or(now.mono_ms, |full_backup| now.at(full_backup.time_ms));
        self.schedule.full_backup_stored = (full_backup_stored, self.tail.total_bytes);
        self.schedule.hashed = (restorable.map_or(0, |point| point.index), now.mono_ms);
        self.behind_since.get_or_insert(now.mono_ms);
        // Otherwise a member that restarts from a checkpoint could not join the log.
        self.flush_to = self.tail.last.index;
        if is_gap {
            self.fell_behind(restorable, now);
        } else {
            self.advanced();
        }
    }

    fn check_for_loss(&mut self, inventory: &Inventory, history: &History, now: Now) {
        let good = history.restorable();
        if good.is_none() && inventory.omitted.horizon.is_some() {
            // The log since the last full backup has more objects than an inventory holds.
            let cursor = self.state.cursor_mut().expect("it has a timeline");
            cursor.lost(None, self.tail.last.index);
        } else if good.map(|p| p.index) < self.schedule.expected.map(|p| p.index) {
            let what = "the repository has lost objects".to_owned();
            let problem = history.problems().into_iter().find(|p| p.good == good);
            self.corrupt(problem.unwrap_or(Problem { what, good }), now);
        }
    }

    fn report_conflicts(&mut self, inventory: &Inventory, timeline: Timeline, history: &History) {
        let to = self.tail.last;
        let from = history.extent().map_or(to, |extent| extent.from);
        let known = std::mem::take(&mut self.schedule.conflicts);
        self.schedule.lost = None;
        for (&other, history) in &inventory.timelines {
            if let Some(end) = history.restorable()
                && let Some(conflict) = inventory
                    .conflict((timeline, Span { from, to }), (other, end))
                    .or_else(|| self.lost_by_force(history, end))
            {
                self.schedule.conflicts.push((other, conflict));
                // After several empty starts, the longest timeline has the real data.
                let is_longest = self.schedule.lost.is_none_or(|(_, longest)| {
                    (end.revision, end.index) > (longest.revision, longest.index)
                });
                // A forced start has lost writes even if the former cluster is still uploading.
                let is_loss =
                    conflict == Conflict::StartedOver || self.lost_by_force(history, end).is_some();
                if is_loss && is_longest {
                    self.schedule.lost = Some((other, end));
                }
                if !known.contains(&(other, conflict)) {
                    self.events
                        .push(UploaderEvent::Conflict(conflict, other, end));
                }
            }
        }
    }

    /// Detects a parent's timeline with writes that a forced start has lost. The names of the objects
    /// do not show that if the cluster has caught up with `end` before its first backup.
    fn lost_by_force(&self, other: &History, end: Point) -> Option<Conflict> {
        let own = self
            .view
            .lineage()
            .filter(|own| own.event == Event::Force)?;

        // An earlier fork may be a restore, which has given up the later writes on purpose.
        let source = own.parents.first()?;
        let is_source = other.owners().any(|owner| owner == source.id);
        (is_source && source.revision < end.revision && !other.is_discarded())
            .then_some(Conflict::StartedOver)
    }

    fn plan_cleanup(
        &mut self,
        inventory: &Inventory,
        timeline: Timeline,
        retention: Retention,
        now: Now,
    ) {
        let retention = match self.schedule.may_expire(now) {
            true => retention,
            false => Retention::FOR_EVER,
        };
        let mut cleanup = retention.cleanup(inventory, timeline, now.wall_ms);
        let own = inventory.timelines.get(&timeline).into_iter();
        let abandoned = own.flat_map(|history| history.objects.keys()).filter(|object| {
            matches!(object.kind, Kind::Part { index, id, .. } if self.schedule.abandoned == Some((index, id)))
        });
        cleanup.objects.extend(abandoned);
        let cursor = self.state.cursor_mut().expect("it has a timeline");
        cursor
            .written
            .retain(|object| !cleanup.objects.contains(object));
        // Log segments sort after full backups, so this is the newest one if there is any.
        cursor.sentinel = inventory.timelines.get(&timeline).and_then(|history| {
            history.whole().copied().rfind(|object| {
                matches!(object.kind, Kind::Log(_) | Kind::FullBackup { .. })
                    && !cleanup.objects.contains(object)
            })
        });
        self.schedule.scanned(inventory, cleanup, now);
    }
}
