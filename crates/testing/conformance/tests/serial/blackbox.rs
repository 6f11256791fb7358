//! Three real processes under faults, with real clients whose histories go through the simulator's
//! checker.
//!
//! Every suite starts a cluster and clients (`conformance::history`), causes faults, and repairs
//! all of them. Then it demands three things:
//!
//! - The cluster accepts writes again.
//! - `HashKV` is equal on all members.
//! - One order of all changes explains every answer and every watch event, and no acknowledged
//!   write is missing.
//!
//! | variable | meaning |
//! |---|---|
//! | `QUORATE_BLACKBOX_SECONDS` | duration of the faults of processes and network (20) |
//! | `QUORATE_KILLS` | rounds of `kill -9` (6) |
//! | `QUORATE_POWER_CUTS` | rounds of power cuts (3) |
//! | `QUORATE_UNDER_TEST` | folder of a real etcd to test instead of our server, to try the tests |
//! | `QUORATE_SEED` | choice of the faults |

use conformance::cluster::disk::Disk;
use conformance::cluster::network::Network;
use conformance::cluster::packet_faults::LinkQuality;
use conformance::cluster::{Cluster, Plan, admin};
use conformance::history::{Recorder, Verdict, Workload};
use conformance::need;
use conformance::programs::{self, Program};
use conformance::suite::{Rng, note, number, seed};
use std::time::{Duration, Instant};

const MEMBERS: usize = 3;
/// Room for two log segments of etcd or of ours, and a store.
const DISK_MIB: u32 = 512;
/// A history stays in memory until it is checked. So long runs are cut into pieces of this many
/// rounds.
const ROUNDS_MAX: u64 = 20;
/// Log line of our members when they cannot write their log and continue to run.
const OUT_OF_ROOM: &str = "the disk is full: writes wait";
/// Longest permitted time without an acknowledged write while one member's disk is full: two
/// elections, plus the time that clients need to switch to another member.
const SILENCE_MAX: Duration = Duration::from_secs(5);
/// Time limit for a cluster to write again when enough members are healthy.
const RECOVERY: Duration = Duration::from_secs(60);

#[test]
fn histories_stand_up_to_faults_of_processes_and_network() {
    let suite = "faults of processes and network";
    let program = need!(suite, programs::under_test());
    let network = need!(suite, Network::create());
    let seed = seed();
    let seconds = number("QUORATE_BLACKBOX_SECONDS", 20);
    note(&format!("{suite}: QUORATE_SEED={seed}, {seconds} s"));
    let mut rng = Rng(seed);
    let mut cluster = found(Plan::new(&three(&program)).network(network));
    need!(suite, probe_packet_faults(&cluster));
    let recorder = Recorder::start(Workload::MIXED, &cluster.addresses(), rng.next_u64());
    let until = Instant::now() + Duration::from_secs(seconds);
    let mut faults = Vec::new();
    while Instant::now() < until {
        std::thread::sleep(ms(200 + rng.below(800)));
        faults.push(one_fault(&mut cluster, &mut rng).expect("the harness works"));
    }
    let verdict = heal_and_judge(cluster, recorder)
        .unwrap_or_else(|wrong| panic!("seed {seed}, faults {faults:?}: {wrong}"));
    note(&format!("{suite}: {}: {verdict:?}", faults.join(" ")));
    assert!(
        verdict.acknowledged > 50 * seconds as usize / 2,
        "too little load to mean anything"
    );
}

#[test]
fn nothing_acknowledged_is_lost_by_kills() {
    let suite = "kill -9 of members";
    let program = need!(suite, programs::under_test());
    let seed = seed();
    let rounds = number("QUORATE_KILLS", 6);
    note(&format!("{suite}: QUORATE_SEED={seed}, {rounds} rounds"));
    let plan = || Plan::new(&three(&program));
    let done = rounds_of(rounds, seed, plan, |cluster, rng| {
        let victims = some_members(rng);
        for victim in &victims {
            cluster.kill(*victim);
        }
        std::thread::sleep(ms(rng.below(300)));
        for victim in &victims {
            cluster.start(*victim)?;
        }
        // Kill them once more while they recover.
        if rng.below(4) == 0 {
            std::thread::sleep(ms(rng.below(200)));
            for victim in &victims {
                cluster.kill(*victim);
                cluster.start(*victim)?;
            }
        }
        Ok(())
    });
    let acknowledged = done.unwrap_or_else(|wrong| panic!("seed {seed}: {wrong}"));
    note(&format!(
        "{suite}: {rounds} rounds, {acknowledged} acknowledged writes, none lost"
    ));
}

