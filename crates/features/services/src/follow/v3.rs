//! Follows the keys of v3.
//!
//! The watch is opened before the keys are read, and events up to the revision of the read are skipped.
//! So it never begins in the past, where a compaction or a restored backup could leave it silent.

use std::cell::Cell;
use std::convert::Infallible;
use std::time::Duration;

use backoff::Backoff;
use client::cost::WatchPlan;
use client::{Client as _, Error, Stream};
use proto::error::Code;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{RangeRequest, WatchRequest, WatchResponse};
use proto::mvccpb::event::EventType;
use tokio::time::{sleep, timeout};
use transport::grpc::status::Status;

use super::source::CALL_MAX;
use super::{Mirror, Source, is_refusal, read, reason};
use crate::directory::{Api, Directory, Key};
use crate::layout::Span;

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(2)).doubling();
/// etcd checks permissions only when a watch is created, so they are probed this often.
const PROBE_EVERY: Duration = Duration::from_secs(5);
/// New permissions are looked for at every so many probes. In etcd that writes to the log.
const PROBES_PER_SEARCH: u32 = 6;

const REFUSED: &str = "this user cannot read any services, so none are served; set another user \
    with --services-user for a member, or --user for an agent";
const LACKS_KEYS: &str = "keys skipped for lack of memory may fit now";
const MOVED: &str = "requests have moved to another member";
const CORRUPT: &str = "a member has a CORRUPT alarm";

pub(super) async fn follow(mirror: &Mirror, source: &Source) -> Infallible {
    let mut follower = Follower {
        mirror,
        source,
        backoff: BACKOFF,
        trouble: None,
        read_from: Cell::new(None),
        has_deleted: Cell::new(false),
    };
    loop {
        match follower.session().await {
            Ok(cause) => tracing::info!(cause, "reloading services"),
            Err(why) => follower.failed(&why).await,
        }
        sleep(follower.backoff.pause()).await;
    }
}

struct Follower<'a> {
    mirror: &'a Mirror,
    source: &'a Source,
    backoff: Backoff,
    /// The last warning, so that it is logged once.
    trouble: Option<&'static str>,
    /// The id of the member that the keys are from.
    read_from: Cell<Option<u64>>,
    has_deleted: Cell<bool>,
}

