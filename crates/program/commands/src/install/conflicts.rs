//! Finds the files and services that belong to a package or to etcd, and must not be changed.

use std::fmt;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::Output;

use cli::harmless;

use super::dpkg::DEBIAN_OPTIONS;
use super::plan::{has_data, has_own_data};
use super::step::tool;
use crate::local::contents::{
    BINARY, HOME, LINK_TARGET, LINKS, MEMBER_UNIT, SERVER_LINK, UNITS, unit_path,
};
use crate::local::unit::Unit;

/// The other places that can define `etcd.service`.
const OTHER_DEFINITIONS: [&str; 5] = [
    "/etc/systemd/system/etcd.service",
    "/run/systemd/system/etcd.service",
    "/usr/local/lib/systemd/system/etcd.service",
    "/lib/systemd/system/etcd.service",
    "/etc/init.d/etcd",
];

pub(super) enum Conflict {
    /// A file, and the package that owns it.
    Package(PathBuf, String),
    /// Another program or unit is at one of our paths.
    File(PathBuf),
    /// A definition of `etcd.service` that runs another program.
    Definition(PathBuf),
    /// `etcd.service` is running, although Quorate is not installed.
    Running,
}

impl Conflict {
    pub(super) fn is_at(&self, wanted: &Path) -> bool {
        matches!(self, Conflict::Package(path, _) | Conflict::File(path) if path == wanted)
    }

    pub(super) fn package_of(&self, wanted: &str) -> Option<&str> {
        match self {
            Conflict::Package(_, name) if self.is_at(wanted.as_ref()) => Some(name),
            _ => None,
        }
    }

    /// Whether `etcd.service` is therefore not ours to stop.
    pub(super) fn concerns_member(&self) -> bool {
        matches!(self, Conflict::Definition(_) | Conflict::Running)
            || self.is_at(SERVER_LINK.as_ref())
            || self.is_at(&unit_path(MEMBER_UNIT))
    }

    /// A package that was removed still has its options. They matter only beside etcd's data.
    pub(super) fn prevents_install(&self) -> bool {
        !self.is_at(DEBIAN_OPTIONS.as_ref()) || has_data() && !has_own_data()
    }

    /// The error of `install`. No remedy deletes data.
    pub(super) fn refusal(&self) -> String {
        const MIGRATE: &str = "To replace etcd and keep its data, see docs/migrate/migration.md";
        const REMOVE: &str = "remove the package with `apt remove` or `dnf remove`, and run this \
            command again. Do not purge etcd-server before that: it would delete /var/lib/etcd";
        let remedy = match self {
            Conflict::Package(_, name) if name == "quorate" => {
                "Upgrade with a newer package, or remove the package first".to_owned()
            }
            Conflict::Package(..) if has_own_data() => {
                format!("{HOME} has a member's data. To run that member with Quorate, {REMOVE}")
            }
            Conflict::Package(..) => format!(
                "{MIGRATE}: Quorate's package does that. To start without that data, stop etcd, \
                 move the contents of {HOME} elsewhere, {REMOVE}"
            ),
            Conflict::File(_) | Conflict::Definition(_) => {
                format!("{MIGRATE}. Otherwise move that file away")
            }
            Conflict::Running => format!("{MIGRATE}. Otherwise run `systemctl stop etcd`"),
        };
        format!("nothing was changed, because {self}. {remedy}")
    }
}

impl fmt::Display for Conflict {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Conflict::Package(path, name) => {
                write!(out, "{} belongs to the package {name}", path.display())
            }
            Conflict::File(path) => write!(out, "{} was not installed by Quorate", path.display()),
            Conflict::Definition(path) => {
                write!(out, "{} does not run {SERVER_LINK}", path.display())
            }
            Conflict::Running => write!(out, "{MEMBER_UNIT} is running another program"),
        }
    }
}

pub(super) fn find() -> Result<Vec<Conflict>, String> {
    let links: Vec<_> = LINKS.iter().map(PathBuf::from).collect();
    let units = UNITS.iter().map(|unit| unit_path(unit.name));
    let mut paths = vec![PathBuf::from(BINARY)];
    paths.extend(links.iter().cloned().chain(units));
    paths.push(DEBIAN_OPTIONS.into());
    paths.retain(|path| path.symlink_metadata().is_ok());

    let mut found = owned_by_debs(&paths)?;
    found.extend(owned_by_rpms(&paths)?);

    // A file that is named after Quorate is ours. One with a name of etcd needs evidence.
    let member_unit = unit_path(MEMBER_UNIT);
    for path in paths {
        let is_foreign = if links.contains(&path) {
            !fs::read_link(&path)
                .is_ok_and(|to| [LINK_TARGET, BINARY].map(Path::new).contains(&&*to))
        } else {
            path == member_unit && !text_of(&path).contains("\nDescription=Quorate")
        };
        if is_foreign && !found.iter().any(|known| known.is_at(&path)) {
            found.push(Conflict::File(path));
        }
    }

    let definitions = OTHER_DEFINITIONS.iter().map(PathBuf::from);
    let foreign = definitions.filter(|path| runs_another_program(&text_of(path)));
    found.extend(foreign.map(Conflict::Definition));

    let is_installed = member_unit.exists() || Path::new(BINARY).exists();
    if !is_installed && Unit::find().is_some_and(|unit| unit.is_active()) {
        found.push(Conflict::Running);
    }
    Ok(found)
}

