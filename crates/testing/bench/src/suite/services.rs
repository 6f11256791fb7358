//! DNS service discovery, compared with Consul and CoreDNS. dnsperf queries the addresses of names
//! with four instances each.

use super::trial::Metric::{Cpu, Memory, P99};
use super::trial::{self, Trial, until};
use crate::procfs;
use crate::row::Goal::{self, Ratio};
use crate::servers::{Server, free_ports};
use anyhow::{Context, Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};
use std::net::UdpSocket;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

const FEW: u32 = 1_000;
const MANY: u64 = 100_000;
const PER_NAME: u32 = 4;
const CHANGES: u32 = 300;

pub(crate) fn run(trial: &mut Trial) -> Result<()> {
    let (folder, instances) = (tempfile::tempdir_in(trial.dir)?, trial.size(MANY) as u32);
    let load = Load {
        file: folder.path().join("questions"),
        seconds: trial.time(5.0).as_secs().max(1),
    };
    let ours = |number| format!("s{number}.service.quorate");
    let (large, large_dns) = member(trial, instances)?;
    let many = load.cpu_us(large.pid(), large_dns, instances, ours)?;
    drop(large);
    let (server, dns) = member(trial, FEW)?;
    let few = load.cpu_us(server.pid(), dns, FEW, ours)?;
    let (consul, consul_dns) = consul()?;
    let name = |number| format!("s{number}.service.consul");
    let of_consul = load.cpu_us(consul.0.id(), consul_dns, FEW, name)?;
    let consul_mib = consul.resident_mib()?;
    drop(consul);
    let (coredns, cached_dns) = coredns(&server, folder.path())?;
    let name = |number| format!("s{number}.example");
    let cached = load.cpu_us(coredns.0.id(), cached_dns, FEW, name)?;
    drop(coredns);
    let agent_dns = free_port()?;
    let agent = Process::start(
        Command::new(trial.spec.program()?)
            .args(["agent", "--listen-catalog=", "--listen-gateway="])
            .arg(format!("--listen-dns=127.0.0.1:{agent_dns}"))
            .args(["--endpoints", &server.endpoint(), "--data-dir"])
            .arg(folder.path().join("agent")),
    )?;
    load.cpu_us(agent.0.id(), agent_dns, FEW, ours)?;
    let agent_mib = agent.resident_mib()?;
    let [put_ms, end_ms] = delays_ms(&server, dns)?;
    // A second member that never starts takes the quorum away.
    let absent = format!("http://127.0.0.1:{}", free_port()?);
    call(
        &server,
        "cluster/member/add",
        &json!({ "peerURLs": [absent] }),
    )?;
    std::thread::sleep(Duration::from_secs(5));
    let failed = load.run(dns)?.1 + load.run(agent_dns)?.1;
    for (title, metric, ours, baseline, theirs, target) in [
        ("Query", Cpu, few, "Consul", of_consul, 0.2),
        ("Cached query", Cpu, few, "CoreDNS", cached, 0.5),
        ("Many instances", Cpu, many, "1,000 instances", few, 1.5),
        ("Agent", Memory, agent_mib, "Consul", consul_mib, 0.25),
    ] {
        trial
            .record(title, metric.label(), ours)
            .add(baseline, theirs)
            .target(Ratio(target));
    }
    for (title, metric, value, limit) in [
        ("Put until visible", P99.label(), put_ms, 20.0),
        ("Revocation until visible", P99.label(), end_ms, 20.0),
        ("Without a quorum", "failed queries", failed as f64, 0.0),
    ] {
        trial
            .record(title, metric, value)
            .target(Goal::Value(limit));
    }
    Ok(())
}

pub(super) fn address(instance: u32) -> String {
    std::net::Ipv4Addr::from((10 << 24) + instance).to_string()
}

/// A member with instances, and its port for DNS.
fn member(trial: &Trial, instances: u32) -> Result<(Server, u16)> {
    let dns = free_port()?;
    let server = trial.server(&format!("--listen-dns=127.0.0.1:{dns}"))?;
    put_all(&server, instances, |instance| {
        let key = format!("services/s{}/{instance}", instance / PER_NAME);
        (key, format!("{}:80", address(instance)))
    })?;
    Ok((server, dns))
}

fn consul() -> Result<(Process, u16)> {
    let [dns, http, raft, gossip] = [free_port()?, free_port()?, free_port()?, free_port()?];
    let options = format!(
        "disable_update_check=true recursors=[] \
         ports {{ dns={dns} http={http} server={raft} serf_lan={gossip} serf_wan=-1 grpc=-1 }}"
    );
    let consul = Process::start(
        Command::new("consul")
            .args(["agent", "-dev", "-bind=127.0.0.1", "-client=127.0.0.1"])
            .args(["-log-level=err", "-hcl", &options])
            .env("CHECKPOINT_DISABLE", "1"),
    )?;
    until("Consul", || {
        Ok(addresses(dns, "consul.service.consul") == Some(1))
    })?;
    for instance in 0..FEW {
        let name = format!("s{}", instance / PER_NAME);
        let service = json!({ "ID": instance.to_string(), "Name": name, "Address": address(instance), "Port": 80 });
        let path = "PUT /v1/agent/service/register";
        trial::http(&format!("127.0.0.1:{http}"), path, &service.to_string())?;
    }
    Ok((consul, dns))
}

