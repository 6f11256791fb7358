//! Answers the queries of some templates at one revision.
//!
//! ```text
//! Selection --+-- plain --> kept                        a follower for each template
//!             +-- feed --+-- socket --> reader          the agent's mirror
//!                        +-- reader                     or the one mirror of this process
//! ```
//!
//! Instances come from a mirror, so they have the drains and the grace period of DNS.
//!
//! Start with [`Selection::snapshot`].

mod feed;
mod kept;
mod plain;
mod query;
mod reader;
mod similar;
mod socket;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use backoff::Backoff;
use futures_util::future::join_all;
use tokio::sync::{Mutex, Notify};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::follow::{Source, alignment, is_refusal, reason};
use crate::shared_mirror::STALE_POLL;
pub use feed::Feed;
use feed::Subscription;
use plain::PlainKeys;
pub use query::{Answer, Query, Target};
use reader::NotReady;
pub(crate) use socket::{TemplateSocket, identity};

/// Pauses between the attempts at a snapshot.
const PAUSES: Backoff = Backoff::new(Duration::from_millis(2), Duration::from_millis(250));

pub type Answers = BTreeMap<Query, Answer>;

/// Only v2 instances, and those in their grace period, are not of `revision`.
#[derive(Debug, Default)]
pub struct Snapshot {
    pub revision: i64,
    /// For each template.
    pub answers: Vec<Answers>,
}

/// The reason why there is no snapshot.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Unavailable {
    #[error("cannot read from the cluster: {0}; see `quorate status`")]
    Outage(String),
    #[error("the cluster denies access: {0}; check the user's password and permissions")]
    Denied(String),
}

/// The selected part of a cluster's keys. [`Selection::follow`] must run beside its other methods.
pub struct Selection {
    feed: Rc<Feed>,
    instances: Mutex<Subscription>,
    /// For each template: its plain keys, and its queries about services.
    parts: Vec<(PlainKeys, RefCell<BTreeSet<Query>>)>,
    keys_changed: Rc<Notify>,
    /// The versions of the plain keys that the caller knows.
    seen: RefCell<Vec<(u64, bool)>>,
    /// The time of the last sign that a snapshot is getting closer.
    progressed: Cell<Instant>,
}

impl Selection {
    /// Selects nothing for `count` templates.
    ///
    /// # Errors
    /// As [`Source::new`].
    pub fn new(feed: &Rc<Feed>, count: usize) -> Result<Selection, String> {
        let keys_changed = Rc::new(Notify::new());
        let part = |_| {
            let source = Source::lasting(feed.cluster.clone())?;
            Ok((
                PlainKeys::new(source, keys_changed.clone()),
                RefCell::default(),
            ))
        };
        Ok(Selection {
            feed: feed.clone(),
            instances: Subscription::new(feed.clone()).into(),
            parts: (0..count).map(part).collect::<Result<_, String>>()?,
            keys_changed,
            seen: RefCell::default(),
            progressed: Cell::new(Instant::now()),
        })
    }

    /// Replaces the queries of one template.
    pub fn select(&self, template: usize, queries: BTreeSet<Query>) {
        let (keys, services) = &self.parts[template];
        let (of_keys, of_services) = queries.into_iter().partition(Query::reads_keys);
        keys.select(of_keys);
        services.replace(of_services);
    }

    pub async fn follow(&self) -> ! {
        join_all(self.parts.iter().map(|(keys, _)| keys.follow())).await;
        std::future::pending().await
    }

    fn versions(&self) -> Vec<(u64, bool)> {
        self.parts.iter().map(|(keys, _)| keys.version()).collect()
    }

    /// Waits until a snapshot may differ from the last one, or the cluster is lost or back.
    pub async fn changed(&self) {
        let of_keys = async {
            while self.seen.replace(self.versions()) == self.versions() {
                let _ = timeout(STALE_POLL, self.keys_changed.notified()).await;
            }
        };
        let of_instances = async { self.instances.lock().await.changed().await };
        tokio::select! {
            () = of_keys => {}
            () = of_instances => {}
        }
    }

    /// Answers all queries at one revision.
    ///
    /// # Errors
    /// The cluster has made no progress for `patience`, or has just ended the user's access.
    pub async fn snapshot(&self, patience: Duration) -> Result<Snapshot, Unavailable> {
        self.progressed.set(Instant::now());
        let stalled = async {
            while self.progressed.get().elapsed() < patience {
                sleep_until(self.progressed.get() + patience).await;
            }
        };
        let last = RefCell::new(NotReady::default());
        let attempts = async {
            let (mut pauses, mut progress) = (PAUSES, BTreeSet::new());
            loop {
                let waiting = match self.try_snapshot().await? {
                    Ok(snapshot) => return Ok(snapshot),
                    Err(waiting) => waiting,
                };
                if waiting.cause.is_none() && progress.insert(waiting.progress) {
                    self.progressed.set(Instant::now());
                }
                last.replace(waiting);
                sleep(pauses.pause()).await;
            }
        };

        tokio::select! {
            biased;
            result = attempts => result,
            () = stalled => {
                let cause = last.take().cause.unwrap_or_else(|| self.feed.source.silence());
                Err(Unavailable::Outage(cause))
            }
        }
    }

    async fn try_snapshot(&self) -> Result<Result<Snapshot, NotReady>, Unavailable> {
        let mut instances = self.instances.lock().await;
        let services = self.parts.iter().flat_map(|(_, own)| own.borrow().clone());
        instances.select(services.collect());
        let extents = instances.read().await;
        self.seen.replace(self.versions());
        let mut extents = match extents {
            Ok(extents) => extents,
            Err(waiting) => return Ok(Err(waiting)),
        };

        // Only a source with a follower fails over. Without one, all extents have the same revision.
        let (mut answers, mut source) = (Vec::new(), &self.feed.source);
        for (keys, services) in &self.parts {
            let (mut own, own_extents) = match keys.read() {
                Ok(read) => read,
                Err(waiting) => return Ok(Err(waiting)),
            };
            if !own_extents.is_empty() {
                source = &keys.source;
            }
            extents.extend(own_extents);
            let answer = |query| Some((Query::clone(query), instances.answers.get(query)?.clone()));
            own.extend(services.borrow().iter().filter_map(answer));
            answers.push(own);
        }

        extents.sort();
        extents.dedup();
        let on_page = || self.progressed.set(Instant::now());
        match alignment::common_revision(source, &extents, &on_page).await {
            Ok(Some(revision)) => Ok(Ok(Snapshot { revision, answers })),
            Ok(None) => Ok(Err(NotReady::default())),
            Err(why) if is_refusal(&why) => Err(Unavailable::Denied(reason(&why))),
            Err(why) => Ok(Err(NotReady {
                cause: Some(reason(&why)),
                progress: 0,
            })),
        }
    }

    /// Names what a template may have meant with a key or a prefix that does not exist.
    pub async fn similar_key(&self, template: usize, query: &Query) -> Option<String> {
        similar::similar_key(&self.parts[template].0.source, query).await
    }
}
