//! Plays a scenario, and records what happened when, and what each agent responded.

use super::hosts::{self, Agent, SERVICE, Switches};
use super::judge::CONVERGENCE_MS;
use super::scenario::{Change, Episode, Fault, HOSTS, INSTANCES, MEMBERS, Scenario, Store};
use super::servers::{DNS_PORT, Servers};
use crate::availability::{Outcome, millis, sleep_until};
use conformance::cluster::{TIMEOUT, admin};
use conformance::dns::{self, Resolved};
use conformance::process;
use rustix::process::{Pid, Signal, kill_process};
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::process::Command;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::sleep;
use std::time::Instant;

const QUERY_INTERVAL_MS: i64 = 40;

/// One query.
#[derive(Clone, Copy, Debug)]
pub struct Sample {
    pub sent_ms: i64,
    pub received_ms: i64,
    /// Whether each instance is in the response. `None`: there was none, or SERVFAIL.
    pub served: Option<[bool; INSTANCES]>,
}

/// The scenario with its actual times, and each host's samples.
#[derive(Debug, Default)]
pub struct Recording {
    pub episodes: Vec<Episode>,
    /// The last part of each episode, in which links and agents return one by one.
    pub repairs: Vec<std::ops::Range<i64>>,
    pub changes: Vec<Change>,
    pub samples: Vec<Vec<Sample>>,
    pub has_lost_lease: bool,
}

enum Action {
    Begin(usize),
    End(usize),
    Change(Change),
}

struct Fleet<'a> {
    servers: &'a mut dyn Servers,
    agents: Vec<Agent>,
    switches: &'a Switches,
    dir: &'a Path,
}

/// Ends the threads, also after a panic.
impl Drop for Fleet<'_> {
    fn drop(&mut self) {
        self.switches.has_ended.store(true, Relaxed);
    }
}

/// Saves all output in `logs`.
pub fn play(servers: &mut dyn Servers, scenario: &Scenario, logs: &Path) -> Outcome<Recording> {
    let (dir, switches) = (tempfile::tempdir()?, &Switches::default());
    let network = servers.network();
    let listener = TcpListener::bind((network.add_service()?, 0))?;
    let socket = |host, port| SocketAddr::from((network.address(host), port));
    let members = &Vec::from_iter((0..MEMBERS).map(|member| socket(member, 2379)));
    let resolvers = Vec::from_iter((0..HOSTS).map(|host| socket(MEMBERS + host, DNS_PORT)));
    let ports = (0..HOSTS).map(|host| hosts::expose(network, host));
    let ports = &ports.collect::<Outcome<Vec<_>>>()?;

    std::thread::scope(|scope| {
        let mut fleet = Fleet {
            servers,
            agents: Vec::new(),
            switches,
            dir: dir.path(),
        };
        scope.spawn(|| switches.serve_checks(&listener));
        scope.spawn(|| switches.serve_instances(ports));
        for host in 0..HOSTS {
            let home = dir.path().join(format!("host-{host}"));
            let mut agent = Agent::prepare(host, home, listener.local_addr()?)?;
            agent.start(fleet.servers);
            fleet.agents.push(agent);
            if scenario.store == Store::WithV2 {
                let register = || _ = scope.spawn(move || switches.register_v2(host, members));
                fleet.servers.network().within(MEMBERS + host, register);
            }
            // The renewals of different hosts are out of step.
            sleep(millis(370));
        }

        let mut recording = Recording::default();
        let outcome = wait_until_complete(&resolvers, scenario.instances()).and_then(|()| {
            let start = Instant::now();
            let spawn = |&resolver| scope.spawn(move || query(resolver, start, switches));
            let queries: Vec<_> = resolvers.iter().map(spawn).collect();
            fleet.perform(scenario, start, &mut recording)?;

            switches.has_ended.store(true, Relaxed);
            let samples = queries.into_iter().map(|one| one.join().expect("no panic"));
            recording.samples = samples.collect();
            Ok(())
        });
        let mut agent_logs = fleet.agents.iter().map(Agent::log);
        recording.has_lost_lease = agent_logs.any(|log| log.contains("the lease has ended"));
        fleet.save_logs(logs, &recording)?;
        outcome.map(|()| recording)
    })
}

