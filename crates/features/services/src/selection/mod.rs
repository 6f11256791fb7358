//! Follows a few services and plain keys, and answers queries about them at one revision.
//!
//! Instances pass through a mirror, so they have the drains and the grace period of DNS. A name
//! matches in any case, so all services are watched, but only the selected ones are kept.
//!
//! Start with [`Selection::snapshot`].

mod kept;
mod query;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::rc::Rc;
use std::time::Duration;

use backoff::Backoff;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::environment::Environment;
use crate::follow::{Follower, Position, Source, Subscriber, alignment, is_refusal, reason};
use crate::layout::Prefixes;
use crate::mirror::Input;
use crate::shared_mirror::{STALE_POLL, SharedMirror};
use crate::update::Update;
use kept::{Kept, VALUE_BYTES_MAX};
pub use query::{Answer, Query, Target};

/// Pauses between the attempts at a snapshot.
const PAUSES: Backoff = Backoff::new(Duration::from_millis(2), Duration::from_millis(250));

/// The answers to the selected queries. Only v2 instances, and those in their grace period, are not
/// of `revision`.
#[derive(Debug, Default)]
pub struct Snapshot {
    pub revision: i64,
    pub answers: BTreeMap<Query, Answer>,
}

/// The reason why there is no snapshot.
#[derive(Debug, thiserror::Error)]
pub enum Unavailable {
    #[error("cannot read from the cluster: {0}; see `quorate status`")]
    Outage(String),
    #[error("the cluster denies access: {0}; check the user's password and permissions")]
    Denied(String),
    #[error("the keys exceed {} MiB; read narrower prefixes", VALUE_BYTES_MAX >> 20)]
    TooManyKeys,
}

/// The selected part of a cluster's keys. [`Selection::follow`] must run beside its other methods.
pub struct Selection {
    source: Source,
    mirror: SharedMirror,
    kept: RefCell<Kept>,
    position: Rc<RefCell<Option<Position>>>,
    reselected: Notify,
    /// The time of the last sign that a snapshot is getting closer.
    progressed: Cell<Instant>,
    /// The fingerprint that the caller knows.
    seen: Cell<u64>,
}

impl Selection {
    /// Selects nothing. `source` must be [lasting](Source::lasting).
    pub fn new(source: Source, prefixes: Prefixes) -> Selection {
        Selection {
            source,
            kept: Kept::new(prefixes.clone()).into(),
            mirror: SharedMirror::new(prefixes, false, Environment::standalone()),
            position: Rc::default(),
            reselected: Notify::new(),
            progressed: Cell::new(Instant::now()),
            seen: Cell::new(0),
        }
    }

    /// Replaces the queries, and loads their keys.
    pub fn select(&self, queries: BTreeSet<Query>) {
        let services = self.kept.borrow_mut().select(queries);
        self.mirror.apply(Input::Selected(services));
        self.position.take();
        self.reselected.notify_one();
    }

    pub async fn follow(&self) -> ! {
        loop {
            // The old follower must not run again once the queries have changed.
            tokio::select! {
                biased;
                () = self.reselected.notified() => {}
                never = self.follow_queries() => return never,
            }
        }
    }

    async fn follow_queries(&self) -> ! {
        let spans = self.kept.borrow().spans();
        if spans.is_empty() {
            std::future::pending::<!>().await;
        }

        let follower = Follower::new(&self.source, spans, &[self]).sharing(self.position.clone());
        let reads_services = self.kept.borrow().reads_services();
        tokio::select! {
            never = follower.run() => never,
            never = self.mirror.follow_v2(&self.source), if reads_services => never,
        }
    }

    /// Waits until a snapshot may differ from the last one, or the cluster is lost or back.
    pub async fn changed(&self) {
        loop {
            let fingerprint = self.fingerprint();
            if self.seen.replace(fingerprint) != fingerprint {
                return;
            }
            let _ = timeout(STALE_POLL, self.mirror.changed.notified()).await;
        }
    }

    fn fingerprint(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        let state = self.mirror.state();
        self.kept
            .borrow()
            .fingerprint(state.directory(), &mut hasher);
        self.mirror.staleness().is_some().hash(&mut hasher);
        hasher.finish()
    }

    /// Answers all queries at one revision.
    ///
    /// # Errors
    /// The keys are denied or too large, or the cluster has made no progress for `patience`.
    pub async fn snapshot(&self, patience: Duration) -> Result<Snapshot, Unavailable> {
        self.progressed.set(Instant::now());
        let stalled = async {
            while self.progressed.get().elapsed() < patience {
                sleep_until(self.progressed.get() + patience).await;
            }
        };
        let attempts = async {
            let mut pauses = PAUSES;
            loop {
                match self.try_snapshot().await.transpose() {
                    Some(result) => return result,
                    None => sleep(pauses.pause()).await,
                }
            }
        };

        tokio::select! {
            biased;
            result = attempts => result,
            () = stalled => {
                let cause = self.source.channel.unreachable();
                let cause = cause.or_else(|| self.mirror.state().last_error().map(str::to_owned));
                Err(Unavailable::Outage(cause.unwrap_or_else(|| self.source.silence())))
            }
        }
    }

    async fn try_snapshot(&self) -> Result<Option<Snapshot>, Unavailable> {
        self.seen.set(self.fingerprint());
        if self.kept.borrow().is_empty() {
            return Ok(Some(Snapshot::default()));
        }
        let Some(position) = self.usable_position()? else {
            return Ok(None);
        };

        // No await separates the answers from the position, so the comparison covers them.
        let answers = self.kept.borrow().answers(self.mirror.state().directory());
        let on_page = || self.progressed.set(Instant::now());
        match alignment::common_revision(&self.source, &position, &on_page).await {
            Ok(revision) => Ok(revision.map(|revision| Snapshot { revision, answers })),
            Err(why) if is_refusal(&why) => Err(Unavailable::Denied(reason(&why))),
            Err(why) => {
                self.mirror.take(Update::Failed(&reason(&why)));
                Ok(None)
            }
        }
    }

    /// The position, if all keys are loaded and were confirmed recently.
    fn usable_position(&self) -> Result<Option<Position>, Unavailable> {
        let kept = self.kept.borrow();
        if let Some(refusal) = kept.refusal.clone() {
            return Err(Unavailable::Denied(refusal));
        }
        let position = self.position.borrow().clone();
        let Some(position) = position.filter(|position| position.covers(&kept.readable)) else {
            return Ok(None);
        };

        if kept.is_full {
            return Err(Unavailable::TooManyKeys);
        }
        let lacks_v2 = kept.reads_services() && self.mirror.state().known().is_none();
        Ok((!lacks_v2 && self.mirror.staleness().is_none()).then_some(position))
    }
}

impl Subscriber for Selection {
    fn take(&self, update: Update<'_>) {
        let mut kept = self.kept.borrow_mut();
        let version = kept.version;
        kept.take(update);
        if let Update::Page(..) = update {
            self.progressed.set(Instant::now());
        }
        self.mirror.take(match update {
            // The mirror would log advice that is meant for DNS.
            Update::Refused(_) => Update::Untrusted,
            _ => update,
        });

        if kept.version != version {
            self.mirror.changed.notify_waiters();
        }
    }

    fn revision(&self) -> i64 {
        self.mirror.revision()
    }

    fn lacks_keys(&self, is_thorough: bool) -> bool {
        self.mirror.lacks_keys(is_thorough) || is_thorough && self.kept.borrow().may_fit_now
    }

    fn confirmation_due(&self) -> Option<Instant> {
        self.mirror.confirmation_due()
    }
}
