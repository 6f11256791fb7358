//! A host's leases: one for each TTL in use.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::pin::pin;
use std::time::Duration;

use client::lease::KeepAlive;
use client::{Client as _, Error};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use proto::error;
use proto::etcdserverpb as pb;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use crate::follow::{CALL_MAX, Source, is_refusal, reason};
use crate::metrics::Counters;

/// Pause after a server has rejected a renewal.
const PAUSE: Duration = Duration::from_millis(500);

pub(super) struct Leases<'a> {
    source: &'a Source,
    counters: &'a Counters,
    by_ttl: RefCell<BTreeMap<i64, Lease>>,
    granted: Notify,
}

#[derive(Clone, Copy)]
struct Lease {
    id: i64,
    is_renewing: bool,
    /// No renewal has succeeded for a TTL.
    is_overdue: bool,
}

/// News from [`Leases::renew`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum News {
    Renewed,
    /// A lease is overdue, or must be replaced.
    Trouble,
}

impl<'a> Leases<'a> {
    pub(super) fn new(source: &'a Source, counters: &'a Counters) -> Self {
        Leases {
            source,
            counters,
            by_ttl: RefCell::default(),
            granted: Notify::new(),
        }
    }

    pub(super) fn id(&self, ttl_s: i64) -> Option<i64> {
        Some(self.by_ttl.borrow().get(&ttl_s)?.id)
    }

    pub(super) fn is_alive(&self, id: i64) -> bool {
        let by_ttl = self.by_ttl.borrow();
        (by_ttl.values()).any(|lease| lease.id == id && !lease.is_overdue)
    }

    /// Grants a lease with this TTL, unless there is one.
    pub(super) async fn ensure(&self, ttl_s: i64) -> Result<(), Error> {
        if self.id(ttl_s).is_none() {
            self.source.log_in().await?;
            let request = pb::LeaseGrantRequest { ttl: ttl_s, id: 0 };
            let lease = Lease {
                id: self.source.call(&request).await?.id,
                is_renewing: false,
                is_overdue: false,
            };
            self.by_ttl.borrow_mut().insert(ttl_s, lease);
            self.granted.notify_one();
        }
        Ok(())
    }

    /// Gives up a lease that has ended.
    pub(super) fn lose(&self, id: i64) {
        let mut by_ttl = self.by_ttl.borrow_mut();
        let count = by_ttl.len();
        by_ttl.retain(|_, lease| lease.id != id);
        if by_ttl.len() < count {
            self.counters.leases_lost.increment();
            tracing::warn!(
                lease = format!("{id:x}"),
                "the lease has ended; registering again"
            );
        }
    }

    /// Lets the leases expire that `is_used` does not name by TTL and ID.
    pub(super) fn keep_only(&self, is_used: impl Fn(i64, i64) -> bool) {
        let mut by_ttl = self.by_ttl.borrow_mut();
        by_ttl.retain(|ttl_s, lease| is_used(*ttl_s, lease.id));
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
    pub(super) async fn renew(&self, report: impl Fn(News)) -> Infallible {
        let mut renewals = FuturesUnordered::new();
        loop {
            for (ttl_s, lease) in self.by_ttl.borrow_mut().iter_mut() {
                if !std::mem::replace(&mut lease.is_renewing, true) {
                    renewals.push(self.renew_one(*ttl_s, lease.id, &report));
                }
            }
            tokio::select! {
                Some(()) = renewals.next() => {}
                () = self.granted.notified() => {}
            }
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
                    self.set_overdue(ttl_s, id, Some(&self.source.silence()), report);
                    renewal.await
                }
            };

            match outcome {
                Ok(Some(_)) => {
                    self.counters.renewals.increment();
                    self.set_overdue(ttl_s, id, None, report);
                    report(News::Renewed);
                    continue;
                }
                Ok(None) => self.lose(id),
                Err(why) => {
                    self.set_overdue(ttl_s, id, Some(&reason(&why)), report);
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

    fn set_overdue(&self, ttl_s: i64, id: i64, error: Option<&str>, report: &impl Fn(News)) {
        let was_overdue = match self.by_ttl.borrow_mut().get_mut(&ttl_s) {
            Some(lease) if lease.id == id => {
                std::mem::replace(&mut lease.is_overdue, error.is_some())
            }
            _ => return,
        };
        if let Some(error) = error.filter(|_| !was_overdue) {
            let text = "the lease was not renewed, so this host's instances may not be registered";
            tracing::warn!(error, "{text}");
            report(News::Trouble);
        }
    }
}
