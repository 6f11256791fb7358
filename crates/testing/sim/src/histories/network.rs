//! The peer ports: Raft messages, surveys, and the requests by which a member notices a caller.

use cluster::startup::{Coverage, CoverageReply, Search};
use cluster::{Applicant, PeerStatus, Survey, WaitingMember};
use proto::raftpb::Message;
use replica::snapshots::Outgoing;
use replica::{Input, MemberId};
use state::membership::Member;

use super::process::Process;
use super::{Checked, Site};
use crate::peer_port::{has_reached, host_at, url_of};

pub(super) struct Packet {
    pub from: usize,
    pub to: MemberId,
    pub content: Content,
}

pub(super) enum Content {
    Message(Box<Message>),
    Snapshot(Box<Outgoing>),
}

impl Site {
    fn reaches(&self, from: usize, to: usize) -> bool {
        self.hosts[from].is_isolated == self.hosts[to].is_isolated
    }

    /// The processes of the member `id` that are connected to `from`. Either side may have dialed.
    pub(super) fn links(&self, from: usize, id: u64) -> Vec<usize> {
        let is_linked = |to: &usize| {
            self.node(from)
                .zip(self.node(*to))
                .is_some_and(|(sender, receiver)| {
                    receiver.id() == id
                        && sender.is_open
                        && receiver.is_open
                        && self.reaches(from, *to)
                        && receiver.accepts(sender)
                        && (sender.host_of(id) == Some(*to)
                            || receiver.host_of(sender.id()) == Some(from))
                })
        };
        (0..self.hosts.len()).filter(is_linked).collect()
    }

    pub(super) fn deliver(&mut self) -> Checked {
        for Packet { from, to, content } in std::mem::take(&mut self.in_flight) {
            let links = self.links(from, to.0);
            let arrives = !links.is_empty() && !self.rng.chance(self.loss_per_mille);
            let host = arrives.then(|| *self.rng.pick(&links));

            match (content, host.and_then(|host| self.node_mut(host))) {
                (Content::Message(message), Some(receiver)) => {
                    receiver.inbox.push(Input::Peer(message))
                }
                (Content::Message(_), None) => {}
                (Content::Snapshot(outgoing), receiver) => {
                    let is_sent =
                        receiver.map_or(Ok(false), |receiver| receiver.receive(*outgoing))?;
                    if let Some(sender) = self.node_mut(from) {
                        sender.inbox.push(Input::SnapshotSent { to, is_sent });
                    }
                }
            }
        }
        Ok(())
    }

    /// Requests a stream at each listed address.
    pub(super) fn dial(&mut self, from: usize) {
        let node = self.node(from).expect("it runs");
        let hosts: Vec<usize> = node
            .peers()
            .filter_map(|peer| node.host_of(peer.id))
            .collect();
        for to in hosts {
            if self.call(from, to) == Some(true) {
                self.node_mut(to).expect("it has responded").was_called = true;
            }
        }
    }

    /// Returns whether the member at `to` accepts the caller's cluster and history.
    fn call(&mut self, from: usize, to: usize) -> Option<bool> {
        let caller = self.node(from)?;
        let receiver = self.node(to).filter(|_| self.reaches(from, to))?;
        let accepts = receiver.accepts(caller);

        let known = receiver.view.members();
        if known.get(caller.id()).is_none() && !known.removed.contains(&caller.id()) {
            self.node_mut(to)?.stranger = vec![url_of(from)];
        }
        Some(accepts)
    }

    /// No volume is rolled back in these worlds, so no entry is [`Coverage::Missing`].
    pub(super) fn coverage(
        &mut self,
        from: usize,
        voter: &Member,
        entry: (u64, u64),
    ) -> CoverageReply {
        let to = host_at(&voter.peer_urls()[0]).expect("a host");
        match self.call(from, to) {
            None => return CoverageReply::Silent(String::new()),
            Some(false) => return CoverageReply::Foreign(String::new()),
            Some(true) => {}
        }

        let receiver = self.node(to).expect("it has responded");
        match receiver.host_of(self.node(from).expect("it has called").id()) {
            _ if receiver.port.lineage.is_replaying(&receiver.view) => {
                CoverageReply::Silent(String::new())
            }
            None => CoverageReply::UnknownSender(String::new()),
            Some(listed) if listed != from => CoverageReply::Declined,
            Some(_) if has_reached(&receiver.view, entry) => {
                CoverageReply::Known(Coverage::Reached)
            }
            Some(_) => CoverageReply::Known(Coverage::Unconfirmed),
        }
    }

    /// Returns the responses, and the milliseconds until the last one has arrived or timed out.
    pub(super) fn survey(&self, from: usize, asker: u64, search: &Search) -> (Survey, u64) {
        let ask = |url: &String| {
            (
                url.clone(),
                self.status(from, asker, host_at(url).expect("a host")),
            )
        };
        let mut survey = Survey(search.urls.iter().map(ask).collect());
        if search.follows_lists {
            let listed = survey
                .clusters()
                .flat_map(|(_, found)| &found.members)
                .flat_map(Member::peer_urls);
            let more: Vec<_> = listed.map(ask).collect();
            survey.0.extend(more);
        }

        let times_out = survey
            .0
            .values()
            .any(|status| matches!(status, PeerStatus::Unreachable(_)));
        (
            survey,
            u64::from(times_out) * search.timeout.as_millis() as u64,
        )
    }

    fn status(&self, from: usize, asker: u64, to: usize) -> PeerStatus {
        if !self.reaches(from, to) {
            return PeerStatus::Unreachable(String::new());
        }
        match &self.hosts[to].process {
            None => PeerStatus::Stopped(String::new()),
            Some(Process::Running(node)) => PeerStatus::Member(node.port.describe(
                &node.view,
                &node.replica.status(),
                asker,
            )),
            Some(Process::Starting(start)) => match start.machine.waiting_process() {
                Some(process) => PeerStatus::Waiting(WaitingMember {
                    process: process.clone(),
                    revision_max: None,
                }),
                None if start.machine.is_empty() => PeerStatus::Applicant(Applicant::default()),
                // A server accepts no connection before it has something to ask.
                None if !start.has_surveyed => PeerStatus::Stopped(String::new()),
                None => PeerStatus::Starting(start.machine.identity().cluster_id),
            },
        }
    }
}
