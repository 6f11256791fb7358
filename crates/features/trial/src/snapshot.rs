//! Downloads snapshots: for a new copy, for missed revisions, and for comparisons.
//!
//! The download precedes the import, because etcd holds a read transaction while it sends.

use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use bytes::Bytes;
use client::cost::bytes_in_use;
use prost::Message as _;
use proto::etcdserverpb::{SnapshotResponse, StatusResponse};
use sha2::{Digest as _, Sha256};
use state::Importer;
use storage::bolt::{Entry, Reader};
use storage::fault::Fault;
use storage::human::size;
use tokio::time::{sleep, timeout};

use crate::budget::{HOLD_FIRST, Permit, QuotaGuard, Refusal, Request, Sizes};
use crate::directory::write_failed;
use crate::follow::{Need, PAUSE, Trial};
use crate::source::{SNAPSHOT_TIMEOUT, Source};
use crate::store::Store;
use crate::{Error, Interruption, Outcome, blocking, history, lock, users, wall_ms};

const HASH_BYTES: usize = 32;
/// An import checks the free space at this interval.
const SPACE_CHECK_BYTES: u64 = 1 << 20;
/// A poll of the member gets at least this long, however fast its database grows.
const POLL_TIMEOUT_MIN: Duration = Duration::from_millis(300);
const PROGRESS_EVERY: Duration = Duration::from_secs(2);

/// Logs the bytes done, at intervals.
fn progress(doing: &'static str) -> impl FnMut(u64) {
    let mut logged = Instant::now();
    move |bytes| {
        if logged.elapsed() >= PROGRESS_EVERY {
            logged = Instant::now();
            tracing::info!(done = size(bytes), "{doing}");
        }
    }
}

fn sizes(status: &StatusResponse) -> Sizes {
    Sizes {
        file: status.db_size.unsigned_abs(),
        in_use: bytes_in_use(status),
    }
}

/// A permitted download that has not begun.
pub(crate) struct Download {
    /// On a shared connection, the snapshot would delay the polls and the watch.
    connection: Source,
    /// For the guard's polls. On a slow link, they would wait behind megabytes of the watch.
    control: Source,
    permit: Permit,
    guard: QuotaGuard,
}

