//! Membership changes: operators add learners, promote them when they are ready, and remove
//! members.
//!
//! A new member is a new machine with an empty disk and an id that was never used. A removed member
//! never starts again. If it was down at its removal, the others inform it when it returns, as
//! etcd's members do with "410 Gone".

use cluster::Voters;
use cluster::admission::{self, Candidate, Capacity, Step};
use proto::raftpb::{ConfChange, ConfChangeType};
use replica::members::{self, Link};
use replica::{Input, MemberId, Reply, Request as Ask, Ticket};
use state::Response;
use state::membership::{ChangeContext, Member, Membership, learner_to_json};
use storage::disk::MemDisk;

use super::machine::{Life, Machine};
use super::{Event, Heal, Moment, World};

/// Most machines in one world, except for replacements that a witness needs.
pub(super) const MACHINES_MAX: usize = 14;
/// Time after which a started member has published its name and the others have that in a
/// checkpoint.
const STARTED_US: u64 = 20_000_000;
/// Operators do not remove a voter below this number.
const VOTERS_MIN: usize = 3;

impl World {
    pub(super) fn schedule_change(&mut self) {
        let mean = self.plan.change_us;
        if mean > 0 && (self.plan.members >= VOTERS_MIN || self.plan.witness.is_some()) {
            let wait = self.rng.members.between(mean / 4, mean * 2);
            self.schedule(wait, Event::Change);
        }
    }

    /// An operator asks the leader for a change.
    pub(super) fn change_members(&mut self) {
        if self.plan.witness.is_some() {
            self.tend_pair();
        } else if !self.is_safety_phase {
            return;
        }
        self.schedule_change();
        let now_us = self.now_us;
        let Some(leader) = self.leader() else { return };
        let known = self.life(leader).view.members().clone();
        let Some(mut change) = self.draw_change(&known) else {
            return;
        };
        let reached = |id: u64| {
            let other = id as usize - 1;
            let is_up =
                |machine: &Machine| machine.life.is_some() && machine.paused_until_us <= now_us;
            let Some(machine) = self.machines.get(other) else {
                return Link::Down;
            };
            let is_open = self.links.is_open(leader, other) && self.links.is_open(other, leader);
            if is_open && is_up(machine) {
                Link::Healthy
            } else {
                Link::Down
            }
        };
        let me = MemberId(leader as u64 + 1);
        if members::may_change(&known, &change, me, reached).is_err() {
            return self.note(leader, "change refused", change.node_id(), 0);
        }
        let life = self.life(leader);
        change.id = Some(life.ids.next());
        life.ticket_last += 1;
        let ticket = Ticket(life.ticket_last);
        life.asides.insert(ticket);
        let committed = life.status.committed;
        let is_promotion = change.r#type() == ConfChangeType::ConfChangeAddNode
            && known.get(change.node_id()).is_some();
        if is_promotion {
            let key = (leader, self.machines[leader].lives, ticket);
            self.promotions.insert(key, (change.node_id(), committed));
        }
        let (id, kind) = (change.node_id(), change.r#type.unwrap_or_default() as u64);
        self.changes_asked.retain(|id, is_removal| {
            let is_learner = |member: &Member| member.is_learner;
            !known.removed.contains(id) && (*is_removal || known.get(*id).is_some_and(is_learner))
        });
        match change.r#type() {
            ConfChangeType::ConfChangeRemoveNode => drop(self.changes_asked.insert(id, true)),
            ConfChangeType::ConfChangeAddNode => drop(self.changes_asked.insert(id, false)),
            _ => {}
        }
        self.note(leader, "change", id, kind);
        self.input(
            leader,
            Input::Client(
                ticket,
                Ask::ChangeMembers {
                    change,
                    checked_at: None,
                },
            ),
        );
    }

    /// Whether the cluster goes on without this member: a majority of the voters must be sound
    /// without it and without members that a pending change may affect. A single member may be lost
    /// too: everything that its clients saw until then must be right.
    pub(super) fn can_do_without(&self, member: usize) -> bool {
        self.newest_members().is_some_and(|known| {
            if self.plan.witness.is_some() {
                return self.pair_survives(&known, member as u64 + 1);
            }
            let id = member as u64 + 1;
            known.members.len() == 1 || self.goes_on(&known, id) && self.survivors_go_on(id)
        })
    }

    /// Whether the others have a quorum in the newest list of members that they know. If only the
    /// lost member and a removed one have applied a removal, they still count both as voters.
    fn survivors_go_on(&self, lost: u64) -> bool {
        let others = self.machines.iter().filter(|machine| machine.id != lost);
        newest_members_of(others).is_none_or(|known| {
            let has_left = |id: &u64| self.machines[*id as usize - 1].is_removed;
            !known.members.keys().any(has_left) || self.goes_on(&known, lost)
        })
    }

