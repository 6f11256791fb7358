//! A repository in a bucket, through `object_store`.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use backoff::Backoff;
use backup::{Listed, StoreError, StoreErrorKind};
use bytes::Bytes;
use contain::Boundary;
use object_store::list::PaginatedListOptions;
use object_store::path::Path;
use object_store::{GetOptions, ObjectStoreExt as _};
use tokio::runtime::Runtime;

use crate::client::{Client, hidden, panicked};
use crate::credentials::Strictness;
use crate::failure::{Cause, Failure};
use crate::location::Cloud;
use crate::wire::Expected;
use crate::{Access, Backend, Visit, lock, validate};

/// Pages of one listing. Each has up to 1,000 objects.
const PAGES_MAX: usize = 10_000;

const BACKOFF: Backoff =
    Backoff::new(Duration::from_millis(100), Duration::from_secs(3)).doubling();

/// Bounds the retries of a retryable failure.
#[derive(Clone, Copy)]
enum Retry {
    /// The uploader retries the request later anyway.
    Brief,
    /// A failure would waste a restore, or the pages listed so far.
    Persistent,
    /// The first request of a command: persistent, unless the address seems to be wrong.
    IfReachable,
}

impl Retry {
    fn allows(self, failure: &Failure, retries: u32, elapsed: Duration) -> bool {
        let has_budget = match (self, failure.cause) {
            (Retry::Brief, _) | (Retry::IfReachable, Some(Cause::Unreachable)) => {
                retries < 3 && elapsed < Duration::from_secs(10)
            }
            _ => elapsed < Duration::from_secs(30),
        };
        has_budget && failure.kind == StoreErrorKind::Retryable
    }
}

pub(crate) struct Bucket {
    cloud: Cloud,
    name: String,
    prefix: Path,
    access: Access,
    boundary: Boundary,
    strictness: Strictness,
    /// An error pauses all requests until the settings are usable.
    client: Mutex<Result<Arc<Client>, String>>,
    /// Set once the bucket asks for checksums. Some S3-compatible servers reject the header.
    needs_checksum: AtomicBool,
    first_page_retry: Retry,
    runtime: Option<Runtime>,
}

impl Bucket {
    /// Makes no request.
    pub(crate) fn open(
        cloud: Cloud,
        name: &str,
        prefix: &str,
        access: &Access,
        boundary: &Boundary,
        is_written: bool,
        strictness: Strictness,
    ) -> Result<Bucket, String> {
        let owner = boundary.clone();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .on_thread_start(move || owner.adopt_thread())
            .build();
        let client = match Client::new(cloud, name, access, boundary, false, strictness) {
            Err(why) if strictness == Strictness::Strict => return Err(why),
            client => client.map(Arc::new),
        };
        Ok(Bucket {
            strictness,
            client: Mutex::new(client),
            needs_checksum: AtomicBool::new(false),
            first_page_retry: if is_written {
                Retry::Brief
            } else {
                Retry::IfReachable
            },
            boundary: boundary.clone(),
            cloud,
            name: name.to_owned(),
            prefix: Path::parse(prefix).map_err(|why| why.to_string())?,
            access: access.clone(),
            runtime: Some(runtime.map_err(|why| why.to_string())?),
        })
    }

    /// Sends an idempotent request. Reloads the credentials after a failure: they may have been renewed.
    fn run<T>(
        &self,
        retry: Retry,
        request: impl AsyncFn(&Client) -> Result<T, Failure>,
    ) -> Result<T, StoreError> {
        let is_paused = lock(&self.client).is_err();
        if is_paused {
            self.reload()
                .map_err(|why| StoreError::other(format!("backups are paused: {why}")))?;
        }
        let (start, mut retries, mut has_reloaded) = (Instant::now(), 0, false);
        loop {
            let failure = match self.attempt(&request) {
                Ok(response) => return Ok(response),
                Err(failure) => failure,
            };
            if retry.allows(&failure, retries, start.elapsed()) {
                std::thread::sleep(BACKOFF.skip(retries).pause());
                retries += 1;
                continue;
            }
            let Failure {
                kind,
                cause,
                message,
            } = failure;
            if cause == Some(Cause::ChecksumRequired) {
                self.needs_checksum.store(true, Ordering::Relaxed);
            }
            self.reload().map_err(|unusable| {
                let why = message.trim_end_matches('.');
                StoreError::new(
                    kind,
                    format!("{why}. New credentials can't be used: {unusable}"),
                )
            })?;
            if has_reloaded || !matches!(cause, Some(Cause::ChecksumRequired | Cause::TokenExpired))
            {
                return Err(StoreError::new(kind, message));
            }
            has_reloaded = true;
        }
    }

    fn attempt<T>(
        &self,
        request: &impl AsyncFn(&Client) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let client = lock(&self.client).clone().map_err(Failure::other)?;
        let runtime = self.runtime.as_ref().expect("until the drop");
        match self.boundary.run(|| runtime.block_on(request(&client))) {
            Ok(outcome) => outcome.map_err(|failure| Failure {
                message: hidden(failure.message, &client.secrets),
                ..failure
            }),
            Err(why) => Err(Failure::other(panicked(&why, &client.secrets))),
        }
    }

