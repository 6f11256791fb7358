//! The main loop: surveys the endpoints, and follows one member until that is interrupted.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use backoff::Backoff;
use futures_util::future::join_all;
use proto::etcdserverpb::StatusResponse;
use tokio::time::{sleep, timeout};

use crate::backups::Comparisons;
use crate::decide::{self, Position, Seen, Serving, Step};
use crate::directory::Directory;
use crate::metrics::Metrics;
use crate::source::{Observation, Source};
use crate::store::Store;
use crate::{
    Error, Interruption, Outcome, Report, Settings, blocking, check, lock, report, wall_ms,
};

/// Sleep of a thread or task without work.
pub(crate) const PAUSE: Duration = Duration::from_millis(100);
const POLL_EVERY: Duration = Duration::from_millis(500);
const MIRROR_EVERY: Duration = Duration::from_secs(30);
const RECONNECT: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(10));
/// The least time between two checks. It grows while they are interrupted or inconclusive.
const RECHECK: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(600));
/// A trial that stops waits this long for its last uploads.
const FLUSH_MAX: Duration = Duration::from_secs(5);
/// A report waits this long for compression, so that it shows the lasting size.
const SETTLE_MAX: Duration = Duration::from_secs(20);

pub(crate) struct Member {
    pub(crate) source: Source,
    /// The reason that it must not be followed.
    pub(crate) suspicion: RefCell<Option<String>>,
    /// See [`Serving::failures`].
    failures: Cell<u32>,
}

/// The state of all endpoints.
#[derive(Default)]
pub(crate) struct Survey {
    pub(crate) seen: Vec<Seen>,
    pub(crate) statuses: Vec<StatusResponse>,
    /// Each endpoint that does not serve this cluster, with the cause.
    pub(crate) unavailable: Vec<String>,
    /// Each endpoint whose history is not the copy's, with the evidence.
    objections: Vec<String>,
}

/// The state that the futures of the main thread share.
pub(crate) struct Trial<'a> {
    pub(crate) settings: &'a Settings,
    pub(crate) store: Arc<Store>,
    pub(crate) members: Vec<Member>,
    pub(crate) report: Arc<Mutex<Report>>,
    pub(crate) comparisons: Arc<Comparisons>,
    pub(crate) needs_fragments: Cell<bool>,
    /// Counts the batches of watch responses.
    pub(crate) batches: Cell<u64>,
    /// The end of the last conclusive check.
    checked: Cell<Option<Instant>>,
    /// The earliest time of the next check, and the pauses after that.
    recheck: Cell<(Instant, Backoff)>,
    print: &'a dyn Fn(&Report),
}

/// Runs a trial until `stop` completes, or with [`Settings::once`] until it has a result. Passes a
/// report to `print` after each check and at the end.
///
/// Applying a large revision blocks this future, so connections need another runtime thread.
///
/// # Errors
/// The cause, and what to do.
pub fn run<'a>(
    settings: &'a Settings,
    stop: Pin<&'a mut dyn Future<Output = ()>>,
    print: &'a dyn Fn(&Report),
) -> Pin<Box<dyn Future<Output = Result<(), Error>> + 'a>> {
    Box::pin(async move {
        let trial = Trial::start(settings, print).await?;
        let result = tokio::select! {
            result = trial.follow_cluster() => result,
            Err(error) = trial.supervise() => Err(error),
            () = stop => match settings.once {
                true => Err(Error::Failed("interrupted".to_owned())),
                false => Ok(()),
            },
        };
        trial.finish(result).await
    })
}

fn denied(why: &str) -> Error {
    Error::Failed(format!(
        "{why}. A trial needs valid credentials with the role root; pass --user, or --cert and --key"
    ))
}

