//! The main loop: surveys the endpoints, and follows one member until that is interrupted.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use backoff::Backoff;
use client::cost::bytes_in_use;
use futures_util::future::join_all;
use proto::etcdserverpb::StatusResponse;
use tokio::time::{sleep, timeout};

use crate::backups::Comparisons;
use crate::budget::{Budget, Ending, Request, WatchGuard};
use crate::decide::{self, Position, Seen, Serving, Step};
use crate::directory::Directory;
use crate::feed::Feed;
use crate::metrics::Metrics;
use crate::source::{Observation, Source};
use crate::store::Store;
use crate::{Error, Interruption, Outcome, Report, Settings, blocking, lock, report};

/// Sleep of a thread or task without work.
pub(crate) const PAUSE: Duration = Duration::from_millis(100);
const POLL_EVERY: Duration = Duration::from_millis(500);
const MIRROR_EVERY: Duration = Duration::from_secs(30);
const RECONNECT: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(10));
/// The trial ends when following each serving member has failed this often in a row.
const FAILURES_MAX: u32 = 10;
/// After an inconclusive check, the source rests for this multiple of its duration.
const REST_FACTOR: u32 = 10;
/// A trial that stops waits this long for its last uploads.
const FLUSH_MAX: Duration = Duration::from_secs(5);
/// A report waits this long for compression, so that it shows the lasting size.
const SETTLE_MAX: Duration = Duration::from_secs(20);

