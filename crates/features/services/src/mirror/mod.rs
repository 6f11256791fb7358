//! Keeps the directory equal to the keys that one user may read, and knows its age.
//!
//! While the cluster is away, the directory stays as it is. When the cluster refuses the user, it is
//! emptied. When a member that it was read from turns out to be corrupt, it is forgotten, and read from
//! another one.
//!
//! Start with [`Mirror::follow`].

mod freshness;
pub mod selection;

use std::cell::{Cell, Ref, RefCell};
use std::convert::Infallible;
use std::time::{Duration, SystemTime};

use client::Error;
use proto::mvccpb::event::EventType;
use proto::mvccpb::{Event, KeyValue};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use crate::directory::{Api, Directory, Key, Lifetime};
use crate::follow::{Follower, Source, Subscriber, Update, reason, v2};
use crate::layout::{Prefixes, SKYDNS, Span};
use crate::limits::Limits;
use crate::listing::{Listing, Staleness};
use crate::names::quoted;
use crate::server::Host;
use crate::throttle::Throttle;
use freshness::{Freshness, GRACE_MS, STALE_AFTER_MS};

/// Time for changes to gather before all instances are listed again.
const GATHER: Duration = Duration::from_millis(20);
/// Interval at which the log and a watched listing notice that the keys have become stale.
const STALE_POLL: Duration = Duration::from_secs(1);
/// Interval at which the memory limit is read again.
const LIMIT_POLL: Duration = Duration::from_secs(5);
/// If a cache is older, and the cluster responds at the start, then this host was off. That is no
/// reason to doubt a deletion.
const CACHE_TRUST_MS: u64 = 5 * 60_000;

const REFUSED: &str = "this user cannot read any services, so none are served; check its password and \
    permissions, or set another with --services-user for a member, or --user for an agent";
const PARTIAL: &str = "this user cannot read all keys with these prefixes, so some services may be \
    missing; grant it read access to both spellings of a prefix";
const FULL: &str = "some services are not served for lack of memory; raise the memory limit";
const WRONG: &str =
    "this member's data may be corrupt or outdated; ask another member, and see `quorate status`";
const STALE: &str = "services are out of sync with the cluster; serving cached data";
const UNKNOWN: &str = "cannot read services, and there is no cached data to serve";

/// The directory, shared by the tasks of one thread.
pub(crate) struct Mirror {
    pub prefixes: Prefixes,
    pub host: Host,
    pub limits: Cell<Limits>,
    spans: Vec<Span>,
    /// Never borrowed across an await.
    directory: RefCell<Directory>,
    freshness: Cell<Freshness>,
    /// Whether the keys of v3 and of v2 have been read once, here or by an earlier process.
    is_known: Cell<(bool, bool)>,
    /// The keys of v3 are at least as new as this revision.
    revision: Cell<i64>,
    /// Whether the cluster lets the user read no service.
    is_refused: Cell<bool>,
    /// The prefixes that the user may not read, or only in part.
    pub unreadable: RefCell<Vec<String>>,
    /// Of the load in progress: the directory's overflow before it, and whether it gives grace.
    load: Cell<(u64, bool)>,
    /// Whether the next load only adds keys to a selection, and so is no sign of a fault.
    is_load_planned: Cell<bool>,
    has_deleted: Cell<bool>,
    /// Complete reads, and resumed watches.
    pub loads: Cell<u64>,
    pub resumes: Cell<u64>,
    changed: Notify,
    /// See [`Mirror::forget`].
    pub forgotten: Notify,
    /// The access of the user or the connection may have changed.
    pub review: Notify,
    /// The last warning, so that it is logged once.
    trouble: Cell<Option<&'static str>>,
    last_error: RefCell<Option<String>>,
    /// `None`: keys that are left out are not logged.
    left_out: Option<Throttle>,
    started: Instant,
    pub started_unix_ms: u64,
}

