//! Puts `check-config` in the place of `etcd.service`: its user and its working directory.
//!
//! Root may read every key and write everywhere, and the service may not. A check as root would
//! pass files with which the service does not start.

use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::process::{Gid, Uid};
use rustix::thread::{set_thread_groups, set_thread_res_gid, set_thread_res_uid};

/// Settings that name directories which systemd makes before each start, and where it makes them.
const DIRECTORIES: [(&str, &str); 3] = [
    ("StateDirectory", "/var/lib"),
    ("LogsDirectory", "/var/log"),
    ("RuntimeDirectory", "/run"),
];

/// The settings of the service, as `systemctl show` prints them.
pub(crate) struct Unit(String);

impl Unit {
    /// The service, if systemd runs.
    pub(crate) fn find() -> Option<Unit> {
        if !Path::new("/run/systemd/system").is_dir() {
            return None;
        }
        // All settings: systemd 219 fails when it is asked for one that it does not know.
        output("systemctl", &["show", "etcd.service"]).map(Unit)
    }

    /// Whether the service reads the file `path`.
    pub(crate) fn reads(&self, path: &str) -> bool {
        let words = self.files().chain(self.words("ExecStart"));
        let mut files = words.filter_map(|word| word.rsplit('=').next());
        std::path::absolute(path).is_ok_and(|path| files.any(|file| Path::new(file) == path))
    }

    /// Where the service has its options from.
    pub(crate) fn options(&self) -> config::Service {
        let variables = self.words("Environment");
        let variables = variables.filter_map(|word| word.split_once('='));
        let variables = variables.filter(|(name, _)| name.starts_with("ETCD_"));
        config::Service {
            files: self.files().map(str::to_owned).collect(),
            variables: variables
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .collect(),
            takes_flags: self.words("ExecStart").any(|word| word == "$DAEMON_ARGS"),
        }
    }

    /// systemd 219 prints the setting's name without the s.
    fn files(&self) -> impl Iterator<Item = &str> {
        let words = self
            .words("EnvironmentFiles")
            .chain(self.words("EnvironmentFile"));
        words.filter(|word| word.starts_with('/'))
    }

    /// The directories that systemd makes for the service.
    pub(crate) fn directories(&self) -> Vec<PathBuf> {
        let below = |(setting, top)| {
            self.words(setting)
                .map(move |name| Path::new(top).join(name))
        };
        DIRECTORIES.into_iter().flat_map(below).collect()
    }

    /// Changes to the service's working directory. Root also gives this thread the service's user.
    /// Returns the user if it did.
    pub(crate) fn enter(&self) -> Option<&str> {
        let directory = self.words("WorkingDirectory").next().unwrap_or("/");
        // If it is missing, systemd makes it, or names it in its own error.
        let _ = std::env::set_current_dir(directory.trim_start_matches(['-', '!']));
        let user = self.words("User").next()?;
        let id = |flag| output("id", &[flag, "--", user]);
        let group = |name| {
            Some(
                output("getent", &["group", name])?
                    .split(':')
                    .nth(2)?
                    .to_owned(),
            )
        };
        let gid = |text: &str| text.trim().parse().ok().map(Gid::from_raw);
        let uid = Uid::from_raw(id("-u")?.trim().parse().ok()?);
        let own = self.words("Group").next().map_or_else(|| id("-g"), group);
        let own = gid(&own?)?;
        let mut groups: Vec<_> = id("-G")?.split(' ').filter_map(gid).collect();
        groups.extend(
            self.words("SupplementaryGroups")
                .filter_map(|name| gid(&group(name)?)),
        );
        set_thread_groups(&groups).ok()?;
        set_thread_res_gid(own, own, own).ok()?;
        set_thread_res_uid(uid, uid, uid).ok()?;
        Some(user)
    }

    fn words(&self, setting: &'static str) -> impl Iterator<Item = &str> {
        let values = self
            .0
            .lines()
            .filter_map(move |line| line.strip_prefix(setting)?.strip_prefix('='));
        values.flat_map(str::split_whitespace)
    }
}

fn output(program: &str, args: &[&str]) -> Option<String> {
    let done = Command::new(program).args(args).output().ok()?;
    String::from_utf8(done.stdout)
        .ok()
        .filter(|_| done.status.success())
}
