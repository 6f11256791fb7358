//! Machines for tests of packages: the real systemd with the files of this machine. `machine/boot.sh`
//! keeps them apart from it.

pub mod packages;

use conformance::{programs, wait};
use rustix::thread::move_into_link_name_space;
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

pub const ADDRESSES: [&str; 3] = ["192.168.126.135", "192.168.126.136", "192.168.126.137"];
/// Time limit for a machine to boot, and for what it is waited for.
const TIMEOUT: Duration = Duration::from_secs(120);
/// The service's log goes to a file, because these machines have no journal.
pub const LOG: &str = "[Service]\nStandardError=append:/var/log/etcd.log\n";

/// The address of the machine with this number. The first ones are [`ADDRESSES`].
pub fn address(number: usize) -> String {
    format!("192.168.126.{}", 135 + number)
}

/// A machine: systemd, and everything that it starts.
pub struct Machine {
    pub number: usize,
    /// `unshare`, whose only child is systemd. If it is killed, so is systemd.
    child: Child,
    systemd: String,
    group: PathBuf,
    folder: tempfile::TempDir,
}

impl Machine {
    /// A machine with the first address, and no neighbour.
    pub fn one() -> Result<Machine, String> {
        let machine = Machine::boot(0, None)?;
        machine.insist(&format!("ip address add {}/32 dev lo", ADDRESSES[0]));
        Ok(machine)
    }

    /// Machines with a virtual cable between each pair. All mount `shared` at `/mnt/backup`.
    pub fn connected<const COUNT: usize>(
        shared: Option<&Path>,
    ) -> Result<[Machine; COUNT], String> {
        let mut machines: Vec<Machine> = Vec::new();
        for number in 0..COUNT {
            let new = Machine::boot(number, shared)?;
            for old in &machines {
                let link = format!(
                    "--net --target {} ip link add to{number} type veth peer name to{} netns {}",
                    old.systemd, old.number, new.systemd
                );
                run(Command::new("nsenter").args(link.split(' ')))?;
                for (machine, to) in [(old, number), (&new, old.number)] {
                    let (own, peer) = (address(machine.number), address(to));
                    machine.insist(&format!(
                        "ip address add {own} peer {peer} dev to{to} && ip link set to{to} up"
                    ));
                }
            }
            machines.push(new);
        }
        Ok(std::array::from_fn(|_| machines.remove(0)))
    }

    /// Like [`Machine::connected`], with the package installed.
    pub fn installed<const COUNT: usize>(
        shared: Option<&Path>,
    ) -> Result<[Machine; COUNT], String> {
        let (packages, machines) = (packages::debs()?, Machine::connected(shared)?);
        for machine in &machines {
            packages.put_on(machine);
            machine.insist("dpkg --install quorate_*.deb");
            machine.edit_service("test", LOG);
        }
        Ok(machines)
    }

    /// Like [`Machine::connected`], with only the binary. It is `./quorate` for every command.
    pub fn with_binary<const COUNT: usize>(
        shared: Option<&Path>,
    ) -> Result<[Machine; COUNT], String> {
        let (binary, machines) = (programs::quorate()?, Machine::connected(shared)?);
        for machine in &machines {
            machine.bring(&binary.path, "/quorate");
            machine.edit_service("test", LOG);
        }
        Ok(machines)
    }

    /// Like [`Machine::with_binary`], after `./quorate install`.
    pub fn self_installed<const COUNT: usize>(
        shared: Option<&Path>,
    ) -> Result<[Machine; COUNT], String> {
        let machines = Machine::with_binary(shared)?;
        for machine in &machines {
            machine.insist("./quorate install");
        }
        Ok(machines)
    }

    /// The output of a `quorate` command that must succeed in time.
    pub fn quorate(&self, line: &str) -> String {
        self.insist(&format!("timeout 90 quorate {line} 2>&1"))
    }

    /// Joins the cluster of `member`, with a new token.
    pub fn join(&self, member: &Machine, flags: &str) -> String {
        let token = member.insist("quorate token create");
        self.quorate(&format!("join {} {flags}", token.trim()))
    }

    /// Starts the enabled services, as a boot does. From now on, `systemctl reboot` stops all units
    /// in the real order, but not systemd itself.
    pub fn start_enabled(&self) {
        let unit = "[Unit]\nDefaultDependencies=no\nRequires=shutdown.target\nAfter=shutdown.target\n\
                    [Service]\nType=oneshot\nExecStart=/bin/true\n";
        self.write(
            "/etc/systemd/system/systemd-reboot.service",
            unit.as_bytes(),
        );
        self.insist("systemctl daemon-reload && systemctl start multi-user.target");
    }

    /// Waits for the end of a shutdown after [`Machine::start_enabled`].
    pub fn until_down(&self) {
        self.wait_for("systemctl is-active reboot.target");
    }

    /// Copies a folder of the peer programs to `/opt`.
    pub fn bring_peer(&self, folder: &str) {
        self.bring(
            &programs::peers_folder().join(folder),
            &format!("/opt/{folder}"),
        );
    }

