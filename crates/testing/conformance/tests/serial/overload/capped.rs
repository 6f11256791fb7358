//! A member under a memory limit.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::Command;

use conformance::programs::Program;
use conformance::server::{Launch, Server, free_ports};
use conformance::wait;
use rustix::process::Signal;

use super::TIMEOUT;
use super::loads::put;

/// The name of an unlimited cgroup below a [`Group`].
const CHILD: &str = "child";

pub struct Capped {
    pub server: Server,
    limit: u64,
    /// Dropped after the server.
    group: Option<Group>,
}

impl Capped {
    pub fn start(program: &Program) -> Capped {
        Capped::within(program, 256 << 20, |launch| launch)
    }

    /// A member that may have `limit` bytes, with further settings. Without a cgroup the member
    /// gets `--memory-limit`. [`Capped::check`] verifies the peak in both cases.
    pub fn within(program: &Program, limit: u64, set: impl FnOnce(Launch) -> Launch) -> Capped {
        Capped::launch(program, limit, |launch| set(launch).start())
    }

    /// The same for a process that `start` launches in its own way.
    pub fn launch(program: &Program, limit: u64, start: impl FnOnce(Launch) -> Server) -> Capped {
        let group = Group::new(limit);
        let launch = match &group {
            Some(Group(folder)) => {
                let enter = format!("echo $$ >{}/cgroup.procs", folder.display());
                behind(&enter, program)
            }
            None => Launch::new(program).flags([format!("--memory-limit={limit}")]),
        };
        Capped {
            server: start(launch),
            limit,
            group,
        }
    }

    /// A gRPC proxy in front of `member`, and its address.
    pub fn proxy(program: &Program, member: &Server, limit: u64) -> (Capped, SocketAddr) {
        let proxy = SocketAddr::from(([127, 0, 0, 1], free_ports::<1>()[0]));
        let capped = Capped::launch(program, limit, |launch| {
            let launch = launch.bare().flags(["grpc-proxy", "start"]);
            let endpoints = format!("--endpoints={}", member.address());
            launch
                .flags([endpoints, format!("--listen-addr={proxy}")])
                .spawn()
        });
        assert!(capped.has_cgroup(), "this user cannot create a cgroup");
        wait::until(TIMEOUT, "the proxy serves", || put(proxy, "key", 1).is_ok());
        (capped, proxy)
    }

    /// Whether the kernel enforces the limit.
    pub fn has_cgroup(&self) -> bool {
        self.group.is_some()
    }

    /// A member whose only limit is that of a parent cgroup, which it cannot see, as in a container.
    /// `None` without cgroup v1 or the permission to create a group.
    pub fn below_hidden_parent(program: &Program, limit: u64) -> Option<Capped> {
        let group = Group::new(limit).filter(|it| it.0.join("memory.limit_in_bytes").exists())?;
        let child = group.0.join(CHILD);
        fs::create_dir(&child).ok()?;
        let mount = format!("mount --bind {child:?} /sys/fs/cgroup/memory && exec \"$0\" \"$@\"");
        let enter = format!(
            "echo $$ >{child:?}/cgroup.procs && exec unshare --mount /bin/sh -c '{mount}' \"$0\" \"$@\""
        );
        Some(Capped {
            server: behind(&enter, program).start(),
            limit,
            group: Some(group),
        })
    }

    /// A shell that runs `script` in the member's cgroup.
    pub fn neighbor(&self, script: &str) -> Command {
        let Group(folder) = self
            .group
            .as_ref()
            .expect("this user cannot create a cgroup");
        let mut shell = Command::new("/bin/sh");
        shell.args([
            "-c",
            &format!("echo $$ >{folder:?}/cgroup.procs && {script}"),
        ]);
        shell
    }

    /// The most memory that this process has had, in bytes.
    pub fn peak(&self) -> u64 {
        // The kernel can take back the pages of the program's file.
        let of_files = self.server.memory_kib("RssFile:").expect("it runs");
        (self.server.peak_kib() - of_files) << 10
    }

