//! A server in a folder of its own, on free ports: ours or real etcd. Only the program differs.
//!
//! Dropping a [`Server`] kills it by its process id. If the test is failing, it also prints the end
//! of its log. This module uses no gRPC: a server is ready when `/health` says so.

use crate::programs::Program;
use rustix::process::{Pid, Signal, kill_process};
use std::fs::File;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

/// Time limit for a server to serve or to stop. It is generous, because the machine may be busy.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The server to start, with its settings.
pub struct Launch {
    program: Program,
    before: Vec<String>,
    flags: Vec<String>,
    environment: Vec<(String, String)>,
    data_dir: Option<PathBuf>,
    own_urls: bool,
    founding: bool,
    scheme: &'static str,
}

impl Launch {
    /// A single member with default settings.
    pub fn new(program: &Program) -> Self {
        Launch {
            program: program.clone(),
            before: Vec::new(),
            flags: Vec::new(),
            environment: Vec::new(),
            data_dir: None,
            own_urls: true,
            founding: true,
            scheme: "http",
        }
    }

    /// Further flags, after the standard ones.
    pub fn flags<I: IntoIterator<Item = S>, S: Into<String>>(mut self, flags: I) -> Self {
        self.flags.extend(flags.into_iter().map(Into::into));
        self
    }

    /// Arguments before the standard ones, for a program that starts another program.
    pub fn before(mut self, arguments: impl IntoIterator<Item = String>) -> Self {
        self.before.extend(arguments);
        self
    }

    /// One environment variable.
    pub fn environment(mut self, name: &str, value: &str) -> Self {
        self.environment.push((name.into(), value.into()));
        self
    }

    /// Uses an existing data folder instead of a new one.
    pub fn data_dir(mut self, folder: &Path) -> Self {
        self.data_dir = Some(folder.to_path_buf());
        self
    }

    /// Leaves out the flags that describe a new cluster, as for a member that exists already.
    pub fn without_founding(mut self) -> Self {
        self.founding = false;
        self
    }

    /// Serves clients with TLS; the test gives the TLS flags itself. The server counts as ready
    /// when its log says so.
    pub fn https(mut self) -> Self {
        self.scheme = "https";
        self
    }

    /// Uses only the given flags: no ports, no data folder. For tests of the command line.
    pub fn bare(mut self) -> Self {
        self.own_urls = false;
        self
    }

    /// Starts the server and waits until it is healthy. If it does not become healthy, the test
    /// fails with the end of its log.
    pub fn start(self) -> Server {
        let mut server = self.spawn();
        server
            .wait_ready()
            .unwrap_or_else(|error| panic!("{error}"));

        // If etcd misses its own election, it stores its cluster version only four seconds later.
        if server.launch.program.is_etcd() && server.launch.scheme == "http" {
            server.wait_cluster_version();
        }
        server
    }

    /// Starts the server. Does not wait.
    pub fn spawn(self) -> Server {
        let mut server = self.prepare();
        server.spawn().unwrap_or_else(|error| panic!("{error}"));
        server
    }

    /// Chooses ports and folders without starting the server. [`Server::start_again`] starts it.
    pub fn prepare(self) -> Server {
        let scratch = tempfile::Builder::new()
            .prefix("quorate-conformance-")
            .tempdir()
            .expect("a scratch folder");
        let data_dir = self
            .data_dir
            .clone()
            .unwrap_or_else(|| scratch.path().join("data"));
        let log = scratch.path().join("server.log");
        let [client, peer] = free_ports();
        Server {
            launch: self,
            child: None,
            client,
            peer,
            data_dir,
            log,
            log_begin: 0,
            _scratch: scratch,
        }
    }

    /// Runs the program until it ends, for command lines that it must reject.
    pub fn run_to_end(self) -> Ended {
        let mut server = self.spawn();
        let status = server.wait_end().unwrap_or_else(|error| panic!("{error}"));
        Ended {
            status,
            output: server.log(),
        }
    }
}

/// Exit status and output of a program.
#[derive(Debug)]
pub struct Ended {
    pub status: ExitStatus,
    pub output: String,
}

impl Ended {
    /// The exit status as a shell shows it: 128 + the signal if a signal ended the program.
    pub fn shell_status(&self) -> i32 {
        shell_status(self.status)
    }
}

/// The exit status as a shell shows it.
pub fn shell_status(status: ExitStatus) -> i32 {
    status
        .code()
        .unwrap_or_else(|| 128 + status.signal().unwrap_or(0))
}

