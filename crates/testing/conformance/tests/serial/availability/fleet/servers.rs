//! The servers of a fleet, and the operations on them that differ between products.

use super::scenario::{HOSTS, MEMBERS, Store};
use crate::availability::Outcome;
use conformance::cluster::network::Network;
use conformance::cluster::{Cluster, Parameters, Plan};
use conformance::{process, programs};
use std::path::{Path, PathBuf};
use std::process::Command;

pub const DNS_PORT: u16 = 8600;

/// The members are the first hosts of the network, and the application hosts follow.
pub trait Servers {
    fn network(&self) -> &Network;
    /// The agent of a host, with its service definitions in `dir/services`.
    fn agent(&self, host: usize, dir: &Path) -> Command;
    fn pid(&self, member: usize) -> u32;
    fn data_dir(&self, member: usize) -> PathBuf;
    fn log(&self, member: usize) -> String;
    fn kill(&mut self, member: usize);
    /// Does not wait.
    fn start_again(&mut self, member: usize) -> Outcome;
    fn save(&mut self, file: &Path) -> Outcome;
    fn restore(&mut self, file: &Path) -> Outcome;
    /// Makes the running member 0 a cluster of its own.
    fn recover(&mut self) -> Outcome;
}

/// Quorate or etcd, with Quorate's agents.
pub struct Members {
    cluster: Cluster,
    store: Store,
}

impl Members {
    pub fn start(store: Store) -> Outcome<Members> {
        let is_secure = store == Store::Secure;
        let mut plan = Plan::with(Parameters {
            tls: is_secure,
            users: is_secure,
            ..Parameters::plain(MEMBERS)
        });
        if store == Store::Etcd {
            plan = Plan::new(&vec![programs::etcd_reference()?; MEMBERS]);
        }
        let mut cluster = plan.network(Network::create()?).start()?;
        for _ in 0..HOSTS {
            cluster.add_host()?;
        }

        if is_secure {
            cluster.issue("agent");
            for line in [
                "role add agent",
                "role grant-permission agent readwrite services/ --prefix",
                "user add agent:secret",
                "user grant-role agent agent",
            ] {
                cluster.etcdctl(0, line);
            }
        }
        Ok(Members { cluster, store })
    }
}

impl Servers for Members {
    fn network(&self) -> &Network {
        self.cluster.network().expect("a network")
    }

    fn agent(&self, host: usize, dir: &Path) -> Command {
        let urls = (0..MEMBERS).map(|member| self.cluster[member].client_url());
        let line = format!(
            "agent --endpoints={} --services-dir=services --listen-gateway= --listen-dns={}:{DNS_PORT}",
            urls.collect::<Vec<_>>().join(","),
            self.network().address(MEMBERS + host)
        );
        let mut command = self.cluster.tool(0, &line);
        command.current_dir(dir);
        if self.store == Store::Secure {
            command.args(self.cluster.tls_flags(0, "agent"));
            command.arg("--user=agent:secret");
        }
        command
    }

    fn pid(&self, member: usize) -> u32 {
        self.cluster[member].pid()
    }

    fn data_dir(&self, member: usize) -> PathBuf {
        self.cluster.data_dir(member)
    }

    fn log(&self, member: usize) -> String {
        self.cluster.log(member)
    }

    fn kill(&mut self, member: usize) {
        self.cluster.kill(member);
    }

    fn start_again(&mut self, member: usize) -> Outcome {
        Ok(self.cluster.start(member)?)
    }

    fn save(&mut self, file: &Path) -> Outcome {
        let line = format!("snapshot save {}", file.display());
        self.cluster.etcdctl(0, &line);
        Ok(())
    }

    fn restore(&mut self, file: &Path) -> Outcome {
        (0..MEMBERS).for_each(|member| self.kill(member));
        for member in 0..MEMBERS {
            self.cluster.wipe(member)?;
            let one = &self.cluster[member];
            let line = format!(
                "snapshot restore {} --name={} --initial-cluster={} --initial-advertise-peer-urls={}",
                file.display(),
                one.name,
                self.cluster.initial_cluster(),
                one.peer_url()
            );
            let mut command = match self.store {
                Store::Etcd => one.tool(programs::peer("etcd-3.5.1", "etcdutl")?.path, &line),
                _ => one.quorate(&format!("etcdutl {line}")),
            };
            process::ok(command.arg("--data-dir").arg(one.data_dir()));
        }
        (0..MEMBERS).try_for_each(|member| self.start_again(member))
    }

    fn recover(&mut self) -> Outcome {
        self.cluster.stop(0)?;
        let mut command = self.cluster.tool(0, "recover --yes");
        command.args(self.cluster.options(0));
        let output = self.network().within(0, || process::run(&mut command));
        if output.code != 0 {
            return Err(format!("{output:?}").into());
        }
        self.start_again(0)
    }
}
