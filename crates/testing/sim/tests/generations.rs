//! A seeded model of machines that follow [`conflict::must_stop`] and [`formation::decide`], and so
//! `identity::relate`, through recoveries, restores, drills, copies, wipes and partitions.
//!
//! Two sites have three hosts each, and list one address of the other site by mistake. Drills and copies
//! run on a seventh host. The checks use the true descent of each cluster, which the hosts cannot see.
//! Raft is abstract, and a survey is atomic; `formation.rs` has the races of a bootstrap.

use std::collections::BTreeMap;
use std::ops::Range;

use cluster::conflict::{self, Stop};
use cluster::formation::{self, Data, Facts, Mode, Plan};
use cluster::identity::{Ancestry, Fork, Process, RECOVERED, id_prefix};
use cluster::{Applicant, LogReport, PeerStatus, RemoteCluster, Survey, Voters};
use sim::rng::SeededRng;
use state::membership::Member;

const SITES: [Range<usize>; 2] = [0..3, 3..6];
const LAB: usize = 6;
const MANAGED: Mode = Mode::Managed {
    is_requested: false,
};
const SEEDS: u64 = 300;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Violation {
    FoundsSecondCluster,
    ServesBesideSuccessor,
    JoinsPredecessor,
    CopyRuns,
    StopsWithoutCause,
    JoinsStranger,
    StaysOutside,
}

/// Deliberate mistakes, which the checks must detect.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Defect {
    WipedHostIsNew,
    ForgetsRegistration,
    ForgetsEarlierRecoveries,
    TrustsAnyAddress,
    RestoreStopsWorkingCluster,
    SameIncarnation,
    IgnoresToken,
}

#[derive(Clone, Copy, PartialEq)]
enum Origin {
    Founded,
    /// Each has the number of the generation that the data is from.
    Recovered(usize),
    Restored(usize),
}

/// The truth about one cluster.
struct Generation {
    id: u64,
    /// 2 for a drill.
    site: usize,
    origin: Origin,
    /// The committed member ID of each host.
    members: BTreeMap<usize, u64>,
}

#[derive(Clone)]
struct Volume {
    generation: usize,
    member_id: u64,
    members: BTreeMap<usize, u64>,
    ancestry: Ancestry,
    is_fenced: bool,
}

#[derive(Default)]
struct Host {
    volume: Option<Volume>,
    /// The last volume that had a leader. Only managed members use it.
    registration: Option<Volume>,
    /// `None` while it is down.
    incarnation: Option<u64>,
    is_cut_off: bool,
    earlier: Option<Survey>,
}

struct World {
    hosts: [Host; LAB + 1],
    generations: Vec<Generation>,
    mode: Mode,
    rng: SeededRng,
    defect: Option<Defect>,
}

fn site_of(host: usize) -> usize {
    host / 3
}

fn declared(host: usize) -> impl Iterator<Item = usize> {
    let site = site_of(host);
    SITES[site].clone().chain([SITES[1 - site].start])
}

fn forbid(has_happened: bool, violation: Violation) -> Result<(), Violation> {
    if has_happened { Err(violation) } else { Ok(()) }
}

impl World {
    fn has(&self, defect: Defect) -> bool {
        self.defect == Some(defect)
    }

    /// The volume of the member that runs on `to`, if `from` reaches it.
    fn seen(&self, from: usize, to: usize) -> Option<&Volume> {
        self.hosts[to]
            .volume
            .as_ref()
            .filter(|_| self.reaches(from, to))
    }

    fn reaches(&self, from: usize, to: usize) -> bool {
        self.hosts[to].incarnation.is_some()
            && self.hosts[from].is_cut_off == self.hosts[to].is_cut_off
    }

    fn has_leader(&self, host: usize) -> bool {
        let Some(own) = self.seen(host, host) else {
            return false;
        };
        let members = &self.generations[own.generation].members;
        let votes = members.iter().map(|(other, id)| {
            self.seen(host, *other)
                .is_some_and(|found| (found.generation, found.member_id) == (own.generation, *id))
        });
        members.get(&host) == Some(&own.member_id) && Voters::count(votes).has_quorum()
    }