/// A running (or stopped) server.
pub struct Server {
    launch: Launch,
    child: Option<Child>,
    client: u16,
    peer: u16,
    data_dir: PathBuf,
    log: PathBuf,
    /// Position in the log at which the latest start begins.
    log_begin: usize,
    _scratch: tempfile::TempDir,
}

impl Server {
    /// Starts `program` as a single member with default settings and waits until it is healthy.
    pub fn start(program: &Program) -> Server {
        Launch::new(program).start()
    }

    /// `127.0.0.1:port` for clients.
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.client)
    }

    /// `127.0.0.1:port` for other members.
    pub fn peer_address(&self) -> String {
        format!("127.0.0.1:{}", self.peer)
    }

    /// The address for clients as a socket address.
    pub fn socket(&self) -> SocketAddr {
        SocketAddr::from((Ipv4Addr::LOCALHOST, self.client))
    }

    /// Name of the program, for messages.
    pub fn name(&self) -> &str {
        &self.launch.program.name
    }

    /// The data folder.
    pub fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// Everything printed so far.
    pub fn log(&self) -> String {
        crate::process::read_log(&self.log, self.pid())
    }

    /// The process id while it runs.
    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// Resident memory in KiB.
    pub fn resident_kib(&self) -> Option<u64> {
        self.memory_kib("VmRSS:")
    }

    /// The most resident memory that it has had, in KiB. It must run.
    pub fn peak_kib(&self) -> u64 {
        self.memory_kib("VmHWM:").expect("it runs")
    }

    /// A line of `/proc/PID/status`, in KiB.
    pub fn memory_kib(&self, name: &str) -> Option<u64> {
        memory_kib(self.pid()?, name)
    }

    fn wait_cluster_version(&self) {
        crate::wait::until(TIMEOUT, "the cluster has a version", || {
            let reply = http_get(self.socket(), "/version");
            reply.is_ok_and(|reply| !reply.body.contains("not_decided"))
        });
    }

    /// Waits until a new server changes nothing by itself, and brings its v2 store to index 10.
    /// Servers differ in the number of changes that they make at their start.
    pub fn settle_v2(&self) {
        let until = Instant::now() + Duration::from_secs(20);
        let send = |method, path| http(self.socket(), method, path, "").expect("an answer");
        // The last change that a member makes by itself is the cluster's version.
        self.wait_cluster_version();
        while send("PUT", "/v2/keys/_first").header("x-etcd-index") != Some("10") {
            assert!(Instant::now() < until, "{} is ahead", self.name());
        }
    }

    /// Ends the process with SIGKILL, as a power cut would.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    /// Sends `signal` and waits for the end.
    pub fn stop(&mut self, signal: Signal) -> Result<ExitStatus, String> {
        let child = self.child.as_ref().ok_or("the server is not running")?;
        let pid = Pid::from_child(child);
        kill_process(pid, signal).map_err(|e| format!("kill {pid:?}: {e}"))?;
        self.wait_end()
    }

    /// Stops a member of ours with all of its data in the store. While the disk stalls, a stop leaves
    /// some of it in the log alone.
    pub fn stop_with_checkpoint(&mut self) {
        for _ in 0..5 {
            let before = self.log().len();
            self.stop(Signal::TERM).expect("it stops");
            if !self.log()[before..].contains("skipped the final checkpoint") {
                return;
            }
            self.start_again().expect("it starts again");
        }
        panic!("no stop wrote a checkpoint:\n{}", self.log_tail());
    }

    /// Starts it again on the same folder and ports, and waits until it is healthy.
    pub fn start_again(&mut self) -> Result<(), String> {
        self.start_without_waiting()?;
        self.wait_ready()
    }

    /// Later starts run another program, with the same flags.
    pub fn switch_to(&mut self, program: &Program) {
        self.launch.program = program.clone();
    }

    /// Starts it again on the same folder and ports.
    pub fn start_without_waiting(&mut self) -> Result<(), String> {
        assert!(self.child.is_none(), "stop it first");
        self.spawn()
    }

    /// The status with which the process ended by itself, as a shell shows it.
    pub fn exit_status(&mut self) -> Option<i32> {
        self.child
            .as_mut()?
            .try_wait()
            .ok()
            .flatten()
            .map(shell_status)
    }

    /// True while the process runs.
    pub fn is_running(&mut self) -> bool {
        self.child
            .as_mut()
            .is_some_and(|child| matches!(child.try_wait(), Ok(None)))
    }

    /// Waits until the process has ended by itself.
    pub fn wait_end(&mut self) -> Result<ExitStatus, String> {
        let until = Instant::now() + TIMEOUT;
        let child = self.child.as_mut().ok_or("the server is not running")?;
        while Instant::now() < until {
            if let Some(status) = child.try_wait().map_err(|e| e.to_string())? {
                self.child = None;
                return Ok(status);
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        Err(format!(
            "{} still runs after {TIMEOUT:?}; its log ends:\n{}",
            self.name(),
            self.log_tail()
        ))
    }

    /// Waits until `/health` answers 200.
    pub fn wait_ready(&mut self) -> Result<(), String> {
        let until = Instant::now() + TIMEOUT;
        while Instant::now() < until {
            let is_ready = match self.launch.scheme {
                "http" => {
                    let health = http_get(self.socket(), "/health");
                    health.is_ok_and(|reply| reply.status == 200)
                }
                _ => {
                    let log = self.log();
                    let since = log.get(self.log_begin..).unwrap_or_default();
                    since.contains("ready to serve client requests")
                }
            };
            if is_ready {
                return Ok(());
            }
            if !self.is_running() {
                return Err(format!(
                    "{} ended before it served:\n{}",
                    self.name(),
                    self.log_tail()
                ));
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        Err(format!(
            "{} was not ready after {TIMEOUT:?}; its log ends:\n{}",
            self.name(),
            self.log_tail()
        ))
    }

    fn spawn(&mut self) -> Result<(), String> {
        let output = File::options()
            .create(true)
            .append(true)
            .open(&self.log)
            .map_err(|e| format!("log file: {e}"))?;
        self.log_begin = self.log().len();
        let errors = output.try_clone().map_err(|e| format!("log file: {e}"))?;
        let launch = &self.launch;
        let mut command = Command::new(&launch.program.path);
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("ETCD") {
                command.env_remove(name);
            }
        }
        command.args(&launch.before);
        if launch.own_urls {
            let client = format!("{}://127.0.0.1:{}", launch.scheme, self.client);
            let peer = format!("http://127.0.0.1:{}", self.peer);
            command.arg("--data-dir").arg(&self.data_dir);
            command.args([
                "--name",
                "default",
                "--listen-client-urls",
                &client,
                "--advertise-client-urls",
                &client,
            ]);
            command.args(["--listen-peer-urls", &peer]);
            if launch.founding {
                command.args(["--initial-advertise-peer-urls", &peer]);
                command.args(["--initial-cluster", &format!("default={peer}")]);
            }
        }
        command
            .args(&launch.flags)
            .envs(crate::cpus::environment())
            .envs(launch.environment.iter().cloned());
        command.current_dir(self._scratch.path());
        command.stdin(Stdio::null()).stdout(output).stderr(errors);
        let child = command
            .spawn()
            .map_err(|e| format!("{}: {e}", launch.program.path.display()))?;
        self.child = Some(child);
        Ok(())
    }

    fn log_tail(&self) -> String {
        let log = self.log();
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(30)..].join("\n")
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            crate::suite::note(&format!(
                "the log of {} ends:\n{}",
                self.name(),
                self.log_tail()
            ));
        }
    }
}