impl Mirror {
    pub(crate) fn new(prefixes: Prefixes, has_skydns: bool, host: Host) -> Mirror {
        let mut spans = prefixes.spans();
        spans.extend(has_skydns.then(|| Span::below(SKYDNS)));
        let since_1970 = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        Mirror {
            // From the time, so that the catalog's index keeps increasing after a restart.
            directory: Directory::new(
                prefixes.clone(),
                since_1970.as_micros() as u64,
                host.limits.directory_bytes,
            )
            .into(),
            prefixes,
            limits: Cell::new(host.limits),
            host,
            spans,
            freshness: Cell::default(),
            is_known: Cell::default(),
            revision: Cell::new(0),
            is_refused: Cell::new(false),
            unreadable: RefCell::default(),
            load: Cell::default(),
            is_load_planned: Cell::new(false),
            has_deleted: Cell::new(false),
            loads: Cell::new(0),
            resumes: Cell::new(0),
            changed: Notify::new(),
            forgotten: Notify::new(),
            review: Notify::new(),
            trouble: Cell::new(None),
            last_error: RefCell::new(None),
            left_out: Some(Throttle::default()),
            started: Instant::now(),
            started_unix_ms: since_1970.as_millis() as u64,
        }
    }

    /// Follows the cluster. `also` shares the watch of v3.
    pub(crate) async fn follow(
        &self,
        source: &Source,
        also: Option<&dyn Subscriber>,
    ) -> Infallible {
        let permissions = Permissions(self);
        let mut subscribers: Vec<&dyn Subscriber> = vec![self, &permissions];
        subscribers.extend(also);
        let follower = Follower::new(source, self.spans.clone(), &subscribers);
        tokio::select! {
            never = follower.run() => never,
            never = v2::follow(self, source) => never,
            never = self.warn_while_stale(source) => never,
            never = self.follow_limits() => never,
        }
    }

    /// A full directory that gains room is loaded again.
    async fn follow_limits(&self) -> Infallible {
        loop {
            sleep(LIMIT_POLL).await;
            if let Some(limits) = (self.host.current_limits)() {
                self.limits.set(limits);
                self.directory.borrow_mut().bytes_max = limits.directory_bytes;
            }
        }
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    /// The time since a member with a quorum confirmed the keys.
    pub(crate) fn age_ms(&self) -> u64 {
        if self.is_refused() {
            return 0;
        }
        self.freshness.get().age_ms(self.now_ms())
    }

    pub(crate) fn staleness(&self) -> Option<Staleness> {
        let is_stale = self.freshness.get().is_stale(self.now_ms());
        (is_stale && !self.is_refused()).then(|| Staleness {
            age_ms: Some(self.age_ms()),
        })
    }

    /// The reason why clients do not get the current instances, if they do not.
    pub(crate) fn problem(&self) -> Option<&'static str> {
        if (self.host.is_wrong)() {
            Some(WRONG)
        } else if self.is_refused() {
            Some(REFUSED)
        } else if self.known().is_none() {
            Some("the services are not loaded yet")
        } else if self.directory.borrow().overflow > 0 {
            Some(FULL)
        } else {
            self.staleness().map(|_| STALE)
        }
    }

    /// The end of the grace period of a key that vanishes now. `None`: it gets none.
    pub(crate) fn grace_end_ms(&self) -> Option<u64> {
        self.freshness.get().grace_end_ms(self.now_ms())
    }

    pub(crate) fn is_refused(&self) -> bool {
        self.is_refused.get()
    }

    pub(crate) fn has_read_v3(&self) -> bool {
        self.is_known.get().0
    }

