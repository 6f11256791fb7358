//! Reads and conditionally writes one record, within a timeout.
//!
//! The client is kept between requests and discarded after a failure, so that the next request
//! rereads the credentials and starts at the next endpoint. A read that fails or is unusually slow
//! is hedged on a new client. Every real write follows a read, so it gets a working connection.

mod setup;
#[cfg(test)]
mod tests;

use std::pin::pin;
use std::time::Duration;

use archive::{ConditionalObject, Put, Versioned};
use backoff::Backoff;
use client::BoxFuture;
use contain::Boundary;
use replica::witness::{REFRESH_US, Record, Stored};
use tokio::time::{Instant, sleep, timeout};

use crate::{Access, Location, credentials, etcd, record};

const TIMEOUT_MIN: Duration = Duration::from_millis(2500);
const TIMEOUT_MAX: Duration = Duration::from_secs(8);
const HEDGE_DELAY_MIN: Duration = Duration::from_millis(300);
/// Google Cloud Storage and R2 accept one write of an object per second. The first pause is at
/// least 1.1 s after jitter.
const BUSY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(1375), Duration::from_secs(2));
const BUSY_RETRIES: usize = 3;
/// Not a record, so that a store that ignores the condition cannot grant a vote afterwards.
const TEST_BODY: &str = "The store ignored the condition of a test write by Quorate.\n";

/// The longest time between two updates by a working holder: its pause, and a round of three requests.
pub const SILENCE_MAX: Duration =
    Duration::from_micros(REFRESH_US).saturating_add(TIMEOUT_MAX.saturating_mul(3));

/// The failure of an operation on the record.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("the record does not exist")]
    Missing,
    #[error("the record is corrupt: {0}")]
    Corrupt(String),
    #[error("the record belongs to another cluster")]
    Foreign,
    #[error("the record was changed concurrently")]
    Conflict,
    /// The store asks to repeat a write later.
    #[error("{0}")]
    Busy(String),
    /// A write may have been applied, or may still be.
    #[error("{0}")]
    Unavailable(String),
}

enum Client {
    Bucket(ConditionalObject),
    Etcd(Box<etcd::Key>),
}

impl Client {
    async fn put(&self, text: String, expected: Option<&str>) -> Result<Put, String> {
        match self {
            Client::Bucket(object) => object.put(text.into(), expected).await,
            Client::Etcd(key) => key.put(text.into(), expected).await,
        }
    }
}

/// The store of one witness.
pub struct Store {
    location: Location,
    access: Access,
    boundary: Boundary,
    client: Option<Client>,
    /// The endpoint that was tried first, modulo their number.
    endpoint: usize,
    timeout: Duration,
    /// The duration of the last successful read.
    latency: Duration,
    /// Some releases of Ceph return a quoted ETag, but match only an unquoted one.
    strips_quotes: bool,
    keeps_versions: bool,
}

/// A successful read.
struct Attempt {
    client: Client,
    endpoint: usize,
    latency: Duration,
    found: Option<Versioned>,
}

impl Store {
    /// Reads no file, and makes no request.
    ///
    /// # Errors
    /// The URL is invalid.
    pub fn open(url: &str, access: &Access) -> Result<Store, Error> {
        Ok(Store {
            location: Location::parse(url).map_err(Error::Unavailable)?,
            access: access.clone(),
            boundary: Boundary::new("witness"),
            client: None,
            endpoint: 0,
            timeout: TIMEOUT_MAX,
            latency: Duration::ZERO,
            strips_quotes: false,
            keeps_versions: false,
        })
    }

    /// Counts panics in this boundary.
    #[must_use]
    pub fn with_boundary(self, boundary: Boundary) -> Store {
        Store { boundary, ..self }
    }

    /// Derives the timeout from the duration of the last request, for a caller that retries.
    pub fn adapt_timeout(&mut self, last: Duration) {
        self.timeout = (3 * last).clamp(TIMEOUT_MIN, TIMEOUT_MAX);
    }