impl Trial<'_> {
    /// Asks the budget for a snapshot. Waits for it if the trial can do nothing else meanwhile.
    pub(crate) async fn prepare(
        &self,
        source: &Source,
        request: Request,
    ) -> Result<Download, Interruption> {
        let endpoint = source.endpoint().to_string();
        let wait_max = match request {
            _ if self.settings.once => HOLD_FIRST,
            Request::CatchUp => Duration::MAX,
            _ => Duration::ZERO,
        };

        loop {
            let connection = source.duplicate();
            let control = source.duplicate();
            let status = self.observe(&control).await?.status;
            let Sizes { file, in_use } = sizes(&status);
            let quota = source.quota(&status).await;

            // The guard measures growth from this status on, so the slow requests precede it.
            let status = self.observe(&connection).await?.status;
            let guard = QuotaGuard::new(sizes(&status), quota);

            let imported = if self.store.has_copy() { 0 } else { in_use };
            match self.store.dir.need_space(file.saturating_add(imported)) {
                // The backups can continue without a comparison.
                Err(why) if request == Request::Comparison => {
                    return Err(Interruption::Withheld(why.to_string()));
                }
                other => other?,
            }

            match self.budget(|budget, now_ms| budget.ask(request, &endpoint, now_ms))? {
                Ok(permit) => {
                    return Ok(Download {
                        connection,
                        control,
                        permit,
                        guard,
                    });
                }
                Err(Refusal::Wait(wait)) if wait <= wait_max => {
                    tracing::info!(
                        seconds = wait.as_secs() + 1,
                        "waiting before another snapshot"
                    );
                    sleep(wait).await;
                }
                Err(why) => {
                    return Err(Interruption::Withheld(format!(
                        "no snapshot was requested: {why}"
                    )));
                }
            }
        }
    }

    /// Returns the verified, unlinked file.
    pub(crate) async fn download(&self, download: Download) -> Result<Reader, Interruption> {
        let Download {
            connection,
            control,
            permit,
            guard,
        } = download;
        let result = tokio::select! {
            result = self.receive(&connection, permit) => result,
            Err(why) = self.guard_download(&control, guard) => Err(why),
        };
        self.settle(result.as_ref().err())?;
        result
    }

    /// Fails if the member stalls, or if its database approaches the quota.
    async fn guard_download(
        &self,
        source: &Source,
        mut guard: QuotaGuard,
    ) -> Result<!, Interruption> {
        let mut polled = Instant::now();
        let mut shown = String::new();
        loop {
            let poll = async {
                sleep(PAUSE).await;
                self.observe(source).await
            };
            let Ok(seen) = timeout(guard.poll_timeout().max(POLL_TIMEOUT_MIN), poll).await else {
                break;
            };

            let sizes = sizes(&seen?.status);
            let interval = std::mem::replace(&mut polled, Instant::now()).elapsed();
            shown = size(sizes.in_use);
            if !guard.allows(sizes, interval) {
                break;
            }
        }
        Err(Interruption::Withheld(format!(
            "the snapshot was canceled, because the database has grown to {shown} and could reach \
             its quota. Use a faster link, or raise etcd's --quota-backend-bytes"
        )))
    }

    async fn receive(&self, source: &Source, permit: Permit) -> Result<Reader, Interruption> {
        let dir = &self.store.dir;
        let file = dir.scratch_file()?;

        // After this linearizable read, the snapshot has every revision that was seen so far.
        self.observe(source).await?;
        tracing::info!(endpoint = %source.endpoint(), "taking a snapshot");
        let mut responses = source.snapshot(permit).await?;
        let (mut hash, mut length, mut tail) = (Sha256::new(), 0, Vec::new());
        let mut show = progress("downloading the snapshot");
        while let Some(message) = timeout(SNAPSHOT_TIMEOUT, responses.next()).await?? {
            dir.need_space(message.len() as u64)?;
            tail.extend_from_slice(&SnapshotResponse::decode(message)?.blob);
            let content = tail.drain(..tail.len().saturating_sub(HASH_BYTES));
            hash.update(content.as_slice());
            file.write_at(length, content.as_slice())
                .map_err(write_failed(&dir.path))?;
            length += content.len() as u64;
            show(length);
        }
        if hash.finalize()[..] != tail[..] {
            return Err(Interruption::Unavailable(
                "the snapshot is truncated or corrupt".to_owned(),
            ));
        }

        // A snapshot does not name its cluster.
        self.observe(source).await?;
        Ok(Reader::open(file, "the snapshot", length).map_err(unusable)?)
    }

    /// Brings the copy to the revision of a snapshot, without a gap if its history reaches back.
    pub(crate) async fn catch_up(&self, reader: Reader) -> Result<(), Interruption> {
        if !self.store.has_copy() || self.need.get() == Need::Replacement {
            return self.replace_copy(reader).await;
        }

        let before = self.store.revision();
        if history::compacted(&reader)? > before {
            tracing::warn!(
                revision = before,
                "gap: the source has compacted past the copy, or was restored with a revision \
                 bump; the revisions until the snapshot cannot be restored"
            );
            return self.replace_copy(reader).await;
        }

        let store = self.store.clone();
        blocking(move || {
            history::compare(&reader, &store.view())?;
            history::replay(&reader, &store)
        })
        .await?;
        tracing::info!(
            revisions = self.store.revision() - before,
            "replayed the missed revisions from the snapshot"
        );
        Ok(())
    }

    async fn replace_copy(&self, reader: Reader) -> Result<(), Interruption> {
        let before = self.store.has_copy().then(|| self.store.revision());
        self.store
            .dir
            .update(|marker| marker.verified_revision = 0)?;
        self.checked.set(None);
        lock(&self.report).result = Outcome::Unverified;

        let store = self.store.clone();
        blocking(move || store.install(|importer| import(&store, &reader, importer))).await?;
        let revision = self.store.revision();
        self.store.dir.update(|marker| {
            marker.snapshot_revision = revision;
            marker.users_ms = wall_ms();
            if let Some(before) = before {
                marker.gaps += 1;
                marker.last_gap = Some((before, revision));
            }
        })?;
        tracing::info!(
            revision,
            keys = self.store.view().readable_key_count(),
            "imported the snapshot"
        );
        Ok(())
    }

    pub(crate) fn are_users_due(&self) -> bool {
        let interval = self.settings.users_interval;
        let age = Duration::from_millis(wall_ms().abs_diff(self.store.dir.marker().users_ms));
        self.settings.backups.is_some() && !interval.is_zero() && age >= interval
    }

    pub(crate) fn refresh_users(&self, reader: &Reader) -> Result<(), Interruption> {
        self.store
            .apply_all(users::changes(&self.store.view(), reader)?)?;
        self.store.checkpoint()?;
        self.store
            .dir
            .update(|marker| marker.users_ms = wall_ms())?;
        tracing::info!("refreshed the users");
        Ok(())
    }
}

fn unusable(fault: Fault) -> Error {
    match fault.is_corruption() {
        true => Error::Failed(format!(
            "cannot import the member's database: {}",
            fault.finding()
        )),
        false => fault.into(),
    }
}

/// Omits the alarms, which would block the replay. The importer ignores Quorate's v2 bucket.
fn import(store: &Store, reader: &Reader, importer: &mut Importer) -> Result<(), Error> {
    let (mut result, mut bytes) = (Ok(()), 0);
    let mut next_check = 0;
    let mut show = progress("importing the snapshot");
    let walked = reader.for_each_in(&|bucket| bucket != b"alarm", &mut |entry| {
        if store.is_stopping() {
            result = Err(Error::Failed("interrupted".to_owned()));
        } else if let Entry::Row { bucket, key, value } = entry {
            bytes += value.len() as u64;
            show(bytes);
            result = importer
                .row(
                    &String::from_utf8_lossy(bucket),
                    key,
                    Bytes::copy_from_slice(value),
                )
                .map_err(unusable);
        }
        if result.is_ok() && bytes >= next_check {
            next_check = bytes + SPACE_CHECK_BYTES;
            result = store.dir.need_space(SPACE_CHECK_BYTES);
        }
        match result {
            Ok(()) => ControlFlow::Continue(()),
            Err(_) => ControlFlow::Break(()),
        }
    });
    walked.map_err(unusable).and(result)
}
