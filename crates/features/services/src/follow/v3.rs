//! Follows the keys of v3, and reports them to [`Subscriber`]s.
//!
//! A session resumes the watch at its [`Position`] if the cluster still has that history. Otherwise it
//! reads all keys, and watches from the revision of that read. A heartbeat
//! confirms that a member with a quorum has nothing newer, and moves to another connection if it is late.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::{Duration, SystemTime};

use backoff::Backoff;
use client::cost::Server;
use client::{Error, Sender};
use proto::error::{self, Code};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use transport::grpc::status::Status;

use super::load::{self, Load};
use super::position::Position;
use super::source::CALL_MAX;
use super::watch::{Watch, request_progress};
use super::{Source, alignment, evidence, is_refusal, random_below, read, reason};
use crate::clock::unix_ms;
use crate::layout::Span;
use crate::update::{HEARTBEAT, Update};

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(2)).doubling();
/// Pauses while the user may read nothing.
const REFUSED_BACKOFF: Backoff =
    Backoff::new(Duration::from_millis(100), Duration::from_secs(15)).doubling();
const HEARTBEAT_GAP_MIN: Duration = Duration::from_secs(1);
/// New permissions are looked for after so many heartbeats. In etcd that writes to the log.
const HEARTBEATS_PER_SEARCH: u64 = 6;
/// A watch that needs longer to deliver a confirmed revision is replaced.
const CATCH_UP_MAX: Duration = Duration::from_secs(60);
/// Pauses between the requests for progress. The first exceeds the delay of merged events.
const PROGRESS_BACKOFF: Backoff =
    Backoff::new(Duration::from_millis(600), Duration::from_secs(2)).doubling();
/// A backlog of more revisions than this, and than the catalog has keys, is never resumed.
const BACKLOG_MIN: i64 = 10_000;
/// Otherwise it is resumed without a look at the changes, if it or the catalog is as small as this.
const BACKLOG_SHORT: i64 = 100;
const CATALOG_SMALL: i64 = 1_000;
/// The evidence of a [`Position`] can miss a rollback. So a resumed watch ends with a reload, at a
/// random time between this and twice this.
const RELOAD_AFTER: Duration = Duration::from_secs(6 * 3_600);

const LACKS_KEYS: &str = "keys that were discarded can be kept now";
const CORRUPT: &str = "a member has a CORRUPT alarm";

/// A user of the keys.
pub trait Subscriber {
    fn take(&self, update: Update<'_>);

    /// The revision of the keys that it has.
    fn revision(&self) -> i64 {
        0
    }

    /// Whether it has discarded keys that a load may bring back. `is_thorough` is set about twice a minute.
    fn lacks_keys(&self, _is_thorough: bool) -> bool {
        false
    }

    /// The time at which it needs a confirmation.
    fn confirmation_due(&self) -> Option<Instant> {
        None
    }
}

/// Keeps its subscribers up to date, through any outage.
pub struct Follower<'a> {
    source: &'a Source,
    wanted: Vec<Span>,
    subscribers: Vec<&'a dyn Subscriber>,
    /// `None`: the next session loads all keys.
    position: Rc<RefCell<Option<Position>>>,
    /// A load that has failed.
    unfinished: RefCell<Option<Load>>,
    /// Whether it is one of thousands that follow the same keys.
    is_in_fleet: bool,
    advanced: Notify,
    /// The members that have delivered some of the keys.
    read_from: RefCell<BTreeSet<u64>>,
    /// The last member that has delivered all keys, or has accepted their position.
    last_source: Cell<Option<u64>>,
    /// The channel's connection count at the last sign of life.
    connection: Cell<u64>,
    backoff: Cell<(Backoff, Backoff)>,
}

/// The reason why a session that works has ended.
enum End {
    Moved,
    Reload(String),
}