/// The reason for a snapshot, whatever the backlog.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Need {
    Nothing,
    /// A watch cannot deliver the next revision.
    CatchUp,
    /// The copy came from a diverged member.
    Replacement,
}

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
    pub(crate) need: Cell<Need>,
    /// A watch has contradicted the copy, so its earlier events may be from another history.
    pub(crate) may_be_spliced: Cell<bool>,
    /// The start of the current check interval. `None`: a check is due.
    pub(crate) checked: Cell<Option<Instant>>,
    /// The earliest time of the next check.
    recheck: Cell<Instant>,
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
            () = stop => trial.stopped(),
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
        let store = Arc::new(Store::open(
            dir,
            outbox_bytes_max,
            machine::memory::limit(),
        )?);
        if sources.iter().any(Source::is_local) {
            tracing::warn!(
                "a member runs on this machine; keep --dir off its disk, where the trial would \
                 compete for space and delay its syncs"
            );
        }

        let member = |source| Member {
            source,
            suspicion: RefCell::default(),
            failures: Cell::new(0),
        };
        let trial = Trial {
            settings,
            store: store.clone(),
            members: sources.into_iter().map(member).collect(),
            report: Arc::new(Mutex::new(Report {
                encrypted: settings
                    .backups
                    .as_ref()
                    .map(|backups| backups.options.recipients != 0),
                ..Report::default()
            })),
            comparisons: Arc::default(),
            need: Cell::new(Need::Nothing),
            may_be_spliced: Cell::new(false),
            checked: Cell::new(None),
            recheck: Cell::new(Instant::now()),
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
        let store = self.store.clone();
        let thread = std::thread::Builder::new()
            .name(name.to_owned())
            .spawn(move || {
                while !store.is_stopping() {
                    machine::allocator_trim::give();
                    // Even a busy thread lets the others take the locks.
                    std::thread::sleep(if step() { PAUSE / 100 } else { PAUSE });
                }
            });
        thread
            .map(drop)
            .map_err(|why| Error::Failed(format!("cannot start a thread: {why}")))
    }

    async fn supervise(&self) -> Result<!, Error> {
        loop {
            self.store.check()?;
            self.log_backup_events();
            machine::allocator_trim::give();
            sleep(PAUSE).await;
        }
    }

    fn stopped(&self) -> Result<(), Error> {
        self.budget(|budget, now_ms| budget.ended(Ending::Abandoned, now_ms))?;
        if self.settings.once {
            return Err(Error::Failed("interrupted".to_owned()));
        }
        Ok(())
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

    pub(crate) async fn observe(&self, source: &Source) -> Result<Observation, Interruption> {
        let seen = source.observe().await?;
        match seen.header.cluster_id {
            id if id == self.store.dir.marker().cluster_id => Ok(seen),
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
        let mut backoff = RECONNECT;
        let (mut progressed, mut logged) = (Instant::now(), String::new());
        loop {
            if self.store.has_copy() {
                self.start_backups()?;
            }
            let (revision, began) = (self.store.revision(), Instant::now());
            let why = match self.attempt().await? {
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
    async fn attempt(&self) -> Result<Attempt, Error> {
        let marker = self.store.dir.marker();
        let position = self.store.has_copy().then(|| Position {
            cluster_id: marker.cluster_id,
            revision: (self.need.get() != Need::Replacement).then(|| self.store.revision()),
        });
        let survey = self.survey().await;
        let endpoints = self.members.iter().zip(&survey.seen);
        let endpoints: Vec<_> = endpoints
            .map(|(member, seen)| (member.source.endpoint().to_string(), *seen != Seen::Silent))
            .collect();
        self.budget(|budget, now_ms| budget.surveyed(&endpoints, now_ms))?;

        let causes = [survey.objections, survey.unavailable].concat().join("; ");
        let number = match decide::next_step(position, &survey.seen) {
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
                if self.may_be_spliced.get() {
                    self.distrust_backups(Some(marker.verified_revision))?;
                }
                return Err(self.condemn(&format!(
                    "the source has another history, so it was restored or has diverged ({causes})"
                )));
            }
            Step::Follow(number) | Step::Snapshot(number) => number,
        };

        if let (None, Seen::Serving(member)) = (position, survey.seen[number]) {
            self.store
                .dir
                .update(|marker| marker.cluster_id = member.cluster_id)?;
        }
        match self.follow(number).await {
            Ok(()) => Ok(Attempt::Done),
            Err(why) => self.interrupted(&self.members[number], why),
        }
    }

    fn interrupted(&self, member: &Member, why: Interruption) -> Result<Attempt, Error> {
        self.settle(Some(&why))?;
        let text = format!("{}: {why}", member.source.endpoint());
        match why {
            Interruption::Fatal(error) => return Err(error),
            Interruption::Denied(_) => return Err(denied(&text)),
            Interruption::Compacted | Interruption::TooLarge
                if self.need.get() == Need::Nothing =>
            {
                tracing::info!(reason = text, "catching up from a snapshot");
                self.need.set(Need::CatchUp);
                return Ok(Attempt::Advanced);
            }
            Interruption::Behind => {
                tracing::warn!("{text}");
                return Ok(Attempt::Advanced);
            }
            Interruption::Outvoted => self.need.set(Need::Replacement),
            Interruption::Contradicts(why) => *member.suspicion.borrow_mut() = Some(why),
            Interruption::Unavailable(_)
            | Interruption::Withheld(_)
            | Interruption::Compacted
            | Interruption::TooLarge => {
                // The member with the fewest failures is followed, so the others have as many.
                if member.failures.get() >= FAILURES_MAX {
                    return Err(Error::Failed(format!(
                        "following the source keeps failing: {text}"
                    )));
                }
                member.failures.update(|count| count + 1);
                member.source.disconnect();
            }
        }
        Ok(Attempt::Failed(text))
    }

    /// Succeeds only with [`Settings::once`].
    async fn follow(&self, number: usize) -> Result<(), Interruption> {
        let member = &self.members[number];
        let source = &member.source;
        let was_leader = self.poll(source).await?.is_leader();
        let mut permit = None;
        if self.store.has_copy() && self.need.get() == Need::Nothing {
            permit = self.permit_watch(source).await?;
        }

        let mut download = None;
        let mut revision = self.store.revision();
        let responses = if let Some(permit) = permit {
            source.watch_after(revision, permit).await?
        } else {
            // The watch precedes the snapshot, so no backlog grows during the download.
            download = Some(self.prepare(source, Request::CatchUp).await?);
            let responses = source.watch_from_now().await?;
            revision = self.poll(source).await?.header.revision;
            responses
        };
        let feed = Feed::start(self.store.clone(), responses, revision)?;

        // A failure of the watch must not cancel an import, or discard what has arrived.
        let monitor = async {
            let Err(why) = self.monitor(member, &feed, was_leader).await;
            feed.close(why);
            std::future::pending::<Result<(), Interruption>>().await
        };
        let copy = async {
            if let Some(download) = download {
                self.catch_up(self.download(download).await?).await?;
                self.need.set(Need::Nothing);
                self.start_backups()?;
            }
            tracing::info!(endpoint = %source.endpoint(), revision = self.store.revision(), "following");
            tokio::select! {
                Err(why) = self.watch(source, &feed) => Err::<(), Interruption>(why),
                result = self.run_schedule(number) => result,
            }
        };
        tokio::select! {
            result = monitor => result,
            result = copy => result,
        }
    }

    async fn poll(&self, source: &Source) -> Result<Observation, Interruption> {
        let began_ms = self.store.uptime_ms();
        let seen = self.observe(source).await?;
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

    /// Measures the lag, and notices a member or a watch that has frozen or fallen behind.
    async fn monitor(
        &self,
        member: &Member,
        feed: &Feed,
        was_leader: bool,
    ) -> Result<!, Interruption> {
        // A huge revision looks like a frozen watch, so each failure doubles the limit.
        let limit = self.settings.timeout * (1 << member.failures.get().min(6));
        let mut silence = Duration::ZERO;
        let mut guard = WatchGuard::default();
        loop {
            let received = feed.revision();
            let goal = lock(&self.store.lag).source_revision;
            sleep(POLL_EVERY).await;
            let seen = self.poll(&member.source).await?;
            if !guard.allows(
                feed.revision(),
                seen.header.revision,
                bytes_in_use(&seen.status),
            ) {
                return Err(Interruption::Behind);
            }
            if seen.is_leader() && !was_leader && self.members.len() > 1 {
                return Err(Interruption::Unavailable(
                    "it has become the leader".to_owned(),
                ));
            }

            if self.store.revision() >= goal {
                self.members
                    .iter()
                    .for_each(|member| member.failures.set(0));
            }
            silence += POLL_EVERY;
            if feed.revision() >= goal || feed.revision() != received {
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
        self.record_baseline(source).await
    }

    /// Starts once the copy has caught up. Its jobs run in turn, so no compaction disturbs a check.
    async fn run_schedule(&self, number: usize) -> Result<(), Interruption> {
        let (member, settings) = (&self.members[number], self.settings);
        let goal = lock(&self.store.lag).source_revision;
        while self.store.revision() < goal {
            sleep(PAUSE).await;
        }
        // An old watch has delivered its backlog.
        self.settle(None)?;

        let mut mirrored: Option<Instant> = None;
        loop {
            if mirrored.is_none_or(|at| at.elapsed() >= MIRROR_EVERY) {
                if let Err(error) = self.mirror(&member.source).await {
                    tracing::warn!(%error, "cannot refresh compactions, leases or sizes; will retry");
                }
                mirrored = Some(Instant::now());
            }
            let is_due = settings.once
                || self.are_users_due()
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
        let is_wanted = is_due || self.comparisons.is_wanted.load(Ordering::Relaxed);
        let began = Instant::now();
        if !is_wanted || began < self.recheck.get() {
            return Ok(None);
        }
        let wait = self.budget(|budget, now_ms| budget.comparison_wait(now_ms))?;
        if self.settings.once {
            // An operator waits for this result, and may have fixed the cause of earlier failures.
            sleep(wait.min(self.settings.timeout)).await;
        } else if !wait.is_zero() {
            return Ok(None);
        }

        self.budget(Budget::comparison_began)?;
        let outcome = self.check(number).await?;
        let now = Instant::now();
        if outcome == Outcome::Unverified || self.comparisons.differs.load(Ordering::Relaxed) {
            // Full backups pause during a dispute, so it is checked again before the interval ends.
            let has_harmed = self.budget(|budget, _| budget.harmed_by_snapshot().is_some())?;
            self.checked.set(has_harmed.then_some(now));
            self.recheck
                .set(now + MIRROR_EVERY + REST_FACTOR * began.elapsed());
        } else {
            self.budget(|budget, _| budget.comparison_succeeded())?;
            self.checked.set(Some(now));
            self.recheck.set(now + POLL_EVERY);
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
