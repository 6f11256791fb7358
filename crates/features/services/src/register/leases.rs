//! A host's leases: one for each TTL in use.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use client::lease::KeepAlive;
use client::{Client as _, Error};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use proto::error;
use proto::etcdserverpb as pb;
use tokio::sync::{Mutex, Notify, watch};
use tokio::time::{Instant, sleep, timeout};

use super::remedy::{self, remedy};
use crate::counters::Counters;
use crate::follow::{CALL_MAX, Source, is_refusal, reason};
use crate::problems::{Kind, Problems, Reporter};

/// Pause after a server has rejected a renewal.
const PAUSE: Duration = Duration::from_millis(500);
/// A saved lease is renewed for at most this long before its keys are known.
const BRIDGE_MAX: Duration = Duration::from_secs(30);
/// Two losses of a lease within this time, or within three TTLs, are a problem.
const STABLE_AFTER: Duration = Duration::from_secs(30);

pub(super) struct Leases<'a> {
    source: &'a Source,
    counters: &'a Counters,
    problems: Problems,
    by_ttl: RefCell<BTreeMap<i64, Lease>>,
    /// By TTL, until a lease with that TTL has proved stable.
    losses: RefCell<BTreeMap<i64, Reporter>>,
    granted: Notify,
    /// Held while leases are granted or resumed.
    acquiring: Mutex<()>,
    /// Those of the previous process until [`Leases::resume`], and then the present ones.
    saved: watch::Sender<LeaseIds>,
    has_resumed: Cell<bool>,
}

/// By TTL.
pub(crate) type LeaseIds = BTreeMap<i64, i64>;

struct Lease {
    id: i64,
    granted_at: Instant,
    is_renewing: bool,
    /// No renewal has succeeded for a TTL.
    is_overdue: bool,
    problem: Reporter,
}

/// News from [`Leases::renew`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum News {
    Renewed,
    /// A lease is overdue, or must be replaced.
    Trouble,
}

impl<'a> Leases<'a> {
    pub(super) fn new(source: &'a Source, counters: &'a Counters, problems: &Problems) -> Self {
        Leases {
            source,
            counters,
            problems: problems.clone(),
            by_ttl: RefCell::default(),
            losses: RefCell::default(),
            granted: Notify::new(),
            acquiring: Mutex::new(()),
            saved: watch::Sender::default(),
            has_resumed: Cell::new(false),
        }
    }

    pub(super) fn saved_in(self, saved: watch::Sender<LeaseIds>) -> Self {
        Leases { saved, ..self }
    }

    pub(super) fn ids(&self) -> LeaseIds {
        let by_ttl = self.by_ttl.borrow();
        by_ttl.iter().map(|(ttl_s, one)| (*ttl_s, one.id)).collect()
    }

    fn save(&self) {
        let ids = self.ids();
        if self.has_resumed.get() && *self.saved.borrow() != ids {
            self.saved.send_replace(ids);
        }
    }

    /// Continues with the saved leases that still exist, unless it has done so.
    pub(super) async fn resume(&self) -> Result<(), Error> {
        if self.has_resumed.get() {
            return Ok(());
        }
        let _turn = self.acquiring.lock().await;
        let saved = self.saved.borrow().clone();
        for (ttl_s, id) in saved {
            // Without the list of its keys, those that are no longer wanted would stay forever.
            if self.id(ttl_s).is_none() && self.keys(id).await?.is_some() {
                self.insert(ttl_s, id);
            }
        }
        self.has_resumed.set(true);
        self.save();
        Ok(())
    }

    /// `None`: the lease has ended, or the user may not list its keys.
    pub(super) async fn keys(&self, id: i64) -> Result<Option<Vec<Bytes>>, Error> {
        self.source.log_in().await?;
        let request = pb::LeaseTimeToLiveRequest { id, keys: true };
        match self.source.call(&request).await {
            Ok(lease) => Ok((lease.ttl > 0).then_some(lease.keys)),
            Err(why) if is_refusal(&why) || why.is_too_large() => Ok(None),
            Err(why) if why.is(&error::LEASE_NOT_FOUND) => Ok(None),
            Err(why) => Err(why),
        }
    }

    pub(super) fn id(&self, ttl_s: i64) -> Option<i64> {
        Some(self.by_ttl.borrow().get(&ttl_s)?.id)
    }

    pub(super) fn is_alive(&self, id: i64) -> bool {
        let by_ttl = self.by_ttl.borrow();
        (by_ttl.values()).any(|lease| lease.id == id && !lease.is_overdue)
    }

    /// Grants a lease with this TTL, unless there is one. Returns its ID.
    pub(super) async fn ensure(&self, ttl_s: i64) -> Result<i64, Error> {
        let _turn = self.acquiring.lock().await;
        if let Some(id) = self.id(ttl_s) {
            return Ok(id);
        }
        self.source.log_in().await?;
        let request = pb::LeaseGrantRequest { ttl: ttl_s, id: 0 };
        let id = self.source.call(&request).await?.id;
        self.insert(ttl_s, id);
        self.save();
        Ok(id)
    }

    fn insert(&self, ttl_s: i64, id: i64) {
        let lease = Lease {
            id,
            granted_at: Instant::now(),
            is_renewing: false,
            is_overdue: false,
            problem: self.reporter(ttl_s),
        };
        self.by_ttl.borrow_mut().insert(ttl_s, lease);
        self.granted.notify_one();
    }

    fn reporter(&self, ttl_s: i64) -> Reporter {
        let subject = format!("instances with a TTL of {ttl_s}s");
        self.problems.reporter(Kind::Registration, subject)
    }