impl<'a> Follower<'a> {
    /// `wanted` must not be empty.
    pub fn new(source: &'a Source, wanted: Vec<Span>, subscribers: &[&'a dyn Subscriber]) -> Self {
        Follower {
            source,
            wanted: Span::joined(wanted),
            subscribers: subscribers.to_vec(),
            position: Rc::default(),
            unfinished: RefCell::default(),
            is_in_fleet: false,
            advanced: Notify::new(),
            read_from: RefCell::default(),
            last_source: Cell::new(None),
            connection: Cell::new(0),
            backoff: Cell::new((BACKOFF, REFUSED_BACKOFF)),
        }
    }

    /// The position, once the keys are loaded.
    pub fn position(&self) -> Option<Position> {
        self.position.borrow().clone()
    }

    /// Takes turns with other hosts to load, and gets its events merged. A member's own follower
    /// does neither.
    #[must_use]
    pub fn in_fleet(self) -> Self {
        let is_in_fleet = !self.source.is_local();
        Follower {
            is_in_fleet,
            ..self
        }
    }

    /// Keeps its position in `position`, which must not be read during an [`Update`]. If there is one
    /// already, the subscribers must have its keys.
    #[must_use]
    pub fn sharing(self, position: Rc<RefCell<Option<Position>>>) -> Self {
        let members = position.borrow().as_ref().map(|it| it.members.clone());
        Follower {
            position,
            read_from: members.unwrap_or_default().into(),
            ..self
        }
    }

    /// The revision at which the cluster had exactly the delivered keys. `None`: some are on their way.
    ///
    /// # Errors
    /// A call has failed.
    pub async fn common_revision(&self) -> Result<Option<i64>, Error> {
        let Some(extents) = self.position.borrow().as_ref().map(Position::extents) else {
            return Ok(None);
        };
        alignment::common_revision(self.source, &extents, &|| {}).await
    }

    pub async fn run(&self) -> ! {
        let sessions = async {
            loop {
                let outcome = self.session().await;
                let (mut backoff, mut refused_backoff) = self.backoff.get();
                let pause = match &outcome {
                    Err(why) if is_refusal(why) => refused_backoff.pause(),
                    _ => backoff.pause(),
                };
                self.backoff.set((backoff, refused_backoff));

                match outcome {
                    Ok(End::Moved) => {}
                    Ok(End::Reload(cause)) => {
                        tracing::info!(cause, "reloading services");
                        self.position.take();
                    }
                    Err(why) => self.failed(&why).await,
                }
                sleep(pause).await;
            }
        };
        tokio::select! {
            never = sessions => never,
            never = self.source.rebalance() => never,
        }
    }

    fn report(&self, update: Update<'_>) {
        for subscriber in &self.subscribers {
            subscriber.take(update);
        }
    }

    async fn session(&self) -> Result<End, Error> {
        let (mut watch, spans, member) = tokio::select! {
            opened = self.open() => opened?,
            never = self.source.stay_connected() => never,
        };
        let (sender, server) = (watch.sender(), watch.server);
        tokio::select! {
            ended = self.apply(&mut watch, member) => ended,
            ended = self.confirm(&spans, &sender, server) => ended,
            ended = self.review(&spans) => ended,
        }
    }

    async fn open(&self) -> Result<(Watch, Vec<Span>, Option<u64>), Error> {
        self.source.log_in().await?;
        let member = self.check_member().await?;
        let spans = read::readable(self.source, &self.wanted).await?;
        self.connection.set(self.source.channel.connection_count());
        // The subscribers discard the keys that they may no longer read.
        (self.position.borrow_mut()).take_if(|position| !position.covers(&spans));
        (self.unfinished.borrow_mut()).take_if(|load| !load.position.covers(&spans));
        self.report(Update::Readable(&spans));

        let why = match self.resume_or_load(&spans, member).await {
            Ok(watch) => return Ok((watch, spans, member)),
            Err(why) => why,
        };
        // A learner, or a member without a leader, can still be read. One that has never had data is
        // at revision 1.
        let has_no_leader = why.is(&error::NO_LEADER);
        let lacks_keys = self.position.borrow().is_none()
            && (has_no_leader || self.unfinished.borrow().is_none() && !why.has_moved());
        if why.is(&error::NOT_SUPPORTED_FOR_LEARNER) || lacks_keys {
            let revisions = self.subscribers.iter().map(|one| one.revision());
            let known = revisions.fold(1, i64::max);
            if read::probe(self.source, &spans[0]).await? > known {
                self.load(&spans, true, member).await?;
            }
        }
        Err(why)
    }

    async fn resume_or_load(&self, spans: &[Span], member: Option<u64>) -> Result<Watch, Error> {
        let open = |revision| Watch::open(self.source, spans, revision, self.is_in_fleet);
        if let Some(revision) = self.resumable_revision(spans).await? {
            let watch = open(Some(revision + 1)).await?;
            self.last_source.set(member);
            if let Some(position) = &mut *self.position.borrow_mut() {
                let at = SystemTime::now() + RELOAD_AFTER + random_below(RELOAD_AFTER);
                let latest_ms = unix_ms(SystemTime::now() + 2 * RELOAD_AFTER);
                position.reload_ms = Some(position.reload_ms.unwrap_or(unix_ms(at)).min(latest_ms));
            }
            self.report(Update::Watching { is_resumed: true });
            return Ok(watch);
        }

        // This fails at once without a leader. The events until then are older than the load.
        let opened = timeout(CALL_MAX, async {
            let mut watch = open(None).await?;
            while !watch.is_complete() {
                watch.next().await?;
            }
            Ok(watch)
        });
        let late = Error::DeadlineExceeded { unreachable: None };
        let watch = opened.await.unwrap_or(Err(late))?;
        // Only etcd needs it. Hosts that wait for their turn must not be sent events for nothing.
        let watch = Some(watch).filter(|it| !self.is_in_fleet || it.server != Server::Quorate);
        let revision = self.load(spans, false, member).await?;
        let watch = match watch {
            Some(watch) => watch,
            None => open(Some(revision + 1)).await?,
        };
        self.report(Update::Watching { is_resumed: false });
        Ok(watch)
    }

    /// The revision after which a watch delivers all that is missing, if that is cheaper than a load.
    async fn resumable_revision(&self, spans: &[Span]) -> Result<Option<i64>, Error> {
        let Some(position) = self.position().filter(|position| position.covers(spans)) else {
            return Ok(None);
        };
        if (self.subscribers.iter()).any(|one| one.lacks_keys(false)) {
            return Ok(None);
        }
        let is_cheaper = match evidence::backlog(self.source, &position).await? {
            None => false,
            Some(..=BACKLOG_SHORT) => true,
            Some(backlog) if backlog > BACKLOG_MIN.max(position.keys()) => false,
            // One revision can have many events, and a backlog waits for no turn.
            Some(_) if position.keys() > CATALOG_SMALL => {
                !evidence::is_outdated(self.source, &position).await?
            }
            Some(_) => true,
        };
        Ok(is_cheaper.then(|| position.revision()))
    }

    /// Returns the revision of the keys.
    async fn load(
        &self,
        spans: &[Span],
        serializable: bool,
        member: Option<u64>,
    ) -> Result<i64, Error> {
        self.position.take();
        let turn = match self.is_in_fleet {
            true => load::turn(self.source).await?,
            false => None,
        };
        // Without a quorum, the evidence cannot be read.
        let unfinished = self.unfinished.take().filter(|_| !serializable);
        let mut load = match unfinished {
            Some(load) => match load.can_continue(self.source).await {
                Ok(true) => load,
                Ok(false) => self.begin_load(spans),
                Err(why) => {
                    self.unfinished.replace(Some(load));
                    return Err(why);
                }
            },
            None => self.begin_load(spans),
        };
        load.position.members.extend(member);
        self.read_from.borrow_mut().extend(member);
        self.last_source.set(None);

        let report = |update: Update<'_>| self.report(update);
        if let Err(why) = (load.finish(self.source, serializable, turn.as_ref(), report)).await {
            self.unfinished.replace(self.is_in_fleet.then_some(load));
            return Err(why);
        }

        let revision = load.position.revision();
        if member.is_some() {
            self.read_from.replace(load.position.members.clone());
        }
        self.position.replace(Some(load.position));
        self.last_source.set(member);
        if let Some(at) = load.confirmed {
            self.report(Update::Confirmed { age: at.elapsed() });
        }
        self.report(Update::Loaded { revision });
        Ok(revision)
    }

    fn begin_load(&self, spans: &[Span]) -> Load {
        self.report(Update::Loading);
        Load::new(spans)
    }

    /// Makes the next session read all keys.
    fn start_over(&self) {
        self.position.take();
        self.unfinished.take();
    }

    /// Fails if the calls go to a corrupt member. Returns the ID of the member that they go to.
    ///
    /// Keys that a corrupt member has delivered are discarded. If another member has accepted their
    /// [`Position`] since, they are probably right, and are served until they have been read again.
    async fn check_member(&self) -> Result<Option<u64>, Error> {
        let Some((member, corrupt)) = self.source.corrupt_members().await else {
            return Ok(None);
        };
        let was_read = |id: &&u64| self.read_from.borrow().contains(id);
        if let Some(id) = corrupt.iter().find(was_read) {
            // An earlier process has left keys that are served until a load in any case.
            let is_checked = self.connection.get() == 0
                || (self.last_source.get()).is_some_and(|id| !corrupt.contains(&id));
            let (update, consequence) = match is_checked {
                true => (Update::Suspect, "reloading them"),
                false => (
                    Update::Untrusted,
                    "none is served until another member responds",
                ),
            };
            tracing::warn!(
                "member-id" = format!("{id:x}"),
                "the services were read from a member with corrupt data; {consequence}"
            );
            self.read_from.take();
            self.start_over();
            self.report(update);
        }
        if corrupt.contains(&member) {
            self.connection.set(self.source.channel.connection_count());
            return Err(Status::new(Code::DataLoss, CORRUPT).into());
        }
        Ok(Some(member))
    }

    async fn failed(&self, why: &Error) {
        if is_refusal(why) {
            self.start_over();
            return self.report(Update::Refused(&reason(why)));
        }
        tracing::debug!(error = reason(why), "failed to follow the services");
        self.report(Update::Failed(&reason(why)));

        // Slowness is for the heartbeat to judge, and a newer connection has not failed yet.
        let is_of_member = why.is_unavailable()
            || why.is(&error::NOT_SUPPORTED_FOR_LEARNER)
            || matches!(why, Error::Status(status) if status.code == Code::DataLoss);
        if is_of_member && self.source.channel.connection_count() == self.connection.get() {
            self.source.channel.leave().await;
        }
    }

    async fn apply(&self, watch: &mut Watch, member: Option<u64>) -> Result<End, Error> {
        loop {
            let (span, mut response) = match watch.next().await {
                Ok(next) => next,
                // A resumed watch would meet the same.
                Err(why) if why.is(&error::COMPACTED) || why.is_too_large() => {
                    return Ok(End::Reload(why.to_string()));
                }
                Err(why) => return Err(why),
            };
            let mut position = self.position.borrow_mut();
            let Some(position) = position.as_mut() else {
                return Ok(End::Moved);
            };

            match (span, response.header) {
                (Some(span), _) => {
                    position.parts[span].apply(&mut response.events, response.fragment);
                    if !response.events.is_empty() {
                        self.read_from.borrow_mut().extend(member);
                        position.members.extend(member);
                        self.report(Update::Events(&response.events));
                    }
                }
                (None, Some(header)) if watch.is_complete() => position.advance_to(header.revision),
                (None, _) => {}
            }
            self.advanced.notify_waiters();
        }
    }

    async fn confirm(&self, spans: &[Span], sender: &Sender, server: Server) -> Result<End, Error> {
        // Hosts that have reconnected together must not stay in step.
        let mut interval = HEARTBEAT_GAP_MIN + random_below(HEARTBEAT - HEARTBEAT_GAP_MIN);
        loop {
            let began = Instant::now();
            let outcome = self.source.heartbeat(spans).await;
            if self.source.channel.connection_count() != self.connection.get() {
                return Ok(End::Moved);
            }
            let mut next = began + HEARTBEAT_GAP_MIN;
            match outcome {
                Ok(revision) => {
                    // etcd's progress notifications can overtake events, or never come.
                    if server == Server::Quorate {
                        self.catch_up(sender, revision).await?;
                    }
                    self.report(Update::Confirmed {
                        age: began.elapsed(),
                    });
                    self.backoff.set((BACKOFF, REFUSED_BACKOFF));

                    let wanted = self.subscribers.iter();
                    let due = wanted.filter_map(|one| one.confirmation_due());
                    next = next.max(due.fold(began + interval, Instant::min));
                    interval = HEARTBEAT;
                }
                Err(why) if is_refusal(&why) => return Ok(End::Reload(why.to_string())),
                Err(why) => self.report(Update::Failed(&reason(&why))),
            }
            sleep_until(next).await;
        }
    }

    /// Waits until the watch has delivered `revision`.
    async fn catch_up(&self, sender: &Sender, revision: i64) -> Result<(), Error> {
        let has_arrived = || {
            let position = self.position.borrow();
            position
                .as_ref()
                .is_some_and(|at| at.revision() >= revision)
        };
        let arrived = async {
            while !has_arrived() {
                self.advanced.notified().await;
            }
        };
        let ask = async {
            let mut pauses = PROGRESS_BACKOFF;
            loop {
                request_progress(sender).await;
                sleep(pauses.pause()).await;
            }
        };
        tokio::select! {
            biased;
            () = arrived => Ok(()),
            never = ask => never,
            never = self.source.stay_connected() => never,
            () = sleep(CATCH_UP_MAX) => {
                Err(Status::new(Code::Unavailable, "the watch has fallen behind").into())
            }
        }
    }

    /// Looks for corruption, new permissions and other reasons to reload.
    async fn review(&self, spans: &[Span]) -> Result<End, Error> {
        let mut pause = random_below(HEARTBEAT);
        let mut round = 0_u64;
        loop {
            sleep(std::mem::replace(&mut pause, HEARTBEAT)).await;
            round += 1;
            // An etcd member keeps serving despite the alarm.
            self.check_member().await?;

            let is_thorough = round.is_multiple_of(HEARTBEATS_PER_SEARCH);
            let Some(reload_ms) = self.position.borrow().as_ref().map(|it| it.reload_ms) else {
                return Ok(End::Moved);
            };
            if (self.subscribers.iter()).any(|one| one.lacks_keys(is_thorough)) {
                return Ok(End::Reload(LACKS_KEYS.to_owned()));
            }
            if reload_ms.is_some_and(|at_ms| at_ms <= unix_ms(SystemTime::now())) {
                return Ok(End::Reload("a periodic comparison is due".to_owned()));
            }
            if is_thorough
                && spans != self.wanted
                && read::readable(self.source, &self.wanted).await? != spans
            {
                return Ok(End::Reload("the permissions have changed".to_owned()));
            }
        }
    }
}
