//! The one source of instances in a process: its host's agent, or else a mirror of its own.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, sleep, timeout};

use super::query::{Answer, Query};
use super::reader::{NotReady, Reader, Reading};
use super::socket::{Connection, Request, Response, identity};
use crate::environment::Environment;
use crate::follow::Source;
use crate::follow::alignment::Extent;
use crate::layout::Prefixes;
use crate::problems::Problems;
use crate::shared_mirror::SharedMirror;

/// The interval of the reports to the agent, and of the attempts to find one.
const REPORT_EVERY: Duration = Duration::from_millis(250);
/// An agent that is silent for longer is not just restarting.
const SILENCE_MAX: Duration = Duration::from_secs(4);

/// [`Feed::run`] must run beside all selections that use it.
pub struct Feed {
    pub(super) cluster: client::Options,
    pub(super) source: Source,
    prefixes: Prefixes,
    agent_dir: PathBuf,
    identity: String,
    /// `None`: it has not looked for an agent yet.
    origin: watch::Sender<Option<Origin>>,
    /// Whether a template has asked the own mirror, which loads nothing before that.
    is_wanted: watch::Sender<bool>,
    /// The connection for the reports.
    reports: Mutex<Option<Connection>>,
}

#[derive(Clone)]
enum Origin {
    Agent,
    Own(Rc<SharedMirror>),
}

impl Feed {
    /// `agent_dir` is the data directory of the agent, if there is one.
    ///
    /// # Errors
    /// As [`Source::new`].
    pub fn new(
        cluster: client::Options,
        prefixes: Prefixes,
        agent_dir: PathBuf,
    ) -> Result<Feed, String> {
        Ok(Feed {
            source: Source::lasting(cluster.clone())?,
            identity: identity(&cluster, &prefixes),
            cluster,
            prefixes,
            agent_dir,
            origin: watch::Sender::new(None),
            is_wanted: watch::Sender::new(false),
            reports: Mutex::new(None),
        })
    }

    /// The prefixes of the keys that any registering host can write.
    pub fn foreign_prefixes(&self) -> Vec<String> {
        let spans = self.prefixes.spans().into_iter();
        let starts = spans.map(|span| String::from_utf8_lossy(&span.start).into_owned());
        starts.chain([hosts::PREFIX.to_owned()]).collect()
    }

    /// Whether an agent would take problems now.
    pub async fn has_agent(&self) -> bool {
        self.connect().await.is_ok()
    }

    async fn connect(&self) -> io::Result<(Connection, bool)> {
        let (connection, identity) =
            timeout(SILENCE_MAX, Connection::open(&self.agent_dir)).await??;
        Ok((connection, identity == self.identity))
    }

    /// Also passes `problems` to the agent, even to one of another cluster or user. With those, the
    /// agent reports the end of the process, unless [`Feed::leave`] precedes it.
    pub async fn run(&self, problems: Option<&Problems>) -> ! {
        tokio::select! {
            never = self.follow_agent(problems) => never,
            never = self.follow_cluster() => never,
        }
    }

    /// Call it after [`Feed::run`] has been dropped.
    pub async fn leave(&self) {
        let _ = timeout(REPORT_EVERY * 4, self.report(None)).await;
    }

    async fn report(&self, problems: Option<&Problems>) -> io::Result<Response> {
        let mut connection = self.reports.lock().await;
        let connection = connection.as_mut().ok_or(io::ErrorKind::NotConnected)?;
        connection
            .send(&Request::Report(problems.map(Problems::all)))
            .await?;
        connection.receive().await
    }

    async fn follow_agent(&self, problems: Option<&Problems>) -> ! {
        let mut heard = None;
        loop {
            if let Ok((connection, is_alike)) = self.connect().await {
                self.choose(is_alike);
                *self.reports.lock().await = Some(connection);
                while let Ok(Ok(_)) = timeout(SILENCE_MAX, self.report(problems)).await {
                    heard = Some(Instant::now());
                    sleep(REPORT_EVERY).await;
                }
            }
            if heard.is_none_or(|at| at.elapsed() >= SILENCE_MAX) {
                self.choose(false);
            }
            sleep(REPORT_EVERY).await;
        }
    }

    fn choose(&self, uses_agent: bool) {
        let old = (self.origin.borrow().as_ref()).map(|origin| matches!(origin, Origin::Agent));
        if old == Some(uses_agent) {
            return;
        }
        let origin = if uses_agent {
            tracing::info!("taking the instances from the agent");
            Origin::Agent
        } else {
            let mirror = SharedMirror::new(self.prefixes.clone(), false, Environment::standalone());
            Origin::Own(mirror.with_probes().into())
        };
        self.origin.send_replace(Some(origin));
    }