    /// The number of recoveries that lead from `old` to `new`, if they do.
    fn recoveries(&self, old: usize, new: usize) -> Option<usize> {
        match self.generations[new].origin {
            Origin::Recovered(parent) if parent == old => Some(1),
            Origin::Recovered(parent) => Some(self.recoveries(old, parent)? + 1),
            _ => None,
        }
    }

    /// Until it has copied the ancestry, a new member shows only the last recovery.
    fn shows_replacement(&self, old: usize, new: &Volume) -> bool {
        self.recoveries(old, new.generation)
            .is_some_and(|count| count == 1 || !new.ancestry.is_empty())
    }

    fn descends(&self, old: usize, new: usize) -> bool {
        match self.generations[new].origin {
            Origin::Founded => false,
            Origin::Recovered(parent) | Origin::Restored(parent) => {
                parent == old || self.descends(old, parent)
            }
        }
    }

    fn involves_restore(&self, generation: usize) -> bool {
        match self.generations[generation].origin {
            Origin::Founded => false,
            Origin::Recovered(parent) => self.involves_restore(parent),
            Origin::Restored(_) => true,
        }
    }

    fn lineage(&self, host: usize) -> Option<u64> {
        (!self.has(Defect::IgnoresToken)).then_some(u64::from(site_of(host) == 1))
    }

    fn describe(&self, host: usize, volume: &Volume) -> RemoteCluster {
        let members = volume.members.iter().map(|(host, id)| Member {
            id: *id,
            peer_urls: Some(vec![host.to_string()]),
            ..Member::default()
        });
        let incarnation = self.hosts[host]
            .incarnation
            .filter(|_| !self.has(Defect::SameIncarnation));
        RemoteCluster {
            id: self.generations[volume.generation].id,
            members: members.collect(),
            log: Some(LogReport {
                member_id: volume.member_id,
                has_leader: self.has_leader(host),
                incarnation: incarnation.unwrap_or(0),
                lineage: self.lineage(host),
                ..LogReport::default()
            }),
            ancestry: volume.ancestry.clone(),
            has_removed: false,
        }
    }

    fn applicant(&self, host: usize) -> Applicant {
        let mut founders: Vec<_> = declared(host)
            .map(|other| vec![other.to_string()])
            .collect();
        if self.mode == MANAGED {
            // `init` configures a cluster of one.
            founders = vec![vec![host.to_string()]];
        }
        Applicant {
            id: self.hosts[host].incarnation.unwrap_or(0),
            peer_urls: vec![host.to_string()],
            founders,
            is_pristine: true,
            lineage: self.lineage(host),
            ..Applicant::default()
        }
    }

    fn survey(&self, from: usize, hosts: impl Iterator<Item = usize>) -> Survey {
        let status = |to: usize| match &self.hosts[to].volume {
            _ if !self.reaches(from, to) => PeerStatus::Unreachable(String::new()),
            // Each site has its own CA.
            _ if self.mode == MANAGED && self.lineage(from) != self.lineage(to) => {
                PeerStatus::Rejected(String::new())
            }
            Some(volume) => PeerStatus::Member(self.describe(to, volume)),
            None => PeerStatus::Applicant(self.applicant(to)),
        };
        Survey(
            hosts
                .filter(|to| *to != from)
                .map(|to| (to.to_string(), status(to)))
                .collect(),
        )
    }

    /// Makes a new cluster whose only member is on `host`.
    fn create(&mut self, host: usize, id: u64, member_id: u64, origin: Origin, ancestry: Ancestry) {
        let members = BTreeMap::from([(host, member_id)]);
        self.hosts[host].volume = Some(Volume {
            generation: self.generations.len(),
            member_id,
            members: members.clone(),
            ancestry,
            is_fenced: false,
        });
        self.hosts[host].incarnation = None;
        self.generations.push(Generation {
            id,
            site: site_of(host),
            origin,
            members,
        });
    }

