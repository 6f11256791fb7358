//! `quorate template`. `balancers` runs it for nginx and HAProxy.

mod balancers;
mod cluster;
mod files;
mod holding;
mod mistakes;
mod sharing;

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use conformance::cluster::admin;
use conformance::ctl::CommandOutput;
use conformance::process::{self, LIMIT, Process, words};
use conformance::server::Server;
use conformance::{need, programs, wait};

const SUITE: &str = "template";

/// A directory in which commands run against a server. The template is `source`, its file `dest`.
struct Host {
    dir: tempfile::TempDir,
    endpoint: String,
}

impl Host {
    fn new(server: &Server, source: &str) -> Host {
        let host = Host {
            dir: tempfile::tempdir().expect("a directory"),
            endpoint: server.address(),
        };
        host.write("source", source);
        host
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        fs::write(self.path(name), content).expect("a file");
    }

    /// Empty if the file does not exist.
    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or_default()
    }

    fn quorate(&self, line: &str) -> Command {
        let mut command = Command::new(need!(SUITE, programs::quorate()).path);
        command
            .args(words(line))
            .current_dir(&self.dir)
            .env("QUORATE_ETCDCTL_CONF", "")
            .env("ETCDCTL_ENDPOINTS", &self.endpoint)
            .env("ETCDCTL_COMMAND_TIMEOUT", "60s");
        command
    }

    #[track_caller]
    fn ctl(&self, line: &str) {
        process::ok(&mut self.quorate(&format!("etcdctl {line}")));
    }

    fn once(&self, flags: &[&str]) -> CommandOutput {
        process::run(self.quorate("template source dest --once").args(flags))
    }

    fn start(&self, flags: &[&str]) -> Process {
        let line = "template source dest --debounce 10ms";
        Process::spawn(self.quorate(line).args(flags))
    }

    #[track_caller]
    fn until(&self, name: &str, content: &str) {
        wait::until(LIMIT, &format!("{name} is {content:?}"), || {
            self.read(name) == content
        });
    }
}

fn quorate() -> Server {
    Server::start(&need!(SUITE, programs::quorate()))
}

fn etcd() -> Server {
    Server::start(&need!(SUITE, programs::etcd("etcd-3.4")))
}

fn put(server: &Server, key: &str, value: &str) {
    admin::put(server.socket(), key, value.into()).expect("a put");
}

#[track_caller]
fn assert_fails(output: &CommandOutput, text: &str) {
    assert!(output.code == 1 && output.err.contains(text), "{output:?}");
}
