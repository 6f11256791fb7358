//! Servers as child processes: start them on free ports in a new directory, wait until they are
//! ready, restart, stop.
//!
//! Dropping a [`Server`] ends its process by process id and removes its directory, also after an
//! error. Its log stays in the parent directory.
//! SIGINT and SIGTERM do the same after a call of [`clean_up_on_signal`].

use crate::cgroup;
use crate::engine::{self, Client, Nanos, Target};
use crate::load::messages;
use crate::polls;
use crate::procfs::{self, Usage};
use crate::transport::http2::Method;
use anyhow::{Context, Result, bail, ensure};
use rustix::process::{Pid, Signal, kill_process};
use std::fs::File;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// Process ids and directories of the running servers, for [`clean_up_on_signal`].
static RUNNING: Mutex<Vec<(u32, PathBuf)>> = Mutex::new(Vec::new());

const START: Duration = Duration::from_secs(120);
const STOP: Duration = Duration::from_secs(60);

/// The command that starts a server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Spec {
    /// Name in reports.
    pub name: String,
    /// Program and arguments, separated by blanks; quotes and backslashes protect blanks. These
    /// placeholders are filled in: `{client}`, `{peer}` (ports), `{dir}`, `{name}`, `{cluster}`,
    /// `{state}`. Without any of them, etcd's usual flags are appended.
    pub command: String,
}

/// The name, ports and initial cluster with which one member starts.
#[derive(Debug, Clone)]
pub struct MemberConfig {
    /// Its name.
    pub name: String,
    /// Its port for clients.
    pub client: u16,
    /// Its port for other members.
    pub peer: u16,
    /// `name=url,...` of all members, itself included.
    pub cluster: String,
    /// Whether it joins an existing cluster.
    pub joins: bool,
    /// Whether both ports have TLS, with certificates that the server makes itself.
    pub has_tls: bool,
}

impl MemberConfig {
    /// Places for the `count` members of a new cluster, on ports that were free a moment ago.
    pub fn founders(count: usize) -> Result<Vec<MemberConfig>> {
        let ports = free_ports(count)?;
        let name = |i: usize| {
            if count == 1 {
                "bench".to_owned()
            } else {
                format!("bench-{}", i + 1)
            }
        };
        let urls: Vec<String> = ports
            .iter()
            .enumerate()
            .map(|(i, (_, peer))| format!("{}=http://127.0.0.1:{peer}", name(i)))
            .collect();
        let cluster = urls.join(",");
        let places = ports
            .iter()
            .enumerate()
            .map(|(i, (client, peer))| MemberConfig {
                name: name(i),
                client: *client,
                peer: *peer,
                cluster: cluster.clone(),
                joins: false,
                has_tls: false,
            });
        Ok(places.collect())
    }

    /// The same place in a cluster with TLS.
    pub fn with_tls(self) -> MemberConfig {
        MemberConfig {
            cluster: self.cluster.replace("=http://", "=https://"),
            has_tls: true,
            ..self
        }
    }

    fn url(&self, port: u16) -> String {
        let scheme = if self.has_tls { "https" } else { "http" };
        format!("{scheme}://127.0.0.1:{port}")
    }
}

impl Spec {
    pub fn new(name: &str, command: &str) -> Spec {
        Spec {
            name: name.into(),
            command: command.into(),
        }
    }

    /// The same server with more arguments.
    pub fn with(&self, arguments: &str) -> Spec {
        Spec::new(&self.name, &format!("{} {arguments}", self.command))
    }

    /// The first word of the command.
    pub fn program(&self) -> Result<PathBuf> {
        Ok(split_words(&self.command)?
            .first()
            .context("a server's command is empty")?
            .into())
    }

