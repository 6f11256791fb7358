//! The bounds, actions and properties of a search.
//!
//! A method of [`Step`] that returns `None` disables its action.

use std::sync::Arc;

use stateright::{Model, Property};

use crate::faults::{Exclusion, Fault};
use crate::node::{Disk, Entry, Id, Node, Payload};
use crate::raft::{Delivery, Kind, Message};
use crate::store::{Io, Latency, Store};
use crate::witness::Role;

/// The remaining number of each bounded action. Any number of requests may be lost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Hash)]
pub(crate) struct Budget {
    pub proposals: u8,
    pub reads: u8,
    pub crashes: u8,
    pub delayed_messages: u8,
    pub store_writes: u8,
    /// Rounds that are interleaved with other actions or time out. Other rounds are atomic.
    pub store_faults: u8,
    pub corrupt_records: u8,
    pub restored_records: u8,
    pub restored_disks: u8,
}

pub(crate) fn spend(remaining: &mut u8) -> Option<()> {
    *remaining = remaining.checked_sub(1)?;
    Some(())
}

pub(crate) fn require(condition: bool) -> Option<()> {
    condition.then_some(())
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Scenario {
    pub max_term: u64,
    pub budget: Budget,
    /// The voters at first, and after each membership change.
    pub configurations: &'static [&'static [Id]],
    /// Adds lost responses and partial appends.
    pub lossy: bool,
    /// Adds the periodic rounds that progress does not depend on.
    pub polls: bool,
    /// Makes each sync a separate action.
    pub slow_disks: bool,
    /// Enables pre-votes, and leadership transfers, which bypass them.
    pub pre_vote: bool,
    pub snapshots: bool,
    pub cold_start: bool,
    pub ignores_conditions: bool,
    /// Restoring the record also restores its modification stamp.
    pub keeps_stamp: bool,
    /// A leader asks its partner about a record that differs only in its stamp.
    pub accepts_stamps: bool,
    pub defect: &'static str,
    /// An undetected case that this search does not exclude.
    pub admits: Option<Exclusion>,
    /// Events that the search must reach.
    pub goals: &'static [Event],
}

macro_rules! events {
    (never: $($violation:ident),+; sometimes: $($goal:ident),+;) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        pub(crate) enum Event { $($violation,)+ $($goal,)+ }

        const VIOLATIONS: &[Event] = &[$(Event::$violation),+];

        fn property(event: &Event) -> Property<Scenario> {
            match event {
                $(Event::$violation => Property::always(stringify!($violation), |_, state: &State| {
                    !state.events.contains(&Event::$violation)
                }),)+
                $(Event::$goal => Property::sometimes(stringify!($goal), |_, state: &State| {
                    state.events.contains(&Event::$goal)
                }),)+
            }
        }
    };
}

events! {
    never: TwoLeaders, LostEntry, StaleRead, StaleRenewal;
    sometimes: Takeover, CommitAlone, Release, HolderReplaced, OutOfSync, OldTermMessage,
        UnsyncedEntryLost, LateWriteApplied, LateWriteRejected, WitnessPreVote, Transfer,
        ReadAlone, ReadWithPartner, ReadOnDeposedLeader, Renewal, RenewalRefused, Snapshot,
        LastConfiguration, RemovedMemberCampaigns, NewMemberTakesOver, HolderResumes,
        ColdTakeover, ColdStartRefused, DiskRollbackDetected, RecordRollbackDetected,
        RecordRepaired, StampAccepted, MissingRecord, ForeignRecord, VoteAfterHolderRemoved;
}

