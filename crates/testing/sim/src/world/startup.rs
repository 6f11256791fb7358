//! Runs [`cluster::startup`] at every start, until Raft opens. Its questions to peers take no time.
//!
//! These worlds have one lineage, so only a member whose disk was wiped or corrupted may be refused.

use std::time::Duration;

use cluster::startup::{
    Beginning, Circumstances, Coverage, CoverageReply, Effect, Guard, Input, Markers, OpenFailure,
    Options, PriorMembership, Probe, Reply, Request, Startup, prior_membership,
};
use cluster::state::Reason;
use cluster::{PeerStatus, Survey};
use replica::boot::{Booted, Params};
use state::membership::Member;
use storage::fault::{Fault, FaultKind};

use super::machine::Life;
use super::{Moment, World};
use crate::peer_port::{self, has_reached, host_at, url_of};

/// Shorter pauses would only cost time.
const PAUSE_MIN_US: u64 = 20_000;

impl World {
    pub(super) fn start_up(
        &mut self,
        member: usize,
        mut params: Params,
    ) -> Result<(Booted, Box<Guard>), Fault> {
        let mut machine = Startup::new(Options {
            joins: params.initial_members.is_empty(),
            ..peer_port::options(member)
        });
        // Otherwise the replica must notice a lost log by itself.
        let gets_responses = self.rng.members.chance(500);
        let mut data: Option<Result<Booted, Fault>> = None;
        let mut input = Input::Start;
        loop {
            let markers = Markers::inspect(&self.machines[member].disk, &params.layout);
            let output = machine.step(Duration::from_micros(self.now_us), markers, input);
            self.store_marks(member, output.effects);

            input = match output.request {
                Request::Identify { .. } => Input::Identified(Beginning {
                    identity: params.identity,
                    members: self.all_hosts(),
                    is_vetted: false,
                }),
                Request::Open(prior) => {
                    params.past = prior;
                    let opened = self.open(member, &params);
                    self.opened(member, data.insert(opened))
                }
                Request::Repair => {
                    let corruption = data
                        .take()
                        .and_then(Result::err)
                        .expect("opening has failed");
                    let opened = self.repair(member, &params, corruption);
                    self.opened(member, data.insert(opened))
                }
                Request::Survey(search) if gets_responses => {
                    Input::Surveyed(self.survey(member, search.urls))
                }
                Request::Survey(_) => Input::Surveyed(Survey::default()),
                Request::Locate(_) => Input::Located(true),
                Request::WatchOriginal => Input::Original { is_active: false },
                Request::Run { guard, .. } => return Ok((data.expect("the data is open")?, guard)),
                Request::Stop(cause) => {
                    if data.transpose()?.is_some() || !self.machines[member].is_wiped {
                        self.fail(format!(
                            "member {} stops without a cause: {cause}",
                            member + 1
                        ));
                    }
                    return Err(Fault::new(FaultKind::Identity, cause.detail));
                }
                other => panic!("member {} has no reason for {other:?}", member + 1),
            };
        }
    }

    fn opened(&self, member: usize, data: &Result<Booted, Fault>) -> Input {
        let machine = &self.machines[member];
        Input::Opened(match data {
            Ok(booted) => Ok((Box::new(booted.stored()), Circumstances::default())),
            Err(fault) => {
                // Corruption that was not injected must fail the run.
                let is_repairable =
                    fault.is_corruption() && machine.has_rotted && !machine.is_wiped;
                Err(OpenFailure::new(fault.clone(), is_repairable))
            }
        })
    }