    /// Program and arguments for a server at this place and in this directory.
    pub fn arguments(&self, place: &MemberConfig, dir: &Path) -> Result<Vec<String>> {
        const PLACEHOLDERS: [&str; 6] = [
            "{client}",
            "{peer}",
            "{dir}",
            "{name}",
            "{cluster}",
            "{state}",
        ];
        let mut words = split_words(&self.command)?;
        ensure!(
            !words.is_empty(),
            "the command of server {} is empty",
            self.name
        );
        let state = if place.joins { "existing" } else { "new" };
        let values = [
            place.client.to_string(),
            place.peer.to_string(),
            dir.display().to_string(),
            place.name.clone(),
            place.cluster.clone(),
            state.to_owned(),
        ];
        if PLACEHOLDERS.iter().any(|p| self.command.contains(p)) {
            for word in &mut words {
                for (placeholder, value) in PLACEHOLDERS.iter().zip(&values) {
                    *word = word.replace(placeholder, value);
                }
            }
            return Ok(words);
        }
        let client = place.url(place.client);
        let peer = place.url(place.peer);
        let flags = [
            ("--name", values[3].clone()),
            ("--data-dir", values[2].clone()),
            ("--listen-client-urls", client.clone()),
            ("--advertise-client-urls", client),
            ("--listen-peer-urls", peer.clone()),
            ("--initial-advertise-peer-urls", peer.clone()),
            ("--initial-cluster", place.cluster.clone()),
            ("--initial-cluster-state", state.to_owned()),
            ("--quota-backend-bytes", (8u64 << 30).to_string()),
            ("--log-level", "error".to_owned()),
        ];
        for (flag, value) in flags {
            // Flags in the user's command take precedence.
            if !words
                .iter()
                .any(|w| w == flag || w.starts_with(&format!("{flag}=")))
            {
                words.extend([flag.to_owned(), value]);
            }
        }
        if place.has_tls {
            words.extend(["--auto-tls", "--peer-auto-tls"].map(String::from));
        }
        Ok(words)
    }
}

/// A running server.
pub struct Server {
    spec: Spec,
    child: Child,
    place: MemberConfig,
    dir: TempDir,
}

impl Server {
    /// Starts a single server in a new directory under `parent`, and waits until it answers a
    /// linearizable read.
    pub fn start(spec: &Spec, parent: &Path) -> Result<Server> {
        let place = MemberConfig::founders(1)?.remove(0);
        let mut server = Server::launch(spec, parent, place)?;
        server.wait_ready()?;
        Ok(server)
    }

    /// Starts a proxy for the v2 API in front of this server, with the same program. Waits until it
    /// passes requests on.
    pub fn start_proxy(&self, parent: &Path) -> Result<Server> {
        let spec = Spec {
            name: format!("the proxy of {}", self.spec.name),
            command: format!("{} --proxy=on", self.spec.command),
        };
        let place = MemberConfig {
            name: "proxy".into(),
            cluster: self.place.cluster.clone(),
            ..MemberConfig::founders(1)?.remove(0)
        };
        let mut proxy = Server::launch(&spec, parent, place)?;
        proxy.wait_until(|proxy| polls::watchers(&proxy.endpoint()).map(drop))?;
        Ok(proxy)
    }

    /// Starts a member in a new directory under `parent`. Does not wait, because the members of a
    /// new cluster wait for each other.
    pub fn launch(spec: &Spec, parent: &Path, place: MemberConfig) -> Result<Server> {
        // Removing the data of an earlier server keeps the disk busy for a moment. Otherwise this
        // one would have to wait for that.
        rustix::fs::sync();
        let dir = tempfile::Builder::new()
            .prefix(&format!("{}-{}-", spec.name, place.name).replace([' ', '.'], "-"))
            .tempdir_in(parent)
            .with_context(|| format!("cannot make a directory in {}", parent.display()))?;
        let child = spawn(spec, &place, dir.path())?;
        Ok(Server {
            spec: spec.clone(),
            child,
            place,
            dir,
        })
    }

    /// Its process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Memory and CPU time of its process.
    pub fn usage(&self) -> Result<Usage> {
        procfs::usage(&[self.pid()])
    }

    /// Its address for clients.
    pub fn target(&self) -> Target {
        Target {
            endpoints: vec![self.endpoint()],
            token: None,
        }
    }

    /// `host:port` for clients; with TLS, their URL.
    pub fn endpoint(&self) -> String {
        self.place.url(self.place.client).replace("http://", "")
    }

    /// Its data directory.
    pub fn data_dir(&self) -> PathBuf {
        data_path(self.dir.path())
    }

    /// Its URL for other members.
    pub fn peer_url(&self) -> String {
        self.place.url(self.place.peer)
    }

    /// Stops the process with SIGTERM and starts it again. Returns the time from the start to the
    /// first linearizable read.
    pub fn restart(&mut self) -> Result<Duration> {
        self.stop()?;
        let begin = Instant::now();
        self.start_again()?;
        self.wait_ready()?;
        Ok(begin.elapsed())
    }

