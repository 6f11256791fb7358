//! A host's process: it executes [`cluster::startup`] as the server does, under a supervisor.

use std::sync::Arc;
use std::time::Duration;

use cluster::startup::{
    Beginning, Circumstances, Effect, Fence, Input, Mark, Markers, Notice, OpenFailure, Options,
    Probe, Reply, Request, Search, Startup, prior_membership,
};
use cluster::state::{Cause, Reason};
use replica::boot::{self, Booted, Params};
use replica::snapshots::Outgoing;
use replica::{MemberId, Now};
use state::membership::{self, Member};
use storage::fault::FaultKind;
use storage::wal::{self, Identity, Wal};

use super::network::{Content, Packet};
use super::node::Node;
use super::operator::founders;
use super::{Checked, Site};
use crate::peer_port::{self, layout, url_of};
use crate::plan::{ELECTION_TICKS, TICK_US};

const DIAL_MS: u64 = 500;

pub(super) enum Process {
    Starting(Box<Start>),
    Running(Box<Node>),
}

pub(super) struct Start {
    pub machine: Startup,
    pub has_surveyed: bool,
    /// The machine's next input, and its time.
    input: Option<(u64, Input)>,
    params: Params,
    members: Vec<Member>,
    booted: Option<Booted>,
}

impl Site {
    pub(super) fn step_process(&mut self, host: usize) -> Checked {
        let now_ms = self.now_ms;
        match self.hosts[host].process {
            None => {
                if self.hosts[host]
                    .start_at_ms
                    .take_if(|at_ms| *at_ms <= now_ms)
                    .is_some()
                {
                    self.spawn(host, true);
                }
                Ok(())
            }
            Some(Process::Starting(_)) => self.step_start(host),
            Some(Process::Running(_)) => {
                self.step_replica(host)?;
                self.step_guard(host)
            }
        }
    }

    fn spawn(&mut self, host: usize, is_first_start: bool) {
        let (identity, members) = self.identify(host);
        let options = Options {
            configured_urls: self
                .members
                .iter()
                .filter(|other| **other != host)
                .map(|other| url_of(*other))
                .collect(),
            joins: self.hosts[host].admission.is_some(),
            forces: self.hosts[host].forces,
            is_first_start,
            ..peer_port::options(host)
        };

        let mut params = Params::new(layout(), identity, self.rng.any());
        if !options.joins {
            params.initial_members.clone_from(&members);
        }
        params.wal = wal::Options::with_segment_bytes(64 << 10, 4 << 10);
        params.config.election_ticks = ELECTION_TICKS;
        params.config.tick_us = TICK_US;
        params.config.seed = self.rng.any();
        params.config.log_keep_entries = *self.rng.pick(&[10, 5_000]);
        params.config.checkpoint_every_us = *self.rng.pick(&[2_000_000, 30_000_000]);
        params.config.duties.name = format!("m{}", host + 1);
        params.config.duties.client_urls = vec![url_of(host).replace("2380", "2379")];
        params.config.duties.cluster_version = Some("3.7.0".into());

        self.note(host, "starts");
        self.hosts[host].process = Some(Process::Starting(Box::new(Start {
            machine: Startup::new(options),
            has_surveyed: false,
            input: Some((0, Input::Start)),
            params,
            members,
            booted: None,
        })));
    }

    fn identify(&self, host: usize) -> (Identity, Vec<Member>) {
        if let Some(admission) = &self.hosts[host].admission {
            return admission.clone();
        }
        if let Ok(identity) = Wal::identity_of(&self.hosts[host].volume.disk, &layout().wal_dir()) {
            return (identity, Vec::new());
        }

        let members = founders(&self.members, &self.token);
        let identity = Identity {
            cluster_id: membership::cluster_id(&Vec::from_iter(
                members.iter().map(|member| member.id),
            )),
            member_id: founders(&[host], &self.token)[0].id,
        };
        (identity, members)
    }

    fn start_mut(&mut self, host: usize) -> &mut Start {
        match &mut self.hosts[host].process {
            Some(Process::Starting(start)) => start,
            _ => unreachable!("the host is starting"),
        }
    }

