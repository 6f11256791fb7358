//! A real DNS server with records of the test's own, programs that ask it, and a DNS client.
//!
//! The server listens on a loopback address of its own. Programs see another `/etc/resolv.conf` than
//! the machine, in a mount namespace, which needs root.

use crate::programs::{Program, peer};
use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::{Name, RecordType};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::{Duration, Instant};

/// Time limit for the server to answer.
const TIMEOUT: Duration = Duration::from_secs(20);

/// A running server. Dropping it ends it.
pub struct Dns {
    child: Child,
    scratch: tempfile::TempDir,
}

impl Dns {
    /// Starts the server. `records` are options of dnsmasq, such as
    /// `--srv-host=_etcd-server._tcp.example.test,a.example.test,2380` and
    /// `--host-record=a.example.test,127.0.0.1`.
    pub fn start(records: &[String]) -> Result<Dns, String> {
        static COUNT: AtomicU8 = AtomicU8::new(1);
        let server = peer("dnsmasq", "bin/dnsmasq")?;
        let scratch = tempfile::tempdir().map_err(|why| why.to_string())?;
        let [.., high, low] = std::process::id().to_be_bytes();
        let count = COUNT.fetch_add(1, Ordering::Relaxed);
        let address = Ipv4Addr::new(127, 100 + count, high, low.max(1));
        let settings = scratch.path().join("resolv.conf");
        std::fs::write(&settings, format!("nameserver {address}\n")).map_err(|e| e.to_string())?;
        // The mount stays in the namespace of this process, which the programs enter.
        let script =
            "mount --make-rprivate / && mount --bind \"$0\" /etc/resolv.conf && exec \"$@\"";
        let child = Command::new("unshare")
            .args(["--mount", "sh", "-c", script])
            .arg(&settings)
            .arg(&server.path)
            .args([
                "--keep-in-foreground",
                "--no-resolv",
                "--no-hosts",
                "--conf-file=/dev/null",
            ])
            .args([
                "--bind-interfaces",
                "--user=root",
                "--pid-file",
                "--local=/test/",
            ])
            .arg(format!("--listen-address={address}"))
            .args(records)
            .stdin(Stdio::null())
            .spawn()
            .map_err(|why| format!("unshare: {why}"))?;
        let mut dns = Dns { child, scratch };
        let until = Instant::now() + TIMEOUT;
        while TcpStream::connect(SocketAddr::new(IpAddr::V4(address), 53)).is_err() {
            if let Ok(Some(status)) = dns.child.try_wait() {
                return Err(format!("the DNS server ended: {status}"));
            }
            assert!(Instant::now() < until, "the DNS server does not listen");
            std::thread::sleep(Duration::from_millis(10));
        }
        Ok(dns)
    }

    /// `program` as one that asks this server.
    pub fn asked_by(&self, program: &Program) -> Program {
        let path = self.scratch.path().join(&program.name);
        let (pid, real) = (self.child.id(), program.path.display());
        let script = format!("#!/bin/sh\nexec nsenter --target {pid} --mount {real} \"$@\"\n");
        let text = self.scratch.path().join("script");
        std::fs::write(&text, script).expect("a script");
        crate::programs::install(&text, &path);
        Program {
            name: program.name.clone(),
            path,
        }
    }
}

impl Drop for Dns {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// The result of [`resolve`].
#[derive(Debug, PartialEq, Eq)]
pub enum Resolved {
    /// Empty for NXDOMAIN.
    Addresses(Vec<String>),
    ServFail,
}

/// Asks for the A records of a service.
pub fn resolve(server: SocketAddr, service: &str) -> Result<Resolved, String> {
    let ask = || -> Result<Message, Box<dyn std::error::Error>> {
        let name = Name::from_ascii(format!("{service}.service.quorate."))?;
        let mut query = Message::query();
        query.add_query(Query::query(name, RecordType::A));
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
        socket.set_read_timeout(Some(Duration::from_secs(2)))?;
        socket.connect(server)?;
        socket.send(&query.to_vec()?)?;
        let mut bytes = [0; 512];
        let length = socket.recv(&mut bytes)?;
        Ok(Message::from_vec(&bytes[..length])?)
    };
    let response = ask().map_err(|why| format!("DNS: {why}"))?;
    match response.metadata.response_code {
        ResponseCode::ServFail => Ok(Resolved::ServFail),
        ResponseCode::NoError | ResponseCode::NXDomain => {
            let records = response.answers.iter();
            Ok(Resolved::Addresses(
                records.map(|record| record.data.to_string()).collect(),
            ))
        }
        other => Err(format!("DNS: {other}")),
    }
}
