//! Operations on ranges of members that run `--initial-cluster-state=auto`, and the writes that
//! they have acknowledged.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::time::Duration;

use conformance::cluster::{Cluster, Plan, admin};
use conformance::ctl::CommandOutput;
use conformance::programs::Program;
use conformance::server::{free_ports, http_get};
use conformance::wait;
use rustix::process::Signal;

pub const LIMIT: Duration = Duration::from_secs(90);

pub struct Hosts {
    /// Five members, named like the pods of a StatefulSet.
    pub cluster: Cluster,
    pub metrics: [SocketAddr; 5],
    /// The hosts in `--initial-cluster`, and further settings, for the next starts.
    pub listed: Range<usize>,
    pub flags: Vec<String>,
    pub environment: Vec<(&'static str, String)>,
    writes: usize,
}

impl Hosts {
    pub fn new(program: Program, listed: Range<usize>) -> Hosts {
        Hosts::with_plan(Plan::new(&vec![program; 5]), listed)
    }

    /// The plan has at most five members.
    pub fn with_plan(plan: Plan, listed: Range<usize>) -> Hosts {
        let plan = plan.flags([
            "--heartbeat-interval=50",
            "--election-timeout=500",
            "--bcrypt-cost=4",
        ]);
        let mut cluster = plan.prepare().expect("five members");
        for (number, member) in cluster.members.iter_mut().enumerate() {
            member.name = format!("db-{number}");
        }
        Hosts {
            cluster,
            metrics: free_ports().map(|port| (Ipv4Addr::LOCALHOST, port).into()),
            listed,
            flags: Vec::new(),
            environment: Vec::new(),
            writes: 0,
        }
    }

    /// Gives a host the current settings.
    fn configure(&mut self, host: usize) {
        let listed = self
            .cluster
            .cluster_of(&Vec::from_iter(self.listed.clone()));
        let member = &mut self.cluster[host];
        let state = if member.runs_etcd() { "new" } else { "auto" };
        member.set_initial_cluster(&listed, state);
        member.environment.clone_from(&self.environment);
        member.flags.clone_from(&self.flags);
        member.flags.push(format!(
            "--listen-metrics-urls=http://{}",
            self.metrics[host]
        ));
    }

    /// Runs the server with further flags, which it must reject.
    pub fn run_to_end(&mut self, host: usize, flags: &[&str]) -> CommandOutput {
        self.configure(host);
        self.cluster.run_with_options(host, "", flags)
    }

    pub fn recover(&self, host: usize) {
        let answer = self.cluster.run_with_options(host, "recover --yes", &[]);
        assert_eq!(answer.code, 0, "{answer:?}");
    }

    pub fn start(&mut self, hosts: Range<usize>) {
        for host in hosts {
            self.configure(host);
            self.cluster.start(host).expect("it starts");
        }
    }

    pub fn kill(&mut self, hosts: Range<usize>) {
        hosts.for_each(|host| self.cluster.kill(host));
    }

    pub fn wipe(&mut self, hosts: Range<usize>) {
        self.kill(hosts.clone());
        hosts.for_each(|host| self.cluster.wipe(host).expect("a directory"));
    }

    /// Sends SIGTERM to all at once.
    pub fn terminate(&self, hosts: Range<usize>) {
        hosts.for_each(|host| self.cluster.signal(host, Signal::TERM).expect("it runs"));
    }

    pub fn await_exit(&mut self, hosts: Range<usize>) {
        for host in hosts {
            self.cluster[host].until_exit();
        }
    }

    pub fn await_log(&mut self, host: usize, text: &str) {
        self.cluster[host].until_logged(text).expect(text);
    }

    /// Waits until the host is alive, but not ready for this reason.
    pub fn await_reason(&self, host: usize, reason: &str) {
        let get = |path| http_get(self.metrics[host], path);
        wait::until(LIMIT, reason, || {
            get("/readyz").is_ok_and(|reply| reply.status == 503 && reply.body.contains(reason))
                && get("/livez").is_ok_and(|reply| reply.status == 200)
        });
    }

    /// Waits until the hosts vote. Needs no credentials.
    pub fn await_ready(&self, hosts: Range<usize>) {
        for host in hosts {
            wait::until(LIMIT, &format!("db-{host} is ready"), || {
                http_get(self.cluster.address(host), "/readyz")
                    .is_ok_and(|reply| reply.status == 200)
            });
        }
    }

    /// Waits until exactly the first `count` hosts are members and vote. Writes a key, checks all
    /// acknowledged keys on each, and returns the member IDs.
    pub fn verify(&mut self, count: usize) -> Vec<u64> {
        self.await_ready(0..count);
        let mut members = wait::for_answer(LIMIT, "the member count", || {
            admin::member_list(self.cluster.address(0))
                .ok()
                .filter(|members| members.len() == count)
        });
        self.writes += 1;
        let put = || {
            admin::put(
                self.cluster.address(0),
                &self.writes.to_string(),
                Vec::new(),
            )
        };
        admin::persist(LIMIT, put).expect("a write");
        let expected: BTreeSet<_> = (1..=self.writes)
            .map(|key| key.to_string().into_bytes())
            .collect();
        for client in &self.cluster.addresses()[..count] {
            let keys = admin::persist(LIMIT, || admin::keys_at(*client, admin::revision(*client)?));
            let keys = keys.expect("a read").into_iter().map(|kv| kv.key.to_vec());
            assert_eq!(keys.collect::<BTreeSet<_>>(), expected);
        }
        members.sort_by_key(|member| member.name.clone());
        members.iter().map(|member| member.id).collect()
    }
}
