//! The health that a program reports about itself.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use super::check::{Failure, REASON_CHARS_MAX};

/// A report without a TTL lasts this long.
const FOREVER: Duration = Duration::from_secs(100 * 365 * 86_400);

/// All copies of a registration share its reports.
#[derive(Clone, Debug)]
pub(crate) struct Reports {
    ttl: Option<Duration>,
    /// With the time at which it expires.
    latest: watch::Sender<Option<(Option<String>, Instant)>>,
}

impl Reports {
    pub(super) fn new(ttl: Option<Duration>) -> Reports {
        Reports {
            ttl,
            latest: watch::Sender::new(None),
        }
    }

    fn expiry(&self) -> Instant {
        Instant::now() + self.ttl.unwrap_or(FOREVER)
    }

    /// `failing` is the reason, which all hosts can read.
    pub(crate) fn add(&self, failing: Option<&str>) {
        let plain = |reason: &str| {
            let chars = reason.chars().take(REASON_CHARS_MAX);
            chars
                .map(|c| if c.is_control() { ' ' } else { c })
                .collect()
        };
        (self.latest).send_replace(Some((failing.map(plain), self.expiry())));
    }

    pub(crate) fn continue_from(&self, earlier: &Reports) {
        let latest = earlier.latest.borrow().clone();
        self.latest.send_replace(latest);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.latest.borrow().is_none()
    }

    /// Waits one TTL for the first report, because a restart of the agent loses the last one.
    pub(super) async fn result(&self) -> Result<(), Failure> {
        let mut latest = self.latest.subscribe();
        let _ = timeout_at(self.expiry(), latest.wait_for(Option::is_some)).await;
        match latest.borrow().clone() {
            Some((failing, expiry)) if Instant::now() < expiry => {
                failing.map_or(Ok(()), |reason| Err(reason.into()))
            }
            _ => {
                let ttl = go::show_elapsed(self.ttl.unwrap_or(FOREVER));
                Err(format!("it has not reported its health within {ttl}").into())
            }
        }
    }

    /// Ends with the first report after this call, or when the present one expires.
    pub(super) fn changed(&self) -> impl Future<Output = ()> + use<> {
        let mut latest = self.latest.subscribe();
        let expiry = latest.borrow().as_ref().map(|(_, expiry)| *expiry);
        let expiry = expiry.filter(|expiry| *expiry > Instant::now());
        async move {
            let _ = timeout_at(expiry.unwrap_or(Instant::now() + FOREVER), latest.changed()).await;
        }
    }
}
