//! Keeps the certificates of one [`Role`] up to date with their files.
//!
//! The files are loaded at start. Before each handshake their metadata is checked, and every minute
//! they are read again in any case. If one file has changed, all are loaded again, and the new
//! content is used only if all of it is valid. Otherwise (a half written file, a key that does not
//! match, a missing file) the old certificates stay in use, and the fault is logged. etcd refuses
//! connections in this case.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use arc_swap::ArcSwap;
use rustls::pki_types::UnixTime;
use tokio::sync::watch;

use super::files::{Files, Kind, Stamp};
use super::hosts::Names;
use super::loaded::{Loaded, TlsSettings};
use super::options::Setup;
use super::self_signed;
use super::suites::CryptoPolicy;
use super::{Anonymous, Role};
use crate::go_errors;
use crate::metrics::{Counter, Gauge};
use logging::{Level, LogRecord, timestamp};
use pki::x509::{self, Certificate, Roots};

/// Interval of checks that do not depend on connections.
const LOOK_EVERY: Duration = Duration::from_secs(10);
/// Number of checks after which the files are read even if their metadata is the same: network file
/// systems may not report a change.
const READ_EVERY: u32 = 6;
/// Interval at which the warning about unusable files is repeated.
const TELL_AGAIN: Duration = Duration::from_secs(3600);
const TELL_END_AGAIN: Duration = Duration::from_secs(24 * 3600);
/// Warn this long before a certificate expires: 30 days.
const ENDS_SOON_S: i64 = 30 * 24 * 3600;
/// Warn about a revocation list only when its replacement is overdue: authorities issue lists only
/// days or hours ahead.
const LIST_ENDS_SOON_S: i64 = 0;
/// Rejected connections logged per [`REJECTED_WINDOW`]. Further ones are only counted.
const REJECTED_MAX: u32 = 10;
const REJECTED_WINDOW: Duration = Duration::from_secs(10);

/// Counters of handshakes and reloads, for the metrics.
#[derive(Debug, Default)]
pub struct Counts {
    pub succeeded: Counter,
    pub failed: Counter,
    pub timed_out: Counter,
    /// Closed before the handshake, because the address had too many pending ones.
    pub refused: Counter,
    pub reloads: Counter,
    pub reload_failures: Counter,
    /// 1 while the files on disk are unusable and the old certificates stay in use.
    pub is_stale: Gauge,
}

/// Certificates, keys, authorities and rules of one [`Role`].
#[derive(Debug)]
pub struct TlsIdentity {
    settings: TlsSettings,
    files: Files,
    skips_addresses: bool,
    pub(super) is_managed: bool,
    pub(super) current: ArcSwap<Loaded>,
    trust_changed: watch::Sender<()>,
    /// Metadata of the files when they were last read.
    stamps: ArcSwap<Stamps>,
    /// Result of the last reading. Locked while files are read, by threads that may block.
    reloading: Mutex<Read>,
    rejected: Mutex<Rejected>,
    /// See [`TlsIdentity::deny`].
    pub(super) denied: ArcSwap<Vec<String>>,
    pub counts: Counts,
}

type Stamps = Vec<Stamp>;

#[derive(Debug)]
struct Read {
    digest: Option<[u8; 32]>,
    broken: Option<(String, Instant)>,
}

/// Number of lines about rejected connections in the current window.
#[derive(Debug, Default)]
struct Rejected {
    since: Option<Instant>,
    reported: u32,
    unreported: u32,
}

impl TlsIdentity {
    /// Reads the configured files, and generates a certificate if the configuration asks for one.
    pub(super) fn load(
        role: Role,
        setup: &Setup,
        notes: &mut Vec<LogRecord>,
    ) -> Result<Arc<Self>, String> {
        let tls = &setup.options;
        let mut files = Files::default();
        let mut is_self_signed = false;
        if setup.is_used {
            is_self_signed = own_certificate(role, setup, &mut files, notes)?;
            let more = [
                (Kind::ClientCertificate, &tls.client_cert_file),
                (Kind::ClientKey, &tls.client_key_file),
                (Kind::Authorities, &tls.trusted_ca_file),
                (Kind::Revoked, &tls.crl_file),
            ];
            for (kind, path) in more {
                files.0.extend(path.clone().map(|path| (kind, path)));
            }
        }
        let settings = TlsSettings {
            role,
            crypto: CryptoPolicy::new(&setup.cipher_suites, setup.versions)?,
            demands_certificate: tls.client_cert_auth || tls.trusted_ca_file.is_some(),
            anonymous: tls.anonymous,
            admits_agents: tls.is_managed && role == Role::Clients,
            common_names: tls.allowed_cns.clone(),
            hosts: tls.allowed_hostnames.clone(),
            is_self_signed,
            is_http1_only: setup.is_http1_only,
        };
        let stamps = files.stamps();
        let contents = files.read()?;
        let loaded = Loaded::new(&settings, &contents)?;
        if loaded.server.is_some() {
            notes.push(begins(&settings, &files, setup));
        }
        Ok(Arc::new(TlsIdentity {
            settings,
            is_managed: tls.is_managed,
            skips_addresses: tls.skip_client_san_verification,
            current: ArcSwap::from_pointee(loaded),
            stamps: ArcSwap::from_pointee(stamps),
            reloading: Mutex::new(Read {
                digest: Some(contents.digest()),
                broken: None,
            }),
            trust_changed: watch::Sender::new(()),
            files,
            rejected: Mutex::default(),
            denied: ArcSwap::default(),
            counts: Counts::default(),
        }))
    }

