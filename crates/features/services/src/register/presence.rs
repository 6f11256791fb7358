//! Follows the keys of this host in the cluster, and keeps its record current. See decision 0029.
//!
//! A user who may not use those keys still registers instances.

mod record;

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use backoff::Backoff;
use client::{Client as _, Error};
use hosts::{Drain, HostId, Part, Record as _};
use proto::error;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

use super::leases::Leases;
use super::{AgentLink, Instances};
use crate::calls::{self, operations};
use crate::clock::unix_ms;
use crate::follow::{Source, is_refusal};
use crate::layout::Span;
use crate::marker;
use crate::problems::{Kind, Problems, Reporter};
use record::{Change, Recorder, Stored};

/// The interval at which the facts are compared with the record.
const TICK: Duration = Duration::from_secs(1);
/// The shortest time between two calls of one kind.
const GAP: Duration = Duration::from_millis(100);
/// Pauses while the cluster rejects the calls.
const REJECTED: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60)).doubling();

const LEAVING: &str = "the host is leaving";

pub(super) struct Presence<'a> {
    source: &'a Source,
    pub id: HostId,
    /// Whether this is another process than the agent, whose departure then counts as a drain.
    follows_agent: bool,
    /// `None`: they have not been read, or the user may not read them.
    stored: RefCell<Option<Stored>>,
    /// The last known reason of the host's drain.
    drain: RefCell<Option<Arc<str>>>,
    /// Whether a read has succeeded or was denied.
    has_looked: Cell<bool>,
    /// The revision of `stored`.
    revision: Cell<i64>,
    /// The TTL of the lease that shows that the host is alive.
    pub ttl_s: Cell<Option<i64>>,
    was_read: Notify,
    pub drain_changed: Notify,
}

impl<'a> Presence<'a> {
    pub(super) fn new(source: &'a Source, id: HostId, follows_agent: bool) -> Self {
        Presence {
            source,
            id,
            follows_agent,
            stored: RefCell::default(),
            drain: RefCell::default(),
            has_looked: Cell::new(false),
            revision: Cell::new(0),
            ttl_s: Cell::new(None),
            was_read: Notify::new(),
            drain_changed: Notify::new(),
        }
    }

    /// The reason that the instances of a drained host have.
    pub(super) fn drain(&self) -> Option<Arc<str>> {
        self.drain.borrow().clone()
    }

    /// Must precede the first write of an instance, which a drain may cover.
    pub(super) async fn look_once(&self) -> Result<(), Error> {
        if !self.has_looked.get() {
            self.read().await?;
        }
        Ok(())
    }

    /// Returns whether the user may read the keys.
    async fn read(&self) -> Result<bool, Error> {
        self.source.log_in().await?;
        let Span { start, end } = Span::below(self.id.prefix().as_bytes());
        let request = pb::RangeRequest {
            range_end: end,
            ..calls::range(start)
        };
        let before = self.revision.get();
        let response = match self.source.call(&request).await {
            Err(why) if why.is(&error::PERMISSION_DENIED) || why.is_too_large() => None,
            outcome => Some(outcome?),
        };
        self.has_looked.set(true);
        let Some(response) = response else {
            self.stored.take();
            return Ok(false);
        };

        // A concurrent read may have been quicker. Otherwise a lower revision is that of a restore.
        let revision = response.header.map_or(0, |header| header.revision);
        if self.revision.get() != before && revision < self.revision.get() {
            return Ok(true);
        }
        self.revision.set(revision);

        let get = |part| {
            let key = self.id.key(part);
            response.kvs.iter().find(|kv| kv.key == key.as_bytes())
        };
        let drain = get(Part::Drain).map(|kv| Drain::decode(&kv.value).unwrap_or_default());
        let stored = Stored::of(get(Part::Agent), get(Part::Alive));
        let departure = || (self.follows_agent && stored.is_leaving()).then(|| LEAVING.to_owned());
        let drain = drain.map(|drain| drain.reason).or_else(departure);
        let drain = drain.map(|reason| marker::host_drain(&reason));
        if self.drain.replace(drain.clone()) != drain {
            match drain.as_deref() {
                Some(reason) => tracing::info!(reason, "this host is drained"),
                None => tracing::info!("this host is no longer drained"),
            }
            self.drain_changed.notify_one();
        }
        self.stored.replace(Some(stored));
        self.was_read.notify_one();
        Ok(true)
    }

    /// Waits for the cluster. Returns whether the user may read the keys.
    async fn read_patiently(&self) -> bool {
        loop {
            match self.read().await {
                Ok(is_readable) => return is_readable,
                Err(why) if is_refusal(&why) => return false,
                Err(_) => sleep(TICK).await,
            }
        }
    }

    /// Reads the keys after each change.
    pub(super) async fn follow(&self) -> ! {
        let mut pauses = REJECTED;
        loop {
            let is_readable = tokio::select! {
                is_readable = self.read_patiently() => is_readable,
                never = self.source.stay_connected() => never,
            };
            if !is_readable {
                sleep(pauses.pause()).await;
                continue;
            }

            let (span, outdated) = (Span::below(self.id.prefix().as_bytes()), Notify::new());
            let reads = async {
                outdated.notified().await;
                while self.read_patiently().await {
                    pauses = REJECTED;
                    sleep(GAP).await;
                    outdated.notified().await;
                }
            };
            tokio::select! {
                _ = self.source.notice_changes(&span, || outdated.notify_one()) => {}
                () = reads => {}
            }
            sleep(TICK).await;
        }
    }