    fn found(&mut self, host: usize) {
        let id = self.rng.any();
        self.create(
            host,
            id,
            host as u64 + 1,
            Origin::Founded,
            Ancestry::default(),
        );
    }

    fn recover(&mut self, host: usize, mut from: Volume) {
        let cluster_id = self.generations[from.generation].id;
        let nonce = self.generations.len() as u64;
        let id = u64::from(id_prefix(1, cluster_id)) << 32 | RECOVERED << 8 | nonce;
        if self.has(Defect::ForgetsEarlierRecoveries) {
            from.ancestry = Ancestry::default();
        }
        let urls = from.members.keys().map(ToString::to_string).collect();
        let ancestry = from.ancestry.after_recovery(
            Fork {
                cluster_id,
                revision: 1,
            },
            urls,
        );
        self.create(
            host,
            id,
            from.member_id,
            Origin::Recovered(from.generation),
            ancestry,
        );
    }

    /// A backup passes on a part of its cluster ID, and a snapshot does not. The same token gives the
    /// same member ID again.
    fn restore(&mut self, host: usize, from: &Volume) {
        let (random, source) = (self.rng.any(), self.generations[from.generation].id);
        let id = *self
            .rng
            .pick(&[random, u64::from(id_prefix(1, source)) << 32 | random >> 32]);
        let member_id = *self.rng.pick(&[random, host as u64 + 1]);
        let ancestry = Ancestry::after_restore(from.members.values().copied().collect());
        self.create(
            host,
            id,
            member_id,
            Origin::Restored(from.generation),
            ancestry,
        );
    }

    fn join(&mut self, host: usize, generation: usize) {
        let member_id = self.rng.any();
        let members = &mut self.generations[generation].members;
        members.insert(host, member_id);
        self.hosts[host].volume = Some(Volume {
            generation,
            member_id,
            members: members.clone(),
            ancestry: Ancestry::default(),
            is_fenced: false,
        });
    }

    /// One round of a host without data.
    fn apply(&mut self, host: usize) -> Result<(), Violation> {
        let site = site_of(host);
        let survey = self.survey(host, declared(host));
        let earlier = self.hosts[host].earlier.replace(survey.clone());
        let registered = self.hosts[host]
            .registration
            .as_ref()
            .filter(|_| self.mode == MANAGED);
        let former: Option<Process> =
            registered.map(|volume| self.describe(host, volume).process());
        match formation::decide(&Facts {
            data: Data::Empty,
            me: &self.applicant(host),
            survey: &survey,
            earlier: earlier.as_ref(),
            former: former
                .as_ref()
                .filter(|_| !self.has(Defect::ForgetsRegistration)),
            mode: if self.has(Defect::WipedHostIsNew) {
                Mode::List
            } else {
                self.mode
            },
        }) {
            Plan::Create => {
                forbid(
                    self.generations.iter().any(|old| old.site == site),
                    Violation::FoundsSecondCluster,
                )?;
                self.found(host);
            }
            Plan::Join(urls) => {
                let through = urls[0].parse().expect("a host");
                let joined = self.seen(host, through).expect("a member").generation;
                forbid(
                    self.generations[joined].site != site,
                    Violation::JoinsStranger,
                )?;
                let mut known = declared(host)
                    .filter_map(|other| self.seen(host, other))
                    .chain(registered);
                forbid(
                    known.any(|newer| self.shows_replacement(joined, newer)),
                    Violation::JoinsPredecessor,
                )?;
                self.join(host, joined);
            }
            Plan::Wait(_) => {}
            Plan::Run => panic!("an empty member runs"),
        }
        Ok(())
    }

