//! Stands in for the member's service while a command works on the member's files.
//!
//! If root runs the command, each thread that touches the member's files runs as the service's
//! user, so that the service can use them. The main thread stays root, to read the client's
//! certificates.

use clap::parser::ValueSource;
use cli::flags::Given as _;
use cli::{CommandError, say};
use config::{Config, Env};
use logging::{Level, LogConfig, Logger};
use machine::user::User;

use super::installation::dir_argument;
use super::installation::refuse_copy;
use super::unit;
use super::unit::Unit;
use super::user::{as_user, make_directories};
use crate::table::Invocation;

/// The member on this machine: its configuration, system user and systemd unit.
pub(crate) struct LocalMember {
    pub(crate) config: Config,
    /// The service, if the configuration is that of the service.
    unit: Option<Unit>,
    /// `None`: the user of this process.
    user: Option<User>,
}

/// The flag that [`LocalMember::of`] reads.
pub(crate) fn dir_flag() -> clap::Arg {
    cli::flags::text("dir", "read the member's options from DIR/etcd.conf").value_name("DIR")
}

impl LocalMember {
    /// The member that `--dir` or the server options of a command line name.
    pub(crate) fn of(call: &Invocation<'_>) -> Result<LocalMember, CommandError> {
        let is_given = call.given.value_source("dir") == Some(ValueSource::CommandLine);
        let why = match (call.given.text("dir"), call.server_args) {
            (_, args) if !is_given => return LocalMember::find(args),
            // An unset shell variable must not select the member of etcd.service.
            ("", _) => "--dir is empty".to_owned(),
            (dir, []) => {
                return LocalMember::find(&[format!("{}/etcd.conf", dir.trim_end_matches('/'))]);
            }
            (_, [word, ..]) => format!(
                "unexpected {word:?}: with --dir, all server options come from DIR/etcd.conf"
            ),
        };
        Err(CommandError::from(why).with_code(2))
    }

    /// Reads the member's options from `args` and variables, or else from its service's file.
    pub(crate) fn find(args: &[String]) -> Result<LocalMember, CommandError> {
        let unit = Unit::find();
        let service = unit.as_ref().map(Unit::options).unwrap_or_default();
        let read = crate::settings::of_member(args, &Env::of_this_process(), &service);
        let (config, file) = read.map_err(|exit| {
            _ = exit.act();
            CommandError::bare("", exit.code)
        })?;

        if let Some(file) = &file {
            refuse_copy(file.as_ref(), &config)?;
        }
        let unit = unit.filter(|unit| file.as_ref().is_some_and(|file| unit.reads(file)));
        file.inspect(|file| say!("Using the member's options from {file}."));
        Ok(LocalMember::enter(config, unit)?)
    }

    /// Changes to the service's working directory. Root acts as the service's user or, without one,
    /// as the owner of the data directory.
    pub(crate) fn enter(config: Config, unit: Option<Unit>) -> Result<LocalMember, String> {
        let is_root = rustix::process::geteuid().is_root();
        let mut user = unit.as_ref().and_then(Unit::user).filter(|_| is_root);
        if let Some(unit) = &unit {
            make_directories(unit, user.as_ref())?;
            let dir = unit.working_directory();
            let entered = std::env::set_current_dir(dir);
            if config.data_dir.is_relative() {
                entered.map_err(|why| format!("the service's directory {dir}: {why}"))?;
            }
        }
        if is_root && user.is_none() {
            user = User::owner_of(&config.data_dir);
        }

        // Print the member's warnings beside the progress, instead of writing to the service's log.
        let level = match config.log.level {
            Level::Info => Level::Warn,
            level => level,
        };
        let log = Logger::open(&LogConfig {
            level,
            ..LogConfig::default()
        });
        log.map_err(|why| format!("cannot open the log: {why}"))?
            .install();

        Ok(LocalMember {
            config,
            unit,
            user: user.filter(|user| !user.uid.is_root()),
        })
    }

    /// Whether these are the options of `etcd.service`.
    pub(crate) fn has_service(&self) -> bool {
        self.unit.is_some()
    }

    /// Runs `systemctl ARGS etcd.service`. Returns false instead if the member has no service.
    pub(crate) fn systemctl(&self, args: &[&str]) -> Result<bool, String> {
        if !self.has_service() {
            return Ok(false);
        }
        unit::systemctl(args).map(|()| true)
    }

    pub(crate) fn is_service_active(&self) -> bool {
        self.unit.as_ref().is_some_and(Unit::is_active)
    }

    /// The sentence that explains how to start the member.
    pub(crate) fn how_to_start(&self) -> String {
        if lifecycle::pod::is_pod(&self.config) {
            return "Its pod starts it.".to_owned();
        }
        if self.config.static_pod.is_some() {
            return "To start it, move its manifest back to the kubelet's directory.".to_owned();
        }
        if let Some(dir) = &self.config.managed_dir {
            let flag = dir_argument(dir, self.has_service());
            return format!("Start it with `quorate join{flag}`, which needs no token now.");
        }
        match (&self.unit, &self.user) {
            (Some(_), _) => "Start it as usual: systemctl start etcd.".to_owned(),
            (None, Some(user)) => format!("Start it as usual, as the user {}.", user.name),
            (None, None) if rustix::process::geteuid().is_root() => format!(
                "Start it as usual. If it does not run as root, first make its user the owner of {}{}.",
                self.config.data_dir.display(),
                self.config
                    .wal_dir
                    .as_ref()
                    .map_or(String::new(), |dir| format!(" and {}", dir.display()))
            ),
            (None, None) => "Start it as usual.".to_owned(),
        }
    }

    /// `None`: the user of this process.
    pub(crate) fn user(&self) -> Option<&User> {
        self.user.as_ref()
    }

    /// Runs `step` as the member's user.
    pub(crate) fn as_user<T: Send>(
        &self,
        step: impl FnOnce() -> Result<T, String> + Send,
    ) -> Result<T, String> {
        as_user(self.user.as_ref(), step)
    }
}