/// Empty if the file is missing, or masks a unit.
fn text_of(path: &Path) -> String {
    machine::text_file::decode(&machine::text_file::read(path).unwrap_or_default())
}

/// A copy that `systemctl edit --full` has made of our unit still runs our binary.
fn runs_another_program(definition: &str) -> bool {
    let lines = definition.lines().map(str::trim_start);
    let mut words = lines
        .filter(|line| !line.starts_with(['#', ';']))
        .flat_map(|line| line.split([' ', '\t', '=', '"', '\'', '\\']))
        .map(|word| word.trim_start_matches(['-', '@', '+', '!', ':']));
    !definition.is_empty() && !words.any(|word| word == SERVER_LINK || word == BINARY)
}

fn owned_by_debs(paths: &[PathBuf]) -> Result<Vec<Conflict>, String> {
    if paths.is_empty() {
        return Ok(Vec::new());
    }
    // dpkg does not know that /lib may be a link to /usr/lib.
    let in_lib = |path: &Path| Some(Path::new("/lib").join(path.strip_prefix("/usr/lib").ok()?));
    let aliases = paths.iter().filter_map(|path| in_lib(path));
    let asked: Vec<_> = paths.iter().cloned().chain(aliases).collect();
    // Status 1 means that some path has no owner.
    let is_answer = |done: &Output| matches!(done.status.code(), Some(0 | 1));
    let Some(done) = query("dpkg-query", &["--search"], &asked, is_answer)? else {
        return Ok(Vec::new());
    };

    let listing = String::from_utf8_lossy(&done.stdout);
    let lines = listing.lines().filter(|line| !line.contains("diversion "));
    let owners: Vec<_> = lines.filter_map(|line| line.split_once(": ")).collect();
    let owned = paths.iter().filter_map(|path| {
        let is_same = |file: &Path| file == path || in_lib(path).as_deref() == Some(file);
        let (name, _) = owners.iter().find(|(_, file)| is_same(Path::new(file)))?;
        Some(Conflict::Package(path.clone(), harmless(name)))
    });
    Ok(owned.collect())
}

fn owned_by_rpms(paths: &[PathBuf]) -> Result<Vec<Conflict>, String> {
    let flags = ["--query", "--queryformat", "%{NAME} ", "--file"];
    let is_answer = |done: &Output| {
        done.status.success() || String::from_utf8_lossy(&done.stdout).contains("is not owned")
    };

    let mut owned = Vec::new();
    for path in paths {
        let done = query("rpm", &flags, std::slice::from_ref(path), is_answer)?;
        if let Some(done) = done.filter(|done| done.status.success()) {
            let name = harmless(String::from_utf8_lossy(&done.stdout).trim());
            owned.push(Conflict::Package(path.clone(), name));
        }
    }
    Ok(owned)
}

/// Asks a package manager about `paths`. `None` if this host does not have that program.
fn query(
    program: &str,
    flags: &[&str],
    paths: &[PathBuf],
    is_answer: impl Fn(&Output) -> bool,
) -> Result<Option<Output>, String> {
    let why = match tool(program).args(flags).args(paths).output() {
        Ok(done) if is_answer(&done) => return Ok(Some(done)),
        Err(why) if why.kind() == ErrorKind::NotFound => return Ok(None),
        Ok(done) => harmless(String::from_utf8_lossy(&done.stderr).trim()),
        Err(why) => why.to_string(),
    };
    Err(format!(
        "nothing was changed, because {program} cannot tell which files belong to packages: {why}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_definition_is_ours_only_if_it_runs_the_installed_binary() {
        for (definition, is_foreign) in [
            ("", false),
            ("ExecStart=/usr/bin/etcd\r\n", false),
            ("ExecStart=-/usr/bin/quorate server", false),
            ("ExecStart=/bin/sh -c \"A=1 /usr/bin/etcd --name a\"", false),
            ("ExecStart=/usr/local/bin/etcd", true),
            ("# /usr/bin/etcd\nExecStart=/opt/usr/bin/etcd", true),
            ("ExecStart=/opt/etcd\nExecStop=/usr/bin/etcdctl", true),
        ] {
            assert_eq!(runs_another_program(definition), is_foreign, "{definition}");
        }
    }
}