#[test]
fn nothing_acknowledged_is_lost_by_power_cuts() {
    let suite = "power cuts";
    let program = need!(suite, programs::under_test());
    need!(suite, Disk::Ext4(32).probe());
    let seed = seed();
    let rounds = number("QUORATE_POWER_CUTS", 3);
    note(&format!("{suite}: QUORATE_SEED={seed}, {rounds} rounds"));
    let plan = || Plan::new(&three(&program)).disk(Disk::Ext4(DISK_MIB));
    let acknowledged = rounds_of(rounds, seed, plan, cut_power)
        .unwrap_or_else(|wrong| panic!("seed {seed}: {wrong}"));
    note(&format!(
        "{suite}: {rounds} rounds, {acknowledged} acknowledged writes, none lost"
    ));
}

/// Tests the harness itself: a server that does not sync its log must fail.
#[test]
fn a_server_that_does_not_sync_is_found_out_by_power_cuts() {
    let suite = "power cuts of a server that does not sync";
    let program = need!(suite, programs::under_test());
    need!(suite, Disk::Ext4(32).probe());
    let plan = || {
        let careless = Plan::new(&three(&program)).flags(["--unsafe-no-fsync"]);
        careless.disk(Disk::Ext4(DISK_MIB))
    };
    let found = rounds_of(5, seed(), plan, |cluster, _| {
        cluster.cut_power(&[0, 1, 2])?;
        (0..MEMBERS).try_for_each(|member| cluster.start(member))
    });
    let wrong = found.expect_err("five power cuts without a sync, and nothing was missed");
    note(&format!(
        "{suite}: found: {}",
        wrong.lines().next().unwrap_or_default()
    ));
}

#[test]
fn a_full_disk_of_the_leader_stops_nobody_for_long() {
    a_disk_fills("full disk of the leader", |leader| leader);
}

#[test]
fn a_full_disk_of_a_follower_stops_nobody_for_long() {
    a_disk_fills("full disk of a follower", |leader| (leader + 1) % MEMBERS);
}

/// One disk fills up under load, and later has room again. Clients continue to use all three
/// members. A member that ends on a full disk, as etcd does, is started again. One that does not
/// end must catch up by itself.
fn a_disk_fills(suite: &str, victim: impl Fn(usize) -> usize) {
    let program = need!(suite, programs::under_test());
    need!(suite, Disk::Memory(8).probe());
    let seed = seed();
    note(&format!("{suite}: QUORATE_SEED={seed}"));
    let mut cluster = found(Plan::new(&three(&program)).disk(Disk::Memory(DISK_MIB)));
    let large = Workload {
        value_bytes: 40_000,
        clients: 16,
        think: ms(5),
        ..Workload::MIXED
    };
    let recorder = Recorder::start(large, &cluster.addresses(), seed);
    std::thread::sleep(ms(500));
    let victim = victim(cluster.leader().expect("a leader"));
    cluster.fill_disk(victim).expect("the harness works");
    let mut until = Instant::now() + RECOVERY;
    let (mut is_full, mut silence) = (false, Silence::new(&recorder));
    while Instant::now() < until {
        if !is_full {
            // The member uses up the space that it has allocated, and frees what it can.
            cluster.fill_disk(victim).expect("the harness works");
            is_full = cluster.has_ended(victim) || cluster.log(victim).contains(OUT_OF_ROOM);
            if is_full {
                until = Instant::now() + Duration::from_secs(12);
            }
        }
        silence.listen(&recorder);
        std::thread::sleep(ms(20));
    }
    let has_ended = cluster.has_ended(victim);
    let longest = silence.longest;
    note(&format!(
        "{suite}: the member ended: {has_ended}; nobody wrote for {longest:?} at most"
    ));
    assert!(is_full, "seed {seed}: the disk is not full yet");
    assert!(longest < SILENCE_MAX, "seed {seed}: {longest:?}");
    cluster.free_disk(victim).expect("the harness works");
    let verdict =
        heal_and_judge(cluster, recorder).unwrap_or_else(|wrong| panic!("seed {seed}: {wrong}"));
    note(&format!("{suite}: {verdict:?}"));
}

/// The longest time without an acknowledged write.
struct Silence {
    acknowledged: usize,
    since: Instant,
    longest: Duration,
}

