//! Requests and commands that use the credentials that a cluster's parameters call for.

use super::{Cluster, TIMEOUT, admin};
use crate::certs::CertSpec;
use crate::ctl::CommandOutput;
use crate::identity::Identity;
use crate::process;
use crate::server::{HttpReply, http_get};
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

/// Root's name and password. After `quorate init`, the password is random instead.
pub const ROOT_USER: &str = "root:secret";

impl Cluster {
    /// Issues a user's client certificate for the members without managed certificates.
    pub fn issue(&self, user: &str) {
        let authority = self.authority.as_ref().expect("the cluster has TLS");
        let issued = authority.issue(&CertSpec {
            common_name: user,
            hosts: &[],
            for_servers: false,
            ..CertSpec::default()
        });
        std::fs::create_dir_all(self.files.path(user)).expect("a directory");
        self.files.put(&format!("{user}/ca.crt"), authority.pem());
        self.files
            .put(&format!("{user}/client.crt"), issued.certificate);
        self.files.put(&format!("{user}/client.key"), issued.key);
    }

    /// The directory with a user's client files for this member. With managed certificates, the
    /// test fills it with `quorate cert issue`, except for root.
    pub fn client_dir(&self, member: usize, user: &str) -> PathBuf {
        match (self[member].is_managed(), user) {
            (true, "root") => self[member].path("m/admin"),
            (true, _) => self.files.path(&format!("managed-{user}")),
            (false, _) => self.files.path(user),
        }
    }

    /// A user's current certificate for this member, if the cluster has TLS.
    pub fn identity(&self, member: usize, user: &str) -> Option<Identity> {
        let load = || Identity::client(&self.client_dir(member, user));
        self.parameters.tls.then(load)
    }

    /// The flags that give a tool the certificate of a user. Empty without TLS.
    pub fn tls_flags(&self, member: usize, user: &str) -> Vec<String> {
        if !self.parameters.tls {
            return Vec::new();
        }
        let dir = self.client_dir(member, user);
        vec![
            format!("--cacert={}", dir.join("ca.crt").display()),
            format!("--cert={}", dir.join("client.crt").display()),
            format!("--key={}", dir.join("client.key").display()),
        ]
    }

    /// Sends `GET path` to a member's client port.
    pub fn get(&self, member: usize, path: &str) -> Result<HttpReply, String> {
        let Some(root) = self.identity(member, "root") else {
            return http_get(self.address(member), path);
        };
        let reply = root.http(self.address(member), &format!("GET {path}"), "", "");
        reply.map_err(|why| why.to_string())
    }

    /// Reads metrics from one page. The names include their labels.
    pub fn metrics<const N: usize>(
        &self,
        member: usize,
        names: [&str; N],
    ) -> Result<[f64; N], String> {
        let page = self.get(member, "/metrics")?.body;
        let mut values = [0.0; N];
        for (value, name) in values.iter_mut().zip(names) {
            let text = page
                .lines()
                .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
            *value = text
                .and_then(|text| text.parse().ok())
                .ok_or(format!("no {name}"))?;
        }
        Ok(values)
    }

    /// Runs a `quorate` command as root against one member.
    pub fn run(&self, member: usize, args: &[&str]) -> CommandOutput {
        let mut command = self.tool(member, "");
        command.args(args).args(self.tls_flags(member, "root"));
        if self.parameters.tls {
            command.arg(format!("--endpoints={}", self[member].client_url()));
        } else {
            command.arg(format!("--endpoints={}", self.address(member)));
            if self.parameters.users {
                command.arg(format!("--user={ROOT_USER}"));
            }
        }
        process::run(&mut command)
    }

    /// Runs a `quorate` command that takes a member's options. Spaces separate the words of `line`.
    pub fn run_with_options(&self, member: usize, line: &str, flags: &[&str]) -> CommandOutput {
        process::run(
            self.tool(member, line)
                .args(self.options(member))
                .args(flags),
        )
    }

    /// Runs the built-in `etcdctl` once. Spaces separate the words of `line`.
    pub fn try_etcdctl(&self, member: usize, line: &str) -> CommandOutput {
        let mut args = vec!["etcdctl"];
        args.extend(line.split(' '));
        self.run(member, &args)
    }

    /// Repeats [`Cluster::try_etcdctl`] until it succeeds, and returns its output.
    #[track_caller]
    pub fn etcdctl(&self, member: usize, line: &str) -> String {
        let attempt = || match self.try_etcdctl(member, line) {
            answer if answer.code == 0 => Ok(answer.out),
            answer => Err(answer),
        };
        admin::persist(TIMEOUT, attempt).expect(line)
    }

    /// Repeats `quorate status` until its output contains `part`, and returns that output.
    #[track_caller]
    pub fn wait_status(&self, member: usize, part: &str) -> String {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let answer = self.run(member, &["status"]);
            let words: Vec<_> = answer.out.split_whitespace().collect();
            if answer.out.contains(part) || words.join(" ").contains(part) {
                return answer.out;
            }
            assert!(Instant::now() < deadline, "no {part:?} in {answer:?}");
            std::thread::sleep(Duration::from_millis(300));
        }
    }

    /// Repeats a put until it succeeds. Uses neither TLS nor a login.
    #[track_caller]
    pub fn put(&self, member: usize, key: &str) {
        let put = || admin::put(self.address(member), key, "1".into());
        admin::persist(TIMEOUT, put).expect("the member takes writes");
    }

    /// Whether a linearizable read finds the key. Uses neither TLS nor a login.
    #[track_caller]
    pub fn has(&self, member: usize, key: &str) -> bool {
        let value = admin::persist(TIMEOUT, || admin::get(self.address(member), key));
        value.expect("the member serves reads").is_some()
    }

    /// A `quorate` command in a member's directory. It ignores this machine's `etcdctl` defaults.
    pub fn tool(&self, member: usize, line: &str) -> Command {
        let mut command = self[member].quorate(line);
        command.env("QUORATE_ETCDCTL_CONF", "");
        command
    }
}
