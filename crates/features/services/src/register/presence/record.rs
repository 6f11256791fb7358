//! Decides what an agent writes to its host's record, and when. Pure.
//!
//! The agent whose run the key `alive` names holds the record. Another one waits for that lease to
//! end. If it does not, two machines have one identity, and the second says so in that key.

use std::collections::BTreeSet;
use std::time::Duration;

use hosts::{Activity, Agent, Record};
use proto::mvccpb::KeyValue;
use serde::{Deserialize, Serialize};

use crate::problems::Problems;
use crate::register::Instances;

/// The TTL of a host none of whose instances has one of at most [`SHARED_TTL_MAX_S`].
const OWN_TTL_S: i64 = 10;
const SHARED_TTL_MAX_S: i64 = 30;
/// The room for each list, within [`hosts::RECORD_BYTES_MAX`].
const INSTANCES_BYTES_MAX: usize = 16 << 10;
const PROBLEMS_BYTES_MAX: usize = 8 << 10;
/// Changing facts double the time between two writes, up to this.
const GAP_MAX: Duration = Duration::from_secs(60);
const GAP_MIN: Duration = Duration::from_millis(500);
/// A predecessor's lease ends at most this long after its TTL.
const EXPIRY_MARGIN: Duration = Duration::from_secs(5);
/// The interval at which the second agent repeats its objection.
const OBJECT_EVERY: Duration = Duration::from_secs(60);

/// The value of the key `alive`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Alive {
    /// See [`crate::register::AgentLink::run`].
    run: String,
    ttl: u32,
    /// The address of a second agent.
    #[serde(skip_serializing_if = "Option::is_none")]
    rival: Option<String>,
}

impl Record for Alive {}

#[derive(Clone, Debug, Default)]
pub(super) struct Stored {
    agent: Option<Agent>,
    /// With its lease and its revision.
    alive: Option<(Alive, i64, i64)>,
}

impl Stored {
    pub(super) fn of(agent: Option<&KeyValue>, alive: Option<&KeyValue>) -> Stored {
        let value = |kv: &KeyValue| Alive::decode(&kv.value).unwrap_or_default();
        Stored {
            agent: agent.and_then(|kv| Agent::decode(&kv.value)),
            alive: alive.map(|kv| (value(kv), kv.lease, kv.mod_revision)),
        }
    }

    /// Whether the agent has left, and still runs. A record from before a reboot does not count.
    pub(super) fn is_leaving(&self) -> bool {
        self.alive.is_some()
            && (self.agent.as_ref()).is_some_and(|it| it.activity == Activity::Left)
    }

