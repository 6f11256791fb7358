//! One small object that is replaced by compare-and-swap. The caller limits the time, and retries.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use contain::Boundary;
use object_store::path::Path;
use object_store::{GetOptions, PutMode, PutOptions, UpdateVersion};
use tokio::time::{sleep, timeout};

use crate::client::{Client, hidden};
use crate::credentials::Strictness;
use crate::failure::{Cause, Failure};
use crate::location::Cloud;
use crate::pause::Pause;
use crate::wire::SmallObject;
use crate::{Access, Location};

/// Time for the store to check the condition of a paused write, before the second write starts.
const HEAD_START: Duration = Duration::from_millis(250);
/// Longest wait for the second write. A store with a lock blocks it until the first one resumes.
const OVERTAKE_MAX: Duration = Duration::from_secs(1);

/// The content of an object at one time.
pub struct Versioned {
    pub bytes: Bytes,
    /// The condition for replacing it.
    pub version: String,
    /// Distinguishes writes of the same bytes.
    pub modified: String,
    /// Whether the bucket is known to keep every version.
    pub keeps_versions: bool,
}

/// The store's response to a conditional write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Put {
    Written,
    ConditionFailed,
    /// Not applied because of a concurrent write, although the condition may hold.
    Collided,
    /// Rejected for now, as by a rate limit. The text is the store's error.
    Busy(String),
}

/// An object, with the credentials of one moment.
pub struct ConditionalObject {
    client: Client,
    cloud: Cloud,
    path: Path,
}

impl ConditionalObject {
    /// Reads the credentials. Makes no request.
    ///
    /// # Errors
    /// The credentials are unusable, or the location is a directory.
    pub fn open(location: &Location, access: &Access, boundary: &Boundary) -> Result<Self, String> {
        let Location::Bucket {
            cloud,
            name,
            prefix,
        } = location
        else {
            return Err("a directory does not support conditional writes".into());
        };
        Ok(ConditionalObject {
            client: Client::new(*cloud, name, access, boundary, false, Strictness::Strict)?,
            cloud: *cloud,
            path: Path::parse(prefix).map_err(|why| why.to_string())?,
        })
    }

    /// Returns `None` if the object does not exist.
    ///
    /// # Errors
    /// The request failed.
    pub async fn get(&self) -> Result<Option<Versioned>, String> {
        let mut options = GetOptions::default();
        options.extensions.insert(SmallObject);
        let outcome = self.client.store.get_opts(&self.path, options).await;
        let object = match outcome.map_err(Failure::from) {
            Err(failure) if failure.cause == Some(Cause::NoSuchObject) => return Ok(None),
            outcome => outcome.map_err(|failure| self.describe(failure))?,
        };
        let meta = object.meta.clone();
        let version = match self.cloud {
            Cloud::Google => meta.version.clone(),
            Cloud::S3 | Cloud::Azure => meta.e_tag,
        };
        // Enabling versioning gives existing objects this ID.
        let id = meta.version.filter(|id| id != "null");
        let time = meta.last_modified.timestamp_millis();
        Ok(Some(Versioned {
            bytes: object
                .bytes()
                .await
                .map_err(|why| self.describe(why.into()))?,
            version: version
                .filter(|tag| !tag.is_empty())
                .ok_or("the server returned no ETag")?,
            keeps_versions: id.is_some() && !matches!(self.cloud, Cloud::Google),
            modified: format!("{time} {}", id.unwrap_or_default()),
        }))
    }

    /// A well-formed version that no object has.
    #[must_use]
    pub fn impossible_version(&self) -> &'static str {
        match self.cloud {
            Cloud::S3 => "\"00000000000000000000000000000000\"",
            Cloud::Azure => "\"0x800000000000000\"",
            Cloud::Google => "1",
        }
    }

    /// Replaces the version `expected`, or with `None` creates the object.
    ///
    /// # Errors
    /// The request failed, but may still take effect.
    pub async fn put(&self, bytes: Bytes, expected: Option<&str>) -> Result<Put, String> {
        self.send(bytes, expected, None).await
    }

    /// Sends two writes with the same condition, the second while the body of the first is
    /// incomplete. At most one succeeds if conditions are atomic.
    ///
    /// # Errors
    /// As [`ConditionalObject::put`].
    pub async fn race(
        &self,
        first: Bytes,
        second: Bytes,
        expected: Option<&str>,
    ) -> Result<[Put; 2], String> {
        let pause = Pause::default();
        let paused = async {
            let outcome = self.send(first, expected, Some(pause.clone())).await;
            // The request may have failed before the pause.
            pause.reached.notify_one();
            outcome
        };
        let overtaking = async {
            pause.reached.notified().await;
            sleep(HEAD_START).await;
            let mut write = pin!(self.send(second, expected, None));
            let early = timeout(OVERTAKE_MAX, &mut write).await;
            pause.resume.notify_one();
            match early {
                Ok(outcome) => outcome,
                Err(_) => write.await,
            }
        };
        let (paused, overtaking) = tokio::join!(paused, overtaking);
        Ok([paused?, overtaking?])
    }

    async fn send(
        &self,
        bytes: Bytes,
        expected: Option<&str>,
        pause: Option<Pause>,
    ) -> Result<Put, String> {
        let mut options = PutOptions::from(expected.map_or(PutMode::Create, |expected| {
            PutMode::Update(UpdateVersion {
                e_tag: Some(expected.into()),
                version: Some(expected.into()),
            })
        }));
        options.extensions.insert(SmallObject);
        if let Some(pause) = pause {
            options.extensions.insert(pause);
        }
        let outcome = self
            .client
            .store
            .put_opts(&self.path, bytes.into(), options);
        let Err(failure) = outcome.await.map_err(Failure::from) else {
            return Ok(Put::Written);
        };
        match failure.cause {
            Some(Cause::ConditionFailed) => Ok(Put::ConditionFailed),
            Some(Cause::NoSuchObject) if expected.is_some() => Ok(Put::ConditionFailed),
            Some(Cause::Collided) => Ok(Put::Collided),
            Some(Cause::Busy) => Ok(Put::Busy(self.describe(failure))),
            Some(Cause::ChecksumRequired) => {
                Err("the bucket requires checksums; set AWS_CHECKSUM_ALGORITHM=sha256".into())
            }
            _ => Err(self.describe(failure)),
        }
    }

    fn describe(&self, failure: Failure) -> String {
        hidden(failure.message, &self.client.secrets)
    }
}