    pub fn role(&self) -> Role {
        self.settings.role
    }

    /// Whether any file is configured.
    pub fn is_used(&self) -> bool {
        !self.files.0.is_empty()
    }

    /// Whether there is a certificate to serve with.
    pub fn has_certificate(&self) -> bool {
        self.current.load().server.is_some()
    }

    /// Expiry times in seconds since 1970, with the name of the file's kind.
    pub fn ends(&self) -> Vec<(&'static str, i64)> {
        let ends = &self.current.load().ends;
        ends.iter().map(|(kind, end)| (kind.name(), *end)).collect()
    }

    /// Whether the other end of an incoming connection must present a certificate.
    pub fn demands_certificate(&self) -> bool {
        self.settings.demands_certificate
    }

    /// Whether a certificate that was issued for the connections of `other` passes here, too: no
    /// name is required, and a CA of `other` is one of ours or was issued by one. The system's CAs
    /// issue certificates to everybody.
    pub fn accepts_certificates_of(&self, other: &TlsIdentity) -> bool {
        if !(self.settings.common_names.is_empty() && self.settings.hosts.is_empty()) {
            return false;
        }
        let (own, theirs) = (self.current.load(), other.current.load());
        let Some(own) = &own.authorities else {
            return true;
        };
        let mut roots = Roots::default();
        let mut keys = Vec::new();
        for authority in own {
            keys.extend(Certificate::parse(authority).map(|parsed| parsed.key.der));
            // Loading has accepted it.
            let _ = roots.add(authority.clone());
        }
        let algorithms = self
            .settings
            .crypto
            .provider
            .signature_verification_algorithms;
        let options = || x509::Options {
            roots: &roots,
            usage: x509::Usage::Client,
            now: UnixTime::now(),
            algorithms: algorithms.all,
        };
        let theirs = theirs.authorities.iter().flatten();
        let mut theirs = theirs.filter_map(|authority| Certificate::parse(authority).ok());
        theirs.any(|ca| keys.contains(&ca.key.der) || x509::verify(&ca, &[], options()).is_ok())
    }

    /// Connects to no server whose certificate has one of these common names.
    pub fn deny(&self, common_names: Vec<String>) {
        self.denied.store(common_names.into());
    }

    /// Reviews all open connections. A reload of the files does so too.
    pub fn review(&self) {
        self.trust_changed.send_replace(());
    }

    /// Signals each later [`TlsIdentity::review`].
    pub fn trust_changes(&self) -> watch::Receiver<()> {
        self.trust_changed.subscribe()
    }

    pub(super) fn reviews_connections(&self) -> bool {
        self.is_managed || self.settings.anonymous == Anonymous::Anybody
    }

    pub(super) fn skips_addresses(&self) -> bool {
        self.skips_addresses
    }

    /// Returns the current settings, after reloading files that have changed.
    pub(super) async fn fresh(self: &Arc<Self>) -> Arc<Loaded> {
        if self.files.stamps() != **self.stamps.load() {
            let side = self.clone();
            // Ignore the result: the task can't be cancelled, and `reload` has logged any error.
            let _ = tokio::task::spawn_blocking(move || side.reload(false)).await;
        }
        self.current.load_full()
    }

    /// Checks the files at intervals and logs certificates that expire soon. Never returns.
    pub(super) async fn watch(self: &Arc<Self>) {
        if self.files.0.is_empty() {
            std::future::pending::<!>().await;
        }
        let mut reported = Vec::new();
        for look in (0..READ_EVERY).cycle() {
            self.log_ends(&mut reported);
            tokio::time::sleep(LOOK_EVERY).await;
            let side = self.clone();
            let is_to_read = look == READ_EVERY - 1;
            let _ = tokio::task::spawn_blocking(move || side.reload(is_to_read)).await;
        }
    }