    /// Whether every other voter knows that this member has started, and will not forget it in a
    /// restart. Otherwise the others cannot inform a wiped member that it took part before
    /// (decision 0010).
    pub(super) fn is_known_as_started(&self, member: usize) -> bool {
        let machine = &self.machines[member];
        let is_old = machine
            .began_us
            .is_some_and(|began| self.now_us >= began + STARTED_US);
        let Some(known) = self.newest_members() else {
            return false;
        };
        let knows = |other: &Member| {
            let life = self.machines[other.id as usize - 1].life.as_ref();
            let listed = |life: &Life| {
                life.view
                    .members()
                    .get(machine.id)
                    .is_some_and(Member::is_started)
            };
            other.id == machine.id || other.is_learner || life.is_some_and(listed)
        };
        is_old && known.members.len() > 1 && known.members.values().all(knows)
    }

    /// Asks the other members how they list this one.
    pub(super) fn ask_past(&mut self, member: usize) {
        let wait = self.rng.members.delay(1_000, 100_000);
        self.after(member, wait, Moment::PriorMembership);
    }

    pub(super) fn past_answered(&mut self, member: usize) {
        let past = self.past_of(member);
        self.note(member, "past", past as u64, 0);
        self.input(member, Input::PriorMembership(past));
    }

    fn goes_on(&self, known: &Membership, without: u64) -> bool {
        let counts = |member: &&Member| {
            !member.is_learner
                || self.changes_asked.contains_key(&member.id)
                || member.id == without
        };
        let voters = known
            .members
            .values()
            .filter(counts)
            .map(|member| member.id);
        // A member that has not started cannot help: the others may be too few to decide whether it
        // is new.
        let is_sound = |id: u64| {
            id != without
                && known.get(id).is_some_and(Member::is_started)
                && !self.changes_asked.contains_key(&id)
                && !self.machines[id as usize - 1].is_impaired()
                && !self.machines[id as usize - 1].is_removed
        };
        Voters::count(voters.map(is_sound)).has_quorum()
    }

    fn draw_change(&mut self, known: &Membership) -> Option<ConfChange> {
        if self.plan.witness.is_some() {
            return self.draw_pair_change(known);
        }
        let ids = |is_learner: bool| -> Vec<u64> {
            let those = known
                .members
                .values()
                .filter(|m| m.is_learner == is_learner);
            those.map(|member| member.id).collect()
        };
        let (voters, learners) = (ids(false), ids(true));
        let lost = |id: &u64| self.machines[*id as usize - 1].is_lost;
        let lost = voters.iter().chain(&learners).copied().find(lost);
        let goes_on = |id: &u64| self.goes_on(known, *id);
        let dispensable: Vec<u64> = voters.iter().copied().filter(goes_on).collect();
        let learners: Vec<u64> = learners.into_iter().filter(goes_on).collect();
        let rng = &mut self.rng.members;
        let draw = rng.below(10);
        let (kind, id, is_promote) = match (lost, draw) {
            // A lost member makes room for another.
            (Some(_), _) => return self.admit(known, lost),
            (_, 0..6) if !learners.is_empty() => {
                (ConfChangeType::ConfChangeAddNode, learners[0], true)
            }
            (_, 6) if !learners.is_empty() => {
                (ConfChangeType::ConfChangeRemoveNode, learners[0], false)
            }
            (_, 0..5)
                if voters.len() <= self.plan.members && self.machines.len() < MACHINES_MAX =>
            {
                return self.admit(known, None);
            }
            (_, 7) => {
                let all: Vec<u64> = known.members.keys().copied().collect();
                (ConfChangeType::ConfChangeUpdateNode, *rng.pick(&all), false)
            }
            _ if voters.len() > VOTERS_MIN && !dispensable.is_empty() => (
                ConfChangeType::ConfChangeRemoveNode,
                *rng.pick(&dispensable),
                false,
            ),
            _ => return None,
        };
        Some(self.change_of(kind, id, is_promote))
    }

    /// The next change for a new machine.
    fn admit(&mut self, known: &Membership, replaces: Option<u64>) -> Option<ConfChange> {
        let capacity = Capacity {
            members: &known.list(),
            has_witness: known.witness().is_some(),
            // The replicated state must reject a surplus learner by itself.
            learners_max: MACHINES_MAX,
            exempt: &[],
        };
        let candidate = Candidate {
            id: None,
            replaces,
            will_vote: true,
        };
        let (kind, id) = match admission::next_step(capacity, candidate).ok()? {
            Step::Remove(id) => (ConfChangeType::ConfChangeRemoveNode, id),
            Step::AddLearner => (ConfChangeType::ConfChangeAddLearnerNode, self.buy_machine()),
            Step::Done => return None,
        };
        Some(self.change_of(kind, id, false))
    }

