//! Kills, pauses and partitions, while the linearizability checker's clients use both members.
//!
//! The long forms run for `QUORATE_BLACKBOX_SECONDS` (120), and `QUORATE_SEED` selects their faults.

use conformance::cluster::network::Network;
use conformance::cluster::{TIMEOUT, admin};
use conformance::history::{Recorder, Workload};
use conformance::programs::{self, Program};
use conformance::suite::{Rng, note, number, seed};
use conformance::witness::Pair;
use conformance::{need, wait};
use std::thread::sleep;
use std::time::{Duration, Instant};

const SUITE: &str = "histories with a witness";
const TAKEOVER: Duration = Duration::from_secs(15);
/// The short timeout keeps clients sending requests to a member that is cut off.
const WORKLOAD: Workload = Workload {
    clients: 6,
    watchers: 2,
    think: Duration::from_millis(60),
    timeout: Duration::from_millis(500),
    ..Workload::MIXED
};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    Kill,
    Pause,
    /// The member reaches only its clients.
    Isolate,
    /// Both members reach the store, but not each other.
    CutLink,
    /// Packets to the other member are dropped.
    Mute,
    CutStore,
    PauseStore,
}

use Fault::{CutLink, CutStore, Isolate, Kill, Mute, Pause, PauseStore};

const FAULTS: [Fault; 7] = [Kill, Pause, Isolate, CutLink, Mute, CutStore, PauseStore];

struct Run {
    pair: Pair,
    recorder: Recorder,
    rng: Rng,
    /// For each member, the number of faults during which it acknowledged writes alone.
    alone: [usize; 2],
}

impl Run {
    fn inject(&mut self, fault: Fault, member: usize) {
        println!("{fault:?} of member {member}");
        let (cluster, network) = (&self.pair.cluster, self.pair.network());
        let cut_store = || network.cut(member, Network::SERVICE);
        let result = match fault {
            Kill => return self.pair.cluster.kill(member),
            PauseStore => return self.pair.store.pause(),
            Pause if !cluster.running().contains(&member) => return,
            Pause => cluster.pause(member),
            Isolate => cut_store().and_then(|()| network.isolate(member)),
            CutLink => network.isolate(member),
            Mute => network.cut(member, 1 - member),
            CutStore => cut_store(),
        };
        result.expect("the harness works");
    }

    /// Resumes or restarts a member. It must not have exited by itself.
    fn revive(&mut self, member: usize) {
        let cluster = &mut self.pair.cluster;
        if cluster.running().contains(&member) {
            assert!(!cluster.has_ended(member), "member {member} exited");
            cluster.resume(member).expect("it runs");
        } else {
            cluster.start(member).expect("it starts");
        }
    }

    fn heal(&mut self) {
        println!("healing");
        self.pair.store.resume();
        self.pair.network().heal().expect("the harness works");
        (0..2).for_each(|member| self.revive(member));
    }

    /// Checks that writes continue during a single fault of the leader or the follower.
    fn survive(&mut self, fault: Fault, hits_leader: bool) {
        // On a busy machine the follower can fall out of sync just before the fault. It must not
        // take over then.
        for _ in 0..3 {
            let (leader, follower) = self.pair.wait_protected();
            let victim = if hits_leader { leader } else { follower };
            self.inject(fault, victim);
            let survivor = match fault {
                CutLink | Mute => self.wait_writes_alone(&[0, 1]),
                _ => self.wait_writes_alone(&[1 - victim]),
            };
            let record = self.pair.store.read();
            self.heal();
            match survivor {
                Some(member) => return self.alone[member] += 1,
                None => note(&format!("{SUITE}: no takeover after {fault:?}: {record:?}")),
            }
        }
        panic!("no member continued after {fault:?}");
    }

    fn wait_writes_alone(&self, candidates: &[usize]) -> Option<usize> {
        let (deadline, mut goal) = (Instant::now() + TAKEOVER, None);
        while Instant::now() < deadline {
            if let Some(member) = candidates.iter().find(|m| self.pair.is_alone(**m)) {
                let count = self.recorder.acknowledged();
                if count >= *goal.get_or_insert(count + 2 * WORKLOAD.clients) {
                    return Some(*member);
                }
            }
            sleep(Duration::from_millis(200));
        }
        None
    }

    /// Overlaps faults and partial repairs at random times. The cluster may stop meanwhile.
    fn overlap(&mut self) {
        for _ in 0..6 {
            let member = self.rng.below(2) as usize;
            match FAULTS.get(self.rng.below(10) as usize) {
                Some(fault) => self.inject(*fault, member),
                None => self.heal(),
            }
            if self.rng.below(2) == 0 {
                self.revive(1 - member);
            }
            sleep(Duration::from_millis(self.rng.below(2_500)));
        }
        self.heal();
    }
}

fn check(store: Result<Program, String>, workload: Workload, faults: impl FnOnce(&mut Run)) {
    let (store, seed) = (need!(SUITE, store), seed());
    println!("QUORATE_SEED={seed}");
    let pair = Pair::in_network(need!(SUITE, Network::create()), &store);
    let mut run = Run {
        recorder: Recorder::start(workload, &pair.cluster.addresses(), seed),
        pair,
        rng: Rng(seed),
        alone: [0; 2],
    };
    wait::until(TIMEOUT, "writes", || run.recorder.acknowledged() > 10);
    faults(&mut run);
    for member in 0..2 {
        if run.alone[member] == 0 {
            let (leader, _) = run.pair.wait_protected();
            run.survive(Kill, leader != member);
        }
    }
    let (cluster, alone) = (&run.pair.cluster, run.alone);
    assert!(!alone.contains(&0), "writes made alone: {alone:?}");
    run.pair.wait_protected();
    run.recorder.stop_calling().expect("the clients stop");
    let last = admin::persist(TIMEOUT, || admin::revision(cluster.address(0)));
    cluster.compare_hashes(&[0, 1]).expect("equal data");
    let verdict = run.recorder.judge(last.expect("a read"));
    let verdict = verdict.unwrap_or_else(|violation| panic!("{violation}"));
    let name = store.name;
    note(&format!("{SUITE} in {name}: alone {alone:?}, {verdict:?}"));
}

fn check_random_faults(store: Result<Program, String>) {
    let workload = Workload {
        timeout: WORKLOAD.timeout,
        ..Workload::MIXED
    };
    check(store, workload, |run| {
        let (start, seconds) = (Instant::now(), number("QUORATE_BLACKBOX_SECONDS", 120));
        while start.elapsed().as_secs() < seconds {
            let fault = [Kill, Pause, Isolate, CutLink, Mute][run.rng.below(5) as usize];
            let hits_leader = run.rng.below(3) > 0;
            run.survive(fault, hits_leader);
            run.overlap();
        }
    });
}

#[test]
fn takeovers_through_etcd_are_linearizable() {
    check(programs::etcd_reference(), WORKLOAD, |run| {
        run.survive(Isolate, true);
        run.survive(Kill, true);
    });
}

#[test]
fn takeovers_through_seaweedfs_are_linearizable() {
    check(programs::peer("seaweedfs", "weed"), WORKLOAD, |run| {
        run.survive(CutLink, true);
        run.survive(Pause, true);
    });
}

#[test]
#[ignore = "takes minutes"]
fn random_faults_with_etcd_are_linearizable() {
    check_random_faults(programs::etcd_reference());
}

#[test]
#[ignore = "takes minutes"]
fn random_faults_with_seaweedfs_are_linearizable() {
    check_random_faults(programs::peer("seaweedfs", "weed"));
}
