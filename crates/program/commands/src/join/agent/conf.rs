//! The text of an enrolled agent's `agent.conf`.

use std::net::{IpAddr, SocketAddr, TcpListener, UdpSocket};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use clap::ArgMatches;
use cli::flags::{self, Given as _};
use client::endpoints_file::SCHEME;
use ctl::agent_conf::{AgentConf, OPTIONS};
use services::agent::{HostAddress, has_served};
use transport::listen::BindError;

use crate::local::address;
use crate::local::agent::enrollment::{CA, CERTIFICATE, ENDPOINTS};
use crate::local::agent::{ADDRESS_VARIABLE, CATALOG, DNS, GATEWAY, check_options};
use crate::local::setup::conf_line;

const LISTENERS: [(&str, &str); 3] = [
    ("listen-dns", DNS),
    ("listen-catalog", CATALOG),
    ("listen-gateway", GATEWAY),
];
/// The flags that the enrollment replaces.
const CONNECTION: [&str; 8] = [
    "endpoints",
    "discovery-srv",
    "cacert",
    "cert",
    "key",
    "user",
    "password",
    "auth-jwt-token",
];

/// The options of an agent that is not enrolled yet.
pub(super) struct Draft {
    /// Has only [`OPTIONS`].
    conf: AgentConf,
    former: Option<AgentConf>,
    dir: PathBuf,
}

impl Draft {
    /// Keeps the options of the file at `path`, and adds those of the command line.
    pub(super) fn new(given: &ArgMatches, path: &Path, dir: &Path) -> Result<Draft, String> {
        let former = path.exists().then(|| AgentConf::read(path)).transpose()?;
        let kept = former.as_ref().map(|former| former.options().join(" "));
        let mut draft = Draft {
            conf: AgentConf {
                path: path.to_owned(),
                variables: vec![(OPTIONS.to_owned(), kept.unwrap_or_default())],
            },
            former,
            dir: dir.to_owned(),
        };
        if let Some(flag) = CONNECTION
            .iter()
            .find(|flag| draft.conf.flag(flag).is_some())
        {
            return Err(format!(
                "{OPTIONS} in {} has --{flag}, which would override the token. Remove it",
                path.display()
            ));
        }

        let address = address::host(given.text("address"))?;
        if !address.is_empty() {
            draft.set("advertise-address", &address)?;
        }
        // Several agents on one machine differ in their loopback address, as members do.
        if let Some(own) = address.parse().ok().filter(IpAddr::is_loopback) {
            for (flag, usual) in LISTENERS {
                let port = usual.parse::<SocketAddr>().expect("a constant").port();
                draft.set(flag, &SocketAddr::new(own, port).to_string())?;
            }
        }
        for text in given.repeated("set") {
            let (name, value) = text.split_once('=').ok_or("--set expects OPTION=VALUE")?;
            let flag = name.trim().to_lowercase().replace('_', "-");
            let flag = flag.trim_start_matches('-').trim_start_matches("etcd-");
            let known = (crate::agent::ROW.flags)();
            let known = known.iter().find(|known| known.get_id() == flag);
            let known = known.filter(|_| !["data-dir", "services-dir"].contains(&flag));
            let known = known.ok_or(format!(
                "--set: {name:?} is not an option of an agent; see `quorate help agent`"
            ))?;
            let checked = flags::Kind::of(known).check(value.trim());
            checked.map_err(|why| format!("--set: invalid value for {name}: {why}"))?;
            draft.set(flag, value.trim())?;
        }
        check_options(&draft.conf.options())?;
        Ok(draft)
    }

    fn set(&mut self, flag: &str, value: &str) -> Result<(), String> {
        if value.contains(|c: char| !c.is_ascii_graphic() || "\"'\\$`".contains(c)) {
            return Err(format!(
                "the value of {flag} has a space, a quote or another special character"
            ));
        }
        let prefix = format!("--{flag}=");
        let mut words = self.conf.options();
        words.retain(|word| !word.starts_with(&prefix));
        let word = prefix.clone() + value;
        words.push(&word);
        self.conf.variables[0].1 = words.join(" ");
        Ok(())
    }

    /// Adds the members' options that are not set here.
    pub(super) fn inherit(&mut self, options: &[(String, String)]) {
        let known = (crate::agent::ROW.flags)();
        for (flag, value) in options {
            if known.iter().any(|known| known.get_id() == flag)
                && self.conf.flag(flag).is_none()
                && let Err(why) = self.set(flag, value)
            {
                eprintln!("warning: a member's option is not copied: {why}");
            }
        }
    }

