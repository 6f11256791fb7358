//! One process of a [`Cluster`](super::Cluster).

use super::{TIMEOUT, disk, network};
use crate::process::{LIMIT, ok, run, words};
use crate::programs::{self, Program};
use crate::server::{free_ports, shell_status};
use rustix::process::{Pid, Signal, kill_process};
use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use tempfile::TempDir;

/// A member, running or not. Changes to the public fields take effect at its next start.
pub struct Member {
    pub name: String,
    pub program: Program,
    /// The client port.
    pub client: u16,
    /// The peer port.
    pub peer: u16,
    /// The DNS port, if the member serves DNS.
    pub dns: Option<u16>,
    /// `http` or `https`. A test that changes a scheme also provides the certificates.
    pub client_scheme: &'static str,
    pub peer_scheme: &'static str,
    /// Further flags, after those of the cluster.
    pub flags: Vec<String>,
    /// Variables for the member and its tools.
    pub environment: Vec<(&'static str, String)>,
    /// A command line that runs the member's command, or an empty string.
    pub wrapper: String,
    pub is_replica: bool,
    /// Whether the member uses the cluster's backup repository, if there is one.
    pub uploads_backups: bool,
    pub(super) host: Ipv4Addr,
    pub(super) namespace: Option<String>,
    pub(super) folder: PathBuf,
    pub(super) disk: Option<disk::Mounted>,
    log: PathBuf,
    /// The position in the log at which the last start begins.
    log_start: usize,
    /// Empty if the test passes `--initial-cluster` itself.
    pub bootstrap_flags: Vec<String>,
    /// The last `init` or `join` command. Empty if flags configure the member.
    pub(super) setup_command: Vec<String>,
    /// The last start was [`Member::spawn_as_service`].
    pub(super) runs_as_service: bool,
    pub(super) child: Option<Child>,
    pub(super) removed: bool,
    /// Declared last, so that the disk is unmounted before this directory is removed.
    _scratch: TempDir,
}

impl Member {
    /// Allocates loopback ports and a working directory.
    pub(super) fn new(name: &str, program: &Program) -> Member {
        let scratch = TempDir::with_prefix("quorate-cluster-").expect("a scratch directory");
        let folder = scratch.path().join(name);
        fs::create_dir(&folder).expect("a directory");
        let [client, peer] = free_ports();
        Member {
            name: name.into(),
            program: program.clone(),
            client,
            peer,
            dns: None,
            client_scheme: "http",
            peer_scheme: "http",
            flags: Vec::new(),
            environment: Vec::new(),
            wrapper: String::new(),
            is_replica: false,
            uploads_backups: true,
            host: Ipv4Addr::LOCALHOST,
            namespace: None,
            folder,
            disk: None,
            log: scratch.path().join(format!("{name}.log")),
            log_start: 0,
            bootstrap_flags: Vec::new(),
            setup_command: Vec::new(),
            runs_as_service: false,
            child: None,
            removed: false,
            _scratch: scratch,
        }
    }

    pub fn runs_etcd(&self) -> bool {
        self.program.is_etcd()
    }

    pub fn socket(&self) -> SocketAddr {
        SocketAddr::from((self.host, self.client))
    }

    pub fn peer_socket(&self) -> SocketAddr {
        SocketAddr::from((self.host, self.peer))
    }

    pub fn dns_socket(&self) -> SocketAddr {
        SocketAddr::from((self.host, self.dns.expect("the member serves DNS")))
    }

    pub fn client_url(&self) -> String {
        format!("{}://{}", self.client_scheme, self.socket())
    }

    pub fn peer_url(&self) -> String {
        format!("{}://{}", self.peer_scheme, self.peer_socket())
    }

    /// Later starts use other ports.
    pub fn change_ports(&mut self) {
        let [client, peer, dns] = free_ports();
        self.client = client;
        self.peer = peer;
        self.dns = self.dns.and(Some(dns));
    }

    /// A path in the member's working directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.join(name)
    }

    pub fn data_dir(&self) -> PathBuf {
        if self.is_managed() {
            return self.path("m/data");
        }
        let root = self.disk.as_ref().map(disk::Mounted::folder);
        root.unwrap_or(&self.folder).join("data")
    }

    pub fn set_initial_cluster(&mut self, members: &str, state: &str) {
        self.bootstrap_flags = vec![
            format!("--initial-cluster={members}"),
            format!("--initial-cluster-state={state}"),
        ];
    }

    /// The flags for the member's name, data directory and URLs.
    pub fn basic_flags(&self) -> Vec<String> {
        vec![
            format!("--name={}", self.name),
            format!("--data-dir={}", self.data_dir().display()),
            format!("--listen-client-urls={}", self.client_url()),
            format!("--advertise-client-urls={}", self.client_url()),
            format!("--listen-peer-urls={}", self.peer_url()),
            format!("--initial-advertise-peer-urls={}", self.peer_url()),
        ]
    }

