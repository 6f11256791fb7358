//! Members of both kinds in one cluster, founded together. Each kind leads in turn. Every member
//! accepts puts, has the same data, and catches up by snapshot when the log no longer reaches back
//! far enough.
//!
//! The long suites are in `mixed.rs`. This one tests only the protocol between the two programs.

use std::time::{Duration, Instant};

use conformance::cluster::{Cluster, Plan};
use conformance::grpc::{Failure, Grpc, PUT, block_on};
use conformance::need;
use conformance::programs::{self, Program};
use conformance::server::http_get;
use proto::etcdserverpb as pb;

/// Three members.
struct Three(Cluster);

impl Three {
    fn found(programs: [&Program; 3], flags: &[&str]) -> Three {
        let programs = programs.map(Clone::clone);
        let plan = Plan::new(&programs).flags(flags.iter().copied());
        Three(done(plan.start()))
    }

    fn lead(&self, member: usize) {
        done(self.0.lead(member));
    }

    /// Sends `count` puts through one member, several at a time.
    fn put(&self, member: usize, prefix: &str, count: usize, value_bytes: usize) {
        const AT_A_TIME: usize = 64;
        let address = self.0.address(member);
        block_on(async {
            let client = Grpc::connect(address).await.expect("connected");
            for first in (0..count).step_by(AT_A_TIME) {
                let mut puts = tokio::task::JoinSet::new();
                for i in first..count.min(first + AT_A_TIME) {
                    let request = pb::PutRequest {
                        key: format!("{prefix}{}", i % 997).into(),
                        value: vec![b'v'; value_bytes].into(),
                        ..Default::default()
                    };
                    let client = client.clone();
                    puts.spawn(async move {
                        let put: Result<pb::PutResponse, Failure> =
                            client.call(PUT, &request).await;
                        put.map_err(|why| why.to_string())
                    });
                }
                while let Some(put) = puts.join_next().await {
                    done(put.expect("no panic"));
                }
            }
        });
    }

    fn assert_equal(&self) {
        done(self.0.compare_hashes(&[0, 1, 2]));
    }

    /// The sum of a metric over its labels.
    fn metric(&self, member: usize, name: &str) -> f64 {
        let page = done(http_get(self.0.address(member), "/metrics"));
        let lines = page.body.lines().filter(|line| line.starts_with(name));
        lines
            .filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok())
            .sum()
    }

    /// Waits until a metric has grown to `least`. A member counts a snapshot when the whole
    /// exchange is done. That can be a moment after its data is served.
    fn await_metric(&self, member: usize, name: &str, least: f64) {
        let until = Instant::now() + Duration::from_secs(10);
        while self.metric(member, name) < least {
            assert!(
                Instant::now() < until,
                "{name} of member {member} stays below {least}: it came back without a snapshot"
            );
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Each of the three members leads in turn, and accepts puts.
    fn all_lead_and_all_take_puts(&self) {
        for leader in 0..3 {
            self.lead(leader);
            for member in 0..3 {
                let prefix = format!("led by {leader}, put by {member}: ");
                self.put(member, &prefix, 50, 100);
            }
            self.assert_equal();
        }
    }

    /// A member keeps its data: after SIGKILL, and when it leads.
    fn stands_alone(&mut self, member: usize) {
        self.0.kill(member);
        done(self.0.start_again(member));
        self.lead(member);
        self.put(1, "afterwards ", 50, 100);
        self.assert_equal();
    }
}

fn done<T>(outcome: Result<T, String>) -> T {
    outcome.unwrap_or_else(|why| panic!("{why}"))
}

#[test]
fn two_etcds_and_one_quorate_lead_in_turn_and_etcd_brings_quorate_back_by_snapshot() {
    let etcd = need!("peers", programs::etcd("etcd-3.5.1"));
    let quorate = need!("peers", programs::quorate());
    let mut three = Three::found([&etcd, &etcd, &quorate], &["--snapshot-count=50"]);
    three.all_lead_and_all_take_puts();
    three.lead(0);
    three.0.kill(2);
    // etcd 3.5.1 keeps 5000 entries before a snapshot.
    three.put(0, "while it is away ", 10_000, 50);
    done(three.0.start_again(2));
    three.assert_equal();
    three.await_metric(2, "etcd_network_snapshot_receive_success", 1.0);
    three.stands_alone(2);
}

#[test]
fn one_etcd_and_two_quorates_lead_in_turn_and_quorate_brings_both_kinds_back_by_snapshot() {
    let etcd = need!("peers", programs::etcd("etcd-3.5.1"));
    let quorate = need!("peers", programs::quorate());
    let mut three = Three::found([&etcd, &quorate, &quorate], &[]);
    three.all_lead_and_all_take_puts();
    for away in [0, 2] {
        three.lead(1);
        three.0.kill(away);
        // Quorate keeps up to 64 MiB of log for a member that is down, and frees it at a
        // checkpoint.
        three.put(1, "while it is away ", 160, 1_000_000);
        let before = three.metric(1, "etcd_network_snapshot_send_success");
        done(three.0.start_again(away));
        three.assert_equal();
        three.await_metric(1, "etcd_network_snapshot_send_success", before + 1.0);
        three.stands_alone(away);
    }
}