    fn step_start(&mut self, host: usize) -> Checked {
        let now = self.now();
        let mut due_ms = self.now_ms;
        let Some((_, input)) = self
            .start_mut(host)
            .input
            .take_if(|(at_ms, _)| *at_ms <= due_ms)
        else {
            return Ok(());
        };
        let markers = Markers::inspect(&self.hosts[host].volume.disk, &layout());
        let output = self.start_mut(host).machine.step(now, markers, input);
        self.perform(host, output.effects);

        let incarnation = self.rng.any().max(1);
        let start = self.start_mut(host);
        let identity = start.params.identity;
        let input = match output.request {
            Request::Identify { .. } => Input::Identified(Beginning {
                identity,
                members: start.members.clone(),
                is_vetted: false,
            }),
            Request::Open(prior) => {
                start.params.past = prior;
                self.open(host)
            }
            Request::Force { .. } => {
                start.params.force_new_cluster = true;
                forbid(host, self.hosts[host].if_forced)?;
                self.count(host, "forced start");
                self.hosts[host].volume.lineage_id = None;
                self.open(host)
            }
            Request::Survey(search) => {
                start.has_surveyed = true;
                let (survey, took_ms) = self.survey(host, identity.member_id, &search);
                due_ms += took_ms;
                Input::Surveyed(survey)
            }
            Request::Locate(urls) => Input::Located(urls.contains(&url_of(host))),
            Request::Pause(time) => {
                due_ms += time.as_millis() as u64;
                Input::Resumed
            }
            Request::Run { guard, .. } => {
                let booted = start.booted.take().expect("the data is open");
                let node = Node::new(booted, guard, start.members.clone(), incarnation);
                self.hosts[host].process = Some(Process::Running(Box::new(node)));
                self.note(host, "runs");
                return Ok(());
            }
            Request::Stop(cause) => return self.exit(host, &cause),
            Request::Repair | Request::WatchPartner | Request::WatchOriginal => {
                unreachable!("these worlds have neither corruption nor a witness")
            }
        };
        self.start_mut(host).input = Some((due_ms, input));
        Ok(())
    }

    fn open(&mut self, host: usize) -> Input {
        let volume = &self.hosts[host].volume;
        let disk = Arc::new(volume.disk.clone());
        let circumstances = Circumstances {
            peer_urls: url_of(host),
            boot_id: self.hosts[host].boots.to_string(),
            inode: volume.inode,
        };

        let start = self.start_mut(host);
        start.booted = None;
        Input::Opened(match boot::start(disk, start.params.clone()) {
            Ok(booted) => Ok((
                Box::new(start.booted.insert(booted).stored()),
                circumstances,
            )),
            Err(fault) => Err(OpenFailure::new(fault, false)),
        })
    }

    fn step_guard(&mut self, host: usize) -> Checked {
        let now = self.now();
        let mut due_ms = self.now_ms;
        let Some((_, reply)) = self
            .node_mut(host)
            .and_then(|node| node.reply.take_if(|(at_ms, _)| *at_ms <= due_ms))
        else {
            return Ok(());
        };

        let node = self.node(host).expect("it runs");
        let me = node.id();
        let mut seen = node.port.observe(&node.view, &node.replica.status());
        seen.connected = node
            .peers()
            .map(|peer| peer.id)
            .filter(|id| !self.links(host, *id).is_empty())
            .collect();
        let node = self.node_mut(host).expect("it runs");
        seen.was_called = node.was_called;
        seen.stranger = std::mem::take(&mut node.stranger);
        let output = node.guard.step(now, &seen, reply);
        self.perform(host, output.effects);

        let mut reply = Reply::Done;
        match output.request {
            Probe::Pause(time) | Probe::Listen(time) => due_ms += time.as_millis() as u64,
            Probe::Survey(search) => {
                let (survey, took_ms) = self.survey(host, me, &search);
                due_ms += took_ms;
                reply = Reply::Surveyed(survey);
            }
            Probe::Coverage => {
                let stored = self.node(host).expect("it runs").guard.stored().clone();
                let ask = |voter: &Member| (voter.id, self.coverage(host, voter, stored.committed));
                reply = Reply::Coverage(stored.other_voters().map(ask).collect());
            }
            Probe::OpenRaft => {
                forbid(host, self.hosts[host].if_it_runs)?;
                self.count(host, "start checked");
                self.node_mut(host).expect("it runs").is_open = true;
            }
            Probe::Restart(cause) => {
                self.exit(host, &cause)?;
                self.spawn(host, false);
                return Ok(());
            }
            Probe::Stop(cause) => return self.exit(host, &cause),
        }
        self.node_mut(host).expect("it runs").reply = Some((due_ms, reply));
        Ok(())
    }

