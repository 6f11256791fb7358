//! The last check: a successor, an original or a restored copy may run at a known address.

use super::{Request, Startup};
use crate::conflict::{self, Neighbor};
use crate::startup::place::Place;
use crate::startup::{Effect, Mark, Restores, causes};

impl Startup {
    pub(super) fn check_neighbors(&mut self) -> Request {
        let me = &self.stored.process;
        let neighbors = self.neighbors();
        if let Some(successor) = neighbors
            .iter()
            .find(|found| found.is_successor())
            .filter(|_| !self.stored.is_alone())
        {
            return self.stop_fenced(causes::replaced(
                me,
                None,
                successor,
                self.options.endpoints,
            ));
        }

        let place = self.place();
        match &place {
            Place::Copy(url) => {
                return Request::Stop(causes::copy(&self.options, me.member_id, url));
            }
            Place::Vacated => {
                return self.wait(causes::moved(
                    &self.options,
                    me.member_id,
                    &self.address.newest,
                ));
            }
            Place::Listed | Place::Unlisted => {}
        }

        if let Some(url) = self.serving_copy() {
            return Request::Stop(causes::overtaken(&self.options, me.member_id, url));
        }
        if let Some(request) = self.yield_to_restore(&neighbors) {
            return request;
        }

        // A clone in an isolated network has the listed address too, but may reach the witness.
        let is_restart = self
            .circumstances
            .as_ref()
            .is_some_and(|now| self.markers.has_started_in(now));
        if self.stored.has_witness && place == Place::Listed && !is_restart {
            return Request::WatchOriginal;
        }
        self.run(self.stored.has_witness && place != Place::Listed, None)
    }

    /// The URL at which a copy serves as this member, with entries beyond this data. The copy would
    /// stop for this process, and the leader would then fence this one as rolled back.
    fn serving_copy(&self) -> Option<&String> {
        let me = &self.stored.process;
        let (url, _) = self.survey.running_as(me.member_id).find(|(_, found)| {
            let is_ahead = found
                .log
                .is_some_and(|log| log.has_leader && log.applied > self.stored.committed.0);
            is_ahead && conflict::has_same_lineage_id(me, found)
        })?;
        Some(url)
    }

    /// Keeps a cluster that is down from resuming beside its restored copy.
    fn yield_to_restore(&mut self, neighbors: &[Neighbor]) -> Option<Request> {
        let me = &self.stored.process;
        // A member that a forced start has removed runs for a moment before it exits.
        let may_be_working = if neighbors.iter().any(Neighbor::has_forced_us_out) {
            conflict::has_voter_with_leader(me, &self.stored.members, &self.survey)
        } else {
            conflict::has_running_voter(me, &self.stored.members, &self.survey)
        };
        if self.has_forced || may_be_working {
            return None;
        }

        // Once the member waits, neither an election nor a restart in the restored cluster ends
        // the wait.
        let restores = self.markers.restores.clone();
        let awaited_id = restores.awaited.as_ref().map(|(id, _)| *id);
        let found =
            conflict::new_restores(neighbors, &self.options.configured_urls, &restores.accepted)
                .find(|(id, found)| found.cluster.may_have_leader() || Some(*id) == awaited_id);
        let Some((id, restore)) = found else {
            let (_, cause) = restores.awaited.filter(|_| !self.is_silence_over())?;
            return Some(self.wait(cause));
        };
        if restore.has_forced_us_out() {
            return Some(self.run(true, Some(causes::removed_by_force(restore))));
        }

        let cause = causes::beside_restore(&self.options, me, restore);
        self.since = self.now;
        if awaited_id != Some(id) {
            let awaited = Some((id, cause.clone()));
            self.effects.push(Effect::Mark(Mark::Restores(Restores {
                awaited,
                ..restores
            })));
        }
        Some(self.wait(cause))
    }
}
