//! An abstract Raft with the rules of raft-rs: a leader replicates before its own sync, and a
//! membership change takes effect when it is applied.
//!
//! Every configuration has two or three voters, so a member and any other voter are a quorum.

use crate::model::{Event, Scenario, Step, require, spend};
use crate::node::{Entry, Id, Node, Payload, common_prefix, count, end};
use crate::witness::{Config, Protocol, Role, Startup};

/// A read index round, shared by a linearizable read and a lease renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Read {
    index: usize,
    /// The number of entries that any member had committed when the round began.
    required: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Kind {
    PreVote,
    PreVoteGranted,
    Vote,
    VoteGranted,
    /// Carries the log up to this index.
    Append(usize),
    Snapshot,
    Appended(usize),
    Heartbeat(Read),
    HeartbeatResponse(Read),
    TimeoutNow,
    Rejected,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Message {
    pub from: Id,
    pub to: Id,
    term: u64,
    kind: Kind,
    log: Vec<Entry>,
    commit: usize,
}

/// The fate of a request and its response. A lost request is one that is never sent.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Delivery {
    Prompt,
    Delayed,
    /// The receiver handles the request, but neither syncs nor responds yet.
    Unsynced,
    ResponseLost,
    ResponseDelayed,
}

impl Scenario {
    /// The requests that a member may send now.
    pub(crate) fn requests(&self, node: &Node, to: Id) -> Vec<Kind> {
        let is_voter = self.configurations[node.configuration].contains(&to);
        let is_joining = self.configurations[count(&node.log, Payload::Change)].contains(&to);
        match node.role {
            Role::PreCandidate if is_voter => vec![Kind::PreVote],
            Role::Candidate if is_voter && node.is_synced() => vec![Kind::Vote],
            Role::Leader if is_voter || is_joining => {
                let (matched, last) = (node.matched[to as usize], node.log.len());
                let first = if self.lossy {
                    matched.min(node.commit).max(1)
                } else {
                    last
                };
                let mut all: Vec<Kind> = (first..=last).map(Kind::Append).collect();
                all.extend(node.read.map(Kind::Heartbeat));
                all.extend((self.snapshots && matched < node.commit).then_some(Kind::Snapshot));
                all.extend((self.pre_vote && matched == last).then_some(Kind::TimeoutNow));
                all
            }
            _ => Vec::new(),
        }
    }
}

