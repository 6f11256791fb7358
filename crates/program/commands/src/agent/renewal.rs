//! Keeps an enrolled agent's certificate, CAs and endpoints current, by polling each member in turn.
//!
//! After a failure the agent continues with the files that it has. Only [`evidence`] that its
//! access has ended locks it out, until a poll succeeds again.

use std::path::Path;
use std::time::Duration;

use ca::protocol::AgentResponse;
use ca::{Issued, Key};
use client::TlsOptions;
use proxy::gateway::Gateway;
use services::problems::{Kind, Problems, Reporter};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::tls_files;
use crate::admin::show_time;
use crate::local::agent::enrollment::Enrollment;
use crate::local::agent::evidence;
use crate::local::contact::Failure;

const INTERVAL_MIN: Duration = Duration::from_secs(1);
const INTERVAL_MAX: Duration = Duration::from_secs(300);
/// The interval until a member has named one.
const INTERVAL_FIRST: Duration = Duration::from_secs(5);
/// The interval doubles up to this during a lockout.
const INTERVAL_LOCKED_OUT: Duration = Duration::from_secs(60);
/// A change in the state of the lookups causes a poll, but not sooner than this after the last one.
const EARLY_GAP: Duration = Duration::from_secs(5);
/// A member that needs longer is skipped, so that it cannot delay the turn of the others.
const POLL_TIMEOUT: Duration = Duration::from_secs(5);
const FAILING: &str = "cannot keep the certificate up to date";

pub(super) struct Renewal {
    /// `None`: the agent has not joined with a token.
    enrollment: Option<Enrollment>,
    /// Whether it has the identity of another machine, which it must not keep alive.
    pub(super) is_copy: bool,
    tls: Option<TlsOptions>,
    problems: Problems,
    certificate: Reporter,
    disk: Reporter,
    lockout: watch::Sender<Option<String>>,
}

/// The state between two rounds of polls.
struct Schedule {
    turn: usize,
    interval: Duration,
    /// The end of the first round that has failed since the last success.
    failing_since: Option<Instant>,
}

/// A member's response, and the key of its certificate.
type Accepted = (AgentResponse, Key);

impl Renewal {
    pub(super) fn new(cluster: &client::Options, data_dir: &Path, problems: &Problems) -> Renewal {
        let certificate = problems.reporter(Kind::Certificate, "");
        // The certificate may still be valid, so the agent starts anyway.
        let enrollment = Enrollment::of(cluster).unwrap_or_else(|cause| {
            let remedy = "correct that, and restart the agent";
            certificate.report("the certificate will not be renewed", &cause, remedy);
            None
        });
        let mut enrollment = enrollment.filter(|own| own.is_in(data_dir));
        let copied = enrollment.take_if(|own| own.is_copy());
        if let Some(original) = &copied {
            certificate.report(
                "this machine registers nothing, and does not renew its certificate",
                &format!(
                    "it is a copy of the host {}, with another machine ID and host name",
                    original.name
                ),
                &original.remedy_for_copy(),
            );
        }
        // Without the marks, the cluster still notices two agents that run as one host.
        let _ = enrollment.as_mut().map(Enrollment::follow_machine);
        Renewal {
            enrollment,
            is_copy: copied.is_some(),
            tls: cluster.tls.clone(),
            problems: problems.clone(),
            certificate,
            disk: problems.reporter(Kind::Disk, ""),
            lockout: watch::Sender::new(None),
        }
    }

    /// See [`services::Environment::lockout`].
    pub(super) fn lockout(&self) -> watch::Receiver<Option<String>> {
        self.lockout.subscribe()
    }

    pub(super) async fn run(&self, gateway: Option<&Gateway>) -> ! {
        match (&self.enrollment, &self.tls) {
            (Some(enrollment), _) => self.renew(enrollment, gateway).await,
            (None, Some(tls)) => tls_files::watch(tls, &self.problems).await,
            (None, None) => std::future::pending().await,
        }
    }

    async fn renew(&self, enrollment: &Enrollment, gateway: Option<&Gateway>) -> ! {
        let mut schedule = Schedule {
            turn: fastrand::usize(..1000),
            interval: INTERVAL_FIRST,
            failing_since: None,
        };
        let mut known = enrollment.endpoints().unwrap_or_default();
        loop {
            let lookups = self.lookup_problems();
            self.round(enrollment, &known, &mut schedule).await;

            match enrollment.endpoints() {
                Ok(endpoints) if endpoints == known => {}
                Ok(endpoints) => {
                    tracing::info!(endpoints = endpoints.join(","), "the members have changed");
                    gateway.inspect(|gateway| gateway.set_servers(&endpoints));
                    known = endpoints;
                }
                Err(cause) => self.report_disk(&cause),
            }

            // A revoked agent first notices that its lookups are stale.
            let changed = async {
                sleep(with_jitter(EARLY_GAP)).await;
                while self.lookup_problems() == lookups {
                    sleep(with_jitter(INTERVAL_MIN)).await;
                }
            };
            let _ = timeout(with_jitter(schedule.interval), changed).await;
        }
    }

    /// The messages of the problems that affect all lookups.
    fn lookup_problems(&self) -> Vec<String> {
        let all = self.problems.current().into_iter();
        let general = all.filter(|one| one.kind == "lookup" && one.subject.is_empty());
        general.map(|problem| problem.message).collect()
    }

