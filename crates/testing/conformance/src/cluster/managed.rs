//! A member that runs with `--dir m`, in a working directory and on ports of its own.

use std::net::SocketAddr;
use std::process::{Child, Stdio};

use conformance::server::{free_ports, shell_status};
use tempfile::{NamedTempFile, TempDir};

use super::*;

/// A background process, which is killed with SIGKILL when it is dropped.
pub struct Process {
    pub child: Child,
    log: NamedTempFile,
}

impl Process {
    pub fn spawn(command: &mut Command) -> Process {
        let log = NamedTempFile::new().expect("a file");
        let file = || log.as_file().try_clone().expect("a descriptor");
        let child = command
            .stdout(file())
            .stderr(file())
            .spawn()
            .expect("it starts");
        Process { child, log }
    }

    pub fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.log).expect("a log")).into_owned()
    }

    pub fn status(&mut self) -> Option<i32> {
        self.child.try_wait().expect("a status").map(shell_status)
    }

    /// The output once it has `text`. `Err`: the process has ended without it.
    #[track_caller]
    pub fn until(&mut self, text: &str) -> Result<String, String> {
        wait::for_answer(LIMIT, text, || match (self.status(), self.log()) {
            (_, log) if log.contains(text) => Some(Ok(log)),
            (status, log) => status.map(|_| Err(log)),
        })
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            let log = self.log();
            let lines: Vec<_> = log.lines().collect();
            eprintln!(
                "--- output:\n{}",
                lines[lines.len().saturating_sub(15)..].join("\n")
            );
        }
    }
}

pub struct Node {
    pub process: Option<Process>,
    pub client: SocketAddr,
    pub peer: SocketAddr,
    /// A command that runs the member's command.
    pub wrapper: String,
    /// The last `init` or `join`.
    line: String,
    home: TempDir,
}

/// Members at 127.0.0.1, 127.0.0.2 and so on. `flags` are for `init`.
pub fn cluster<const N: usize>(flags: &str) -> [Node; N] {
    let mut nodes = std::array::from_fn(|index| Node::new(index as u8 + 1));
    let (first, others) = nodes.split_first_mut().expect("a member");
    first.start(&format!("init {flags}"));
    for node in others {
        node.join(first);
    }
    nodes
}

impl Node {
    pub fn new(host: u8) -> Node {
        let [client, peer] = free_ports().map(|port| ([127, 0, 0, host], port).into());
        Node {
            process: None,
            client,
            peer,
            wrapper: String::new(),
            line: String::new(),
            home: tempfile::tempdir().expect("a directory"),
        }
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    pub fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        fs::write(self.path(name), content).expect("a file");
    }

    pub fn delete(&self, dir: &str) {
        fs::remove_dir_all(self.path(dir)).expect("a directory");
    }

    /// Runs `program` in the working directory. Spaces separate the words of `wrapper` and `line`.
    pub fn wrapped(&self, wrapper: &str, program: &Path, line: &str) -> Command {
        let words = |text: &str| {
            text.split(' ')
                .filter(|word| !word.is_empty())
                .map(str::to_owned)
                .collect::<Vec<_>>()
        };
        let mut command = Command::new("env");
        command.args(words(wrapper)).arg(program).args(words(line));
        command
            .env_clear()
            .envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        command.current_dir(&self.home).stdin(Stdio::null());
        command
    }

    /// A command with a time limit.
    pub fn tool(&self, program: impl AsRef<Path>, line: &str) -> Command {
        self.wrapped("timeout 120", program.as_ref(), line)
    }

