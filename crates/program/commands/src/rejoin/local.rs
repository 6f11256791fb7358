//! Stands in for the member's service during `quorate rejoin`, and runs the learner.
//!
//! If root runs the command, each thread that touches the member's files runs as the service's
//! user, so that the service can use them. The main thread stays root, to read the client's
//! certificates.

use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _};
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;

use clap::parser::ValueSource;
use cli::flags::Given as _;
use cli::{CommandError, say};
use config::{Config, Env};
use ctl::promotion::Progress;
use lifecycle::{End, StartError};
use logging::{Level, LogConfig, Logger};
use machine::user::User;

use super::steps;
use crate::signals::Signals;
use crate::table::Invocation;
use crate::unit::Unit;

const INTERRUPTED: &str = "interrupted; run this again to resume";

/// The member on this machine: its configuration, system user and systemd unit.
pub(crate) struct LocalMember {
    pub(crate) config: Config,
    /// The service, if the configuration is that of the service.
    unit: Option<Unit>,
    /// `None`: the user of this process.
    user: Option<User>,
}

/// A member that runs in this process.
pub(crate) struct Learner<'a> {
    config: &'a Config,
    signals: Arc<Signals>,
    applied: Box<dyn Fn() -> u64 + Send>,
    thread: JoinHandle<Result<(), String>>,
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
            exit.act();
            CommandError::bare("", exit.code)
        })?;

        if let Some(file) = &file {
            crate::setup::refuse_copy(file.as_ref(), &config)?;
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
        crate::unit::systemctl(args).map(|()| true)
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
            let flag = crate::setup::dir_argument(dir, self.has_service());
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

    /// Runs `step` as the member's user.
    pub(crate) fn as_user<T: Send>(
        &self,
        step: impl FnOnce() -> Result<T, String> + Send,
    ) -> Result<T, String> {
        as_user(self.user.as_ref(), step)
    }

    /// Starts the learner `id`. From now on, a signal stops it gracefully.
    pub(crate) fn start(&self, config: Config, id: u64) -> Result<Learner<'_>, String> {
        let signals = Signals::handle().map_err(|why| format!("cannot handle signals: {why}"))?;
        let user = self.user.clone();
        let shared = signals.clone();
        let (started, start) = mpsc::sync_channel(1);
        let thread = std::thread::Builder::new().name("learner".into());
        let thread =
            thread.spawn(move || with_user(user.as_ref(), || serve(config, id, &shared, started)));
        let thread = thread.map_err(|why| format!("cannot start a thread: {why}"))?;

        match start.recv() {
            Ok(applied) => Ok(Learner {
                config: &self.config,
                signals,
                applied,
                thread,
            }),
            Err(_) => Err(join(thread).expect_err("only a failure comes before the start")),
        }
    }
}

impl Learner<'_> {
    /// # Errors
    /// The learner has ended. [`Learner::stop`] has the reason, unless that was a signal.
    pub(crate) fn progress(&self) -> Result<Progress, String> {
        if self.signals.first() != 0 || self.thread.is_finished() {
            return Err(INTERRUPTED.to_owned());
        }
        Ok(Progress {
            applied: (self.applied)(),
            bytes: steps::store_bytes(self.config),
        })
    }

    /// # Errors
    /// The learner has ended by itself, for this reason.
    pub(crate) fn stop(self) -> Result<(), String> {
        // Suppress the warnings that a stop logs for each connection that it closes.
        if logging::level() == Level::Warn {
            logging::set_level(Level::Error);
        }
        self.signals.control.request_stop();
        join(self.thread)
    }
}

/// Creates the directories that systemd would create before a start, if they were lost with the
/// data. Like systemd, it also makes the user the owner of a new file system that is mounted there.
pub(crate) fn make_directories(unit: &Unit, user: Option<&User>) -> Result<(), String> {
    let Some(user) = user else { return Ok(()) };
    for dir in unit
        .directories()
        .iter()
        .filter(|dir| !dir.exists() || is_unused(dir))
    {
        let owner = (Some(user.uid.as_raw()), Some(user.gid.as_raw()));
        let made = (dir.parent().map_or(Ok(()), std::fs::create_dir_all))
            .and_then(|()| {
                std::fs::DirBuilder::new()
                    .recursive(true)
                    .mode(0o700)
                    .create(dir)
            })
            .and_then(|()| std::fs::set_permissions(dir, std::fs::Permissions::from_mode(0o700)))
            .and_then(|()| std::os::unix::fs::lchown(dir, owner.0, owner.1));
        made.map_err(|why| format!("cannot create {}: {why}", dir.display()))?;
    }
    Ok(())
}

/// Whether root owns the directory, and it has only the content of a new file system.
pub(crate) fn is_unused(dir: &std::path::Path) -> bool {
    let is_roots = dir
        .symlink_metadata()
        .is_ok_and(|found| found.is_dir() && found.uid() == 0);
    is_roots
        && dir.read_dir().is_ok_and(|mut entries| {
            entries.all(|entry| entry.is_ok_and(|entry| entry.file_name() == "lost+found"))
        })
}

/// Runs `step` on a new thread, as `user`.
pub(crate) fn as_user<T: Send>(
    user: Option<&User>,
    step: impl FnOnce() -> Result<T, String> + Send,
) -> Result<T, String> {
    let mut result = None;
    on_own_thread(Box::new(|| result = Some(with_user(user, step))));
    result.expect("the thread has run")
}

/// Not generic, because each instance of `spawn` takes long to compile.
fn on_own_thread(work: Box<dyn FnOnce() + Send + '_>) {
    let done = std::thread::scope(|scope| scope.spawn(work).join());
    done.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
}

/// Switches this thread to `user` permanently, and runs `step`.
fn with_user<T>(
    user: Option<&User>,
    step: impl FnOnce() -> Result<T, String>,
) -> Result<T, String> {
    let Some(user) = user else { return step() };
    let name = &user.name;
    let entered = user.enter();
    entered
        .map_err(|why| format!("cannot become the user {name} ({why}); run this as that user"))?;
    step().map_err(|why| format!("as the user {name}: {why}"))
}

/// Runs the learner until it stops. Sends a reader of its applied index to `started`.
fn serve(
    config: Config,
    id: u64,
    signals: &Signals,
    started: mpsc::SyncSender<Box<dyn Fn() -> u64 + Send>>,
) -> Result<(), String> {
    let failed = |why: String| {
        format!(
            "{why}\nThe cluster has the learner {id:x}; run this again to resume. If its data is corrupt, run `etcdctl member remove {id:x}`, then this command with --set-aside"
        )
    };
    let running = lifecycle::start(config, signals.control.clone()).map_err(|why| match why {
        StartError::Stopped => INTERRUPTED.to_owned(),
        why => failed(why.to_string()),
    })?;
    signals.serving();

    // Cannot fail, because the receiver is waiting.
    let _ = started.send(Box::new(running.applied_index()));
    let end = running.serve(None, Box::new(|| {}));
    running.stop(&end).leave();
    signals.control.remove_socket_files();

    match end {
        End::Requested => Ok(()),
        End::Removed => Err(format!("member {id:x} was removed in the meantime")),
        End::Fault(why) | End::Restart(why) | End::DataGone(why) => Err(failed(why.detail)),
    }
}

fn join(thread: JoinHandle<Result<(), String>>) -> Result<(), String> {
    let ended = thread.join();
    ended.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