    /// Runs `program` in the working directory. Spaces separate the words of `wrapper` and `line`.
    pub fn wrapped(&self, wrapper: &str, program: &Path, line: &str) -> Command {
        let mut command = wrap(wrapper, program);
        command.args(words(line)).env_clear();
        command.envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        command.envs(crate::cpus::environment());
        command.envs(self.environment.clone());
        command.current_dir(&self.folder).stdin(Stdio::null());
        command
    }

    pub fn tool(&self, program: impl AsRef<Path>, line: &str) -> Command {
        self.wrapped("", program.as_ref(), line)
    }

    pub fn quorate(&self, line: &str) -> Command {
        self.tool(programs::quorate().expect("the program").path, line)
    }

    pub fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        fs::write(self.path(name), content).expect("a file");
    }

    /// Writes flags of the form `--name[=value]` as an environment file, and returns its path.
    pub fn write_options(&self, flags: &[String]) -> String {
        let mut text = String::new();
        for flag in flags {
            let (name, value) = flag.split_once('=').unwrap_or((flag, "true"));
            let name = name.trim_start_matches('-').replace('-', "_");
            text += &format!("ETCD_{}=\"{value}\"\n", name.to_uppercase());
        }
        self.write("options.conf", text);
        self.path("options.conf").display().to_string()
    }

    pub fn delete(&self, dir: &str) {
        fs::remove_dir_all(self.path(dir)).expect("a directory");
    }

    #[track_caller]
    pub fn ok(&self, line: &str) -> String {
        ok(&mut self.quorate(line))
    }

    #[track_caller]
    pub fn fails(&self, line: &str, cause: &str) {
        let answer = run(&mut self.quorate(line));
        assert!(
            answer.code != 0 && answer.err.contains(cause),
            "{line}: {answer:?}"
        );
    }

    /// The command that starts the member, without its flags. `nsenter` is replaced by the program,
    /// so the process id is the program's own.
    pub(super) fn command(&self) -> Command {
        let mut wrapper = self.wrapper.clone();
        if let Some(namespace) = &self.namespace {
            wrapper += &format!(" nsenter --net={}", network::path(namespace).display());
        }
        if self.is_managed() {
            let mut command = self.wrapped(&wrapper, &self.program.path, "");
            command.args(&self.setup_command);
            if let Ok(input) = File::open(self.path("stdin")) {
                command.stdin(input);
            }
            return command;
        }
        let mut command = wrap(&wrapper, &self.program.path);
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("ETCD") {
                command.env_remove(name);
            }
        }
        command.envs(self.environment.clone()).stdin(Stdio::null());
        command
    }

    /// Starts a command as the member's process. Does not wait.
    pub fn spawn_command(&mut self, command: &mut Command) -> Result<(), String> {
        assert!(self.child.is_none(), "stop it first");
        self.runs_as_service = false;
        self.log_start = self.log().len();
        let log = || File::options().create(true).append(true).open(&self.log);
        command
            .stdout(log().map_err(text)?)
            .stderr(log().map_err(text)?);
        let child = command
            .spawn()
            .map_err(|why| format!("{command:?}: {why}"))?;
        self.child = Some(child);
        Ok(())
    }

    /// The process ID of a started member.
    pub fn pid(&self) -> u32 {
        self.child.as_ref().expect("the member is running").id()
    }

    /// Whether it was started, and neither stopped nor killed since.
    pub fn is_started(&self) -> bool {
        self.child.is_some()
    }

    /// The status as a shell shows it, if the process has exited by itself.
    pub fn exit_status(&mut self) -> Option<i32> {
        let status = self.child.as_mut()?.try_wait().expect("a child");
        status.map(shell_status)
    }

    /// The output of the last start, once it has `text`. `Err`: the process has ended without it.
    #[track_caller]
    pub fn until_logged(&mut self, text: &str) -> Result<String, String> {
        crate::wait::for_answer(LIMIT, text, || {
            match (self.exit_status(), self.last_log()) {
                (_, log) if log.contains(text) => Some(Ok(log)),
                (status, log) => status.map(|_| Err(log)),
            }
        })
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

    /// Sends SIGKILL, if the process runs.
    pub fn kill(&mut self) {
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

    /// The output since the last start.
    pub fn last_log(&self) -> String {
        self.log()
            .get(self.log_start..)
            .unwrap_or_default()
            .to_owned()
    }

    /// The output of all starts.
    pub fn log(&self) -> String {
        crate::process::read_log(&self.log, self.child.as_ref().map(Child::id))
    }

    pub(super) fn log_tail(&self) -> String {
        let log = self.log();
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(25)..].join("\n")
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            eprintln!(
                "--- {} ({}) ends with:\n{}",
                self.name,
                self.program.name,
                self.log_tail()
            );
        }
    }
}

fn wrap(wrapper: &str, program: &Path) -> Command {
    let mut line = words(wrapper).map(Path::new).chain([program]);
    let mut command = Command::new(line.next().expect("the line has the program"));
    command.args(line);
    command
}

fn text(error: std::io::Error) -> String {
    error.to_string()
}