fn ask(resolver: SocketAddr) -> Option<[bool; INSTANCES]> {
    match dns::resolve(resolver, SERVICE) {
        Ok(Resolved::Addresses(found)) => {
            let is_found = |instance| found.contains(&hosts::address(instance));
            Some(std::array::from_fn(is_found))
        }
        Ok(Resolved::ServFail) | Err(_) => None,
    }
}

fn wait_until_complete(resolvers: &[SocketAddr], instances: usize) -> Outcome {
    for resolver in resolvers {
        admin::persist(TIMEOUT, || match ask(*resolver) {
            Some(served) if !served[..instances].contains(&false) => Ok(()),
            other => Err(format!("{resolver} never serves all instances: {other:?}")),
        })?;
    }
    // The caches reach the disks.
    sleep(millis(1_500));
    Ok(())
}

fn query(resolver: SocketAddr, start: Instant, switches: &Switches) -> Vec<Sample> {
    let mut samples = Vec::new();
    while !switches.has_ended.load(Relaxed) {
        let sent_ms = start.elapsed().as_millis() as i64;
        let served = ask(resolver);
        samples.push(Sample {
            sent_ms,
            received_ms: start.elapsed().as_millis() as i64,
            served,
        });
        sleep(millis(QUERY_INTERVAL_MS));
    }
    samples
}

