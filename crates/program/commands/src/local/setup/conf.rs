//! The text of a new member's `etcd.conf` and `etcdctl.conf`.

mod inherit;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use ca::{DAY, Dir};
use config::{Config, Env};

use crate::local::address::Address;
use crate::local::installation::{Installation, read_config};

/// Of the generated variables, `--set` may replace only these.
const REPLACEABLE: [&str; 7] = [
    "ETCD_DATA_DIR",
    "ETCD_LISTEN_CLIENT_URLS",
    "ETCD_ADVERTISE_CLIENT_URLS",
    "ETCD_MANAGED_CERT_LIFETIME",
    "ETCD_AUTO_COMPACTION_MODE",
    "ETCD_AUTO_COMPACTION_RETENTION",
    "ETCD_LOG_LEVEL",
];

/// A comment, which may be empty, a variable and its value.
type Setting = (&'static str, &'static str, String);

/// The options of a member that does not exist yet.
pub(crate) struct Draft {
    pub(crate) name: String,
    pub(crate) address: Address,
    /// Of the member's certificates, in seconds.
    pub(crate) lifetime: u64,
    /// `name=URL` of the other members. Empty for the first one.
    pub(crate) others: Vec<String>,
    /// Gives two clusters at the same address different ids.
    cluster_token: String,
    extra: BTreeMap<String, String>,
    /// The variables in `extra` that come from an earlier `etcd.conf`, and not from `--set`.
    kept: Vec<String>,
}

impl Draft {
    pub(super) fn new(name: String, address: Address, extra: &[&str]) -> Result<Draft, String> {
        let extra = extra.iter().map(|text| assignment(text));
        Ok(Draft {
            name,
            address,
            lifetime: 90 * DAY,
            others: Vec::new(),
            cluster_token: ca::secret(),
            kept: Vec::new(),
            extra: extra.collect::<Result<_, _>>()?,
        })
    }

    pub(crate) fn set_read_replica(&mut self) {
        self.extra.insert("ETCD_READ_REPLICA".into(), "true".into());
    }

    /// Serves DNS at the addresses for clients, unless `--set` says otherwise.
    pub(super) fn publish_services(&mut self, port: u16) {
        let listeners = self.address.clients.iter();
        let listeners = listeners.map(|at| std::net::SocketAddr::new(at.ip(), port).to_string());
        for (name, value) in [
            ("ETCD_LISTEN_DNS", Vec::from_iter(listeners).join(",")),
            ("ETCD_SERVICES_PUBLISH", "true".to_owned()),
        ] {
            self.extra.entry(name.to_owned()).or_insert(value);
        }
    }

    /// The configuration that the member would read.
    pub(crate) fn config(&self, installation: &Installation) -> Result<Config, String> {
        let mut generated = self
            .settings(installation)
            .into_iter()
            .map(|(_, name, _)| name)
            .chain(["ETCD_CONFIG_FILE"]);
        if let Some(name) =
            generated.find(|name| self.extra.contains_key(*name) && !REPLACEABLE.contains(name))
        {
            return Err(format!(
                "--set cannot change {name}; see the other flags of this command"
            ));
        }
        let text = self.etcd_conf(installation);
        let env = Env {
            read_file: &|_| Ok(text.clone().into_bytes()),
            ..Env::without_variables()
        };
        let config = read_config(&installation.conf, &env)?;
        lifecycle::check_hosts(&config).map_err(|why| why.to_string())?;
        match config::MANAGED_CERT_LIFETIMES.contains(&config.managed_cert_lifetime.as_secs()) {
            true => Ok(config),
            false => Err("the certificate lifetime must be between 10s and 3650d".into()),
        }
    }

    pub(super) fn etcd_conf(&self, installation: &Installation) -> String {
        let mut text = "# Options of this member. You may edit this file: it is never regenerated.\n\
            # \"quorate help server\" lists all options, and \"quorate check-config\" checks this file.\n\
            # Restart the member after a change.\n"
            .to_owned();
        let mut extra = self.extra.clone();
        for (comment, name, value) in self.settings(installation) {
            if !comment.is_empty() {
                text += &format!("\n# {comment}\n");
            }
            text += &line(name, &extra.remove(name).unwrap_or(value));
        }
        text +=
            "\n# Further options. For continuous backups, set ETCD_BACKUP_URL on every member.\n";
        text.extend(extra.iter().map(|(name, value)| line(name, value)));
        text
    }