    /// `None`: the keys have not been read yet.
    pub(crate) fn known(&self) -> Option<Ref<'_, Directory>> {
        (self.is_known.get() == (true, true)).then(|| self.directory.borrow())
    }

    /// The directory for clients. `None`: it is not known, or known to be wrong.
    pub(crate) fn served(&self) -> Option<Ref<'_, Directory>> {
        self.known().filter(|_| !(self.host.is_wrong)())
    }

    /// Drops a directory that can't be trusted. Nothing is served until the keys have been read again.
    pub(crate) fn forget(&self) {
        self.is_known.set((false, false));
        self.revision.set(0);
        self.freshness.take();
        self.directory.borrow_mut().clear();
        self.review.notify_one();
        self.forgotten.notify_one();
    }

    /// Serves the keys that an earlier process has put into the directory.
    pub(crate) fn set_restored(&self, revision: i64, age_ms: u64) {
        self.revision.set(revision);
        self.freshness.set(Freshness::restored(age_ms));
        self.set_known(Api::V3);
        self.set_known(Api::V2);
    }

    pub(crate) fn set_known(&self, api: Api) {
        let (v3, v2) = self.is_known.get();
        self.is_known
            .set((v3 || api == Api::V3, v2 || api == Api::V2));
        self.changed.notify_waiters();
    }

    pub(crate) fn change<T>(&self, change: impl FnOnce(&mut Directory) -> T) -> T {
        let mut directory = self.directory.borrow_mut();
        let before = directory.index();
        let result = change(&mut directory);
        if directory.index() != before {
            self.changed.notify_waiters();
        }
        result
    }

    /// Waits until the directory is known and `index_of` it differs from `seen`. Returns the new one.
    pub(crate) async fn other_index(&self, seen: u64, index_of: impl Fn(&Directory) -> u64) -> u64 {
        loop {
            match self.known().map(|directory| index_of(&directory)) {
                Some(index) if index != seen => return index,
                _ => {}
            }
            self.changed.notified().await;
            sleep(GATHER).await;
        }
    }

    /// Logs what [`Directory::put`] has returned.
    pub(crate) fn report(&self, key: &[u8], left_out: Option<String>) {
        if let Some(reason) = left_out
            && self
                .left_out
                .as_ref()
                .is_some_and(|log| log.allows(self.now_ms()))
        {
            tracing::warn!(key = quoted(key), reason, "skipped a service key");
        }
    }

    fn note_unreadable(&self, readable: &[Span]) {
        let is_covered = |wanted: &Span| {
            (readable.iter()).any(|span| span.start <= wanted.start && wanted.end <= span.end)
        };
        let missing = self.spans.iter().filter(|wanted| !is_covered(wanted));
        let missing = missing.map(|span| String::from_utf8_lossy(&span.start).into_owned());
        let missing = Vec::from_iter(missing);
        if self.unreadable.replace(missing.clone()) != missing && !missing.is_empty() {
            tracing::warn!(prefixes = missing.join(", "), "{PARTIAL}");
        }
    }

    fn begin_load(&self) {
        let now_ms = self.now_ms();
        let was_off = self.loads.get() == 0
            && now_ms < STALE_AFTER_MS
            && self.freshness.get().age_ms(now_ms) > CACHE_TRUST_MS;
        let is_routine = self.is_load_planned.take() && self.grace_end_ms().is_none();
        let gives_grace = self.has_read_v3() && !self.is_refused() && !was_off && !is_routine;
        self.load
            .set((self.directory.borrow().overflow, gives_grace));
    }

    fn take_page(&self, span: &Span, page: &[KeyValue]) {
        let (_, gives_grace) = self.load.get();
        let grace = gives_grace.then(|| self.now_ms() + GRACE_MS);
        self.change(|directory| {
            let is_kept = |key: &[u8]| page.binary_search_by(|kv| kv.key[..].cmp(key)).is_ok();
            for key in directory.keys_except(Api::V3, Some(span), is_kept) {
                directory.vanish(&key, grace);
            }
            for kv in page {
                self.put(directory, kv, grace);
            }
        });
    }

    fn end_load(&self, revision: i64) {
        let (overflow_before, gives_grace) = self.load.get();
        self.change(|directory| directory.overflow -= overflow_before);
        if gives_grace {
            self.with_freshness(|freshness| freshness.unsettle(self.now_ms()));
        }
        self.loads.set(self.loads.get() + 1);
        self.revision.set(revision);
        self.is_refused.set(false);
        (self.host.on_refusal)(false);
        self.review.notify_one();
        self.set_known(Api::V3);
    }

    fn take_events(&self, events: &[Event]) {
        let grace = self.grace_end_ms();
        self.change(|directory| {
            for event in events {
                let Some(kv) = &event.kv else { continue };
                match event.r#type() {
                    EventType::Put => self.put(directory, kv, grace),
                    EventType::Delete => {
                        self.has_deleted.set(true);
                        directory.vanish(&Key::v3(kv.key.clone()), grace);
                    }
                }
                self.revision.set(self.revision.get().max(kv.mod_revision));
            }
        });
    }

    fn put(&self, directory: &mut Directory, kv: &KeyValue, grace: Option<u64>) {
        let lifetime = Lifetime::of_lease(kv.lease);
        let left_out = directory.replace(&kv.key, &kv.value, lifetime, grace);
        self.report(&kv.key, left_out);
    }

    fn confirm(&self, at: Instant) {
        let at_ms = at.saturating_duration_since(self.started).as_millis() as u64;
        let now_ms = self.now_ms();
        // The connections of v2 may have stalled in the same fault.
        if self.freshness.get().has_lapsed(now_ms) {
            self.review.notify_one();
        }
        self.with_freshness(|freshness| freshness.confirm(at_ms, now_ms));

        // Only now is it certain that their owners have not returned.
        self.change(|directory| directory.end_grace(at_ms));
        if !self.freshness.get().is_stale(now_ms) {
            self.last_error.take();
            if self.trouble.take().is_some() {
                tracing::info!("services are in sync with the cluster again");
            }
        }
    }

    fn refuse(&self, why: &Error) {
        self.change(|directory| {
            directory.retain(Api::V3, None, |_| false);
            directory.retain(Api::V2, None, |_| false);
        });
        self.revision.set(0);
        self.freshness.take();
        self.is_refused.set(true);
        (self.host.on_refusal)(true);
        self.review.notify_one();
        self.set_known(Api::V3);
        self.set_known(Api::V2);
        self.warn(REFUSED, &reason(why));
    }

    fn with_freshness(&self, change: impl FnOnce(&mut Freshness)) {
        let mut freshness = self.freshness.get();
        change(&mut freshness);
        self.freshness.set(freshness);
    }

    /// A member starts before its first election, so the first seconds are no trouble.
    async fn warn_while_stale(&self, source: &Source) -> Infallible {
        sleep(Duration::from_millis(STALE_AFTER_MS / 2)).await;
        loop {
            sleep(STALE_POLL).await;
            let error = source.channel.unreachable();
            let error = error.or_else(|| self.last_error.borrow().clone());
            let is_loading = error.is_none() && self.now_ms() < GRACE_MS && !self.has_read_v3();
            if self.staleness().is_some() && !is_loading {
                let trouble = if self.has_read_v3() { STALE } else { UNKNOWN };
                self.warn(trouble, &error.unwrap_or_else(|| source.silence()));
            }
        }
    }

    fn warn(&self, trouble: &'static str, error: &str) {
        if self.trouble.replace(Some(trouble)) != Some(trouble) {
            tracing::warn!(error, "{trouble}");
        }
    }
}

