//! One process of a [`Cluster`](super::Cluster).

use super::{TIMEOUT, disk, network};
use crate::programs::Program;
use rustix::process::{Pid, Signal, kill_process};
use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

/// A member, running or not. Changes to the public fields take effect at its next start.
pub struct Member {
    pub name: String,
    pub program: Program,
    /// The client port.
    pub client: u16,
    /// The peer port.
    pub peer: u16,
    pub(super) host: Ipv4Addr,
    pub(super) namespace: Option<String>,
    pub(super) folder: PathBuf,
    pub(super) disk: Option<disk::Mounted>,
    pub(super) log: PathBuf,
    /// Empty if the test passes `--initial-cluster` itself.
    pub(super) bootstrap_flags: Vec<String>,
    pub(super) child: Option<Child>,
    pub(super) removed: bool,
}

impl Member {
    pub fn socket(&self) -> SocketAddr {
        SocketAddr::from((self.host, self.client))
    }

    pub fn peer_socket(&self) -> SocketAddr {
        SocketAddr::from((self.host, self.peer))
    }

    pub fn peer_url(&self) -> String {
        format!("http://{}", self.peer_socket())
    }

    pub fn data_dir(&self) -> PathBuf {
        let root = self.disk.as_ref().map(disk::Mounted::folder);
        root.unwrap_or(&self.folder).join("data")
    }

    pub(super) fn set_initial_cluster(&mut self, members: &str, state: &str) {
        self.bootstrap_flags = vec![
            format!("--initial-cluster={members}"),
            format!("--initial-cluster-state={state}"),
        ];
    }

    pub(super) fn spawn(&mut self, flags: &[String]) -> Result<(), String> {
        assert!(self.child.is_none(), "stop it first");
        let log = || File::options().create(true).append(true).open(&self.log);
        let (out, err) = (log().map_err(text)?, log().map_err(text)?);
        let mut command = self.command();
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("ETCD") {
                command.env_remove(name);
            }
        }
        let client = format!("http://{}", self.socket());
        let peer = self.peer_url();
        command.args(["--name", &self.name]);
        command.arg("--data-dir").arg(self.data_dir());
        command.args(["--listen-client-urls", &client]);
        command.args(["--advertise-client-urls", &client]);
        command.args(["--listen-peer-urls", &peer]);
        command.args(["--initial-advertise-peer-urls", &peer]);
        command.args(&self.bootstrap_flags);
        command.args(flags);
        command.stdin(Stdio::null()).stdout(out).stderr(err);
        let child = command
            .spawn()
            .map_err(|e| format!("{}: {e}", self.program.path.display()))?;
        self.child = Some(child);
        Ok(())
    }

    /// The command of the program in its namespace. `nsenter` is replaced by the program, so the
    /// process id is the program's own.
    fn command(&self) -> Command {
        match &self.namespace {
            None => Command::new(&self.program.path),
            Some(namespace) => {
                let mut command = Command::new("nsenter");
                command
                    .arg(format!("--net={}", network::path(namespace).display()))
                    .arg(&self.program.path);
                command
            }
        }
    }

    pub(super) fn signal(&self, signal: Signal) -> Result<(), String> {
        let child = self.child.as_ref().ok_or("the member is not running")?;
        let pid = Pid::from_child(child);
        kill_process(pid, signal).map_err(|e| format!("signal to {pid:?}: {e}"))?;
        // Threads keep running until one of them is scheduled and handles the signal.
        let runs = |thread: std::fs::DirEntry| {
            let stat = std::fs::read_to_string(thread.path().join("stat"));
            stat.is_ok_and(|stat| !stat.contains(") T ") && !stat.contains(") Z "))
        };
        if signal == Signal::STOP {
            crate::wait::until(TIMEOUT, "all threads stop", || {
                let threads = std::fs::read_dir(format!("/proc/{}/task", child.id()));
                !threads.into_iter().flatten().flatten().any(runs)
            });
        }
        Ok(())
    }

    pub(super) fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    pub fn has_ended(&mut self) -> bool {
        match &mut self.child {
            Some(child) => !matches!(child.try_wait(), Ok(None)),
            None => true,
        }
    }

    pub(super) fn log(&self) -> String {
        let bytes = std::fs::read(&self.log).unwrap_or_default();
        String::from_utf8_lossy(&bytes).into_owned()
    }

    pub(super) fn log_tail(&self) -> String {
        let log = self.log();
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(25)..].join("\n")
    }
}

fn text(error: std::io::Error) -> String {
    error.to_string()
}