    /// # Errors
    /// [`Error::Missing`], [`Error::Corrupt`] or [`Error::Unavailable`].
    pub fn read(&mut self) -> BoxFuture<'_, Result<Stored, Error>> {
        Box::pin(async move {
            let found = self.fetch().await?;
            decode(found).inspect_err(|_| self.client = None)
        })
    }

    /// Replaces the version `expected`. With `None`, creates the record, and verifies that the
    /// store does so atomically: [`Store::probe`] cannot test that once the key exists. It waits some
    /// seconds for a busy store.
    ///
    /// # Errors
    /// [`Error::Conflict`], [`Error::Busy`] or [`Error::Unavailable`].
    pub fn write<'a>(
        &'a mut self,
        record: &'a Record,
        expected: Option<&'a str>,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            match expected {
                Some(_) => self.write_retrying(record, expected).await,
                None => match self.write_racing(record, None).await? {
                    true => Ok(()),
                    false => Err(Error::Unavailable(setup::not_atomic("If-None-Match"))),
                },
            }
        })
    }

    /// Replaces the version `expected`, for a caller that retries.
    ///
    /// # Errors
    /// As [`Store::write`].
    pub fn replace<'a>(
        &'a mut self,
        record: &'a Record,
        expected: &'a str,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(self.write_once(record, Some(expected)))
    }

    /// Sends a write whose condition cannot hold. It uses a new connection, because an idle one may
    /// be dead, or may have outlived its certificate.
    ///
    /// # Errors
    /// The store would not accept a real write either.
    pub fn test_write(&mut self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let put = async {
                let client = self.connect(None, self.endpoint).await?;
                let version = match &client {
                    Client::Bucket(object) => object.impossible_version(),
                    Client::Etcd(_) => etcd::IMPOSSIBLE_VERSION,
                };
                match client.put(TEST_BODY.into(), Some(version)).await? {
                    Put::ConditionFailed | Put::Collided => Ok(client),
                    Put::Busy(why) => Err(why),
                    Put::Written => Err("the store ignored its condition".into()),
                }
            };
            let outcome = self.bounded(Box::pin(put)).await;
            let client =
                outcome.map_err(|why| Error::Unavailable(format!("a test write failed: {why}")))?;
            self.client = Some(client);
            Ok(())
        })
    }

    /// Whether the last read has shown that the bucket keeps every version of the record.
    #[must_use]
    pub fn keeps_versions(&self) -> bool {
        self.keeps_versions
    }

    async fn write_retrying(
        &mut self,
        record: &Record,
        expected: Option<&str>,
    ) -> Result<(), Error> {
        let mut backoff = BUSY_BACKOFF;
        for _ in 0..BUSY_RETRIES {
            match self.write_once(record, expected).await {
                Err(Error::Busy(_)) => sleep(backoff.pause()).await,
                outcome => return outcome,
            }
        }
        self.write_once(record, expected).await
    }

    async fn write_once(&mut self, record: &Record, expected: Option<&str>) -> Result<(), Error> {
        let mut outcome = self.put(record, expected).await?;
        if outcome == Put::ConditionFailed && self.switch_quoting(expected).await? {
            outcome = self.put(record, expected).await?;
        }
        match outcome {
            Put::Written => Ok(()),
            Put::ConditionFailed | Put::Collided => Err(Error::Conflict),
            Put::Busy(why) => Err(Error::Busy(why)),
        }
    }

    async fn put(&mut self, record: &Record, expected: Option<&str>) -> Result<Put, Error> {
        let kept = self.client.take();
        let put = async {
            let client = self.connect(kept, self.endpoint).await?;
            let outcome = client
                .put(record::encode(record), self.condition(expected))
                .await?;
            Ok((client, outcome))
        };
        let outcome = self.bounded(Box::pin(put)).await;
        let (client, outcome) = outcome.inspect_err(|_| self.endpoint += 1)?;
        self.client = Some(client);
        Ok(outcome)
    }

    fn condition<'a>(&self, expected: Option<&'a str>) -> Option<&'a str> {
        match self.strips_quotes {
            true => expected.map(|tag| tag.trim_matches('"')),
            false => expected,
        }
    }

    /// Switches to the other form of ETags if the store has rejected the current one. Returns whether
    /// it did. A correct store never gets an unquoted ETag, which it might ignore as malformed.
    async fn switch_quoting(&mut self, rejected: Option<&str>) -> Result<bool, Error> {
        let Some(tag) = rejected.filter(|tag| tag.starts_with('"')) else {
            return Ok(false);
        };
        let is_current = self.fetch().await?.is_some_and(|now| now.version == tag);
        self.strips_quotes ^= is_current;
        Ok(is_current)
    }

    async fn fetch(&mut self) -> Result<Option<Versioned>, Error> {
        let kept = self.client.take();
        let outcome = self.bounded(Box::pin(self.hedged(kept))).await;
        let attempt = outcome.inspect_err(|_| self.endpoint += 1)?;
        self.client = Some(attempt.client);
        (self.endpoint, self.latency) = (attempt.endpoint, attempt.latency);
        self.keeps_versions = attempt
            .found
            .as_ref()
            .is_some_and(|found| found.keeps_versions);
        Ok(attempt.found)
    }

    async fn hedged(&self, kept: Option<Client>) -> Result<Attempt, String> {
        let has_several = matches!(&self.location, Location::Etcd { hosts, .. } if hosts.len() > 1);
        let has_alternative = kept.is_some() || has_several;
        let mut first = pin!(self.attempt(kept, self.endpoint));
        if !has_alternative {
            return first.await;
        }
        let mut second = pin!(self.attempt(None, self.endpoint + 1));
        let (outcome, other) =
            match timeout(HEDGE_DELAY_MIN.max(2 * self.latency), &mut first).await {
                Ok(outcome) => (outcome, second),
                Err(_) => tokio::select! {
                    outcome = &mut first => (outcome, second),
                    outcome = &mut second => (outcome, first),
                },
            };
        match outcome {
            Ok(attempt) => Ok(attempt),
            Err(_) => other.await,
        }
    }

    async fn attempt(&self, kept: Option<Client>, endpoint: usize) -> Result<Attempt, String> {
        let mut client = self.connect(kept, endpoint).await?;
        let begun = Instant::now();
        let found = match &mut client {
            Client::Bucket(object) => object.get().await?,
            Client::Etcd(key) => key.get().await?,
        };
        Ok(Attempt {
            client,
            endpoint,
            latency: begun.elapsed(),
            found,
        })
    }

    async fn connect(&self, kept: Option<Client>, endpoint: usize) -> Result<Client, String> {
        match (kept, &self.location) {
            (Some(client), _) => Ok(client),
            (None, Location::Bucket(location)) => {
                ConditionalObject::open(location, &self.access, &self.boundary)
                    .map(Client::Bucket)
                    .map_err(|why| why.replace("ETCD_BACKUP_", "ETCD_WITNESS_"))
            }
            (None, Location::Etcd { hosts, key }) => {
                let mut options = credentials::options(hosts, self.access.file.as_deref())?;
                options.endpoints.rotate_left(endpoint % hosts.len());
                // The login must time out first, because only its error names the cause.
                options.dial_timeout = self.timeout * 2 / 3;
                Ok(Client::Etcd(Box::new(etcd::Key::open(options, key).await?)))
            }
        }
    }

    /// Turns a timeout or a panic into an error.
    async fn bounded<T>(&self, work: impl Future<Output = Result<T, String>>) -> Result<T, Error> {
        let outcome = match timeout(self.timeout, self.boundary.run_async(work)).await {
            Ok(Ok(outcome)) => outcome,
            // The panic's message may quote a credential.
            Ok(Err(_)) => Err("internal error; see the member's log".into()),
            Err(_) => Err(format!("no response within {:.1?}", self.timeout)),
        };
        outcome.map_err(Error::Unavailable)
    }
}

fn decode(found: Option<Versioned>) -> Result<Stored, Error> {
    let Versioned {
        bytes,
        version,
        modified,
        ..
    } = found.ok_or(Error::Missing)?;
    let record = record::decode(&bytes).map_err(|why| Error::Corrupt(why.into()))?;
    Ok(Stored {
        record,
        version,
        modified,
    })
}