    /// Loads the files if they have changed. With `is_to_read`, reads them even if their metadata
    /// is the same. Blocks.
    fn reload(&self, is_to_read: bool) {
        let mut read = self
            .reloading
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let stamps = self.files.stamps();
        if !is_to_read && stamps == **self.stamps.load() {
            return;
        }
        self.read_files(&mut read);
        // Last, so that concurrent handshakes wait for the new certificates. Also after a failure,
        // so that the next one does not read again.
        self.stamps.store(Arc::new(stamps));
    }

    fn read_files(&self, read: &mut Read) {
        let loaded = match self.files.read() {
            Ok(contents) => {
                let digest = Some(contents.digest());
                if read.digest == digest {
                    return self.log_broken_again(read);
                }
                read.digest = digest;
                Loaded::new(&self.settings, &contents)
            }
            Err(why) => {
                // Forget the digest, so that the next content that can be read is loaded.
                read.digest = None;
                Err(why)
            }
        };
        match loaded {
            Ok(loaded) => {
                self.current.store(Arc::new(loaded));
                self.review();
                read.broken = None;
                self.counts.is_stale.set(0);
                self.counts.reloads.inc();
                tracing::info!(
                    side = self.settings.role.name(),
                    "reloaded the TLS files; new connections use them"
                );
            }
            Err(why) => {
                self.counts.is_stale.set(1);
                self.counts.reload_failures.inc();
                let is_new = read.broken.as_ref().is_none_or(|(known, _)| *known != why);
                if is_new {
                    self.log_broken(&why);
                    read.broken = Some((why, Instant::now()));
                } else {
                    self.log_broken_again(read);
                }
            }
        }
    }

    fn log_broken_again(&self, read: &mut Read) {
        if let Some((why, reported)) = &mut read.broken
            && reported.elapsed() > TELL_AGAIN
        {
            *reported = Instant::now();
            self.log_broken(why);
        }
    }

    fn log_broken(&self, why: &str) {
        tracing::warn!(
            side = self.settings.role.name(),
            error = why,
            "cannot reload the TLS files; using the old ones until the files are fixed (no \
             restart needed)"
        );
    }

    /// Logs certificates and lists that have expired or expire soon, each at most once a day.
    fn log_ends(&self, reported: &mut Vec<(Kind, i64, Instant)>) {
        reported.retain(|(.., when)| when.elapsed() < TELL_END_AGAIN);
        let now = seconds_now();
        for (kind, end) in &self.current.load().ends {
            let soon = match kind {
                Kind::Revoked => LIST_ENDS_SOON_S,
                Kind::Certificate if self.is_managed => 0,
                _ => ENDS_SOON_S,
            };
            if end - now > soon || reported.iter().any(|(k, e, _)| (k, e) == (kind, end)) {
                continue;
            }
            reported.push((*kind, *end, Instant::now()));
            let file = self.files.path(*kind);
            tracing::warn!(
                side = self.settings.role.name(),
                file = file.map_or(String::new(), |path| path.display().to_string()),
                "not-after" = time(*end),
                "{}",
                self.about_end(*kind, *end <= now)
            );
        }
    }

