//! The list of a new cluster in a discovery service, and how members fill it.
//!
//! ```text
//!  size of the cluster? --> room left? --> register --> among the first? --> wait for the others
//! ```
//! The members that registered first are the cluster. A service that does not answer is asked again,
//! with growing pauses and without an end, as by etcd. Source: upstream
//! `etcdserver/api/v2discovery/discovery.go` (3.4), `server/etcdserver/api/v3discovery/discovery.go`.

use std::time::Duration;

use backoff::Backoff;
use tokio::time::Instant;
use transport::url::Url;

/// Pauses between attempts. Source of the limit: upstream `maxExponentialRetries`.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(256)).doubling();
/// A wait for changes that ends sooner counts as one that the service refuses.
const WAIT_MIN: Duration = Duration::from_secs(1);

/// The reason why a member does not become part of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// As many members as the cluster has have registered already.
    #[error("discovery: cluster is full")]
    FullCluster,
    #[error("discovery: size key not found")]
    SizeNotFound,
    #[error("discovery: size key is bad")]
    BadSize,
    /// This member has registered before.
    #[error("discovery: found duplicate id")]
    DuplicateId,
    /// Two members have the same name.
    #[error("discovery: found duplicate name")]
    DuplicateName,
    /// The answers are none of a discovery service.
    #[error("discovery: bad discovery endpoint")]
    BadEndpoint,
    /// A member has registered something that is no URL.
    #[error("discovery: invalid {0}URL")]
    InvalidUrl(&'static str),
    /// Another answer of the service.
    #[error("{0}")]
    Other(String),
}

/// The reason why a request to the service failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RegistryError {
    /// Asking again is of no use.
    Final(Error),
    /// The service cannot be reached or cannot answer now.
    Passing(String),
}

impl From<Error> for RegistryError {
    fn from(why: Error) -> Self {
        RegistryError::Final(why)
    }
}

/// What the service holds for one token.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Registry {
    /// Members that the cluster will have.
    pub size: usize,
    pub members: Vec<Registered>,
    /// Point in the service's history that belongs to this content.
    pub index: u64,
}

/// One registration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Registered {
    /// The member's id in hexadecimal digits.
    pub id: String,
    /// `name=url`, several separated by commas.
    pub value: String,
    /// Order of the registrations.
    pub created: u64,
}

/// A discovery service and a token.
#[allow(
    async_fn_in_trait,
    reason = "only used within this process, on one thread"
)]
pub trait Service {
    /// URL and token, for the log.
    fn shown(&self) -> String;
    async fn read(&self) -> Result<Registry, RegistryError>;
    /// Registers a member. `is_repeated`: an earlier attempt may have succeeded without an answer.
    async fn register(&self, id: &str, value: &str, is_repeated: bool)
    -> Result<(), RegistryError>;
    /// Returns when something has changed after `index`. It may also return early.
    async fn changed(&self, index: u64);
}

/// The founding members with their peer URLs.
pub type Members = Vec<(String, Url)>;

/// Registers a member and waits until the cluster is complete.
///
/// # Errors
/// The service has no such list, or no place in it for this member.
pub async fn join(service: &impl Service, id: &str, value: &str) -> Result<Members, Error> {
    let registry = read(service).await?;
    if !has_place(&registry, id) {
        return Err(Error::FullCluster);
    }
    let mut attempts = Attempts::default();
    while let Err(why) = service.register(id, value, attempts.count > 0).await {
        attempts
            .pause(service, "register member itself", why)
            .await?;
    }
    tracing::info!(
        "discovery-url" = service.shown(),
        "member-id" = id,
        "registered with discovery service"
    );
    complete(service, Some(id)).await
}

/// The members of a cluster for a program that is not one of them. Waits until it is complete.
///
/// # Errors
/// The service has no such list.
pub async fn members(service: &impl Service) -> Result<Members, Error> {
    complete(service, None).await
}

async fn complete(service: &impl Service, own: Option<&str>) -> Result<Members, Error> {
    let mut reported = None;
    loop {
        let registry = read(service).await?;
        if own.is_some_and(|id| !has_place(&registry, id)) {
            return Err(Error::FullCluster);
        }
        let found = registry.members.len().min(registry.size);
        if found == registry.size {
            tracing::info!(
                "discovery-url" = service.shown(),
                "found-peers" = found,
                "found all needed peers from discovery server"
            );
            return founders(&registry.members[..found]);
        }
        if reported.replace(found) != Some(found) {
            tracing::info!(
                "discovery-url" = service.shown(),
                "found-peers" = found,
                "needed-peers" = registry.size - found,
                "found peers from discovery server; waiting for more"
            );
        }
        let begun = Instant::now();
        service.changed(registry.index).await;
        // A service that cannot wait is asked once a second.
        tokio::time::sleep_until((begun + WAIT_MIN).min(Instant::now() + WAIT_MIN)).await;
    }
}

async fn read(service: &impl Service) -> Result<Registry, Error> {
    let mut attempts = Attempts::default();
    loop {
        match service.read().await {
            Ok(mut registry) => {
                registry.members.sort_by_key(|member| member.created);
                return Ok(registry);
            }
            Err(why) => attempts.pause(service, "cluster status check", why).await?,
        }
    }
}