/// Names the prefixes that the user may not read. A selection wants only some, and has none of this.
struct Permissions<'a>(&'a Mirror);

impl Subscriber for Permissions<'_> {
    fn take(&self, update: Update<'_>) {
        if let Update::Readable(spans) = update {
            self.0.note_unreadable(spans);
        }
    }
}

impl Subscriber for Mirror {
    fn take(&self, update: Update<'_>) {
        match update {
            Update::Readable(spans) => {
                let is_readable = |key: &[u8]| spans.iter().any(|span| span.contains(key));
                self.change(|directory| directory.retain(Api::V3, None, is_readable));
            }
            Update::Loading => self.begin_load(),
            Update::Page(span, page) => self.take_page(span, page),
            Update::Loaded { revision } => self.end_load(revision),
            Update::Watching { is_resumed: false } => {}
            Update::Watching { is_resumed: true } => {
                self.resumes.set(self.resumes.get() + 1);
                self.review.notify_one();
            }
            Update::Events(events) => self.take_events(events),
            Update::Confirmed { at } => self.confirm(at),
            Update::Failed(why) => _ = self.last_error.replace(Some(reason(why))),
            Update::Refused(why) => self.refuse(why),
            Update::Corrupt => self.forget(),
        }
    }

    fn revision(&self) -> i64 {
        self.revision.get()
    }

    fn lacks_keys(&self, is_thorough: bool) -> bool {
        let directory = self.directory.borrow();
        // The deleted keys may be those that found no room.
        directory.overflow > 0 && (directory.has_room() || is_thorough && self.has_deleted.take())
    }

    fn confirmation_due(&self) -> Option<Instant> {
        let end_ms = self.directory.borrow().next_grace_end_ms()?;
        Some(self.started + Duration::from_millis(end_ms + 1))
    }
}

/// Calls `show` with all services, and again after each change, and when they become stale or fresh.
pub async fn watch_listing(
    source: &Source,
    prefixes: Prefixes,
    mut show: impl FnMut(Listing),
) -> Infallible {
    let mirror = Mirror {
        left_out: None,
        ..Mirror::new(prefixes, false, Host::standalone())
    };
    let showing = async {
        let mut shown = (0, false);
        loop {
            let _ = timeout(STALE_POLL, mirror.other_index(shown.0, Directory::index)).await;
            let Some(directory) = mirror.known() else {
                continue;
            };
            let stale = mirror.staleness();
            let current = (directory.index(), stale.is_some());
            if std::mem::replace(&mut shown, current) != current {
                show(Listing::of(&directory, stale));
            }
        }
    };
    tokio::select! {
        never = mirror.follow(source, None) => never,
        never = showing => never,
    }
}
