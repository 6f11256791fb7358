//! Members that `quorate init` or `quorate join` runs, with `--dir m` in their working directory.
//!
//! Spaces separate the words of each `line`. Every function panics if it fails or times out.

use super::Member;
use crate::identity::Identity;
use crate::process::{LIMIT, ok, run, words};
use crate::{programs, wait};
use serde_json::Value;
use std::net::Ipv4Addr;

impl Member {
    /// A machine at 127.0.0.`host` that belongs to no cluster yet.
    pub fn at(host: u8) -> Member {
        let program = programs::quorate().expect("the program");
        let mut member = Member::new(&format!("host{host}"), &program);
        member.host = Ipv4Addr::new(127, 0, 0, host);
        member
    }

    /// Whether `init` or `join` starts this member.
    pub fn is_managed(&self) -> bool {
        !self.setup_command.is_empty()
    }

    /// Runs `etcdctl` with the generated defaults.
    #[track_caller]
    pub fn ctl(&self, line: &str) -> String {
        let mut command = self.quorate(&format!("etcdctl --command-timeout 30s {line}"));
        ok(command.env("QUORATE_ETCDCTL_CONF", self.path("m/etcdctl.conf")))
    }

    /// The connection flags for the client files in `dir`.
    pub fn client_flags(&self, dir: &str) -> String {
        format!(
            "--endpoints https://{} --cacert {dir}/ca.crt --cert {dir}/client.crt --key \
             {dir}/client.key",
            self.socket()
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

    /// Later starts run this `init` or `join` command, with the member's directory and address.
    pub fn set_command(&mut self, line: &str) {
        let line = format!(
            "{line} --dir m --address {} --client-port {} --peer-port {}",
            self.host, self.client, self.peer
        );
        self.setup_command = words(&line).map(str::to_owned).collect();
        self.client_scheme = "https";
        self.peer_scheme = "https";
    }

    /// Starts `init` or `join`. The file `stdin` is its input, if that exists.
    pub fn spawn(&mut self, line: &str) {
        self.set_command(line);
        self.respawn();
    }

    /// Kills the member, and starts the same command again.
    pub fn respawn(&mut self) {
        self.kill();
        self.spawn_command(&mut self.command()).expect("it starts");
    }

    /// Starts the server as `etcd.service` does: with the variables of `etcd.conf`, and without the
    /// checks of `init` and `join`.
    pub fn spawn_as_service(&mut self, flags: &str) {
        let conf = std::fs::read_to_string(self.path("m/etcd.conf")).expect("etcd.conf");
        let mut command = self.tool(&self.program.path, flags);
        for line in conf.lines().filter(|line| !line.starts_with('#')) {
            if let Some((name, value)) = line.split_once('=') {
                command.env(name, value.trim_matches('"'));
            }
        }
        self.spawn_command(&mut command).expect("it starts");
        self.runs_as_service = true;
    }

    /// Whether the last start was [`Member::spawn_as_service`], which prints no summary.
    pub fn runs_as_service(&self) -> bool {
        self.runs_as_service
    }

    /// Starts `join --move` with the address 127.0.0.`host`. Later starts run a plain `join`.
    pub fn spawn_moved(&mut self, host: u8) {
        self.host = Ipv4Addr::new(127, 0, 0, host);
        self.set_command("join");
        let line = format!("join --move --dir m --address {}", self.host);
        self.spawn_command(&mut self.tool(&self.program.path, &line))
            .expect("it starts");
    }

    /// The output, once the member is ready or the command has ended.
    #[track_caller]
    pub fn outcome(&mut self) -> Result<String, String> {
        self.until_logged("To use the cluster")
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
    pub fn join(&mut self, member: &Member) -> String {
        self.start(&format!("join {}", member.token()))
    }

    #[track_caller]
    pub fn refuses(&mut self, line: &str, cause: &str) {
        self.spawn(line);
        let output = self.outcome().expect_err(line);
        assert!(output.contains(cause), "no {cause:?} in:\n{output}");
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

    #[track_caller]
    pub fn until_exit(&mut self) -> i32 {
        let status = wait::for_answer(LIMIT, "the exit", || self.exit_status());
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