/// An answer over HTTP/1.1.
#[derive(Debug, Clone)]
pub struct HttpReply {
    pub status: u16,
    /// Header lines as received, without the status line.
    pub headers: Vec<String>,
    pub body: String,
}

impl HttpReply {
    /// The value of header `name`, if present.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find_map(|line| {
            let (key, value) = line.split_once(':')?;
            key.eq_ignore_ascii_case(name).then(|| value.trim())
        })
    }
}

/// A line of `/proc/PID/status`, in KiB.
pub fn memory_kib(pid: u32, name: &str) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = status.lines().find(|line| line.starts_with(name))?;
    line.split_whitespace().nth(1)?.parse().ok()
}

/// The value of a metric that is a whole number. `name` has the labels.
#[must_use]
pub fn metric(server: SocketAddr, name: &str) -> u64 {
    metric_as(server, name)
}

/// Like [`metric`], for any kind of number.
#[must_use]
pub fn metric_as<T: std::str::FromStr>(server: SocketAddr, name: &str) -> T {
    let page = http_get(server, "/metrics").expect("metrics").body;
    let value = page
        .lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    value.and_then(|value| value.parse().ok()).expect(name)
}

/// `GET path`.
pub fn http_get(server: SocketAddr, path: &str) -> Result<HttpReply, String> {
    http(server, "GET", path, "")
}

