//! Keeps an enrolled agent's certificate, CAs and endpoints current, by polling each member in turn.
//!
//! A failure is logged, and changes nothing: the agent continues with the files that it has.

use std::convert::Infallible;
use std::hash::{BuildHasher as _, RandomState};
use std::time::Duration;

use ca::Key;
use proxy::gateway::Gateway;
use tokio::time::{sleep, timeout};

use super::enrollment::Enrollment;
use crate::join::contact::Failure;

const INTERVAL_MIN: Duration = Duration::from_secs(1);
const INTERVAL_MAX: Duration = Duration::from_secs(300);
/// The interval until a member has named one.
const INTERVAL_FIRST: Duration = Duration::from_secs(5);
/// A member that needs longer is skipped, so that it cannot delay the turn of the others.
const POLL_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) async fn run(enrollment: &Enrollment, gateway: Option<&Gateway>) -> Infallible {
    let random = || RandomState::new().hash_one(()) % 1000;
    let mut turn = random() as usize;
    let mut interval = INTERVAL_FIRST;
    let mut known = enrollment.endpoints().unwrap_or_default();
    let mut trouble = None;
    loop {
        turn += 1;
        match round(enrollment, &known, turn).await {
            Ok(wanted) => {
                interval = wanted.clamp(INTERVAL_MIN, INTERVAL_MAX);
                if trouble.take().is_some() {
                    tracing::info!("the certificate is up to date again");
                }
            }
            Err(error) if trouble.as_ref() != Some(&error) => {
                tracing::warn!(error, "cannot keep the certificate up to date; retrying");
                trouble = Some(error);
            }
            Err(_) => {}
        }

        if let Some(endpoints) = enrollment.endpoints().ok().filter(|new| *new != known) {
            tracing::info!(endpoints = endpoints.join(","), "the members have changed");
            gateway.inspect(|gateway| gateway.set_servers(&endpoints));
            known = endpoints;
        }
        // Hosts that have started together must not stay in step.
        sleep(interval * (3000 + random() as u32) / 4000).await;
    }
}

/// Polls the first member that responds, and returns the time until the next round.
async fn round(enrollment: &Enrollment, urls: &[String], turn: usize) -> Result<Duration, String> {
    let mut errors = Vec::new();
    for offset in 0..urls.len() {
        let url = &urls[(turn + offset) % urls.len()];
        let key = Key::generate()?;
        let polled = timeout(POLL_TIMEOUT, enrollment.poll(url, Some(&key))).await;
        match polled.unwrap_or(Err(Failure::Unreachable("timeout".to_owned()))) {
            Ok(response) => {
                let interval = Duration::from_millis(response.interval_ms);
                let has_certificate = response.chain.is_some();
                // A slow disk must not delay the health checks on this thread.
                let own = enrollment.clone();
                let stored = tokio::task::spawn_blocking(move || own.store(&response, &key)).await;
                stored.map_err(|why| why.to_string())??;
                if has_certificate {
                    tracing::info!("renewed the certificate");
                    // Shows this member that the host no longer holds up a rotation.
                    let unused = Key::generate()?;
                    let _ = timeout(POLL_TIMEOUT, enrollment.poll(url, Some(&unused))).await;
                }
                return Ok(interval);
            }
            Err(why) => errors.push(format!("{url}: {why}")),
        }
    }
    errors.sort();
    Err(errors.join("; "))
}
