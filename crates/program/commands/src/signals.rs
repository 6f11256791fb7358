//! SIGINT and SIGTERM, handled from before the member makes anything that it must remove again.
//!
//! The first signal asks the member to stop. A second one ends the process at once, as does the
//! first if the member is still starting and can't stop within a second. Whichever way it ends, the
//! files of Unix sockets are removed, and the parent process sees the signal as the reason.

use std::io;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};
use std::time::Duration;

use lifecycle::Control;
use rustix::process::Signal;
use signal_hook::consts::{SIGINT, SIGTERM};

/// Time for a member that is still starting to stop by itself.
const START_TIMEOUT: Duration = Duration::from_secs(1);

/// The first signal, and how far the member is.
#[derive(Default)]
pub(crate) struct Signals {
    /// Gets a request to stop at the first signal.
    pub(crate) control: Arc<Control>,
    first: AtomicI32,
    is_serving: AtomicBool,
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
    ];
    let others = machine::signals::platform_specific();
    for signal in named.map(Signal::as_raw).into_iter().chain(others) {
        // Without the handler, the signal keeps its default action.
        let _ = signal_hook::flag::register(signal, received.clone());
    }
}

impl Signals {
    /// Handles both signals from now on.
    ///
    /// # Errors
    /// The operating system refused a handler or a thread.
    pub(crate) fn handle() -> io::Result<Arc<Signals>> {
        let mut received = signal_hook::iterator::Signals::new([SIGINT, SIGTERM])?;
        let signals = Arc::<Signals>::default();
        let shared = signals.clone();
        let thread = std::thread::Builder::new().name("signals".into());
        thread.spawn(move || {
            let mut received = received.forever();
            if let Some(number) = received.next() {
                shared.clone().stop(number);
            }
            if let Some(number) = received.next() {
                shared.end_now(number);
            }
        })?;
        Ok(signals)
    }

    /// The member has started: from now on it may take its time to stop.
    pub(crate) fn serving(&self) {
        self.is_serving.store(true, Ordering::Release);
    }

    /// The signal that has asked the member to stop.
    pub(crate) fn first(&self) -> i32 {
        self.first.load(Ordering::Acquire)
    }

    fn stop(self: Arc<Self>, signal: i32) {
        self.first.store(signal, Ordering::Release);
        self.control.request_stop();
        if !self.is_serving.load(Ordering::Acquire) {
            // Without this thread the second signal still ends the process.
            let _ = std::thread::Builder::new().spawn(move || {
                std::thread::sleep(START_TIMEOUT);
                if !self.is_serving.load(Ordering::Acquire) {
                    self.end_now(signal);
                }
            });
        }
    }

    /// Does not wait for the log, whose reader may hang.
    fn end_now(&self, signal: i32) -> ! {
        self.control.remove_socket_files();
        raise(signal);
        std::process::exit(128 + signal)
    }
}

/// Ends the process by `signal`, so that the parent process sees the reason. The first process of a
/// container can't end this way.
pub(crate) fn die_by(signal: i32) -> ExitCode {
    logging::flush();
    raise(signal);
    ExitCode::SUCCESS
}

fn raise(signal: i32) {
    if std::process::id() != 1 {
        // Returns only if the operating system refused. Then a plain exit is all that is left.
        let _ = signal_hook::low_level::emulate_default_handler(signal);
    }
}

/// The name that Go prints.
pub(crate) fn name(signal: i32) -> &'static str {
    match signal {
        SIGINT => "interrupt",
        _ => "terminated",
    }
}