    pub(super) fn etcdctl_conf(&self, installation: &Installation) -> String {
        let admin = installation.dir.admin();
        let endpoint = self.address.local_url();
        [
            "# Connects etcdctl and quorate to the local member as the user root.\n".to_owned(),
            line("ETCDCTL_ENDPOINTS", &endpoint),
            line("ETCDCTL_CACERT", &show(admin.ca)),
            line("ETCDCTL_CERT", &show(admin.certificate)),
            line("ETCDCTL_KEY", &show(admin.key)),
        ]
        .concat()
    }

    #[rustfmt::skip]
    fn settings(&self, installation: &Installation) -> Vec<Setting> {
        let (address, file) = (&self.address, |name| show(installation.dir.file(name)));
        let listen: Vec<_> = address.clients.iter().map(|at| format!("https://{at}")).collect();
        let own = [format!("{}={}", self.name, address.peer_url())];
        let state = if self.others.is_empty() { "new" } else { "existing" };
        let lifetime = go::show_elapsed(Duration::from_secs(self.lifetime));
        let level = if installation.is_service() { "info" } else { "warn" };
        vec![
            ("This member and its data.", "ETCD_NAME", self.name.clone()),
            ("", "ETCD_DATA_DIR", show(installation.dir.0.join("data"))),
            ("Addresses. At each start, the certificates are updated to cover them.",
                "ETCD_LISTEN_CLIENT_URLS", listen.join(",")),
            ("", "ETCD_ADVERTISE_CLIENT_URLS", address.client_url()),
            ("", "ETCD_LISTEN_PEER_URLS", format!("https://{}", address.peer)),
            ("", "ETCD_INITIAL_ADVERTISE_PEER_URLS", address.peer_url()),
            ("The cluster when this member was created. Only a start without data reads this.",
                "ETCD_INITIAL_CLUSTER", [&own[..], &self.others].concat().join(",")),
            ("", "ETCD_INITIAL_CLUSTER_STATE", state.into()),
            ("", "ETCD_INITIAL_CLUSTER_TOKEN", self.cluster_token.clone()),
            ("The member renews the files below after half of this lifetime.",
                "ETCD_MANAGED_DIR", show(installation.dir.0.clone())),
            ("", "ETCD_MANAGED_CERT_LIFETIME", lifetime),
            ("Mutual TLS for clients. \"quorate cert issue\" creates their certificates.",
                "ETCD_CERT_FILE", file(Dir::SERVER)),
            ("", "ETCD_KEY_FILE", file(Dir::SERVER)),
            ("", "ETCD_TRUSTED_CA_FILE", file(Dir::CLIENT_CA)),
            ("", "ETCD_CLIENT_CRL_FILE", file(Dir::CRL)),
            ("", "ETCD_CLIENT_CERT_AUTH", "true".into()),
            ("Mutual TLS between members, with a separate CA.",
                "ETCD_PEER_CERT_FILE", file(Dir::PEER)),
            ("", "ETCD_PEER_KEY_FILE", file(Dir::PEER)),
            ("", "ETCD_PEER_TRUSTED_CA_FILE", file(Dir::PEER_CA)),
            ("", "ETCD_PEER_CLIENT_CERT_AUTH", "true".into()),
            ("Discard key history after this time.", "ETCD_AUTO_COMPACTION_RETENTION", "1h".into()),
            ("", "ETCD_AUTO_COMPACTION_MODE", "periodic".into()),
            ("debug, info, warn or error.", "ETCD_LOG_LEVEL", level.into()),
        ]
    }
}

/// Reads a value of `--set`. The option may be written as a variable or as a flag.
pub(super) fn assignment(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or("--set expects VARIABLE=VALUE")?;
    let flag = name.trim().to_lowercase().replace('_', "-");
    let flag = flag.trim_start_matches('-').trim_start_matches("etcd-");
    if !config::current_options().any(|(known, ..)| known == flag) {
        return Err(format!(
            "--set: unknown option {name:?}; see `quorate help server`"
        ));
    }
    if value.contains(char::is_control) {
        return Err(format!(
            "--set: the value of {name} contains a control character"
        ));
    }
    Ok((
        format!("ETCD_{}", flag.to_uppercase().replace('-', "_")),
        value.to_owned(),
    ))
}

/// An assignment that systemd and a shell read alike.
pub(crate) fn line(name: &str, value: &str) -> String {
    let escaped = value
        .chars()
        .flat_map(|c| "\\\"$`".contains(c).then_some('\\').into_iter().chain([c]));
    format!("{name}=\"{}\"\n", escaped.collect::<String>())
}

fn show(path: PathBuf) -> String {
    path.display().to_string()
}
