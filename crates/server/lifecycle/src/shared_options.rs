//! Selects what other members may learn about the options that should be equal on all of them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use archive::{Location, Recipient};
use ca::protocol::Inherited;
use config::{Config, SharedOption, Sharing};

const CLOUD_PREFIXES: [&str; 3] = ["AWS_", "GOOGLE_", "AZURE_"];

/// The value that other members may see. `None`: it is secret, or invalid and therefore possibly a
/// misplaced secret.
fn public_value(option: &SharedOption) -> Option<String> {
    match option.variable.as_str() {
        _ if option.value.is_empty() => Some(String::new()),
        "ETCD_BACKUP_URL" => Some(match Location::parse(&option.value).ok()? {
            Location::Directory(path) => Location::Directory(path.components().collect())
                .to_string()
                .replace('%', "%25"),
            bucket => bucket.to_string(),
        }),
        "ETCD_BACKUP_RECIPIENTS" => {
            let keys = Recipient::read_all(&option.value).ok()?;
            let keys: BTreeSet<_> = keys.iter().map(Recipient::to_string).collect();
            Some(Vec::from_iter(keys).join(","))
        }
        _ => (option.sharing == Sharing::Equal).then(|| option.value.clone()),
    }
}

/// The options for the member's report, with secret values hidden.
pub(super) fn published(config: &Config) -> BTreeMap<String, String> {
    let publish = |option: SharedOption| {
        let value = public_value(&option).unwrap_or(health::HIDDEN.to_owned());
        (option.variable, value)
    };
    config.shared_options().into_iter().map(publish).collect()
}

/// The options that a joining member inherits, and the names of those that are withheld.
pub(super) fn inherited(config: &Config) -> Inherited {
    let mut inherited = Inherited::default();
    for option in config.shared_options() {
        if !option.is_inherited || option.value.is_empty() {
            continue;
        }
        match (option.sharing, public_value(&option)) {
            (Sharing::SecretFile, _) => inherited.options.push((option.variable, option.value)),
            (_, Some(value)) => inherited.options.push((option.variable, value)),
            (_, None) => inherited.withheld.push(option.variable),
        }
    }

    if config.auth.services_publish && config.auth.services_user.is_empty() {
        let own = config.urls.listen_client.first().map(|url| url.hostname());
        let listeners = config.services.listen_dns.iter();
        let mut listeners = listeners.flat_map(|text| text.parse::<SocketAddr>());
        let found = listeners.find(|address| Some(&*address.ip().to_string()) == own);
        inherited.dns_port = found.map(|address| address.port());
    }

    if let Ok(Location::Bucket { .. }) = Location::parse(&config.backups.url) {
        for (name, _) in &config.backups.variables {
            if CLOUD_PREFIXES.iter().any(|prefix| name.starts_with(prefix)) {
                inherited.withheld.push(name.clone());
            }
        }
    }
    inherited
}
