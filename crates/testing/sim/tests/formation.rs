//! A seeded model of five pods that follow [`formation::decide`] and [`next_step`], under crashes, lost
//! volumes, lost probes and scaling.
//!
//! Each probe, admission step and disk operation is a separate event. Raft is abstract: a change
//! commits on an arbitrary majority of the voters.

use std::collections::{BTreeMap, BTreeSet};

use cluster::admission::{self, Candidate, Capacity};
use cluster::formation::{self, Data, Facts, Mode, Plan};
use cluster::scale_down::{Observed, Step, next_step};
use cluster::{Applicant, LogReport, PeerStatus, RemoteCluster, Survey};
use state::membership::Member;

const PODS: usize = 5;

/// The replicated state, as committed or as one volume has it.
#[derive(Clone, Default)]
struct Log {
    cluster_id: u64,
    length: u64,
    /// The member ID of each pod.
    members: BTreeMap<usize, u64>,
    learner: Option<usize>,
    removed: BTreeSet<u64>,
}

#[derive(Clone, Default)]
enum Process {
    #[default]
    Down,
    Probing(Survey, Option<Survey>),
    Applying,
    Admitted,
    Creating,
    Running,
}

#[derive(Clone, Default)]
struct Pod {
    process: Process,
    applicant_id: u64,
    /// The stored member's ID and log.
    volume: Option<(u64, Log)>,
    knows_removal: bool,
    has_aside: bool,
}

/// Deliberate mistakes, which the invariants must detect.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Defect {
    SilenceIsEmpty,
    EveryFounderCreates,
    KeepsLostIdentity,
}

#[derive(Default)]
struct World {
    pods: [Pod; PODS],
    committed: Log,
    replicas: usize,
    random: u64,
    is_faulty: bool,
    defect: Option<Defect>,
}

