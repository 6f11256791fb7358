//! A member that requires a password, and a relay that can disconnect its clients.

use super::{SUITE, TIMEOUT, wait};
use conformance::ctl::Ctl;
use conformance::process::{Process, words};
use conformance::server::{Launch, Server, free_ports};
use conformance::wait::for_answer;
use conformance::{need, programs};
use rustix::process::{Pid, Signal, kill_process};
use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::thread;
use std::time::Duration;
use tempfile::TempDir;

/// The commands that enable authentication. The password of `app` contains the separator.
pub const ENABLE_AUTH: [&str; 8] = [
    "user add root:root",
    "user grant-role root root",
    "user add app --new-user-password se:cret",
    "role add app",
    "role grant-permission app --prefix readwrite /app/",
    "role grant-permission app --prefix readwrite services/",
    "user grant-role app app",
    "auth enable",
];

/// Returns the command for a recipe's name.
pub type Language = fn(&str) -> Command;

pub struct Fixture {
    pub server: Server,
    pub relay: Relay,
    pub dir: TempDir,
    ctl: Ctl,
    language: Language,
}

impl Fixture {
    pub fn new(language: Language) -> Fixture {
        let quorate = need!(SUITE, programs::quorate());
        let server = Launch::new(&quorate)
            .flags(["--bcrypt-cost=4", "--enable-v2"])
            .start();
        let fixture = Fixture {
            relay: Relay::to(server.socket()),
            dir: tempfile::tempdir().unwrap(),
            ctl: Ctl::ours(&quorate, server.address()),
            server,
            language,
        };
        for line in ENABLE_AUTH {
            fixture.etcdctl(line);
        }
        fixture
    }

    /// The first endpoint is down, and the second is the relay.
    pub fn command(&self, name: &str, args: &[&str]) -> Command {
        let [down] = free_ports();
        let relay = self.relay.address;
        let mut command = (self.language)(name);
        command
            .args(args)
            .current_dir(&self.dir)
            // A child that reads this pipe ends with the test.
            .stdin(Stdio::piped())
            .env("ETCD", format!("127.0.0.1:{down},{relay}"))
            .env(
                "ETCDCTL_ENDPOINTS",
                format!("http://127.0.0.1:{down},http://{relay}"),
            )
            .env("ETCDCTL_USER", "app:se:cret");
        command
    }

    pub fn start(&self, name: &str, args: &[&str]) -> Process {
        Process::spawn(&mut self.command(name, args))
    }

    /// Starts a program that the relay cannot disconnect.
    pub fn start_direct(&self, name: &str, args: &[&str]) -> Process {
        Process::spawn(
            self.command(name, args)
                .env("ETCDCTL_ENDPOINTS", self.server.address()),
        )
    }

    pub fn etcdctl(&self, line: &str) -> String {
        self.etcdctl_with(line, "")
    }

    /// Setting a password ends the user's sessions.
    pub fn invalidate_tokens(&self) {
        self.etcdctl_with("user passwd app --interactive=false", "se:cret\n");
    }

    fn etcdctl_with(&self, line: &str, input: &str) -> String {
        let flags = ["--user=root:root", "--dial-timeout=30s"];
        let output = self
            .ctl
            .run_with(&Vec::from_iter(words(line).chain(flags)), input);
        assert_eq!(output.code, 0, "{line}: {output:?}");
        output.out
    }

    pub fn count(&self, prefix: &str) -> usize {
        let keys = self.etcdctl(&format!("get --prefix --keys-only {prefix}"));
        keys.split_whitespace().count()
    }

    #[track_caller]
    pub fn wait_count(&self, prefix: &str, count: usize) {
        wait(&format!("{prefix} has {count} keys"), || {
            // Each poll starts a process.
            thread::sleep(Duration::from_millis(200));
            self.count(prefix) == count
        });
    }
}

pub fn signal(process: &Process, signal: Signal) {
    kill_process(Pid::from_child(&process.child), signal).unwrap();
}

#[track_caller]
pub fn exit_status(process: &mut Process) -> i32 {
    for_answer(TIMEOUT, "the program exits", || process.status())
}

/// Sends SIGTERM, and returns the exit status.
#[track_caller]
pub fn terminate(process: &mut Process) -> i32 {
    signal(process, Signal::TERM);
    for_answer(Duration::from_secs(20), "the program obeys SIGTERM", || {
        process.status()
    })
}

/// Runs scenarios side by side, because they mostly wait for leases to expire.
pub fn run_all(language: Language, scenarios: &[fn(&mut Fixture)]) {
    thread::scope(|scope| {
        for scenario in scenarios {
            scope.spawn(move || scenario(&mut Fixture::new(language)));
        }
    });
}

/// Forwards TCP connections. Like a network partition, it holds back data without any error.
pub struct Relay {
    address: SocketAddr,
    accepted: Arc<AtomicUsize>,
    /// Connections with a lower number are stalled.
    first_working: Arc<AtomicUsize>,
}

impl Relay {
    fn to(target: SocketAddr) -> Relay {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let relay = Relay {
            address: listener.local_addr().unwrap(),
            accepted: Arc::default(),
            first_working: Arc::default(),
        };

        let accepted = relay.accepted.clone();
        let first_working = relay.first_working.clone();
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let number = accepted.fetch_add(1, SeqCst);
                let first_working = first_working.clone();
                let is_stalled = move || number < first_working.load(SeqCst);
                thread::spawn(move || -> io::Result<()> {
                    let server = TcpStream::connect(target)?;
                    server.set_nodelay(true)?;
                    client.set_nodelay(true)?;
                    thread::scope(|scope| {
                        scope.spawn(|| forward(&server, &client, &is_stalled));
                        forward(&client, &server, &is_stalled)
                    })
                });
            }
        });
        relay
    }

    /// Stalls all present and future connections.
    pub fn cut(&self) {
        self.first_working.store(usize::MAX, SeqCst);
    }

    /// Stalls the present connections, as if their member's host had failed.
    pub fn stall_open_connections(&self) {
        self.first_working.store(self.accepted.load(SeqCst), SeqCst);
    }

    pub fn heal(&self) {
        self.first_working.store(0, SeqCst);
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.heal();
    }
}

fn forward(
    mut from: &TcpStream,
    mut to: &TcpStream,
    is_stalled: impl Fn() -> bool,
) -> io::Result<()> {
    let mut buffer = [0; 4096];
    loop {
        let size = from.read(&mut buffer).unwrap_or(0);
        while is_stalled() {
            thread::sleep(Duration::from_millis(50));
        }
        if size == 0 {
            return to.shutdown(Shutdown::Write);
        }
        to.write_all(&buffer[..size])?;
    }
}