    /// Polls the members until one accepts the host.
    async fn round(&self, enrollment: &Enrollment, urls: &[String], schedule: &mut Schedule) {
        schedule.turn += 1;
        let (mut outcomes, mut errors) = (Vec::new(), Vec::new());
        for offset in 0..urls.len() {
            let url = &urls[(schedule.turn + offset) % urls.len()];
            match poll(enrollment, url).await {
                Ok(accepted) => {
                    let wanted = Duration::from_millis(accepted.0.interval_ms);
                    schedule.interval = wanted.clamp(INTERVAL_MIN, INTERVAL_MAX);
                    schedule.failing_since = None;
                    return self.accept(enrollment, urls, url, accepted).await;
                }
                Err(why) => {
                    errors.push(format!("{url}: {why}"));
                    outcomes.push(Err::<(), _>(why));
                }
            }
        }

        if let Some(reason) = evidence::ended(&outcomes) {
            self.lockout.send_replace(Some(cli::harmless(reason)));
        }
        if let Some(reason) = self.lockout.borrow().as_deref() {
            schedule.interval = (schedule.interval * 2).min(INTERVAL_LOCKED_OUT);
            let (cause, remedy) = (reason.split_once(". ")).unwrap_or((reason, "join again"));
            return (self.certificate).report("this host has no access", cause, remedy);
        }

        // A short outage does not endanger the certificate.
        let since = schedule.failing_since.get_or_insert_with(Instant::now);
        let is_refused = |outcome: &_| matches!(outcome, Err(Failure::Refused(_)));
        if since.elapsed() >= schedule.interval * 2 || outcomes.iter().any(is_refused) {
            errors.sort();
            let remedy = "correct that before it expires, or the host needs a new token";
            self.certificate.report(FAILING, &errors.join("; "), remedy);
        }
    }

    /// Stores the response of the member at `url`.
    async fn accept(
        &self,
        enrollment: &Enrollment,
        urls: &[String],
        url: &str,
        (response, key): Accepted,
    ) {
        if self.lockout.send_replace(None).is_some() {
            tracing::info!("this host has access again");
        }

        let issued = response.chain.as_deref().and_then(Issued::read);
        let has_certificate = issued.is_some();
        let mut stored = on_disk(enrollment, move |own| own.store(&response, &key)).await;
        if let Some(issued) = issued.filter(|_| stored.is_ok()) {
            let tested = test(enrollment, urls, url, &issued).await;
            let is_accepted = tested.is_ok();
            stored = on_disk(enrollment, move |own| own.settle_candidate(is_accepted)).await;
            if let Err(cause) = tested {
                let remedy = "synchronize the clocks of the members and of this host";
                return (self.certificate).report("kept the old certificate", &cause, remedy);
            }
        }
        match &stored {
            Ok(()) => drop(self.disk.clear()),
            Err(cause) => self.report_disk(cause),
        }

        if stored.is_ok() && enrollment.has_expired() {
            let cause = format!("{url} accepts a certificate that has expired by this host's time");
            (self.certificate).report("a clock is wrong", &cause, "synchronize the clocks");
        } else if self.certificate.clear() {
            tracing::info!("the members accept the certificate again");
        }

        if stored.is_ok() && has_certificate {
            tracing::info!("renewed the certificate");
            // Shows this member that the host no longer holds up a rotation.
            let _ = poll(enrollment, url).await;
        }
    }

    fn report_disk(&self, cause: &str) {
        let remedy = "free some space, or correct the permissions, before the certificate expires";
        self.disk.report(FAILING, cause, remedy);
    }
}

/// A slow disk must not delay the health checks on this thread.
async fn on_disk(
    enrollment: &Enrollment,
    work: impl FnOnce(&Enrollment) -> Result<(), String> + Send + 'static,
) -> Result<(), String> {
    let own = enrollment.clone();
    let done = tokio::task::spawn_blocking(move || work(&own)).await;
    done.unwrap_or_else(|why| Err(why.to_string()))
}

/// Fails unless a new certificate works. One machine's clock may be wrong, so two must agree:
/// that of `issuer`, and this host's or another member's.
async fn test(
    enrollment: &Enrollment,
    urls: &[String],
    issuer: &str,
    issued: &Issued,
) -> Result<(), String> {
    let has_begun = issued.not_before <= ca::now();
    let others = urls.iter().map(String::as_str).filter(|url| *url != issuer);
    for url in has_begun.then_some(issuer).into_iter().chain(others) {
        if let Ok(Ok(())) = timeout(POLL_TIMEOUT, enrollment.test_candidate(url)).await {
            return Ok(());
        }
    }
    Err(match has_begun {
        true => format!("no member accepts the new one from {issuer}"),
        false => format!(
            "the new one from {issuer} begins only at {}, and no other member accepts it",
            show_time(issued.not_before)
        ),
    })
}

async fn poll(enrollment: &Enrollment, url: &str) -> Result<Accepted, Failure> {
    let key = Key::generate().map_err(|why| Failure::Refused(why.into()))?;
    let polled = timeout(POLL_TIMEOUT, enrollment.poll(url, Some(&key))).await;
    let response = polled.map_err(|_| Failure::Unreachable("timeout".to_owned()))??;
    Enrollment::check(&response, &key).map_err(Failure::Refused)?;
    Ok((response, key))
}

/// Hosts that have started together must not stay in step.
fn with_jitter(interval: Duration) -> Duration {
    interval * fastrand::u32(3000..4000) / 4000
}
