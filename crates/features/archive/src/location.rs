//! The URL of a repository.

use std::fmt;
use std::path::PathBuf;

use percent_encoding::percent_decode_str;

use crate::validate;

/// The clouds allow this much for the whole name of an object.
const NAME_BYTES_MAX: usize = 1024;
const FORMS: &str = "use file:///PATH, s3://BUCKET/PATH, gs://BUCKET/PATH or az://CONTAINER/PATH";

/// A kind of bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cloud {
    S3,
    Google,
    Azure,
}

/// The place of a repository. It has no secret, so it may be printed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Location {
    Directory(PathBuf),
    Bucket {
        cloud: Cloud,
        name: String,
        /// Without a slash at either end.
        prefix: String,
    },
}

impl Location {
    /// Reads a URL, or the path of a folder.
    ///
    /// # Errors
    /// The cause. It never repeats the text, which may have a password.
    pub fn parse(text: &str) -> Result<Location, String> {
        let text = text.trim();
        if text.is_empty() || text.contains(char::is_control) {
            return Err(format!("invalid URL; {FORMS}"));
        }
        let is_word = |scheme: &str| scheme.bytes().all(|b| b.is_ascii_alphanumeric());
        let Some((scheme, rest)) = text.split_once(':').filter(|(scheme, _)| is_word(scheme))
        else {
            return Ok(Location::Directory(text.into()));
        };
        let cloud = match scheme.to_ascii_lowercase().as_str() {
            "file" => return folder(rest),
            "s3" => Cloud::S3,
            "gs" | "gcs" => Cloud::Google,
            "az" | "azure" => Cloud::Azure,
            "http" | "https" => {
                return Err(
                    "for an S3-compatible server, use s3://BUCKET/PATH and set its address \
                            in AWS_ENDPOINT_URL"
                        .to_owned(),
                );
            }
            _ => return Err(format!("unsupported URL scheme; {FORMS}")),
        };
        if rest.contains(['@', '?', '#', ':']) {
            return Err("the URL takes only a bucket and a path; set credentials, region and endpoint in \
                        variables such as AWS_ACCESS_KEY_ID and AWS_ENDPOINT_URL, or in the credentials file"
                .to_owned());
        }
        let rest = rest.strip_prefix("//").unwrap_or("/");
        let (name, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        if !name.starts_with(|c: char| c.is_ascii_alphanumeric()) || !validate::is_name(name) {
            return Err(format!("the URL has no bucket name; {FORMS}"));
        }
        if rest.len() > NAME_BYTES_MAX {
            return Err("the URL is too long for a bucket".to_owned());
        }
        let folders: Vec<&str> = prefix.split('/').filter(|f| !f.is_empty()).collect();
        if folders.iter().any(|folder| matches!(*folder, "." | "..")) {
            return Err("a bucket path segment cannot be . or ..".to_owned());
        }
        Ok(Location::Bucket {
            cloud,
            name: name.to_owned(),
            prefix: folders.join("/"),
        })
    }
}

/// `rest` follows `file:`. Source: RFC 8089.
fn folder(rest: &str) -> Result<Location, String> {
    let path = rest.strip_prefix("//").unwrap_or(rest);
    let path = path.strip_prefix("localhost").unwrap_or(path);
    if !path.starts_with('/') {
        return Err("expected an absolute path after three slashes: file:///mnt/backup".to_owned());
    }
    let decoded = percent_decode_str(path).decode_utf8();
    let path = decoded.ok().filter(|path| !path.contains(char::is_control));
    let path = path.ok_or("invalid percent-encoding in the URL; use %25 for a literal %")?;
    Ok(Location::Directory(path.into_owned().into()))
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Location::Directory(path) if path.is_relative() => path.display().fmt(f),
            Location::Directory(path) => write!(f, "file://{}", path.display()),
            Location::Bucket {
                cloud,
                name,
                prefix,
            } => {
                let scheme = match cloud {
                    Cloud::S3 => "s3",
                    Cloud::Google => "gs",
                    Cloud::Azure => "az",
                };
                write!(f, "{scheme}://{name}/{prefix}")
            }
        }
    }
}