    async fn follow_cluster(&self) -> ! {
        let mut origins = self.origin.subscribe();
        loop {
            let origin = origins.borrow_and_update().clone();
            let follow = async {
                let Origin::Own(mirror) = origin? else {
                    return None;
                };
                self.is_wanted.subscribe().wait_for(|it| *it).await.ok()?;
                tracing::info!(
                    "following the services, because no agent has the same endpoints and user"
                );
                mirror.follow(&self.source, None).await
            };
            tokio::select! {
                biased;
                _ = origins.changed() => {}
                Some(never) = follow => never,
            }
        }
    }
}

/// Some queries about services, with their latest answers.
pub(super) struct Subscription {
    feed: Rc<Feed>,
    origins: watch::Receiver<Option<Origin>>,
    queries: BTreeSet<Query>,
    /// Whether the link has these queries.
    is_selected: bool,
    /// `None` also after a reading was canceled, whose answers are lost.
    link: Option<Link>,
    pub answers: BTreeMap<Query, Answer>,
}

enum Link {
    Agent(Connection),
    Own(Rc<SharedMirror>, Reader),
}

impl Subscription {
    pub(super) fn new(feed: Rc<Feed>) -> Subscription {
        Subscription {
            origins: feed.origin.subscribe(),
            feed,
            queries: BTreeSet::new(),
            is_selected: false,
            link: None,
            answers: BTreeMap::new(),
        }
    }

    pub(super) fn select(&mut self, queries: BTreeSet<Query>) {
        self.is_selected &= queries == self.queries;
        self.queries = queries;
        if self.queries.is_empty() {
            self.link = None;
        }
    }

    /// Brings the answers up to date, and returns the keys from which they come.
    pub(super) async fn read(&mut self) -> Result<Vec<Extent>, NotReady> {
        if self.queries.is_empty() {
            return Ok(Vec::new());
        }
        let reading = self.exchange().await.map_err(|why| NotReady {
            cause: Some(format!("the agent does not respond: {why}")),
            progress: 0,
        })?;
        self.answers.extend(reading.answers);
        (self.answers).retain(|query, _| self.queries.contains(query));
        reading.extents
    }

    async fn exchange(&mut self) -> io::Result<Reading> {
        let link = (self.link.take()).filter(|_| self.origins.has_changed().is_ok_and(|it| !it));
        let queries = (link.is_none() || !self.is_selected).then(|| self.queries.clone());
        let mut link = match link {
            Some(link) => link,
            None => self.open().await?,
        };
        let reading = match &mut link {
            Link::Own(mirror, reader) => {
                queries.inspect(|queries| reader.select(queries));
                reader.read(mirror, &self.feed.source).await
            }
            Link::Agent(connection) => {
                connection.send(&Request::Read(queries)).await?;
                loop {
                    tokio::select! {
                        response = connection.receive() => {
                            if let Response::Read(reading) = response? {
                                break reading;
                            }
                        }
                        _ = self.origins.changed() => return Err(io::ErrorKind::TimedOut.into()),
                    }
                }
            }
        };
        (self.link, self.is_selected) = (Some(link), true);
        Ok(reading)
    }

    async fn open(&mut self) -> io::Result<Link> {
        let origin = self.origins.wait_for(Option::is_some).await;
        match origin
            .map(|origin| origin.clone())
            .map_err(io::Error::other)?
        {
            Some(Origin::Own(mirror)) => {
                self.feed.is_wanted.send_replace(true);
                Ok(Link::Own(mirror, Reader::default()))
            }
            _ => match self.feed.connect().await? {
                (connection, true) => Ok(Link::Agent(connection)),
                (_, false) => Err(io::Error::other(
                    "it has other endpoints or another user now",
                )),
            },
        }
    }

    /// Waits until a reading may differ from the last one. It returns once for each change.
    pub(super) async fn changed(&mut self) {
        let of_link = async {
            match &mut self.link {
                Some(Link::Agent(connection)) => connection.receive::<Response>().await.is_ok(),
                Some(Link::Own(mirror, reader)) => {
                    reader.changed(mirror).await;
                    true
                }
                None => std::future::pending().await,
            }
        };
        let is_usable = tokio::select! {
            is_usable = of_link => is_usable,
            _ = self.origins.changed(), if !self.queries.is_empty() => false,
        };
        if !is_usable {
            self.link = None;
        }
    }
}
