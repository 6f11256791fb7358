//! Whole agents, behind relays that count the bytes from the members.

use crate::hosts::PER_HOST;
use anyhow::{Context, Result};
use bench::servers::free_ports;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// The service of the agents' own instances.
pub(crate) const SERVICE: &str = "whole";

pub(crate) struct Agent {
    command: Command,
    child: Child,
    dns: UdpSocket,
    received: Arc<AtomicU64>,
    pub data_dir: PathBuf,
}

impl Agent {
    pub(crate) fn start(
        program: &Path,
        dir: &Path,
        number: usize,
        members: &[String],
    ) -> Result<Agent> {
        let dir = dir.join(format!("agent-{number}"));
        std::fs::create_dir_all(dir.join("services"))?;
        let service = |one| format!("- {{name: {SERVICE}, address: '10.0.{number}.{one}:80'}}\n");
        let services: String = (0..PER_HOST).map(service).collect();
        std::fs::write(dir.join("services/all.yaml"), services)?;

        let received = Arc::<AtomicU64>::default();
        let relays = members.iter().map(|member| relay(member, &received));
        let endpoints = relays.collect::<Result<Vec<_>>>()?.join(",");
        let listen = format!("127.0.0.1:{}", free_ports(1)?[0].0);
        let dns = UdpSocket::bind("127.0.0.1:0")?;
        dns.set_read_timeout(Some(Duration::from_secs(1)))?;
        dns.connect(&listen)?;

        let mut command = Command::new(program);
        command
            .args(["agent", "--services-dir=services", "--data-dir=data"])
            .args(["--listen-catalog=", "--listen-gateway="])
            .args(["--listen-dns", &listen, "--endpoints", &endpoints])
            .current_dir(&dir)
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        Ok(Agent {
            child: command.spawn().context("cannot start an agent")?,
            command,
            dns,
            received,
            data_dir: dir.join("data"),
        })
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// The bytes that the members have sent to it.
    pub(crate) fn received(&self) -> u64 {
        self.received.load(Relaxed)
    }

    pub(crate) fn restart(&mut self) -> Result<()> {
        self.child.kill()?;
        self.child.wait()?;
        self.child = self.command.spawn()?;
        Ok(())
    }

    /// The number of a service's addresses in a DNS response. `None`: there was no response.
    pub(crate) fn look_up(&self, service: &str) -> Option<u8> {
        let mut message = vec![0, 1, 0, 0, 0, 1, 0, 0, 0, 0, 0, 1];
        for label in [service, "service", "quorate"] {
            message.push(label.len() as u8);
            message.extend(label.bytes());
        }
        message.extend([0, 0, 1, 0, 1]);
        // EDNS, for responses of up to 1,232 bytes.
        message.extend([0, 0, 41, 4, 208, 0, 0, 0, 0, 0, 0]);
        self.dns.send(&message).ok()?;
        let mut response = [0; 1_232];
        (self.dns.recv(&mut response).ok()? >= 12).then_some(response[7])
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Forwards connections to `member` until the process ends. Returns its own address.
fn relay(member: &str, received: &Arc<AtomicU64>) -> Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?.to_string();
    let (member, received) = (member.to_owned(), received.clone());
    let forward = move |agent: TcpStream| -> Result<()> {
        let member = TcpStream::connect(&member)?;
        pump(agent.try_clone()?, member.try_clone()?, Arc::default());
        pump(member, agent, received.clone());
        Ok(())
    };
    std::thread::spawn(move || {
        for agent in listener.incoming().flatten() {
            // The member may be down.
            let _ = forward(agent);
        }
    });
    Ok(address)
}

fn pump(mut from: TcpStream, mut to: TcpStream, count: Arc<AtomicU64>) {
    std::thread::spawn(move || {
        let _ = to.set_nodelay(true);
        let mut buffer = vec![0; 1 << 16];
        while let Ok(length @ 1..) = from.read(&mut buffer)
            && to.write_all(&buffer[..length]).is_ok()
        {
            count.fetch_add(length as u64, Relaxed);
        }
        let _ = to.shutdown(Shutdown::Both);
    });
}