    pub(super) fn check_ports(&self) -> Result<(), String> {
        let (mut causes, mut remedies) = (Vec::new(), Vec::new());
        for (flag, usual) in LISTENERS {
            let addresses = self.conf.flag(flag).unwrap_or(usual).split(',');
            for address in addresses.flat_map(str::parse::<SocketAddr>) {
                let mut bound = TcpListener::bind(address).map(drop);
                if flag == "listen-dns" {
                    bound = bound.and_then(|()| UdpSocket::bind(address).map(drop));
                }
                let Err(why) = bound else { continue };
                causes.push(format!("{address}: {why}"));
                remedies.push(format!("--set {flag}=ADDRESS"));

                let why = BindError::of("tcp", &address.to_string())(why);
                if why.is_missing() {
                    return Err(why.explain(&format!("set {flag}")));
                }
            }
        }
        if causes.is_empty() {
            return Ok(());
        }
        remedies.dedup();
        Err(format!(
            "cannot listen on {}. Stop the programs that listen there, or choose other addresses \
             with {}",
            causes.join(", and on "),
            remedies.join(" ")
        ))
    }

    /// Whether this host has no address yet, which its instances would have to keep.
    fn is_new_host(&self) -> bool {
        let is_set_up = |former: &AgentConf| {
            (former.variables.iter()).any(|(name, _)| name == ADDRESS_VARIABLE)
                || CONNECTION.iter().any(|flag| former.flag(flag).is_some())
        };
        self.conf.flag("advertise-address").is_none()
            && !self.former.as_ref().is_some_and(is_set_up)
            && !has_served(&self.dir)
    }

    /// Replaces the file. One with another connection is kept beside it.
    pub(super) fn write(&self) -> Result<(), String> {
        let path = &self.conf.path;
        let file = |name| self.dir.join(name).display().to_string();
        let variables = [
            ("ETCDCTL_ENDPOINTS", format!("{SCHEME}{}", file(ENDPOINTS))),
            ("ETCDCTL_CACERT", file(CA)),
            ("ETCDCTL_CERT", file(CERTIFICATE)),
            ("ETCDCTL_KEY", file(CERTIFICATE)),
            ("QUORATE_ETCDCTL_CONF", String::new()),
        ];
        let mut text =
            "# The connection of this host. The agent keeps these files up to date.\n".to_owned();
        text.extend(variables.iter().map(|(name, value)| conf_line(name, value)));
        text += "\n# Flags of \"quorate agent\". Restart the agent after a change.\n";
        text += &conf_line(OPTIONS, &self.conf.variables[0].1);
        if self.is_new_host() {
            text += "\n# Services without an address get the one that reaches the cluster.\n";
            text += &conf_line(ADDRESS_VARIABLE, HostAddress::AUTO);
        }

        // Other units, such as that of the templates, also read this file.
        let former = self.former.iter().flat_map(|former| &former.variables);
        let is_ours = |name: &str| name.starts_with("ETCDCTL_") || name == "QUORATE_ETCDCTL_CONF";
        let (replaced, kept): (Vec<_>, Vec<_>) = former
            .filter(|(name, _)| name != OPTIONS)
            .partition(|(name, _)| is_ours(name));
        text.extend(kept.iter().map(|(name, value)| conf_line(name, value)));

        let is_lost =
            |(name, value): &(String, String)| !variables.contains(&(name, value.clone()));
        if replaced.into_iter().any(is_lost) {
            let mut names = (1..).map(|number| path.with_extension(format!("conf.old{number}")));
            let aside = names.find(|aside| !aside.exists());
            let aside = aside.expect("the numbers do not end");
            std::fs::hard_link(path, &aside)
                .map_err(|why| cli::path_error("link", &aside, &why))?;
            eprintln!("Kept the previous configuration as {}.", aside.display());
        }
        // Other users' commands read it, to say that they need root. A kept variable may be secret.
        let mode = match path.metadata() {
            Ok(old) if !kept.is_empty() => old.permissions().mode() & 0o644,
            _ => 0o644,
        };
        ca::write_file(path, text, mode)?;
        let opened = std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode));
        opened.map_err(|why| cli::path_error("chmod", path, &why))
    }
}
