//! `agent.conf`: the connection and the options of a host's agent.
//!
//! On an application host, commands that name no endpoints use that connection.

use std::net::{Ipv4Addr, TcpStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::defaults::{OF_MACHINE, ONLY_FILE};

/// The defaults of a member's host, which take precedence.
pub const DEFAULTS: &str = OF_MACHINE;
pub const NAME: &str = "agent.conf";
pub const OF_SERVICE: &str = "/etc/etcd/agent.conf";
/// The variable with the flags of `quorate agent`, separated by spaces.
pub const OPTIONS: &str = "AGENT_OPTIONS";
const MEMBER_ENABLED: &str = "/etc/systemd/system/multi-user.target.wants/etcd.service";

/// The content of the file, as systemd reads it.
#[derive(Debug)]
pub struct AgentConf {
    pub path: PathBuf,
    pub variables: Vec<(String, String)>,
}

impl AgentConf {
    /// # Errors
    /// The file cannot be read, or any user could change it.
    pub fn read(path: &Path) -> Result<AgentConf, String> {
        crate::defaults::bytes_of(path).map_err(|why| cli::path_error("open", path, &why))?;
        Ok(AgentConf {
            path: path.to_owned(),
            variables: config::variables_of(&path.to_string_lossy()),
        })
    }

    /// The flags in this process's [`OPTIONS`], if a unit has loaded the service's file.
    pub(crate) fn of_process() -> Option<AgentConf> {
        Some(AgentConf {
            path: OF_SERVICE.into(),
            variables: vec![(OPTIONS.to_owned(), std::env::var(OPTIONS).ok()?)],
        })
    }

    /// The file that commands fall back to: the one that `QUORATE_ETCDCTL_CONF` names, or the service's
    /// if this host has no member. A member that is down must not be mistaken for none.
    pub fn locate() -> Option<PathBuf> {
        if let Some(path) = std::env::var_os(ONLY_FILE).map(PathBuf::from) {
            return path.ends_with(NAME).then_some(path);
        }
        let has_member = || {
            let usual = (Ipv4Addr::LOCALHOST, 2379).into();
            Path::new(MEMBER_ENABLED).symlink_metadata().is_ok()
                || TcpStream::connect_timeout(&usual, Duration::from_secs(1)).is_ok()
        };
        (Path::new(OF_SERVICE).exists() && !has_member()).then(|| OF_SERVICE.into())
    }

    pub fn is_service(&self) -> bool {
        self.path == Path::new(OF_SERVICE)
    }

    fn variable(&self, name: &str) -> Option<&str> {
        let (_, value) = self.variables.iter().rfind(|(own, _)| own == name)?;
        Some(value)
    }

    /// The words of [`OPTIONS`].
    pub fn options(&self) -> Vec<&str> {
        let options = self.variable(OPTIONS).unwrap_or_default();
        options.split_whitespace().collect()
    }

    /// The value of one of the agent's flags, from [`OPTIONS`] or else from its variable.
    pub fn flag(&self, name: &str) -> Option<&str> {
        let options = self.options();
        let value = |(index, word): (usize, &&'_ str)| {
            let rest = word.strip_prefix("--")?.strip_prefix(name)?;
            let start = word.len() - rest.len();
            match options.get(index + 1) {
                _ if rest.starts_with('=') => Some(&options[index][start + 1..]),
                _ if !rest.is_empty() => None,
                Some(next) if !next.starts_with('-') => Some(*next),
                _ => Some("true"),
            }
        };
        let given = options.iter().enumerate().rev().find_map(value);
        let given = given.map(|text| text.trim_matches(['"', '\'']));
        given.or_else(|| self.variable(&crate::variable_name(name)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flag_is_found_in_each_spelling() {
        let options = "--cert=a --cert b --listen-gateway= --debug --key-file c";
        let variables = [(OPTIONS, options), ("ETCDCTL_USER", "d")];
        let conf = AgentConf {
            path: NAME.into(),
            variables: variables.map(|(a, b)| (a.into(), b.into())).into(),
        };
        let values = ["cert", "listen-gateway", "debug", "key", "user"].map(|name| conf.flag(name));
        assert_eq!(values, [Some("b"), Some(""), Some("true"), None, Some("d")]);
    }
}
