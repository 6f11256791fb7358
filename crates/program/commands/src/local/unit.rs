//! Puts a command in the place of `etcd.service`: its user and its working directory.
//!
//! Root may read every key and write everywhere, and the service may not. A check as root would
//! pass files with which the service does not start.

use std::path::{Path, PathBuf};

use machine::user::{User, group, output};

use super::contents::unit_text;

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
        Unit::named("etcd.service")
    }

    /// The same for another service.
    pub(crate) fn named(name: &str) -> Option<Unit> {
        if !has_systemd() {
            return None;
        }
        // All settings: systemd 219 fails when it is asked for one that it does not know.
        output("systemctl", &["show", name]).map(Unit)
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

    /// The directories that systemd makes for the service, or that version 235 would make.
    pub(crate) fn directories(&self) -> Vec<PathBuf> {
        let shown = self.named_directories();
        match self.packaged() {
            // Earlier versions neither know nor show these settings.
            Some(packaged) if shown.is_empty() => packaged.named_directories(),
            _ => shown,
        }
    }

    fn named_directories(&self) -> Vec<PathBuf> {
        let below = |(setting, top)| {
            self.words(setting)
                .map(move |name| Path::new(top).join(name))
        };
        DIRECTORIES.into_iter().flat_map(below).collect()
    }

    /// The settings in Quorate's own unit file, if the service is that one.
    fn packaged(&self) -> Option<Unit> {
        let packaged = Unit(unit_text(self.words("Id").next()?)?.to_owned());
        let is_same = self.words("Description").eq(packaged.words("Description"));
        is_same.then_some(packaged)
    }

    /// Changes to the service's working directory. Root also gives this thread the service's user.
    /// Returns the user if it did.
    pub(crate) fn enter(&self) -> Option<String> {
        // If it is missing, systemd makes it, or names it in its own error.
        let _ = std::env::set_current_dir(self.working_directory());
        let user = self.user()?;
        user.enter().ok().map(|()| user.name)
    }

    pub(crate) fn working_directory(&self) -> &str {
        let directory = self.words("WorkingDirectory").next().unwrap_or("/");
        directory.trim_start_matches(['-', '!'])
    }

    /// The service's user, if it names one.
    pub(crate) fn user(&self) -> Option<User> {
        let mut user = User::named(self.words("User").next()?)?;
        if let Some(name) = self.words("Group").next() {
            user.gid = group(name)?;
        }
        let more = self.words("SupplementaryGroups").filter_map(group);
        user.groups.extend(more);
        Some(user)
    }

    /// Whether the service runs, or waits to be started again after a failure.
    pub(crate) fn is_active(&self) -> bool {
        let mut state = self.words("ActiveState");
        state.any(|state| !["inactive", "failed"].contains(&state))
    }

    /// Whether the service has exited with an error, even if systemd will restart it.
    pub(crate) fn has_failed(&self) -> bool {
        self.words("SubState")
            .any(|state| ["failed", "auto-restart"].contains(&state))
    }

    fn words(&self, setting: &'static str) -> impl Iterator<Item = &str> {
        let values = self
            .0
            .lines()
            .filter_map(move |line| line.strip_prefix(setting)?.strip_prefix('='));
        values.flat_map(str::split_whitespace)
    }
}

/// Whether systemd is running, and not merely installed.
pub(crate) fn has_systemd() -> bool {
    Path::new("/run/systemd/system").is_dir()
}

/// Runs `systemctl ARGS etcd.service`.
pub(crate) fn systemctl(args: &[&str]) -> Result<(), String> {
    systemctl_of("etcd.service", args)
}

/// The same for another service.
pub(crate) fn systemctl_of(unit: &str, args: &[&str]) -> Result<(), String> {
    let why = match std::process::Command::new("systemctl")
        .args(args)
        .arg(unit)
        .output()
    {
        Ok(done) if done.status.success() => return Ok(()),
        Ok(done) => String::from_utf8_lossy(&done.stderr).trim().to_owned(),
        Err(why) => why.to_string(),
    };
    let name = unit.trim_end_matches(".service");
    Err(format!(
        "`systemctl {} {name}` failed: {why}",
        args.join(" ")
    ))
}
