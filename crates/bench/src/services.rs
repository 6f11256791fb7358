//! Services by name, beside Consul and CoreDNS. dnsperf asks for the addresses of names with four
//! instances each.

use crate::compare::say;
use crate::procfs;
use crate::servers::{Server, Spec, free_ports};
use anyhow::{Context, Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use clap::Args;
use serde_json::{Value, json};
use std::io::{Read as _, Write as _};
use std::net::{TcpStream, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

const FEW: u32 = 1_000;
const MANY: u32 = 100_000;
const PER_NAME: u32 = 4;
const CHANGES: u32 = 300;
const PATIENCE: Duration = Duration::from_secs(60);

/// Options of `services`.
#[derive(Debug, Clone, Args)]
pub struct Settings {
    /// Path of quorate
    #[arg(long)]
    pub server: String,
    /// Path of Consul
    #[arg(long, default_value = "consul")]
    pub consul: PathBuf,
    /// Path of CoreDNS
    #[arg(long, default_value = "coredns")]
    pub coredns: PathBuf,
    /// Seconds of each run of dnsperf
    #[arg(long, default_value_t = 5)]
    pub duration: u64,
}

/// Measures all figures, and returns them as lines.
pub fn run(settings: &Settings) -> Result<String> {
    let folder = tempfile::tempdir()?;
    let load = Load {
        file: folder.path().join("questions"),
        seconds: settings.duration,
    };
    let ours = |number| format!("s{number}.service.quorate");
    let (large, large_dns) = member(settings, MANY)?;
    let many = load.cpu_us(large.pid(), large_dns, MANY, ours)?;
    drop(large);
    let (server, dns) = member(settings, FEW)?;
    let few = load.cpu_us(server.pid(), dns, FEW, ours)?;
    let (consul, consul_dns) = consul(&settings.consul)?;
    let name = |number| format!("s{number}.service.consul");
    let of_consul = load.cpu_us(consul.0.id(), consul_dns, FEW, name)?;
    let consul_mib = consul.resident_mib()?;
    drop(consul);
    let (coredns, cached_dns) = coredns(&settings.coredns, &server, folder.path())?;
    let name = |number| format!("s{number}.example");
    let cached = load.cpu_us(coredns.0.id(), cached_dns, FEW, name)?;
    drop(coredns);
    let agent_dns = free_port()?;
    let agent = Process::start(
        Command::new(&settings.server)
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
    let [(asked, failed), (more, more_failed)] = [load.run(dns)?, load.run(agent_dns)?];
    Ok(format!(
        "CPU a query: {few:.1} us; Consul {of_consul:.1} us: {:.2}x (threshold 0.2x); CoreDNS from its cache {cached:.1} us: {:.2}x (threshold 0.5x)\n\
         with {MANY} instances: {many:.1} us: {:.2}x (threshold 1.5x)\n\
         p99 until the answer has changed: after a put {put_ms:.2} ms, after a revocation {end_ms:.2} ms (threshold 20 ms)\n\
         memory of an agent: {agent_mib:.1} MiB; of Consul {consul_mib:.1} MiB: {:.2}x (threshold 0.25x)\n\
         without a quorum: {} of {} queries failed (threshold 0)\n",
        few / of_consul,
        few / cached,
        many / few,
        agent_mib / consul_mib,
        failed + more_failed,
        asked + more,
    ))
}

fn address(instance: u32) -> String {
    std::net::Ipv4Addr::from((10 << 24) + instance).to_string()
}

/// A member with instances, and its port for DNS.
fn member(settings: &Settings, instances: u32) -> Result<(Server, u16)> {
    let dns = free_port()?;
    let spec = Spec {
        name: "the server".into(),
        command: format!("{} --listen-dns=127.0.0.1:{dns}", settings.server),
        user: None,
    };
    let server = Server::start(&spec, &std::env::temp_dir())?;
    say(&format!("registering {instances} instances"));
    put_all(&server, instances, |instance| {
        let key = format!("services/s{}/{instance}", instance / PER_NAME);
        (key, format!("{}:80", address(instance)))
    })?;
    Ok((server, dns))
}

fn consul(program: &Path) -> Result<(Process, u16)> {
    let [dns, http, raft, gossip] = [free_port()?, free_port()?, free_port()?, free_port()?];
    let options = format!(
        "disable_update_check=true recursors=[] \
         ports {{ dns={dns} http={http} server={raft} serf_lan={gossip} serf_wan=-1 grpc=-1 }}"
    );
    let consul = Process::start(
        Command::new(program)
            .args(["agent", "-dev", "-bind=127.0.0.1", "-client=127.0.0.1"])
            .args(["-log-level=err", "-hcl", &options])
            .env("CHECKPOINT_DISABLE", "1"),
    )?;
    until("Consul answers", || {
        addresses(dns, "consul.service.consul") == Some(1)
    })?;
    for instance in 0..FEW {
        let name = format!("s{}", instance / PER_NAME);
        let service = json!({ "ID": instance.to_string(), "Name": name, "Address": address(instance), "Port": 80 });
        let path = "PUT /v1/agent/service/register";
        request(&format!("127.0.0.1:{http}"), path, &service)?;
    }
    Ok((consul, dns))
}

/// CoreDNS with its cache, on the records of SkyDNS in `server`.
fn coredns(program: &Path, server: &Server, folder: &Path) -> Result<(Process, u16)> {
    put_all(server, FEW, |instance| {
        let key = format!("/skydns/example/s{}/{instance}", instance / PER_NAME);
        (key, json!({ "host": address(instance) }).to_string())
    })?;
    let (dns, file, endpoint) = (free_port()?, folder.join("Corefile"), server.endpoint());
    let text = format!(
        "example:{dns} {{\nbind 127.0.0.1\ncache 300\netcd {{\nendpoint http://{endpoint}\n}}\n}}\n"
    );
    std::fs::write(&file, text)?;
    let coredns = Process::start(Command::new(program).arg("-conf").arg(file))?;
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
                addresses(dns, "new.service.quorate") == Some(count)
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
            until(&name, || addresses(dns, &name) >= Some(3))?;
            questions += &format!("{name} A\n");
        }
        std::fs::write(&self.file, questions)?;
        let before = procfs::fine_cpu_ns(&[pid])?;
        let (asked, failed) = self.run(dns)?;
        ensure!(failed <= asked / 1000, "{failed} of {asked} queries failed");
        Ok(procfs::fine_cpu_ns(&[pid])?.saturating_sub(before) as f64 / 1e3 / asked as f64)
    }

    /// Returns the number of queries, and of those that were lost or got an error.
    fn run(&self, dns: u16) -> Result<(u64, u64)> {
        let output = Command::new("dnsperf")
            .args(["-s", "127.0.0.1", "-p", &dns.to_string(), "-q", "32"])
            .args(["-l", &self.seconds.to_string(), "-d"])
            .arg(&self.file)
            .output();
        let text = String::from_utf8(output.context("dnsperf")?.stdout)?;
        let after = |word: &str| {
            text.split_once(word)?
                .1
                .split_whitespace()
                .next()?
                .parse()
                .ok()
        };
        let asked: u64 = after("Queries sent:").with_context(|| text.clone())?;
        Ok((asked, asked - after("NOERROR").unwrap_or(0)))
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

fn until(what: &str, is_met: impl Fn() -> bool) -> Result<()> {
    let begun = Instant::now();
    while !is_met() {
        ensure!(begun.elapsed() < PATIENCE, "waited in vain for {what}");
        std::thread::sleep(Duration::from_micros(100));
    }
    Ok(())
}

fn pair(key: &str, value: &str) -> Value {
    json!({ "key": BASE64_STANDARD.encode(key), "value": BASE64_STANDARD.encode(value) })
}

fn put_all(server: &Server, count: u32, make: impl Fn(u32) -> (String, String)) -> Result<()> {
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

fn call(server: &Server, method: &str, body: &Value) -> Result<()> {
    request(&server.endpoint(), &format!("POST /v3/{method}"), body)
}

fn request(endpoint: &str, line: &str, body: &Value) -> Result<()> {
    let (mut socket, mut answer) = (TcpStream::connect(endpoint)?, String::new());
    let body = body.to_string();
    let head = format!(
        "{line} HTTP/1.0\r\nHost: localhost\r\nContent-Length: {}",
        body.len()
    );
    socket.write_all(format!("{head}\r\n\r\n{body}").as_bytes())?;
    socket.read_to_string(&mut answer)?;
    ensure!(answer.get(9..12) == Some("200"), "{line}: {answer}");
    Ok(())
}

fn free_port() -> Result<u16> {
    Ok(free_ports(1)?[0].0)
}

/// A program that ends with this value.
struct Process(Child);

impl Process {
    fn start(command: &mut Command) -> Result<Process> {
        let child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn();
        let name = command.get_program().display();
        Ok(Process(child.with_context(|| name.to_string())?))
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
