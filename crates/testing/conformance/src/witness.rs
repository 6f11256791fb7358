//! Two members and the store of their witness. Every function panics if it fails or times out.

mod store;

pub use store::Store;

use crate::cluster::network::Network;
use crate::cluster::{Cluster, Plan, TIMEOUT, admin};
use crate::ctl::Answer;
use crate::grpc::{self, Failure};
use crate::programs::{self, Program};
use crate::server::http_get;
use crate::wait;
use bytes::Bytes;
use proto::etcdserverpb as pb;
use std::net::SocketAddr;
use std::process::Command;
use std::time::{Duration, Instant};

/// Members 0 and 1, and a store.
pub struct Pair {
    pub cluster: Cluster,
    pub store: Store,
}

impl Pair {
    /// Starts two members on loopback, and adds the witness.
    pub fn start(store: Store, flags: &[&str]) -> Pair {
        let pair = Pair::without_witness(store, flags);
        pair.add_witness();
        pair
    }

    pub fn without_witness(store: Store, flags: &[&str]) -> Pair {
        let plan = plan(&store).flags(flags.iter().copied());
        let cluster = plan.start().expect("the members start");
        Pair { cluster, store }
    }

    /// Starts two members in namespaces, with a witness on the host [`Network::SERVICE`].
    pub fn in_network(network: Network, store: &Program) -> Pair {
        let store = Store::start(store, network.add_service().expect("an address"));
        let plan = plan(&store).network(network);
        let cluster = plan.start().expect("the members start");
        let pair = Pair { cluster, store };
        pair.add_witness();
        pair
    }

    pub fn network(&self) -> &Network {
        self.cluster.network().expect("the pair has a network")
    }

    /// Runs a `quorate` command against one member.
    pub fn run(&self, member: usize, args: &[&str]) -> Answer {
        let mut command = Command::new(&self.cluster.program(member).path);
        let endpoint = format!("--endpoints={}", self.cluster.address(member));
        let output = command.env_clear().args(args).arg(endpoint).output();
        output.expect("the command starts").into()
    }

    pub fn add_witness(&self) {
        let answer = self.run(0, &["witness", "add", &self.store.url()]);
        assert_eq!(answer.code, 0, "{answer:?}");
        self.wait_protected();
    }

    /// Waits until either member may fail. Returns the leader and the follower.
    #[track_caller]
    pub fn wait_protected(&self) -> (usize, usize) {
        wait::for_answer(TIMEOUT, "either member may fail", || {
            let leader = (0..2).find(|member| self.is_set(*member, "etcd_server_is_leader"))?;
            let is_ready = |member| self.is_set(member, "quorate_witness_ready");
            (is_ready(1 - leader) && is_ready(leader)).then_some((leader, 1 - leader))
        })
    }

    /// Whether a member commits without the other one.
    pub fn is_alone(&self, member: usize) -> bool {
        self.is_set(member, "quorate_witness_alone")
    }

    #[track_caller]
    pub fn wait_alone(&self, member: usize) {
        wait::until(TIMEOUT, "a member leads alone", || self.is_alone(member));
    }

    /// Repeats `quorate status` until its output contains `part`, and returns that output.
    #[track_caller]
    pub fn wait_status(&self, member: usize, part: &str) -> String {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let answer = self.run(member, &["status"]);
            let words: Vec<_> = answer.out.split_whitespace().collect();
            if answer.out.contains(part) || words.join(" ").contains(part) {
                return answer.out;
            }
            assert!(Instant::now() < deadline, "no {part:?} in {answer:?}");
            std::thread::sleep(Duration::from_millis(300));
        }
    }

    /// Repeats a put until it succeeds.
    #[track_caller]
    pub fn put(&self, member: usize, key: &str) {
        let put = || admin::put(self.cluster.address(member), key, "1".into());
        admin::persist(TIMEOUT, put).expect("the member takes writes");
    }

    /// Whether a linearizable read finds the key.
    #[track_caller]
    pub fn has(&self, member: usize, key: &str) -> bool {
        let value = admin::persist(TIMEOUT, || get(self.cluster.address(member), key));
        value.expect("the member serves reads").is_some()
    }

    fn is_set(&self, member: usize, gauge: &str) -> bool {
        let page = http_get(self.cluster.address(member), "/metrics");
        page.is_ok_and(|page| page.body.contains(&format!("\n{gauge} 1\n")))
    }
}

fn plan(store: &Store) -> Plan {
    let program = programs::quorate().expect("the program");
    Plan::new(&[program.clone(), program]).flags(store.flags())
}

fn get(address: SocketAddr, key: &str) -> Result<Option<Bytes>, Failure> {
    let request = pb::RangeRequest {
        key: key.to_owned().into(),
        ..Default::default()
    };
    let mut response: pb::RangeResponse = admin::call(address, grpc::RANGE, &request)?;
    Ok(response.kvs.pop().map(|kv| kv.value))
}
