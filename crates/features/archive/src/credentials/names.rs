//! Sorts settings into obeyed, rejected and irrelevant. A setting that would change the destination,
//! the identity or the encryption of backups is never ignored. `docs/operate/backup-storage.md` has the rules.
//!
//! The tables omit the cloud's prefix. A trailing `*` matches any suffix.

use object_store::aws::AmazonS3ConfigKey;
use object_store::azure::AzureConfigKey;
use object_store::gcp::GoogleConfigKey;

use super::{Access, PROXY_NAMES, Settings};
use crate::read_text;

/// Read by this crate, rather than by the library.
const OWN: &[&str] = &[
    "ca_bundle",
    "config_file",
    "ec2_metadata_disabled",
    "profile",
    "s3_addressing_style",
    "s3_force_path_style",
    "shared_credentials_file",
    "signature_version",
];

/// Rejected unless false, each with its alternative.
const UNSUPPORTED: [(&[&str], &str); 6] = [
    (
        &[
            "use_fips_endpoint",
            "use_dualstack_endpoint",
            "use_accelerate_endpoint",
            "services",
            "ignore_configured_endpoint_urls",
        ],
        "set the endpoint in AWS_ENDPOINT_URL_S3",
    ),
    (
        &["allow_invalid_certificates", "disable_system_certificates"],
        "add the server's CA to the system trust store, or for S3 set AWS_CA_BUNDLE",
    ),
    (&["proxy_*"], "use HTTPS_PROXY and NO_PROXY"),
    (
        &["storage_class", "acl", "object_lock_*"],
        "configure that on the bucket",
    ),
    (
        &["source_profile", "credential_source"],
        "a role can be assumed only with AWS_WEB_IDENTITY_TOKEN_FILE",
    ),
    (&["http2_only"], "requests use HTTP/1.1"),
];

/// The unsupported settings that concern neither the destination nor encryption.
const HARMLESS: &[&str] = &[
    "storage_class",
    "acl",
    "object_lock_*",
    "http2_only",
    "allow_invalid_certificates",
];

/// The same for supported settings with an invalid value.
const TUNING: &[&str] = &[
    "signature_version",
    "checksum_algorithm",
    "request_payer",
    "timeout",
    "unsigned_payload",
    "default_content_type",
    "imdsv1_fallback",
];

const CRITICAL_WORDS: [&str; 15] = [
    "crypt",
    "server_side",
    "_sse",
    "kms",
    "customer",
    "ssl",
    "tls",
    "_end",
    "point",
    "_ur",
    "host",
    "region",
    "bucket",
    "account",
    "proxy",
];

/// Unsupported sources of credentials. An explicit key takes precedence, as in the clouds' tools.
const PROVIDERS: &[&str] = &[
    "credential_process",
    "sso_*",
    "container_authorization_token",
    "storage_connection_string",
];

/// Other tools keep these in the same files. They do not affect backups.
const IRRELEVANT: &[&str] = &[
    "account_id*",
    "cli_*",
    "cloud_*",
    "credential_expiration",
    "default_output",
    "defaults_mode",
    "duration_seconds",
    "etcd_*",
    "expir*",
    "granted_*",
    "max_*",
    "mfa_serial",
    "multipart_*",
    "output",
    "pager",
    "payload_signing_enabled",
    "preferred_transfer_client",
    "project*",
    "request_checksum_calculation",
    "resource_group",
    "response_checksum_validation",
    "retry_mode",
    "s3_bucket*",
    "sdk_*",
    "security_token",
    "session_expiration",
    "sts_regional_endpoints",
    "subscription_id",
    "tcp_keepalive",
    "toolkit_*",
    "type",
    "x_*",
];

/// Without its second setting, the library skips a source of credentials and uses the machine's role.
const PAIRS: [[&str; 2]; 3] = [
    ["aws_role_arn", "aws_web_identity_token_file"],
    ["aws_web_identity_token_file", "aws_role_arn"],
    [
        "aws_container_credentials_full_uri",
        "aws_container_authorization_token_file",
    ],
];

