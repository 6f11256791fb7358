//! A cluster from `quorate init`, in a network namespace. One link joins it to the hosts.

use crate::process::{self, Process, command, run};
use anyhow::{Context, Result};
use bench::suite::trial::{self, until};
use client::{Endpoint, Options, TlsOptions};
use std::fs;
use std::path::{Path, PathBuf};

const MEMBERS: u16 = 3;
const ADDRESS: &str = "10.99.0.1";
const ENTER: &str = "--net=/run/netns/members";
const PERIOD_US: f64 = 100_000.0;

pub(crate) struct Members {
    processes: Vec<Process>,
    program: PathBuf,
    dir: PathBuf,
    cgroups: Vec<PathBuf>,
}

impl Members {
    pub(crate) fn start(program: &Path, dir: &Path) -> Result<Members> {
        for line in [
            "netns add members",
            "link add hosts type veth peer name e0 netns members",
            "addr add 10.99.0.2/24 dev hosts",
            "link set hosts up",
            &format!("-n members addr add {ADDRESS}/24 dev e0"),
            "-n members link set e0 up",
            "-n members link set lo up",
        ] {
            run("ip", line)?;
        }
        let mut members = Members {
            processes: Vec::new(),
            program: program.to_owned(),
            dir: dir.to_owned(),
            cgroups: Vec::new(),
        };
        for number in 0..MEMBERS {
            let verb = match number {
                0 => "init".to_owned(),
                _ => format!("join {}", members.token("")?),
            };
            let port = 2379 + 10 * number;
            let line = format!(
                "{verb} --dir m{number} --name m{number} --address {ADDRESS} --client-port {port} \
                 --peer-port {} --set ETCD_LISTEN_METRICS_URLS=http://{ADDRESS}:{}",
                port + 1,
                port + 2
            );
            let mut member = command("nsenter", ENTER);
            member.arg(program).args(line.split_whitespace());
            member.current_dir(dir);
            let log = dir.join(format!("m{number}.log"));
            members.processes.push(Process::start(member, &log)?);
            members.wait_for_voters(number + 1)?;
        }
        Ok(members)
    }

    fn administer(&self, line: &str) -> Result<String> {
        let mut tool = command(&self.program, line);
        tool.env("QUORATE_ETCDCTL_CONF", self.dir.join("m0/etcdctl.conf"));
        trial::output(&mut tool)
    }

    fn wait_for_voters(&self, count: u16) -> Result<()> {
        until("the members to serve", || {
            let list = self.administer("etcdctl member list").unwrap_or_default();
            let voters = list.lines().filter(|line| line.ends_with("false"));
            let is_healthy = || self.administer("etcdctl endpoint health --cluster").is_ok();
            Ok(voters.count() == usize::from(count) && is_healthy())
        })
    }

    pub(crate) fn token(&self, flags: &str) -> Result<String> {
        let token = self.administer(&format!("token create {flags}"))?;
        Ok(token.trim().to_owned())
    }

    pub(crate) fn urls() -> Vec<String> {
        let url = |number| format!("https://{ADDRESS}:{}", 2379 + 10 * number);
        (0..MEMBERS).map(url).collect()
    }

    /// For a client with this certificate and key.
    pub(crate) fn options(&self, certificate: PathBuf, key: PathBuf) -> Options {
        let urls = Members::urls();
        Options {
            spreads: true,
            tls: Some(TlsOptions {
                certificate: Some((certificate, key)),
                authorities: Some(self.authorities()),
                ..TlsOptions::default()
            }),
            ..Options::to(urls.iter().map(|url| Endpoint::in_list(url)).collect())
        }
    }

    pub(crate) fn authorities(&self) -> PathBuf {
        self.dir.join("m0/admin/ca.crt")
    }

    pub(crate) fn root(&self) -> Options {
        let file = |name| self.dir.join("m0/admin").join(name);
        self.options(file("client.crt"), file("client.key"))
    }

    pub(crate) fn pids(&self) -> Vec<u32> {
        self.processes.iter().map(Process::pid).collect()
    }

    /// The sum of a metric over the members.
    pub(crate) fn metric(name: &str) -> Result<f64> {
        let of_one = |number| {
            let address = format!("{ADDRESS}:{}", 2381 + 10 * number);
            Ok(process::metric(
                &trial::http(&address, "GET /metrics", "")?,
                name,
            ))
        };
        (0..MEMBERS).map(of_one).sum()
    }

    /// The bytes on the link to the hosts, with all headers.
    pub(crate) fn sent_bytes() -> Result<f64> {
        trial::number_after(&fs::read_to_string("/proc/self/net/dev")?, "hosts:")
    }

    pub(crate) fn restart_in_turn(&mut self) -> Result<()> {
        for number in 0..self.processes.len() {
            self.processes[number].restart()?;
            self.confine(number)?;
            self.wait_for_voters(MEMBERS)?;
            std::thread::sleep(std::time::Duration::from_secs(5));
        }
        Ok(())
    }

    /// Limits what all members together send to the hosts.
    pub(crate) fn limit_link(mbits: u32) -> Result<()> {
        let filter = format!("root tbf rate {mbits}mbit burst 256kb latency 100ms");
        run("tc", &format!("-n members qdisc add dev e0 {filter}")).map(drop)
    }

    /// Gives each member so many cores.
    pub(crate) fn limit_cpu(&mut self, cores: f64) -> Result<()> {
        let root = Path::new("/sys/fs/cgroup");
        let (root, file) = match root.join("cpu").exists() {
            true => (root.join("cpu"), "cpu.cfs_quota_us"),
            false => (root.to_owned(), "cpu.max"),
        };
        for number in 0..self.processes.len() {
            let group = root.join(format!("quorate-fleet-{}-{number}", std::process::id()));
            fs::create_dir(&group).with_context(|| format!("cannot create {group:?}"))?;
            self.cgroups.push(group.clone());
            fs::write(group.join(file), format!("{:.0}", cores * PERIOD_US))?;
            self.confine(number)?;
        }
        Ok(())
    }

    fn confine(&self, number: usize) -> Result<()> {
        if let Some(group) = self.cgroups.get(number) {
            let pid = self.processes[number].pid();
            fs::write(group.join("cgroup.procs"), pid.to_string())?;
        }
        Ok(())
    }
}

impl Drop for Members {
    fn drop(&mut self) {
        self.processes.clear();
        for group in &self.cgroups {
            let _ = fs::remove_dir(group);
        }
    }
}
