//! SeaweedFS as a real S3 server.

use crate::programs::Program;
use crate::server::free_ports;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::{Child, Command, Stdio};

const PARTS: [&str; 4] = ["s3", "filer", "master", "volume"];

/// A running SeaweedFS server, killed when dropped.
pub struct SeaweedFs {
    child: Child,
    host: Ipv4Addr,
    /// An HTTP port and a gRPC port for each of the [`PARTS`].
    ports: [u16; 8],
}

impl SeaweedFs {
    /// Starts a server in `dir`, with the identities in its `users.json`. Does not wait.
    pub fn spawn(program: &Program, dir: &Path, host: Ipv4Addr, flags: &[&str]) -> SeaweedFs {
        let ports = free_ports();
        let names = PARTS.map(|part| [format!("-{part}.port"), format!("-{part}.port.grpc")]);
        let listeners = names.iter().flatten().zip(ports);
        let child = Command::new(&program.path)
            .args(["server", "-dir=.", "-master.telemetry=false"])
            .args([format!("-ip={host}"), format!("-ip.bind={host}")])
            .arg("-master.volumeSizeLimitMB=16")
            .args(["-volume.max=40", "-volume.minFreeSpace=0"])
            .args(["-s3", "-s3.config=users.json", "-s3.port.iceberg=0"])
            .args(listeners.map(|(name, port)| format!("{name}={port}")))
            .args(flags)
            .current_dir(dir)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("SeaweedFS starts");
        SeaweedFs { child, host, ports }
    }

    pub fn s3(&self) -> SocketAddr {
        (self.host, self.ports[0]).into()
    }

    /// Serves the objects as files under `/buckets`, without authentication.
    pub fn filer(&self) -> SocketAddr {
        (self.host, self.ports[2]).into()
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }
}

impl Drop for SeaweedFs {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        // SeaweedFS leaves a Unix socket in /tmp for most ports.
        for (part, port) in PARTS.iter().flat_map(|part| [part; 2]).zip(self.ports) {
            for kind in ["", "-grpc"] {
                let _ = std::fs::remove_file(format!("/tmp/seaweedfs-{part}{kind}-{port}.sock"));
            }
        }
    }
}
