//! Compares this host with the contents of an installation, and lists the missing steps.

use std::ffi::OsString;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use machine::user::{User, group};

use super::conflicts::Conflict;
use super::dpkg;
use super::step::{Step, run, temporary};
use crate::local::agent::{RESOLVED_CONF, RESOLVED_UNIT};
use crate::local::contents::{
    BINARY, DIRECTORIES, HOME, LINKS, LOCAL_UNITS, MEMBER_UNIT, UNITS, USER, default_conf,
    unit_path,
};
use crate::local::installation::SERVICE_CONF;
use crate::local::unit::has_systemd;
use crate::local::user::is_unused;

/// The data directory of Debian's package, in [`HOME`].
const DEBIAN_DATA: &str = "default";
/// systemd restarts it with the agent.
const LEAVE_UNIT: &str = "quorate-leave.service";

/// `is_unfinished`: an interrupted run may have replaced files without restarting the services.
pub(super) fn install(binary: Vec<u8>, is_unfinished: bool) -> Result<Vec<Step>, String> {
    let mut steps = leftovers();
    if group(USER).is_none() {
        steps.push(Step::AddGroup);
    }
    if User::named(USER).is_none() {
        steps.push(Step::AddUser);
    }
    for dir in DIRECTORIES {
        let path = Path::new(dir.path);
        if !path.is_dir() {
            steps.push(Step::MakeDirectory(dir));
        } else if dir.owner == USER && is_unused(path) {
            // Only systemd 235 and later do this when they start the service.
            steps.push(Step::TakeOver(dir));
        }
    }

    // The file precedes the units. If it is missing beside them, the operator has deleted it.
    if !is_present(SERVICE_CONF) && !is_present(unit_path(MEMBER_UNIT)) {
        let has_own_unit = Path::new(LOCAL_UNITS).join(MEMBER_UNIT).is_file();
        let text = default_conf(!has_data() && !has_own_unit);
        steps.extend(write(SERVICE_CONF.into(), text.into(), 0o644));
    }

    let binary = write(BINARY.into(), binary, 0o755);
    let units = UNITS.iter();
    let units = units.filter_map(|unit| write(unit_path(unit.name), unit.text.into(), 0o644));
    let units: Vec<_> = units.collect();
    let needs_restart = is_unfinished || binary.is_some() || !units.is_empty();

    let links = LINKS.iter().copied().filter(|link| !is_present(link));
    steps.extend(binary);
    steps.extend(links.map(Step::Link));
    steps.extend(units);
    steps.extend(dpkg::protect()?);
    if needs_restart && has_systemd() {
        steps.push(Step::Reload);
        for unit in UNITS.iter().filter(|unit| unit.name != LEAVE_UNIT) {
            steps.extend(running(unit.name)?.into_iter().map(Step::Restart));
        }
    }
    Ok(steps)
}

pub(super) fn uninstall(conflicts: &[Conflict]) -> Result<Vec<Step>, String> {
    let is_ours = |path: &PathBuf| is_present(path) && !conflicts.iter().any(|it| it.is_at(path));
    let owns_member = !conflicts.iter().any(Conflict::concerns_member);
    let units = UNITS.iter().map(|unit| unit_path(unit.name));
    let units: Vec<_> = units.filter(is_ours).collect();
    // The binary goes last, so that an interrupted run can be repeated.
    let programs = LINKS.iter().chain([&BINARY]).map(PathBuf::from);
    let programs: Vec<_> = programs.filter(is_ours).collect();

    let mut steps = leftovers();
    steps.extend(dpkg::release()?);
    if units.is_empty() && programs.is_empty() {
        return Ok(steps);
    }
    if is_present(RESOLVED_CONF) {
        steps.push(Step::Remove(RESOLVED_CONF.into()));
        steps.extend(running(RESOLVED_UNIT)?.into_iter().map(Step::Restart));
    }
    for unit in UNITS {
        if unit.name != MEMBER_UNIT || owns_member {
            steps.extend(enabling_links(unit.name).into_iter().map(Step::Remove));
            steps.extend(running(unit.name)?.into_iter().map(Step::Stop));
        }
    }
    steps.extend(units.into_iter().map(Step::Remove));
    steps.extend(has_systemd().then_some(Step::Reload));
    steps.extend(programs.into_iter().map(Step::Remove));
    Ok(steps)
}

