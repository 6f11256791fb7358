//! The programs of `examples/`, each as a user runs it.

mod commands;
mod faults;
mod fixture;
mod pages;
mod recipes;

use conformance::need;
use conformance::programs::{self, repository};
use conformance::server::{Launch, Server};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

const SUITE: &str = "examples";

/// Time limit for a program to do what it is for. A registration ends within 30 seconds.
const TIMEOUT: Duration = Duration::from_secs(60);

/// An example, with the address of the server that it talks to.
struct Example {
    command: Vec<PathBuf>,
    server: String,
}

impl Example {
    fn new(command: &[&Path], server: &Server) -> Example {
        Example {
            command: command.iter().map(|part| part.to_path_buf()).collect(),
            server: server.address(),
        }
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(&self.command[0]);
        command.args(&self.command[1..]).args(args);
        command.env("ETCDCTL_ENDPOINTS", &self.server);
        command.env("ETCD", &self.server).stdin(Stdio::null());
        command
    }

    fn start(&self, args: &[&str]) -> Running {
        let output = self.command(args).stdout(Stdio::piped()).spawn();
        Running(output.unwrap_or_else(|why| panic!("{:?}: {why}", self.command)))
    }

    fn output(&self, args: &[&str]) -> String {
        let done = self.command(args).output();
        let done = done.unwrap_or_else(|why| panic!("{:?}: {why}", self.command));
        String::from_utf8(done.stdout).expect("UTF-8")
    }

    /// Waits until the service has these addresses.
    fn wait_for(&self, addresses: &str) {
        wait(&format!("{:?} finds {addresses:?}", self.command), || {
            self.output(&["web"]) == addresses
        });
    }
}

/// A program that goes on until it is killed.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[track_caller]
fn wait(what: &str, is_so: impl FnMut() -> bool) {
    conformance::wait::until(TIMEOUT, what, is_so);
}

#[test]
#[ignore = "needs a client that is slow to compile"]
fn services_are_found_while_their_programs_run() {
    let suite = "examples: register";
    let python = need!(suite, programs::peer("python", "bin/python"));
    let go = need!(suite, programs::peer("go-programs", "register"));
    let rust = need!(suite, programs::peer("rust-programs", "register"));
    let server = need!(
        suite,
        programs::quorate().map(|program| Server::start(&program))
    );
    // All programs for the v3 API find each other.
    let script = repository().join("examples/python/register.py");
    let v3 = [
        Example::new(&[&python.path, &script], &server),
        Example::new(&[&go.path], &server),
        Example::new(&[&rust.path], &server),
    ];
    let running = [0, 1, 2].map(|n| v3[n].start(&["web", &format!("10.0.0.{n}:80")]));
    for example in &v3 {
        example.wait_for("10.0.0.0:80\n10.0.0.1:80\n10.0.0.2:80\n");
    }
    drop(running);
    v3[1].wait_for("");
}

#[test]
fn a_service_is_found_with_curl_alone() {
    let suite = "examples: register.sh";
    let program = need!(suite, programs::quorate());
    let server = Launch::new(&program).flags(["--enable-v2"]).start();
    let shell = Example::new(&[&repository().join("examples/register.sh")], &server);
    let running = shell.start(&["web", "10.0.0.7:80"]);
    shell.wait_for("10.0.0.7:80\n");
    drop(running);
    shell.wait_for("");
}

#[test]
#[ignore = "needs a client that is slow to compile"]
fn one_of_two_processes_leads() {
    let suite = "examples: elect";
    let go = need!(suite, programs::peer("go-programs", "elect"));
    let server = need!(
        suite,
        programs::quorate().map(|program| Server::start(&program))
    );
    let elect = Example::new(&[&go.path], &server);
    let mut first = elect.start(&["backup", "one"]);
    assert_eq!(first_line(&mut first), "one leads");
    let mut second = elect.start(&["backup", "two"]);
    drop(first);
    assert_eq!(first_line(&mut second), "two leads");
}

fn first_line(running: &mut Running) -> String {
    let out = running.0.stdout.take().expect("a pipe");
    let mut lines = std::io::BufRead::lines(std::io::BufReader::new(out));
    lines.next().expect("a line").expect("UTF-8")
}

#[test]
fn a_file_follows_its_key() {
    let suite = "examples: follow";
    let python = need!(suite, programs::peer("python", "bin/python"));
    let ctl = need!(suite, programs::peer("etcd-3.4", "etcdctl"));
    let mut server = need!(
        suite,
        programs::quorate().map(|program| Server::start(&program))
    );
    let address = server.address();
    let put = |value: &str| {
        let mut command = Command::new(&ctl.path);
        command.args(["--endpoints", &address, "put", "config/web", value]);
        let done = command.env("ETCDCTL_API", "3").output().expect("it runs");
        assert!(done.status.success(), "{done:?}");
    };
    let folder = tempfile::tempdir().expect("a folder");
    let [file, reloaded] = ["web.conf", "reloaded"].map(|name| folder.path().join(name));
    let script = repository().join("examples/python/follow.py");
    let follow = Example::new(&[&python.path, &script], &server);
    put("port = 80");
    let _running = follow.start(&[
        "config/web",
        file.to_str().expect("UTF-8"),
        "cp",
        file.to_str().expect("UTF-8"),
        reloaded.to_str().expect("UTF-8"),
    ]);
    for value in ["port = 80", "port = 81", "port = 82"] {
        if value == "port = 82" {
            server.kill();
            server.start_again().expect("it starts");
        }
        put(value);
        wait("the command sees the new file", || {
            std::fs::read_to_string(&reloaded).is_ok_and(|text| text == value)
        });
    }
}

fn python(name: &str) -> Command {
    let mut command = Command::new(need!(SUITE, programs::peer("python", "bin/python")).path);
    command.arg(repository().join(format!("examples/python/{name}.py")));
    command
}

fn go(name: &str) -> Command {
    Command::new(need!(SUITE, programs::peer("go-programs", name)).path)
}

fn java(_name: &str) -> Command {
    let jar = need!(SUITE, programs::peer("jetcd", "lib/jetcd-core.jar"));
    let mut java = Command::new("java");
    java.arg("-cp").arg(jar.path.with_file_name("*"));
    java.arg(repository().join("examples/java/Hello.java"));
    java
}

fn node(_name: &str) -> Command {
    let manifest = need!(SUITE, programs::peer("node-etcd3", "package.json"));
    let mut node = Command::new("node");
    node.env("NODE_PATH", manifest.path.with_file_name("node_modules"));
    node.arg(repository().join("examples/node/hello.js"));
    node
}

fn rust(_name: &str) -> Command {
    Command::new(need!(SUITE, programs::peer("rust-programs", "register")).path)
}