impl Step<'_> {
    pub(crate) fn timeout(&mut self, id: Id) -> Option<()> {
        require(self.node(id).term < self.scenario.max_term)?;
        self.step_down(id);
        self.campaign(id, self.scenario.pre_vote)
    }

    pub(crate) fn step_down(&mut self, id: Id) {
        let node = self.node_mut(id);
        node.enter(node.term, Role::Follower);
    }

    pub(crate) fn campaign(&mut self, id: Id, is_pre_vote: bool) -> Option<()> {
        let node = self.node(id);
        require(node.term < self.scenario.max_term && self.voters(id).contains(&id))?;
        require(!node.is_fenced() && !node.has_unapplied_change())?;
        let newest = self
            .state
            .nodes
            .iter()
            .map(|node| node.configuration)
            .max()?;
        let is_removed = !self.scenario.configurations[newest].contains(&id);
        self.note(Event::RemovedMemberCampaigns, is_removed);
        let node = self.node_mut(id);
        if is_pre_vote {
            node.role = Role::PreCandidate;
        } else {
            node.enter(node.term + 1, Role::Candidate);
            node.vote = Some(id);
        }
        Some(())
    }

    pub(crate) fn become_leader(&mut self, id: Id) {
        let node = self.node_mut(id);
        assert_eq!(node.durable(), node.log.len(), "raft-rs asserts this");
        let term = node.term;
        node.enter(term, Role::Leader);
        node.append(Payload::Empty);
        node.history.was_current = true;
        let previous = self.state.leaders[term as usize].replace(id);
        self.note(Event::TwoLeaders, previous.is_some_and(|other| other != id));
    }

    pub(crate) fn propose(&mut self, id: Id, payload: Payload) -> Option<()> {
        // No later leader could lose an entry of the last term, but a renewal could miss it.
        require(self.node(id).term < self.scenario.max_term || self.scenario.budget.reads > 0)?;
        if payload == Payload::Change {
            let node = self.node(id);
            require(node.configuration + 1 < self.scenario.configurations.len())?;
            require(count(&node.log, Payload::Change) == node.configuration)?;
            require(
                node.log[node.commit..]
                    .iter()
                    .all(|entry| entry.term == node.term),
            )?;
        } else {
            spend(&mut self.state.budget.proposals)?;
        }
        self.node_mut(id).append(payload);
        Some(())
    }

    /// Switches to one of the scenario's configurations.
    pub(crate) fn configure(&mut self, id: Id, configuration: usize) {
        let Scenario {
            configurations,
            cold_start,
            ..
        } = *self.scenario;
        self.note(
            Event::LastConfiguration,
            configuration + 1 == configurations.len(),
        );
        let (voters, node) = (configurations[configuration], self.node_mut(id));
        node.configuration = configuration;
        if !voters.contains(&id) {
            node.enter(node.term, Role::Follower);
        }
        if !voters.contains(&Id::W) {
            self.abandon_request(id);
            let node = self.node_mut(id);
            (node.protocol, node.is_holder, node.barrier) = (None, false, None);
            node.history = Default::default();
            node.matched[Id::W as usize] = 0;
        } else if node.protocol.is_none() {
            let (term, last_index) = node.started_with;
            let last_release = node.disk.last_release;
            let config = Config {
                allows_cold_start: cold_start,
                last_release,
                may_be_copy: false,
            };
            let startup = Startup {
                term,
                last_index,
                config,
            };
            node.protocol = Some(Protocol::new(id.raw(), Id::W.raw(), startup));
        }
    }

    pub(crate) fn advance_commit(&mut self, id: Id) {
        let node = self.node(id);
        let mut indexes = [0; 3];
        for (index, &voter) in indexes.iter_mut().zip(self.voters(id)) {
            *index = if voter == id {
                node.durable()
            } else {
                node.matched[voter as usize]
            };
        }
        indexes.sort_unstable();
        let [lowest, commit, _] = indexes;
        if node.role != Role::Leader || commit <= node.commit || !node.is_of_current_term(commit) {
            return;
        }
        self.note(
            Event::CommitAlone,
            lowest < commit && node.matched[Id::W as usize] >= commit,
        );
        self.node_mut(id).commit = commit;
        for index in 0..commit {
            let (entry, term) = (self.node(id).log[index], self.node(id).term);
            match self.state.committed.get(index) {
                Some((earlier, _)) => self.note(Event::LostEntry, *earlier != entry),
                None => self.state.committed.push((entry, term)),
            }
        }
    }

    /// The round that a read would get if it arrived now.
    pub(crate) fn new_read(&self, id: Id) -> Option<Read> {
        let (index, required) = (self.node(id).commit, self.state.committed.len());
        self.node(id)
            .serves_reads()
            .then_some(Read { index, required })
    }

    pub(crate) fn begin_read(&mut self, id: Id) -> Option<()> {
        spend(&mut self.state.budget.reads)?;
        let read = self.new_read(id)?;
        self.note(Event::ReadOnDeposedLeader, read.index < read.required);
        self.node_mut(id).read = Some(read);
        Some(())
    }

    /// Checks the responses to a confirmed round. Returns whether the lease is renewed.
    pub(crate) fn check_read(&mut self, id: Id, read: Read) -> bool {
        let is_renewed = count(&self.node(id).log[..read.index], Payload::Revoke) == 0;
        let mut required = self.state.committed[..read.required].iter();
        let was_revoked = required.any(|(entry, _)| entry.payload == Payload::Revoke);
        self.note(Event::StaleRead, read.index < read.required);
        self.note(Event::StaleRenewal, is_renewed && was_revoked);
        is_renewed
    }

    pub(crate) fn finish_read(&mut self, id: Id, event: Event) {
        if let Some(read) = self.node_mut(id).read.take() {
            let is_renewed = self.check_read(id, read);
            self.note(event, true);
            self.note(Event::Renewal, is_renewed);
            self.note(Event::RenewalRefused, !is_renewed);
        }
    }

    /// Runs a follower's read index request, which its own heartbeat response confirms.
    pub(crate) fn barrier(&mut self, id: Id, leader: Id) -> Option<()> {
        let (node, read) = (self.node(id), self.new_read(leader)?);
        require(node.role == Role::Follower && node.disk.term == self.node(leader).term)?;
        require(node.term == node.disk.term && !node.is_fenced())?;
        require(self.voters(leader).contains(&id))?;
        if !node.protocol.as_ref()?.is_confirmed() {
            self.node_mut(id).barrier.get_or_insert(read.index);
        }
        Some(())
    }

    pub(crate) fn send(&mut self, from: Id, to: Id, kind: Kind, delivery: Delivery) -> Option<()> {
        let node = self.node(from);
        let (length, commit) = match kind {
            Kind::PreVote | Kind::Vote => (node.log.len(), 0),
            Kind::Append(length) => (length, node.commit.min(length)),
            Kind::Snapshot => (node.commit, node.commit),
            _ => (0, 0),
        };
        let term = node.term + u64::from(kind == Kind::PreVote);
        let log = node.log[..length].to_vec();
        self.deliver(
            Message {
                from,
                to,
                term,
                kind,
                log,
                commit,
            },
            delivery,
        )
    }

    pub(crate) fn deliver(&mut self, message: Message, delivery: Delivery) -> Option<()> {
        if delivery == Delivery::Delayed {
            spend(&mut self.state.budget.delayed_messages)?;
            let position = self.state.delayed.binary_search(&message).err()?;
            self.state.delayed.insert(position, message);
            return Some(());
        }
        let id = message.to;
        require(!self.node(id).is_fenced())?;
        let response = self
            .receive(&message)
            .filter(|_| delivery != Delivery::Unsynced);
        if response.is_some() {
            self.node_mut(id).sync();
        }
        self.settle(id, true);
        let (kind, delivery) = match (response, delivery) {
            (Some(kind), Delivery::Prompt) => (kind, Delivery::Prompt),
            (Some(kind), Delivery::ResponseDelayed) => (kind, Delivery::Delayed),
            _ => return Some(()),
        };
        let term = if kind == Kind::PreVoteGranted {
            message.term
        } else {
            self.node(id).term
        };
        let (from, to) = (id, message.from);
        self.deliver(
            Message {
                from,
                to,
                term,
                kind,
                log: Vec::new(),
                commit: 0,
            },
            delivery,
        )
    }

    /// Handles a message, and returns the response.
    fn receive(&mut self, message: &Message) -> Option<Kind> {
        let Message {
            from,
            to: id,
            term,
            kind,
            ..
        } = *message;
        if term < self.node(id).term {
            self.note(Event::OldTermMessage, matches!(kind, Kind::Appended(_)));
            let responds = matches!(kind, Kind::PreVote | Kind::Append(_) | Kind::Heartbeat(_));
            return responds.then_some(Kind::Rejected);
        }
        let is_voter = self.voters(id).contains(&from);
        let node = self.node_mut(id);
        let is_from_leader = matches!(kind, Kind::Append(_) | Kind::Snapshot | Kind::Heartbeat(_));
        let is_pre_vote = matches!(kind, Kind::PreVote | Kind::PreVoteGranted);
        if is_from_leader || (term > node.term && !is_pre_vote) {
            node.enter(term, Role::Follower);
        }
        let rank = |log: &[Entry]| (end(log).1, log.len());
        let grants = rank(&message.log) >= rank(&node.log)
            && (term > node.term || node.vote.is_none_or(|vote| vote == from));
        match (kind, node.role) {
            (Kind::PreVote, _) if grants => return Some(Kind::PreVoteGranted),
            (Kind::Vote, _) if grants => {
                node.vote = Some(from);
                return Some(Kind::VoteGranted);
            }
            (Kind::Append(_) | Kind::Snapshot, _) => return self.replicate(message),
            (Kind::Heartbeat(read), _) => return Some(Kind::HeartbeatResponse(read)),
            (Kind::PreVoteGranted, Role::PreCandidate) if is_voter => self.campaign(id, false)?,
            (Kind::VoteGranted, Role::Candidate) if is_voter => self.become_leader(id),
            (Kind::Appended(index), Role::Leader) => {
                node.matched[from as usize] = node.matched[from as usize].max(index);
            }
            (Kind::HeartbeatResponse(read), _) if is_voter && node.read == Some(read) => {
                self.finish_read(id, Event::ReadWithPartner);
            }
            (Kind::TimeoutNow, Role::Follower) => {
                self.campaign(id, false)?;
                self.note(Event::Transfer, true);
            }
            _ => {}
        }
        None
    }

    fn replicate(&mut self, message: &Message) -> Option<Kind> {
        let node = self.node_mut(message.to);
        let common = common_prefix(&node.log, &message.log);
        let is_new = common < message.log.len();
        if is_new && common < node.commit {
            self.note(Event::LostEntry, true);
            return None;
        }
        if is_new {
            node.log.clone_from(&message.log);
        }
        node.commit = node.commit.max(message.commit);
        if is_new && message.kind == Kind::Snapshot {
            self.configure(message.to, count(&message.log, Payload::Change));
            self.note(Event::Snapshot, true);
        }
        Some(Kind::Appended(message.log.len()))
    }
}