#[derive(Clone, Debug, Default, PartialEq, Hash)]
pub(crate) struct State {
    pub nodes: Vec<Arc<Node>>,
    pub store: Arc<Store>,
    /// Each may arrive at any time, any number of times.
    pub delayed: Vec<Message>,
    pub disk_copy: Option<(Id, Disk)>,
    pub has_restored: bool,
    pub budget: Budget,
    /// The member elected in each term.
    pub leaders: [Option<Id>; 6],
    /// Every committed entry, and the term in which it was committed.
    pub committed: Vec<(Entry, u64)>,
    /// The violations and goals of the last step.
    events: Vec<Event>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Action {
    /// Clears the events, so that they do not multiply the states to expand.
    Continue,
    /// Starts a campaign. A leader steps down first.
    Timeout(Id),
    Propose(Id, Payload),
    Read(Id),
    Sync(Id),
    Apply(Id),
    Send(Id, Id, Kind, Delivery),
    DeliverDelayed(usize, Delivery),
    /// The first member gets a read index from the second.
    Barrier(Id, Id),
    /// Shows the protocol a partner that is not late. Other actions show a late one by default.
    PartnerOnTime(Id),
    Store {
        id: Id,
        latency: Latency,
        is_partner_late: bool,
    },
    ApplyLateWrite(usize),
    Fault(Fault),
}

/// A transition in progress.
pub(crate) struct Step<'a> {
    pub scenario: &'a Scenario,
    pub state: State,
}

impl Step<'_> {
    pub(crate) fn node(&self, id: Id) -> &Node {
        &self.state.nodes[id as usize]
    }

    pub(crate) fn node_mut(&mut self, id: Id) -> &mut Node {
        Arc::make_mut(&mut self.state.nodes[id as usize])
    }

    pub(crate) fn voters(&self, id: Id) -> &'static [Id] {
        self.scenario.configurations[self.node(id).configuration]
    }

    pub(crate) fn note(&mut self, event: Event, happened: bool) {
        let matters = || VIOLATIONS.contains(&event) || self.scenario.goals.contains(&event);
        if happened && matters() && !self.state.events.contains(&event) {
            self.state.events.push(event);
        }
    }

    fn run(&mut self, action: Action) -> Option<()> {
        let id = match action {
            Action::Continue => return Some(()),
            Action::Send(from, to, kind, delivery) => return self.send(from, to, kind, delivery),
            Action::DeliverDelayed(index, delivery) => {
                return self.deliver(self.state.delayed[index].clone(), delivery);
            }
            Action::Store {
                id,
                latency,
                is_partner_late,
            } => {
                return self.use_store(id, latency, is_partner_late);
            }
            Action::ApplyLateWrite(index) => return self.apply_late_write(index),
            Action::Fault(fault) => return self.inject(fault),
            Action::Timeout(id) => self.timeout(id).map(|()| id)?,
            Action::Propose(id, payload) => self.propose(id, payload).map(|()| id)?,
            Action::Read(id) => self.begin_read(id).map(|()| id)?,
            Action::Barrier(id, leader) => self.barrier(id, leader).map(|()| id)?,
            Action::Sync(id) => {
                self.node_mut(id).sync();
                id
            }
            Action::Apply(id) => {
                self.configure(id, self.node(id).configuration + 1);
                id
            }
            Action::PartnerOnTime(id) => id,
        };
        self.settle(id, action != Action::PartnerOnTime(id));
        Some(())
    }

    /// Checks a read and a renewal on each leader that another voter would confirm now.
    fn check_new_reads(&mut self) {
        for &id in self.scenario.members() {
            let Some(read) = self.new_read(id) else {
                continue;
            };
            let leader = self.node(id);
            let confirms = |&voter: &Id| match voter {
                Id::W => leader.is_holder,
                _ => {
                    voter != id
                        && self.node(voter).term <= leader.term
                        && !self.node(voter).is_fenced()
                }
            };
            if self.voters(id).iter().any(confirms) {
                self.check_read(id, read);
            }
        }
    }

    /// Checks that each leader has all entries that were committed up to its term.
    fn check_leaders(&mut self) {
        let lacks_entry = |node: &Arc<Node>| {
            let mut committed = self.state.committed.iter().enumerate();
            node.role == Role::Leader
                && committed
                    .any(|(i, (entry, term))| *term <= node.term && node.log.get(i) != Some(entry))
        };
        self.note(Event::LostEntry, self.state.nodes.iter().any(lacks_entry));
    }
}

