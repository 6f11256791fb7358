//! Reads the history that a running cluster still has, with ranges and watches.
//!
//! A watch finds every change. Where [`client::cost`] withholds it from etcd, `ranges` takes over.

mod ranges;

use std::fmt;
use std::time::Duration;

use backup::key_history::{Query, Revisions, Search};
use client::cost::{self, Allowance, BACKLOG_MAX, Backlog, Server, WatchPlan};
use client::pages::{PageSize, Pages};
use client::{Client, Relayed, Sender, Stream};
use keys::diff::printable;
use prost::Message as _;
use proto::error;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    RangeRequest, StatusRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use proto::mvccpb::KeyValue;
use tokio::time::{Instant, timeout};

use self::ranges::Walk;

/// Watches go back in growing steps, because the newest revisions often suffice.
const FIRST_STEP: i64 = 4_096;
const STEP_GROWTH: i64 = 16;
/// A server ignores progress requests while the watch catches up, so they are repeated.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
/// The least time limit for a watch's next response, which may follow a scan of all history.
const SILENCE_MAX: Duration = Duration::from_secs(120);

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Cluster(#[from] client::Error),
    #[error("the cluster canceled the watch: {}", printable(.0.as_bytes()))]
    Canceled(String),
    #[error("the cluster ended the watch")]
    Ended,
    #[error("the cluster sent an invalid response: {0}")]
    Invalid(#[from] prost::DecodeError),
    #[error("the watch has timed out; connect directly to a member")]
    Silent,
}

/// Receives the position of a search, such as "revision 7 of 9", very often.
pub type Progress<'a> = &'a mut dyn FnMut(fmt::Arguments<'_>);

/// A client that can also watch.
#[expect(async_fn_in_trait, reason = "callers run on a single thread")]
pub trait Watcher: Client {
    /// Fails with [`cost::TooExpensive`] if the plan withholds the watch from this server.
    async fn watch(&self, plan: &WatchPlan) -> Result<Watch, client::Error>;

    /// The user's time limit for a call that starts now.
    fn deadline(&self) -> Option<Instant> {
        None
    }
}

/// An open stream of the method `Watch`.
pub enum Watch {
    Direct(Stream),
    Relayed(Relayed),
}

impl Watch {
    fn sender(&self) -> Sender {
        match self {
            Watch::Direct(stream) => stream.sender(),
            Watch::Relayed(stream) => stream.sender(),
        }
    }

    async fn next(&mut self) -> Result<WatchResponse, Error> {
        let message = match self {
            Watch::Direct(stream) => stream.next_bytes().await?,
            Watch::Relayed(stream) => stream.next().await.map_err(client::Error::from)?,
        };
        Ok(WatchResponse::decode(message.ok_or(Error::Ended)?)?)
    }
}

/// The running cluster.
pub struct Live<C> {
    pub client: C,
    /// The user accepts the cost of any watch.
    insists: bool,
    pub cluster_id: u64,
    pub revision: i64,
    /// The first selected key at `revision`.
    first_pair: Option<KeyValue>,
}

impl<C: Watcher> Live<C> {
    /// Fails unless the user may read the selected keys.
    pub async fn open(client: C, query: &Query, insists: bool) -> Result<Self, client::Error> {
        let mut live = Live {
            client,
            insists,
            cluster_id: 0,
            revision: 0,
            first_pair: None,
        };
        live.refresh(query).await?;
        Ok(live)
    }

    /// Reads the cluster's newest revision again.
    pub async fn refresh(&mut self, query: &Query) -> Result<(), client::Error> {
        let mut request = query.range(0);
        request.limit = 1;
        let mut response = self.client.call(&request).await?;

        let header = response.header.unwrap_or_default();
        self.cluster_id = header.cluster_id;
        self.revision = header.revision;
        self.first_pair = response.kvs.pop();
        Ok(())
    }

    /// A search that knows the first selected key.
    #[must_use]
    pub fn begin(&self, query: Query) -> Search {
        let mut search = Search::new(query);
        if let Some(pair) = &self.first_pair {
            search.set_current(pair.clone(), self.revision);
        }
        search
    }

    /// Adds the revisions that the search lacks. Returns the compacted revision.
    pub async fn read(&self, search: &mut Search, progress: Progress<'_>) -> Result<i64, Error> {
        let mut compacted = self.compacted(search.query()).await?;
        let mut step = FIRST_STEP;
        while let Some(run) = search.missing(compacted + 1..=self.revision) {
            let run = (run.end() - step).max(*run.start())..=*run.end();
            let Some(revision) = self.watch(search, run, progress).await? else {
                break;
            };
            compacted = compacted.max(revision);
            step = step.saturating_mul(STEP_GROWTH);
        }

        loop {
            let revisions = compacted + 1..=self.revision;
            match Walk::new(&self.client, search)
                .run(revisions, progress)
                .await
            {
                Err(why) if why.is(&error::COMPACTED) => {
                    compacted = self.compacted(search.query()).await?.max(compacted + 1);
                }
                result => break result?,
            }
        }
        search.skip_after(compacted);

        // The oldest keys of a prefix are not worth reading if its newer changes are unknown.
        if search.query().is_prefix && search.missing(compacted + 1..=self.revision).is_some() {
            return Ok(compacted);
        }

        let mut pages = Pages::new(search.query().range(compacted), PageSize::BULK);
        let mut count = 0;
        while pages.has_more && search.missing(0..=compacted).is_some() {
            let page = match pages.next(&self.client).await {
                // These revisions are reported as a gap in any case.
                Err(why) if why.is(&error::COMPACTED) => break,
                page => page?,
            };
            for pair in &page.kvs {
                search.add_survivor(pair, compacted);
            }
            count += page.kvs.len();
            progress(format_args!("{count} compacted keys"));
        }
        Ok(compacted)
    }

    /// Finds the oldest readable revision by bisection, which needs only the permission to read.
    async fn compacted(&self, query: &Query) -> Result<i64, client::Error> {
        let mut candidates = 1..self.revision;
        while !candidates.is_empty() {
            let revision = candidates.start.midpoint(candidates.end);
            let request = RangeRequest {
                range_end: Default::default(),
                count_only: true,
                ..query.range(revision)
            };
            match self.client.call(&request).await {
                Ok(_) => candidates.end = revision,
                Err(why) if why.is(&error::COMPACTED) => candidates.start = revision + 1,
                Err(why) => return Err(why),
            }
        }
        Ok(candidates.start)
    }

    /// The start of a watch that reaches back towards `first` as far as the server can afford.
    async fn affordable(&self, first: i64) -> (i64, Allowance) {
        if self.insists {
            return (first, Allowance::RequestedByUser);
        }
        if self.client.server().await == Server::Etcd
            && let Ok(status) = self.client.call(&StatusRequest {}).await
        {
            let revision = status.header.map_or(0, |header| header.revision);
            let first = first.max(revision - BACKLOG_MAX.revisions + 1);
            // A member that lags would report too small a backlog.
            if revision >= self.revision {
                return (first, Allowance::Backlog(Backlog::at_most(first, &status)));
            }
        }
        (first, Allowance::Backlog(Backlog::UNKNOWN))
    }

    /// Covers the end of `run` and returns 0, or returns the revision of a compaction that
    /// interrupts it. `None`: the watch would burden etcd.
    async fn watch(
        &self,
        search: &mut Search,
        run: Revisions,
        progress: Progress<'_>,
    ) -> Result<Option<i64>, Error> {
        let (first, allowance) = self.affordable(*run.start()).await;
        let last = *run.end();
        if first > last {
            return Ok(None);
        }

        let range = search.query().range(0);
        let plan = WatchPlan::since(first, range.key.clone(), range.range_end, allowance);
        let plan = plan.with_previous_values();
        let opened = timeout(SILENCE_MAX, self.client.watch(&plan)).await;
        let mut stream = match opened.map_err(|_| Error::Silent)? {
            Err(why) if why.is_too_expensive() => return Ok(None),
            opened => opened?,
        };

        let mut end = EndDetector::new(range.key, last);
        let mut own_id = None;
        let mut seen = first - 1;

        loop {
            let report = || progress(format_args!("revision {seen} of {last}"));
            let response = self.next(&mut stream, &end, report).await?;
            let is_own = response.watch_id == *own_id.get_or_insert(response.watch_id);
            if is_own && response.compact_revision >= first {
                search.cover(first..=seen);
                return Ok(Some(response.compact_revision));
            }
            if is_own && response.canceled {
                return Err(Error::Canceled(response.cancel_reason));
            }

            for event in response.events.iter().filter(|_| is_own) {
                let Some(pair) = &event.kv else { continue };
                seen = pair.mod_revision;
                if seen <= last {
                    search.add_event(pair, event.prev_kv.as_ref());
                }
            }

            let is_past = seen > last || seen == last && is_own && !response.fragment;
            if is_past || end.is_reached(&stream, &response, is_own).await {
                search.cover(first..=last);
                return Ok(Some(0));
            }
        }
    }

    async fn next(
        &self,
        stream: &mut Watch,
        end: &EndDetector,
        mut show_progress: impl FnMut(),
    ) -> Result<WatchResponse, Error> {
        let least = Instant::now() + SILENCE_MAX;
        let deadline = self.client.deadline().map_or(least, |at| at.max(least));
        let sender = stream.sender();
        let remind = async {
            loop {
                show_progress();
                tokio::time::sleep(PROGRESS_INTERVAL).await;
                if end.trusts_progress {
                    sender.send(&progress_request()).await;
                }
            }
        };

        tokio::select! {
            biased;
            _ = tokio::time::timeout_at(deadline, remind) => Err(Error::Silent),
            response = stream.next() => response,
        }
    }
}

fn request(union: RequestUnion) -> WatchRequest {
    WatchRequest {
        request_union: Some(union),
    }
}

fn progress_request() -> WatchRequest {
    request(RequestUnion::ProgressRequest(WatchProgressRequest {}))
}

/// Decides when a watch has delivered all events up to a revision.
///
/// A progress notification says so, but older releases of etcd send none, or let it overtake
/// events. They serve all lagging watches in passes, and cancel those of a compacted revision in
/// the same pass and the same queue. Such a watch is a marker: if no event arrives between two
/// cancellations, a whole pass has found none. Servers that reject the marker's negative revision
/// are recent enough to send correct notifications.
struct EndDetector {
    marker: WatchRequest,
    revision: i64,
    trusts_progress: bool,
    /// The ID of the pending marker, and whether the member had `revision` at its creation.
    pending: Option<(i64, bool)>,
    /// Markers since the last event.
    markers: u32,
}

impl EndDetector {
    /// etcd's compacted revision is -1 before the first compaction.
    const ALWAYS_COMPACTED: i64 = -2;

    fn new(key: bytes::Bytes, revision: i64) -> EndDetector {
        EndDetector {
            marker: request(RequestUnion::CreateRequest(cost::watch_of_compacted(
                key,
                Self::ALWAYS_COMPACTED,
            ))),
            revision,
            trusts_progress: false,
            pending: None,
            markers: 0,
        }
    }

    /// Takes each response of the stream. `is_own` is false for markers and notifications.
    async fn is_reached(&mut self, stream: &Watch, response: &WatchResponse, is_own: bool) -> bool {
        let is_current = response.header.unwrap_or_default().revision >= self.revision;
        let is_compacted =
            |(id, _): &mut (i64, bool)| *id == response.watch_id && response.compact_revision != 0;

        if !response.events.is_empty() {
            self.markers = 0;
        } else if response.created && is_own {
            stream.sender().send(&self.marker).await;
        } else if response.created && response.canceled {
            self.trusts_progress = true;
            stream.sender().send(&progress_request()).await;
        } else if response.created {
            self.pending = Some((response.watch_id, is_current));
        } else if let Some((_, was_current)) = self.pending.take_if(is_compacted) {
            self.markers += u32::from(was_current);
            if self.markers == 2 {
                return true;
            }
            stream.sender().send(&self.marker).await;
        } else {
            return self.trusts_progress && is_current;
        }
        false
    }
}
