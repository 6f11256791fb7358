//! A dry run of a start, for `check-config`: runs the startup checks, then tests whether log files,
//! certificates, the data directory and the ports could be opened.
//!
//! It changes nothing on disk and connects to no member. It may run beside the member whose
//! configuration it checks. Start with [`preflight`].

use std::io;
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use archive::Location;
use cluster::startup::Fence;
use config::{Config, Finding, Report};
use logging::{Level, LogRecord, Output};
use services::OptionError;
use storage::datadir::{DataDir, Layout, Permissions, State, conversion};
use storage::disk::Disk as _;
use storage::etcd;
use transport::listen::{BindError, Listener, SocketOptions};
use transport::runtime;
use transport::tls::{Acceptor, Address, Role, Setup};
use transport::url::Url;

use super::checks::{CHECKS, Checked};
use super::dry_run_disk::DryRunDisk;
use super::startup::markers;
use super::{certificates, is_proxy, migration};

/// Reports the problems that a member, or a v2 proxy, would have when starting on this machine.
/// The service manager creates `directories` before the start.
pub fn preflight(config: &Config, directories: &[PathBuf], report: &mut Report) {
    let mut preflight = Preflight {
        config,
        disk: Arc::new(DryRunDisk::new(directories)),
        report,
    };
    let Some(is_proxy) = preflight.check("data-dir", is_proxy(config)) else {
        return;
    };

    for output in &config.log.outputs {
        preflight.log_file("log-outputs", output);
    }
    preflight.certificates();
    if is_proxy {
        // A proxy holds no lock that shows whether it is running, so assume that it is.
        preflight.listen("listen-client-urls", &config.urls.listen_client, true);
    } else {
        preflight.member();
    }
}

struct Preflight<'a> {
    config: &'a Config,
    disk: Arc<DryRunDisk>,
    report: &'a mut Report,
}

