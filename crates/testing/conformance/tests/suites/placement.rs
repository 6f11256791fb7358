//! Leader placement: broken links and `--leader-priority`.
//!
//! The ignored tests assert time limits or the absence of elections, and need an idle machine.

use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use conformance::cluster::disk::Disk;
use conformance::cluster::network::Network;
use conformance::cluster::{Cluster, Plan, TIMEOUT, admin};
use conformance::programs::{self, Program};
use conformance::server::metric;
use conformance::{need, wait};

const SUITE: &str = "leader placement";
const FAST: [&str; 2] = ["--heartbeat-interval=50", "--election-timeout=500"];
/// Election timeouts after which any due transfer has happened.
const SETTLE: u32 = 12;
const SECOND: Duration = Duration::from_secs(1);

fn networked(programs: &[Program], flags: &[&str]) -> Result<Cluster, String> {
    let plan = Plan::new(programs).network(Network::create()?);
    Ok(plan
        .flags(flags.iter().copied())
        .start()
        .expect("a cluster"))
}

fn network(cluster: &Cluster) -> &Network {
    cluster.network().expect("a network")
}

fn cut(cluster: &Cluster, directions: &[(usize, usize)]) {
    for (from, to) in directions {
        network(cluster).cut(*from, *to).expect("a cut");
    }
}

/// The number of transfers that members have begun, including those before a restart.
fn transfers(cluster: &Cluster) -> usize {
    let count = |member| {
        cluster
            .log(member)
            .matches("to a better placed member")
            .count()
    };
    cluster.present().into_iter().map(count).sum()
}

fn completed(cluster: &Cluster, member: usize, reason: &str) -> u64 {
    let name = format!("quorate_leader_transfers_total{{reason=\"{reason}\"}}");
    metric(cluster.address(member), &name)
}

fn write_everywhere(cluster: &Cluster) {
    for member in cluster.running() {
        let put = || admin::put(cluster.address(member), "key", Vec::new());
        admin::persist(TIMEOUT, put).expect("a write");
    }
}

#[track_caller]
fn wait_leader(cluster: &Cluster, member: usize) {
    wait::until(TIMEOUT, "the expected leader", || {
        cluster.leader() == Ok(member)
    });
}

fn term(cluster: &Cluster, member: usize) -> u64 {
    let status = admin::persist(TIMEOUT, || admin::status(cluster.address(member)));
    status.expect("a status").raft_term
}

fn restart(cluster: &mut Cluster, member: usize, priority: &str) {
    cluster.kill(member);
    cluster.start_with(member, &["--leader-priority", priority]);
    cluster.wait_ready(member).expect("a restart");
}

