//! One change to the host. An interruption leaves it either undone or complete.

use std::fmt;
use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _, lchown, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use cli::harmless;
use machine::atomic_file;
use machine::user::{User, group};

use super::dpkg;
use crate::local::contents::{Directory, HOME, LINK_TARGET, USER};

/// The status with which `timeout` reports that its command is still running.
const TIMED_OUT: i32 = 124;

pub(super) enum Step {
    AddGroup,
    AddUser,
    MakeDirectory(&'static Directory),
    /// Gives the root of a new file system the owner and mode of the directory that it covers.
    TakeOver(&'static Directory),
    Write {
        path: PathBuf,
        content: Vec<u8>,
        mode: u32,
        replaces: bool,
    },
    Link(&'static str),
    /// Makes dpkg refuse other packages that have this link's path.
    Reserve(&'static str),
    Release(&'static str),
    Remove(PathBuf),
    Reload,
    Restart(String),
    Stop(String),
}

impl fmt::Display for Step {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Step::AddGroup => write!(out, "create the group {USER}"),
            Step::AddUser => write!(out, "create the user {USER}"),
            Step::MakeDirectory(dir) => write!(out, "create {}/", dir.path),
            Step::TakeOver(dir) => write!(out, "give {}/ to the user {}", dir.path, dir.owner),
            Step::Write { path, replaces, .. } => {
                let verb = if *replaces { "replace" } else { "create" };
                write!(out, "{verb} {}", path.display())
            }
            Step::Link(path) => write!(out, "link {path} to {LINK_TARGET}"),
            Step::Reserve(path) => write!(out, "reserve {path} in dpkg"),
            Step::Release(path) => write!(out, "release {path} in dpkg"),
            Step::Remove(path) => write!(out, "remove {}", path.display()),
            Step::Reload => write!(out, "reload systemd's units"),
            Step::Restart(unit) => write!(out, "restart {unit}"),
            Step::Stop(unit) => write!(out, "stop {unit}"),
        }
    }
}

impl Step {
    pub(super) fn perform(&self) -> Result<(), String> {
        match self {
            Step::AddGroup => run("groupadd", &["--system", USER]).map(drop),
            Step::AddUser => add_user(),
            Step::MakeDirectory(dir) => make_directory(dir).map_err(explain),
            Step::TakeOver(dir) => take_over(dir).map_err(explain),
            Step::Write {
                path,
                content,
                mode,
                ..
            } => make_parent(path)
                .and_then(|()| atomic_file::write(path, &temporary(path), content, *mode))
                .map_err(explain),
            Step::Link(path) => symlink(LINK_TARGET, path).map_err(explain),
            Step::Reserve(path) => dpkg::divert("--add", path),
            Step::Release(path) => dpkg::divert("--remove", path),
            Step::Remove(path) => remove(path).map_err(explain),
            Step::Reload => run("systemctl", &["daemon-reload"]).map(drop),
            Step::Restart(unit) => restart(unit),
            Step::Stop(unit) => run("systemctl", &["stop", unit]).map(drop),
        }
    }
}

/// The name under which `path` is prepared. systemd and shells skip hidden files.
pub(super) fn temporary(path: &Path) -> PathBuf {
    let name = path.file_name().unwrap_or_default().display();
    path.with_file_name(format!(".{name}.quorate-install"))
}

/// A system program with untranslated output. After a plain `su`, `PATH` lacks the `sbin`s.
pub(super) fn tool(program: &str) -> Command {
    let mut command = Command::new(program);
    command.env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin");
    command.env("LC_ALL", "C").env("SYSTEMD_COLORS", "0");
    command
}

/// The standard output of a system program, or the reason for its failure.
pub(super) fn run(program: &str, args: &[&str]) -> Result<String, String> {
    let done = tool(program).args(args).output();
    let done = done.map_err(|why| format!("cannot run {program}: {why}"))?;
    if !done.status.success() {
        let why = harmless(String::from_utf8_lossy(&done.stderr).trim());
        return Err(format!("{program} failed ({}): {why}", done.status));
    }
    Ok(String::from_utf8_lossy(&done.stdout).into_owned())
}

fn add_user() -> Result<(), String> {
    #[rustfmt::skip]
    let args = [
        "--system", "--gid", USER, "--home-dir", HOME, "--no-create-home",
        "--shell", "/usr/sbin/nologin", "--comment", "etcd and Quorate", USER,
    ];
    run("useradd", &args).map(drop)
}

fn make_parent(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), fs::create_dir_all)
}

/// The directory appears with its owner, because a later run leaves an existing one alone.
fn make_directory(dir: &Directory) -> io::Result<()> {
    let (uid, gid) = owner_of(dir)?;
    let path = Path::new(dir.path);
    let prepared = temporary(path);

    make_parent(path)?;
    DirBuilder::new().mode(dir.mode).create(&prepared)?;
    lchown(&prepared, Some(uid), Some(gid))?;
    Ok(atomic_file::rename(&prepared, path)?)
}

/// The owner changes last, because a later run leaves another user's directory alone.
fn take_over(dir: &Directory) -> io::Result<()> {
    let (uid, gid) = owner_of(dir)?;
    fs::set_permissions(dir.path, fs::Permissions::from_mode(dir.mode))?;
    lchown(dir.path, Some(uid), Some(gid))
}

/// The IDs of the user and the group.
fn owner_of(dir: &Directory) -> io::Result<(u32, u32)> {
    let (user, gid) = User::named(dir.owner)
        .zip(group(dir.owner))
        .ok_or_else(|| io::Error::other(format!("unknown user or group {}", dir.owner)))?;
    Ok((user.uid.as_raw(), gid.as_raw()))
}

/// Never deletes the content of a directory.
fn remove(path: &Path) -> io::Result<()> {
    if path.symlink_metadata()?.is_dir() {
        fs::remove_dir(path)
    } else {
        fs::remove_file(path)
    }
}

/// A member is ready only when a majority of its cluster runs, so the wait has a limit.
fn restart(unit: &str) -> Result<(), String> {
    let args = ["10", "systemctl", "restart", unit];
    let done = tool("timeout").args(args).output();
    let done = done.map_err(|why| format!("{unit} was not restarted: timeout: {why}"))?;
    match done.status.code() {
        Some(0) => Ok(()),
        Some(TIMED_OUT) => {
            eprintln!(
                "{unit} is still starting: it is loading its data or waiting for other members. \
                 See: journalctl -u {unit}"
            );
            Ok(())
        }
        _ => Err(format!("{unit} did not start; see `journalctl -u {unit}`")),
    }
}

fn explain(why: io::Error) -> String {
    if why.kind() == ErrorKind::ReadOnlyFilesystem {
        return "the file system is read-only (`--dir DIR` runs `init` and `join` without an \
                installation)"
            .into();
    }
    why.to_string()
}