    /// That of `alive`, or 0.
    pub(super) fn revision(&self) -> i64 {
        self.alive.as_ref().map_or(0, |(.., revision)| *revision)
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Change {
    /// `alive` gets the host's lease.
    Write { agent: Agent, alive: Option<Alive> },
    /// Rewrites another agent's key, which keeps its lease.
    Object(Alive),
}

pub(super) struct Recorder {
    run: String,
    written_at: Duration,
    gap: Duration,
    /// The run that holds the record, and the time of the next objection to it.
    holder: Option<(String, Duration)>,
    /// The other agent's address, and the time of the last evidence of it.
    rival: Option<(String, Duration)>,
    /// The address in the holder's record.
    holder_address: String,
    seen_revision: i64,
}

impl Recorder {
    pub(super) fn new(run: String) -> Recorder {
        Recorder {
            run,
            written_at: Duration::ZERO,
            gap: Duration::ZERO,
            holder: None,
            rival: None,
            holder_address: String::new(),
            seen_revision: 0,
        }
    }

    /// Whether no other agent runs as this host.
    pub(super) fn is_holder(&self, stored: &Stored) -> bool {
        let has_ended = (stored.agent.as_ref()).is_some_and(|it| it.activity != Activity::Running);
        let is_free = |(alive, lease, _): &(Alive, i64, i64)| alive.run == self.run || *lease == 0;
        has_ended || stored.alive.as_ref().is_none_or(is_free)
    }

    /// The times are that since the start, and the Unix time. Hosts without a group may share a
    /// name by chance, so they pass false for `may_object`.
    pub(super) fn next(
        &mut self,
        stored: &Stored,
        mut facts: Agent,
        (ttl_s, lease): (i64, Option<i64>),
        may_object: bool,
        (now, unix_time): (Duration, u64),
    ) -> Option<Change> {
        if !self.is_holder(stored) {
            return self.objection(stored, facts, now).filter(|_| may_object);
        }
        if self.holder.take().is_some() {
            self.rival = None;
        }
        let own = (stored.alive.as_ref()).filter(|(alive, ..)| alive.run == self.run);
        if let Some((alive, _, revision)) = own
            && std::mem::replace(&mut self.seen_revision, *revision) != *revision
            && let Some(address) = &alive.rival
        {
            self.rival = Some((address.clone(), now));
        }

        let is_running = facts.activity != Activity::Stopped;
        let lacks_lease = is_running && own.is_none_or(|(_, held, _)| Some(*held) != lease);
        let old = (stored.agent.as_ref())
            .filter(|old| old.activity == facts.activity && (own.is_some() || !is_running));
        facts.since = old.map_or(unix_time, |old| old.since);
        // Other agents may serve a listed instance after this host has lost the cluster.
        let has_removed = |old: &Agent| {
            let names = BTreeSet::from_iter(&facts.instances);
            old.instances.iter().any(|name| !names.contains(name))
        };
        let is_due =
            |old: &Agent| *old != facts && (now >= self.written_at + self.gap || has_removed(old));
        let alive = lacks_lease.then(|| Alive {
            run: self.run.clone(),
            ttl: ttl_s as u32,
            rival: None,
        });
        (lacks_lease || old.is_none_or(is_due)).then_some(Change::Write {
            agent: facts,
            alive,
        })
    }

    fn objection(&mut self, stored: &Stored, facts: Agent, now: Duration) -> Option<Change> {
        let (alive, ..) = stored.alive.as_ref()?;
        let expiry = now + Duration::from_secs(alive.ttl.into()) + EXPIRY_MARGIN;
        self.holder.take_if(|(run, _)| *run != alive.run);
        let (_, due) = self.holder.get_or_insert((alive.run.clone(), expiry));
        let holder = stored.agent.as_ref();
        self.holder_address = holder.map(|it| it.address.clone()).unwrap_or_default();
        (now >= *due && facts.activity == Activity::Running).then(|| {
            Change::Object(Alive {
                rival: Some(facts.address),
                ..alive.clone()
            })
        })
    }

    pub(super) fn note_written(&mut self, change: &Change, now: Duration) {
        if let (Change::Object(_), Some((_, due))) = (change, &mut self.holder) {
            *due = now + OBJECT_EVERY;
            self.rival = Some((self.holder_address.clone(), now));
            return;
        }
        let was_quiet = now >= self.written_at + 2 * self.gap + 10 * GAP_MIN;
        let gap = if was_quiet { GAP_MIN } else { 2 * self.gap };
        (self.written_at, self.gap) = (now, gap.clamp(GAP_MIN, GAP_MAX));
    }

    /// The address of another agent that runs as this host.
    pub(super) fn rival(&self, now: Duration) -> Option<&str> {
        let (address, seen_at) = self.rival.as_ref()?;
        (now < *seen_at + OBJECT_EVERY * 3 / 2).then_some(address)
    }
}

/// The host shares the shortest lease of its instances, so that it needs no renewals of its own.
pub(super) fn ttl_of(instances: &Instances) -> i64 {
    let shortest = instances.by_key.values().map(|one| one.ttl_s).min();
    (shortest.filter(|ttl_s| *ttl_s <= SHARED_TTL_MAX_S)).unwrap_or(OWN_TTL_S)
}

/// The record without its time.
pub(super) fn facts(instances: &Instances, problems: &Problems) -> Agent {
    let texts = problems.current().into_iter().map(|one| one.to_string());
    let counts = problems.counts().map(|(_, count)| count as usize);
    Agent {
        activity: instances.activity,
        since: 0,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        address: instances.address.clone(),
        instances: first(instances.names.values().cloned(), INSTANCES_BYTES_MAX),
        instance_count: instances.by_key.len(),
        problems: first(texts, PROBLEMS_BYTES_MAX),
        problem_count: counts.iter().sum(),
    }
}

/// As many as fit into `room` bytes of JSON.
fn first(texts: impl Iterator<Item = String>, mut room: usize) -> Vec<String> {
    let fits = |text: &String| {
        let size = serde_json::to_string(text).map_or(room, |json| json.len()) + 1;
        room.checked_sub(size).map(|rest| room = rest).is_some()
    };
    texts.take_while(fits).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::problems::Kind;

    /// A cluster with one host, whose agents take a turn each second.
    #[derive(Default)]
    struct Cluster {
        stored: Stored,
        second: u64,
        writes: i64,
    }

    impl Cluster {
        fn run(&mut self, seconds: u64, agents: &mut [(&mut Recorder, i64)], vary: fn(u64) -> u64) {
            for _ in 0..seconds {
                self.second += 1;
                for (recorder, lease) in agents.iter_mut() {
                    let facts = Agent {
                        address: format!("10.0.0.{lease}"),
                        problem_count: vary(self.second) as usize,
                        ..Agent::default()
                    };
                    self.turn(recorder, *lease, facts);
                }
            }
        }

        fn turn(&mut self, recorder: &mut Recorder, lease: i64, facts: Agent) {
            let now = Duration::from_secs(self.second);
            let own = (10, Some(lease));
            let Some(change) = recorder.next(&self.stored, facts, own, true, (now, self.second))
            else {
                return;
            };
            recorder.note_written(&change, now);
            self.writes += 1;
            let old = self.stored.alive.take();
            self.stored.alive = match change {
                Change::Object(alive) => old.map(|(_, lease, _)| (alive, lease, self.writes)),
                Change::Write { agent, alive } => {
                    self.stored.agent = Some(agent);
                    alive.map(|alive| (alive, lease, self.writes)).or(old)
                }
            };
        }

        fn since(&self) -> u64 {
            self.stored.agent.as_ref().unwrap().since
        }
    }

    fn recorder(run: &str) -> Recorder {
        Recorder::new(run.to_owned())
    }

    #[test]
    fn only_a_new_fact_or_a_lost_key_causes_a_write_and_restless_facts_cause_few() {
        let (mut cluster, mut agent) = (Cluster::default(), recorder("a"));
        cluster.run(600, &mut [(&mut agent, 1)], |_| 0);
        cluster.run(600, &mut [(&mut recorder("a"), 1)], |_| 0);
        assert_eq!((cluster.writes, cluster.since()), (1, 1));

        cluster.stored.alive = None;
        cluster.run(1, &mut [(&mut agent, 2)], |_| 0);
        assert_eq!((cluster.writes, cluster.since()), (2, 1_201));

        cluster.run(3_600, &mut [(&mut agent, 2)], |second| second);
        assert!(cluster.writes < 75, "{}", cluster.writes);
        cluster.run(60, &mut [(&mut agent, 2)], |_| 7);
        assert_eq!(cluster.since(), 1_201);
        assert_eq!(cluster.stored.agent.unwrap().problem_count, 7);
    }

    #[test]
    fn a_predecessor_is_no_rival_but_an_agent_that_outlasts_its_ttl_is() {
        let (mut cluster, mut second) = (Cluster::default(), recorder("b"));
        let rival = |agent: &Recorder, cluster: &Cluster| {
            (agent.rival(Duration::from_secs(cluster.second))).map(str::to_owned)
        };
        cluster.run(5, &mut [(&mut recorder("a"), 1)], |_| 0);
        cluster.run(12, &mut [(&mut second, 2)], |_| 0);
        assert_eq!((cluster.writes, rival(&second, &cluster)), (1, None));
        cluster.stored.alive = None;

        let mut copy = recorder("c");
        cluster.run(600, &mut [(&mut second, 2), (&mut copy, 3)], |_| 0);
        assert_eq!(rival(&second, &cluster).unwrap(), "10.0.0.3");
        assert_eq!(rival(&copy, &cluster).unwrap(), "10.0.0.2");
        assert!(cluster.writes <= 12, "{}", cluster.writes);
        cluster.run(91, &mut [(&mut second, 2)], |_| 0);
        assert_eq!(rival(&second, &cluster), None);
    }

    #[test]
    fn any_facts_fit_into_a_record() {
        let mut instances = Instances::default();
        let names = (0..5_000).map(|number| (number.to_string(), format!("web/\u{1}{number}")));
        instances.names.extend(names);
        let problems = Problems::default();
        let reporters = [(); 60].map(|()| problems.reporter(Kind::File, "a"));
        for reporter in &reporters {
            reporter.report("skipped", &"\u{1}".repeat(900), "edit it");
        }

        let facts = facts(&instances, &problems);
        assert!(facts.encode().len() < hosts::RECORD_BYTES_MAX);
        assert!(!facts.instances.is_empty() && !facts.problems.is_empty());
        assert_eq!(facts.problem_count, 60);
    }
}