/// Sends one request on a connection of its own, with a body in JSON.
pub fn http(server: SocketAddr, method: &str, path: &str, body: &str) -> Result<HttpReply, String> {
    http_with(
        server,
        method,
        path,
        "Content-Type: application/json\r\n",
        body,
    )
}

/// Sends one request on a connection of its own. `headers` are whole lines.
pub fn http_with(
    server: SocketAddr,
    method: &str,
    path: &str,
    headers: &str,
    body: &str,
) -> Result<HttpReply, String> {
    let mut stream =
        TcpStream::connect_timeout(&server, Duration::from_secs(2)).map_err(|e| e.to_string())?;
    stream
        .set_read_timeout(Some(Duration::from_secs(10)))
        .map_err(|e| e.to_string())?;
    write!(
        stream,
        "{method} {path} HTTP/1.1\r\nHost: {server}\r\nConnection: close\r\n{headers}Content-Length: {}\r\n\r\n{body}",
        body.len()
    )
    .map_err(|e| e.to_string())?;
    let (mut bytes, mut piece) = (Vec::new(), [0; 16 << 10]);
    // Do not wait for the end of the connection: etcd's peer port closes it only seconds after the
    // answer.
    while method == "HEAD" || !is_whole(&bytes) {
        match stream.read(&mut piece).map_err(|e| e.to_string())? {
            0 => break,
            count => bytes.extend_from_slice(&piece[..count]),
        }
    }
    parse_reply(&bytes)
}

/// Whether the answer is complete, according to its own content length.
fn is_whole(bytes: &[u8]) -> bool {
    let Some(split) = bytes.windows(4).position(|w| w == b"\r\n\r\n") else {
        return false;
    };
    let head = String::from_utf8_lossy(&bytes[..split]).to_ascii_lowercase();
    let mut lengths = head
        .split("\r\n")
        .filter_map(|line| line.strip_prefix("content-length:"));
    let length = lengths.next().and_then(|text| text.trim().parse().ok());
    length.is_some_and(|length: usize| bytes.len() - split - 4 >= length)
}

/// Parses a complete HTTP/1.1 answer.
pub fn parse_reply(bytes: &[u8]) -> Result<HttpReply, String> {
    let split = bytes
        .windows(4)
        .position(|w| w == b"\r\n\r\n")
        .ok_or_else(|| format!("no HTTP answer in {} bytes", bytes.len()))?;
    let head = String::from_utf8_lossy(&bytes[..split]).into_owned();
    let mut lines = head.split("\r\n");
    let status_line = lines.next().unwrap_or_default();
    let status = status_line
        .split(' ')
        .nth(1)
        .and_then(|s| s.parse().ok())
        .ok_or_else(|| format!("status line: {status_line}"))?;
    let mut reply = HttpReply {
        status,
        headers: lines.map(str::to_string).collect(),
        body: String::new(),
    };
    let body = &bytes[split + 4..];
    let chunked = reply
        .header("transfer-encoding")
        .is_some_and(|value| value.eq_ignore_ascii_case("chunked"));
    reply.body = String::from_utf8_lossy(&if chunked {
        unchunk(body)
    } else {
        body.to_vec()
    })
    .into_owned();
    Ok(reply)
}

fn unchunk(mut body: &[u8]) -> Vec<u8> {
    let mut whole = Vec::new();
    while let Some(end) = body.windows(2).position(|w| w == b"\r\n") {
        let size =
            usize::from_str_radix(String::from_utf8_lossy(&body[..end]).trim(), 16).unwrap_or(0);
        let chunk = &body[end + 2..];
        if size == 0 || chunk.len() < size {
            break;
        }
        whole.extend_from_slice(&chunk[..size]);
        body = chunk.get(size + 2..).unwrap_or_default();
    }
    whole
}

/// Ports without a listener, below the range that the kernel uses for outgoing connections.
pub fn free_ports<const N: usize>() -> [u16; N] {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let mut found = [0; N];
    for port in &mut found {
        *port = loop {
            let step = NEXT.fetch_add(1, Ordering::Relaxed);
            let candidate =
                20_000 + ((std::process::id().wrapping_mul(37) + step * 7) % 12_000) as u16;
            if is_free(candidate) {
                break candidate;
            }
        };
    }
    found
}

/// Binds the port, but does not listen. A process that another test starts at this moment holds a copy
/// of the socket until its `exec`, and a listening copy would keep the server from the port.
fn is_free(port: u16) -> bool {
    let socket = tokio::net::TcpSocket::new_v4().expect("a socket");
    socket.set_reuseaddr(true).expect("an option");
    socket.bind((Ipv4Addr::LOCALHOST, port).into()).is_ok()
}