    /// Gives up a lease that has ended.
    pub(super) fn lose(&self, id: i64) {
        let mut by_ttl = self.by_ttl.borrow_mut();
        let Some((&ttl_s, _)) = by_ttl.iter().find(|(_, lease)| lease.id == id) else {
            return;
        };
        by_ttl.remove(&ttl_s);
        self.counters.leases_lost.inc();
        let lease = format!("{id:x}");
        tracing::warn!(lease, "the lease has ended; registering again");

        match self.losses.borrow_mut().entry(ttl_s) {
            Entry::Vacant(first) => _ = first.insert(self.reporter(ttl_s)),
            Entry::Occupied(again) => again.get().report(
                "their lease keeps ending, so they vanish from lookups for moments",
                "it expires or is revoked soon after it is granted",
                "raise ttl, check the network and this host's load, and find out who revokes leases",
            ),
        }
    }

    /// Lets the leases expire that `is_used` does not name by TTL and ID.
    pub(super) fn keep_only(&self, is_used: impl Fn(i64, i64) -> bool) {
        (self.by_ttl.borrow_mut()).retain(|ttl_s, lease| is_used(*ttl_s, lease.id));
        (self.losses.borrow_mut()).retain(|ttl_s, _| is_used(*ttl_s, 0));
        self.save();
    }

    /// Revokes all leases, with their keys. Returns whether there were any.
    pub(super) async fn revoke(&self) -> Result<bool, Error> {
        let leases = self.by_ttl.take();
        for &Lease { id, .. } in leases.values() {
            let request = pb::LeaseRevokeRequest { id };
            let outcome = timeout(CALL_MAX, self.source.call(&request)).await;
            match outcome.unwrap_or(Err(Error::DeadlineExceeded { unreachable: None })) {
                Err(why) if !why.is(&error::LEASE_NOT_FOUND) => return Err(why),
                _ => {}
            }
        }
        Ok(!leases.is_empty())
    }

    /// Renews all leases, through any outage.
    pub(super) async fn renew(&self, report: impl Fn(News)) -> ! {
        // Resuming takes several calls, for which a busy cluster may need longer than a lease has left.
        let saved = self.saved.borrow().clone();
        let mut bridges =
            FuturesUnordered::from_iter(saved.into_values().map(|id| self.bridge(id)));
        let mut renewals = FuturesUnordered::new();
        loop {
            for (ttl_s, lease) in self.by_ttl.borrow_mut().iter_mut() {
                if !std::mem::replace(&mut lease.is_renewing, true) {
                    renewals.push(self.renew_one(*ttl_s, lease.id, &report));
                }
            }
            tokio::select! {
                Some(()) = renewals.next() => {}
                Some(()) = bridges.next() => {}
                () = self.granted.notified() => {}
            }
        }
    }

    /// Renews a saved lease until [`Leases::resume`] has decided about it.
    async fn bridge(&self, id: i64) {
        let mut keep_alive = KeepAlive::new(&self.source.channel, id);
        let renew = async { while let Ok(Some(_)) = keep_alive.next_without_deadline().await {} };
        let decided = async {
            while !self.has_resumed.get() {
                sleep(PAUSE).await;
            }
        };
        tokio::select! {
            biased;
            () = decided => {}
            _ = timeout(BRIDGE_MAX, renew) => {}
        }
    }

    async fn renew_one(&self, ttl_s: i64, id: i64, report: &impl Fn(News)) {
        let mut keep_alive = KeepAlive::new(&self.source.channel, id);
        while self.id(ttl_s) == Some(id) {
            let mut renewal = pin!(keep_alive.next_without_deadline());
            let ttl = Duration::from_secs(ttl_s.unsigned_abs());
            let outcome = match timeout(ttl, &mut renewal).await {
                Ok(outcome) => outcome,
                Err(_) => {
                    self.set_overdue(ttl_s, id, &self.source.silence(), remedy::UNREACHABLE);
                    report(News::Trouble);
                    renewal.await
                }
            };

            match outcome {
                Ok(Some(_)) => {
                    self.counters.renewals.inc();
                    self.set_renewed(ttl_s, id);
                    report(News::Renewed);
                    continue;
                }
                Ok(None) => self.lose(id),
                Err(why) => {
                    self.set_overdue(ttl_s, id, &reason(&why), remedy(&why));
                    report(News::Trouble);
                    sleep(PAUSE).await;
                    // The user may no longer write one of its keys. A new lease saves the others.
                    if is_refusal(&why) {
                        self.lose(id);
                    }
                }
            }
            report(News::Trouble);
        }
    }

    fn set_overdue(&self, ttl_s: i64, id: i64, cause: &str, remedy: &str) {
        let mut by_ttl = self.by_ttl.borrow_mut();
        if let Some(lease) = by_ttl.get_mut(&ttl_s).filter(|lease| lease.id == id) {
            lease.is_overdue = true;
            let text = "the lease was not renewed, so this host's instances may not be registered";
            lease.problem.report(text, cause, remedy);
        }
    }

    fn set_renewed(&self, ttl_s: i64, id: i64) {
        let mut by_ttl = self.by_ttl.borrow_mut();
        if let Some(lease) = by_ttl.get_mut(&ttl_s).filter(|lease| lease.id == id) {
            lease.is_overdue = false;
            lease.problem.clear();
            let ttl = Duration::from_secs(ttl_s.unsigned_abs());
            if lease.granted_at.elapsed() >= STABLE_AFTER.max(3 * ttl) {
                self.losses.borrow_mut().remove(&ttl_s);
            }
        }
    }
}
