//! Completes a joining member's options. `--set` overrides the cluster's shared options, and those
//! override the additions to an `etcd.conf` that has survived on this machine.

use std::path::Path;

use ca::protocol::Inherited;
use cli::harmless;
use config::Sharing;

use super::Draft;
use crate::local::installation::Installation;

/// Decisions about the former member, which must not carry over.
const NEVER_KEPT: [&str; 6] = [
    "ETCD_FORCE_NEW_CLUSTER",
    "ETCD_WITNESS_COLD_START",
    "ETCD_AUTO_RESTORE",
    "ETCD_READ_REPLICA",
    "ETCD_BACKUP_ALLOW_UNENCRYPTED",
    "ETCD_CONFIG_FILE",
];
const COMPACTION: &str = "ETCD_AUTO_COMPACTION_";

impl Draft {
    /// Keeps the operator's changes to the `etcd.conf` of this installation's former member.
    pub(crate) fn keep_additions(&mut self, installation: &Installation) {
        // An interrupted run has already moved the file aside.
        let aside = (1..).map(|number| {
            installation
                .conf
                .with_extension(format!("conf.old{number}"))
        });
        let current = Some(installation.conf.clone()).filter(|path| path.exists());
        let Some(path) = current.or_else(|| aside.take_while(|path| path.exists()).last()) else {
            return;
        };
        let former = config::variables_of(&path.to_string_lossy());
        let generated = self.settings(installation);
        let is_unchanged = |wanted: &str| {
            let mut settings = generated.iter().filter(|(_, name, _)| *name == wanted);
            settings.any(|(_, name, value)| former.contains(&(name.to_string(), value.clone())))
        };
        if !is_unchanged("ETCD_MANAGED_DIR") {
            return;
        }
        for (name, value) in &former {
            let is_kept = match name.as_str() {
                _ if self.extra.contains_key(name) || is_unchanged(name) => false,
                "ETCD_DATA_DIR" | "ETCD_LOG_LEVEL" => true,
                "ETCD_LISTEN_CLIENT_URLS" | "ETCD_ADVERTISE_CLIENT_URLS" => {
                    let port = format!(":{}", self.address.clients[0].port());
                    is_unchanged("ETCD_INITIAL_ADVERTISE_PEER_URLS") && value.contains(&port)
                }
                name => {
                    !NEVER_KEPT.contains(&name) && generated.iter().all(|(_, own, _)| *own != name)
                }
            };
            if is_kept {
                self.extra.insert(name.clone(), value.clone());
                self.kept.push(name.clone());
            }
        }
        if !self.kept.is_empty() {
            eprintln!("Keeping from {}: {}.", path.display(), self.kept.join(", "));
        }
    }

    /// Adds the cluster's options, and names the secrets that the operator must copy. A read
    /// replica gets them all, because a recovery makes it a voter.
    pub(crate) fn inherit(&mut self, inherited: &Inherited, conf: &Path) {
        // The mode gives the retention its unit.
        let sets_compaction = self.extra.keys().any(|name| name.starts_with(COMPACTION));
        let mut copied = Vec::new();
        for (name, value) in &inherited.options {
            let sharing = config::sharing_of(name);
            let is_wanted = match sharing {
                _ if value.contains(char::is_control) => false,
                _ if sets_compaction && name.starts_with(COMPACTION) => false,
                Sharing::Equal => !self.extra.contains_key(name) || self.kept.contains(name),
                Sharing::SecretFile => !self.extra.contains_key(name),
                Sharing::PerMember | Sharing::Secret => false,
            };
            if !is_wanted {
                continue;
            }
            if sharing == Sharing::SecretFile && !Path::new(value).exists() {
                eprintln!("warning: copy the secret file {value} ({name}) from another member");
            }
            self.extra.insert(name.clone(), value.clone());
            copied.push(name.as_str());
        }
        if let Some(port) = inherited.dns_port {
            self.publish_services(port);
        }
        if !copied.is_empty() {
            eprintln!("Copied from the cluster: {}.", copied.join(", "));
        }
        let mut missing = inherited.withheld.clone();
        missing.retain(|name| !self.extra.contains_key(name));
        if !missing.is_empty() {
            eprintln!(
                "warning: secrets are not copied. Add {} to {} as on another member, copy any files \
                 that they name, and restart this member",
                harmless(&missing.join(", ")),
                conf.display()
            );
        }
    }
}
