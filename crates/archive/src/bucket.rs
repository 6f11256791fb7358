//! A repository in a bucket, through `object_store`.

use std::sync::{Arc, Mutex};

use backup::{Listed, StoreError};
use bytes::Bytes;
use contain::Boundary;
use object_store::list::PaginatedListOptions;
use object_store::path::Path;
use object_store::{GetOptions, ObjectStoreExt as _};
use tokio::runtime::Runtime;

use crate::client::{Client, panicked};
use crate::location::Cloud;
use crate::wire::Expected;
use crate::{Access, Place, Visit, lock, validate};

/// Pages of one listing. Each has up to 1,000 objects.
const PAGES_MAX: usize = 10_000;

pub(crate) struct Bucket {
    cloud: Cloud,
    name: String,
    prefix: Path,
    access: Access,
    boundary: Boundary,
    client: Mutex<Arc<Client>>,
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
    ) -> Result<Bucket, String> {
        let owner = boundary.clone();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .on_thread_start(move || owner.adopt_thread())
            .build();
        Ok(Bucket {
            client: Mutex::new(Arc::new(Client::new(cloud, name, access, boundary)?)),
            boundary: boundary.clone(),
            cloud,
            name: name.to_owned(),
            prefix: Path::parse(prefix).map_err(|why| why.to_string())?,
            access: access.clone(),
            runtime: Some(runtime.map_err(|why| why.to_string())?),
        })
    }

    /// After a failure it reads the files of credentials again, for the next request: they may have been renewed.
    fn run<T>(
        &self,
        request: impl AsyncFnOnce(&Client) -> object_store::Result<T>,
    ) -> Result<T, StoreError> {
        let client = lock(&self.client).clone();
        let runtime = self.runtime.as_ref().expect("until the drop");
        let outcome = match self.boundary.run(|| runtime.block_on(request(&client))) {
            Ok(outcome) => outcome.map_err(|failure| client.explain(&failure)),
            Err(why) => Err(panicked(&why, &client.secrets)),
        };
        outcome
            .map_err(|why| {
                match Client::new(self.cloud, &self.name, &self.access, &self.boundary) {
                    Ok(renewed) => *lock(&self.client) = Arc::new(renewed),
                    Err(unusable) => {
                        let why = why.trim_end_matches('.');
                        return format!("{why}. New credentials can't be used: {unusable}");
                    }
                }
                why
            })
            .map_err(StoreError::other)
    }

    fn path(&self, name: &str) -> Path {
        name.split('/').fold(self.prefix.clone(), Path::join)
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

impl Place for Bucket {
    fn list(&self, visit: Visit<'_>) -> Result<(), StoreError> {
        let folder = Some(format!("{}/", self.prefix)).filter(|folder| folder != "/");
        let (folder, mut options) = (folder.as_deref(), PaginatedListOptions::default());
        // Not every Azure server can start a listing at a name.
        let mut can_skip = !matches!(self.cloud, Cloud::Azure);
        for _ in 0..PAGES_MAX {
            let page = self
                .run(async |client| client.store.list_paginated(folder, options.clone()).await)?;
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
                    "the server does not lead to the next page; check it, and any cache in front of it",
                ));
            }
            let skip_to = skip_to.filter(|_| can_skip);
            options.offset = skip_to.map(|name| format!("{}{name}", folder.unwrap_or_default()));
            options.page_token = options.offset.is_none().then_some(token);
        }
        Err(StoreError::other(format!(
            "there is no end after {PAGES_MAX} pages; check the server, and give the backups a folder of their own"
        )))
    }

    /// Only lists, because an append-only bucket would keep a test object.
    fn check_access(&self) -> Result<(), StoreError> {
        let prefix = self.path("v1-line").to_string();
        let options = PaginatedListOptions {
            max_keys: Some(1),
            ..PaginatedListOptions::default()
        };
        self.run(async |client| client.store.list_paginated(Some(&prefix), options).await)
            .map(drop)
    }

    fn get(&self, name: &str, size: u64) -> Result<Option<Bytes>, StoreError> {
        let (path, mut options) = (self.path(name), GetOptions::default());
        options.extensions.insert(Expected(size as usize));
        self.run(
            async |client| match client.reader.get_opts(&path, options).await {
                Err(object_store::Error::NotFound { .. }) => Ok(None),
                found => found?.bytes().await.map(Some),
            },
        )
    }

    fn put(&self, name: &str, bytes: Bytes) -> Result<(), StoreError> {
        self.run(async |client| {
            client
                .store
                .put(&self.path(name), bytes.into())
                .await
                .map(drop)
        })
    }

    fn remove(&self, name: &str) -> Result<(), StoreError> {
        self.run(
            async |client| match client.store.delete(&self.path(name)).await {
                Err(object_store::Error::NotFound { .. }) => Ok(()),
                removed => removed,
            },
        )
    }
}
