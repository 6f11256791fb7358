//! Consul as the other side of the comparison, with its default timing.

use super::scenario::{HOSTS, MEMBERS};
use super::servers::{DNS_PORT, Servers};
use crate::availability::Outcome;
use conformance::cluster::network::Network;
use conformance::process::{self, Process};
use conformance::programs;
use serde_json::json;
use std::path::{Path, PathBuf};
use std::process::Command;
use tempfile::TempDir;

/// The fields are in the order in which they must be dropped.
pub struct Consul {
    servers: [Option<Process>; MEMBERS],
    network: Network,
    program: PathBuf,
    dir: TempDir,
}

impl Consul {
    pub fn version() -> Outcome<String> {
        let mut command = Command::new(programs::peer("consul", "consul")?.path);
        let text = process::ok(command.arg("version").env("CHECKPOINT_DISABLE", "1"));
        Ok(text.lines().next().unwrap_or_default().replace(" v", " "))
    }

    pub fn start() -> Outcome<Consul> {
        let mut consul = Consul {
            servers: Default::default(),
            network: Network::create()?,
            program: programs::peer("consul", "consul")?.path,
            dir: tempfile::tempdir()?,
        };
        for _ in 0..MEMBERS + HOSTS {
            consul.network.add_host()?;
        }
        (0..MEMBERS).try_for_each(|member| consul.start_again(member))?;
        Ok(consul)
    }

    fn command(&self) -> Command {
        let mut command = Command::new(&self.program);
        command.env_clear().env("CHECKPOINT_DISABLE", "1");
        command
    }

    fn node(&self, host: usize, data_dir: &Path) -> Command {
        let address = self.network.address(host);
        let servers = (0..MEMBERS).map(|member| self.network.address(member).to_string());
        let settings = json!({
            "node_name": format!("node-{host}"),
            "data_dir": data_dir,
            "bind_addr": address.to_string(),
            "client_addr": address.to_string(),
            "retry_join": servers.collect::<Vec<_>>(),
            "retry_interval": "1s",
            "disable_update_check": true,
            "disable_host_node_id": true,
            // Otherwise a restart removes the host's instances on purpose.
            "leave_on_terminate": false,
            "domain": "quorate",
            "dns_config": { "udp_answer_limit": 30 },
            "ports": { "dns": DNS_PORT, "serf_wan": -1 },
        });
        let file = self.dir.path().join(format!("{host}.json"));
        std::fs::write(&file, settings.to_string()).expect("a file");

        let mut command = self.command();
        command.args(["agent", "-config-file"]).arg(file);
        command
    }

    fn snapshot(&self, verb: &str, file: &Path) -> Outcome {
        let address = format!("-http-addr={}:8500", self.network.address(0));
        process::ok(self.command().args(["snapshot", verb, &address]).arg(file));
        Ok(())
    }
}

impl Servers for Consul {
    fn network(&self) -> &Network {
        &self.network
    }

    fn agent(&self, host: usize, dir: &Path) -> Command {
        let mut command = self.node(MEMBERS + host, &dir.join("data"));
        command.arg("-config-dir").arg(dir.join("services"));
        command
    }

    fn pid(&self, member: usize) -> u32 {
        self.servers[member].as_ref().expect("it runs").child.id()
    }

    fn data_dir(&self, member: usize) -> PathBuf {
        self.dir.path().join(member.to_string())
    }

    fn log(&self, member: usize) -> String {
        let server = self.servers[member].as_ref();
        server.map(Process::log).unwrap_or_default()
    }

    fn kill(&mut self, member: usize) {
        self.servers[member] = None;
    }

    fn start_again(&mut self, member: usize) -> Outcome {
        let mut command = self.node(member, &self.data_dir(member));
        command.args(["-server", &format!("-bootstrap-expect={MEMBERS}")]);
        let server = self.network.within(member, || Process::spawn(&mut command));
        self.servers[member] = Some(server);
        Ok(())
    }

    fn save(&mut self, file: &Path) -> Outcome {
        self.snapshot("save", file)
    }

    fn restore(&mut self, file: &Path) -> Outcome {
        self.snapshot("restore", file)
    }

    fn recover(&mut self) -> Outcome {
        Err("Consul has no such command".into())
    }
}
