//! Two members and the store of their witness. Every function panics if it fails or times out.

mod store;

pub use store::Store;

use crate::cluster::admin::get;
use crate::cluster::network::Network;
use crate::cluster::{Cluster, Parameters, Plan, TIMEOUT};
use crate::programs::Program;
use crate::wait;
use std::ops::Deref;

impl Cluster {
    /// Runs `quorate witness add`, and waits until either of the members 0 and 1 may fail.
    pub fn add_witness_at(&self, url: &str) {
        let answer = self.run(0, &["witness", "add", url]);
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

    fn is_set(&self, member: usize, gauge: &str) -> bool {
        self.metrics(member, [gauge]) == Ok([1.0])
    }
}

/// A cluster of two beside its store, for tests that manipulate the store.
pub struct Pair {
    pub cluster: Cluster,
    pub store: Store,
}

impl Pair {
    /// Starts two members on loopback, and adds the witness.
    pub fn start(store: Store, flags: &[&str]) -> Pair {
        Pair::from_plan(
            Plan::with(Parameters::plain(2)).flags(flags.iter().copied()),
            store,
        )
    }

    pub fn without_witness(store: Store, flags: &[&str]) -> Pair {
        let plan = Plan::with(Parameters::plain(2))
            .flags(store.flags())
            .flags(flags.iter().copied());
        let cluster = plan.start().expect("the members start");
        Pair { cluster, store }
    }

    /// Starts two members in namespaces, with a witness on the host [`Network::SERVICE`].
    pub fn in_network(network: Network, store: &Program) -> Pair {
        let store = Store::start(store, network.add_service().expect("an address"));
        Pair::from_plan(Plan::with(Parameters::plain(2)).network(network), store)
    }

    pub fn network(&self) -> &Network {
        self.cluster.network().expect("the pair has a network")
    }

    pub fn add_witness(&self) {
        self.cluster.add_witness_at(&self.store.url());
    }

    fn from_plan(plan: Plan, store: Store) -> Pair {
        let mut cluster = plan.witness_in(store).start().expect("the members start");
        let store = cluster.store.take().expect("the plan has a store");
        Pair { cluster, store }
    }
}

impl Deref for Pair {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}