    /// Checks that it runs, and has always kept to the limit.
    pub fn check(&mut self) {
        assert!(self.server.is_running(), "{}", self.server.log());
        let peak = self.peak();
        assert!(peak < self.limit, "{} MiB", peak >> 20);
    }

    pub fn restart(&mut self, signal: Signal) {
        self.check();
        self.server.stop(signal).expect("it stops");
        self.server.start_again().expect("it starts again");
        self.check();
    }
}

/// Starts the program from a shell, after a command.
fn behind(command: &str, program: &Program) -> Launch {
    let first = Program {
        name: program.name.clone(),
        path: "/bin/sh".into(),
    };
    let script = format!("{command} && exec \"$0\" \"$@\"");
    let rest = ["-c", &script, program.path.to_str().expect("a path")];
    Launch::new(&first).before(rest.iter().map(ToString::to_string))
}

/// The nearest cgroup whose children can have a memory limit, and the file that sets the limit.
fn parent_group() -> Option<(PathBuf, &'static str)> {
    let groups = fs::read_to_string("/proc/self/cgroup").ok()?;
    let path = |mark| {
        groups
            .lines()
            .find_map(|line| Some(line.split_once(mark)?.1))
    };
    if let Some(own) = path(":memory:") {
        let own = format!("/sys/fs/cgroup/memory{own}");
        return Some((own.into(), "memory.limit_in_bytes"));
    }

    // In cgroup v2, only the root can both contain processes and limit its children.
    let own = PathBuf::from(format!("/sys/fs/cgroup{}", path("0::")?));
    let parent = own.ancestors().find(|group| {
        fs::read_to_string(group.join("cgroup.subtree_control"))
            .is_ok_and(|names| names.split_whitespace().any(|name| name == "memory"))
    })?;
    Some((parent.into(), "memory.max"))
}

/// A cgroup with a memory limit.
struct Group(PathBuf);

impl Group {
    fn new(limit: u64) -> Option<Group> {
        let (parent, limit_file) = parent_group()?;
        let name = format!(
            "quorate-{}-{:?}",
            std::process::id(),
            std::thread::current().id()
        );
        let folder = parent.join(name.replace(['(', ')'], ""));
        fs::create_dir(&folder).ok()?;

        let group = Group(folder);
        let file = Some(group.0.join(limit_file)).filter(|file| file.exists())?;
        fs::write(file, limit.to_string()).ok()?;
        // Swap would hide an excess. A kernel has at most one of these files.
        for file in ["memory.swap.max", "memory.swappiness"] {
            let _ = fs::write(group.0.join(file), "0");
        }
        Some(group)
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        let _ = fs::remove_dir(self.0.join(CHILD));
        let _ = fs::remove_dir(&self.0);
    }
}

/// A file that the member takes for `memory.high` of its control group.
pub struct MemoryHigh(tempfile::TempDir);

impl MemoryHigh {
    pub fn set(&self, bytes: u64) {
        let new = self.0.path().join("new");
        fs::write(&new, format!("{bytes}\n")).expect("written");
        fs::rename(new, self.0.path().join("memory.high")).expect("renamed");
    }

    /// A script that runs the program under this limit.
    pub fn around(&self, program: &Program) -> Program {
        let (folder, path) = (self.0.path(), self.0.path().join("limited"));
        let script = format!(
            "#!/bin/sh\nexec unshare --mount /bin/sh -c 'mount --bind {folder:?} /sys/fs/cgroup && exec \"$0\" \"$@\"' {:?} \"$@\"\n",
            program.path
        );
        fs::write(&path, script).expect("written");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).expect("its mode");
        let name = program.name.clone();
        Program { name, path }
    }
}

/// A member that sees a folder of the test as its control groups. So the limit can be set far
/// below its use, and on a machine with the older version too.
pub fn memory_high(program: &Program, bytes: u64) -> Result<(Launch, MemoryHigh), String> {
    let probe = Command::new("unshare").args(["--mount", "true"]).status();
    if !probe.is_ok_and(|status| status.success()) {
        return Err("this user may not make a mount namespace".to_owned());
    }
    let high = MemoryHigh(tempfile::tempdir().expect("a folder"));
    high.set(bytes);
    Ok((Launch::new(&high.around(program)), high))
}
