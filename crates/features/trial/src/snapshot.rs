//! Downloads snapshots: for a new copy, and for the users that a watch does not carry.
//!
//! The download precedes the import, because etcd holds a read transaction while it sends.

use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use bytes::Bytes;
use prost::Message as _;
use proto::etcdserverpb::SnapshotResponse;
use sha2::{Digest as _, Sha256};
use state::Importer;
use storage::bolt::{Entry, Reader};
use storage::disk::{Disk as _, Open, OsDisk};
use storage::fault::Fault;
use storage::human::size;
use tokio::time::timeout;

use crate::directory::write_failed;
use crate::follow::Trial;
use crate::source::{SCAN_TIMEOUT, Source};
use crate::store::Store;
use crate::{Error, Interruption, blocking, users, wall_ms};

const HASH_BYTES: usize = 32;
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

impl Trial<'_> {
    /// Returns the verified, unlinked file. `free_bytes` must be available first.
    async fn download(&self, source: &Source, free_bytes: i64) -> Result<Reader, Interruption> {
        let dir = &self.store.dir;
        migrate::need_space(&OsDisk, &dir.path, free_bytes.max(0) as u64)?;
        let path = dir.subdirectory("scratch")?.join("snapshot");
        let file = OsDisk
            .open(&path, Open::Create)
            .map_err(write_failed(&path))?;
        OsDisk.remove(&path).map_err(write_failed(&path))?;

        tracing::info!(endpoint = %source.endpoint(), "taking a snapshot");
        let mut responses = source.snapshot().await?;
        let (mut hash, mut length, mut tail) = (Sha256::new(), 0, Vec::new());
        let mut show = progress("downloading the snapshot");
        while let Some(message) = timeout(SCAN_TIMEOUT, responses.next()).await?? {
            if tail.is_empty() {
                dir.update(|marker| marker.snapshots.began(wall_ms()))?;
            }
            tail.extend_from_slice(&SnapshotResponse::decode(message)?.blob);
            let content = tail.drain(..tail.len().saturating_sub(HASH_BYTES));
            hash.update(content.as_slice());
            file.write_at(length, content.as_slice())
                .map_err(write_failed(&path))?;
            length += content.len() as u64;
            show(length);
        }
        if hash.finalize()[..] != tail[..] {
            return Err(Interruption::Unavailable(
                "the snapshot is truncated or corrupt".to_owned(),
            ));
        }
        Ok(Reader::open(file, "the snapshot", length).map_err(unusable)?)
    }

    pub(crate) async fn take_snapshot(
        &self,
        source: &Source,
        cluster_id: u64,
    ) -> Result<(), Interruption> {
        let status = self.observe(source, cluster_id).await?.status;
        let reader = self
            .download(source, status.db_size.saturating_add(status.db_size_in_use))
            .await?;
        // A snapshot does not name its cluster.
        self.observe(source, cluster_id).await?;

        let before = self.store.has_copy().then(|| self.store.revision());
        self.store.dir.update(|marker| {
            marker.cluster_id = cluster_id;
            marker.verified_revision = 0;
        })?;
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

    /// Does nothing unless the backups' users are due.
    pub(crate) async fn refresh_users(&self, source: &Source) -> Result<(), Interruption> {
        let (marker, interval) = (self.store.dir.marker(), self.settings.users_interval);
        let is_due = !interval.is_zero()
            && Duration::from_millis(wall_ms().abs_diff(marker.users_ms)) >= interval;
        if self.settings.backups.is_none() || !is_due || !marker.snapshots.wait(wall_ms()).is_zero()
        {
            return Ok(());
        }
        let status = self.observe(source, marker.cluster_id).await?.status;
        let reader = self.download(source, status.db_size).await?;
        self.store
            .apply_all(users::changes(&self.store.view(), &reader)?)?;
        self.store.checkpoint()?;
        self.store.dir.update(|new| {
            new.users_ms = wall_ms();
            // A planned snapshot must not delay the one after a gap.
            new.snapshots = marker.snapshots;
        })?;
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
        match result {
            Ok(()) => ControlFlow::Continue(()),
            Err(_) => ControlFlow::Break(()),
        }
    });
    walked.map_err(unusable).and(result)
}
