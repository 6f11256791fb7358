//! A member under a memory limit.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::Command;

use conformance::programs::Program;
use conformance::server::{Launch, Server};
use rustix::process::Signal;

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
        let group = Group::new(limit);
        let launch = match &group {
            Some(Group(folder)) => {
                let enter = format!("echo $$ >{}/cgroup.procs", folder.display());
                behind(&enter, program)
            }
            None => Launch::new(program).flags([format!("--memory-limit={limit}")]),
        };
        Capped {
            server: set(launch).start(),
            limit,
            group,
        }
    }

    /// Whether the kernel enforces the limit.
    pub fn has_cgroup(&self) -> bool {
        self.group.is_some()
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

/// The folder of this process in the hierarchy with the memory controller, and whether that is of
/// version 1.
fn own_group() -> Option<(PathBuf, bool)> {
    let groups = fs::read_to_string("/proc/self/cgroup").ok()?;
    let path = |mark| {
        groups
            .lines()
            .find_map(|line| Some(line.split_once(mark)?.1))
    };
    Some(match path(":memory:") {
        Some(path) => (format!("/sys/fs/cgroup/memory{path}").into(), true),
        None => (format!("/sys/fs/cgroup{}", path("0::")?).into(), false),
    })
}

/// A control group below that of this process.
struct Group(PathBuf);

impl Group {
    fn new(limit: u64) -> Option<Group> {
        let (own, is_old) = own_group()?;
        let name = format!(
            "quorate-{}-{:?}",
            std::process::id(),
            std::thread::current().id()
        );
        let folder = own.join(name.replace(['(', ')'], ""));
        fs::create_dir(&folder).ok()?;
        let group = Group(folder);
        let file = if is_old {
            "memory.limit_in_bytes"
        } else {
            "memory.max"
        };
        let file = Some(group.0.join(file)).filter(|file| file.exists())?;
        fs::write(file, limit.to_string()).ok()?;
        Some(group)
    }
}

impl Drop for Group {
    fn drop(&mut self) {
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
