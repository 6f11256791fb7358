//! Keeps Debian's packages of etcd from replacing an installation, and from deleting its data.
//!
//! dpkg silently overwrites a file that belongs to no package, and the purge of `etcd-server`
//! deletes `/var/lib/etcd` and the user. An ordinary diversion would keep the file, but let that
//! package install, and then purge the data. So the links are diverted into a directory that does
//! not exist: dpkg fails to unpack the package, as for any other conflict, and rolls it back.

use std::fs;
use std::path::{Path, PathBuf};

use super::step::{Step, run};
use crate::local::contents::LINKS;

const DIVERT: &str = "/usr/bin/dpkg-divert";
/// dpkg's error shows this path, so it names the remedy. Debian Policy 9.2.3 reserves its root.
const NOWHERE: &str = "/nonexistent/conflicts-with-quorate/run-quorate-uninstall-first";
/// This package is exempt from the diversions, and removes them when it takes over.
const OWN_PACKAGE: &str = "quorate";

/// Debian's package of etcd owns this file until its purge.
pub(super) const DEBIAN_OPTIONS: &str = "/etc/default/etcd";
const INFO: &str = "/var/lib/dpkg/info";
/// Up to Debian 9, the server was in the package `etcd`.
const SERVER_PACKAGES: [&str; 2] = ["etcd-server", "etcd"];
/// The second line of their `postrm`. dpkg has no other way to keep a purge from running it.
const PURGE_GUARD: &str = "[ \"$1\" != purge ] || { update-rc.d etcd remove; exit 0; } \
    # Quorate uses the data, the user and the service.";

/// The steps that this host still needs.
pub(super) fn protect() -> Result<Vec<Step>, String> {
    let mut steps = Vec::from_iter(SERVER_PACKAGES.into_iter().filter_map(guard_purge));
    let free = links_that_lead_to(|link| link.into())?;
    steps.extend(free.into_iter().map(Step::Reserve));
    Ok(steps)
}

/// The steps that let the packages install again. A purge stays harmless, because the data stays.
pub(super) fn release() -> Result<Vec<Step>, String> {
    let reserved = links_that_lead_to(diverted)?;
    Ok(reserved.into_iter().map(Step::Release).collect())
}

/// `action` is `--add` or `--remove`.
pub(super) fn divert(action: &str, link: &str) -> Result<(), String> {
    let target = diverted(link);
    let target = target.to_string_lossy();
    #[rustfmt::skip]
    let args = ["--no-rename", "--package", OWN_PACKAGE, "--divert", &target, action, link];

    // dpkg before 1.19.1 lacks the first flag, and does not rename either.
    let done = run(DIVERT, &args).or_else(|_| run(DIVERT, &args[1..]));
    done.map(drop)
}

fn diverted(link: &str) -> PathBuf {
    Path::new(NOWHERE).join(Path::new(link).file_name().unwrap_or_default())
}

/// The links in whose place dpkg would write a package's file to `target`.
fn links_that_lead_to(target: fn(&str) -> PathBuf) -> Result<Vec<&'static str>, String> {
    let mut found = Vec::new();
    if !Path::new(DIVERT).exists() {
        return Ok(found);
    }
    for link in LINKS {
        if Path::new(run(DIVERT, &["--truename", link])?.trim_end()) == target(link) {
            found.push(*link);
        }
    }
    Ok(found)
}

/// The step that disarms the purge of a package that was removed.
fn guard_purge(package: &str) -> Option<Step> {
    let files = fs::read_to_string(format!("{INFO}/{package}.list")).ok()?;
    files.lines().find(|file| *file == DEBIAN_OPTIONS)?;

    let path = PathBuf::from(format!("{INFO}/{package}.postrm"));
    let script = fs::read_to_string(&path).ok()?;
    let (interpreter, rest) = script.split_once('\n')?;
    let is_guarded = rest.lines().any(|line| line == PURGE_GUARD);
    (!is_guarded).then(|| Step::Write {
        path,
        content: format!("{interpreter}\n{PURGE_GUARD}\n{rest}").into(),
        mode: 0o755,
        replaces: true,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_deb_has_the_same_guard_and_removes_the_same_diversions() {
        let preinst = include_str!("../../../../../packaging/deb/preinst");
        assert!(preinst.contains(&format!("guard='{PURGE_GUARD}'")));
        assert!(preinst.contains(&format!("for old in {};", SERVER_PACKAGES.join(" "))));

        let postinst = include_str!("../../../../../packaging/deb/postinst");
        assert!(postinst.contains(&format!("for link in {};", LINKS.join(" "))));
    }
}
