//! The application hosts: their agents, the instances' health endpoint, and their v2 registrars.

use super::scenario::{CHECKED, HOSTS, INSTANCES, MEMBERS, TTL_MS};
use super::servers::Servers;
use crate::availability::{Outcome, millis};
use conformance::cluster::network::Network;
use conformance::process::{self, Process};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::sleep;

pub const SERVICE: &str = "web";
pub const CHECK_INTERVAL_MS: i64 = 1_000;

pub fn address(instance: usize) -> String {
    format!("10.200.0.{}", instance + 1)
}

fn ip(network: &Network, host: usize, line: &str) {
    let namespace = network.namespace(MEMBERS + host);
    process::ok(
        Command::new("ip")
            .args(["-n", &namespace])
            .args(line.split(' ')),
    );
}

/// Lets the other hosts reach the instances of `host`, and returns the listener of their port.
pub fn expose(network: &Network, host: usize) -> Outcome<TcpListener> {
    for other in (0..HOSTS).filter(|other| *other != host) {
        for instance in (host..CHECKED).step_by(HOSTS) {
            let (instance, owner) = (address(instance), network.address(MEMBERS + host));
            ip(network, other, &format!("route add {instance} via {owner}"));
        }
    }
    set_reachable(network, host, true);
    Ok(network.within(MEMBERS + host, || TcpListener::bind("0.0.0.0:80"))?)
}

/// Packets to an unreachable instance get no response.
pub fn set_reachable(network: &Network, host: usize, is_reachable: bool) {
    let verb = if is_reachable { "add" } else { "del" };
    for instance in (host..CHECKED).step_by(HOSTS) {
        ip(
            network,
            host,
            &format!("addr {verb} {}/32 dev lo", address(instance)),
        );
    }
}

/// The state that the threads of a run share.
#[derive(Default)]
pub struct Switches {
    pub fails: [AtomicBool; INSTANCES],
    pub is_dead: [AtomicBool; HOSTS],
    pub has_ended: AtomicBool,
}

impl Switches {
    /// Responds to `GET /NUMBER` with the health of that instance.
    pub fn serve_checks(&self, listener: &TcpListener) {
        let respond = |mut stream: TcpStream| -> Outcome {
            stream.set_read_timeout(Some(millis(5_000)))?;
            let mut request = [0; 1_024];
            let length = stream.read(&mut request)?;
            let mut words = str::from_utf8(&request[..length])?.split([' ', '/']);
            let instance: usize = words.nth(2).ok_or("no path")?.parse()?;
            let fails = self.fails[instance].load(Relaxed);
            let status = if fails { "500 Error" } else { "200 OK" };
            let head = format!("HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: 0");
            Ok(stream.write_all(format!("{head}\r\n\r\n").as_bytes())?)
        };
        listener.set_nonblocking(true).expect("a socket");
        while !self.has_ended.load(Relaxed) {
            match listener.accept() {
                Ok((stream, _)) => _ = respond(stream),
                Err(_) => sleep(millis(10)),
            }
        }
    }

    /// Accepts connections to the instances, which must carry no data.
    pub fn serve_instances(&self, listeners: &[TcpListener]) {
        for listener in listeners {
            listener.set_nonblocking(true).expect("a socket");
        }
        while !self.has_ended.load(Relaxed) {
            for (mut stream, _) in listeners.iter().filter_map(|it| it.accept().ok()) {
                stream
                    .set_read_timeout(Some(millis(100)))
                    .expect("a socket");
                assert_eq!(
                    stream.read(&mut [0]).unwrap_or(0),
                    0,
                    "a probe has sent data"
                );
            }
            sleep(millis(100));
        }
    }

    /// Refreshes a host's v2 key as a script would, and tries the next member after a failure.
    pub fn register_v2(&self, host: usize, members: &[SocketAddr]) {
        let instance = CHECKED + host;
        let put = |member: &SocketAddr| -> Outcome<bool> {
            let mut stream = TcpStream::connect_timeout(member, millis(300))?;
            stream.set_read_timeout(Some(millis(700)))?;
            let request = format!(
                "PUT /v2/keys/services/{SERVICE}/{instance}?value={}:80&ttl={} HTTP/1.0\r\n\r\n",
                address(instance),
                TTL_MS / 1_000
            );
            stream.write_all(request.as_bytes())?;
            let mut status = [0; 10];
            stream.read_exact(&mut status)?;
            Ok(status.ends_with(b" 2"))
        };
        let mut member = host;
        while !self.has_ended.load(Relaxed) {
            if !self.is_dead[host].load(Relaxed) && put(&members[member % MEMBERS]).unwrap_or(false)
            {
                sleep(millis(TTL_MS / 5));
            } else {
                member += 1;
                sleep(millis(100));
            }
        }
    }
}

/// One host's agent.
pub struct Agent {
    host: usize,
    dir: PathBuf,
    process: Option<Process>,
    earlier_logs: String,
}

impl Agent {
    /// Writes the service definitions, which both products read.
    pub fn prepare(host: usize, dir: PathBuf, checks: SocketAddr) -> Outcome<Agent> {
        let service = |instance: usize| {
            json!({
                "name": SERVICE,
                "id": instance.to_string(),
                "address": address(instance),
                "port": 80,
                "check": {
                    "http": format!("http://{checks}/{instance}"),
                    "interval": format!("{CHECK_INTERVAL_MS}ms"),
                    "timeout": "5s",
                    "success_before_passing": 1,
                    "failures_before_critical": 1,
                },
            })
        };
        let services: Vec<_> = (host..CHECKED).step_by(HOSTS).map(service).collect();
        std::fs::create_dir_all(dir.join("services"))?;
        let definitions = json!({ "services": services }).to_string();
        std::fs::write(dir.join("services/web.json"), definitions)?;
        Ok(Agent {
            host,
            dir,
            process: None,
            earlier_logs: String::new(),
        })
    }

    pub fn start(&mut self, servers: &dyn Servers) {
        let agent = servers.agent(self.host, &self.dir);
        let rename = format!(
            r#"echo host-{} >/proc/sys/kernel/hostname; exec "$0" "$@""#,
            self.host
        );
        let mut command = Command::new("unshare");
        command.args(["--uts", "/bin/sh", "-c", &rename]);
        command.arg(agent.get_program()).args(agent.get_args());
        let variables = agent.get_envs();
        command.envs(variables.filter_map(|(name, value)| Some((name, value?))));
        command.current_dir(&self.dir);
        let spawn = || Process::spawn(&mut command);
        self.process = Some(servers.network().within(MEMBERS + self.host, spawn));
    }

    pub fn stop(&mut self, signal: Signal) -> Outcome {
        let mut process = self.process.take().ok_or("the agent is not running")?;
        kill_process(Pid::from_child(&process.child), signal)?;
        process.child.wait()?;
        self.earlier_logs += &process.log();
        Ok(())
    }

    pub fn log(&self) -> String {
        let latest = self.process.as_ref().map(Process::log);
        self.earlier_logs.clone() + &latest.unwrap_or_default()
    }
}