/// Whether a member is among the founders, or can still be.
fn has_place(registry: &Registry, id: &str) -> bool {
    let founders = registry.members.iter().take(registry.size);
    registry.members.len() < registry.size || founders.into_iter().any(|member| member.id == id)
}

pub(crate) fn founders(registered: &[Registered]) -> Result<Members, Error> {
    let mut members = Members::new();
    for one in registered {
        let before = members.len();
        for part in one.value.split(',').filter(|part| !part.is_empty()) {
            let (name, url) = part.split_once('=').ok_or(Error::InvalidUrl(""))?;
            let url = Url::parse(url).map_err(|_| Error::InvalidUrl(""))?;
            if members[..before].iter().any(|(known, _)| known == name) {
                return Err(Error::DuplicateName);
            }
            members.push((name.to_owned(), url));
        }
    }
    Ok(members)
}

/// Attempts at one request that have failed so far.
#[derive(Debug, Default)]
struct Attempts {
    count: u32,
}

impl Attempts {
    async fn pause(
        &mut self,
        service: &impl Service,
        step: &str,
        why: RegistryError,
    ) -> Result<(), Error> {
        let why = match why {
            RegistryError::Final(why) => return Err(why),
            RegistryError::Passing(why) => why,
        };
        let pause = BACKOFF.skip(self.count).pause();
        self.count += 1;
        tracing::warn!(
            url = service.shown(),
            reason = step,
            error = why,
            backoff = ?pause,
            "retry connecting to discovery service"
        );
        tokio::time::sleep(pause).await;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};

    use super::*;

    /// A service that fails so many times before each answer. Another member registers whenever
    /// somebody waits.
    struct Fake {
        registry: RefCell<Registry>,
        failures: Cell<u32>,
    }

    impl Fake {
        fn new(size: usize, members: &[(&str, &str)]) -> Self {
            let fake = Fake {
                registry: RefCell::new(Registry {
                    size,
                    ..Registry::default()
                }),
                failures: Cell::new(0),
            };
            members.iter().for_each(|(id, value)| fake.add(id, value));
            fake
        }

        fn add(&self, id: &str, value: &str) {
            let mut registry = self.registry.borrow_mut();
            registry.index += 1;
            let created = registry.index;
            // The newest first: the order of the answer does not count.
            registry.members.insert(
                0,
                Registered {
                    id: id.into(),
                    value: value.into(),
                    created,
                },
            );
        }

        fn fail(&self) -> Result<(), RegistryError> {
            match self.failures.get() {
                0 => Ok(()),
                left => {
                    self.failures.set(left - 1);
                    Err(RegistryError::Passing("gone".to_owned()))
                }
            }
        }
    }

    impl Service for Fake {
        fn shown(&self) -> String {
            "fake".to_owned()
        }

        async fn read(&self) -> Result<Registry, RegistryError> {
            self.fail()?;
            Ok(self.registry.borrow().clone())
        }

        async fn register(&self, id: &str, value: &str, _: bool) -> Result<(), RegistryError> {
            self.fail()?;
            self.add(id, value);
            Ok(())
        }

        async fn changed(&self, _: u64) {
            let count = self.registry.borrow().members.len();
            self.add(
                &format!("f{count}"),
                &format!("m{count}=http://10.0.0.{count}:2380"),
            );
            self.failures.set(1);
        }
    }

    fn shown(members: Members) -> String {
        let members = members.iter().map(|(name, url)| format!("{name}={url}"));
        members.collect::<Vec<_>>().join(",")
    }

    #[tokio::test(start_paused = true)]
    async fn members_wait_for_each_other_also_while_the_service_is_gone() {
        let service = Fake::new(3, &[("a", "a=http://10.0.0.9:2380")]);
        service.failures.set(12);
        let begun = Instant::now();
        let joined = join(&service, "b", "b=http://10.0.0.8:2380").await;
        let expected = "a=http://10.0.0.9:2380,b=http://10.0.0.8:2380,m2=http://10.0.0.2:2380";
        assert_eq!(joined.map(shown), Ok(expected.to_owned()));
        // 2, 4 … 256 seconds, four times more the last, and twice the first. Jitter takes up to a fifth.
        let seconds = begun.elapsed().as_secs();
        assert!(
            ((510 + 4 * 256) * 4 / 5..510 + 4 * 256 + 10).contains(&seconds),
            "{seconds}"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn the_first_ones_are_the_cluster() {
        let service = Fake::new(1, &[("a", "a=http://10.0.0.9:2380")]);
        let joined = join(&service, "b", "b=http://10.0.0.8:2380").await;
        assert_eq!(joined.map(shown), Err(Error::FullCluster));
        assert_eq!(
            service.registry.borrow().members.len(),
            1,
            "nothing was registered"
        );
        let found = members(&service).await;
        assert_eq!(found.map(shown), Ok("a=http://10.0.0.9:2380".to_owned()));
    }

    #[tokio::test(start_paused = true)]
    async fn nonsense_of_other_members_is_an_error() {
        for (second, expected) in [
            ("a=http://10.0.0.8:2380", Error::DuplicateName),
            ("b=nowhere", Error::InvalidUrl("")),
            ("b", Error::InvalidUrl("")),
        ] {
            let service = Fake::new(2, &[("a", "a=http://10.0.0.9:2380"), ("b", second)]);
            assert_eq!(
                members(&service).await.map(shown),
                Err(expected),
                "{second}"
            );
        }
    }
}
