//! Runs a [`Mirror`] for the tasks of one thread: gives it the time, carries out its effects, and
//! wakes its readers.
//!
//! Start with [`SharedMirror::follow`].

mod prober;

use std::cell::{Cell, Ref, RefCell};
use std::rc::Rc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use crate::clock::Clock;
use crate::directory::Directory;
use crate::environment::Environment;
use crate::follow::alignment::Extent;
use crate::follow::{Follower, Position, Source, Subscriber, v2};
use crate::layout::{Prefixes, SKYDNS, Span};
use crate::limits::Limits;
use crate::mirror::{Effect, Input, Mirror, Notice, Saved, Staleness};
use crate::names::quoted;
use crate::problems::{Kind, Reporter};
use crate::throttle::Throttle;
use crate::update::{Update, V2Update};
use prober::Prober;

/// Time for changes to gather before all instances are listed again.
const GATHER: Duration = Duration::from_millis(20);
/// Interval at which the log and a watched listing notice that the keys have become stale.
pub(crate) const STALE_POLL: Duration = Duration::from_secs(1);
/// Interval at which the memory limit is read again.
const LIMIT_POLL: Duration = Duration::from_secs(5);

const PARTIAL: &str = "this user cannot read all keys with these prefixes, so lookups of \
    other services fail; for all services, grant it read access to both spellings of a prefix";
const WRONG: &str =
    "this member's data may be corrupt or outdated; ask another member, and see `quorate status`";

pub(crate) struct SharedMirror {
    pub prefixes: Prefixes,
    pub environment: Environment,
    pub limits: Cell<Limits>,
    pub clock: Clock,
    spans: Vec<Span>,
    /// Never borrowed across an await.
    state: RefCell<Mirror>,
    position: Rc<RefCell<Option<Position>>>,
    prober: Prober,
    pub changed: Notify,
    /// See [`Effect::DeleteCache`].
    pub cache_outdated: Notify,
    v2_outdated: Notify,
    /// `None`: skipped keys are not logged.
    skipped_log: Option<Throttle>,
    /// The problems of all lookups, of evicted services, and of v2.
    trouble: Reporter,
    eviction: Reporter,
    v2_trouble: Reporter,
}

impl SharedMirror {
    pub(crate) fn new(prefixes: Prefixes, has_skydns: bool, environment: Environment) -> Self {
        let mut spans = prefixes.spans();
        spans.extend(has_skydns.then(|| Span::below(SKYDNS)));
        let clock = Clock::start();
        let limits = environment.limits;
        let state = Mirror::new(
            prefixes.clone(),
            spans.clone(),
            limits.directory_bytes,
            clock.now_ms(),
        );
        let reporter = || environment.problems.reporter(Kind::Lookup, "");
        SharedMirror {
            trouble: reporter(),
            eviction: reporter(),
            v2_trouble: reporter(),
            prefixes,
            environment,
            limits: Cell::new(limits),
            clock,
            spans,
            state: state.into(),
            position: Rc::default(),
            prober: Prober::default(),
            changed: Notify::new(),
            cache_outdated: Notify::new(),
            v2_outdated: Notify::new(),
            skipped_log: Some(Throttle::default()),
        }
    }

    /// For a caller that shows the skipped keys itself.
    pub(crate) fn without_skipped_log(self) -> Self {
        SharedMirror {
            skipped_log: None,
            ..self
        }
    }

    /// For the mirror of an application host, whose clients connect to the instances anyway.
    pub(crate) fn with_probes(mut self) -> Self {
        self.state.get_mut().enable_probes();
        self
    }

    /// Takes the cache of an earlier process. The first watch resumes at `position`.
    pub(crate) fn restore(&self, saved: Saved, position: Option<Position>) {
        self.apply(Input::Restored(saved));
        self.position.replace(position);
    }

    /// Discards all keys, after a panic in [`SharedMirror::follow`].
    pub(crate) fn discard(&self) {
        self.position.take();
        self.apply(Input::V3(Update::Untrusted));
    }

    /// Follows the cluster. `also` shares the watch of v3.
    pub(crate) async fn follow(&self, source: &Source, also: Option<&dyn Subscriber>) -> ! {
        let mut subscribers: Vec<&dyn Subscriber> = vec![self];
        subscribers.extend(also);
        let follower = Follower::new(source, self.spans.clone(), &subscribers);
        let follower = follower.in_fleet().sharing(self.position.clone());
        tokio::select! {
            never = follower.run() => never,
            never = self.follow_v2(source) => never,
            never = self.tick(source) => never,
            never = self.follow_limits() => never,
            never = self.prober.run(self, source) => never,
        }
    }

    /// `None`: the keys are being loaded.
    pub(crate) fn extents(&self) -> Option<Vec<Extent>> {
        self.position.borrow().as_ref().map(Position::extents)
    }

    async fn follow_v2(&self, source: &Source) -> ! {
        loop {
            let is_allowed = self.state().follows_v2();
            tokio::select! {
                biased;
                () = self.v2_outdated.notified() => {}
                never = v2::follow(source, &self.prefixes, self), if is_allowed => return never,
            }
        }
    }

    async fn tick(&self, source: &Source) -> ! {
        loop {
            sleep(STALE_POLL).await;
            let unreachable = source.channel.unreachable();
            let lockout = (self.environment.lockout)();
            self.apply(Input::Tick {
                unreachable: unreachable.as_deref(),
                lockout: lockout.as_deref(),
            });
        }
    }