    /// Steps the guard until it pauses, or opens Raft.
    pub(super) fn run_guard(&mut self, member: usize) {
        let mut guard = self.life(member).guard.take().expect("Raft is closed");
        let mut reply = Reply::Done;
        loop {
            let life = self.life(member);
            let mut seen = life.port.observe(&life.view, &life.status);
            seen.was_called = life.was_called;
            let output = guard.step(Duration::from_micros(self.now_us), &seen, reply);
            self.store_marks(member, output.effects);

            reply = match output.request {
                Probe::Survey(search) => Reply::Surveyed(self.survey(member, search.urls)),
                Probe::Coverage => {
                    let stored = guard.stored();
                    let ask = |voter: &Member| {
                        (
                            voter.id,
                            self.coverage(member, voter.id as usize - 1, stored.committed),
                        )
                    };
                    Reply::Coverage(stored.other_voters().map(ask).collect())
                }
                Probe::Pause(time) | Probe::Listen(time) => {
                    self.life(member).guard = Some(guard);
                    return self.after(
                        member,
                        PAUSE_MIN_US.max(time.as_micros() as u64),
                        Moment::Guard,
                    );
                }
                Probe::OpenRaft => return self.links.count("start checked"),
                // Its new URL did not respond. The next start finds that it leads to this host.
                Probe::Restart(cause) if cause.reason == Reason::Moved => return self.kill(member),
                Probe::Restart(cause) | Probe::Stop(cause) => {
                    return self.fail(format!(
                        "member {} stops without a cause: {cause}",
                        member + 1
                    ));
                }
            };
        }
    }

    /// Whether the sender takes part in Raft. Fails the run if the receiver would reject its lineage.
    pub(super) fn may_send(&mut self, from: usize, to: usize) -> bool {
        let Some(sender) = &self.machines[from].life else {
            return true;
        };
        let is_open = sender.guard.is_none();
        let rejects = |receiver: &Life| {
            !receiver
                .port
                .tag(&receiver.view)
                .accepts(sender.port.tag(&sender.view))
        };
        if self.machines[to].life.as_ref().is_some_and(rejects) {
            self.fail(format!(
                "members {} and {} have different lineage IDs",
                from + 1,
                to + 1
            ));
        }
        is_open
    }

    /// Judges a running member by the lists of the members that it can reach.
    pub(super) fn past_of(&mut self, member: usize) -> PriorMembership {
        let survey = self.survey(member, (0..self.machines.len()).map(url_of).collect());
        let identity = self.life(member).port.identity;
        prior_membership(identity, &self.all_hosts(), &survey)
    }

    fn store_marks(&self, member: usize, effects: Vec<Effect>) {
        for effect in effects {
            if let Effect::Mark(mark) = effect {
                // The disk may be full, or losing power. A server only logs that.
                let _ = mark.store(&self.machines[member].disk, &peer_port::layout());
            }
        }
    }

    fn all_hosts(&self) -> Vec<Member> {
        let member = |host: usize| Member {
            id: host as u64 + 1,
            peer_urls: Some(vec![url_of(host)]),
            ..Member::default()
        };
        (0..self.machines.len()).map(member).collect()
    }

    fn responder(&self, asker: usize, other: usize) -> Option<&Life> {
        let machine = self.machines.get(other)?;
        let is_reached = self.links.is_open(asker, other)
            && self.links.is_open(other, asker)
            && machine.paused_until_us <= self.now_us;
        machine.life.as_ref().filter(|_| is_reached)
    }

    fn survey(&self, asker: usize, urls: Vec<String>) -> Survey {
        let ask = |url: String| {
            let status = match host_at(&url).and_then(|other| self.responder(asker, other)) {
                Some(life) => PeerStatus::Member(life.port.describe(
                    &life.view,
                    &life.status,
                    asker as u64 + 1,
                )),
                None => PeerStatus::Unreachable(String::new()),
            };
            (url, status)
        };
        Survey(urls.into_iter().map(ask).collect())
    }

    /// No committed entry is ever lost here, so a member that has a leader reaches it with a barrier.
    fn coverage(&self, asker: usize, other: usize, entry: (u64, u64)) -> CoverageReply {
        let has_leader = |life: &Life| ![0, asker as u64 + 1].contains(&life.status.leader);
        match self
            .responder(asker, other)
            .filter(|life| !life.port.lineage.is_replaying(&life.view))
        {
            Some(life) if has_reached(&life.view, entry) || has_leader(life) => {
                CoverageReply::Known(Coverage::Reached)
            }
            Some(_) => CoverageReply::Known(Coverage::Unconfirmed),
            None => CoverageReply::Silent(String::new()),
        }
    }
}
