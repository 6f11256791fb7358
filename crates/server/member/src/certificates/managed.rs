//! The CAs and certificate files of a member with `--managed-dir`.
//!
//! Methods that write files block. [`super::service`] decides when they run.

mod usage;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use arc_swap::ArcSwap;
use ca::agent::{self, Access};
use ca::registry::{self, CertRow, CertState, Record, Registry};
use ca::{Authority, Binding, DAY, Departures, Dir, Holder};
use config::Config;
use state::ReadView;
use state::auth::Caller;
use tokio::sync::{Notify, watch};
use transport::tls::Names;
use transport::url::Url;

/// Time for which a revocation outlasts its certificate, in case the clock is corrected.
const REVOCATION_MARGIN: u64 = 30 * DAY;

/// The CAs, certificates and revocations of one member.
pub struct Managed {
    dir: Dir,
    /// Lifetime of this member's certificates, in seconds.
    pub lifetime: u64,
    /// Locked while files are written.
    holder: Mutex<Holder>,
    authority: ArcSwap<Authority>,
    /// Whether the certificate files are known to be issued by `authority`.
    has_files: AtomicBool,
    /// Revoked serial numbers with their expiry. Restoring older data removes none of them.
    revoked: ArcSwap<BTreeMap<String, u64>>,
    /// See [`Registry::lasting`].
    kept: ArcSwap<Vec<Record>>,
    agents: ArcSwap<Access>,
    /// The auth revision from which `revoked`, `kept` and `agents` were last updated. Locked during
    /// an update.
    learned: Mutex<Option<u64>>,
    tables: Mutex<usage::Tables>,
    /// Signals a new view with other users, records or removed members.
    pub(crate) access_changed: watch::Sender<()>,
    /// Notified when another member has newer CAs.
    pub(crate) outdated: Notify,
    /// Held during a command, so that one runs at a time.
    pub command: Arc<tokio::sync::Mutex<()>>,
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

        let urls = &config.urls;
        let lifetime = config.managed_cert_lifetime.as_secs();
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

        let mut holder = Holder {
            binding: Binding::default(),
            peer_hosts: hosts(&[&urls.advertise_peer, &urls.listen_peer]),
            client_hosts: hosts(&[
                &urls.advertise_client,
                &urls.listen_client,
                &urls.listen_client_http,
            ]),
            lifetime,
        };
        let names = config
            .managed_cert_hosts
            .iter()
            .map(|host| host.trim())
            .chain([&*config.name]);
        holder
            .client_hosts
            .extend(names.filter(|name| ca::is_host(name)).map(str::to_owned));

