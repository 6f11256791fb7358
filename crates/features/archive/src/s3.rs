//! Derives the S3 settings that AWS's tools derive and `object_store` does not.

use url::Url;

use crate::credentials::Settings;

const AMAZON: [&str; 4] = [
    ".amazonaws.com",
    ".amazonaws.com.cn",
    ".amazonaws.eu",
    ".api.aws",
];
/// Alibaba and Tencent reject path-style requests.
const VIRTUAL_ONLY: [&str; 2] = [".aliyuncs.com", ".myqcloud.com"];
const VIRTUAL_HOSTED: &str = "aws_virtual_hosted_style_request";

/// `settings` must have passed [`crate::validate::settings`].
pub(crate) fn resolve(settings: &mut Settings, bucket: &str) -> Result<(), String> {
    sts_endpoint(settings);
    bucket_endpoint(settings, bucket)?;
    encryption(settings)
}

/// For resolved settings. Obeying this one would change the host that existing backups go to.
pub(crate) fn warning(settings: &Settings) -> Option<&'static str> {
    let is_ignored = settings.flag("aws_s3_force_path_style") == Some(false)
        && settings.flag(VIRTUAL_HOSTED) == Some(false);
    is_ignored.then_some(
        "AWS_S3_FORCE_PATH_STYLE=false has no effect; remove it, or set \
         AWS_S3_ADDRESSING_STYLE=virtual for virtual-hosted requests",
    )
}

fn amazon_endpoint(settings: &Settings, service: &str) -> String {
    let region = settings
        .first(&["aws_region", "aws_default_region"])
        .unwrap_or("us-east-1");
    let domain = match region.split('-').next() {
        Some("cn") => "amazonaws.com.cn",
        _ => "amazonaws.com",
    };
    format!("https://{service}.{region}.{domain}")
}

fn is_below(url: &str, domains: &[&str]) -> bool {
    let is_listed = |host: &str| domains.iter().any(|domain| host.ends_with(domain));
    Url::parse(url).is_ok_and(|url| url.domain().is_some_and(is_listed))
}

/// A token for another server must not go to Amazon. Amazon's own S3 hosts do not serve STS.
fn sts_endpoint(settings: &mut Settings) {
    let common = settings
        .first(&["aws_endpoint_url", "aws_endpoint"])
        .filter(|url| !is_below(url, &AMAZON));
    let given = settings.get("aws_endpoint_url_sts").or(common);
    let endpoint = given.map_or_else(|| amazon_endpoint(settings, "sts"), str::to_owned);
    settings.set("aws_endpoint_url_sts", &endpoint);
}

fn bucket_endpoint(settings: &mut Settings, bucket: &str) -> Result<(), String> {
    let given = settings.first(&["aws_endpoint_url_s3", "aws_endpoint_url", "aws_endpoint"]);
    if given.is_none() && settings.is_on("aws_s3_express") {
        return Ok(());
    }
    let endpoint = given.map_or_else(|| amazon_endpoint(settings, "s3"), str::to_owned);
    let mut url = Url::parse(&endpoint).map_err(|why| format!("AWS_REGION is invalid: {why}"))?;
    let forced = settings.is_on("aws_s3_force_path_style").then_some("path");
    let style = settings.get("aws_s3_addressing_style").or(forced);
    let is_virtual = match (style, settings.flag(VIRTUAL_HOSTED)) {
        (Some("virtual"), Some(false)) | (Some("path"), Some(true)) => {
            return Err(
                "AWS_S3_ADDRESSING_STYLE contradicts AWS_VIRTUAL_HOSTED_STYLE_REQUEST; remove one"
                    .to_owned(),
            );
        }
        (Some("virtual"), _) | (_, Some(true)) => true,
        (Some("path"), _) | (_, Some(false)) => false,
        // With the bucket in both host and path, the path is part of the existing objects' keys.
        _ => is_below(&endpoint, &VIRTUAL_ONLY) && !begins_with(&url, bucket),
    };
    let has_bucket = match is_below(&endpoint, &VIRTUAL_ONLY) {
        true => begins_with(&url, bucket),
        // The library's variable means that the endpoint is the bucket's own, perhaps an alias.
        false => given.is_some() && settings.is_on(VIRTUAL_HOSTED),
    };
    if is_virtual && !has_bucket {
        let host = url.domain().map(|domain| format!("{bucket}.{domain}"));
        host.and_then(|host| url.set_host(Some(&host)).ok())
            .ok_or("AWS_S3_ADDRESSING_STYLE is virtual, so the endpoint needs a host name, not an IP address")?;
    }
    settings.set("aws_endpoint_url_s3", url.as_str().trim_end_matches('/'));
    settings.set(VIRTUAL_HOSTED, &is_virtual.to_string());
    Ok(())
}

fn begins_with(url: &Url, bucket: &str) -> bool {
    url.domain()
        .is_some_and(|host| host.starts_with(&format!("{bucket}.")))
}

/// The library ignores a key that does not match the encryption type.
fn encryption(settings: &mut Settings) -> Result<(), String> {
    const TYPE: &str = "aws_server_side_encryption";
    if settings.has("aws_sse_kms_key_id") && !settings.has(TYPE) {
        settings.set(TYPE, "aws:kms");
    }
    for (name, needed) in [
        ("aws_sse_kms_key_id", "aws:kms"),
        ("aws_sse_bucket_key_enabled", "aws:kms"),
        ("aws_sse_customer_key_base64", "sse-c"),
    ] {
        if settings.is_on(name)
            && !settings
                .get(TYPE)
                .is_some_and(|kind| kind.starts_with(needed))
        {
            return Err(format!(
                "{} needs AWS_SERVER_SIDE_ENCRYPTION={needed}",
                name.to_ascii_uppercase()
            ));
        }
    }
    if settings.get(TYPE) == Some("sse-c") && !settings.has("aws_sse_customer_key_base64") {
        return Err(
            "AWS_SERVER_SIDE_ENCRYPTION is sse-c, which needs AWS_SSE_CUSTOMER_KEY_BASE64"
                .to_owned(),
        );
    }
    Ok(())
}