    fn boot(number: usize, shared: Option<&Path>) -> Result<Machine, String> {
        static BOOTED: AtomicUsize = AtomicUsize::new(0);
        run(Command::new("unshare").args(["--mount", "--net", "--cgroup", "true"]))?;
        let mounts = std::fs::read_to_string("/proc/mounts").map_err(|why| why.to_string())?;
        let mut mounts = mounts.lines().map(|line| line.split(' '));
        let groups = mounts.find_map(|mut mount| {
            let place = mount.nth(1)?;
            (mount.next() == Some("cgroup2")).then_some(place)
        });
        let count = BOOTED.fetch_add(1, Ordering::Relaxed);
        let name = format!("quorate-machine-{}-{count}", std::process::id());
        let group = Path::new(groups.ok_or("no control groups of version 2")?).join(name);
        std::fs::create_dir(&group).map_err(|why| format!("{}: {why}", group.display()))?;
        let folder = tempfile::tempdir().map_err(|why| why.to_string())?;
        let log =
            std::fs::File::create(folder.path().join("boot.log")).map_err(|why| why.to_string())?;
        let files = folder.path().join("files");
        std::fs::create_dir(&files).map_err(|why| why.to_string())?;
        let script =
            programs::repository().join("crates/testing/conformance/tests/suites/machine/boot.sh");
        let child = Command::new(script)
            .args([&group, &files])
            .env("SHARED", shared.unwrap_or(Path::new("")))
            .stdin(Stdio::null())
            .stdout(log.try_clone().map_err(|why| why.to_string())?)
            .stderr(log)
            .spawn()
            .map_err(|why| why.to_string())?;
        let mut machine = Machine {
            number,
            child,
            systemd: String::new(),
            group,
            folder,
        };
        machine.wait_booted().map(|()| machine)
    }

    fn wait_booted(&mut self) -> Result<(), String> {
        let until = Instant::now() + TIMEOUT;
        let id = self.child.id();
        let children = format!("/proc/{id}/task/{id}/children");
        loop {
            let ended = self.child.try_wait().map_err(|why| why.to_string())?;
            if ended.is_some() || Instant::now() > until {
                let log = self.folder.path().join("boot.log");
                return Err(std::fs::read_to_string(log).unwrap_or_default());
            }
            self.systemd = std::fs::read_to_string(&children)
                .unwrap_or_default()
                .trim()
                .to_owned();
            let name = std::fs::read_to_string(format!("/proc/{}/comm", self.systemd));
            if name.is_ok_and(|name| name == "systemd\n")
                && self.run("systemctl is-system-running").status.success()
            {
                return Ok(());
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Runs a shell command on the machine.
    pub fn run(&self, command: &str) -> Output {
        let mut inside = self.command(command);
        inside.output().expect("nsenter runs")
    }

    /// The output of a command that must succeed.
    pub fn insist(&self, command: &str) -> String {
        insist(command, &self.run(command))
    }

    /// All that a command prints if it fails, as it must.
    pub fn refuse(&self, command: &str) -> String {
        let done = self.run(&format!("exec 2>&1; {command}"));
        let text = String::from_utf8_lossy(&done.stdout).into_owned();
        assert!(!done.status.success(), "{command}: succeeded\n{text}");
        text
    }

    /// Repeats a command until it succeeds.
    pub fn wait_for(&self, command: &str) {
        wait::until(TIMEOUT, command, || self.run(command).status.success());
    }

    /// Copies a file or folder of this machine.
    pub fn bring(&self, from: &Path, to: &str) {
        let mut copy = Command::new("cp");
        run(copy.arg("-aT").arg(from).arg(self.path(to))).expect("a copy");
    }

    /// The path at which the test sees a file of the machine.
    pub fn path(&self, inside: &str) -> PathBuf {
        format!("/proc/{}/root{inside}", self.systemd).into()
    }

    /// Moves the calling thread into the machine's network.
    pub fn enter_network(&self) {
        let file = std::fs::File::open(format!("/proc/{}/ns/net", self.systemd));
        move_into_link_name_space(file.expect("a namespace").as_fd(), None).expect("it enters");
    }

    /// Adds settings to `etcd.service`, as `systemctl edit` does.
    pub fn edit_service(&self, name: &str, settings: &str) {
        let path = format!("/etc/systemd/system/etcd.service.d/{name}.conf");
        self.write(&path, settings.as_bytes());
        self.insist("systemctl daemon-reload");
    }

    pub fn write(&self, path: &str, content: &[u8]) {
        let mut command = self.command(&format!("mkdir -p $(dirname {path}) && cat >{path}"));
        let mut child = command.stdin(Stdio::piped()).spawn().expect("nsenter runs");
        let mut input = child.stdin.take().expect("a pipe");
        std::io::Write::write_all(&mut input, content).expect("it reads");
        drop(input);
        assert!(child.wait().expect("it ends").success(), "{path}");
    }

    fn command(&self, command: &str) -> Command {
        let mut inside = Command::new("nsenter");
        inside.args([
            "--all",
            "--root",
            "--wd",
            "--target",
            &self.systemd,
            "sh",
            "-c",
            command,
        ]);
        inside
            .env_clear()
            .env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin")
            .env("HOME", "/root");
        inside
    }

    pub fn log(&self) -> String {
        self.insist("cat /var/log/etcd.log")
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!(
                "machine {}:\n{}",
                self.number,
                String::from_utf8_lossy(&self.run("tail -n 30 /var/log/etcd.log").stdout)
            );
        }
        let _ = self.child.kill();
        let _ = self.child.wait();
        // The last processes of the group may still be ending.
        let until = Instant::now() + TIMEOUT;
        let group = self.group.to_str().expect("UTF-8");
        while self.group.exists() && Instant::now() < until {
            let _ = Command::new("find")
                .args([group, "-depth", "-type", "d", "-exec", "rmdir", "{}", ";"])
                .output();
        }
    }
}

pub fn run(command: &mut Command) -> Result<(), String> {
    let done = command.output().map_err(|why| why.to_string())?;
    if done.status.success() {
        Ok(())
    } else {
        Err(String::from_utf8_lossy(&done.stderr).trim().to_owned())
    }
}

pub fn insist(what: &str, done: &Output) -> String {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let (out, errors) = (text(&done.stdout), text(&done.stderr));
    assert!(
        done.status.success(),
        "{what}: {}\n{out}{errors}",
        done.status
    );
    out
}