    /// Later starts run another command.
    pub fn switch_to(&mut self, spec: Spec) {
        self.spec = spec;
    }

    /// Starts an ended process again on the same directory. Does not wait.
    pub fn start_again(&mut self) -> Result<()> {
        self.child = spawn(&self.spec, &self.place, self.dir.path())?;
        Ok(())
    }

    /// Starts an ended process again with an empty directory, as a member that joins the others.
    /// Does not wait.
    pub fn start_empty(&mut self) -> Result<()> {
        let data = data_path(self.dir.path());
        std::fs::remove_dir_all(&data)
            .with_context(|| format!("cannot remove {}", data.display()))?;
        self.place.joins = true;
        self.start_again()
    }

    /// Ends the process with SIGKILL.
    pub fn kill(&mut self) -> Result<()> {
        forget(self.child.id());
        self.child.kill()?;
        self.child.wait()?;
        Ok(())
    }

    /// Ends the process with SIGTERM and waits for it.
    pub fn stop(&mut self) -> Result<()> {
        self.signal(Signal::TERM)?;
        let deadline = Instant::now() + STOP;
        while self.child.try_wait()?.is_none() {
            ensure!(
                Instant::now() < deadline,
                "{} did not end within {} s of SIGTERM",
                self.spec.name,
                STOP.as_secs()
            );
            std::thread::sleep(Duration::from_millis(1));
        }
        forget(self.child.id());
        Ok(())
    }

    /// Waits until it answers a linearizable read.
    pub fn wait_ready(&mut self) -> Result<()> {
        self.wait_until(|server| server.read_one(START))
    }

