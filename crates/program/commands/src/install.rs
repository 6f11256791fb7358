//! `quorate install` and `quorate uninstall`: the package's work, done by the binary itself.
//!
//! ```text
//!   contents + conflicts + this host --> plan --> steps
//! ```
//!
//! The files get the package's own paths. A package therefore overwrites all of them, and leaves no
//! copy that could shadow it. Each step is atomic, and a plan holds only the steps that the host
//! still needs, so a second run completes an interrupted one.

mod conflicts;
mod dpkg;
mod plan;
mod step;

use std::fs::{self, File, TryLockError};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use cli::flags::{Given as _, switch};
use cli::{CommandError, path_error, say};
use machine::executable::Executable;

use self::step::Step;
use crate::local::contents::{self, BINARY, LINKS, MEMBER_UNIT};
use crate::table::{Action, Invocation, Row, Syntax};

const LOCK: &str = "/run/quorate-install.lock";
/// Exists while services may still run replaced files. A reboot ends that, and also deletes this.
const UNFINISHED: &str = "/run/quorate-install.unfinished";
const DRY_RUN: &str = "Nothing was changed, because this is a dry run.";

pub(crate) const INSTALL: Row = Row {
    name: "install",
    summary: "Install or upgrade this binary and its services",
    description: "\
Copies this binary to `/usr/bin/quorate`, with the links `etcd`, `etcdctl` and `etcdutl`. It also
creates the user `etcd`, its directories, the systemd units and `/etc/etcd/etcd.conf`, as the package
does. It enables and starts nothing: `quorate init` and `quorate join` do that.

To upgrade, run the new binary's `install`. It keeps the configuration and restarts the services that
are running, waiting up to 10 seconds for each. If it is interrupted, run it again.

It refuses to replace a package's files or an installed etcd. Until `quorate uninstall`, dpkg
refuses to install Debian's packages of etcd. Quorate's package can take over at any time.",
    examples: &[
        ("Install or upgrade", "quorate install"),
        ("List the changes first", "quorate install --dry-run"),
    ],
    action: Action::Run(install),
    ..SHARED
};

pub(crate) const UNINSTALL: Row = Row {
    name: "uninstall",
    summary: "Remove what `install` has set up, except data and configuration",
    description: "\
Disables and stops the services, and deletes their units, the links and `/usr/bin/quorate`. The data,
the logs, `/etc/etcd` and the user `etcd` stay. So does any file of a package or of etcd. If it is
interrupted, run it again.

A member stays in its cluster, and counts as failed there. To remove it, run `quorate leave` first.",
    examples: &[("Remove the program", "quorate uninstall")],
    action: Action::Run(uninstall),
    ..SHARED
};

const SHARED: Row = Row {
    flags: || vec![switch("dry-run", "list the changes without making them")],
    exit_statuses: &[
        (0, "Success"),
        (
            1,
            "The command failed or was refused; correct the cause and run it again",
        ),
        (2, "Invalid command line"),
    ],
    usage_status: 2,
    syntax: Syntax::Strict,
    ..Row::DEFAULT
};

fn install(call: &Invocation<'_>) -> Result<(), CommandError> {
    let systemctl = ["/usr/bin/systemctl", "/bin/systemctl"];
    if !systemctl.iter().any(|path| Path::new(path).exists()) {
        let why = "this host has no systemd. Copy the binary to a directory in PATH, and pass \
                   --dir DIR to `quorate init` or `quorate join`";
        return Err(why.to_owned().into());
    }
    let lock = lock(call, "install")?;
    if let Some(conflict) = conflicts::find()?.iter().find(|it| it.prevents_install()) {
        return Err(conflict.refusal().into());
    }

    if let Some(text) = config::build_warning() {
        eprintln!("warning: {text}");
    }

    let is_upgrade = contents::unit_path(MEMBER_UNIT).exists();
    let steps = plan::install(own_binary()?, Path::new(UNFINISHED).exists())?;
    carry_out(&steps, lock.as_ref())?;
    for path in shadowing_programs() {
        eprintln!(
            "warning: a shell may run {} instead of the installed program; delete it",
            path.display()
        );
    }

    let version = env!("CARGO_PKG_VERSION");
    if steps.is_empty() {
        say!("Quorate {version} is already installed.");
    } else if lock.is_none() {
        say!("{DRY_RUN}");
    } else if is_upgrade {
        say!("Installed Quorate {version}.");
    } else if plan::has_data() {
        say!("Installed Quorate {version}. To start the member: systemctl enable --now etcd");
    } else {
        say!("Installed Quorate {version}. Next, run `quorate init` or `quorate join TOKEN`.");
    }
    Ok(())
}

