//! A repository in a bucket, through `object_store`.

use std::error::Error;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use backup::{Listed, StoreError};
use bytes::Bytes;
use contain::Boundary;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as S3};
use object_store::azure::{AzureConfigKey as Azure, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey as Google};
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::path::Path;
use object_store::{BackoffConfig, GetOptions, ObjectStore, ObjectStoreExt as _, RetryConfig};
use tokio::runtime::Runtime;

use crate::credentials::Settings;
use crate::location::Cloud;
use crate::wire::{Expected, Wire};
use crate::{Access, Place, Visit, lock, validate};

/// The variables that name another server than the cloud's own.
const ENDPOINTS: [&str; 6] = [
    "aws_endpoint_url_s3",
    "aws_endpoint_url",
    "aws_endpoint",
    "google_base_url",
    "azure_storage_endpoint",
    "azure_endpoint",
];

/// Pages of one listing. Each has up to 1,000 objects.
const PAGES_MAX: usize = 10_000;

trait Objects: ObjectStore + PaginatedListStore {}

impl<T: ObjectStore + PaginatedListStore> Objects for T {}

pub(crate) struct Bucket {
    cloud: Cloud,
    name: String,
    prefix: Path,
    access: Access,
    boundary: Boundary,
    client: Mutex<Arc<Client>>,
    runtime: Option<Runtime>,
}

/// The library's client, with the credentials of one moment.
struct Client {
    store: Box<dyn Objects>,
    /// The same with [`patience`].
    reader: Box<dyn Objects>,
    secrets: Vec<String>,
}

/// A member repeats what fails, and a tool should name a wrong address soon.
fn haste() -> RetryConfig {
    RetryConfig {
        max_retries: 3,
        retry_timeout: Duration::from_secs(10),
        ..RetryConfig::default()
    }
}

/// Reads follow a listing that has worked, and a failure ends a whole restore.
fn patience() -> RetryConfig {
    RetryConfig {
        max_retries: 60,
        retry_timeout: Duration::from_secs(30),
        backoff: BackoffConfig {
            init_backoff: Duration::from_millis(500),
            max_backoff: Duration::from_secs(3),
            base: 2.0,
        },
    }
}

/// Gives a builder the settings that it knows.
macro_rules! configured {
    ($builder:expr, $settings:expr, $wire:expr, $retry:expr) => {{
        let known = $settings
            .0
            .iter()
            .filter_map(|(name, value)| Some((name.parse().ok()?, value)));
        let builder = known.fold($builder, |builder, (key, value)| {
            builder.with_config(key, value)
        });
        builder.with_http_connector($wire).with_retry($retry)
    }};
}

/// `None`: there are no credentials, so the library would ask the metadata address.
fn build(
    cloud: Cloud,
    name: &str,
    settings: &Settings,
    wire: Wire,
    retry: RetryConfig,
) -> Option<object_store::Result<Box<dyn Objects>>> {
    fn boxed(store: impl Objects) -> Box<dyn Objects> {
        Box::new(store)
    }
    let uses_metadata = wire.uses_metadata;
    match cloud {
        Cloud::S3 => {
            let builder = configured!(AmazonS3Builder::new(), settings, wire, retry);
            let has = |key| builder.get_config_value(&key).is_some();
            let has_own = has(S3::AccessKeyId)
                || has(S3::SecretAccessKey)
                || has(S3::WebIdentityTokenFile) && has(S3::RoleArn);
            // Objects go one by one, and not every server has the request for many.
            let builder = builder.with_config(S3::DisableBulkDelete, "true");
            (has_own || uses_metadata).then(|| builder.with_bucket_name(name).build().map(boxed))
        }
        Cloud::Google => {
            let builder = configured!(GoogleCloudStorageBuilder::new(), settings, wire, retry);
            let has = |key| builder.get_config_value(&key).is_some();
            let has_own = has(Google::ServiceAccount)
                || has(Google::ServiceAccountKey)
                || has(Google::ApplicationCredentials);
            (has_own || uses_metadata).then(|| builder.with_bucket_name(name).build().map(boxed))
        }
        Cloud::Azure => {
            let builder = configured!(MicrosoftAzureBuilder::new(), settings, wire, retry);
            let has = |key| builder.get_config_value(&key).is_some();
            let has_client = has(Azure::ClientId) && has(Azure::AuthorityId);
            let has_own = has(Azure::AccessKey)
                || has(Azure::SasKey)
                || has(Azure::Token)
                || has_client && (has(Azure::ClientSecret) || has(Azure::FederatedTokenFile));
            (has_own || uses_metadata).then(|| builder.with_container_name(name).build().map(boxed))
        }
    }
}

impl Client {
    fn new(
        cloud: Cloud,
        name: &str,
        access: &Access,
        boundary: &Boundary,
    ) -> Result<Client, String> {
        let settings = Settings::read(cloud, access)?;
        let made = boundary.run(|| Client::of(cloud, name, access, &settings));
        made.map_err(|why| panicked(&why, &settings.secrets()))?
    }

    fn of(
        cloud: Cloud,
        name: &str,
        access: &Access,
        settings: &Settings,
    ) -> Result<Client, String> {
        validate::settings(settings)?;
        let endpoint = ENDPOINTS.iter().find_map(|name| settings.get(name));
        let wire = Wire::new(endpoint, settings, access.uses_metadata)?;
        let secrets = settings.secrets();
        let [store, reader] =
            [haste(), patience()].map(|retry| build(cloud, name, settings, wire.clone(), retry));
        let (store, reader) = store.zip(reader).ok_or_else(|| {
            if let Some(file) = &access.file {
                let (file, wanted) = (file.display(), cloud.usual_variables());
                return format!("{file} lacks credentials; it needs {wanted}, in lines of NAME=value");
            }
            format!(
                "there are no credentials; set {}, or name a credentials file. To use the role of this machine, allow its metadata \
                 address with ETCD_BACKUP_USE_METADATA=true",
                cloud.usual_variables()
            )
        })?;
        let explain = |why: object_store::Error| {
            let (why, usual) = (hidden(why.to_string(), &secrets), cloud.usual_variables());
            format!("{why}; check {usual}")
        };
        let (store, reader) = (store.map_err(explain)?, reader.map_err(explain)?);
        Ok(Client {
            store,
            reader,
            secrets,
        })
    }

    /// Only the cause: the errors around it have the URL, whose query may be a token.
    fn explain(&self, error: &object_store::Error) -> String {
        let causes = std::iter::successors(Some(error as &dyn Error), |error| (*error).source());
        let cause = causes.last().expect("the error itself").to_string();
        let cause = cause.replace("Server returned non-2xx status code:", "the server answers");
        hidden(cause, &self.secrets)
    }
}

/// The library panics on some values from which it can't make a URL or a header.
fn panicked(why: &contain::Panicked, secrets: &[String]) -> String {
    let why = hidden(why.to_string(), secrets);
    format!(
        "{why}; check the endpoint and the credentials, also those that a token service returns"
    )
}

fn hidden(text: String, secrets: &[String]) -> String {
    // A short one would hide parts of words, and so show itself.
    let secrets = secrets.iter().filter(|secret| secret.len() >= 6);
    secrets.fold(text, |text, secret| text.replace(secret, "[hidden]"))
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