    /// One round of a member. Any host may have called it, so it surveys all of them.
    fn watch(&mut self, host: usize, own: &Volume) -> Result<(), Violation> {
        let me = self.describe(host, own);
        let mut found =
            conflict::neighbors(&me.process(), &me.members, &self.survey(host, 0..=LAB));
        if self.has(Defect::TrustsAnyAddress) {
            found
                .iter_mut()
                .for_each(|other| other.listed = other.listed.or(Some(0)));
        }
        let is_working = self.has_leader(host);
        let may_be_working = is_working && !self.has(Defect::RestoreStopsWorkingCluster);
        match conflict::must_stop(own.member_id, &found, may_be_working) {
            Some(Stop::Copy(_)) => forbid(host != LAB, Violation::StopsWithoutCause)?,
            Some(Stop::Replaced(by)) => {
                let other = self
                    .seen(host, by.url.parse().expect("a host"))
                    .expect("a member");
                let (old, new) = (own.generation, other.generation);
                // A snapshot names only member IDs, so a restore of a relative counts as well.
                let is_restored =
                    !is_working && self.involves_restore(new) && !self.descends(new, old);
                let has_cause = self.generations[old].site == self.generations[new].site
                    && (self.recoveries(old, new).is_some() || is_restored);
                forbid(!has_cause, Violation::StopsWithoutCause)?;
                self.hosts[host].volume = Some(Volume {
                    is_fenced: true,
                    ..own.clone()
                });
            }
            None => return self.serve(host, own.clone()),
        }
        self.hosts[host].incarnation = None;
        Ok(())
    }

    fn serve(&mut self, host: usize, mut own: Volume) -> Result<(), Violation> {
        let listed = own.members.keys().filter(|other| **other != host);
        for other in listed.filter_map(|other| self.seen(host, *other)) {
            forbid(
                self.shows_replacement(own.generation, other),
                Violation::ServesBesideSuccessor,
            )?;
            if other.generation == own.generation {
                forbid(other.member_id == own.member_id, Violation::CopyRuns)?;
                if own.ancestry.is_empty() {
                    own.ancestry = other.ancestry.clone();
                }
            }
        }
        if self.has_leader(host) {
            own.members = self.generations[own.generation].members.clone();
            self.hosts[host].registration = Some(own.clone());
        }
        self.hosts[host].volume = Some(own);
        Ok(())
    }

    fn advance(&mut self, host: usize) -> Result<(), Violation> {
        let volume = self.hosts[host].volume.clone();
        if volume
            .as_ref()
            .map_or(host == LAB, |volume| volume.is_fenced)
        {
            return Ok(());
        }
        if self.hosts[host].incarnation.is_none() {
            self.hosts[host].incarnation = Some(self.rng.any());
            self.hosts[host].earlier = None;
        }
        match volume {
            Some(own) => self.watch(host, &own),
            None => self.apply(host),
        }
    }

    /// With a list, only the other volumes show that a cluster has existed (decision 0021).
    fn may_wipe(&self, host: usize) -> bool {
        host == LAB
            || self.mode == MANAGED
            || SITES[site_of(host)]
                .clone()
                .any(|other| other != host && self.hosts[other].volume.is_some())
    }

    fn step(&mut self) -> Result<(), Violation> {
        let host = self.rng.below(LAB as u64 + 1) as usize;
        let source = self.hosts[host]
            .volume
            .clone()
            .filter(|_| site_of(host) == 0);
        // A new member copies the ancestry within a second, and no operator acts before that.
        let source = source.filter(|from| {
            !from.ancestry.is_empty() || self.generations[from.generation].origin == Origin::Founded
        });
        match (self.rng.below(60), source) {
            (0..4, _) => self.hosts[host].incarnation = None,
            (4..10, _) => self.hosts[host].is_cut_off = self.rng.chance(350),
            (10..13, _) if self.may_wipe(host) => {
                (self.hosts[host].volume, self.hosts[host].incarnation) = (None, None);
            }
            (13..17, Some(from)) if !self.has_leader(host) => self.recover(host, from),
            (17, Some(from)) => {
                let target = self.rng.below(3) as usize;
                self.restore(target, &from);
            }
            (18, Some(from)) => self.recover(LAB, from),
            (19, Some(from)) => self.restore(LAB, &from),
            (20, volume @ Some(_)) => {
                self.hosts[LAB] = Host {
                    volume,
                    ..Host::default()
                }
            }
            _ => return self.advance(host),
        }
        Ok(())
    }