    /// Repeats a request until it succeeds.
    fn wait_until(&mut self, request: impl Fn(&Server) -> Result<()>) -> Result<()> {
        let deadline = engine::now() + START.as_nanos() as Nanos;
        loop {
            if let Some(status) = self.child.try_wait()? {
                bail!(
                    "{} ended while starting ({status}); its output:\n{}",
                    self.spec.name,
                    self.log_tail()
                );
            }
            let Err(error) = request(self) else {
                return Ok(());
            };
            if engine::now() > deadline {
                bail!(
                    "{} was not ready within {} s: {error:#}; its output:\n{}",
                    self.spec.name,
                    START.as_secs(),
                    self.log_tail()
                );
            }
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    fn read_one(&self, timeout: Duration) -> Result<()> {
        Client::connect(&self.endpoint(), None, timeout)?
            .call(Method::Range, |o| messages::range(o, b"ready", &[], false))?;
        Ok(())
    }

    /// Sends a signal to its process.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        let pid =
            Pid::from_raw(self.child.id() as i32).context("a child has a process id above 0")?;
        kill_process(pid, signal).with_context(|| format!("cannot signal {}", self.spec.name))
    }

    fn log_tail(&self) -> String {
        let log = std::fs::read(log_path(self.dir.path())).unwrap_or_default();
        String::from_utf8_lossy(&log[log.len().saturating_sub(4000)..]).into_owned()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        forget(self.child.id());
        // SIGKILL ends a paused process as well.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn spawn(spec: &Spec, place: &MemberConfig, dir: &Path) -> Result<Child> {
    let words = spec.arguments(place, &data_path(dir))?;
    let log = File::options()
        .create(true)
        .append(true)
        .open(log_path(dir))?;
    let mut command = Command::new(&words[0]);
    command
        .args(&words[1..])
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log);
    let child = command
        .spawn()
        .with_context(|| format!("cannot start {}", words[0]))?;
    running().push((child.id(), dir.to_owned()));
    Ok(child)
}

/// On SIGINT or SIGTERM: ends the servers that this process started, removes their directories,
/// then ends this process.
pub fn clean_up_on_signal() -> Result<()> {
    use tokio::signal::unix::{SignalKind, signal};
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_io()
        .build()?;
    let mut signals = {
        let _inside = runtime.enter();
        [
            signal(SignalKind::interrupt())?,
            signal(SignalKind::terminate())?,
        ]
    };
    let wait = move || {
        let [interrupt, terminate] = &mut signals;
        runtime.block_on(async {
            tokio::select! {
                _ = interrupt.recv() => {}
                _ = terminate.recv() => {}
            }
        });
        for (pid, dir) in running().drain(..) {
            if let Some(pid) = Pid::from_raw(pid as i32) {
                let _ = kill_process(pid, Signal::KILL);
            }
            let _ = std::fs::remove_dir_all(dir);
        }
        cgroup::remove_all();
        std::process::exit(130);
    };
    std::thread::Builder::new()
        .name("signals".into())
        .spawn(wait)?;
    Ok(())
}

/// The list is only appended to and shortened, so it stays usable after a panic of another thread.
fn running() -> MutexGuard<'static, Vec<(u32, PathBuf)>> {
    RUNNING.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Removes an ended process from the list: its id may soon belong to another process.
fn forget(pid: u32) {
    running().retain(|r| r.0 != pid);
}

fn log_path(dir: &Path) -> PathBuf {
    dir.with_extension("log")
}

fn data_path(dir: &Path) -> PathBuf {
    dir.join("data")
}

/// Pairs of ports that were free a moment ago.
pub fn free_ports(pairs: usize) -> Result<Vec<(u16, u16)>> {
    // All listeners stay open until all ports are known, so no port is returned twice.
    let listeners: Vec<TcpListener> = (0..2 * pairs)
        .map(|_| TcpListener::bind("127.0.0.1:0"))
        .collect::<std::io::Result<_>>()?;
    let ports: Vec<u16> = listeners
        .iter()
        .map(|l| Ok(l.local_addr()?.port()))
        .collect::<std::io::Result<_>>()?;
    Ok(ports.chunks(2).map(|pair| (pair[0], pair[1])).collect())
}

/// Splits a command into words as a shell does, without any expansion.
pub(crate) fn split_words(text: &str) -> Result<Vec<String>> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut quote = None;
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        match (quote, c) {
            (Some(q), c) if c == q => quote = None,
            (None, '\'' | '"') => {
                quote = Some(c);
                word.get_or_insert_default();
            }
            (None | Some('"'), '\\') => word
                .get_or_insert_default()
                .push(chars.next().context("a backslash ends the command")?),
            (None, c) if c.is_whitespace() => words.extend(word.take()),
            (_, c) => word.get_or_insert_default().push(c),
        }
    }
    ensure!(quote.is_none(), "a quote is not closed in: {text}");
    words.extend(word);
    Ok(words)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn arguments(command: &str) -> Vec<String> {
        let spec = Spec {
            name: "x".into(),
            command: command.into(),
        };
        let place = MemberConfig {
            name: "bench".into(),
            client: 1234,
            peer: 1235,
            cluster: "bench=http://127.0.0.1:1235".into(),
            joins: false,
            has_tls: false,
        };
        spec.arguments(&place, Path::new("/d")).unwrap()
    }

    #[test]
    fn a_plain_command_gets_etcds_flags_unless_it_has_them() {
        let words = arguments("/bin/etcd --log-level=warn --name me");
        assert_eq!(words[0], "/bin/etcd");
        let flag = |name: &str| {
            words
                .iter()
                .position(|w| w == name)
                .map(|i| words[i + 1].as_str())
        };
        assert_eq!(flag("--data-dir"), Some("/d"));
        assert_eq!(
            flag("--initial-cluster"),
            Some("bench=http://127.0.0.1:1235")
        );
        assert_eq!(flag("--name"), Some("me"));
        assert_eq!(flag("--log-level"), None);
    }

    #[test]
    fn placeholders_replace_the_flags() {
        assert_eq!(
            arguments("srv -p {client} --dir={dir}/x '{name} y' {state}"),
            ["srv", "-p", "1234", "--dir=/d/x", "bench y", "new"]
        );
    }

    #[test]
    fn words_are_split_as_a_shell_would() {
        assert_eq!(
            split_words(r#" a "b c"  d\ e '' 'x'"y" "#).unwrap(),
            ["a", "b c", "d e", "", "xy"]
        );
        assert!(split_words("a 'b").is_err());
        assert!(split_words("a\\").is_err());
    }

    #[test]
    fn a_server_that_ends_while_starting_is_an_error_with_its_output() {
        let spec = Spec {
            name: "broken".into(),
            command: "sh -c 'echo no such flag {client}; exit 3'".into(),
        };
        let error = format!(
            "{:#}",
            Server::start(&spec, tempfile::tempdir().unwrap().path())
                .err()
                .unwrap()
        );
        assert!(
            error.contains("broken ended while starting") && error.contains("no such flag"),
            "{error}"
        );
    }
}
