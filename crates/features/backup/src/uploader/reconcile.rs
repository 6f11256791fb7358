//! Acts on a leader's listing: chooses the timeline, notices lost objects and other writers, and
//! plans the cleanup.

use super::cursor::Cursor;
use super::timeline::{self, Choice, Writer};
use super::{Note, Now, State, Uploader};
use crate::recent_uploads::Survey;
use crate::{DAY_MS, History, Inventory, Kind, Line, Problem, Retention, Span};

impl Uploader {
    pub(super) fn is_sole_member(&self) -> bool {
        self.view.members().members.len() == 1
    }

    pub(super) fn choose_timeline(&mut self, inventory: &Inventory) -> Choice {
        // A sole member whose timeline has a later term may run on an old copy of its directory.
        let previous = self.options.previous_line.filter(|(line, term)| {
            let tip = inventory.lines.get(line).and_then(History::tip);
            !self.is_sole_member() || tip.is_none_or(|tip| tip.term <= *term)
        });
        let writer = Writer {
            cluster_id: self.options.cluster_id,
            current: self.state.cursor().map(|cursor| cursor.line),
            previous: previous.map(|(line, _)| line),
            is_sole_member: self.is_sole_member(),
        };
        timeline::choose(&timeline::tips(inventory, &mut self.tail), writer)
    }

    /// # Errors
    /// The repository is another cluster's.
    pub(super) fn surveyed(&mut self, survey: Survey, now: Now) -> Result<(), String> {
        let inventory = &survey.inventory;
        let choice = self.choose_timeline(inventory);
        let line = match choice {
            Choice::Continue(line) | Choice::Assume(line) | Choice::Begin(line) => line,
            Choice::Foreign(owner) => {
                let leadership = self.state.leadership().expect("only a leader surveys");
                self.enter(State::Listing(leadership));
                self.behind_since.get_or_insert(now.mono_ms);
                return Err(format!(
                    "this repository has the backups of cluster {owner:x}, but this is cluster \
                     {:x}; nothing is uploaded. Give each cluster its own --backup-url. If \
                     `quorate recover` has replaced this cluster, stop its members instead",
                    self.options.cluster_id
                ));
            }
        };
        let none = History::default();
        let history = inventory.lines.get(&line).unwrap_or(&none);
        if self
            .state
            .cursor()
            .is_some_and(|cursor| cursor.line == line)
        {
            self.check_for_loss(inventory, history, now);
        } else {
            self.start_uploading(line, history, now);
        }
        if let Choice::Assume(_) = choice {
            // If it is another cluster's after all, that one warns within hours.
            self.schedule.keep_all_until = now.mono_ms + DAY_MS;
        }
        self.report_conflicts(inventory, line, history);
        self.plan_cleanup(&survey.into_listed(), line, now);
        Ok(())
    }

    fn start_uploading(&mut self, line: Line, history: &History, now: Now) {
        let leadership = self.state.leadership().expect("only a leader surveys");
        let mut cursor = Cursor::new(line, history, &self.tail, now);
        let finding = self.findings.last().max(history.findings().next());
        if let Some(finding) = finding {
            cursor.suspect(finding);
        }
        let is_new = history.objects.is_empty();
        self.notes.push(match is_new {
            true => Note::Began(line),
            false => Note::Continued(line),
        });
        let finding = finding.filter(|_| cursor.is_suspect());
        self.notes.extend(finding.map(Note::Suspect));
        let is_gap = !is_new && !cursor.is_streaming() && !cursor.is_suspect();
        let (base, restorable) = (cursor.base, cursor.restorable);
        self.enter(State::Uploading(leadership, Box::new(cursor)));
        self.options.previous_line = Some((line, leadership.term));
        let based = base.map_or(now.mono_ms, |base| now.at(base.time_ms));
        self.schedule.based = (based, self.tail.total_bytes);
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
            // The log since the last base has more objects than an inventory holds.
            let cursor = self.state.cursor_mut().expect("it has a timeline");
            cursor.lost(None, self.tail.last.index);
        } else if good.map(|p| p.index) < self.schedule.expected.map(|p| p.index) {
            let what = "the repository has lost objects".to_owned();
            let problem = history.problems().into_iter().find(|p| p.good == good);
            self.damaged(problem.unwrap_or(Problem { what, good }), now);
        }
    }

    fn report_conflicts(&mut self, inventory: &Inventory, line: Line, history: &History) {
        let to = self.tail.last;
        let from = history.extent().map_or(to, |extent| extent.from);
        let known = std::mem::take(&mut self.schedule.conflicts);
        for (&other, history) in &inventory.lines {
            if let Some(end) = history.restorable()
                && let Some(conflict) = inventory.conflict((line, Span { from, to }), (other, end))
            {
                self.schedule.conflicts.push((other, conflict));
                if !known.contains(&(other, conflict)) {
                    self.notes.push(Note::Conflict(conflict, other, end));
                }
            }
        }
    }

    fn plan_cleanup(&mut self, inventory: &Inventory, line: Line, now: Now) {
        let retention = match self.schedule.may_expire(now) {
            true => self.options.retention,
            false => Retention::FOR_EVER,
        };
        let mut cleanup = retention.cleanup(inventory, line, now.wall_ms);
        let own = inventory.lines.get(&line).into_iter();
        let abandoned = own.flat_map(|history| history.objects.keys()).filter(|object| {
            matches!(object.kind, Kind::Part { index, id, .. } if self.schedule.abandoned == Some((index, id)))
        });
        cleanup.objects.extend(abandoned);
        let cursor = self.state.cursor_mut().expect("it has a timeline");
        cursor
            .written
            .retain(|object| !cleanup.objects.contains(object));
        self.schedule.surveyed(inventory, cleanup, now);
    }
}
