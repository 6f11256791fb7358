//! Refuses the values from which `object_store` can't make a URL or a header. The library panics on them.
//! `bucket` contains that, but only a check beforehand can name the variable.

use std::path::Path;

use http::uri::PathAndQuery;

use crate::credentials::{Settings, names, parse_bool, parse_timeout};
use crate::wire::parse_server;

/// A URL has at most 64 KiB, and escapes may triple a value.
pub(crate) const VALUE_BYTES_MAX: usize = 16 << 10;

/// Ends of the names of settings, by the use of their values.
const URLS: [&str; 8] = [
    "endpoint",
    "endpoint_url",
    "endpoint_url_s3",
    "endpoint_url_sts",
    "base_url",
    "service_url",
    "full_uri",
    "authority_host",
];
const IN_URLS: [&str; 4] = ["region", "account_name", "tenant_id", "authority_id"];
const IN_HEADERS: [&str; 5] = [
    "key_id",
    "token",
    "content_type",
    "workload_host",
    "cluster_identifier",
];

const BOOLEANS: [&str; 13] = [
    "accelerate_endpoint",
    "allow_http",
    "dualstack_endpoint",
    "fabric_endpoint",
    "fips_endpoint",
    "imdsv1_fallback",
    "key_enabled",
    "s3_express",
    "skip_signature",
    "style_request",
    "unsigned_payload",
    "use_azure_cli",
    "use_emulator",
];

/// The error names the variable, and shows no value.
pub(crate) fn settings(settings: &Settings) -> Result<(), String> {
    let mut known = settings.0.iter().filter(|(name, _)| names::is_known(name));
    known.try_for_each(|(name, value)| match mistake(name, value) {
        Some(why) => Err(format!("{} {why}", name.to_ascii_uppercase())),
        None => Ok(()),
    })
}

pub(crate) fn mistake(name: &str, value: &str) -> Option<&'static str> {
    let is_among = |ends: &[&str]| ends.iter().any(|end| name.ends_with(end));
    // The library reports a file that it can't read.
    let file = Path::new(value);
    let (is_right, why) = match name {
        _ if value.len() > VALUE_BYTES_MAX => (false, "is longer than 16 KiB"),
        _ if is_among(&BOOLEANS) => (parse_bool(value).is_some(), "must be true or false"),
        "aws_s3_addressing_style" => (
            ["auto", "path", "virtual"].contains(&value),
            "(addressing_style) must be auto, path or virtual",
        ),
        "aws_signature_version" => (
            ["s3v4", "v4"].contains(&value),
            "(signature_version) must be s3v4",
        ),
        "aws_checksum_algorithm" => (
            value.parse::<object_store::aws::Checksum>().is_ok(),
            "must be sha256 or crc64nvme",
        ),
        "aws_server_side_encryption" => (
            ["AES256", "aws:kms", "aws:kms:dsse", "sse-c"].contains(&value),
            "must be AES256, aws:kms, aws:kms:dsse or sse-c",
        ),
        "aws_request_payer" => (
            value.eq_ignore_ascii_case("requester") || parse_bool(value).is_some(),
            "must be requester, true or false",
        ),
        "aws_timeout" | "google_timeout" | "azure_timeout" => {
            (parse_timeout(value).is_some(), "must look like 90s or 5m")
        }
        "aws_container_credentials_relative_uri" => (
            value.starts_with('/') && value.parse::<PathAndQuery>().is_ok(),
            "must look like /PATH",
        ),
        "aws_web_identity_token_file" => (
            file.metadata().map_or(0, |facts| facts.len()) <= VALUE_BYTES_MAX as u64,
            "names a file that is too large for a token",
        ),
        "aws_container_authorization_token_file" => (
            !machine::text_file::read(file).is_ok_and(|all| all.iter().any(u8::is_ascii_control)),
            "names a file with more than the token; it must not end in a line break",
        ),
        _ if is_among(&URLS) => (
            parse_server(value).is_some() && url::Url::parse(value).is_ok(),
            "must look like https://HOST:PORT, with a valid address and a port up to 65535",
        ),
        _ if is_among(&IN_URLS) => (
            is_name(value),
            "may have only letters, digits, '-', '_' and '.'; look for quotes, spaces or a placeholder",
        ),
        _ if is_among(&IN_HEADERS) => (
            value.bytes().all(|byte| byte.is_ascii_graphic()),
            "contains a space or an invalid character",
        ),
        _ => return None,
    };
    (!is_right).then_some(why)
}

/// Whether the text may be part of the name of a host.
pub(crate) fn is_name(text: &str) -> bool {
    let is_legal = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
    text.bytes().all(is_legal) && url::Host::parse(&format!("{text}.example")).is_ok()
}

/// Checks the answer to a request for `path`, if the library copies it into its next request: the token and
/// the role from Amazon's metadata address.
pub(crate) fn answer<'b>(path: &str, body: &'b [u8]) -> Result<&'b [u8], &'static str> {
    if !path.ends_with("/latest/api/token") && !path.ends_with("/iam/security-credentials/") {
        return Ok(body);
    }
    let word = body.trim_ascii();
    let is_legal = |byte: &u8| byte.is_ascii_alphanumeric() || b"+=,.@_-/:".contains(byte);
    let is_right = word.len() <= VALUE_BYTES_MAX && word.iter().all(is_legal);
    is_right
        .then_some(word)
        .ok_or("the metadata service did not return a token and one role")
}