impl Silence {
    fn new(recorder: &Recorder) -> Silence {
        Silence {
            acknowledged: recorder.acknowledged(),
            since: Instant::now(),
            longest: Duration::ZERO,
        }
    }

    fn listen(&mut self, recorder: &Recorder) {
        self.longest = self.longest.max(self.since.elapsed());
        let acknowledged = recorder.acknowledged();
        if acknowledged > self.acknowledged {
            (self.acknowledged, self.since) = (acknowledged, Instant::now());
        }
    }
}

/// Cuts the power of some or all members, and starts them again.
fn cut_power(cluster: &mut Cluster, rng: &mut Rng) -> Result<(), String> {
    let victims = match rng.below(2) {
        0 => (0..MEMBERS).collect(),
        _ => some_members(rng),
    };
    cluster.cut_power(&victims)?;
    std::thread::sleep(ms(rng.below(100)));
    victims.iter().try_for_each(|victim| cluster.start(*victim))
}

/// Runs rounds of a fault under load, and checks them in pieces. Returns the number of acknowledged
/// writes.
fn rounds_of(
    rounds: u64,
    seed: u64,
    plan: impl Fn() -> Plan,
    fault: impl Fn(&mut Cluster, &mut Rng) -> Result<(), String>,
) -> Result<usize, String> {
    let mut rng = Rng(seed);
    let (mut done, mut acknowledged) = (0, 0);
    while done < rounds {
        let mut cluster = found(plan());
        let recorder = Recorder::start(Workload::MIXED, &cluster.addresses(), rng.next_u64());
        let piece = ROUNDS_MAX.min(rounds - done);
        for round in 0..piece {
            std::thread::sleep(ms(200 + rng.below(800)));
            let at = |wrong: String| format!("round {}: {wrong}", done + round);
            fault(&mut cluster, &mut rng).map_err(at)?;
            all_ready(&mut cluster).map_err(at)?;
            writes_go_on(&recorder).map_err(at)?;
        }
        done += piece;
        acknowledged += heal_and_judge(cluster, recorder)?.acknowledged;
    }
    Ok(acknowledged)
}

/// Waits until all members serve. If a member ends instead, the test fails, even if the others are
/// healthy.
fn all_ready(cluster: &mut Cluster) -> Result<(), String> {
    let until = Instant::now() + RECOVERY;
    let serves = |cluster: &Cluster, member| admin::revision(cluster.address(member)).is_ok();
    let mut missing: Vec<usize> = (0..MEMBERS).collect();
    while !missing.is_empty() {
        if let Some(ended) = (0..MEMBERS).find(|member| cluster.has_ended(*member)) {
            return Err(format!(
                "member {ended} ended:\n{}",
                tail(&cluster.log(ended))
            ));
        }
        if Instant::now() > until {
            return Err(format!("{missing:?} do not serve within {RECOVERY:?}"));
        }
        missing.retain(|member| !serves(cluster, *member));
    }
    Ok(())
}

/// Checks that this machine can delay and drop packets, even if the seed chooses no such fault.
fn probe_packet_faults(cluster: &Cluster) -> Result<(), String> {
    let network = cluster.network().expect("the plan has one");
    let quality = LinkQuality {
        delay: Duration::ZERO,
        jitter: Duration::ZERO,
        loss: 0,
    };
    network.inject_packet_faults(0, quality, 0).map(drop)
}