    fn step_replica(&mut self, host: usize) -> Checked {
        let now_ms = self.now_ms;
        let node = self.node_mut(host).expect("it runs");
        if now_ms.is_multiple_of(TICK_US / 1_000) {
            node.inbox.push(replica::Input::Tick);
        }
        let me = node.id();
        let applied = node.view.applied();
        let effects = match node.step(Now {
            monotonic_us: now_ms * 1_000,
            ..Now::default()
        }) {
            Ok(effects) => effects,
            Err(fault) => {
                let cause = Cause::from(fault.clone());
                if fault.kind() == FaultKind::Identity {
                    self.store(host, &Mark::Fence(Fence::new(me, cause.clone())));
                }
                return self.exit(host, &cause);
            }
        };

        let has_published = node.view.applied() != applied;
        let dials = node.is_open && now_ms.is_multiple_of(DIAL_MS);
        if std::mem::take(&mut node.has_acknowledged) {
            self.hosts[host].acknowledged_at_ms = now_ms;
        }
        if has_published {
            self.check_view(host)?;
        }
        if dials {
            self.dial(host);
        }

        for effect in effects {
            match effect {
                replica::Effect::Send(to, message) => {
                    self.send(host, to, Content::Message(message))
                }
                replica::Effect::SendSnapshot(to, message) => {
                    let view = self.node(host).expect("it runs").view.clone();
                    self.send(
                        host,
                        to,
                        Content::Snapshot(Box::new(Outgoing::new(view, *message))),
                    );
                }
                replica::Effect::AskPast => self.ask_past(host),
                replica::Effect::Removed => return self.exit(host, &Reason::Removed.into()),
                _ => {}
            }
        }
        Ok(())
    }

    fn send(&mut self, from: usize, to: MemberId, content: Content) {
        self.in_flight.push(Packet { from, to, content });
    }

    fn ask_past(&mut self, host: usize) {
        let node = self.node(host).expect("it runs");
        let peers: Vec<Member> = node.peers().cloned().collect();
        let search = Search {
            urls: peers.iter().flat_map(Member::peer_urls).cloned().collect(),
            timeout: Duration::ZERO,
            follows_lists: false,
        };
        let me = node
            .port
            .describe(&node.view, &node.replica.status(), 0)
            .process();
        let survey = self.survey(host, node.id(), &search).0.within_lineage(&me);

        let prior = prior_membership(node.port.identity, &peers, &survey);
        self.node_mut(host)
            .expect("it runs")
            .inbox
            .push(replica::Input::PriorMembership(prior));
    }

    fn perform(&mut self, host: usize, effects: Vec<Effect>) {
        for effect in effects {
            match effect {
                Effect::Mark(mark) => self.store(host, &mark),
                Effect::Report(Notice::FenceLifted) => self.count(host, "fence lifted"),
                Effect::Report(Notice::ForceIgnored(_)) => self.count(host, "force ignored"),
                Effect::Report(_) | Effect::Wait(_) | Effect::Neighbors(_) => {}
            }
        }
    }

    pub(super) fn store(&mut self, host: usize, mark: &Mark) {
        match mark {
            Mark::Fence(_) => self.count(host, "fence"),
            Mark::Restores(restores) if restores.awaited.is_some() => {
                self.count(host, "wait beside a restore")
            }
            _ => {}
        }
        let disk = &self.hosts[host].volume.disk;
        storage::disk::create_dir_durable(disk, layout().data_dir()).expect("the disk works");
        mark.store(disk, &layout()).expect("the disk works");
    }

    /// The supervisor restarts a member after a failure, which a removal is not.
    fn exit(&mut self, host: usize, cause: &Cause) -> Checked {
        self.note(host, cause.reason.name());
        if !self.hosts[host].may_stop.contains(&cause.reason) {
            return Err(format!("host {} stops without a cause: {cause}", host + 1));
        }
        self.kill(&[host]);
        self.hosts[host].start_at_ms =
            (cause.reason != Reason::Removed).then_some(self.now_ms + self.restart_ms);
        Ok(())
    }
}

fn forbid(host: usize, violation: Option<&str>) -> Checked {
    violation.map_or(Ok(()), |violation| {
        Err(format!("host {} {violation}", host + 1))
    })
}
