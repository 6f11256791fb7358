//! Worlds in which an operator wipes, restores, recovers, forces, copies and moves members.
//!
//! [`crate::world`] checks one history, with one machine for each member ID. Here IDs repeat, so a
//! host is known only by its address. The startup, Raft, the storage and the restore are the real code;
//! a disk write takes no time. These must hold:
//!
//! - Histories never mix: the members of one agree on every revision, and no data changes its history.
//! - A member stops only for a reason that the operator's last action explains.
//! - After each action the intended cluster serves, so no fence or wait outlasts its cause.

mod episodes;
mod network;
mod node;
mod operator;
mod process;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use cluster::state::Reason;
use state::ReadView;
use state::membership::Member;
use storage::disk::MemDisk;
use storage::wal::Identity;

use crate::plan::Options;
use crate::rng::SeededRng;
use crate::trace::{Step, Trace};
use crate::world::Run;
use node::Node;
use process::Process;

/// A message, or a step of a start, takes one round.
const ROUND_MS: u64 = 25;
/// The clients write only this key, and never the same value twice.
const KEY: &[u8] = b"k";

/// The text describes a violation.
type Checked<T = ()> = Result<T, String>;

#[derive(Default)]
struct Host {
    volume: Volume,
    process: Option<Process>,
    /// The time at which the supervisor starts the member.
    start_at_ms: Option<u64>,
    boots: u64,
    is_isolated: bool,
    forces: bool,
    /// The result of `member add`, for a member that has no data yet.
    admission: Option<(Identity, Vec<Member>)>,
    acknowledged_at_ms: u64,

    /// The reasons for which the member may stop.
    may_stop: &'static [Reason],
    /// The violation if it opens Raft.
    if_it_runs: Option<&'static str>,
    /// The violation if it removes the other members.
    if_forced: Option<&'static str>,
}

#[derive(Default)]
struct Volume {
    disk: MemDisk,
    inode: u64,
    /// The lineage that a member has run with on this data.
    lineage_id: Option<u64>,
}

struct Site {
    now_ms: u64,
    rng: SeededRng,
    hosts: Vec<Host>,
    /// The hosts in `--initial-cluster`. The remaining one is a spare.
    members: Vec<usize>,
    token: String,
    restart_ms: u64,
    loss_per_mille: u64,
    in_flight: Vec<network::Packet>,
    /// The record of [`KEY`], by lineage ID and revision.
    ledger: BTreeMap<(u64, i64), Option<Bytes>>,
    counts: BTreeMap<&'static str, u64>,
    trace: Trace,
}

pub(crate) fn run(options: &Options) -> Run {
    let mut rng = SeededRng::new(options.seed, 1);
    let size = options.members.unwrap_or(*rng.pick(&[3, 3, 5])).max(3);
    let mut site = Site {
        now_ms: 0,
        hosts: (0..=size).map(|_| Host::default()).collect(),
        members: (0..size).collect(),
        token: "first".to_owned(),
        restart_ms: *rng.pick(&[1_000, 5_000, 10_000]),
        loss_per_mille: *rng.pick(&[0, 0, 10]),
        in_flight: Vec::new(),
        ledger: BTreeMap::new(),
        counts: BTreeMap::new(),
        trace: Trace::default(),
        rng,
    };

    let outcome = site.play(options.seconds * 1_000);
    Run {
        trace_hash: site.trace.hash(),
        steps: site.trace.steps(),
        members: size,
        simulated_us: site.now_ms * 1_000,
        history: Default::default(),
        faults: site.counts.into_iter().collect(),
        snapshots: (0, 0),
        is_liveness_failure: false,
        failure: outcome
            .err()
            .map(|why| format!("after {} ms: {why}", site.now_ms)),
        tail: site.trace.to_string(),
    }
}

impl Site {
    fn now(&self) -> Duration {
        Duration::from_millis(self.now_ms)
    }

    fn node(&self, host: usize) -> Option<&Node> {
        match self.hosts[host].process.as_ref()? {
            Process::Running(node) => Some(node),
            Process::Starting(_) => None,
        }
    }

    fn node_mut(&mut self, host: usize) -> Option<&mut Node> {
        match self.hosts[host].process.as_mut()? {
            Process::Running(node) => Some(node),
            Process::Starting(_) => None,
        }
    }

    fn note(&mut self, host: usize, what: &'static str) {
        let numbers = self.node(host).map_or((0, 0), |node| node.view.applied());
        self.trace.add(Step {
            time_us: self.now_ms * 1_000,
            member: host as u64 + 1,
            what,
            numbers,
        });
    }

    fn count(&mut self, host: usize, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
        self.note(host, what);
    }

    fn round(&mut self) -> Checked {
        self.now_ms += ROUND_MS;
        self.deliver()?;

        let value = self.rng.any();
        let asked = self.rng.below(10 * self.hosts.len() as u64) as usize;
        for host in 0..self.hosts.len() {
            if let Some(node) = self.node_mut(host).filter(|_| host == asked) {
                node.put(value);
            }
            self.step_process(host)?;
        }
        Ok(())
    }

    fn pass(&mut self, least_ms: u64, most_ms: u64) -> Checked {
        let rounds = self.rng.between(least_ms, most_ms) / ROUND_MS;
        (0..rounds).try_for_each(|_| self.round())
    }

    fn until(&mut self, violation: &str, is_done: impl Fn(&Site) -> bool) -> Checked {
        let deadline_ms = self.now_ms + 120_000;
        while !is_done(self) {
            if self.now_ms > deadline_ms {
                return Err(violation.to_owned());
            }
            self.round()?;
        }
        Ok(())
    }

    /// Waits until each host has acknowledged a write, and compares their data. Returns their lineage ID.
    fn until_serving(&mut self, hosts: &[usize], violation: &str) -> Checked<u64> {
        let since_ms = self.now_ms;
        self.until(violation, |site| {
            hosts.iter().all(|host| {
                site.hosts[*host].acknowledged_at_ms > since_ms && site.node(*host).is_some()
            })
        })?;

        let id = self.hosts[hosts[0]]
            .volume
            .lineage_id
            .expect("it has served");
        for &host in hosts {
            if self.hosts[host].volume.lineage_id != Some(id) {
                return Err(format!("hosts {hosts:?} serve different histories"));
            }
            let view = self.node(host).expect("it serves").view.clone();
            for revision in view.compact_revision().max(1)..=view.revision() {
                self.compare(host, id, &view, revision)?;
            }
        }
        Ok(id)
    }

    /// Checks a view that the host has just published.
    fn check_view(&mut self, host: usize) -> Checked {
        let node = self.node(host).expect("it runs");
        let Some(id) = node
            .lineage_id()
            .filter(|_| !node.port.lineage.is_replaying(&node.view))
        else {
            return Ok(());
        };
        let view = node.view.clone();

        if *self.hosts[host].volume.lineage_id.get_or_insert(id) != id {
            return Err(format!(
                "histories mix: host {} has changed its history",
                host + 1
            ));
        }
        self.compare(host, id, &view, view.revision())
    }

    fn compare(&mut self, host: usize, id: u64, view: &ReadView, revision: i64) -> Checked {
        let record = view.get(KEY, revision).expect("the revision is readable");
        if *self
            .ledger
            .entry((id, revision))
            .or_insert_with(|| record.clone())
            != record
        {
            return Err(format!(
                "histories mix: host {} differs at revision {revision}",
                host + 1
            ));
        }
        Ok(())
    }
}
