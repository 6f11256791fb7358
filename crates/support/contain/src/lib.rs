//! Keeps a panic in an optional feature from ending the process.
//!
//! | a panic in | effect |
//! |---|---|
//! | [`Boundary::run`], [`Boundary::run_async`] | the call returns [`Panicked`]; it is logged and counted |
//! | a thread after [`Boundary::adopt_thread`] | the task or the thread ends; it is printed and counted |
//! | [`core()`] or [`core_async`] within one of these, and anywhere else | the process aborts, before any unwinding |
//!
//! The last two rows need [`abort_on_other_panics`], which only the program calls. Without it, as in an
//! embedded member, other panics unwind as usual, and no boundary catches those of the core.
//!
//! After a panic the caller must discard or rebuild what the feature was changing. Code inside a
//! boundary takes no lock of the core, except through [`core()`].

#[cfg(test)]
mod tests;

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::fmt;
use std::future::poll_fn;
use std::panic::{self, AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::PathBuf;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::Poll;
use std::time::{Duration, Instant};

use backoff::Backoff;

const BACKOFF: Backoff =
    Backoff::new(Duration::from_millis(500), Duration::from_secs(60)).doubling();
/// The backoff starts over after this time without a panic.
const QUIET: Duration = Duration::from_secs(120);

/// Names a directory for [`failpoint`].
const FAILPOINTS_VARIABLE: &str = "QUORATE_TEST_FAILPOINTS";

static FAILPOINTS: OnceLock<PathBuf> = OnceLock::new();

/// The innermost scope of a thread.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    None,
    Feature,
    Core,
}

thread_local! {
    static SCOPE: Cell<Scope> = const { Cell::new(Scope::None) };
    static OWNER: RefCell<Option<Boundary>> = const { RefCell::new(None) };
    /// Source location of the last contained panic. Only the hook sees it.
    static LOCATION: Cell<Option<String>> = const { Cell::new(None) };
}

/// Contains the panics of one feature. Clones share the count and the backoff.
#[derive(Clone, Debug)]
pub struct Boundary(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    feature: &'static str,
    panics: AtomicU64,
    /// Start and length of the last pause, and the pauses that follow it.
    backoff: Mutex<Option<(Instant, Duration, Backoff)>>,
}

/// A panic that was contained.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Panicked {
    location: Option<String>,
    message: String,
}

impl fmt::Display for Panicked {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.location {
            Some(location) => write!(f, "internal error at {location}: {}", self.message),
            None => write!(f, "internal error: {}", self.message),
        }
    }
}