    /// Keeps the problems of single services and of v2 current.
    fn report_gaps(&self) {
        let state = self.state();
        match state.directory().no_room() {
            Some(cause) => self.eviction.report(
                "some services are not served for lack of memory",
                &cause,
                "store fewer or smaller keys, or raise the memory limit",
            ),
            None => _ = self.eviction.clear(),
        }
        match state.v2_error() {
            Some(cause) => self.v2_trouble.report(
                "cannot read the services of the v2 API, so names without instances are unknown",
                cause,
                "let this user read those keys, and keep them few",
            ),
            None => _ = self.v2_trouble.clear(),
        }
    }

    /// A full directory that gains room is loaded again.
    async fn follow_limits(&self) -> ! {
        loop {
            sleep(LIMIT_POLL).await;
            if let Some(limits) = (self.environment.current_limits)() {
                self.limits.set(limits);
                self.apply(Input::Budget(limits.directory_bytes));
            }
        }
    }

    pub(crate) fn apply(&self, input: Input<'_>) {
        let effects = self.state.borrow_mut().take(input, self.clock.now_ms());
        for effect in effects {
            match effect {
                Effect::Changed => {
                    self.report_gaps();
                    self.changed.notify_waiters();
                }
                Effect::RestartV2 => self.v2_outdated.notify_one(),
                Effect::DeleteCache => self.cache_outdated.notify_one(),
                Effect::Refused(is_refused) => (self.environment.on_refusal)(is_refused),
                Effect::Ask(ticket, question) => self.prober.ask(ticket, question),
                Effect::Probe(ticket, address) => self.prober.probe(ticket, address),
                Effect::Rescheduled => self.prober.reschedule(),
                Effect::Log(notice) => self.log(notice),
            }
        }
    }

    fn log(&self, notice: Notice) {
        match notice {
            Notice::Skipped { key, reason } => {
                let now_ms = self.clock.now_ms();
                if (self.skipped_log.as_ref()).is_some_and(|log| log.allows(now_ms)) {
                    tracing::warn!(key = quoted(&key), reason, "skipped a service key");
                }
            }
            Notice::Unreadable(prefixes) => {
                tracing::warn!(prefixes = prefixes.join(", "), "{PARTIAL}");
            }
            Notice::Trouble { trouble, error } => {
                let error = error.as_deref().unwrap_or(Source::SILENCE);
                self.trouble.report(trouble.text(), error, trouble.remedy());
            }
            Notice::InSync => {
                self.trouble.clear();
                tracing::info!("services are in sync with the cluster again");
            }
        }
    }

    pub(crate) fn state(&self) -> Ref<'_, Mirror> {
        self.state.borrow()
    }

    /// Lends the state and its position to the cache, which takes the list of changed keys from it.
    pub(crate) fn record<T>(&self, record: impl FnOnce(&mut Mirror, Option<Position>) -> T) -> T {
        record(&mut self.state.borrow_mut(), self.position.borrow().clone())
    }

    /// The directory for clients. `None`: it is not known, or known to be wrong.
    pub(crate) fn served(&self) -> Option<Ref<'_, Directory>> {
        let known = Ref::filter_map(self.state(), Mirror::known).ok();
        known.filter(|_| !(self.environment.is_wrong)())
    }

    pub(crate) fn age_ms(&self) -> u64 {
        self.state().age_ms(self.clock.now_ms())
    }

    pub(crate) fn staleness(&self) -> Option<Staleness> {
        self.state().staleness(self.clock.now_ms())
    }

    /// The reason why clients do not get the current instances, if they do not.
    pub(crate) fn problem(&self) -> Option<String> {
        if (self.environment.is_wrong)() {
            return Some(WRONG.to_owned());
        }
        let state = self.state();
        let trouble = state.trouble(self.clock.now_ms())?;
        Some(match state.is_denied() {
            true => format!("{}; {}", trouble.text(), trouble.remedy()),
            false => trouble.text().to_owned(),
        })
    }

    /// Waits until `index_of` the known directory differs from `seen`, or the user is denied.
    pub(crate) async fn other_index(&self, seen: u64, index_of: impl Fn(&Directory) -> u64) {
        self.until(|state| {
            state.is_denied() || state.known().is_some_and(|known| index_of(known) != seen)
        })
        .await;
    }

    /// Waits for a condition that only an [`Effect::Changed`] can make true.
    pub(crate) async fn until(&self, is_met: impl Fn(&Mirror) -> bool) {
        while !is_met(&self.state()) {
            self.changed.notified().await;
            sleep(GATHER).await;
        }
    }
}

impl Subscriber for SharedMirror {
    fn take(&self, update: Update<'_>) {
        self.apply(Input::V3(update));
    }

    fn revision(&self) -> i64 {
        self.state().revision()
    }

    fn lacks_keys(&self, is_thorough: bool) -> bool {
        self.state.borrow_mut().lacks_keys(is_thorough)
    }

    fn confirmation_due(&self) -> Option<Instant> {
        let due_ms = self.state().confirmation_due_ms()?;
        Some(self.clock.instant_of(due_ms + 1))
    }
}

impl v2::Subscriber for SharedMirror {
    fn take_v2(&self, update: V2Update<'_>) {
        self.apply(Input::V2(update));
    }

    fn now_ms(&self) -> u64 {
        self.clock.now_ms()
    }

    fn page_bytes_max(&self) -> usize {
        self.limits.get().v2_bytes
    }
}