    pub fn quorate(&self, line: &str) -> Command {
        self.tool(programs::quorate().expect("the program").path, line)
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

    /// Runs `etcdctl` with the generated defaults.
    #[track_caller]
    pub fn ctl(&self, line: &str) -> String {
        let mut command = self.quorate(&format!("etcdctl --command-timeout 30s {line}"));
        ok(command.env("QUORATE_ETCDCTL_CONF", self.path("m/etcdctl.conf")))
    }

    /// The connection flags for the client files in `dir`.
    pub fn flags(&self, dir: &str) -> String {
        format!(
            "--endpoints https://{} --cacert {dir}/ca.crt --cert {dir}/client.crt --key \
             {dir}/client.key",
            self.client
        )
    }

    pub fn identity(&self, dir: &str) -> Identity {
        Identity::client(&self.path(dir))
    }

    /// Issues a certificate for the prefix `/NAME/`, into the directory `NAME`.
    #[track_caller]
    pub fn issue(&self, name: &str) -> Identity {
        self.ok(&format!(
            "cert issue {name} --readwrite /{name}/ --out {name}/ --dir m"
        ));
        self.identity(name)
    }

    #[track_caller]
    pub fn token(&self) -> String {
        let out = self.ok("token create --dir m");
        assert!(
            out.starts_with("quorate1") && out.split_whitespace().count() == 1,
            "{out}"
        );
        out.trim().to_owned()
    }

    /// The rows of `token list` or `cert list`.
    #[track_caller]
    pub fn list(&self, kind: &str) -> Vec<Value> {
        serde_json::from_str(&self.ok(&format!("{kind} list --dir m -w json"))).expect("JSON")
    }

    /// Includes learners.
    #[track_caller]
    pub fn member_count(&self) -> usize {
        self.ctl("member list").lines().count()
    }

    /// In hexadecimal.
    pub fn id(&self) -> String {
        self.ctl("endpoint status")
            .split(", ")
            .nth(1)
            .expect("an ID")
            .to_owned()
    }

    /// Starts `init` or `join` with this member's directory and address. The file `stdin` is its
    /// input, if that exists.
    pub fn spawn(&mut self, line: &str) {
        let (address, client, peer) = (self.peer.ip(), self.client.port(), self.peer.port());
        self.line =
            format!("{line} --dir m --address {address} --client-port {client} --peer-port {peer}");
        self.respawn();
    }

    /// Kills the member, and starts the same command again.
    pub fn respawn(&mut self) {
        self.kill();
        let program = programs::quorate().expect("the program").path;
        let mut command = self.wrapped(&self.wrapper, &program, &self.line);
        if let Ok(input) = fs::File::open(self.path("stdin")) {
            command.stdin(input);
        }
        self.process = Some(Process::spawn(&mut command));
    }

    pub fn running(&mut self) -> &mut Process {
        self.process.as_mut().expect("it was started")
    }

    /// The output, once the member is ready or the command has ended.
    #[track_caller]
    pub fn outcome(&mut self) -> Result<String, String> {
        self.running().until("To use the cluster")
    }

    #[track_caller]
    pub fn ready(&mut self) -> String {
        self.outcome().expect("the member becomes ready")
    }

    #[track_caller]
    pub fn start(&mut self, line: &str) -> String {
        self.spawn(line);
        self.ready()
    }

    #[track_caller]
    pub fn restart(&mut self) -> String {
        self.respawn();
        self.ready()
    }

    #[track_caller]
    pub fn join(&mut self, member: &Node) -> String {
        self.start(&format!("join {}", member.token()))
    }

    #[track_caller]
    pub fn refuses(&mut self, line: &str, cause: &str) {
        self.spawn(line);
        assert_has(&self.outcome().expect_err(line), cause);
        assert_eq!(self.until_exit(), 1, "{line}");
    }

    /// Runs a `rejoin` command, and starts the member.
    #[track_caller]
    pub fn rejoin(&mut self, line: &str) {
        self.kill();
        let answer = run(&mut self.quorate(&format!("{line} --dir m")));
        // 3: it is still a learner, which the start promotes.
        assert!([0, 3].contains(&answer.code), "{line}: {answer:?}");
        self.start("join");
    }

    pub fn kill(&mut self) {
        self.process = None;
    }

    #[track_caller]
    pub fn until_exit(&mut self) -> i32 {
        let status = wait::for_answer(LIMIT, "the exit", || self.running().status());
        self.kill();
        status
    }

    #[track_caller]
    pub fn until_healthy(&self) {
        let mut last = String::new();
        wait::until(LIMIT, "a healthy cluster", || {
            let answer = run(&mut self.quorate("status --dir m"));
            if answer.code != 0 && std::mem::replace(&mut last, answer.out.clone()) != answer.out {
                println!("{}{}", answer.out, answer.err);
            }
            answer.code == 0
        });
    }
}
