//! Defaults for `etcdctl` from files: the machine's, and above it the user's. Without endpoints in
//! either, an application host has those of its agent.
//!
//! The files have the names of `etcdctl`'s variables. A default becomes a flag of the line, unless a flag
//! or a variable says something about the same matter. Start with [`Defaults::read`].

use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use cli::command_line::CommandLine;
use cli::flags::Kind;
use cli::path_error;
use client::endpoints_file;

use crate::agent_conf::{self, AgentConf};
use crate::online::{self, variables::name_of};

pub(crate) const OF_MACHINE: &str = "/etc/etcd/etcdctl.conf";
/// Below `$XDG_CONFIG_HOME`, or `~/.config`.
const OF_USER: &str = "etcd/etcdctl.conf";
/// Names one file to read instead of both. If it is empty, none is read.
pub(crate) const ONLY_FILE: &str = "QUORATE_ETCDCTL_CONF";

const API: &str = "ETCDCTL_API";
/// Flags of the v2 API that have a variable.
const OF_V2: [&str; 9] = [
    "ca-file",
    "cert-file",
    "key-file",
    "discovery-srv",
    "insecure-discovery",
    "endpoint",
    "endpoints",
    "peers",
    "username",
];
/// Flags of the v2 API, each with the flag of v3 that means the same. A file may have either name.
const SAME: [(&str, &str); 5] = [
    ("ca-file", "cacert"),
    ("cert-file", "cert"),
    ("key-file", "key"),
    ("endpoint", "endpoints"),
    ("peers", "endpoints"),
];
/// Flags that say where the cluster is.
const LOCATIONS: [&str; 5] = ["endpoints", "endpoint", "peers", "discovery-srv", "dir"];
/// Only an agent's file has this flag.
const SERVICES_PREFIX: &str = "services-prefix";
const PATHS: [&str; 3] = ["cacert", "cert", "key"];
/// A flag, and others that make its default void. Without this a default would win over them, or
/// one user's password would be sent for another one.
const VOIDED_BY: [(&str, &[&str]); 5] = [
    ("endpoints", &["discovery-srv"]),
    ("discovery-srv", &["endpoints"]),
    ("user", &["auth-jwt-token"]),
    ("password", &["user", "auth-jwt-token"]),
    ("auth-jwt-token", &["user", "password"]),
];

/// What the files say, one value for each flag.
#[derive(Debug, Default)]
pub(crate) struct Defaults(Vec<Setting>);

#[derive(Debug)]
struct Setting {
    /// The name in v3 if there is one. `api` for [`API`].
    flag: String,
    value: String,
}

impl Defaults {
    /// Reads the files of this machine and user. Prints warnings.
    pub(crate) fn read() -> Result<Defaults, String> {
        let variable = |name| std::env::var(name).ok().filter(|text| !text.is_empty());
        let home = variable("HOME");
        let mut defaults = Defaults::default();
        if let Some(path) = std::env::var_os(ONLY_FILE).map(PathBuf::from) {
            if path.ends_with(agent_conf::NAME) {
                defaults = Defaults::of_agent(&AgentConf::read(&path)?);
            } else if !path.as_os_str().is_empty() {
                let bytes = bytes_of(&path).map_err(|why| path_error("open", &path, &why))?;
                defaults.add(&path, &bytes, home.as_deref())?;
            }
            return Ok(defaults);
        }
        let of_user = variable("XDG_CONFIG_HOME").filter(|dir| dir.starts_with('/'));
        let usual = home.as_ref().map(|home| Path::new(home).join(".config"));
        let of_user = of_user
            .map(PathBuf::from)
            .or(usual)
            .map(|dir| dir.join(OF_USER));
        let paths = std::iter::once(OF_MACHINE.into()).chain(of_user);
        for path in paths.filter(|path| path.symlink_metadata().is_ok()) {
            match bytes_of(&path) {
                Ok(bytes) => defaults.add(&path, &bytes, home.as_deref())?,
                // A file with a password is not for every user of the machine.
                Err(why) if why.kind() == ErrorKind::PermissionDenied => {
                    let why = path_error("open", &path, &why);
                    eprintln!("warning: {why}; its defaults are not used");
                }
                Err(why) => return Err(path_error("open", &path, &why)),
            }
        }
        Ok(defaults)
    }