/// Causes one fault on one or more members, and repairs it. Returns its description for the record.
fn one_fault(cluster: &mut Cluster, rng: &mut Rng) -> Result<String, String> {
    let victim = rng.below(MEMBERS as u64) as usize;
    let other = (victim + 1 + rng.below(MEMBERS as u64 - 1) as usize) % MEMBERS;
    let leader = cluster.running().first().map(|member| {
        let status = admin::status(cluster.address(*member)).unwrap_or_default();
        let own = |m: &usize| cluster.id(*m).is_ok_and(|id| id == status.leader);
        (0..MEMBERS).find(own).unwrap_or(victim)
    });
    // Half of the faults hit the leader, where they matter most.
    let victim = match rng.below(2) {
        0 => leader.unwrap_or(victim),
        _ => victim,
    };
    let other = if other == victim {
        (victim + 1) % MEMBERS
    } else {
        other
    };
    let time = ms(300 + rng.below(2_500));
    let network = || cluster.network().expect("the plan has one");
    let name = match rng.below(11) {
        0 | 1 => {
            let victims = some_members(rng);
            victims.iter().for_each(|member| cluster.kill(*member));
            std::thread::sleep(time / 3);
            for member in &victims {
                cluster.start(*member)?;
            }
            for member in &victims {
                cluster.wait_ready(*member)?;
            }
            format!("kill{victims:?}")
        }
        2 | 3 => {
            cluster.pause(victim)?;
            std::thread::sleep(time);
            cluster.resume(victim)?;
            format!("pause[{victim}]")
        }
        4 => {
            network().isolate(victim)?;
            std::thread::sleep(time);
            network().heal()?;
            format!("isolate[{victim}]")
        }
        5 => {
            let all = rng.below(2) == 0;
            for to in (0..MEMBERS).filter(|to| *to != victim && (all || *to == other)) {
                network().cut(victim, to)?;
            }
            std::thread::sleep(time);
            network().heal()?;
            format!("mute[{victim}{}]", if all { "" } else { "->one" })
        }
        6 => {
            for from in (0..MEMBERS).filter(|from| *from != victim) {
                network().cut(from, victim)?;
            }
            std::thread::sleep(time);
            network().heal()?;
            format!("deaf[{victim}]")
        }
        8.. => {
            let quality = LinkQuality {
                delay: ms(rng.below(60)),
                jitter: ms(rng.below(60)),
                loss: rng.below(250),
            };
            let victims = some_members(rng);
            let faults: Result<Vec<_>, _> = victims
                .iter()
                .map(|member| network().inject_packet_faults(*member, quality, rng.next_u64()))
                .collect();
            let faults = faults?;
            std::thread::sleep(time);
            drop(faults);
            let LinkQuality {
                delay,
                jitter,
                loss,
            } = quality;
            format!("packets{victims:?}({delay:?}+{jitter:?},{loss}/1000)")
        }
        _ => {
            network().slow(victim, 300 + rng.below(1_500) as u32, 100)?;
            let until = Instant::now() + time;
            // In addition, short cuts of the line: real packets are lost in bursts.
            while Instant::now() < until {
                network().cut(victim, other)?;
                std::thread::sleep(ms(5 + rng.below(30)));
                network().join(victim, other)?;
                std::thread::sleep(ms(50 + rng.below(150)));
            }
            network().heal()?;
            format!("slow[{victim}]")
        }
    };
    Ok(name)
}

/// One, two or all members.
fn some_members(rng: &mut Rng) -> Vec<usize> {
    let first = rng.below(MEMBERS as u64) as usize;
    let count = match rng.below(4) {
        0 | 1 => 1,
        2 => 2,
        _ => MEMBERS,
    };
    (0..count).map(|step| (first + step) % MEMBERS).collect()
}

/// Waits for newly acknowledged writes.
fn writes_go_on(recorder: &Recorder) -> Result<(), String> {
    let (before, until) = (recorder.acknowledged(), Instant::now() + RECOVERY);
    while recorder.acknowledged() < before + 20 {
        if Instant::now() > until {
            return Err(format!(
                "no writes within {RECOVERY:?} although enough members are well"
            ));
        }
        std::thread::sleep(ms(20));
    }
    Ok(())
}

fn heal_and_judge(mut cluster: Cluster, mut recorder: Recorder) -> Result<Verdict, String> {
    if let Some(network) = cluster.network() {
        network.heal()?;
    }
    for member in 0..MEMBERS {
        if cluster.has_ended(member) {
            cluster.kill(member);
            cluster.start(member)?;
        }
        cluster.wait_ready(member)?;
    }
    writes_go_on(&recorder)?;
    recorder.stop_calling()?;
    let last = admin::persist(RECOVERY, || admin::revision(cluster.address(0)))
        .map_err(|failure| format!("the last revision: {failure}"))?;
    cluster.compare_hashes(&[0, 1, 2])?;
    let verdict = recorder.judge(last);
    if verdict.is_err() {
        for member in 0..MEMBERS {
            note(&format!(
                "--- member {member}:\n{}",
                tail(&cluster.log(member))
            ));
        }
    }
    verdict
}

fn tail(log: &str) -> String {
    let lines: Vec<&str> = log.lines().collect();
    lines[lines.len().saturating_sub(15)..].join("\n")
}

fn found(plan: Plan) -> Cluster {
    plan.start().unwrap_or_else(|error| panic!("{error}"))
}

fn three(program: &Program) -> Vec<Program> {
    vec![program.clone(); MEMBERS]
}

fn ms(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}