impl World {
    /// SplitMix64.
    fn draw(&mut self) -> u64 {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.random ^ (self.random >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    fn below(&mut self, bound: usize) -> usize {
        self.draw() as usize % bound
    }

    fn is_intact(&self, pod: usize) -> bool {
        let volume = self.pods[pod].volume.as_ref();
        volume.is_some_and(|(id, _)| self.committed.members.get(&pod) == Some(id))
    }

    fn is_up(&self, pod: usize) -> bool {
        self.is_intact(pod) && matches!(self.pods[pod].process, Process::Running)
    }

    fn voters(&self) -> Vec<usize> {
        let pods = self.committed.members.keys().copied();
        pods.filter(|pod| self.committed.learner != Some(*pod))
            .collect()
    }

    /// The running voters, if they are a majority.
    fn quorum(&self) -> Option<Vec<usize>> {
        let up: Vec<_> = self
            .voters()
            .into_iter()
            .filter(|pod| self.is_up(*pod))
            .collect();
        (2 * up.len() > self.voters().len()).then_some(up)
    }

    fn replicate(&mut self, pod: usize) {
        self.pods[pod].volume.as_mut().expect("a member").1 = self.committed.clone();
    }

    fn commit(&mut self, change: impl FnOnce(&mut Log)) {
        let mut quorum = self.quorum().expect("a quorum");
        while 2 * (quorum.len() - 1) > self.voters().len() {
            quorum.swap_remove(self.below(quorum.len()));
        }
        change(&mut self.committed);
        self.committed.length += 1;
        quorum.into_iter().for_each(|pod| self.replicate(pod));
    }

    fn remove(&mut self, pod: usize) {
        self.commit(|log| {
            log.removed.extend(log.members.remove(&pod));
            log.learner.take_if(|learner| *learner == pod);
        });
    }

    fn data(&self, pod: usize) -> Data {
        match &self.pods[pod].volume {
            None => Data::Empty,
            Some(_) if self.pods[pod].knows_removal => Data::Removed,
            Some((_, log)) => Data::Member {
                cluster_id: log.cluster_id,
            },
        }
    }

    fn applicant(&self, number: usize) -> Applicant {
        let pod = &self.pods[number];
        let is_applying = matches!(pod.process, Process::Applying | Process::Admitted);
        Applicant {
            id: pod.applicant_id,
            peer_urls: vec![number.to_string()],
            founders: (0..self.replicas)
                .map(|pod| vec![pod.to_string()])
                .collect(),
            is_pristine: pod.volume.is_none() && !pod.has_aside && !is_applying,
            ..Applicant::default()
        }
    }

    fn probe(&mut self, from: usize, to: usize) -> PeerStatus {
        let is_lost = self.is_faulty && self.below(8) == 0;
        let own_id = self.pods[from].volume.as_ref().map_or(0, |(id, _)| *id);
        let process = if is_lost {
            &Process::Down
        } else {
            &self.pods[to].process
        };
        match (process, self.data(to), &self.pods[to].volume) {
            (Process::Running, _, Some((_, log))) => {
                let has_leader = self.quorum().is_some_and(|quorum| quorum.contains(&to));
                let report = Some(LogReport {
                    has_leader,
                    ..LogReport::default()
                });
                PeerStatus::Member(RemoteCluster {
                    id: log.cluster_id,
                    log: report,
                    has_removed: log.removed.contains(&own_id),
                    ..RemoteCluster::default()
                })
            }
            (Process::Down, ..) if self.defect == Some(Defect::SilenceIsEmpty) => {
                PeerStatus::Applicant(Applicant {
                    is_pristine: true,
                    ..self.applicant(to)
                })
            }
            (Process::Down, ..) | (_, Data::Member { .. }, _) => {
                PeerStatus::Unreachable(String::new())
            }
            _ => PeerStatus::Applicant(self.applicant(to)),
        }
    }

    /// Sends the next probe of a round, or decides after the last one.
    fn survey(&mut self, pod: usize, mut probes: Survey, earlier: Option<Survey>) -> Process {
        if let Some(to) = (0..PODS).filter(|to| *to != pod).nth(probes.0.len()) {
            probes.0.insert(to.to_string(), self.probe(pod, to));
            return Process::Probing(probes, earlier);
        }
        if let Data::Member { cluster_id } = self.data(pod) {
            self.pods[pod].knows_removal = formation::is_removed(&probes, cluster_id);
        }
        if let (Some(Defect::KeepsLostIdentity), Data::Empty) = (self.defect, self.data(pod))
            && let Some(former) = self.committed.members.get(&pod)
        {
            self.pods[pod].applicant_id = *former;
            return Process::Admitted;
        }
        let (data, me) = (self.data(pod), &self.applicant(pod));
        let is_hasty = self.defect == Some(Defect::EveryFounderCreates);
        match formation::decide(&Facts {
            data,
            me,
            survey: &probes,
            earlier: earlier.as_ref(),
            former: None,
            mode: Mode::StatefulSet,
        }) {
            Plan::Run => Process::Running,
            Plan::Join(_) => Process::Applying,
            Plan::Create => Process::Creating,
            Plan::Wait(formation::Wait::FirstFounder(_)) if is_hasty => Process::Creating,
            Plan::Wait(_) => Process::Probing(Survey::default(), Some(probes)),
        }
    }

    fn admit(&mut self, pod: usize) -> Process {
        let former = self.committed.members.get(&pod).copied();
        let id = self.pods[pod].applicant_id;
        let members: Vec<_> = self
            .committed
            .members
            .iter()
            .map(|(pod, id)| Member {
                id: *id,
                is_learner: self.committed.learner == Some(*pod),
                ..Member::default()
            })
            .collect();
        let capacity = Capacity {
            members: &members,
            has_witness: false,
            learners_max: 1,
            exempt: &[],
        };
        let step = admission::next_step(
            capacity,
            Candidate {
                id: Some(id),
                replaces: former,
                will_vote: true,
            },
        );
        if self.quorum().is_none() || step.is_err() || (former.is_none() && pod >= self.replicas) {
            return Process::Probing(Survey::default(), None);
        }
        if let Ok(admission::Step::Remove(_)) = step {
            self.remove(pod);
            return Process::Applying;
        }
        self.commit(|log| {
            log.members.insert(pod, id);
            log.learner = Some(pod);
        });
        Process::Admitted
    }

    /// A promotion, a step of a scale-down, or a client's write.
    fn serve(&mut self, pod: usize) {
        self.replicate(pod);
        if self.committed.learner == Some(pod) {
            self.commit(|log| log.learner = None);
            return self.replicate(pod);
        }
        let observed = self.committed.members.keys().map(|&other| Observed {
            id: other as u64,
            is_voter: self.committed.learner != Some(other),
            is_healthy: self.is_up(other),
            is_surplus: other >= self.replicas,
        });
        if let Step::Remove(other) = next_step(&observed.collect::<Vec<_>>(), pod as u64) {
            self.remove(other as usize);
        }
        self.commit(|_| ());
    }

    fn advance(&mut self, pod: usize) {
        let id = self.pods[pod].applicant_id;
        self.pods[pod].process = match self.pods[pod].process.clone() {
            Process::Down if pod >= self.replicas => Process::Down,
            Process::Down => {
                (self.pods[pod].applicant_id, self.pods[pod].knows_removal) = (self.draw(), false);
                Process::Probing(Survey::default(), None)
            }
            Process::Probing(probes, earlier) => self.survey(pod, probes, earlier),
            Process::Applying => self.admit(pod),
            Process::Admitted if self.pods[pod].volume.is_some() => {
                (self.pods[pod].volume, self.pods[pod].has_aside) = (None, true);
                Process::Admitted
            }
            Process::Admitted => {
                let log = Log {
                    cluster_id: self.committed.cluster_id,
                    ..Log::default()
                };
                self.pods[pod].volume = Some((id, log));
                Process::Running
            }
            Process::Creating => {
                let (cluster_id, members) = (self.draw(), [(pod, id)].into());
                self.committed = Log {
                    cluster_id,
                    members,
                    ..Log::default()
                };
                self.pods[pod].volume = Some((id, self.committed.clone()));
                Process::Running
            }
            Process::Running if self.quorum().is_none() => Process::Running,
            Process::Running if !self.is_intact(pod) => Process::Down,
            Process::Running => {
                self.serve(pod);
                Process::Running
            }
        };
    }

    fn check(&self) -> Result<(), &'static str> {
        let log = |pod: usize| self.pods[pod].volume.as_ref().map(|(_, log)| log);
        if (0..PODS)
            .filter_map(log)
            .any(|log| log.cluster_id != self.committed.cluster_id)
        {
            return Err("two clusters");
        }
        let is_behind = |pod: &usize| {
            self.is_intact(*pod) && log(*pod).is_some_and(|log| log.length < self.committed.length)
        };
        match 2 * self.voters().into_iter().filter(is_behind).count() > self.voters().len() {
            true => Err("a majority lacks an acknowledged write"),
            false => Ok(()),
        }
    }

    /// Whether some declared pod has data, if any pod has. Decision 0021 assumes this.
    fn keeps_evidence(&self, replicas: usize, wiped: Option<usize>) -> bool {
        let has_data = |pod: usize| {
            let Pod {
                volume,
                process,
                has_aside,
                ..
            } = &self.pods[pod];
            volume.is_some()
                || *has_aside
                || pod >= replicas && matches!(process, Process::Admitted)
        };
        let first = (0..PODS).find(|pod| Some(*pod) != wiped && has_data(*pod));
        first.is_none_or(|pod| pod < replicas)
    }

    fn step(&mut self) -> Result<(), &'static str> {
        let pod = self.below(PODS);
        match if self.is_faulty {
            self.below(200)
        } else {
            usize::MAX
        } {
            0..6 => self.pods[pod].process = Process::Down,
            6 if self.keeps_evidence(self.replicas, Some(pod)) => self.pods[pod] = Pod::default(),
            7..9 if self.keeps_evidence(pod + 1, None) => self.replicas = pod + 1,
            _ => self.advance(pod),
        }
        self.check()
    }
}

