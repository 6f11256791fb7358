//! Keeps the directory equal to the keys that one user may read.
//!
//! `v3` and `v2` read all keys and then watch them; after any break they begin again. While the cluster
//! is away, the directory stays as it is. When the cluster refuses the user, it is emptied. When the
//! member that it was read from turns out to be corrupt, it is forgotten, and read from another one.
//!
//! Start with [`Mirror::follow`].

pub(crate) mod read;
mod source;
pub(crate) mod v2;
mod v3;

use std::cell::{Cell, Ref, RefCell};
use std::convert::Infallible;
use std::time::{Duration, Instant, SystemTime};

use client::Client as _;
use proto::etcdserverpb::{LeaseTimeToLiveRequest, LeaseTimeToLiveResponse};
use tokio::sync::Notify;

use crate::directory::{Api, Directory, Holder};
use crate::layout::{Prefixes, SKYDNS, Span};
use crate::listing::Listing;
use crate::names::quoted;
use crate::server::Host;
use crate::throttle::Throttle;
pub use source::Source;
pub(crate) use source::{is_refusal, reason};

/// Pause between two questions about leases.
const ASK_PAUSE: Duration = Duration::from_millis(10);
/// Time for changes to gather before all instances are listed again.
pub(crate) const GATHER: Duration = Duration::from_millis(20);

/// The directory, shared by the tasks of one thread.
pub(crate) struct Mirror {
    pub prefixes: Prefixes,
    pub host: Host,
    spans: Vec<Span>,
    /// Never borrowed across an await.
    directory: RefCell<Directory>,
    /// Whether the keys of v3 and of v2 have been read once, here or by an earlier process.
    is_known: Cell<(bool, bool)>,
    /// The keys of v3 are at least as new as this revision.
    pub revision: Cell<i64>,
    /// Whether the cluster lets the user read no service.
    is_refused: Cell<bool>,
    pub changed: Notify,
    /// See [`Mirror::forget`].
    pub forgotten: Notify,
    /// The access of the user may have changed.
    review: Notify,
    wanted: Notify,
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
            // From the time, so that the catalog's index goes on growing after a restart.
            directory: Directory::new(
                prefixes.clone(),
                since_1970.as_micros() as u64,
                host.limits.directory_bytes,
            )
            .into(),
            prefixes,
            host,
            spans: Span::joined(spans),
            is_known: Cell::default(),
            revision: Cell::new(0),
            is_refused: Cell::new(false),
            changed: Notify::new(),
            forgotten: Notify::new(),
            review: Notify::new(),
            wanted: Notify::new(),
            left_out: Some(Throttle::default()),
            started: Instant::now(),
            started_unix_ms: since_1970.as_millis() as u64,
        }
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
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
        self.directory.borrow_mut().clear();
        self.review.notify_one();
        self.forgotten.notify_one();
    }

    pub(crate) fn set_known(&self, api: Api) {
        let (v3, v2) = self.is_known.get();
        self.is_known
            .set((v3 || api == Api::V3, v2 || api == Api::V2));
        self.changed.notify_waiters();
    }

    pub(crate) fn change(&self, change: impl FnOnce(&mut Directory)) {
        let mut directory = self.directory.borrow_mut();
        let before = directory.index();
        change(&mut directory);
        if directory.index() != before {
            self.changed.notify_waiters();
        }
        drop(directory);
        self.ask_for_wanted();
    }

    /// Waits until the directory is known and `index_of` it differs from `seen`. Returns the new one.
    pub(crate) async fn other_index(&self, seen: u64, index_of: impl Fn(&Directory) -> u64) -> u64 {
        loop {
            match self.known().map(|directory| index_of(&directory)) {
                Some(index) if index != seen => return index,
                _ => {}
            }
            self.changed.notified().await;
            tokio::time::sleep(GATHER).await;
        }
    }

    /// Logs what [`Directory::put`] has returned.
    fn report(&self, key: &[u8], left_out: Option<String>) {
        if let Some(reason) = left_out
            && self
                .left_out
                .as_ref()
                .is_some_and(|log| log.allows(self.now_ms()))
        {
            tracing::warn!(key = quoted(key), reason, "skipped a service key");
        }
    }

    pub(crate) fn ask_for_wanted(&self) {
        if self.directory.borrow().expiries.has_wanted() {
            self.wanted.notify_one();
        }
    }

    pub(crate) async fn follow(&self, source: &Source) -> Infallible {
        tokio::select! {
            never = v3::follow(self, source) => never,
            never = v2::follow(self, source) => never,
        }
    }

    /// Asks for the ends of the leases that answers have wanted.
    pub(crate) async fn learn_expiries(&self, source: &Source) -> Infallible {
        loop {
            let wanted = self.directory.borrow().expiries.next_wanted();
            let Some(expiry) = wanted else {
                self.wanted.notified().await;
                continue;
            };
            let asked_ms = self.now_ms();
            let ends_ms = match &expiry.holder {
                &Holder::Lease(id) => {
                    let request = LeaseTimeToLiveRequest { id, keys: false };
                    let answer = source.call(&request).await;
                    let left_s =
                        |answer: LeaseTimeToLiveResponse| answer.ttl.try_into().unwrap_or(0_u64);
                    answer
                        .ok()
                        .map(|answer| asked_ms.saturating_add(left_s(answer).saturating_mul(1_000)))
                }
                Holder::V2Key(key) => v2::end_of(source, key, asked_ms).await,
            };
            ends_ms.inspect(|ends_ms| expiry.ends_ms.set(*ends_ms));
            tokio::time::sleep(ASK_PAUSE).await;
        }
    }
}

/// Calls `show` with all services, and again after each change.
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
        let mut index = 0;
        loop {
            index = mirror.other_index(index, Directory::index).await;
            let listing = Listing::of(&mirror.directory.borrow());
            show(listing);
        }
    };
    tokio::select! {
        never = mirror.follow(source) => never,
        never = showing => never,
    }
}
