//! Applies [`client::failover`] to proxies that choose a member for each request or connection.
//!
//! A member that does worse than another is tried last, until it passes a probe again. It is never
//! excluded, so a wrong decision cannot leave the proxy without members.

use std::sync::Arc;
use std::time::Duration;

use backoff::Backoff;
use client::failover::{Members, Monitor, PROBE_TIMEOUT};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// The target of probes. The NOSPACE alarm affects all members, and would hide their differences.
pub(crate) const HEALTH_PATH: &str = "/health?exclude=NOSPACE";
const RECHECK: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(5));

/// The members that a proxy bypasses.
pub(crate) struct Bypass<M: Members> {
    monitor: Arc<Monitor<M>>,
    bypassed: watch::Sender<Vec<M::Address>>,
}

impl<M: Members> Bypass<M> {
    pub(crate) fn new(members: M) -> Self {
        Bypass {
            monitor: Monitor::new(members),
            bypassed: watch::Sender::default(),
        }
    }

    pub(crate) fn contains(&self, member: &M::Address) -> bool {
        self.bypassed.borrow().contains(member)
    }

    /// Completes once the member is bypassed.
    pub(crate) async fn wait_for(&self, member: &M::Address) {
        let mut changes = self.bypassed.subscribe();
        let _ = changes.wait_for(|all| all.contains(member)).await;
    }

    /// Checks the member in the background.
    pub(crate) fn suspect(&self, member: &M::Address) {
        let monitor = self.monitor.clone();
        let bypassed = self.bypassed.clone();
        let address = member.clone();
        self.monitor.suspect(member, |_| async move {
            bypassed.send_modify(|all| all.push(address.clone()));
            tracing::warn!(%address, "the member does not serve requests; preferring the others");

            let mut backoff = RECHECK;
            while monitor.members.addresses().contains(&address) {
                sleep(backoff.pause()).await;
                if timeout(PROBE_TIMEOUT, monitor.members.probe(&address)).await == Ok(true) {
                    tracing::info!(%address, "the member serves requests again");
                    break;
                }
            }
            bypassed.send_modify(|all| all.retain(|other| *other != address));
        });
    }
}