/// Whether a member has run on this host, as in `is_new_member` of `service.sh`.
pub(super) fn has_data() -> bool {
    home_entries().any(|name| name != "lost+found")
}

/// Whether Quorate has been set up on this host, and [`HOME`] has more than Debian's data directory.
pub(super) fn has_own_data() -> bool {
    // Red Hat's package of etcd has the same file of options.
    let is_own_conf = fs::read_to_string(SERVICE_CONF).is_ok_and(|text| text.contains("quorate"));
    let mut own_units = UNITS.iter().filter(|unit| unit.name != MEMBER_UNIT);
    let was_set_up = is_own_conf || own_units.any(|unit| is_present(unit_path(unit.name)));
    was_set_up && home_entries().any(|name| name != "lost+found" && name != DEBIAN_DATA)
}

fn home_entries() -> impl Iterator<Item = OsString> {
    let entries = fs::read_dir(HOME).into_iter().flatten().flatten();
    entries.map(|entry| entry.file_name())
}

/// Also true for a dangling link.
fn is_present(path: impl AsRef<Path>) -> bool {
    path.as_ref().symlink_metadata().is_ok()
}

/// The step that writes a file, unless it is already correct.
fn write(path: PathBuf, content: Vec<u8>, mode: u32) -> Option<Step> {
    let found = path.symlink_metadata().ok();
    let is_correct = found.as_ref().is_some_and(|found| {
        found.is_file()
            && found.uid() == 0
            && found.mode() & 0o7777 == mode
            && found.len() == content.len() as u64
            && fs::read(&path).is_ok_and(|old| old == content)
    });
    (!is_correct).then_some(Step::Write {
        path,
        content,
        mode,
        replaces: found.is_some(),
    })
}

/// Removes the temporary files and directories of an interrupted run.
fn leftovers() -> Vec<Step> {
    let fixed = DIRECTORIES.iter().map(|dir| dir.path);
    let fixed = fixed.chain([SERVICE_CONF, BINARY]).map(PathBuf::from);
    let all = fixed.chain(UNITS.iter().map(|unit| unit_path(unit.name)));
    let found = all
        .map(|path| temporary(&path))
        .filter(|path| is_present(path));
    found.map(Step::Remove).collect()
}

/// The running instances of a unit, including those that wait for a quorum or a restart.
fn running(unit: &str) -> Result<Vec<String>, String> {
    if !has_systemd() || !(is_present(BINARY) || is_present(unit_path(unit))) {
        return Ok(Vec::new());
    }
    let pattern = unit.replace("@.", "@*.");
    let states = "--state=active,activating,reloading";
    let args = [
        "list-units",
        "--full",
        "--plain",
        "--no-legend",
        states,
        &pattern,
    ];
    let listing = run("systemctl", &args)?;

    let lines = listing.lines();
    let names = lines.filter_map(|line| line.split(' ').find(|word| word.ends_with(".service")));
    Ok(names.map(str::to_owned).collect())
}

/// The links that `systemctl enable` has made for a unit or its instances.
fn enabling_links(unit: &str) -> Vec<PathBuf> {
    let entries = |dir: &Path| {
        let entries = fs::read_dir(dir).into_iter().flatten().flatten();
        entries.map(|entry| entry.path()).collect::<Vec<_>>()
    };
    let mut dirs = entries(LOCAL_UNITS.as_ref());
    dirs.retain(|dir| dir.extension().is_some_and(|kind| kind == "wants"));

    let mut links: Vec<_> = dirs.iter().flat_map(|dir| entries(dir)).collect();
    links.retain(|link| fs::read_link(link).is_ok_and(|target| target.ends_with(unit)));
    links.sort();
    links
}