impl Fleet<'_> {
    fn perform(&mut self, scenario: &Scenario, start: Instant, done: &mut Recording) -> Outcome {
        let changes = scenario.changes.iter();
        let mut actions = Vec::from_iter(changes.map(|one| (one.at_ms, Action::Change(*one))));
        for (index, episode) in scenario.episodes.iter().enumerate() {
            actions.push((episode.start_ms, Action::Begin(index)));
            actions.push((episode.end_ms, Action::End(index)));
        }
        actions.sort_by_key(|(at_ms, _)| *at_ms);

        let now_ms = || start.elapsed().as_millis() as i64;
        done.episodes.clone_from(&scenario.episodes);
        // After a slow action the others keep their distances.
        let mut delay_ms = 0;
        for (at_ms, action) in actions {
            if now_ms() > at_ms + delay_ms + 500 {
                delay_ms = now_ms() - at_ms;
            }
            sleep_until(start + millis(at_ms + delay_ms));
            match action {
                Action::Begin(index) => {
                    done.episodes[index].start_ms = now_ms();
                    self.begin(&scenario.episodes[index].fault)?;
                }
                Action::End(index) => {
                    let began_ms = now_ms();
                    self.end(&scenario.episodes[index].fault)?;
                    done.episodes[index].end_ms = now_ms();
                    done.repairs.push(began_ms..done.episodes[index].end_ms);
                }
                Action::Change(change) => {
                    let at_ms = now_ms();
                    self.switches.fails[change.instance].store(!change.passes, Relaxed);
                    done.changes.push(Change { at_ms, ..change });
                }
            }
        }
        done.episodes.sort_by_key(|episode| episode.start_ms);
        sleep(millis(CONVERGENCE_MS + 1_000));
        Ok(())
    }

    fn begin(&mut self, fault: &Fault) -> Outcome {
        match fault {
            Fault::Cut(_) | Fault::Firewall(_) | Fault::Split => {
                for (from, to) in broken_links(fault) {
                    self.servers.network().cut(from, to)?;
                }
            }
            Fault::AgentsStop(hosts) => {
                for host in hosts {
                    self.agents[*host].stop(Signal::TERM)?;
                }
            }
            Fault::HostDies(host) => {
                self.switches.is_dead[*host].store(true, Relaxed);
                self.agents[*host].stop(Signal::KILL)?;
                hosts::set_reachable(self.servers.network(), *host, false);
            }
            Fault::Pause(members) => self.signal(members.iter().copied(), Signal::STOP)?,
            Fault::Kill(members) => members.iter().for_each(|one| self.servers.kill(*one)),
            Fault::Restore => self.servers.save(&self.dir.join("snapshot"))?,
            Fault::Rollback => {
                self.signal(0..MEMBERS, Signal::STOP)?;
                for member in 0..MEMBERS {
                    let copy = self.dir.join(format!("disk-{member}"));
                    let dirs = [self.servers.data_dir(member), copy];
                    process::ok(Command::new("cp").arg("-a").args(dirs));
                }
                self.signal(0..MEMBERS, Signal::CONT)?;
            }
            Fault::Recover => (1..MEMBERS).for_each(|member| self.servers.kill(member)),
        }
        Ok(())
    }

    fn end(&mut self, fault: &Fault) -> Outcome {
        match fault {
            Fault::Cut(_) | Fault::Firewall(_) | Fault::Split => {
                for (from, to) in broken_links(fault) {
                    self.servers.network().join(from, to)?;
                }
            }
            Fault::AgentsStop(hosts) => {
                for host in hosts {
                    self.agents[*host].start(self.servers);
                }
            }
            Fault::HostDies(host) => {
                self.switches.is_dead[*host].store(false, Relaxed);
                hosts::set_reachable(self.servers.network(), *host, true);
                self.agents[*host].start(self.servers);
            }
            Fault::Pause(members) => self.signal(members.iter().copied(), Signal::CONT)?,
            Fault::Kill(members) => {
                for member in members {
                    self.servers.start_again(*member)?;
                }
            }
            Fault::Restore => {
                let file = self.dir.join("snapshot");
                self.servers.restore(&file)?;
                std::fs::remove_file(file)?;
            }
            Fault::Rollback => {
                (0..MEMBERS).for_each(|member| self.servers.kill(member));
                for member in 0..MEMBERS {
                    let dir = self.servers.data_dir(member);
                    std::fs::remove_dir_all(&dir)?;
                    std::fs::rename(self.dir.join(format!("disk-{member}")), dir)?;
                    self.servers.start_again(member)?;
                }
            }
            Fault::Recover => self.servers.recover()?,
        }
        Ok(())
    }

    fn signal(&self, members: impl IntoIterator<Item = usize>, signal: Signal) -> Outcome {
        for member in members {
            let pid = Pid::from_raw(self.servers.pid(member).cast_signed());
            kill_process(pid.expect("a child"), signal)?;
        }
        Ok(())
    }

    fn save_logs(&self, logs: &Path, recording: &Recording) -> Outcome {
        std::fs::create_dir_all(logs)?;
        for member in 0..MEMBERS {
            let log = self.servers.log(member);
            std::fs::write(logs.join(format!("member-{member}")), log)?;
        }
        for (host, agent) in self.agents.iter().enumerate() {
            std::fs::write(logs.join(format!("agent-{host}")), agent.log())?;
        }

        let mut text = format!("{:?}\n{:?}\n", recording.episodes, recording.changes);
        for (host, samples) in recording.samples.iter().enumerate() {
            for same in samples.chunk_by(|one, other| one.served == other.served) {
                let served = same[0].served.map(|served| served.map(u8::from));
                text += &format!("host {host} at {}: {served:?}\n", same[0].sent_ms);
            }
        }
        Ok(std::fs::write(logs.join("record"), text)?)
    }
}

/// The directed links that a fault cuts, between hosts of the network.
fn broken_links(fault: &Fault) -> Vec<(usize, usize)> {
    let is_broken = |&(from, to): &(usize, usize)| match fault {
        Fault::Cut(hosts) => hosts
            .iter()
            .any(|host| [from, to].contains(&(MEMBERS + host))),
        Fault::Firewall(hosts) => {
            from.min(to) < MEMBERS && hosts.iter().any(|host| from.max(to) == MEMBERS + host)
        }
        _ => from < MEMBERS && to < MEMBERS,
    };
    let all = 0..MEMBERS + HOSTS;
    let links = all
        .clone()
        .flat_map(|from| all.clone().map(move |to| (from, to)));
    links
        .filter(|(from, to)| from != to)
        .filter(is_broken)
        .collect()
}