fn is_among(name: &str, patterns: &[&str]) -> bool {
    let (_, name) = name.split_once('_').unwrap_or_default();
    patterns.iter().any(|pattern| {
        pattern
            .strip_suffix('*')
            .map_or(name == *pattern, |start| name.starts_with(start))
    })
}

/// Whether the setting is either obeyed or rejected.
pub(crate) fn is_known(name: &str) -> bool {
    name.parse::<AmazonS3ConfigKey>().is_ok()
        || name.parse::<AzureConfigKey>().is_ok()
        || name.parse::<GoogleConfigKey>().is_ok()
        || PROXY_NAMES.contains(&name)
        || is_among(name, OWN)
        || is_among(name, PROVIDERS)
        || UNSUPPORTED.iter().any(|(names, _)| is_among(name, names))
}

pub(super) fn is_irrelevant(name: &str) -> bool {
    is_among(name, IRRELEVANT)
}

/// Whether an unknown name may concern the destination or encryption.
pub(super) fn may_be_critical(name: &str) -> bool {
    CRITICAL_WORDS.iter().any(|word| name.contains(word))
}

/// Removes the rejected settings without which the same data still goes to the same place.
pub(super) fn drop_harmless(settings: &mut Settings) {
    let has_key = settings.has("aws_access_key_id");
    settings.0.retain(|name, value| {
        let is_harmless = is_among(name, HARMLESS)
            || has_key && is_among(name, &["source_profile", "credential_source"])
            || is_among(name, TUNING) && crate::validate::mistake(name, value).is_some();
        !is_harmless
    });
}

/// Rejects the first setting that would otherwise be ignored.
pub(crate) fn check_support(settings: &Settings, access: &Access) -> Result<(), String> {
    let keys = [
        "aws_access_key_id",
        "azure_storage_account_key",
        "azure_storage_sas_token",
    ];
    let has_key = settings.first(&keys).is_some();
    let has_role = settings.has("aws_role_arn");
    for (name, value) in settings.0.iter().filter(|(name, _)| settings.is_on(name)) {
        let unsupported = UNSUPPORTED.iter().find(|(names, _)| is_among(name, names));
        let unpaired = PAIRS
            .iter()
            .find(|[one, other]| one == name && !settings.has(other));
        let why = match (unsupported, unpaired) {
            _ if is_satisfied(name, value, settings) => continue,
            (Some((_, advice)), _) => format!("is not supported; {advice}"),
            _ if has_key => continue,
            (_, Some([_, other])) => format!("needs {}", other.to_ascii_uppercase()),
            _ if is_among(name, PROVIDERS) => "is not supported; put a key into the credentials file".to_owned(),
            _ if name.starts_with("aws_container_credentials_") && !has_role && !access.uses_metadata => {
                "names a metadata service (EKS Pod Identity or ECS); allow it with ETCD_BACKUP_USE_METADATA=true".to_owned()
            }
            _ if is_google_federation(name, value) => {
                "has an unsupported type (external_account or impersonated_service_account); use a service account key, \
                 or on GKE and GCE set ETCD_BACKUP_USE_METADATA=true instead".to_owned()
            }
            _ => continue,
        };
        return Err(format!("{} {why}", name.to_ascii_uppercase()));
    }
    Ok(())
}

/// Whether an unsupported setting asks for the default, or an explicit endpoint overrides it.
fn is_satisfied(name: &str, value: &str, settings: &Settings) -> bool {
    match name {
        "aws_storage_class" => value.eq_ignore_ascii_case("standard"),
        "aws_acl" => value == "private",
        "aws_use_fips_endpoint"
        | "aws_use_dualstack_endpoint"
        | "aws_use_accelerate_endpoint"
        | "aws_services" => settings
            .first(&["aws_endpoint_url_s3", "aws_endpoint_url"])
            .is_some(),
        _ => false,
    }
}

fn is_google_federation(name: &str, value: &str) -> bool {
    let key = match name {
        "google_service_account_key" => value.to_owned(),
        // The library reports a file that it cannot read.
        "google_application_credentials"
        | "google_service_account"
        | "google_service_account_path" => read_text(value.as_ref()).unwrap_or_default(),
        _ => return false,
    };
    key.contains("\"external_account") || key.contains("\"impersonated_service_account\"")
}