    pub(super) fn change_of(&self, kind: ConfChangeType, id: u64, is_promote: bool) -> ConfChange {
        let round = self.now_us / 1_000;
        let peer_urls = match kind {
            ConfChangeType::ConfChangeUpdateNode => format!("http://10.0.{round}.{id}:2380"),
            _ => format!("http://10.0.0.{id}:2380"),
        };
        let member = Member {
            id,
            peer_urls: (!is_promote).then(|| vec![peer_urls]),
            is_learner: kind == ConfChangeType::ConfChangeAddLearnerNode,
            ..Member::default()
        };
        let context = if member.is_learner {
            learner_to_json(&member, 1)
        } else {
            ChangeContext { member, is_promote }.to_json()
        };
        ConfChange {
            r#type: Some(kind as i32),
            node_id: Some(id),
            context: Some(context.into()),
            ..Default::default()
        }
    }

    /// A machine that belongs to no member yet: an unused one if there is any, else a new one.
    pub(super) fn buy_machine(&mut self) -> u64 {
        if let Some(spare) = self.machines.iter().find(|m| m.is_spare) {
            return spare.id;
        }
        let id = self.machines.len() as u64 + 1;
        self.machines.push(Machine {
            is_spare: true,
            ..Machine::new(id, MemDisk::new())
        });
        self.links.grow();
        id
    }

    /// Handles the answer to a call that no client made.
    pub(super) fn aside_answered(
        &mut self,
        member: usize,
        ticket: Ticket,
        answer: Result<Reply, &'static proto::error::RpcError>,
    ) {
        let ticket = (member, self.machines[member].lives, ticket);
        self.note(member, "answered aside", u64::from(answer.is_ok()), 0);
        match answer {
            Ok(Reply::LeaderMoved) => self.links.count("transfer"),
            Ok(Reply::Applied(applied)) => {
                self.barrier_passed(ticket, applied.index);
                let promoted = self.promotions.remove(&ticket);
                if let Ok(Response::Members(_)) = applied.outcome {
                    self.history
                        .member_changes
                        .push((self.now_us, applied.index));
                    if let Some((learner, asked)) = promoted {
                        self.check_promoted(learner, asked);
                    }
                    self.links.count("change of members");
                    self.start_members();
                }
            }
            _ => {}
        }
    }

    /// Checks that a promoted learner has at least half of what the leader had committed at the
    /// request.
    fn check_promoted(&mut self, learner: u64, asked: u64) {
        let machine = &self.machines[learner as usize - 1];
        let Some(life) = machine.life.as_ref().filter(|_| !machine.is_impaired()) else {
            return;
        };
        // A process that has just started reports no commit index before its first step.
        let committed = life.status.committed.max(life.view.applied().0);
        if committed < asked / 2 {
            self.fail(format!(
                "member {learner} was promoted when it had {committed} of {asked} entries"
            ));
        }
    }

    /// Starts the machines that have become members.
    pub(super) fn start_members(&mut self) {
        let Some(known) = self.newest_members() else {
            return;
        };
        for member in 0..self.machines.len() {
            let machine = &mut self.machines[member];
            if machine.is_spare && known.members.contains_key(&machine.id) {
                machine.is_spare = false;
                let wait = self.rng.members.delay(1_000, 1_000_000);
                self.schedule(wait, Event::Heal(Heal::Restart(member)));
            }
        }
    }

    /// The first member that leads, or believes so, and is not paused.
    pub(super) fn leader(&self) -> Option<usize> {
        self.machines
            .iter()
            .position(|machine| machine.paused_until_us <= self.now_us && machine.leads())
    }

    /// The list of members as known to the member that has applied most.
    pub(super) fn newest_members(&self) -> Option<Membership> {
        newest_members_of(self.machines.iter())
    }

    /// Ends the process of a removed member for good.
    pub(super) fn removed(&mut self, member: usize) {
        self.note(member, "removed", 0, 0);
        if self.end_life(member) {
            self.end_is_noticed(member, true);
        }
        self.machines[member].is_removed = true;
    }

    /// Whether a member has applied the removal of this one.
    pub(super) fn was_removed(&self, member: usize) -> bool {
        self.ids_removed.contains(&self.machines[member].id)
    }

    /// Whether a member that this one can reach knows of its removal and informs it. etcd's members
    /// ask each other for streams all the time, and the answer says so.
    pub(super) fn is_told_of_its_removal(&self, member: usize) -> bool {
        if self.plan.change_us == 0 {
            return false;
        }
        let id = self.machines[member].id;
        self.machines.iter().enumerate().any(|(other, machine)| {
            let knows = |life: &Life| life.view.members().removed.contains(&id);
            machine.life.as_ref().is_some_and(knows)
                && other != member
                && self.links.is_open(member, other)
                && self.links.is_open(other, member)
        })
    }
}

fn newest_members_of<'a>(machines: impl Iterator<Item = &'a Machine>) -> Option<Membership> {
    let lives = machines.filter_map(|machine| machine.life.as_ref());
    let newest = lives.max_by_key(|life| life.view.applied().0)?;
    Some(newest.view.members().clone())
}