    /// Without faults, an empty host joins the only cluster of its site, whatever runs elsewhere.
    fn settle(&mut self) -> Result<(), Violation> {
        self.hosts
            .iter_mut()
            .for_each(|host| host.is_cut_off = false);
        for _ in 0..6 {
            (0..=LAB).try_for_each(|host| self.advance(host))?;
        }
        for host in (0..LAB).filter(|host| self.hosts[*host].volume.is_none()) {
            let site = SITES[site_of(host)].clone();
            let Some(leader) = site.clone().find(|other| self.has_leader(*other)) else {
                continue;
            };
            let only = self.seen(host, leader).expect("a member");
            let is_same = |other: &Volume| other.generation == only.generation;
            let is_expected = self.mode == Mode::List
                || only.members.contains_key(&host)
                    && self.hosts[host].registration.as_ref().is_some_and(is_same);
            let is_only = site.filter_map(|other| self.seen(host, other)).all(is_same);
            forbid(is_only && is_expected, Violation::StaysOutside)?;
        }
        Ok(())
    }
}

fn play(seed: u64, mode: Mode, defect: Option<Defect>) -> Result<(), Violation> {
    let mut world = World {
        hosts: Default::default(),
        generations: Vec::new(),
        mode,
        rng: SeededRng::new(seed, 0),
        defect,
    };
    // With a list, the second site must form by itself, beside the first.
    for site in &SITES[..if mode == MANAGED { 2 } else { 1 }] {
        world.found(site.start);
        site.clone()
            .skip(1)
            .for_each(|host| world.join(host, site_of(host)));
    }
    world.settle()?;
    forbid(
        !(0..LAB).all(|host| world.has_leader(host)),
        Violation::StaysOutside,
    )?;
    (0..300).try_for_each(|_| world.step())?;
    world.settle()
}

/// `QUORATE_ROUNDS` sets the number of seeds.
#[test]
fn no_seed_splits_merges_or_needlessly_stops_a_cluster() {
    let seeds =
        std::env::var("QUORATE_ROUNDS").map_or(SEEDS, |count| count.parse().expect("a number"));
    let mut failures = Vec::new();
    for mode in [Mode::List, MANAGED] {
        let failed =
            (0..seeds).filter_map(|seed| Some((mode, seed, play(seed, mode, None).err()?)));
        failures.extend(failed);
    }
    assert_eq!(failures, []);
}

#[test]
fn the_model_detects_each_planted_defect() {
    for (defect, mode, violation) in [
        (
            Defect::WipedHostIsNew,
            MANAGED,
            Violation::FoundsSecondCluster,
        ),
        (
            Defect::ForgetsRegistration,
            MANAGED,
            Violation::JoinsPredecessor,
        ),
        (
            Defect::ForgetsEarlierRecoveries,
            Mode::List,
            Violation::ServesBesideSuccessor,
        ),
        (
            Defect::TrustsAnyAddress,
            Mode::List,
            Violation::StopsWithoutCause,
        ),
        (
            Defect::RestoreStopsWorkingCluster,
            MANAGED,
            Violation::StopsWithoutCause,
        ),
        (Defect::SameIncarnation, MANAGED, Violation::CopyRuns),
        (Defect::IgnoresToken, Mode::List, Violation::JoinsStranger),
    ] {
        let is_detected = |seed| play(seed, mode, Some(defect)) == Err(violation);
        assert!((0..SEEDS).any(is_detected), "{defect:?}");
    }
}
