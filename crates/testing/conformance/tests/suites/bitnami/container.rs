//! Stands in for Docker Compose: runs a service from the image's files and settings, in its own
//! mount and network namespaces.

use std::fmt::Write as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::process::Command;

use conformance::ctl::CommandOutput;
use conformance::programs::{self, Program};
use conformance::server::{Ended, Launch, Server};

use crate::machine::run;

/// A Compose service. Its lists are separated by whitespace.
#[derive(Clone, Copy, Debug, Default)]
pub struct Service<'a> {
    pub environment: &'a str,
    /// `SOURCE:TARGET`, with sources relative to the project.
    pub volumes: &'a str,
    pub command: &'a str,
    pub user: u32,
}

/// A directory with the image and the volumes.
pub struct Project(tempfile::TempDir);

pub struct Container {
    pub server: Server,
    environment: String,
}

impl Project {
    pub fn new() -> Result<Project, String> {
        let program = programs::quorate()?;
        run(Command::new("unshare").args(["--mount", "--net", "ip", "link"]))?;
        let project = Project(tempfile::tempdir().expect("a directory"));
        let mut collect = Command::new(programs::repository().join("scripts/image-root.sh"));
        run(collect.args([program.path, project.path("image")])).expect("image-root.sh");
        project.shell("chmod 755 .; echo 127.0.0.1 localhost etcd >image/etc/hosts");
        Ok(project)
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub fn shell(&self, script: &str) {
        let mut shell = Command::new("sh");
        run(shell.args(["-ec", script]).current_dir(&self.0)).expect(script);
    }

    /// Starts a new container and waits until it serves clients.
    pub fn up(&self, service: Service) -> Container {
        Container {
            // With `https`, readiness comes from the log. The port is in another namespace.
            server: self.launch(service).https().start(),
            environment: format!("{} {}", instruction("ENV "), service.environment),
        }
    }

    /// Runs a new container until it exits.
    pub fn run(&self, service: Service) -> Ended {
        self.launch(service).run_to_end()
    }

    fn launch(&self, service: Service) -> Launch {
        let mut script = format!(
            "cd {}; root=$(mktemp -u root.XXXXXX); cp -al image $root; cd $root; mkdir proc dev
             mount --rbind /proc proc; mount --rbind /dev dev; ip link set lo up\n",
            self.0.path().display()
        );
        for volume in service.volumes.split_whitespace() {
            let (from, to) = volume.split_once(':').expect("SOURCE:TARGET");
            // Like a named volume, a missing source starts as a copy of the image's directory.
            let _ = writeln!(
                script,
                "mkdir -p .{to}; [ -e ../{from} ] || cp -a .{to} ../{from}
                 mount --bind ../{from} .{to}"
            );
        }
        // A runtime mounts an anonymous volume at each `VOLUME` that is not itself a mount point.
        for path in instruction("VOLUME ").split_whitespace() {
            let _ = writeln!(
                script,
                "mountpoint -q .{path} || mount -t tmpfs anonymous .{path}"
            );
        }
        let command = match service.command {
            "" => instruction("CMD ").replace(['[', ']', ','], " "),
            command => command.to_owned(),
        };
        // At the default cost, a login takes seconds on a busy machine.
        let mut variables = vec!["ETCD_BCRYPT_COST=4"];
        variables.extend(service.environment.split_whitespace());
        let _ = writeln!(
            script,
            "exec env -i {} {} /usr/bin/unshare --root . --wd {} --setuid {} --setgid 0 {command}",
            instruction("ENV "),
            variables.join(" "),
            instruction("WORKDIR "),
            service.user,
        );
        let unshare = Program {
            name: "the container".into(),
            path: "unshare".into(),
        };
        let flags = ["--mount", "--net", "sh", "-ec", &script];
        Launch::new(&unshare).bare().flags(flags)
    }
}

impl Container {
    /// Runs a command like `docker exec` or a health check.
    pub fn exec(&self, words: &[&str]) -> CommandOutput {
        let variables = self.environment.split_whitespace();
        let output = Command::new("/usr/bin/nsenter")
            .args(["--net", "--root", "--wd", "--target", &self.pid()])
            .args(words)
            .env_clear()
            .env("ETCDCTL_DIAL_TIMEOUT", "60s")
            .env("ETCDCTL_COMMAND_TIMEOUT", "60s")
            .envs(variables.filter_map(|pair| pair.split_once('=')))
            .output();
        output.expect("nsenter runs").into()
    }

    /// Returns the output of a command that must succeed.
    #[track_caller]
    pub fn output(&self, command: &str) -> String {
        let answer = self.exec(&command.split(' ').collect::<Vec<_>>());
        assert_eq!(answer.code, 0, "{command}: {answer:?}");
        answer.out
    }

    pub fn uid(&self) -> u32 {
        let process = std::fs::metadata(format!("/proc/{}", self.pid()));
        process.expect("the process exists").uid()
    }

    /// Whether a socket listens on `0.0.0.0:2379` or `[::]:2379`.
    pub fn listens_on_all_addresses(&self) -> bool {
        ["tcp", "tcp6"].iter().any(|table| {
            let sockets = std::fs::read_to_string(format!("/proc/{}/net/{table}", self.pid()));
            sockets.is_ok_and(|text| text.contains("00000000:094B"))
        })
    }

    fn pid(&self) -> String {
        self.server.pid().expect("the container runs").to_string()
    }
}

/// The arguments of an instruction in the last stage of the Containerfile.
fn instruction(name: &str) -> String {
    let file = std::fs::read_to_string(programs::repository().join("Containerfile"));
    let file = file.expect("the Containerfile");
    let lines = file.rsplit("\nFROM ").next().expect("a stage").lines();
    let values: Vec<_> = lines.filter_map(|line| line.strip_prefix(name)).collect();
    values.join(" ")
}
