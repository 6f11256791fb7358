//! Builds the `object_store` client of a bucket from its settings.

use std::error::Error;
use std::time::Duration;

use contain::Boundary;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as S3};
use object_store::azure::{AzureConfigKey as Azure, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey as Google};
use object_store::list::PaginatedListStore;
use object_store::{BackoffConfig, ObjectStore, RetryConfig};

use crate::credentials::Settings;
use crate::location::Cloud;
use crate::wire::Wire;
use crate::{Access, validate};

/// The variables that name another server than the cloud's own.
const ENDPOINTS: [&str; 6] = [
    "aws_endpoint_url_s3",
    "aws_endpoint_url",
    "aws_endpoint",
    "google_base_url",
    "azure_storage_endpoint",
    "azure_endpoint",
];

pub(crate) trait Objects: ObjectStore + PaginatedListStore {}

impl<T: ObjectStore + PaginatedListStore> Objects for T {}

/// The library's client, with the credentials of one moment.
pub(crate) struct Client {
    pub(crate) store: Box<dyn Objects>,
    /// The same with [`patience`].
    pub(crate) reader: Box<dyn Objects>,
    pub(crate) secrets: Vec<String>,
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
    pub(crate) fn new(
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
    pub(crate) fn explain(&self, error: &object_store::Error) -> String {
        let causes = std::iter::successors(Some(error as &dyn Error), |error| (*error).source());
        let cause = causes.last().expect("the error itself").to_string();
        let cause = cause.replace("Server returned non-2xx status code:", "the server answers");
        hidden(cause, &self.secrets)
    }
}

/// The library panics on some values from which it can't make a URL or a header.
pub(crate) fn panicked(why: &contain::Panicked, secrets: &[String]) -> String {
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
