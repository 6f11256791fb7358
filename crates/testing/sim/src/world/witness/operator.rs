//! The operator of a cluster with a witness. It removes members and the witness at random, replaces
//! lost members, and always returns to two voters and a witness.

use proto::raftpb::{ConfChange, ConfChangeType as Kind};
use replica::witness::Problem;
use state::membership::{Membership, Witness};

use crate::world::World;
use crate::world::members::MACHINES_MAX;

/// Turns after which the operator abandons a cluster whose only current copy is corrupt.
const STRANDED_TURNS_MAX: u64 = 20;

pub(super) fn voters(known: &Membership) -> Vec<u64> {
    let voters = known.members.values().filter(|member| !member.is_learner);
    voters.map(|member| member.id).collect()
}

impl World {
    /// Does the work that needs no leader.
    pub(in crate::world) fn tend_pair(&mut self) {
        self.start_members();
        let Some(known) = self.newest_members() else {
            return;
        };
        self.retire_removed(&known);
        // A survivor that restarted may not know that its partner's removal was committed.
        let (broken, usable): (Vec<u64>, Vec<u64>) = voters(&known).into_iter().partition(|id| {
            let machine = &self.machines[*id as usize - 1];
            machine.is_wiped
                || machine.is_removed
                || (machine.is_impaired() && machine.life.is_none())
        });
        // The documented remedy for a survivor that restarts after its partner is gone.
        if let [survivor] = usable[..] {
            let member = survivor as usize - 1;
            let problem = self.witness_status(member).and_then(|now| now.problem);
            if problem == Some(Problem::ColdStart) && self.rng.witness.chance(300) {
                self.links.count("cold start allowed");
                self.machines[member].witness.config.allows_cold_start = true;
                self.kill(member);
            }
        }
        // The documented limit: a member that missed writes can't take over.
        let records = &self.witnesses.store.records;
        let has_copy = known.witness().is_some_and(|witness| {
            let (record, _) = &records[&witness.id];
            record.in_sync.iter().any(|id| usable.contains(id))
        });
        let is_stranded = !broken.is_empty() && usable.len() < 2 && !has_copy;
        let turns = &mut self.witnesses.stranded_turns;
        *turns = if is_stranded { *turns + 1 } else { 0 };
        if *turns > STRANDED_TURNS_MAX {
            self.links.count("only copy damaged");
            self.is_over = true;
        }
    }

    /// Retires a removed witness once all voters have synced a later entry, as the server does.
    fn retire_removed(&mut self, known: &Membership) {
        let ends = self.machines.iter().map(|one| one.witness.submitted.0);
        let lives = self.machines.iter().filter_map(|one| one.life.as_ref());
        let queued = lives
            .flat_map(|life| life.log_running.iter().flatten().chain(&life.log_waiting))
            .filter_map(|job| Some(job.entries.last()?.index()));
        let end = ends.chain(queued).max().unwrap_or(0);
        for id in self.witnesses.leaving.intersection(&self.ids_removed) {
            let end = *self.witnesses.removed.entry(*id).or_insert(end);
            let knows = |voter: u64| self.machines[voter as usize - 1].witness.durable.0 > end;
            // The only running member may be a new one, which knows no voters.
            if known.removed.contains(id) && voters(known).into_iter().all(knows) {
                self.witnesses.store.retire(*id);
            }
        }
    }

    /// Whether the cluster is expected to survive the loss of this member's disk.
    pub(in crate::world) fn pair_survives(&self, known: &Membership, without: u64) -> bool {
        let stays = |witness: &Witness| !self.witnesses.leaving.contains(&witness.id);
        let takes_over = |id: u64| {
            let status = self.witness_status(id as usize - 1);
            id != without
                && !self.is_leaving(id)
                && !self.machines[id as usize - 1].is_impaired()
                && status.is_some_and(|status| status.is_ready || status.is_alone)
        };
        self.machines.len() < MACHINES_MAX
            && known.witness().is_some_and(stays)
            && voters(known).into_iter().any(takes_over)
    }

    pub(in crate::world) fn draw_pair_change(&mut self, known: &Membership) -> Option<ConfChange> {
        let voters = voters(known);
        let mut ids = known.members.keys().copied();
        let learner = ids.clone().find(|id| !voters.contains(id));
        let machine = |id: u64| &self.machines[id as usize - 1];
        let is_sound = !ids.clone().any(|id| machine(id).is_impaired());
        if let Some(id) = ids.find(|id| machine(*id).is_lost || self.is_leaving(*id)) {
            return Some(self.change_of(Kind::ConfChangeRemoveNode, id, false));
        }
        let is_random = self.is_safety_phase
            && is_sound
            && self.machines.len() < MACHINES_MAX
            && self.rng.witness.chance(self.plan.witness?.changes);
        let draw = is_random.then(|| self.rng.witness.below(4));
        let voter = *self.rng.witness.pick(&voters);
        let (kind, id) = match (voters.len(), known.witness(), learner, draw) {
            (_, Some(witness), ..)
                if draw == Some(0) || self.witnesses.leaving.contains(&witness.id) =>
            {
                self.witnesses.leaving.insert(witness.id);
                return Some(witness.removal());
            }
            (1, _, Some(learner), _) | (2, None, Some(learner), Some(_)) => {
                return Some(self.change_of(Kind::ConfChangeAddNode, learner, true));
            }
            (1, Some(_), None, Some(_)) => (Kind::ConfChangeAddNode, self.buy_machine()),
            (2, None, ..) => {
                let id = self.witnesses.store.create();
                let url = format!("s3://bucket/{id}");
                return Some(Witness { id, url }.addition());
            }
            (3.., ..) | (2, _, _, Some(1)) => (Kind::ConfChangeRemoveNode, voter),
            (1, ..) | (_, _, None, Some(2)) => (Kind::ConfChangeAddLearnerNode, self.buy_machine()),
            (_, _, Some(learner), Some(2)) => (Kind::ConfChangeRemoveNode, learner),
            (.., Some(_)) => (Kind::ConfChangeUpdateNode, voter),
            _ => return None,
        };
        Some(self.change_of(kind, id, false))
    }

    /// Whether the removal of this member or witness was requested.
    pub(super) fn is_leaving(&self, id: u64) -> bool {
        self.changes_asked.get(&id) == Some(&true) || self.witnesses.leaving.contains(&id)
    }
}
