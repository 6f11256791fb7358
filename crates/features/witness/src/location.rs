//! The URL of a witness.

use std::fmt;

use client::Endpoint;

const URL_BYTES_MAX: usize = 1024;
const FORMS: &str = "use s3://BUCKET/KEY, gs://BUCKET/KEY, az://CONTAINER/KEY or \
    etcd://HOST:PORT[,HOST:PORT]/KEY; set credentials, TLS and an S3 server's address in each \
    member's --witness-credentials-file";

/// The place of a record. It has no secret, so it may be replicated and logged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Location {
    Bucket(archive::Location),
    Etcd {
        /// `host:port`, in lower case.
        hosts: Vec<String>,
        /// With the leading slash.
        key: String,
    },
}

impl Location {
    /// # Errors
    /// The cause. It never repeats the text, which may have a password.
    pub fn parse(text: &str) -> Result<Location, String> {
        let invalid = |why: &str| format!("the witness URL {why}; {FORMS}");
        let text = text.trim();
        if text.contains(['@', '?', '#']) {
            return Err(invalid("must not contain credentials or parameters"));
        }
        if text.contains(|c: char| c.is_control() || c.is_whitespace()) {
            return Err(invalid("must not contain spaces or control characters"));
        }
        let (scheme, rest) = text.split_once("://").unwrap_or_default();
        let (hosts, key) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let location = match scheme.to_ascii_lowercase().as_str() {
            "etcd" => {
                let hosts: Option<_> = hosts.split(',').map(host_port).collect();
                let hosts = hosts.filter(|_| !rest.contains("://"));
                let hosts = hosts.ok_or_else(|| invalid("has an invalid host or port"))?;
                Location::Etcd {
                    hosts,
                    key: key.to_owned(),
                }
            }
            "s3" | "gs" | "gcs" | "az" | "azure" => Location::Bucket(
                archive::Location::parse(text)
                    .map_err(|_| invalid("has an invalid bucket or key"))?,
            ),
            _ => return Err(invalid("has an unsupported scheme")),
        };
        if key.trim_matches('/').is_empty() {
            return Err(invalid("has no key"));
        }
        let fits = location.to_string().len() <= URL_BYTES_MAX;
        fits.then_some(location)
            .ok_or_else(|| invalid("is too long"))
    }
}

/// Normalizes `host` or `host:port`.
pub(crate) fn host_port(text: &str) -> Option<String> {
    let parts = text.rsplit_once(':').filter(|_| !text.ends_with(']'));
    let (host, port) = parts.unwrap_or((text, "2379"));
    let address = format!(
        "{}:{}",
        host.to_ascii_lowercase(),
        port.parse::<u16>().ok()?
    );
    let is_legal = |byte: u8| byte.is_ascii_alphanumeric() || b"-._[:]".contains(&byte);
    Endpoint::parse(&format!("http://{address}")).ok()?;
    (!host.is_empty() && host.bytes().all(is_legal)).then_some(address)
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Location::Bucket(location) => location.fmt(f),
            Location::Etcd { hosts, key } => write!(f, "etcd://{}{key}", hosts.join(",")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_normalized_and_errors_repeat_no_secret() {
        for (text, expected) in [
            (" S3://bucket//a/b/\r\n", "s3://bucket/a/b"),
            (
                "etcd://A:1,b,[::1]/Shop/17",
                "etcd://a:1,b:2379,[::1]:2379/Shop/17",
            ),
        ] {
            assert_eq!(Location::parse(text).unwrap().to_string(), expected);
        }
        for (text, cause) in [
            ("etcd://root:secret@a/k", "must not contain credentials"),
            ("s3://b/k?token=secret", "must not contain credentials"),
            ("etcd://root:secret/k", "invalid host"),
            ("etcd:///secret", "invalid host"),
            ("etcd://https://secret/k", "invalid host"),
            ("etcd://secret:2379", "no key"),
            ("s3://secret/", "no key"),
            ("s3://b/../secret", "invalid bucket"),
            ("file:///secret", "unsupported scheme"),
            ("secret", "unsupported scheme"),
            (&format!("etcd://a/{}", "secret".repeat(200)), "too long"),
        ] {
            let why = Location::parse(text).unwrap_err();
            assert!(
                why.contains(cause) && !why.contains("secret"),
                "{text}: {why}"
            );
        }
    }
}