/// The payload of a panic that no boundary may catch.
struct CorePanic(#[expect(dead_code, reason = "it is only carried")] Box<dyn Any + Send>);

fn in_scope<T>(scope: Scope, work: impl FnOnce() -> T) -> std::thread::Result<T> {
    let outer = SCOPE.replace(scope);
    let outcome = catch_unwind(AssertUnwindSafe(work));
    SCOPE.set(outer);
    outcome
}

impl Boundary {
    /// `feature` is its name in the log and in the metrics.
    #[must_use]
    pub fn new(feature: &'static str) -> Boundary {
        Boundary(Arc::new(Shared {
            feature,
            panics: AtomicU64::new(0),
            backoff: Mutex::new(None),
        }))
    }

    #[must_use]
    pub fn feature(&self) -> &'static str {
        self.0.feature
    }

    /// Number of panics so far.
    #[must_use]
    pub fn panics(&self) -> u64 {
        self.0.panics.load(Ordering::Relaxed)
    }

    /// Time that the feature should still wait before it restarts. Zero without a recent panic.
    #[must_use]
    pub fn backoff(&self) -> Duration {
        if self.panics() == 0 {
            return Duration::ZERO;
        }
        let backoff = *self.lock();
        backoff.map_or(Duration::ZERO, |(since, length, _)| {
            length.saturating_sub(since.elapsed())
        })
    }

    /// Runs code of the feature.
    ///
    /// # Errors
    /// It has panicked.
    pub fn run<T>(&self, work: impl FnOnce() -> T) -> Result<T, Panicked> {
        let outcome = in_scope(Scope::Feature, || {
            failpoint(self.0.feature);
            work()
        });
        outcome.map_err(|payload| self.caught(payload))
    }

    /// Like [`Boundary::run`], for each poll of a future.
    ///
    /// # Errors
    /// It has panicked.
    pub async fn run_async<T>(&self, work: impl Future<Output = T>) -> Result<T, Panicked> {
        let mut work = pin!(Some(work));
        poll_fn(|cx| {
            let poll = || work.as_mut().as_pin_mut().expect("not ended").poll(cx);
            match self.run(poll) {
                Ok(polled) => polled.map(Ok),
                Err(panicked) => {
                    // Its destructors may meet the state that the panic has left.
                    let _ = in_scope(Scope::Feature, || work.set(None));
                    Poll::Ready(Err(panicked))
                }
            }
        })
        .await
    }

    /// Declares that the calling thread runs only code of the feature. For threads and tasks that a
    /// library starts.
    pub fn adopt_thread(&self) {
        OWNER.set(Some(self.clone()));
    }

    fn lock(&self) -> MutexGuard<'_, Option<(Instant, Duration, Backoff)>> {
        (self.0.backoff.lock()).unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts a panic. Returns false if it falls into a running backoff.
    fn count(&self) -> bool {
        let mut backoff = self.lock();
        self.0.panics.fetch_add(1, Ordering::Relaxed);
        let mut pauses = match *backoff {
            Some((since, length, _)) if since.elapsed() < length => return false,
            Some((since, _, pauses)) if since.elapsed() < QUIET => pauses,
            _ => BACKOFF,
        };
        let length = pauses.pause();
        *backoff = Some((Instant::now(), length, pauses));
        true
    }

    fn caught(&self, payload: Box<dyn Any + Send>) -> Panicked {
        if payload.is::<CorePanic>() {
            resume_unwind(payload);
        }
        let text = payload.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| payload.downcast_ref::<&str>().copied());
        let location = LOCATION.take();
        // The message may quote a credential, so only the caller can decide to show it.
        if self.count() {
            tracing::error!(
                feature = self.0.feature,
                location,
                "an optional feature has panicked and will restart; everything else keeps running. Please report this bug"
            );
        }
        Panicked {
            location,
            message: text.unwrap_or("a panic").to_owned(),
        }
    }
}

/// Runs code of the core on behalf of a feature: a panic in it is fatal again.
pub fn core<T>(work: impl FnOnce() -> T) -> T {
    let outcome = in_scope(Scope::Core, || {
        failpoint("core");
        work()
    });
    outcome.unwrap_or_else(|payload| resume_unwind(Box::new(CorePanic(payload))))
}

/// Like [`core()`], for each poll of a future.
pub async fn core_async<T>(work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    poll_fn(|cx| core(|| work.as_mut().poll(cx))).await
}

/// Installs the panic hook of the program. Outside of a boundary it acts like `panic = "abort"`.
pub fn abort_on_other_panics() {
    if let Some(dir) = std::env::var_os(FAILPOINTS_VARIABLE).filter(|dir| !dir.is_empty()) {
        let _ = FAILPOINTS.set(dir.into());
    }
    let print = panic::take_hook();
    // It must not log: the panic may have come from the logger, with its lock held.
    panic::set_hook(Box::new(move |info| {
        let scope = SCOPE.get();
        if scope == Scope::Feature {
            let _ = LOCATION.try_with(|last| last.set(info.location().map(ToString::to_string)));
            return;
        }
        let owner = OWNER.try_with(|owner| owner.borrow().clone());
        match owner.ok().flatten().filter(|_| scope == Scope::None) {
            Some(owner) if owner.count() => print(info),
            Some(_) => {}
            None => {
                print(info);
                std::process::abort();
            }
        }
    }));
}

/// Lets tests cause a panic in the released program.
///
/// # Panics
/// The program was started with `QUORATE_TEST_FAILPOINTS`, and that directory has a file `NAME-failpoint`.
#[inline]
pub fn failpoint(name: &str) {
    if let Some(dir) = FAILPOINTS.get() {
        // Logged here, because the variable is read before there is a logger.
        static WARNING: std::sync::Once = std::sync::Once::new();
        WARNING.call_once(|| {
            tracing::warn!(
                directory = %dir.display(),
                "{FAILPOINTS_VARIABLE} is set, so a file in this directory can crash the process; unset it outside tests"
            );
        });
        let file = dir.join(format!("{name}-failpoint"));
        assert!(!file.exists(), "the failpoint {name} is set");
    }
}