impl Preflight<'_> {
    fn stop(&mut self, finding: Finding) {
        self.report.stop(self.config.explain(&finding));
    }

    /// Reports a failed `step` as a finding about `option`.
    fn check<T>(&mut self, option: &str, step: Result<T, String>) -> Option<T> {
        step.map_err(|why| self.stop(Finding::new(option, why)))
            .ok()
    }

    fn member(&mut self) {
        let config = self.config;
        let mut checked = Checked::default();
        for failure in CHECKS
            .iter()
            .filter_map(|check| check(config, &mut checked).err())
        {
            match failure.option {
                Some(OptionError(option, why)) => self.stop(Finding::new(option, why)),
                None => self.report.stop(failure.error.to_string()),
            }
        }

        if let Some(output) = &config.audit_log {
            self.log_file("audit-log", output);
        }
        if let Some(state) = self.data_dir() {
            self.bootstrap(state);
        }
        for (option, urls) in config.urls.listening() {
            self.listen(option, urls, self.disk.is_in_use());
        }

        if let Some(settings) = &checked.services {
            self.service_ports(settings);
        }
        if let Some(settings) = &checked.backups {
            self.backup_directory(settings.archive.location());
            if let Some(why) = &settings.mistake {
                let text = config.explain(&Finding::new("backup-url", why));
                self.report.lint(LogRecord::new(Level::Warn, text));
            }
            if let Ok(Some(warning)) = settings.archive.check_settings() {
                self.report.warn(warning.to_owned());
            }
        }

        if let Some(file) = &config.witness.credentials_file
            && let Err(why) = std::fs::File::open(file)
        {
            let file = file.display();
            let text = format!("a witness will be unreachable because {file} is unreadable: {why}");
            self.report.warn(text);
        }
    }

    fn backup_directory(&mut self, location: &Location) {
        let Location::Directory(folder) = location else {
            return;
        };
        let shown = folder.display();
        if let Err(why) = self.disk.may_write(folder) {
            let text = format!("backups will fail because {shown} is not writable: {why}");
            self.report.warn(text);
        } else if folder.starts_with("/tmp") || folder.starts_with("/var/tmp") {
            self.report.warn(format!(
                "do not store backups in {shown}: etcd.service has a private temporary \
                 directory, which is deleted when the service stops"
            ));
        }
    }

    fn service_ports(&mut self, settings: &services::Settings) {
        let bound =
            runtime().map(|runtime| runtime.block_on(services::Ports::bind(settings)).map(drop));
        match self.check("listen-dns", bound) {
            Some(Err((_, why))) if self.disk.is_in_use() && why.is_in_use() => {
                self.report
                    .warn(format!("{why}, presumably by the running member"));
            }
            Some(Err((option, why))) => self.stop(Finding::new(option, why.explain(option))),
            _ => {}
        }
    }

    fn log_file(&mut self, option: &str, output: &Output) {
        let Output::File(path) = output else { return };
        let opened = if path.is_dir() {
            Err(io::ErrorKind::IsADirectory.into())
        } else {
            self.disk.may_write_early(path)
        };
        if let Err(why) = opened {
            let text = format!("cannot open the log file {}: {why}", path.display());
            self.stop(Finding::new(option, text).at(path.display()));
        }
    }

    fn certificates(&mut self) {
        let config = self.config;
        // Disable automatic TLS, which would write the generated certificates to disk.
        let [clients, members] = [Role::Clients, Role::Members].map(|role| {
            let mut setup = config.tls(role);
            setup.options.auto_tls = false;
            setup
        });
        let (tls, notes) = match certificates::load(config, &clients, &members) {
            Ok(loaded) => loaded,
            Err(why) => return self.report.stop(why),
        };

        let notes = notes
            .into_iter()
            .chain(certificates::open_peer_port(config, &tls));
        for note in notes.filter(|note| note.level != Level::Info) {
            self.report.warn(note.message);
        }

        let secured = config.urls.listen_peer.iter().find(|url| url.is_tls());
        if let Some(url) = secured.filter(|_| !config.peer_tls.auto_tls)
            && let Err(why) = Acceptor::new(tls.members.clone(), Address::Checked, 1)
        {
            let text = format!("cannot listen on TLS for {}: {why}", url.host_port());
            self.stop(Finding::new("listen-peer-urls", text).at(url));
        }

        let as_with_https = Setup {
            is_used: true,
            ..clients
        };
        if let Err(why) = certificates::load(config, &as_with_https, &Setup::default()) {
            self.report
                .warn(format!("with an https URL for clients: {why}"));
        }
    }

    fn data_dir(&mut self) -> Option<State> {
        let config = self.config;
        let disk = self.disk.clone();
        let layout = Layout::new(&config.data_dir, config.wal_dir.clone());
        if migration::is_due(&*disk, &layout) {
            return self.takeover(&layout);
        }

        let acquire = |wal_dir| {
            let layout = Layout::new(&config.data_dir, wal_dir);
            DataDir::acquire(disk.clone(), layout, Permissions::Warn)
        };
        match acquire(config.wal_dir.clone()) {
            Ok(data_dir) => {
                for warning in data_dir.warnings() {
                    self.report.warn(warning.clone());
                }

                let layout = data_dir.layout();
                let is_fresh = data_dir.state() == State::Fresh;
                let written = if is_fresh {
                    config.wal_dir.iter().map(|dir| dir.join("wal")).collect()
                } else {
                    vec![layout.wal_dir(), layout.store_dir()]
                };
                for dir in written {
                    if let Err(why) = disk.may_write(&dir) {
                        let text =
                            format!("cannot access data directory: {}: {why}", dir.display());
                        self.stop(Finding::new("wal-dir", text).or("data-dir"));
                    }
                }
                Some(data_dir.state())
            }
            Err(fault) => {
                // Blame `--wal-dir` if the data directory opens without it.
                let option = if acquire(None).is_ok() {
                    "wal-dir"
                } else {
                    "data-dir"
                };
                self.stop(Finding::new(option, fault.to_string()));
                None
            }
        }
    }

    /// Checks an etcd data directory for migration. etcd may still be running.
    fn takeover(&mut self, layout: &Layout) -> Option<State> {
        let disk = self.disk.clone();
        if conversion::is_interrupted(&*disk, layout) == Ok(true) {
            return Some(State::Member);
        }

        // A running etcd locks its backend file. The dry-run disk only records that.
        let _ = disk.lock(&etcd::backend_path(&layout.etcds_dir()));
        let source = migration::source(self.config, &*disk, layout).map_err(|why| why.to_string());
        let Some(source) = self.check("data-dir", source)? else {
            return Some(State::Fresh);
        };

        for dir in [layout.member_dir(), layout.wal_dir()] {
            let denied = |why| format!("cannot access data directory: {}: {why}", dir.display());
            self.check("data-dir", disk.may_write(&dir).map_err(denied))?;
        }

        let dir = layout.member_dir();
        let bytes = source.size_max().bytes;
        if migrate::need_space(&*disk, &dir, bytes).is_err() {
            self.report.warn(
                "there may not be enough free disk space; run `quorate migrate check`".to_owned(),
            );
        }

        let dir = layout.data_dir().display();
        (self.report).warn(format!(
            "{dir} contains etcd data, which will be migrated in place at startup"
        ));
        Some(State::Member)
    }

    /// Checks the options that apply only to an empty data directory.
    fn bootstrap(&mut self, state: State) {
        let config = self.config;
        let explain = |cause| health::explain(&cause, &crate::installation::of(config, None));
        match (state, config.force_new_cluster, markers(config).fence) {
            (State::Fresh, true, _) => {
                let cause = cluster::startup::nothing_to_force(&config.data_dir.display().to_string());
                self.stop(Finding::new("force-new-cluster", cause.detail));
            }
            (State::Member, true, _) => self.report.warn(
                "--force-new-cluster removes all other members if they are down; set it for one start only"
                    .to_owned(),
            ),
            (State::Member, false, Some(fence)) => self.fence(&fence),
            // Only warn: the fence does not apply to a member that was added again.
            (State::Fresh, false, Some(fence)) => self.report.warn(explain(fence.refusal())),
            (_, false, None) => {}
        }

        self.check(
            "data-dir",
            super::sibling_dirs::check(config).map_err(explain),
        );

        if state == State::Member && crate::data_dir::is_separate(config) {
            let installation = crate::installation::of(config, None);
            let text = crate::initial_cluster::separate_message(config, &installation);
            let first_step = "restart each member with its edited file first; to stay alone, \
                              list only this member";
            let text = config.explain(&Finding::new("initial-cluster", text).because(first_step));
            self.report.lint(LogRecord::new(Level::Warn, text));
        }

        if config.bootstrap.discovery.is_some() || config.bootstrap.auto.is_enabled {
            return;
        }

        let mut errors = config.check_bootstrap(&config::resolve);
        if config.bootstrap.existing && config.bootstrap.initial_cluster.len() == 1 {
            let text = "cannot fetch cluster info from peer urls";
            let finding = Finding::new("initial-cluster-state", text);
            let cause = "--initial-cluster lists no other member to join";
            errors.push(config.explain(&finding.because(cause)));
        }
        for error in errors {
            match state {
                State::Fresh => self.report.stop(error),
                State::Member => self
                    .report
                    .warn(format!("with an empty data directory: {error}")),
            }
        }
    }

    /// Only the other members can show that the cause of a fence has ended, and a dry run asks none.
    fn fence(&mut self, fence: &Fence) {
        let config = self.config;
        if crate::managed::stored_id(config).is_some_and(|own| !fence.holds_for(own.member_id)) {
            return;
        }

        let text = health::explain(&fence.refusal(), &crate::installation::of(config, None));
        if fence.has_successor() || crate::data_dir::is_blank_founder(config) {
            self.report.warn(format!(
                "the member starts only if its peers show that the cause of its fence has ended; {text}"
            ));
        } else {
            self.stop(Finding::new("data-dir", text));
        }
    }

    /// Binds each address briefly. If the member `runs`, an address in use is assumed to be its
    /// own.
    fn listen(&mut self, option: &str, urls: &[Url], runs: bool) {
        let Some(runtime) = self.check(option, runtime()) else {
            return;
        };
        for url in urls {
            let bound = match url.socket_path() {
                Some(path) => may_bind_file(&self.disk, Path::new(&path))
                    .map_err(BindError::of("unix", &path)),
                // Never share the port: that would take connections from the running member.
                None => runtime
                    .block_on(Listener::bind(url, SocketOptions::default()))
                    .map(drop),
            };
            let Err(why) = bound else { continue };
            if (runs || self.config.socket.reuse_port) && !url.is_socket() && why.is_in_use() {
                self.report
                    .warn(format!("{url} is in use, presumably by the running member"));
            } else {
                self.stop(Finding::new(option, why.explain(option)).at(url));
            }
        }
    }
}

/// Returns the error that binding a Unix socket would cause. An existing socket is no error: it
/// would be replaced, or belongs to the running member.
fn may_bind_file(disk: &DryRunDisk, path: &Path) -> io::Result<()> {
    std::os::unix::net::SocketAddr::from_pathname(path)?;
    match std::fs::symlink_metadata(path) {
        Ok(found) if found.file_type().is_socket() => Ok(()),
        Ok(_) => Err(io::ErrorKind::AddrInUse.into()),
        Err(_) => disk.may_write_early(path),
    }
}