impl Follower<'_> {
    /// Reads and watches until that has to begin again. Returns the cause.
    async fn session(&mut self) -> Result<String, Error> {
        let (mirror, source) = (self.mirror, self.source);
        source.log_in().await?;
        let member = self.check_member().await?;
        let spans = read::readable(source, &mirror.spans).await?;
        let is_readable = |key: &[u8]| spans.iter().any(|span| span.contains(key));
        mirror.change(|directory| directory.retain(Api::V3, None, is_readable));
        let opened = timeout(CALL_MAX, watch(source, &spans)).await;
        let stream = match opened.unwrap_or(Err(Error::DeadlineExceeded { unreachable: None })) {
            Ok(stream) => stream,
            Err(why) => {
                // A learner, or a member without a leader, can still be read. One that has never had
                // data is at revision 1.
                if read::probe(source, &spans[0]).await? > mirror.revision.get().max(1) {
                    self.load(&spans, true, member).await?;
                }
                return Err(why);
            }
        };
        let revision = self.load(&spans, false, member).await?;
        if self.trouble.take().is_some() {
            tracing::info!(revision, "services are in sync with the cluster again");
        }
        self.backoff = BACKOFF;
        tokio::select! {
            ended = self.apply(stream, revision) => ended,
            ended = self.until_other_access(&spans) => ended,
            () = until_failover(source, &spans[0]), if source.can_fail_over => Ok(MOVED.to_owned()),
        }
    }

    /// Forgets keys that are from a corrupt member, and fails if the calls go to one. Returns that one's id.
    async fn check_member(&self) -> Result<Option<u64>, Error> {
        let Some((member, corrupt)) = self.source.corrupt_members().await else {
            return Ok(None);
        };
        if let Some(id) = self.read_from.get().filter(|id| corrupt.contains(id)) {
            tracing::warn!(
                "member-id" = format!("{id:x}"),
                "the services were read from a member with corrupt data; none is served until another member responds"
            );
            self.read_from.set(None);
            self.mirror.forget();
            return Err(Status::new(Code::DataLoss, CORRUPT).into());
        }
        match corrupt.contains(&member) {
            true => Err(Status::new(Code::DataLoss, CORRUPT).into()),
            false => Ok(Some(member)),
        }
    }

    async fn failed(&mut self, why: &Error) {
        let mirror = self.mirror;
        let trouble = if is_refusal(why) {
            mirror.change(|directory| {
                directory.retain(Api::V3, None, |_| false);
                directory.retain(Api::V2, None, |_| false);
            });
            mirror.revision.set(0);
            mirror.is_refused.set(true);
            (mirror.host.on_refusal)(true);
            mirror.review.notify_one();
            mirror.set_known(Api::V3);
            mirror.set_known(Api::V2);
            REFUSED
        } else {
            if !why.has_moved() {
                self.source.channel.leave().await;
            }
            match mirror.known() {
                Some(_) => "services are out of sync with the cluster; serving cached data",
                None => "cannot read services, and there is no cached data to serve",
            }
        };
        // A member starts before its first election, and one break of a connection is no trouble.
        let is_lasting = trouble == REFUSED
            || self.backoff.is_at_limit()
            || matches!(why, Error::DeadlineExceeded { .. });
        if is_lasting && self.trouble.replace(trouble) != Some(trouble) {
            tracing::warn!(error = reason(why), "{trouble}");
        }
    }

    /// Makes the directory equal to the keys, a page at a time. Returns their revision.
    async fn load(
        &self,
        spans: &[Span],
        serializable: bool,
        member: Option<u64>,
    ) -> Result<i64, Error> {
        let mirror = self.mirror;
        self.read_from.set(member.or(self.read_from.get()));
        let overflow_before = mirror.directory.borrow().overflow;
        let revision = read::pages(self.source, spans, serializable, |span, page| {
            mirror.change(|directory| {
                let is_kept = |key: &[u8]| page.binary_search_by(|kv| kv.key[..].cmp(key)).is_ok();
                directory.retain(Api::V3, Some(span), is_kept);
                for kv in page {
                    mirror.report(&kv.key, read::put(directory, kv));
                }
            });
        });
        let revision = revision.await?;
        mirror.change(|directory| directory.overflow -= overflow_before);
        mirror.revision.set(revision);
        mirror.is_refused.set(false);
        (mirror.host.on_refusal)(false);
        mirror.review.notify_one();
        mirror.set_known(Api::V3);
        Ok(revision)
    }

    async fn apply(&self, mut stream: Stream, loaded: i64) -> Result<String, Error> {
        let mirror = self.mirror;
        loop {
            let answer = next(&mut stream).await?;
            if answer.compact_revision != 0 {
                return Ok("the watch revision was compacted".to_owned());
            }
            if answer.canceled {
                return Ok(answer.cancel_reason);
            }
            mirror.change(|directory| {
                for event in &answer.events {
                    let Some(kv) = event.kv.as_ref().filter(|kv| kv.mod_revision > loaded) else {
                        continue;
                    };
                    self.has_deleted
                        .set(self.has_deleted.get() || event.r#type() == EventType::Delete);
                    match event.r#type() {
                        EventType::Put => mirror.report(&kv.key, read::put(directory, kv)),
                        EventType::Delete => directory.remove(&Key {
                            api: Api::V3,
                            bytes: kv.key.clone(),
                        }),
                    }
                    mirror
                        .revision
                        .set(mirror.revision.get().max(kv.mod_revision));
                }
            });
        }
    }

    fn lacks_keys(&self, may_fit: impl Fn(&Directory) -> bool) -> bool {
        let directory = self.mirror.directory.borrow();
        directory.overflow > 0 && may_fit(&directory)
    }

    async fn until_other_access(&self, spans: &[Span]) -> Result<String, Error> {
        let (source, wanted) = (self.source, &self.mirror.spans);
        loop {
            for _ in 0..PROBES_PER_SEARCH {
                sleep(PROBE_EVERY).await;
                // A member of etcd goes on serving with the alarm.
                self.check_member().await?;
                if self.lacks_keys(Directory::has_room) {
                    return Ok(LACKS_KEYS.to_owned());
                }
                for span in spans {
                    match read::probe(source, span).await {
                        Err(why) if is_refusal(&why) => return Ok(why.to_string()),
                        outcome => _ = outcome?,
                    }
                }
            }
            // The deleted keys may be those that found no room.
            if self.lacks_keys(|_| self.has_deleted.take()) {
                return Ok(LACKS_KEYS.to_owned());
            }
            if spans != wanted && read::readable(source, wanted).await? != spans {
                return Ok("the permissions have changed".to_owned());
            }
        }
    }
}

/// Completes once the channel uses another member.
///
/// A member that has stopped applying writes keeps its watches open, and passes the other probes,
/// which are serializable. But it delays a linearizable read, which starts the channel's failover.
async fn until_failover(source: &Source, span: &Span) {
    let request = RangeRequest {
        key: span.start.clone(),
        count_only: true,
        ..RangeRequest::default()
    };

    let watched = source.endpoint().await;
    while source.endpoint().await == watched {
        sleep(PROBE_EVERY).await;
        // An error is no reason to reload: the whole cluster may be slow.
        let _ = source.call(&request).await;
    }
}

/// Opens a stream with a watcher for each span. Events that come meanwhile are older than the read
/// that follows.
///
/// etcd sends no fragments. A response above the channel's limit fails the stream, and the next
/// session reloads the keys.
async fn watch(source: &Source, spans: &[Span]) -> Result<Stream, Error> {
    let plan = |span: &Span| WatchPlan::from_now(span.start.clone(), span.end.clone());
    let (mut stream, server) = source.channel.watch(&plan(&spans[0])).await?;
    for index in 1..=spans.len() {
        loop {
            let answer = next(&mut stream).await?;
            if answer.canceled {
                return Err(Status::new(Code::Aborted, answer.cancel_reason).into());
            }
            if answer.created {
                break;
            }
        }
        if let Some(span) = spans.get(index) {
            let create = plan(span).request(server).map_err(Status::from)?;
            let request_union = Some(RequestUnion::CreateRequest(create));
            stream.sender().send(&WatchRequest { request_union }).await;
        }
    }
    Ok(stream)
}

async fn next(stream: &mut Stream) -> Result<WatchResponse, Error> {
    let ended = || Status::new(Code::Unavailable, "the server closed the watch").into();
    stream.next().await?.ok_or_else(ended)
}