impl Scenario {
    pub(crate) fn members(&self) -> &'static [Id] {
        match self
            .configurations
            .iter()
            .any(|voters| voters.contains(&Id::C))
        {
            true => &[Id::A, Id::B, Id::C],
            false => &[Id::A, Id::B],
        }
    }

    fn deliveries(&self, state: &State) -> Vec<Delivery> {
        let mut all = vec![Delivery::Prompt];
        all.extend(self.lossy.then_some(Delivery::ResponseLost));
        all.extend((self.lossy && self.slow_disks).then_some(Delivery::Unsynced));
        if state.budget.delayed_messages > 0 {
            all.extend([Delivery::Delayed, Delivery::ResponseDelayed]);
        }
        all
    }
}

impl Model for Scenario {
    type State = State;
    type Action = Action;

    /// A healthy cluster: A leads in term 1, and B is ready to take over.
    fn init_states(&self) -> Vec<State> {
        use Id::{A, B};
        let scenario = &Scenario {
            polls: true,
            pre_vote: false,
            slow_disks: false,
            ..self.clone()
        };
        let mut step = Step {
            scenario,
            state: State::default(),
        };
        step.state.budget = Budget {
            store_writes: 1,
            ..self.budget
        };
        for id in self.members() {
            step.state.nodes.push(Arc::default());
            step.start(*id, Disk::default());
        }
        let store = |id| Action::Store {
            id,
            latency: Latency::Prompt,
            is_partner_late: false,
        };
        let send = |kind| Action::Send(A, B, kind, Delivery::Prompt);
        let election = [store(A), store(B), Action::Timeout(A), send(Kind::Vote)];
        let replication = [send(Kind::Append(1)); 2];
        let release = [store(A), store(B), Action::Barrier(B, A)];
        for action in [&election[..], &replication, &release].concat() {
            let needs_witness = matches!(action, Action::Store { .. } | Action::Barrier(..));
            if !needs_witness || step.voters(A).contains(&Id::W) {
                step.run(action).expect("the setup is enabled");
            }
        }
        vec![State {
            budget: self.budget,
            events: Vec::new(),
            ..step.state
        }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if !state.events.is_empty() {
            return actions.push(Action::Continue);
        }
        let deliveries = self.deliveries(state);
        for (&id, node) in self.members().iter().zip(&state.nodes) {
            actions.push(Action::Timeout(id));
            actions.extend((!node.is_synced()).then_some(Action::Sync(id)));
            actions.extend(node.has_unapplied_change().then_some(Action::Apply(id)));
            if node.role == Role::Leader {
                actions.extend((state.budget.reads > 0).then_some(Action::Read(id)));
                actions.extend(node.is_holder.then_some(Action::PartnerOnTime(id)));
                actions.extend([Payload::Revoke, Payload::Change].map(|p| Action::Propose(id, p)));
            }
            for &to in self.members().iter().filter(|to| **to != id) {
                actions.extend(node.serves_reads().then_some(Action::Barrier(to, id)));
                for kind in self.requests(node, to) {
                    actions.extend(
                        deliveries
                            .iter()
                            .map(|how| Action::Send(id, to, kind, *how)),
                    );
                }
            }
            for latency in [
                Latency::Prompt,
                Latency::SlowWrite,
                Latency::Slow,
                Latency::Timeout,
            ] {
                if latency == Latency::Prompt
                    || state.budget.store_faults > 0
                    || node.io != Io::Idle
                {
                    let action = |is_partner_late| Action::Store {
                        id,
                        latency,
                        is_partner_late,
                    };
                    actions.push(action(true));
                    actions.extend((node.role != Role::Follower).then_some(action(false)));
                }
            }
        }
        for index in 0..state.delayed.len() {
            actions.extend(
                deliveries
                    .iter()
                    .map(|how| Action::DeliverDelayed(index, *how)),
            );
        }
        actions.extend((0..state.store.late_writes.len()).map(Action::ApplyLateWrite));
        actions.extend(self.faults(state).into_iter().map(Action::Fault));
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        crate::DEFECT.set(self.defect);
        let mut step = Step {
            scenario: self,
            state: state.clone(),
        };
        step.state.events.clear();
        step.run(action)?;
        step.check_leaders();
        step.check_new_reads();
        Some(step.state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        VIOLATIONS.iter().chain(self.goals).map(property).collect()
    }
}