    fn of_agent(conf: &AgentConf) -> Defaults {
        let flags = online::session::flags();
        let names = flags.iter().map(|flag| flag.get_id().as_str());
        let setting = |flag: &str| {
            Some(Setting {
                flag: flag.to_owned(),
                value: conf.flag(flag)?.to_owned(),
            })
        };
        Defaults(names.chain([SERVICES_PREFIX]).filter_map(setting).collect())
    }

    /// The value of `ETCDCTL_API`, from the variable or else from a file.
    pub(crate) fn api(&self) -> String {
        match std::env::var_os(API) {
            Some(api) => api.to_string_lossy().into_owned(),
            None => self.value("api").unwrap_or_default().to_owned(),
        }
    }

    /// Adds flags to a line of either API. An empty variable switches its default off.
    pub(crate) fn apply(&self, line: &mut CommandLine) {
        // A unit that shares the agent's variables also gets its flags.
        if let Some(conf) = AgentConf::of_process() {
            Defaults::of_agent(&conf).apply_own(line);
        }
        self.apply_own(line);

        // The agent's credentials must reach only the agent's endpoints.
        let is_given = |flag: &&str| {
            !line.values(flag).is_empty() || std::env::var_os(name_of(flag)).is_some()
        };
        if !LOCATIONS.iter().any(is_given)
            && let Some(path) = AgentConf::locate()
        {
            match AgentConf::read(&path) {
                Ok(conf) => Defaults::of_agent(&conf).apply_own(line),
                Err(why) => eprintln!("warning: {why}; the agent's connection is not used"),
            }
        }
    }

    fn apply_own(&self, line: &mut CommandLine) {
        let mut own = line.command().get_arguments();
        let has_prefix = own.any(|flag| flag.get_id() == SERVICES_PREFIX);
        drop(own);
        if let Some(prefix) = self.value(SERVICES_PREFIX)
            && has_prefix
            && line.values(SERVICES_PREFIX).is_empty()
        {
            line.set(SERVICES_PREFIX.to_owned(), prefix.into());
        }

        let flags = line.inherited_flags().filter_map(clap::Arg::get_long);
        let flags: Vec<String> = flags.map(str::to_owned).collect();
        let is_v2 = flags.iter().any(|flag| flag == "no-sync");
        let flags = flags.iter().map(String::as_str);
        let flags: Vec<_> = flags
            .filter(|flag| !is_v2 || OF_V2.contains(flag))
            .collect();
        let variable = |flag: &str| std::env::var_os(name_of(flag));
        let has_value = |flag: &&str| {
            !line.values(flag).is_empty() || variable(flag).is_some_and(|text| !text.is_empty())
        };
        let given: Vec<_> = flags.iter().copied().filter(has_value).map(in_v3).collect();
        let switched_off = flags
            .iter()
            .copied()
            .filter(|flag| variable(flag).is_some());
        let switched_off: Vec<_> = switched_off.map(in_v3).collect();
        for flag in flags {
            let name = in_v3(flag);
            let is_used = !is_voided(name, &given) && !switched_off.contains(&name);
            let Some(mut value) = self.value(name).filter(|_| is_used) else {
                continue;
            };
            if name == "user" && given.contains(&"password") {
                value = value.split_once(':').map_or(value, |(user, _)| user);
            }
            // The v2 commands are short, and know no such file.
            let file = value.strip_prefix(endpoints_file::SCHEME).filter(|_| is_v2);
            let listed = file.and_then(|path| endpoints_file::read(path.as_ref()).ok());
            let listed = listed.map(|all| Vec::from_iter(all.iter().map(ToString::to_string)));
            let value = listed.map_or(value.to_owned(), |all| all.join(","));
            line.set(flag.to_owned(), value.into());
        }
    }

    fn value(&self, flag: &str) -> Option<&str> {
        let last = self.0.iter().rfind(|setting| setting.flag == flag)?;
        Some(last.value.as_str()).filter(|value| !value.is_empty())
    }