        let (authority, kept) = (dir.load()?, dir.load_records()?);
        Ok(Some(Arc::new(Managed {
            agents: ArcSwap::from_pointee(Access::of(&Registry::of(&authority, kept.clone()))),
            kept: ArcSwap::from_pointee(kept),
            learned: Mutex::default(),
            tables: Mutex::default(),
            access_changed: watch::Sender::new(()),
            authority: ArcSwap::from_pointee(authority),
            revoked: ArcSwap::from_pointee(dir.load_revoked()?),
            dir,
            has_files: AtomicBool::new(false),
            lifetime,
            holder: holder.into(),
            outdated: Notify::new(),
            command: Arc::default(),
            boundary: contain::Boundary::new("certificates"),
        })))
    }

    pub(crate) fn authority(&self) -> Arc<Authority> {
        self.authority.load_full()
    }

    pub(crate) fn has_files(&self) -> bool {
        self.has_files.load(Ordering::Acquire)
    }

    /// Brings the files up to date, with these ids in the peer certificate.
    pub fn bind(&self, binding: Binding) -> Result<(), ca::Error> {
        self.lock().binding = binding;
        self.renew().map(drop)
    }

    /// Brings the files up to date. Returns when the next renewal is due.
    pub(crate) fn renew(&self) -> Result<u64, ca::Error> {
        let holder = self.lock();
        let now = ca::now();
        let authority = self.authority();
        let due = self.dir.renew(&authority, &holder, now)?;
        self.has_files.store(true, Ordering::Release);

        self.dir
            .store_revoked(&authority, &self.revoked.load(), now)?;
        self.dir.store_records(&self.kept.load())?;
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
        self.dir
            .store_revoked(&offered, &self.revoked.load(), ca::now())?;

        tracing::info!(
            ca = offered.peer.name,
            "trusts-old-cas" = offered.is_rotating(),
            "the CAs have changed"
        );
        self.authority.store(offered.into());
        self.restart_polls();
        Ok(())
    }

    /// Remembers the records of `view`, and returns whether the revocations have changed. It writes
    /// no file, so it also works on a full disk.
    pub(crate) fn learn(&self, view: &ReadView) -> bool {
        let mut learned = self.learned.lock().unwrap_or_else(PoisonError::into_inner);
        let revision = view.auth().revision();
        if *learned == Some(revision) {
            return false;
        }

        let mut registry = self.completed(view).0;
        let now = ca::now();
        self.kept.store(registry.lasting(now).into());

        let mut revoked = BTreeMap::clone(&self.revoked.load());
        revoked.retain(|_, expires| *expires > now.saturating_sub(REVOCATION_MARGIN));
        for row in registry.certificates(&self.authority(), now) {
            if row.state == CertState::Revoked {
                revoked.insert(row.serial, row.expires);
            }
        }

        *learned = Some(revision);
        let revoked = Arc::new(revoked);
        let has_changed = self.revoked.swap(revoked.clone()) != revoked;

        self.drop_void_tokens(&mut registry, view);
        let agents = Arc::new(Access::of(&registry));
        !self.agents.swap(agents.clone()).denies_like(&agents) || has_changed
    }

    /// Whether a client with this verified certificate has lost its access.
    pub fn denies(&self, names: &Names) -> bool {
        let is_revoked_agent = || {
            let identity = agent::Identity::of(&names.common_name, &names.serial);
            identity.is_none_or(|identity| self.agents.load().is_revoked(&identity))
        };
        self.is_revoked(&names.serial)
            || agent::is_user(&names.common_name) && names.is_managed() && is_revoked_agent()
    }

    /// The tokens and revocations of agents, as of the last [`Managed::learn`].
    pub(crate) fn agents(&self) -> Arc<Access> {
        self.agents.load_full()
    }

    pub fn is_revoked(&self, serial: &str) -> bool {
        self.revoked.load().contains_key(serial)
    }

    /// The records that this member knows, and those of them that the log lacks.
    pub(crate) fn completed(&self, view: &ReadView) -> (Registry, Vec<Record>) {
        let authority = self.authority();
        let mut registry = Registry::of(&authority, records(view));
        let missing = registry.complete(
            &authority,
            &self.kept.load(),
            &self.revoked.load(),
            ca::now(),
        );
        (registry, missing)
    }

    /// The records that this member knows, without the tokens that no longer work.
    pub(crate) fn registry(&self, view: &ReadView) -> Registry {
        let mut registry = self.completed(view).0;
        self.drop_void_tokens(&mut registry, view);
        registry
    }

    fn drop_void_tokens(&self, registry: &mut Registry, view: &ReadView) {
        registry.drop_void_tokens(|user, serial| {
            view.auth()
                .may_administer(Caller { user, revision: 0 })
                .is_ok()
                && !serial.is_some_and(|serial| self.is_revoked(serial))
        });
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

    fn lock(&self) -> MutexGuard<'_, Holder> {
        self.holder.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(crate) fn departures(view: &ReadView, cluster_id: u64) -> Departures {
    Departures {
        cluster_id,
        removed: view.members().removed.len(),
    }
}

/// All registry records in the view, including those of other CAs.
pub fn records(view: &ReadView) -> Vec<Record> {
    let role = view.auth().role(registry::ROLE);
    let permissions = role.iter().flat_map(|role| &role.key_permission);
    permissions
        .filter_map(|permission| Record::decode(&permission.key))
        .collect()
}
