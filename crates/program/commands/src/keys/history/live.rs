//! Reads the history that a running cluster still has, with ranges and watches.
//!
//! A watch finds every change. Where [`client::cost`] withholds it from etcd, `ranges` takes over.

mod ranges;

use std::time::Duration;

use backup::key_history::{Query, Revisions, Search};
use cli::{CommandError, Progress};
use client::cost::{self, Allowance, BACKLOG_MAX, Backlog, Server, WatchPlan};
use client::http1::Http;
use client::pages::{PageSize, Pages};
use client::{Channel, Client, Stream};
use ctl::session::Session;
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
/// The longest delay for a hint. A member's overview waits for its peers.
const OVERVIEW_MAX: Duration = Duration::from_secs(5);

/// The running cluster.
pub(super) struct Live {
    session: Session,
    channel: Channel,
    /// The user accepts the cost of any watch.
    insists: bool,
    pub(super) cluster_id: u64,
    pub(super) revision: i64,
    /// The first selected key at `revision`.
    pub(super) first_pair: Option<KeyValue>,
}

impl Client for Live {
    async fn call<Q: client::Request>(&self, request: &Q) -> Result<Q::Response, client::Error> {
        let deadline = self.session.deadline();
        self.channel.call_until(request, deadline).await
    }

    async fn server(&self) -> Server {
        self.channel.server().await
    }
}

impl Live {
    pub(super) async fn connect(
        session: Session,
        query: &Query,
        insists: bool,
    ) -> Result<Live, CommandError> {
        let mut live = Live {
            channel: session.channel().await?,
            session,
            insists,
            cluster_id: 0,
            revision: 0,
            first_pair: None,
        };
        live.refresh(query).await?;
        Ok(live)
    }

    pub(super) async fn refresh(&mut self, query: &Query) -> Result<(), CommandError> {
        let mut request = query.range(0);
        request.limit = 1;
        let response = self
            .call(&request)
            .await
            .map_err(::keys::error::Error::Cluster);
        let mut response = response.map_err(crate::changes::failure)?;

        let header = response.header.unwrap_or_default();
        self.cluster_id = header.cluster_id;
        self.revision = header.revision;
        self.first_pair = response.kvs.pop();
        Ok(())
    }

    /// At a terminal, says if the key or prefix exists in the v2 API.
    pub(super) async fn note_v2_keys(&self, query: &Query) {
        let RangeRequest { key, range_end, .. } = query.range(0);
        ctl::print_v2_note(&self.session, &self.channel, &key, &range_end).await;
    }

    /// The URL of the cluster's backups, if a member reports one to this user in time.
    pub(super) async fn backup_url(&self) -> Option<String> {
        if self.channel.server().await != Server::Quorate {
            return None;
        }
        let overview = timeout(OVERVIEW_MAX, self.overview()).await.ok()??;
        let reports = overview
            .members
            .into_iter()
            .filter_map(|member| member.report);
        let mut urls = reports.filter_map(|report| Some(report.backups??.url));
        urls.find(|url| !url.is_empty())
    }

    async fn overview(&self) -> Option<health::Overview> {
        let mut request = http::Request::get(format!("{}overview", console::API))
            .header(console::guard::HEADER, "1");
        if let Some(token) = crate::admin::auth_token(&self.session).await.ok()? {
            request = request.header(http::header::AUTHORIZATION, token);
        }
        let request = request.body(bytes::Bytes::new()).ok()?;

        let http = Http::new(self.session.options.tls.as_ref(), OVERVIEW_MAX).ok()?;
        let endpoint = self.channel.endpoint().await;
        let response = http.send(&endpoint, request).await.ok()?;
        serde_json::from_slice(response.body()).ok()
    }

    /// Adds the revisions that the search lacks. Returns the compacted revision.
    pub(super) async fn read(&self, search: &mut Search) -> Result<i64, CommandError> {
        let mut compacted = self.compacted(search.query()).await?;
        let mut progress = Progress::new();
        let mut step = FIRST_STEP;
        while let Some(run) = search.missing(compacted + 1..=self.revision) {
            let run = (run.end() - step).max(*run.start())..=*run.end();
            let Some(revision) = self.watch(search, run, &mut progress).await? else {
                break;
            };
            compacted = compacted.max(revision);
            step = step.saturating_mul(STEP_GROWTH);
        }

        loop {
            let revisions = compacted + 1..=self.revision;
            match Walk::new(self, search).run(revisions, &mut progress).await {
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
            let page = match pages.next(self).await {
                // These revisions are reported as a gap in any case.
                Err(why) if why.is(&error::COMPACTED) => break,
                page => page?,
            };
            for pair in &page.kvs {
                search.add_survivor(pair, compacted);
            }
            count += page.kvs.len();
            progress.show(|| format!("searching the cluster: {count} compacted keys"));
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
            match self.call(&request).await {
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
        if self.server().await == Server::Etcd
            && let Ok(status) = self.call(&StatusRequest {}).await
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
        progress: &mut Progress,
    ) -> Result<Option<i64>, CommandError> {
        let (first, allowance) = self.affordable(*run.start()).await;
        let last = *run.end();
        if first > last {
            return Ok(None);
        }

        let range = search.query().range(0);
        let plan = WatchPlan::since(first, range.key.clone(), range.range_end, allowance);
        let plan = plan.with_previous_values();
        let opened = timeout(SILENCE_MAX, self.channel.watch(&plan)).await;
        let mut stream = match opened.map_err(|_| silent())? {
            Err(why) if why.is_too_expensive() => return Ok(None),
            opened => opened?.0,
        };

        let mut end = EndDetector::new(range.key, last);
        let mut own_id = None;
        let mut seen = first - 1;

        loop {
            let report = || format!("searching the cluster: revision {seen} of {last}");
            let response = self.next(&mut stream, &end, || progress.show(report));
            let response = response.await?;
            let is_own = response.watch_id == *own_id.get_or_insert(response.watch_id);
            if is_own && response.compact_revision >= first {
                search.cover(first..=seen);
                return Ok(Some(response.compact_revision));
            }
            if is_own && response.canceled {
                let why = cli::harmless(&response.cancel_reason);
                return Err(format!("the cluster canceled the watch: {why}").into());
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
        stream: &mut Stream,
        end: &EndDetector,
        mut show_progress: impl FnMut(),
    ) -> Result<WatchResponse, CommandError> {
        let least = Instant::now() + SILENCE_MAX;
        let deadline = self.session.deadline().map_or(least, |at| at.max(least));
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
            _ = tokio::time::timeout_at(deadline, remind) => Err(silent()),
            response = stream.next::<WatchResponse>() => {
                response?.ok_or_else(|| "the cluster ended the watch".to_owned().into())
            }
        }
    }
}

fn silent() -> CommandError {
    let why = "the watch has timed out; connect directly to a member, or raise --command-timeout";
    why.to_owned().into()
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
    async fn is_reached(
        &mut self,
        stream: &Stream,
        response: &WatchResponse,
        is_own: bool,
    ) -> bool {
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