impl<'a> Trial<'a> {
    async fn start(settings: &'a Settings, print: &'a dyn Fn(&Report)) -> Result<Trial<'a>, Error> {
        let sources = Source::all(&settings.source, settings.timeout).map_err(Error::Failed)?;
        let dir = Directory::open(&settings.dir)?;
        if let Some(why) = dir.marker().ended {
            return Err(Error::Differs(format!(
                "an earlier run has ended with a {why}"
            )));
        }
        let outbox_bytes_max = settings
            .backups
            .as_ref()
            .map_or(0, |backups| backups.outbox_bytes_max);
        let store = Arc::new(Store::open(dir, outbox_bytes_max)?);
        let member = |source| Member {
            source,
            suspicion: RefCell::default(),
            failures: Cell::new(0),
        };
        let trial = Trial {
            settings,
            store: store.clone(),
            members: sources.into_iter().map(member).collect(),
            report: Arc::default(),
            comparisons: Arc::default(),
            needs_fragments: Cell::new(false),
            batches: Cell::new(0),
            checked: Cell::new(None),
            recheck: Cell::new((Instant::now(), RECHECK)),
            print,
        };
        if let Some(url) = &settings.listen_metrics {
            let metrics = Metrics {
                store: store.clone(),
                report: trial.report.clone(),
            };
            metrics
                .start(url)
                .await
                .map_err(|why| Error::Failed(format!("--listen-metrics: {why}")))?;
        }
        trial.spawn("store", move || store.tidy() == Ok(true))?;
        Ok(trial)
    }

    /// Repeats `step` on a new thread until the trial stops. It returns whether it had work.
    pub(crate) fn spawn(
        &self,
        name: &str,
        step: impl Fn() -> bool + Send + 'static,
    ) -> Result<(), Error> {
        let (store, trim_memory) = (self.store.clone(), self.settings.trim_memory);
        let thread = std::thread::Builder::new()
            .name(name.to_owned())
            .spawn(move || {
                while !store.is_stopping() {
                    trim_memory();
                    // Even a busy thread lets the others take the locks.
                    std::thread::sleep(if step() { PAUSE / 100 } else { PAUSE });
                }
            });
        thread
            .map(drop)
            .map_err(|why| Error::Failed(format!("cannot start a thread: {why}")))
    }

    async fn supervise(&self) -> Result<Infallible, Error> {
        loop {
            self.store.check()?;
            self.log_backup_events();
            (self.settings.trim_memory)();
            sleep(PAUSE).await;
        }
    }

    async fn finish(&self, result: Result<(), Error>) -> Result<(), Error> {
        // The report shows what is restorable, and the outbox keeps the rest.
        let _ = timeout(FLUSH_MAX, self.flush_backups()).await;
        self.log_backup_events();
        self.store.is_stopping.store(true, Ordering::Relaxed);
        let result = result.and(self.store.checkpoint());
        if let Err(error) = &result {
            let mut report = lock(&self.report);
            report.error = Some(error.to_string());
            if matches!(error, Error::Differs(_)) && report.result != Outcome::Diverged {
                report.result = Outcome::Mismatch;
            }
        }
        if self.store.has_copy() {
            self.print_report().await;
        }
        result
    }

    async fn print_report(&self) {
        let view = self.store.view();
        let space = blocking(move || top::space(&view)).await;
        (self.print)(&Report {
            space,
            ..report::current(&self.report, &self.store)
        });
    }

    /// Ends this copy for good. A later run might no longer see the difference.
    pub(crate) fn condemn(&self, why: &str) -> Error {
        let text = format!(
            "mismatch: {why}. The last verified revision is {}. Start again with an empty --dir",
            self.store.dir.marker().verified_revision
        );
        if let Err(fault) = self
            .store
            .dir
            .update(|marker| marker.ended = Some(text.clone()))
        {
            tracing::warn!(error = fault.finding(), "cannot record the mismatch");
        }
        Error::Differs(text)
    }

    pub(crate) async fn observe(
        &self,
        source: &Source,
        cluster_id: u64,
    ) -> Result<Observation, Interruption> {
        let seen = source.observe().await?;
        match seen.header.cluster_id {
            id if id == cluster_id => Ok(seen),
            id => Err(Interruption::Unavailable(format!(
                "it belongs to cluster {id:x}"
            ))),
        }
    }

    pub(crate) async fn survey(&self) -> Survey {
        let (own_revision, own_cluster) =
            (self.store.revision(), self.store.dir.marker().cluster_id);
        let results = join_all(self.members.iter().map(|member| member.source.observe())).await;
        let (mut survey, mut ids) = (Survey::default(), BTreeSet::new());
        for (member, result) in self.members.iter().zip(results) {
            let name = member.source.endpoint();
            let seen = match result {
                Ok(seen) => seen,
                Err(why) => {
                    member.source.disconnect();
                    survey.unavailable.push(format!("{name}: {why}"));
                    survey.seen.push(match why {
                        Interruption::Denied(_) => Seen::Denied,
                        _ => Seen::Silent,
                    });
                    continue;
                }
            };
            let (cluster_id, revision) = (seen.header.cluster_id, seen.header.revision);
            if !ids.insert((cluster_id, seen.header.member_id)) {
                survey.seen.push(Seen::Duplicate);
                continue;
            }
            let suspicion = member.suspicion.borrow();
            if cluster_id != own_cluster {
                survey
                    .unavailable
                    .push(format!("{name} belongs to cluster {cluster_id:x}"));
            } else if let Some(why) = &*suspicion {
                survey.objections.push(format!("{name}: {why}"));
            } else if revision < own_revision {
                survey.objections.push(format!(
                    "{name}: its revision {revision} is below the copy's {own_revision}"
                ));
            }
            survey.seen.push(Seen::Serving(Serving {
                cluster_id,
                revision,
                is_leader: seen.is_leader(),
                is_suspect: suspicion.is_some(),
                failures: member.failures.get(),
            }));
            survey.statuses.push(seen.status);
        }
        survey
    }

    async fn follow_cluster(&self) -> Result<(), Error> {
        let (mut needs_snapshot, mut backoff) = (false, RECONNECT);
        let (mut progressed, mut logged) = (Instant::now(), String::new());
        loop {
            if self.store.has_copy() {
                self.start_backups()?;
            }
            let (revision, began) = (self.store.revision(), Instant::now());
            let why = match self.attempt(&mut needs_snapshot).await? {
                Attempt::Done => return Ok(()),
                Attempt::Advanced => {
                    progressed = Instant::now();
                    continue;
                }
                Attempt::Failed(why) => why,
            };
            if self.store.revision() != revision {
                progressed = Instant::now();
            }
            let may_wait = self.store.has_copy() && !self.settings.once;
            if !may_wait && progressed.elapsed() >= 3 * self.settings.timeout {
                return Err(Error::Failed(format!("the source is unavailable: {why}")));
            }
            if began.elapsed() >= MIRROR_EVERY {
                (backoff, logged) = (RECONNECT, String::new());
            }
            if why != logged {
                tracing::warn!(error = why, "cannot follow the source; retrying");
                logged = why;
            }
            sleep(backoff.pause()).await;
        }
    }

    /// Decides on one step, and carries it out.
    async fn attempt(&self, needs_snapshot: &mut bool) -> Result<Attempt, Error> {
        let marker = self.store.dir.marker();
        let position = self.store.has_copy().then(|| Position {
            cluster_id: marker.cluster_id,
            revision: (!*needs_snapshot).then(|| self.store.revision()),
        });
        let survey = self.survey().await;
        let causes = [survey.objections, survey.unavailable].concat().join("; ");
        let (number, result) = match decide::next_step(position, &survey.seen) {
            Step::Wait => return Ok(Attempt::Failed(causes)),
            Step::Denied => return Err(denied(&causes)),
            Step::Mixed => {
                return Err(Error::Failed(format!(
                    "--endpoints names several clusters: {causes}"
                )));
            }
            Step::Replaced(id) => {
                return Err(Error::Differs(format!(
                    "the source was replaced: it is cluster {id:x}, but this is a copy of cluster \
                     {:x}. Correct --endpoints, or use a new --dir and --backup-url",
                    marker.cluster_id
                )));
            }
            Step::Restored => {
                return Err(self.condemn(&format!(
                    "the source has another history, so it was restored or has diverged ({causes})"
                )));
            }
            Step::Follow(number) => (number, self.follow(number).await.map(|()| Attempt::Done)),
            Step::Snapshot(number) => {
                let wait = marker.snapshots.wait(wall_ms());
                if !wait.is_zero() {
                    tracing::info!(
                        seconds = wait.as_secs() + 1,
                        "waiting before another snapshot"
                    );
                    sleep(wait).await;
                    return Ok(Attempt::Advanced);
                }
                let Seen::Serving(member) = survey.seen[number] else {
                    unreachable!("only a serving member is chosen");
                };
                let result = self
                    .take_snapshot(&self.members[number].source, member.cluster_id)
                    .await;
                if result.is_ok() {
                    *needs_snapshot = false;
                    self.checked.set(None);
                    lock(&self.report).result = Outcome::Unverified;
                }
                (number, result.map(|()| Attempt::Advanced))
            }
        };
        result.or_else(|why| self.interrupted(&self.members[number], why, needs_snapshot))
    }

    fn interrupted(
        &self,
        member: &Member,
        why: Interruption,
        needs_snapshot: &mut bool,
    ) -> Result<Attempt, Error> {
        let text = format!("{}: {why}", member.source.endpoint());
        match why {
            Interruption::Fatal(error) => return Err(error),
            Interruption::Denied(_) => return Err(denied(&text)),
            Interruption::Compacted => {
                tracing::warn!(
                    revision = self.store.revision(),
                    "gap: the source has compacted past the copy, or was restored with a revision \
                     bump; the revisions until the next snapshot cannot be restored"
                );
                *needs_snapshot = true;
                return Ok(Attempt::Advanced);
            }
            Interruption::Outvoted => *needs_snapshot = true,
            Interruption::TooLarge => self.needs_fragments.set(true),
            Interruption::Contradicts(why) => *member.suspicion.borrow_mut() = Some(why),
            Interruption::Unavailable(_) => {
                member.failures.update(|count| count.saturating_add(1));
                member.source.disconnect();
            }
        }
        Ok(Attempt::Failed(text))
    }

    /// Succeeds only with [`Settings::once`].
    async fn follow(&self, number: usize) -> Result<(), Interruption> {
        let member = &self.members[number];
        check::continuity(&member.source, self.store.view()).await?;
        let was_leader = self.poll(&member.source).await?.is_leader();
        tracing::info!(endpoint = %member.source.endpoint(), revision = self.store.revision(), "following");
        tokio::select! {
            Err(why) = self.watch(&member.source) => Err(why),
            Err(why) = self.monitor(member, was_leader) => Err(why),
            result = self.run_schedule(number) => result,
        }
    }

    async fn poll(&self, source: &Source) -> Result<Observation, Interruption> {
        let began_ms = self.store.uptime_ms();
        let seen = self
            .observe(source, self.store.dir.marker().cluster_id)
            .await?;
        let revision = self.store.revision();
        lock(&self.store.lag).polled(began_ms, seen.header.revision);
        lock(&self.store.lag).reached(revision);
        let shown = &mut lock(&self.report).source;
        shown.endpoint = source.endpoint().to_string();
        shown.version.clone_from(&seen.status.version);
        shown.is_leader = seen.is_leader();
        shown.disk_bytes = seen.status.db_size.try_into().ok();
        shown.disk_bytes_in_use = seen.status.db_size_in_use.try_into().ok();
        Ok(seen)
    }

    /// Measures the lag, and notices a member or a watch that has frozen.
    async fn monitor(&self, member: &Member, was_leader: bool) -> Result<Infallible, Interruption> {
        // A huge revision looks like a frozen watch, so each failure doubles the limit.
        let limit = self.settings.timeout * (1 << member.failures.get().min(6));
        let mut silence = Duration::ZERO;
        loop {
            let (batches, goal) = (self.batches.get(), lock(&self.store.lag).source_revision);
            sleep(POLL_EVERY).await;
            if self.poll(&member.source).await?.is_leader() && !was_leader && self.members.len() > 1
            {
                return Err(Interruption::Unavailable(
                    "it has become the leader".to_owned(),
                ));
            }
            silence += POLL_EVERY;
            if self.store.revision() >= goal {
                silence = Duration::ZERO;
                self.members
                    .iter()
                    .for_each(|member| member.failures.set(0));
            } else if self.batches.get() != batches {
                silence = Duration::ZERO;
            } else if silence >= limit {
                return Err(Interruption::Unavailable(format!(
                    "its watch is frozen before revision {goal}"
                )));
            }
        }
    }

    /// Copies what the watch does not carry.
    async fn mirror(&self, source: &Source) -> Result<(), Interruption> {
        let memory_bytes = source.resident_bytes().await;
        lock(&self.report).source.memory_bytes = memory_bytes;
        let known = self.store.view().compact_revision();
        if let Some(revision) = source.compacted_after(known).await? {
            self.compact(revision)?;
        }
        self.mirror_leases(source).await?;
        self.refresh_users(source).await
    }

    /// Starts once the copy has caught up. Its jobs run in turn, so no compaction disturbs a check.
    async fn run_schedule(&self, number: usize) -> Result<(), Interruption> {
        let (member, settings) = (&self.members[number], self.settings);
        let goal = lock(&self.store.lag).source_revision;
        while self.store.revision() < goal {
            sleep(PAUSE).await;
        }
        let mirror_every = match settings.users_interval {
            Duration::ZERO => MIRROR_EVERY,
            interval => interval.clamp(POLL_EVERY, MIRROR_EVERY),
        };
        let mut mirrored: Option<Instant> = None;
        loop {
            if mirrored.is_none_or(|at| at.elapsed() >= mirror_every) {
                if let Err(error) = self.mirror(&member.source).await {
                    tracing::warn!(%error, "cannot refresh compactions, leases or users; will retry");
                }
                mirrored = Some(Instant::now());
            }
            let is_due = settings.once
                || self
                    .checked
                    .get()
                    .is_none_or(|at| at.elapsed() >= settings.check_interval);
            if let Some(outcome) = self.check_if(is_due, number).await? {
                if settings.once {
                    return self.conclude(outcome, number).await;
                }
                self.print_report().await;
                if let Some(why) = member.suspicion.borrow().clone() {
                    return Err(Interruption::Contradicts(why));
                }
            }
            sleep(PAUSE).await;
        }
    }

    /// Checks the copy if that is due, or if a full backup waits for it.
    async fn check_if(&self, is_due: bool, number: usize) -> Result<Option<Outcome>, Interruption> {
        let (not_before, mut backoff) = self.recheck.get();
        let is_wanted = is_due || self.comparisons.is_wanted.load(Ordering::Relaxed);
        if !is_wanted || Instant::now() < not_before {
            return Ok(None);
        }
        let pause = backoff.pause();
        self.recheck.set((Instant::now() + pause, backoff));
        let outcome = self.check(number).await?;
        // Full backups pause during a dispute, so it is checked again sooner.
        if outcome == Outcome::Unverified || self.comparisons.differs.load(Ordering::Relaxed) {
            self.checked.set(None);
            self.recheck
                .set((Instant::now() + MIRROR_EVERY + pause, backoff));
        } else {
            self.checked.set(Some(Instant::now()));
            self.recheck.set((Instant::now() + POLL_EVERY, RECHECK));
        }
        let (store, began) = (self.store.clone(), Instant::now());
        blocking(move || {
            while began.elapsed() < SETTLE_MAX && !store.is_stopping() && store.tidy() == Ok(true) {
                std::thread::sleep(PAUSE / 100);
            }
        })
        .await;
        Ok(Some(outcome))
    }

    /// Ends a run with [`Settings::once`], after the backups have caught up.
    async fn conclude(&self, mut outcome: Outcome, number: usize) -> Result<(), Interruption> {
        let mut flushed = std::pin::pin!(self.flush_backups());
        while outcome == Outcome::Verified {
            if let Ok(result) = timeout(PAUSE, &mut flushed).await {
                return Ok(result?);
            }
            outcome = self.check_if(false, number).await?.unwrap_or(outcome);
        }
        let report = lock(&self.report);
        let causes = [&report.blockers[..], &report.warnings].concat().join("; ");
        Err(Interruption::Fatal(match outcome {
            Outcome::Unverified => Error::Failed(format!("cannot verify the copy: {causes}")),
            _ => Error::Differs(format!("mismatch: {causes}")),
        }))
    }
}

enum Attempt {
    Done,
    /// The next step can follow at once.
    Advanced,
    Failed(String),
}
