//! Startup steps for `--managed-dir`.

use std::sync::Arc;

use ca::{Binding, Dir};
use config::Config;
use member::certificates::managed::Managed;
use services::OptionError;
use storage::datadir::Layout;
use storage::disk::OsDisk;
use storage::wal::{Identity, Wal};

/// Checks the options, and loads the CAs. `None`: certificates are not managed.
pub(super) fn open(config: &Config) -> Result<Option<Arc<Managed>>, OptionError> {
    let Some(dir) = config.managed_dir.clone().map(Dir) else {
        return Ok(None);
    };
    if !config::MANAGED_CERT_LIFETIMES.contains(&config.managed_cert_lifetime.as_secs()) {
        return Err(OptionError(
            "managed-cert-lifetime",
            "must be between 10s and 87600h".into(),
        ));
    }
    check_hosts(config)?;

    // Require the managed peer certificates, because the peer port hands out the CA keys and trusts
    // the member ID in a certificate.
    let tls = &config.peer_tls;
    let urls = &config.urls;
    let own = dir.file(Dir::PEER);
    let trusted = dir.file(Dir::PEER_CA);
    let uses_managed_files =
        tls.cert_file.as_ref() == Some(&own) && tls.trusted_ca_file.as_ref() == Some(&trusted);
    let uses_https = urls
        .listen_peer
        .iter()
        .chain(&urls.advertise_peer)
        .all(|url| url.is_tls());
    if !uses_managed_files || !uses_https {
        let why = format!(
            "requires https peer URLs, --peer-cert-file={} and --peer-trusted-ca-file={}. To use \
             your own peer certificates, remove this option on all members",
            own.display(),
            trusted.display()
        );
        return Err(OptionError("managed-dir", why));
    }

    Managed::open(config).map_err(|why| OptionError("managed-dir", why.to_string()))
}

/// Checks `--managed-cert-hosts`.
pub fn check_hosts(config: &Config) -> Result<(), OptionError> {
    let mut hosts = config.managed_cert_hosts.iter().map(|host| host.trim());
    let Some(host) = hosts.find(|host| !host.is_empty() && !ca::is_host(host)) else {
        return Ok(());
    };
    let why = format!("{host:?} is not a host name or an IP address; omit the scheme and the port");
    Err(OptionError("managed-cert-hosts", why))
}

/// Renews the certificates for this member. On a full disk, the member starts with the old ones.
pub(super) fn bind(managed: Option<&Managed>, identity: impl FnOnce() -> Option<Identity>) {
    let binding = || {
        identity().map(
            |Identity {
                 cluster_id,
                 member_id,
             }| Binding {
                member_id,
                cluster_id,
            },
        )
    };
    if let Some(Err(error)) = managed.map(|managed| managed.bind(binding().unwrap_or_default())) {
        tracing::warn!(%error, "cannot renew the certificates; retrying after the start");
    }
}

/// The identity of the member in the data directory.
pub(super) fn stored_id(config: &Config) -> Option<Identity> {
    let wal_dir = Layout::new(&config.data_dir, config.wal_dir.clone()).wal_dir();
    Wal::identity_of(&OsDisk, &wal_dir).ok()
}

/// The TLS settings with which a command queries other members. They avoid the member's own
/// certificate, which may have expired, and is rejected once the member is removed.
pub fn tool_tls(config: &Config) -> Result<transport::tls::Setup, ca::Error> {
    let mut setup = config.tls(transport::tls::Role::Members);
    if let Some(dir) = config.managed_dir.clone().map(Dir) {
        let authority = dir.load()?;
        let now = ca::now();
        dir.renew_admin(&authority, now, config.managed_cert_lifetime.as_secs())?;
        let probe = Some(dir.probe(&authority, now)?);
        (setup.options.cert_file, setup.options.key_file) = (probe.clone(), probe);
    }
    Ok(setup)
}
