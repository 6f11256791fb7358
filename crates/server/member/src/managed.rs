//! The CAs and certificate files of a member with `--managed-dir`.
//!
//! Methods that write files block. `cluster::managed` decides when they run.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use arc_swap::ArcSwap;
use ca::registry::{self, CertRow, CertState, Record, Registry};
use ca::{Authority, Binding, DAY, Dir, Holder};
use config::Config;
use state::ReadView;
use tokio::sync::Notify;
use transport::url::Url;

/// Time for which a revocation outlasts its certificate, in case the clock is corrected.
const REVOCATION_MARGIN: u64 = 30 * DAY;

/// Client certificates in a member's report.
const REPORTED_MAX: usize = 20;

/// See the module.
pub struct Managed {
    dir: Dir,
    /// Of this member's certificates, in seconds.
    pub lifetime: u64,
    /// Locked while files are written.
    holder: Mutex<Holder>,
    authority: ArcSwap<Authority>,
    /// Whether the certificate files are known to be of `authority`.
    has_files: AtomicBool,
    /// Serial numbers with their expiry. A restore of older data takes none away.
    revoked: ArcSwap<BTreeMap<String, u64>>,
    /// Notified when another member has newer CAs.
    pub(crate) outdated: Notify,
    /// Held during a command, so that one runs at a time.
    pub(crate) command: tokio::sync::Mutex<()>,
    pub boundary: contain::Boundary,
}

impl std::fmt::Debug for Managed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.dir.fmt(f)
    }
}

impl Managed {
    /// Reads the directory, and changes nothing. `None`: certificates are not managed.
    pub fn open(config: &Config) -> Result<Option<Arc<Managed>>, ca::Error> {
        let Some(dir) = config.managed_dir.clone().map(Dir) else {
            return Ok(None);
        };
        let (urls, lifetime) = (&config.urls, config.managed_cert_lifetime.as_secs());
        let hosts = |lists: &[&Vec<Url>]| -> Vec<String> {
            let urls = lists
                .iter()
                .copied()
                .flatten()
                .filter(|url| !url.is_socket());
            let hosts = urls
                .map(Url::hostname)
                .chain(["localhost", "127.0.0.1", "::1"]);
            hosts.map(str::to_owned).collect()
        };
        let holder = Holder {
            binding: Binding::default(),
            peer_hosts: hosts(&[&urls.advertise_peer, &urls.listen_peer]),
            client_hosts: hosts(&[
                &urls.advertise_client,
                &urls.listen_client,
                &urls.listen_client_http,
            ]),
            lifetime,
        };
        Ok(Some(Arc::new(Managed {
            authority: ArcSwap::from_pointee(dir.load()?),
            revoked: ArcSwap::from_pointee(dir.load_revoked()?),
            dir,
            has_files: AtomicBool::new(false),
            lifetime,
            holder: holder.into(),
            outdated: Notify::new(),
            command: tokio::sync::Mutex::default(),
            boundary: contain::Boundary::new("certificates"),
        })))
    }

    pub(crate) fn authority(&self) -> Arc<Authority> {
        self.authority.load_full()
    }

    pub(crate) fn has_files(&self) -> bool {
        self.has_files.load(Ordering::Acquire)
    }

    /// Makes the files current, with these ids in the peer certificate.
    pub fn bind(&self, binding: Binding) -> Result<(), ca::Error> {
        self.lock().binding = binding;
        self.renew().map(drop)
    }

    /// Makes the files current. Returns when the next renewal is due.
    pub(crate) fn renew(&self) -> Result<u64, ca::Error> {
        let (holder, now) = (self.lock(), ca::now());
        let authority = self.authority();
        let due = self.dir.renew(&authority, &holder, now)?;
        self.has_files.store(true, Ordering::Release);
        self.dir
            .store_revoked(&authority, &self.revoked.load(), now)?;
        Ok(due)
    }

    /// Switches to `offered`, if it is a later version of this cluster's CAs.
    pub(crate) fn adopt(&self, offered: Authority) -> Result<(), String> {
        let holder = self.lock();
        let own = self.authority();
        if offered.id != own.id || offered.version() <= own.version() {
            return Ok(());
        }
        offered.check()?;
        self.dir.store(&offered)?;
        self.dir.renew(&offered, &holder, ca::now())?;
        tracing::info!(
            ca = offered.peer.name,
            "trusts-old-cas" = offered.is_rotating(),
            "the CAs have changed"
        );
        self.authority.store(offered.into());
        Ok(())
    }

    /// Enforces the revocations of `view`. It writes no file, so it also works on a full disk.
    pub fn learn_revocations(&self, view: &ReadView) {
        let mut rows = self.certificates(view);
        rows.retain(|row| row.state == CertState::Revoked);
        let oldest = ca::now().saturating_sub(REVOCATION_MARGIN);
        self.revoked.rcu(|known| {
            let mut all = BTreeMap::clone(known);
            all.retain(|_, expires| *expires > oldest);
            all.extend(rows.iter().map(|row| (row.serial.clone(), row.expires)));
            all
        });
    }

    pub fn is_revoked(&self, serial: &str) -> bool {
        self.revoked.load().contains_key(serial)
    }

    pub(crate) fn registry(&self, view: &ReadView) -> Registry {
        Registry::of(&self.authority(), records(view))
    }

    /// The certificates that were issued to clients.
    pub(crate) fn certificates(&self, view: &ReadView) -> Vec<CertRow> {
        let mut rows = self
            .registry(view)
            .certificates(&self.authority(), ca::now());
        for row in rows.iter_mut().filter(|row| self.is_revoked(&row.serial)) {
            row.state = CertState::Revoked;
        }
        rows
    }

    /// User and expiry of the client certificates that need a renewal first.
    pub(crate) fn first_to_expire(&self, view: &ReadView) -> Vec<(String, i64)> {
        let mut rows = self.certificates(view);
        rows.retain(|row| !matches!(row.state, CertState::Revoked | CertState::Renewed));
        rows.sort_by_key(|row| row.expires);
        let first = rows.into_iter().take(REPORTED_MAX);
        first
            .map(|row| (row.name, row.expires.cast_signed()))
            .collect()
    }

    fn lock(&self) -> MutexGuard<'_, Holder> {
        self.holder.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// All records, also those of other CAs.
pub(crate) fn records(view: &ReadView) -> Vec<Record> {
    let role = view.auth().role(registry::ROLE);
    let permissions = role.iter().flat_map(|role| &role.key_permission);
    permissions
        .filter_map(|permission| Record::decode(&permission.key))
        .collect()
}