    /// Puts the settings of a file above those that are there.
    fn add(&mut self, path: &Path, bytes: &[u8], home: Option<&str>) -> Result<(), String> {
        let at = |line: usize, text: &str| format!("line {line} of {}: {text}", path.display());
        let assignments = config::assignments(bytes, home);
        let flags = online::session::flags();
        let mut settings = Vec::new();
        for found in assignments.map_err(|(line, cause)| at(line, &cause))? {
            let (name, value) = (found.name, found.value);
            let Some(flag) = name.strip_prefix("ETCDCTL_") else {
                let text = format!("{name} does not begin with ETCDCTL_, so it has no effect");
                eprintln!("warning: {}", at(found.line, &text));
                continue;
            };
            let flag = flag.to_lowercase().replace('_', "-");
            let flag = in_v3(&flag).to_owned();
            let kind = flags.iter().find(|known| known.get_id() == &flag);
            let checked = match kind.map(Kind::of) {
                _ if flag == "api" => match value.as_str() {
                    "" | "2" | "3" => Ok(()),
                    _ => Err(format!("{API} must be 2 or 3")),
                },
                None if flag == "username" => Ok(()),
                // With a misspelled name for the endpoints, the command would reach another cluster.
                None => Err(format!(
                    "no flag has the variable {name}; \"etcdctl options\" lists the flags"
                )),
                Some(_) if value.is_empty() => Ok(()),
                Some(kind) => kind
                    .check(&value)
                    .map_err(|why| format!("invalid value for {name}: {why}")),
            };
            checked.map_err(|why| at(found.line, &why))?;
            let is_path = PATHS.contains(&flag.as_str()) && !value.is_empty();
            let value = match path.parent().filter(|_| is_path) {
                Some(dir) => dir.join(value).to_string_lossy().into_owned(),
                None => value,
            };
            settings.push(Setting { flag, value });
        }
        let filled = settings.iter().filter(|new| !new.value.is_empty());
        let given: Vec<_> = filled.map(|new| new.flag.as_str()).collect();
        self.0.retain(|old| !is_voided(&old.flag, &given));
        if given.contains(&"password") {
            for old in self.0.iter_mut().filter(|old| old.flag == "user") {
                old.value
                    .truncate(old.value.find(':').unwrap_or(old.value.len()));
            }
        }
        self.0.extend(settings);
        Ok(())
    }
}

/// Refuses a file by which any user could send commands and passwords to a server of their own.
pub(crate) fn bytes_of(path: &Path) -> std::io::Result<Vec<u8>> {
    let found = path.metadata()?;
    if found.is_file() && found.permissions().mode() & 0o002 != 0 {
        let why = "the file is world-writable; run chmod o-w on it";
        return Err(std::io::Error::other(why));
    }
    machine::text_file::read(path)
}

fn in_v3(flag: &str) -> &str {
    let same = SAME.iter().find(|(of_v2, _)| *of_v2 == flag);
    same.map_or(flag, |(_, of_v3)| of_v3)
}

fn is_voided(flag: &str, given: &[&str]) -> bool {
    let row = VOIDED_BY.iter().find(|(voided, _)| *voided == flag);
    let mut others = row.into_iter().flat_map(|(_, others)| *others);
    given.contains(&flag) || others.any(|other| given.contains(other))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invalid_line_is_reported_with_its_number_and_cause() {
        for (line, cause) in [
            (
                "ETCDCTL_ENDPIONTS=a",
                "no flag has the variable ETCDCTL_ENDPIONTS",
            ),
            (
                "ETCDCTL_DIAL_TIMEOUT=5",
                "invalid value for ETCDCTL_DIAL_TIMEOUT",
            ),
            ("ETCDCTL_API=v2", "ETCDCTL_API must be 2 or 3"),
            ("ETCDCTL_USER=\"a", "the value has no closing quote"),
            ("--endpoints=a", "not NAME=value"),
        ] {
            let text = format!("# Defaults\n{line}\n");
            let added = Defaults::default().add(Path::new("etcdctl.conf"), text.as_bytes(), None);
            let why = added.expect_err(line);
            let expected = format!("line 2 of etcdctl.conf: {cause}");
            assert!(why.contains(&expected), "{why}");
        }
    }
}