    fn about_end(&self, kind: Kind, is_past: bool) -> &'static str {
        match (kind, is_past) {
            (Kind::Revoked, _) => {
                "the revocation list is past its next update, but still enforced: replace it"
            }
            (Kind::Authorities, false) => {
                "a trusted CA certificate expires soon: add its successor to the file (no restart needed)"
            }
            (Kind::Authorities, true) => {
                "a trusted CA certificate has expired, and certificates signed by it are rejected: add its successor to the file"
            }
            (_, false) if self.settings.is_self_signed => {
                "the generated certificate expires soon: remove it and its key, and restart"
            }
            (_, true) if self.settings.is_self_signed => {
                "the generated certificate has expired: remove it and its key, and restart"
            }
            (_, false) => "a certificate expires soon: replace it and its key (no restart needed)",
            (_, true) => {
                "a certificate has expired and will be rejected: replace it and its key (no restart needed)"
            }
        }
    }

    /// Logs a connection that the client has closed during the handshake, at the debug level.
    pub(super) fn log_closed(&self, from: Option<SocketAddr>) {
        tracing::debug!(
            "remote-addr" = remote_text(from),
            error = go_errors::EOF,
            "{}",
            self.rejected_where()
        );
    }

    /// Logs a rejected connection, up to [`REJECTED_MAX`] per window.
    pub(super) fn log_rejected(&self, from: Option<SocketAddr>, names: Option<&Names>, why: &str) {
        let Some(unreported) = self.may_tell_rejected() else {
            return;
        };
        let (addresses, hosts) = names.map_or_else(Default::default, |names| {
            let addresses: Vec<_> = names.addresses.iter().map(ToString::to_string).collect();
            (addresses.join(","), names.hosts.join(","))
        });
        tracing::warn!(
            "remote-addr" = remote_text(from),
            "ip-addresses" = addresses,
            "dns-names" = hosts,
            error = why,
            "not-logged-before" = unreported,
            "{}",
            self.rejected_where()
        );
    }

    fn rejected_where(&self) -> &'static str {
        match self.settings.role {
            Role::Clients => "rejected connection on client endpoint",
            Role::Members => "rejected connection on peer endpoint",
        }
    }

    /// Whether a rejected connection may be logged now. Returns the number of those that were not
    /// logged since the last line, or `None` if this one may not be logged either.
    fn may_tell_rejected(&self) -> Option<u32> {
        let mut rejected = self.rejected.lock().unwrap_or_else(PoisonError::into_inner);
        let is_over = |since: Instant| since.elapsed() > REJECTED_WINDOW;
        if rejected.since.is_none_or(is_over) {
            rejected.since = Some(Instant::now());
            rejected.reported = 0;
        }
        if rejected.reported == REJECTED_MAX {
            rejected.unreported = rejected.unreported.saturating_add(1);
            return None;
        }
        rejected.reported += 1;
        Some(std::mem::take(&mut rejected.unreported))
    }
}

/// Go shows the client of a Unix socket as `@`.
fn remote_text(from: Option<SocketAddr>) -> String {
    from.map_or_else(|| "@".to_owned(), |from| from.to_string())
}

/// Adds the certificate to serve with. Returns whether it is a generated one.
fn own_certificate(
    role: Role,
    setup: &Setup,
    files: &mut Files,
    notes: &mut Vec<LogRecord>,
) -> Result<bool, String> {
    let tls = &setup.options;
    let given = [
        (Kind::Certificate, &tls.cert_file),
        (Kind::Key, &tls.key_file),
    ];
    for (kind, path) in given {
        files.0.extend(path.clone().map(|path| (kind, path)));
    }
    if !tls.auto_tls {
        return Ok(false);
    }
    if !files.0.is_empty() {
        let text = format!("ignoring {} auto TLS since certs given", role.name());
        notes.push(LogRecord::new(Level::Warn, text));
        return Ok(false);
    }
    let made = self_signed::find_or_make(&setup.generated)?;
    if made.is_new {
        let created = |text: &str, path: &PathBuf| {
            LogRecord::new(Level::Info, text).with("path", path.display().to_string())
        };
        notes.push(LogRecord::new(
            Level::Warn,
            "automatically generate certificates",
        ));
        notes.push(created("created cert file", &made.certificate));
        notes.push(created("created key file", &made.key));
    }
    files.0.push((Kind::Certificate, made.certificate));
    files.0.push((Kind::Key, made.key));
    Ok(true)
}

/// The line that etcd logs when it starts with TLS.
fn begins(settings: &TlsSettings, files: &Files, setup: &Setup) -> LogRecord {
    let path = |kind| {
        let path = files.path(kind);
        path.map_or(String::new(), |path| path.display().to_string())
    };
    let info = format!(
        "cert = {}, key = {}, client-cert={}, client-key={}, trusted-ca = {}, client-cert-auth = {}, crl-file = {}",
        path(Kind::Certificate),
        path(Kind::Key),
        path(Kind::ClientCertificate),
        path(Kind::ClientKey),
        path(Kind::Authorities),
        settings.demands_certificate,
        path(Kind::Revoked),
    );
    let text = format!("starting with {} TLS", settings.role.name());
    LogRecord::new(Level::Info, text)
        .with("tls-info", info)
        .with("cipher-suites", setup.cipher_suites.clone())
}

fn time(seconds: i64) -> String {
    match u64::try_from(seconds) {
        Ok(seconds) => timestamp(UNIX_EPOCH + Duration::from_secs(seconds)),
        Err(_) => "before 1970".to_owned(),
    }
}

fn seconds_now() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    i64::try_from(since.unwrap_or_default().as_secs()).unwrap_or(i64::MAX)
}