#[test]
fn reachability_outranks_priority_until_the_link_is_repaired() {
    let ours = need!(SUITE, programs::quorate());
    let mut cluster = need!(SUITE, networked(&vec![ours; 3], &FAST));
    restart(&mut cluster, 0, "1");
    restart(&mut cluster, 2, "-1");
    // On a busy machine, an election may get ahead of a transfer.
    wait::until(3 * TIMEOUT, "a transfer for each reason", || {
        wait_leader(&cluster, 0);
        cut(&cluster, &[(0, 1), (1, 0)]);
        wait_leader(&cluster, 2);
        write_everywhere(&cluster);
        network(&cluster).heal().expect("a repair");
        wait_leader(&cluster, 0);
        write_everywhere(&cluster);
        completed(&cluster, 0, "reachability") > 0 && completed(&cluster, 2, "priority") > 0
    });
    cluster.wait_log(0, r#""reason":"reachability""#);
}

#[test]
fn a_dead_or_restarting_member_causes_no_transfer() {
    let mut cluster = Cluster::unstarted(&need!(SUITE, programs::quorate()), 3);
    cluster.bootstrap(&FAST);
    cluster.lead(0).expect("a leader");
    for timeouts in [8, 2, 1] {
        cluster.kill(1);
        sleep(timeouts * SECOND / 2);
        cluster.start_with(1, &FAST);
        write_everywhere(&cluster);
    }
    assert_eq!(transfers(&cluster), 0);
}

#[test]
fn a_manual_transfer_overrides_priorities_and_a_shutdown_follows_them() {
    let ours = need!(SUITE, programs::quorate());
    let mut cluster = Plan::new(&vec![ours; 3])
        .flags(FAST)
        .start()
        .expect("a cluster");
    // Member 1 has the youngest connections, so only its priority makes it the successor.
    restart(&mut cluster, 1, "5");
    // A busy machine may cause an election, or make member 1 respond too late.
    for _ in 0..3 {
        wait_leader(&cluster, 1);
        let (before, count) = (term(&cluster, 1), transfers(&cluster));
        cluster.lead(0).expect("a transfer");
        sleep(8 * SECOND / 2);
        if (term(&cluster, 0), transfers(&cluster)) != (before + 1, count) {
            continue;
        }
        let id = cluster.id(1).expect("an ID");
        cluster.stop(0).expect("a shutdown");
        if cluster
            .log(0)
            .contains(&format!(r#""new-leader-member-id":"{id:x}""#))
        {
            return;
        }
        cluster.start_again(0).expect("a restart");
        restart(&mut cluster, 1, "5");
    }
    panic!("{}", cluster.tail(0));
}

#[test]
#[ignore = "needs an idle machine"]
fn every_member_takes_writes_within_ten_seconds_of_any_kind_of_cut() {
    let ours = need!(SUITE, programs::quorate());
    let etcd = need!(SUITE, programs::etcd_reference());
    let iptables = need!(SUITE, programs::peer("iptables", "bin/iptables"));
    let filter = |cluster: &Cluster, from, to, rule: &str| {
        let mut command = Command::new("nsenter");
        command.arg(format!(
            "--net=/run/netns/{}",
            network(cluster).namespace(to)
        ));
        let rule = format!(
            "-w -A INPUT -p tcp -s {} {rule}",
            network(cluster).address(from)
        );
        let status = command.arg(&iptables.path).args(rule.split(' ')).status();
        assert!(status.expect("iptables").success());
    };
    for kind in ["both", "outbound", "inbound", "refused", "one port", "etcd"] {
        let follower = if kind == "etcd" { &etcd } else { &ours };
        let cluster = need!(
            SUITE,
            networked(&[&ours, follower, &ours].map(Clone::clone), &[])
        );
        cluster.lead(0).expect("a leader");
        sleep(3 * SECOND);
        let begun = Instant::now();
        match kind {
            "outbound" => cut(&cluster, &[(0, 1)]),
            "inbound" => cut(&cluster, &[(1, 0)]),
            "refused" => {
                filter(&cluster, 0, 1, "-j REJECT --reject-with tcp-reset");
                filter(&cluster, 1, 0, "-j REJECT --reject-with tcp-reset");
            }
            "one port" => {
                filter(
                    &cluster,
                    1,
                    0,
                    &format!("--dport {} -j DROP", cluster.members[0].peer),
                );
            }
            _ => cut(&cluster, &[(0, 1), (1, 0)]),
        }
        wait_leader(&cluster, 2);
        write_everywhere(&cluster);
        println!("{kind}: {:?}", begun.elapsed());
        assert!(begun.elapsed() < 10 * SECOND, "{kind}");
        assert_eq!(transfers(&cluster), 1, "{kind}");
    }
}

#[test]
#[ignore = "needs an idle machine"]
fn five_members_move_the_leader_only_to_reach_more_voters() {
    let ours = need!(SUITE, programs::quorate());
    let cluster = need!(SUITE, networked(&vec![ours; 5], &[]));
    cluster.lead(0).expect("a leader");
    for _ in 0..8 {
        cut(&cluster, &[(0, 1)]);
        sleep(3 * SECOND / 2);
        network(&cluster).join(0, 1).expect("a repair");
        sleep(3 * SECOND / 2);
    }
    cluster.pause(1).expect("a signal");
    sleep(SETTLE * SECOND);
    cluster.resume(1).expect("a signal");
    cut(&cluster, &[(2, 3)]);
    sleep(SETTLE * SECOND);
    assert_eq!((cluster.leader(), transfers(&cluster)), (Ok(0), 0));

    cut(&cluster, &[(0, 1)]);
    wait_leader(&cluster, 4);
    write_everywhere(&cluster);
    // Now every member lacks a link.
    cut(&cluster, &[(4, 1)]);
    sleep(SETTLE * SECOND);
    assert_eq!(transfers(&cluster), 1);
}

#[test]
#[ignore = "needs an idle machine"]
fn a_preferred_member_does_not_lead_while_it_keeps_restarting_or_its_disk_is_full() {
    let ours = need!(SUITE, programs::quorate());
    let plan = Plan::new(&vec![ours; 3]).disk(Disk::Memory(256));
    let mut cluster = need!(SUITE, plan.start());
    cluster.lead(1).expect("a leader");
    cluster.kill(1);
    cluster
        .leader()
        .expect("an election, which ends the manual choice");
    for _ in 0..5 {
        restart(&mut cluster, 1, "1");
        sleep(2 * SECOND);
    }
    cluster.fill_disk(1).expect("a full disk");
    for _ in 0..20 {
        admin::put(cluster.address(0), "key", vec![1; 1 << 20]).expect("a write");
    }
    sleep(SETTLE * SECOND);
    assert_eq!(transfers(&cluster), 0);
    cluster.free_disk(1).expect("free space");
    wait_leader(&cluster, 1);
}