fn uninstall(call: &Invocation<'_>) -> Result<(), CommandError> {
    let lock = lock(call, "uninstall")?;
    let conflicts = conflicts::find()?;
    if let Some(package) = conflicts.iter().find_map(|found| found.package_of(BINARY)) {
        return Err(format!(
            "{BINARY} belongs to the package {package}; remove that with apt, dnf or yum"
        )
        .into());
    }

    let steps = plan::uninstall(&conflicts)?;
    if steps.is_empty() {
        say!("Quorate is not installed.");
        return Ok(());
    }
    for conflict in &conflicts {
        eprintln!("Not changed: {conflict}.");
    }
    carry_out(&steps, lock.as_ref())?;
    if lock.is_none() {
        say!("{DRY_RUN}");
    } else {
        say!("Uninstalled Quorate. The data, the logs, /etc/etcd and the user etcd remain.");
    }
    Ok(())
}

/// Excludes a concurrent run. `None` for a dry run, which needs no privileges.
fn lock(call: &Invocation<'_>, name: &str) -> Result<Option<File>, String> {
    if call.given.is_on("dry-run") {
        return Ok(None);
    }
    if !rustix::process::geteuid().is_root() {
        return Err(format!(
            "`quorate {name}` requires root; use sudo, or --dry-run to list the changes"
        ));
    }

    let failed = |why| path_error("lock", LOCK.as_ref(), &why);
    let mut options = File::options();
    options.create(true).append(true).mode(0o600);
    let file = options.open(LOCK).map_err(failed)?;
    match file.try_lock() {
        Ok(()) => Ok(Some(file)),
        Err(TryLockError::WouldBlock) => {
            Err("another `quorate install` or `quorate uninstall` is running".into())
        }
        Err(TryLockError::Error(why)) => Err(failed(why)),
    }
}

fn own_binary() -> Result<Vec<u8>, String> {
    let program = Executable::find().map_err(|why| format!("cannot find this binary: {why}"))?;
    if let Some(loader) = program.loader() {
        return Err(format!(
            "nothing was changed, because this binary was started through {}, and the services \
             would start it directly. Run it directly too. If this host's glibc is too old for \
             that, use the static build: see docs/deploy/install.md",
            loader.display()
        ));
    }
    program
        .read()
        .map_err(|why| format!("cannot read this binary: {why}"))
}

/// Prints each step, and performs it unless this is a dry run.
fn carry_out(steps: &[Step], lock: Option<&File>) -> Result<(), String> {
    if lock.is_none() || steps.is_empty() {
        for step in steps {
            say!("{step}");
        }
        return Ok(());
    }

    cli::output::ignore_errors();
    // With root's own umask, the user etcd might be unable to run the binary.
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
    let marker = Path::new(UNFINISHED);
    File::create(marker).map_err(|why| path_error("create", marker, &why))?;

    let mut failed_restarts = Vec::new();
    for step in steps {
        say!("{step}");
        match step.perform() {
            Ok(()) => {}
            // One broken service must not keep the others on the old binary.
            Err(why) if matches!(step, Step::Restart(_)) => failed_restarts.push(why),
            Err(why) => {
                return Err(format!(
                    "cannot {step}: {why}. Correct that, and run this command again"
                ));
            }
        }
    }

    fs::remove_file(marker).map_err(|why| path_error("remove", marker, &why))?;
    if failed_restarts.is_empty() {
        return Ok(());
    }
    Err(format!(
        "the files are installed, but {}",
        failed_restarts.join(", and ")
    ))
}

/// Other programs with our names that precede `/usr/bin` in this or the usual `PATH`.
fn shadowing_programs() -> Vec<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let earlier = std::env::split_paths(&path).take_while(|dir| dir != Path::new("/usr/bin"));
    let dirs = earlier.chain(["/usr/local/sbin".into(), "/usr/local/bin".into()]);

    let mut found = Vec::new();
    for dir in dirs.filter(|dir| dir.is_absolute()) {
        for installed in [BINARY].iter().chain(LINKS).map(Path::new) {
            let other = dir.join(installed.file_name().unwrap_or_default());
            let target = other.canonicalize();
            if target.is_ok_and(|target| target != Path::new(BINARY)) && !found.contains(&other) {
                found.push(other);
            }
        }
    }
    found
}
