//! SIGINT and SIGTERM, handled from before the member makes anything that it must remove again.
//!
//! The first signal asks the member to stop. A second one ends the process at once, as does the
//! first if the member is still starting and can't stop within a second. Whichever way it ends, the
//! files of Unix sockets are removed, and the parent process sees the signal as the reason.

use std::future::Future;
use std::io;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use member::cluster::bootstrap::BootstrapError;
use rustix::process::Signal;
use signal_hook::consts::{SIGINT, SIGTERM};
use tokio::sync::oneshot;
use transport::listen;

/// Time for a member that is still starting to stop by itself.
const START_TIMEOUT: Duration = Duration::from_secs(1);

/// The first signal, and how far the member is.
pub struct Signals {
    first: oneshot::Receiver<i32>,
    is_serving: Arc<AtomicBool>,
}

/// Reasons for giving up a start.
#[derive(Debug, PartialEq)]
pub enum NotStarted {
    /// This signal came first.
    Signal(i32),
    /// The reason, for the log.
    Failed(String),
    /// The cluster has all its members, and this one is to be a proxy instead. The reason, for the
    /// log.
    ClusterFull(String),
}

impl From<BootstrapError> for NotStarted {
    fn from(why: BootstrapError) -> Self {
        match why {
            BootstrapError::Failed(why) => NotStarted::Failed(why),
            BootstrapError::ClusterFull(why) => NotStarted::ClusterFull(why),
        }
    }
}

impl From<String> for NotStarted {
    fn from(why: String) -> Self {
        NotStarted::Failed(why)
    }
}

/// Keeps these signals from ending the process, as Go's runtime does: scripts for log rotation send
/// SIGUSR1. With a handler instead of `SIG_IGN`, child processes get the default action. SIGCHLD
/// needs one if the parent process ignores it, or no child could be waited for.
pub fn ignore_unused() {
    let received = Arc::<AtomicBool>::default();
    let named = [
        Signal::USR1,
        Signal::USR2,
        Signal::ALARM,
        Signal::CHILD,
        Signal::XCPU,
        Signal::XFSZ,
        Signal::VTALARM,
        Signal::PROF,
        Signal::IO,
        Signal::POWER,
    ];
    // The C library keeps the real-time signals below these.
    for signal in named.map(Signal::as_raw).into_iter().chain(35..=64) {
        // Without the handler, the signal keeps its default action.
        let _ = signal_hook::flag::register(signal, received.clone());
    }
}

impl Signals {
    /// Handles both signals from now on.
    ///
    /// # Errors
    /// The operating system refused a handler or a thread.
    pub fn handle() -> io::Result<Signals> {
        let mut signals = signal_hook::iterator::Signals::new([SIGINT, SIGTERM])?;
        let (sender, first) = oneshot::channel();
        let is_serving = Arc::<AtomicBool>::default();
        let serving = is_serving.clone();
        std::thread::Builder::new()
            .name("signals".into())
            .spawn(move || {
                let mut signals = signals.forever();
                let Some(number) = signals.next() else {
                    return;
                };
                let _ = sender.send(number);
                if !serving.load(Ordering::Acquire) {
                    // Without this thread the second signal still ends the process.
                    let _ = std::thread::Builder::new().spawn(move || {
                        std::thread::sleep(START_TIMEOUT);
                        if !serving.load(Ordering::Acquire) {
                            end_now(number);
                        }
                    });
                }
                if let Some(number) = signals.next() {
                    end_now(number);
                }
            })?;
        Ok(Signals { first, is_serving })
    }

    /// The member has started: from now on it may take its time to stop.
    pub fn serving(&self) {
        self.is_serving.store(true, Ordering::Release);
    }

    /// Waits for the first signal. Not to be called again afterwards.
    pub async fn next(&mut self) -> i32 {
        match (&mut self.first).await {
            Ok(number) => number,
            // No handler is left, so no signal will come.
            Err(_) => std::future::pending().await,
        }
    }

    /// One step of a start, which ends early if a signal comes.
    pub async fn or_stop<T, E: Into<NotStarted>>(
        &mut self,
        step: impl Future<Output = Result<T, E>>,
    ) -> Result<T, NotStarted> {
        tokio::select! {
            done = step => done.map_err(Into::into),
            number = self.next() => Err(NotStarted::Signal(number)),
        }
    }

    /// Ends a start between two steps if a signal has come.
    pub fn check(&mut self) -> Result<(), NotStarted> {
        match self.first.try_recv() {
            Ok(number) => Err(NotStarted::Signal(number)),
            Err(_) => Ok(()),
        }
    }
}

/// Ends the process by `signal`, so that the parent process sees the reason. The first process of a
/// container can't end this way.
pub fn die_by(signal: i32) -> ExitCode {
    if std::process::id() != 1 {
        // Returns only if the operating system refused. Then a plain exit is all that is left.
        let _ = signal_hook::low_level::emulate_default_handler(signal);
    }
    ExitCode::SUCCESS
}

/// Writes no log line: another thread may hold the log while its reader hangs.
fn end_now(signal: i32) -> ! {
    listen::remove_socket_files();
    let _ = die_by(signal);
    std::process::exit(128 + signal)
}

/// The name that Go prints.
pub fn name(signal: i32) -> &'static str {
    match signal {
        SIGINT => "interrupt",
        _ => "terminated",
    }
}