/// CoreDNS with its cache, on the records of SkyDNS in `server`.
fn coredns(server: &Server, folder: &Path) -> Result<(Process, u16)> {
    put_all(server, FEW, |instance| {
        let key = format!("/skydns/example/s{}/{instance}", instance / PER_NAME);
        (key, json!({ "host": address(instance) }).to_string())
    })?;
    let (dns, file, endpoint) = (free_port()?, folder.join("Corefile"), server.endpoint());
    let text = format!(
        "example:{dns} {{\nbind 127.0.0.1\ncache 300\netcd {{\nendpoint http://{endpoint}\n}}\n}}\n"
    );
    std::fs::write(&file, text)?;
    let coredns = Process::start(Command::new("coredns").arg("-conf").arg(file))?;
    Ok((coredns, dns))
}

/// The 99th percentiles from the answer to a put, and to a revocation, until DNS shows it.
fn delays_ms(server: &Server, dns: u16) -> Result<[f64; 2]> {
    let mut times = [Vec::new(), Vec::new()];
    for lease in 1..=CHANGES {
        call(server, "lease/grant", &json!({ "ID": lease, "TTL": 60 }))?;
        let mut put = pair("services/new/1", "10.1.1.1:80");
        put["lease"] = lease.into();
        let changes = [
            ("kv/put", put, 1),
            ("lease/revoke", json!({ "ID": lease }), 0),
        ];
        for ((method, body, count), times) in changes.into_iter().zip(&mut times) {
            call(server, method, &body)?;
            let begun = Instant::now();
            until(method, || {
                Ok(addresses(dns, "new.service.quorate") == Some(count))
            })?;
            times.push(begun.elapsed());
        }
    }
    Ok(times.map(|mut times| {
        times.sort();
        times[times.len() * 99 / 100].as_secs_f64() * 1e3
    }))
}

/// Runs of dnsperf.
struct Load {
    file: PathBuf,
    seconds: u64,
}

impl Load {
    /// Waits until each name has its addresses, which also fills caches, and then asks for all in turn.
    fn cpu_us(&self, pid: u32, dns: u16, instances: u32, name: fn(u32) -> String) -> Result<f64> {
        let mut questions = String::new();
        for name in (0..instances / PER_NAME).map(name) {
            // Consul gives three addresses over UDP.
            until(&name, || Ok(addresses(dns, &name) >= Some(3)))?;
            questions += &format!("{name} A\n");
        }
        std::fs::write(&self.file, questions)?;
        let ((asked, failed), cpu) = trial::cpu_s(&[pid], || self.run(dns))?;
        ensure!(failed <= asked / 1000, "{failed} of {asked} queries failed");
        Ok(cpu * 1e6 / asked as f64)
    }

    /// Returns the number of queries, and of those that were lost or got an error.
    fn run(&self, dns: u16) -> Result<(u64, u64)> {
        let text = trial::output(
            Command::new("dnsperf")
                .args(["-s", "127.0.0.1", "-p", &dns.to_string(), "-q", "32"])
                .args(["-l", &self.seconds.to_string(), "-d"])
                .arg(&self.file),
        )?;
        let asked = trial::number_after(&text, "Queries sent:")? as u64;
        Ok((
            asked,
            asked - trial::number_after(&text, "NOERROR").unwrap_or(0.0) as u64,
        ))
    }
}

/// The number of A records of a name. `None` without an answer.
fn addresses(dns: u16, name: &str) -> Option<u8> {
    let mut message = vec![0, 1, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for label in name.split('.') {
        message.push(label.len() as u8);
        message.extend(label.bytes());
    }
    message.extend([0, 0, 1, 0, 1]);
    let (socket, mut answer) = (UdpSocket::bind("127.0.0.1:0").ok()?, [0; 512]);
    socket.set_read_timeout(Some(Duration::from_secs(1))).ok()?;
    socket.connect(("127.0.0.1", dns)).ok()?;
    socket.send(&message).ok()?;
    (socket.recv(&mut answer).ok()? >= 12).then_some(answer[7])
}

pub(super) fn pair(key: &str, value: &str) -> Value {
    json!({ "key": BASE64_STANDARD.encode(key), "value": BASE64_STANDARD.encode(value) })
}

pub(super) fn put_all(
    server: &Server,
    count: u32,
    make: impl Fn(u32) -> (String, String),
) -> Result<()> {
    (0..count).step_by(100).try_for_each(|first| {
        let pairs = (first..first + 100).map(&make);
        let puts = pairs.map(|(key, value)| json!({ "request_put": pair(&key, &value) }));
        call(
            server,
            "kv/txn",
            &json!({ "success": puts.collect::<Value>() }),
        )
    })
}

pub(super) fn call(server: &Server, method: &str, body: &Value) -> Result<()> {
    trial::http(
        &server.endpoint(),
        &format!("POST /v3/{method}"),
        &body.to_string(),
    )
    .map(drop)
}

fn free_port() -> Result<u16> {
    Ok(free_ports(1)?[0].0)
}

/// A program that ends with this value.
pub(super) struct Process(pub Child);

impl Process {
    pub(super) fn start(command: &mut Command) -> Result<Process> {
        let child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn();
        let name = command.get_program().display();
        Ok(Process(child.with_context(|| {
            format!("cannot start {name}; is it in PATH?")
        })?))
    }

    fn resident_mib(&self) -> Result<f64> {
        Ok(procfs::usage(&[self.0.id()])?.rss as f64 / f64::from(1 << 20))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
