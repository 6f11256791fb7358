//! Builds the `object_store` client of a bucket from its settings.

use contain::Boundary;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as S3};
use object_store::azure::{AzureConfigKey as Azure, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey as Google};
use object_store::list::PaginatedListStore;
use object_store::{ObjectStore, RetryConfig};

use crate::credentials::{Settings, Strictness, names};
use crate::location::Cloud;
use crate::wire::Wire;
use crate::{Access, s3, validate};

pub(crate) trait Objects: ObjectStore + PaginatedListStore {}

impl<T: ObjectStore + PaginatedListStore> Objects for T {}

/// The library's client, with the credentials of one moment.
pub(crate) struct Client {
    pub(crate) store: Box<dyn Objects>,
    pub(crate) secrets: Vec<String>,
    pub(crate) warning: Option<&'static str>,
}

/// Gives a builder the settings that it knows.
macro_rules! configured {
    ($builder:expr, $settings:expr, $wire:expr) => {{
        let known = $settings
            .0
            .iter()
            .filter_map(|(name, value)| Some((name.parse().ok()?, value)));
        let builder = known.fold($builder, |builder, (key, value)| {
            builder.with_config(key, value)
        });
        // `bucket` retries, because the library does not look at error codes.
        let retry = RetryConfig {
            max_retries: 0,
            ..RetryConfig::default()
        };
        builder.with_http_connector($wire).with_retry(retry)
    }};
}

/// `None`: there are no credentials, so the library would ask the metadata address.
fn build(
    cloud: Cloud,
    name: &str,
    settings: &Settings,
    wire: Wire,
) -> Option<object_store::Result<Box<dyn Objects>>> {
    fn boxed(store: impl Objects) -> Box<dyn Objects> {
        Box::new(store)
    }
    let uses_metadata = wire.uses_metadata;
    match cloud {
        Cloud::S3 => {
            let builder = configured!(AmazonS3Builder::new(), settings, wire);
            let has = |key| builder.get_config_value(&key).is_some();
            let has_own = has(S3::AccessKeyId)
                || has(S3::SecretAccessKey)
                || has(S3::WebIdentityTokenFile) && has(S3::RoleArn);
            let has_container =
                has(S3::ContainerCredentialsFullUri) || has(S3::ContainerCredentialsRelativeUri);
            let uses_metadata =
                uses_metadata && (has_container || !settings.is_on("aws_ec2_metadata_disabled"));
            // Objects go one by one, and not every server has the request for many.
            let builder = builder.with_config(S3::DisableBulkDelete, "true");
            (has_own || uses_metadata).then(|| builder.with_bucket_name(name).build().map(boxed))
        }
        Cloud::Google => {
            // In a batch, a missing object cannot be told from a server without that route.
            let builder = GoogleCloudStorageBuilder::new().with_disable_bulk_delete(true);
            let builder = configured!(builder, settings, wire);
            let has = |key| builder.get_config_value(&key).is_some();
            let has_own = has(Google::ServiceAccount)
                || has(Google::ServiceAccountKey)
                || settings.has("google_bearer_token")
                || has(Google::ApplicationCredentials);
            (has_own || uses_metadata).then(|| builder.with_bucket_name(name).build().map(boxed))
        }
        Cloud::Azure => {
            let builder = configured!(MicrosoftAzureBuilder::new(), settings, wire);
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
        needs_checksum: bool,
        strictness: Strictness,
    ) -> Result<Client, String> {
        let mut settings = Settings::read(cloud, access, strictness)?;
        validate::settings(&settings)?;
        names::check_support(&settings, access)?;
        if cloud == Cloud::S3 {
            s3::resolve(&mut settings, name)?;
        }
        if needs_checksum && !settings.has("aws_checksum_algorithm") {
            settings.set("aws_checksum_algorithm", "sha256");
        }
        let made = boundary.run(|| Client::of(cloud, name, access, &settings));
        made.map_err(|why| panicked(&why, &settings.secrets()))?
    }

    fn of(
        cloud: Cloud,
        name: &str,
        access: &Access,
        settings: &Settings,
    ) -> Result<Client, String> {
        let wire = Wire::new(cloud, settings, access.uses_metadata)?;
        let secrets = settings.secrets();
        let store = build(cloud, name, settings, wire).ok_or_else(|| {
            if access.uses_metadata {
                return "AWS_EC2_METADATA_DISABLED is set, and there are no other credentials"
                    .to_owned();
            }
            if let Some(file) = &access.file {
                let (file, wanted) = (file.display(), cloud.usual_variables());
                return format!("{file} has no credentials; expected {wanted} as NAME=value lines");
            }
            format!(
                "no credentials found; set {}, or specify a credentials file. To use this \
                 machine's role, allow the metadata service with ETCD_BACKUP_USE_METADATA=true",
                cloud.usual_variables()
            )
        })?;
        let explain = |why: object_store::Error| {
            let (why, usual) = (hidden(why.to_string(), &secrets), cloud.usual_variables());
            format!("{why}; check {usual}")
        };
        let store = store.map_err(explain)?;
        Ok(Client {
            store,
            secrets,
            warning: s3::warning(settings),
        })
    }
}

/// The library panics on some values from which it can't make a URL or a header.
pub(crate) fn panicked(why: &contain::Panicked, secrets: &[String]) -> String {
    let why = hidden(why.to_string(), secrets);
    format!("{why}; check the endpoint and the credentials, including those from a token service")
}

pub(crate) fn hidden(text: String, secrets: &[String]) -> String {
    // A short one would hide parts of words, and so show itself.
    let secrets = secrets.iter().filter(|secret| secret.len() >= 6);
    secrets.fold(text, |text, secret| text.replace(secret, "[hidden]"))
}
