//! The command's connection to the running cluster.

use std::time::Duration;

use ::key_history::{Error, Live, Watch, Watcher};
use backup::key_history::{Query, Search};
use cli::{CommandError, Progress};
use client::cost::{Server, WatchPlan};
use client::http1::Http;
use client::{Channel, Client};
use ctl::session::Session;
use proto::etcdserverpb::RangeRequest;
use tokio::time::{Instant, timeout};

/// The longest delay for a hint. A member's overview waits for its peers.
const OVERVIEW_MAX: Duration = Duration::from_secs(5);

pub(super) struct Cluster {
    session: Session,
    channel: Channel,
}

impl Client for Cluster {
    async fn call<Q: client::Request>(&self, request: &Q) -> Result<Q::Response, client::Error> {
        self.channel.call_until(request, self.deadline()).await
    }

    async fn server(&self) -> Server {
        self.channel.server().await
    }
}

impl Watcher for Cluster {
    async fn watch(&self, plan: &WatchPlan) -> Result<Watch, client::Error> {
        Ok(Watch::Direct(self.channel.watch(plan).await?.0))
    }

    fn deadline(&self) -> Option<Instant> {
        self.session.deadline()
    }
}

pub(super) async fn connect(
    session: Session,
    query: &Query,
    insists: bool,
) -> Result<Live<Cluster>, CommandError> {
    let channel = session.channel().await?;
    let opened = Live::open(Cluster { session, channel }, query, insists).await;
    opened.map_err(failure)
}

pub(super) fn failure(why: client::Error) -> CommandError {
    crate::changes::failure(why.into())
}

/// See [`Live::read`].
pub(super) async fn read(live: &Live<Cluster>, search: &mut Search) -> Result<i64, CommandError> {
    let mut progress = Progress::new();
    let mut show = |position: std::fmt::Arguments<'_>| {
        progress.show(|| format!("searching the cluster: {position}"));
    };
    live.read(search, &mut show).await.map_err(|why| match why {
        Error::Cluster(why) => why.into(),
        Error::Silent => format!("{why}, or raise --command-timeout").into(),
        _ => why.to_string().into(),
    })
}

impl Cluster {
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
}
