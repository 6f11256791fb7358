//! Members and agents are upgraded in either order, while services stay registered.

use std::net::SocketAddr;

use conformance::cluster::{Cluster, Plan, TIMEOUT, admin};
use conformance::dns::{Resolved, resolve};
use conformance::server::{Launch, Server, free_ports};
use conformance::wait;
use proto::mvccpb::event::EventType;
use rustix::process::Signal;
use tempfile::TempDir;

use super::{current, previous, upgrade};

/// An agent with one instance each of `web` and `db`.
struct Host {
    agent: Server,
    dns: SocketAddr,
    _folder: TempDir,
}

impl Host {
    fn start(cluster: &Cluster, address: &str) -> Host {
        let folder = tempfile::tempdir().unwrap();
        for name in ["web", "db"] {
            let text = format!("name: {name}\naddress: {address}:80\n");
            std::fs::write(folder.path().join(format!("{name}.yaml")), text).unwrap();
        }
        let dns = SocketAddr::from(([127, 0, 0, 1], free_ports::<1>()[0]));
        let endpoints: Vec<_> = cluster
            .addresses()
            .iter()
            .map(ToString::to_string)
            .collect();
        let line = format!(
            "agent --endpoints {} --services-dir {1} --data-dir {1}/data --listen-dns {dns} \
             --listen-catalog= --listen-gateway=",
            endpoints.join(","),
            folder.path().display()
        );
        let launch = Launch::new(&previous()).bare();
        Host {
            agent: launch.flags(line.split(' ')).spawn(),
            dns,
            _folder: folder,
        }
    }
}

struct Fleet {
    cluster: Cluster,
    hosts: [Host; 2],
    checks: u8,
}

impl Fleet {
    /// The first host's `db` is drained.
    fn start() -> Fleet {
        let cluster = Plan::new(&[previous(), previous(), previous()])
            .start()
            .unwrap();
        let hosts = ["10.0.0.1", "10.0.0.2"].map(|address| Host::start(&cluster, address));
        let mut fleet = Fleet {
            cluster,
            hosts,
            checks: 0,
        };
        fleet.wait_resolved("db", &["10.0.0.1", "10.0.0.2"]);
        let drained = fleet
            .cluster
            .run(0, &["service", "drain", "db", "10.0.0.1:80"]);
        assert_eq!(drained.code, 0, "{drained:?}");
        fleet.check();
        fleet
    }

    fn wait_resolved(&self, service: &str, expected: &[&str]) {
        for host in &self.hosts {
            wait::until(TIMEOUT, service, || match resolve(host.dns, service) {
                Ok(Resolved::Addresses(mut found)) => {
                    found.sort();
                    found == expected
                }
                _ => false,
            });
        }
    }

    /// Each agent sees a new change, the instances of both hosts, and the drain.
    fn check(&mut self) {
        self.checks += 1;
        let address = format!("10.0.1.{}", self.checks);
        let put = || {
            admin::put(
                self.cluster.address(0),
                "services/probe/1",
                address.clone().into(),
            )
        };
        admin::persist(TIMEOUT, put).unwrap();
        self.wait_resolved("probe", &[&address]);
        self.wait_resolved("web", &["10.0.0.1", "10.0.0.2"]);
        self.wait_resolved("db", &["10.0.0.2"]);
    }

    fn upgrade_members(&mut self) {
        let revision = |cluster: &Cluster| admin::revision(cluster.address(0)).unwrap();
        let before = revision(&self.cluster);
        upgrade(&mut self.cluster, &current(), None);
        self.check();

        let after = revision(&self.cluster);
        let mut changes = admin::changes(self.cluster.address(0), before, after).unwrap();
        changes.retain(|event| event.r#type() == EventType::Delete);
        assert_eq!(changes, [], "no instance may be deleted meanwhile");
    }

    fn upgrade_agents(&mut self) {
        for host in 0..self.hosts.len() {
            let agent = &mut self.hosts[host].agent;
            assert!(agent.stop(Signal::TERM).unwrap().success());
            agent.switch_to(&current());
            agent.start_without_waiting().unwrap();
            self.check();
        }
    }
}

#[test]
#[ignore = "slow; CI upgrades one cluster"]
fn members_are_upgraded_before_agents() {
    let mut fleet = Fleet::start();
    fleet.upgrade_members();
    fleet.upgrade_agents();
}

#[test]
#[ignore = "slow; CI upgrades one cluster"]
fn agents_are_upgraded_before_members() {
    let mut fleet = Fleet::start();
    fleet.upgrade_agents();
    fleet.upgrade_members();
}