    /// Writes the record whenever a fact changes.
    pub(super) async fn keep_record(
        &self,
        leases: &Leases<'_>,
        mut instances: watch::Receiver<Instances>,
        problems: &Problems,
        link: &AgentLink,
    ) -> ! {
        let mut recorder = Recorder::new(link.run.clone());
        let rival = problems.reporter(Kind::Certificate, "");
        let (start, mut pauses) = (Instant::now(), REJECTED);
        loop {
            let (facts, ttl_s, is_complete) = {
                let instances = instances.borrow_and_update();
                let facts = record::facts(&instances, problems);
                (facts, record::ttl_of(&instances), instances.is_complete())
            };
            let (activity, count) = (facts.activity, facts.instance_count);
            let is_urgent = |now: &Instances| now.activity != activity || now.by_key.len() < count;

            let mut pause = TICK;
            let stored = self.stored.borrow().clone();
            if let Some(stored) = stored.filter(|_| is_complete) {
                let now = (start.elapsed(), unix_ms(SystemTime::now()) / 1_000);
                let has_group = self.id.group().is_some();
                let change =
                    recorder.next(&stored, facts, (ttl_s, leases.id(ttl_s)), has_group, now);
                self.ttl_s.set(recorder.is_holder(&stored).then_some(ttl_s));
                if let Some(change) = change {
                    match self.write(leases, &stored, &change, ttl_s).await {
                        Ok(true) => {
                            recorder.note_written(&change, start.elapsed());
                            (pause, pauses) = (GAP, REJECTED);
                        }
                        Ok(false) => pause = GAP,
                        Err(why) => {
                            tracing::debug!(error = %why, "cannot write the record of this host");
                            if is_refusal(&why) {
                                self.ttl_s.set(None);
                            }
                            if !why.is_unavailable() {
                                pause = pauses.pause();
                            }
                        }
                    }
                }
                self.report_rival(&rival, recorder.rival(start.elapsed()));
            } else if !is_complete {
                pause = GAP;
            }
            if pause != GAP {
                link.progress.send_modify(|done| done.record = activity);
            }

            let news = async {
                sleep(GAP).await;
                match pause {
                    TICK => self.was_read.notified().await,
                    _ => std::future::pending().await,
                }
            };
            tokio::select! {
                _ = timeout(pause, news) => {}
                true = async { instances.wait_for(is_urgent).await.is_ok() } => {}
            }
        }
    }

    /// Returns whether the keys were still as in `stored`.
    async fn write(
        &self,
        leases: &Leases<'_>,
        stored: &Stored,
        change: &Change,
        ttl_s: i64,
    ) -> Result<bool, Error> {
        let put = |part, value, lease: Option<i64>| {
            Request::RequestPut(pb::PutRequest {
                key: self.id.key(part).into(),
                value,
                lease: lease.unwrap_or(0),
                ignore_lease: lease.is_none(),
                ..pb::PutRequest::default()
            })
        };
        let alive_key = bytes::Bytes::from(self.id.key(Part::Alive));
        let (mut requests, mut lease) = (Vec::new(), None);
        match change {
            Change::Object(alive) => requests.push(put(Part::Alive, alive.encode(), None)),
            Change::Write { agent, alive } => {
                requests.push(put(Part::Agent, agent.encode(), Some(0)));
                if let Some(alive) = alive {
                    lease = Some(self.lease(leases, ttl_s, &requests).await?);
                    requests.push(put(Part::Alive, alive.encode(), lease));
                }
            }
        }

        let outcome = calls::if_unchanged(self.source, &alive_key, stored.revision(), requests);
        let has_succeeded = match (outcome.await, lease) {
            (Err(why), Some(id)) if why.is(&error::LEASE_NOT_FOUND) => {
                leases.lose(id);
                false
            }
            (outcome, _) => outcome?,
        };
        self.read().await?;
        Ok(has_succeeded)
    }

    /// A user who may not make `requests` gets no lease, which it would have to renew for nothing.
    async fn lease(
        &self,
        leases: &Leases<'_>,
        ttl_s: i64,
        requests: &[Request],
    ) -> Result<i64, Error> {
        leases.resume().await?;
        if leases.id(ttl_s).is_none() {
            let untaken = pb::TxnRequest {
                failure: operations(requests.iter().cloned()),
                ..pb::TxnRequest::default()
            };
            self.source.call(&untaken).await?;
        }
        leases.ensure(ttl_s).await
    }

    fn report_rival(&self, problem: &Reporter, rival: Option<&str>) {
        let Some(address) = rival else {
            problem.clear();
            return;
        };
        problem.report(
            "two machines use this host's identity",
            &format!("another agent runs as {}, at {address}", self.id),
            "let the copy join again, with a token and a --name of its own",
        );
    }
}