    fn reload(&self) -> Result<(), String> {
        let needs_checksum = self.needs_checksum.load(Ordering::Relaxed);
        let client = Client::new(
            self.cloud,
            &self.name,
            &self.access,
            &self.boundary,
            needs_checksum,
            self.strictness,
        )?;
        *lock(&self.client) = Ok(Arc::new(client));
        Ok(())
    }

    fn path(&self, name: &str) -> Path {
        name.split('/').fold(self.prefix.clone(), Path::join)
    }
}

/// Turns a missing object into `None`.
fn found<T>(outcome: object_store::Result<T>) -> Result<Option<T>, Failure> {
    match outcome.map_err(Failure::from) {
        Err(failure) if failure.cause == Some(Cause::NoSuchObject) => Ok(None),
        outcome => outcome.map(Some),
    }
}

impl Drop for Bucket {
    fn drop(&mut self) {
        // The last owner may be a task, which must not block.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl Backend for Bucket {
    fn check_settings(&self) -> Result<Option<&'static str>, String> {
        lock(&self.client).clone().map(|client| client.warning)
    }

    fn list(&self, visit: Visit<'_>) -> Result<(), StoreError> {
        let folder = Some(format!("{}/", self.prefix)).filter(|folder| folder != "/");
        let (folder, mut options) = (folder.as_deref(), PaginatedListOptions::default());
        // Not every Azure server can start a listing at a name.
        let mut can_skip = !matches!(self.cloud, Cloud::Azure);
        let mut retry = self.first_page_retry;
        for _ in 0..PAGES_MAX {
            let page = self.run(retry, async |client| {
                Ok(client.store.list_paginated(folder, options.clone()).await?)
            })?;
            retry = Retry::Persistent;
            let (offset, mut skip_to) = (options.offset.take(), None);
            for object in page.result.objects {
                // A server that ignores the offset starts over, and is then listed in full.
                can_skip &= offset.as_deref() <= Some(object.location.as_ref());
                let name = object
                    .location
                    .as_ref()
                    .strip_prefix(folder.unwrap_or_default());
                let listed = Listed {
                    size: object.size,
                    written_ms: object.last_modified.timestamp_millis().max(0) as u64,
                };
                skip_to = visit(name.unwrap_or_default(), listed)?;
            }
            let Some(token) = page.page_token.filter(|token| !token.is_empty()) else {
                return Ok(());
            };
            if token.len() > validate::VALUE_BYTES_MAX
                || options.page_token.as_ref() == Some(&token)
            {
                return Err(StoreError::other(
                    "pagination does not advance; check the server and any cache in front of it",
                ));
            }
            let skip_to = skip_to.filter(|_| can_skip);
            options.offset = skip_to.map(|name| format!("{}{name}", folder.unwrap_or_default()));
            options.page_token = options.offset.is_none().then_some(token);
        }
        Err(StoreError::other(format!(
            "the listing exceeds {PAGES_MAX} pages; check the server, and use a dedicated prefix for backups"
        )))
    }

    /// Only lists, because an append-only bucket would keep a test object.
    fn check_access(&self) -> Result<(), StoreError> {
        let prefix = self.path("v1-line").to_string();
        let options = PaginatedListOptions {
            max_keys: Some(1),
            ..PaginatedListOptions::default()
        };
        self.run(Retry::Brief, async |client| {
            Ok(client
                .store
                .list_paginated(Some(&prefix), options.clone())
                .await?)
        })
        .map(drop)
    }

    fn get(&self, name: &str, size: u64) -> Result<Option<Bytes>, StoreError> {
        let (path, mut options) = (self.path(name), GetOptions::default());
        options.extensions.insert(Expected(size as usize));
        self.run(Retry::Persistent, async |client| {
            match found(client.store.get_opts(&path, options.clone()).await)? {
                Some(object) => Ok(Some(object.bytes().await?)),
                None => Ok(None),
            }
        })
    }

    fn put(&self, name: &str, bytes: Bytes) -> Result<(), StoreError> {
        let path = self.path(name);
        self.run(Retry::Brief, async |client| {
            client.store.put(&path, bytes.clone().into()).await?;
            Ok(())
        })
    }

    fn remove(&self, name: &str) -> Result<(), StoreError> {
        self.run(Retry::Brief, async |client| {
            found(client.store.delete(&self.path(name)).await).map(drop)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_in_the_library_only_fails_its_request() {
        let variables = [
            ("AWS_ACCESS_KEY_ID", "id"),
            ("AWS_SECRET_ACCESS_KEY", "very-secret"),
            ("AWS_ENDPOINT_URL", "http://127.0.0.1:1"),
        ];
        let access = Access {
            variables: variables.map(|(a, b)| (a.into(), b.into())).into(),
            ..Access::default()
        };
        let (boundary, strictness) = (Boundary::new("backups"), Strictness::Strict);
        let bucket = Bucket::open(Cloud::S3, "a", "", &access, &boundary, false, strictness);
        let bucket = bucket.unwrap();

        let failure = bucket.attempt::<()>(&async |_| panic!("invalid very-secret"));
        let text = failure.err().unwrap().message;
        assert!(
            text.contains("check the endpoint") && !text.contains("very-secret"),
            "{text}"
        );
        assert!(boundary.panics() == 1 && bucket.attempt(&async |_| Ok(())).is_ok());
    }
}
