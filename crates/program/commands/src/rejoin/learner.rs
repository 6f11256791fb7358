//! Runs the new learner in this process, as the member's user.

use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;

use config::Config;
use ctl::promotion::Progress;
use lifecycle::{End, StartError};
use logging::Level;
use storage::datadir::Layout;

use crate::local::member::LocalMember;
use crate::local::user::with_user;
use crate::signals::Signals;

const INTERRUPTED: &str = "interrupted; run this again to resume";

/// A member that runs in this process.
pub(super) struct Learner<'a> {
    config: &'a Config,
    signals: Arc<Signals>,
    applied: Box<dyn Fn() -> u64 + Send>,
    thread: JoinHandle<Result<(), String>>,
}

/// Starts the learner `id`. From now on, a signal stops it gracefully.
pub(super) fn start(
    local_member: &LocalMember,
    config: Config,
    id: u64,
) -> Result<Learner<'_>, String> {
    let signals = Signals::handle().map_err(|why| format!("cannot handle signals: {why}"))?;
    let user = local_member.user().cloned();
    let shared = signals.clone();
    let (started, start) = mpsc::sync_channel(1);
    let thread = std::thread::Builder::new().name("learner".into());
    let thread =
        thread.spawn(move || with_user(user.as_ref(), || serve(config, id, &shared, started)));
    let thread = thread.map_err(|why| format!("cannot start a thread: {why}"))?;

    match start.recv() {
        Ok(applied) => Ok(Learner {
            config: &local_member.config,
            signals,
            applied,
            thread,
        }),
        Err(_) => Err(join(thread).expect_err("only a failure comes before the start")),
    }
}

impl Learner<'_> {
    /// # Errors
    /// The learner has ended. [`Learner::stop`] has the reason, unless that was a signal.
    pub(super) fn progress(&self) -> Result<Progress, String> {
        if self.signals.first() != 0 || self.thread.is_finished() {
            return Err(INTERRUPTED.to_owned());
        }
        Ok(Progress {
            applied: (self.applied)(),
            bytes: store_bytes(self.config),
        })
    }

    /// # Errors
    /// The learner has ended by itself, for this reason.
    pub(super) fn stop(self) -> Result<(), String> {
        // Suppress the warnings that a stop logs for each connection that it closes.
        if logging::level() == Level::Warn {
            logging::set_level(Level::Error);
        }
        self.signals.control.request_stop();
        join(self.thread)
    }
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

/// Total size of the store's files, including those of a snapshot that is being received.
fn store_bytes(config: &Config) -> u64 {
    let files = std::fs::read_dir(Layout::new(&config.data_dir, None).store_dir());
    let files = files.into_iter().flatten().flatten();
    files
        .filter_map(|file| Some(file.metadata().ok()?.len()))
        .sum()
}