/// Plays one seed. Returns whether a majority of the volumes has survived.
fn play(seed: u64, defect: Option<Defect>) -> Result<bool, &'static str> {
    let mut world = World {
        replicas: 3,
        random: seed,
        is_faulty: true,
        defect,
        ..World::default()
    };
    (0..1_000).try_for_each(|_| world.step())?;
    let intact = world
        .voters()
        .into_iter()
        .filter(|pod| world.is_intact(*pod));
    if 2 * intact.count() <= world.voters().len() {
        return Ok(false);
    }
    world.is_faulty = false;
    for replicas in [PODS, 1, 3] {
        world.replicas = replicas;
        let mut steps = 0..5_000;
        while world.quorum() != Some((0..replicas).collect())
            || world.committed.members.len() != replicas
        {
            steps
                .next()
                .ok_or("the membership does not reach the replica count")?;
            world.step()?;
        }
    }
    Ok(true)
}

#[test]
fn no_seed_creates_two_clusters_or_loses_a_write_and_each_surviving_cluster_heals() {
    let survives =
        |seed: &u64| play(*seed, None).unwrap_or_else(|why| panic!("seed {seed}: {why}"));
    let survived = (0..500).filter(survives).count();
    assert!((50..450).contains(&survived), "{survived} of 500 survived");
}

#[test]
fn the_model_detects_each_planted_defect() {
    for (defect, violation) in [
        (Defect::SilenceIsEmpty, "two clusters"),
        (Defect::EveryFounderCreates, "two clusters"),
        (
            Defect::KeepsLostIdentity,
            "a majority lacks an acknowledged write",
        ),
    ] {
        assert!(
            (0..500).any(|seed| play(seed, Some(defect)) == Err(violation)),
            "{defect:?}"
        );
    }
}
