//! Checks passwords against bcrypt hashes, which are slow on purpose.
//!
//! A correct password is cached, so a client that sends its credentials with each request, or logs
//! in often, costs one hash. Two hashes are computed at a time, on threads of their own. A bounded
//! number of others wait, and further ones are refused. Addresses and users share the queue fairly
//! and take turns, so a client that guesses passwords cannot lock others out.
//!
//! Concurrent logins from one address with the same user and password wait for one hash, and take
//! one place. Those of different addresses run one after another, so a right password costs one hash.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use limits::fair_budget::{FairBudget, Reservation};
use limits::{Error, Overload};
use proto::error;
use sha2::{Digest as _, Sha256};
use tokio::sync::{Semaphore, watch};
use tokio::task::{AbortHandle, JoinError, JoinSet};
use transport::BoxFuture;
use transport::client_id::{ClientId, Network};

/// Hashes computed at the same time.
const AT_ONCE: usize = 2;
/// Hashes computed or waiting. At the default cost, the last one waits about ten seconds. A single
/// user of a single address gets a third of them, see [`FairBudget`].
const PLACES: usize = 384;
/// Passwords remembered. When there are more, all are forgotten.
const REMEMBERED_MAX: usize = 10_000;
/// Cost of new hashes if none is configured. Source: Go `bcrypt.DefaultCost`.
pub const COST_DEFAULT: u32 = 10;
/// Longest password in bytes. bcrypt ignores further ones.
pub const PASSWORD_BYTES_MAX: usize = 72;
/// Salt and hash that no known password has.
const NOBODY: &str = "abcdefghijklmnopqrstuuKq0n9GJFVBmVgGUGMnxHB1jF9yhQtFq";

/// A keyed digest of a stored hash and a password.
type Digest = [u8; 32];

/// The hashes that share a queue.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Lane {
    User(Network, u64),
    Address(Network),
    /// Includes the user, because all unknown users share one hash, and timing must not reveal them.
    Login(u64, Digest),
}

/// Digests of the passwords that were right.
#[derive(Default)]
struct Remembered(Mutex<BTreeSet<Digest>>);

impl Remembered {
    fn lock(&self) -> MutexGuard<'_, BTreeSet<Digest>> {
        self.0
            .lock()
            .expect("no thread panics while it holds the digests")
    }

    fn insert(&self, digest: Digest) {
        let mut digests = self.lock();
        if digests.len() >= REMEMBERED_MAX {
            digests.clear();
        }
        digests.insert(digest);
    }
}

/// A check of a password that logins wait for. It is canceled when the last of them has gone.
struct Check {
    network: Network,
    /// The user and the digest, as in [`Lane::Login`].
    login: (u64, Digest),
    result: watch::Receiver<Option<bool>>,
    task: AbortHandle,
}

impl Drop for Check {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Shared by all connection threads.
pub struct Passwords {
    /// Cost of new hashes.
    cost: u32,
    permits: Arc<Semaphore>,
    /// One place for each hash that is computed or waits for its turn.
    places: Arc<FairBudget>,
    /// Queues before `permits`, for each address and each of its users that has a place. Each
    /// admits [`AT_ONCE`] hashes, so no client has more than that ahead of another one. The queue
    /// of a login admits one.
    lanes: Mutex<BTreeMap<Lane, Weak<Semaphore>>>,
    /// The unfinished checks. Each has a place.
    checks: Mutex<Vec<Weak<Check>>>,
    /// Key of the digests in `right`, which makes them useless outside this process.
    key: [u8; 32],
    right: Arc<Remembered>,
}

impl Passwords {
    /// `cost` is that of new hashes, from 4 to 31.
    pub fn new(cost: u32) -> Self {
        Passwords {
            cost,
            permits: Arc::new(Semaphore::new(AT_ONCE)),
            places: FairBudget::new(PLACES),
            lanes: Mutex::default(),
            checks: Mutex::default(),
            key: random_key(),
            right: Arc::default(),
        }
    }

    /// Whether a password matches a stored hash. Takes equally long without a hash, so that timing
    /// does not reveal which users exist.
    ///
    /// # Errors
    /// Too many others wait.
    pub async fn check(
        &self,
        client: ClientId,
        hash: Option<&str>,
        password: &str,
    ) -> Result<bool, Error> {
        let exists = hash.is_some();
        let nobody = || format!("$2a${:02}${NOBODY}", self.cost);
        let hash = hash.map_or_else(nobody, str::to_owned);
        let digest = self.digest(&hash, password);

        let right = self.right.clone();
        let remembered = move || (right.lock().contains(&digest) && exists).then_some(true);
        if let Some(fits) = remembered() {
            return Ok(fits);
        }

        let right = self.right.clone();
        let password = password.to_owned();
        let verify = move || {
            let fits = bcrypt::verify(password, &hash).unwrap_or(false) && exists;
            // Cache it before the next login leaves the queue, even if this client has gone away.
            if fits {
                right.insert(digest);
            }
            fits
        };

        let check = self.shared_check(client, digest, remembered, verify)?;
        let mut result = check.result.clone();
        let fits = result
            .wait_for(Option::is_some)
            .await
            .map(|fits| *fits == Some(true));
        // Tasks are canceled when their thread ends.
        Ok(fits.map_err(|_| &error::STOPPED)?)
    }

    /// The check that answers this login: an equal one of its address, or else a new one. That of
    /// another address may be behind many guesses, so a login joins it only if it gets no place.
    fn shared_check(
        &self,
        client: ClientId,
        digest: Digest,
        known: impl FnOnce() -> Option<bool> + Send + 'static,
        verify: impl FnOnce() -> bool + Send + 'static,
    ) -> Result<Arc<Check>, Overload> {
        let checks = self.checks.lock();
        let mut checks = checks.expect("no thread panics while it holds the checks");
        checks.retain(|check| {
            check
                .upgrade()
                .is_some_and(|it| it.result.borrow().is_none())
        });

        let login = (client.user, digest);
        let unfinished = checks.iter().filter_map(Weak::upgrade);
        let mut equal = unfinished.filter(|check| check.login == login);
        if let Some(check) = equal.clone().find(|it| it.network == client.network) {
            return Ok(check);
        }
        let Some(place) = self.places.take(client, 1) else {
            return equal.next().ok_or(Overload::Passwords);
        };

        let turn = self.in_turn(place, self.queues(client, Some(digest)), known, verify);
        let (sender, result) = watch::channel(None);
        // A separate task, because a paused call must not block a queue.
        let task = tokio::spawn(async move {
            sender.send_replace(turn.await.ok());
        });
        let check = Arc::new(Check {
            network: client.network,
            login,
            result,
            task: task.abort_handle(),
        });
        checks.push(Arc::downgrade(&check));
        Ok(check)
    }

    /// The hash to store. `None`: the password is longer than [`PASSWORD_BYTES_MAX`].
    ///
    /// # Errors
    /// Too many others wait.
    pub async fn hash(&self, client: ClientId, password: String) -> Result<Option<String>, Error> {
        if password.len() > PASSWORD_BYTES_MAX {
            return Ok(None);
        }
        let cost = self.cost;
        let hash = move || {
            let hash = bcrypt::hash_with_result(password, cost);
            let hash = hash.expect("the cost is in range, and the system has random numbers");
            hash.format_for_version(bcrypt::Version::TwoA)
        };
        self.slow(client, hash).await.map(Some)
    }

    async fn slow<T: Send + 'static>(
        &self,
        client: ClientId,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        let place = self.places.take(client, 1).ok_or(Overload::Passwords)?;

        // Wait in a separate task, because a paused call must not block a queue. Dropping the call
        // aborts the task.
        let mut task = JoinSet::new();
        task.spawn(self.in_turn(place, self.queues(client, None), || None, work));
        let done = task.join_next().await.expect("one task");
        // Tasks are canceled when their thread ends.
        Ok(done.flatten().map_err(|_| &error::STOPPED)?)
    }

    /// Waits in the lanes, and then does `work` unless the result is `known` by then.
    fn in_turn<T: Send + 'static>(
        &self,
        place: Reservation,
        queues: Vec<Arc<Semaphore>>,
        known: impl FnOnce() -> Option<T> + Send + 'static,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> BoxFuture<'static, Result<T, JoinError>> {
        let of_all = self.permits.clone();
        Box::pin(async move {
            let mut permits = Vec::new();
            for queue in queues {
                permits.push(queue.acquire_owned().await.expect("no queue is closed"));
            }
            if let Some(result) = known() {
                return Ok(result);
            }

            permits.push(of_all.acquire_owned().await.expect("no queue is closed"));
            let done = tokio::task::spawn_blocking(move || {
                // Held until the end, even if the client goes away before.
                let _held = (place, permits);
                work()
            });
            done.await
        })
    }

    /// The lanes that a hash passes, in order. That of the login is last, so that it never waits
    /// behind the guesses from another address.
    fn queues(&self, client: ClientId, login: Option<Digest>) -> Vec<Arc<Semaphore>> {
        let lanes = self.lanes.lock();
        let mut lanes = lanes.expect("no thread panics while it holds the lanes");
        lanes.retain(|_, lane| lane.strong_count() > 0);

        let mut queue = |lane, at_once| {
            let known = lanes.entry(lane).or_default();
            let queue = known.upgrade();
            let queue = queue.unwrap_or_else(|| Arc::new(Semaphore::new(at_once)));
            *known = Arc::downgrade(&queue);
            queue
        };
        let mut queues = vec![
            queue(Lane::User(client.network, client.user), AT_ONCE),
            queue(Lane::Address(client.network), AT_ONCE),
        ];
        queues.extend(login.map(|digest| queue(Lane::Login(client.user, digest), 1)));
        queues
    }

    fn digest(&self, hash: &str, password: &str) -> Digest {
        let digest = Sha256::new().chain_update(self.key);
        let digest = digest.chain_update((hash.len() as u64).to_be_bytes());
        let digest = digest.chain_update(hash).chain_update(password);
        digest.finalize().into()
    }
}

fn random_key() -> [u8; 32] {
    machine::host::random()
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;
    use transport::listen::Remote;

    fn remote(address: &str) -> Remote {
        Remote {
            address: Some(std::net::SocketAddr::new(address.parse().unwrap(), 1)),
            ..Remote::default()
        }
    }

    fn user(remote: &Remote, user: &str) -> ClientId {
        ClientId::claimed(remote, user)
    }

    #[tokio::test]
    async fn a_right_password_is_remembered_until_its_hash_changes() {
        let passwords = Passwords::new(4);
        let client = remote("10.0.0.1");
        let ann = user(&client, "ann");
        let hash = passwords.hash(ann, "secret".into()).await;
        let hash = hash.expect("a place").expect("a hash");
        assert!(hash.starts_with("$2a$04$"), "{hash}");
        assert_eq!(passwords.check(ann, Some(&hash), "Secret").await, Ok(false));
        assert!(passwords.right.lock().is_empty());
        assert_eq!(passwords.check(ann, Some(&hash), "secret").await, Ok(true));
        assert_eq!(passwords.right.lock().len(), 1);
        // Without a place nothing can be computed, so this answer comes from memory.
        let take = || passwords.places.take(user(&client, "ann"), 1);
        let _all: Vec<_> = std::iter::from_fn(take).collect();
        assert_eq!(passwords.check(ann, Some(&hash), "secret").await, Ok(true));
        let refused = passwords.check(ann, Some(&hash), "Secret").await;
        assert_eq!(refused, Err(Overload::Passwords.into()));
    }

    #[tokio::test]
    async fn simultaneous_logins_share_one_hash_only_if_the_password_is_right() {
        let passwords = Passwords::new(4);
        let [old, new] = ["secret", "changed"].map(|text| bcrypt::hash(text, 4).expect("a hash"));
        let ann = |host: u32| user(&remote(&format!("10.0.0.{host}")), "ann");
        let logins = |hash, password| {
            let login = |n: u32| passwords.check(ann(n % 3), Some(hash), password);
            futures_util::future::join_all((0..30).map(login))
        };

        // Take the only permit back after one hash. A second hash would block its login for ever.
        passwords.permits.forget_permits(AT_ONCE);
        let allow_one_hash = async {
            for _ in 0..10 {
                tokio::task::yield_now().await;
            }
            passwords.permits.add_permits(1);
            passwords.permits.acquire().await
        };
        let both = async { tokio::join!(logins(old.as_str(), "secret"), allow_one_hash) };
        let both = tokio::time::timeout(std::time::Duration::from_secs(60), both).await;
        let (results, permit) = both.expect("one hash is enough");
        assert_eq!(results, vec![Ok(true); 30]);
        drop(permit);

        let (wrong, outdated, right) = tokio::join!(
            logins(new.as_str(), "guess"),
            logins(new.as_str(), "secret"),
            logins(new.as_str(), "changed")
        );
        assert_eq!([wrong, outdated].concat(), vec![Ok(false); 60]);
        assert_eq!(right, vec![Ok(true); 30]);
    }

    #[tokio::test]
    async fn a_burst_of_equal_logins_is_not_refused() {
        let hash = bcrypt::hash("secret", 4).expect("a hash");
        for (hosts, password) in [(1, "secret"), (1, "guess"), (2 * PLACES, "secret")] {
            let passwords = Passwords::new(4);
            let logins = (0..2 * PLACES).map(|number| {
                let host = number % hosts;
                let address = remote(&format!("10.0.{}.{}", host / 256, host % 256));
                passwords.check(user(&address, "ann"), Some(&hash), password)
            });
            let mut logins: Vec<_> = logins.map(Box::pin).collect();
            for login in &mut logins {
                assert!(futures_util::FutureExt::now_or_never(login).is_none());
            }
            let other = passwords.places.take(user(&remote("10.0.0.0"), "ann"), 100);
            assert_eq!(other.is_some(), hosts == 1, "one address takes one place");

            // The others do not depend on the login that began the check.
            drop(logins.remove(0));
            let results = futures_util::future::join_all(logins).await;
            assert_eq!(results, vec![Ok(password == "secret"); 2 * PLACES - 1]);
        }
    }

    #[tokio::test]
    async fn a_user_that_does_not_exist_has_no_password() {
        let passwords = Passwords::new(4);
        let client = remote("10.0.0.1");
        let ann = user(&client, "ann");
        let nobody = format!("$2a$04${NOBODY}");
        assert!(
            bcrypt::verify("", &nobody).is_ok(),
            "a hash that costs time"
        );
        assert_eq!(passwords.check(ann, None, "").await, Ok(false));
        assert_eq!(passwords.hash(ann, "x".repeat(73)).await, Ok(None));
        assert!(matches!(
            passwords.hash(ann, "x".repeat(72)).await,
            Ok(Some(_))
        ));
    }

    #[tokio::test]
    async fn a_client_that_guesses_keeps_nobody_else_out() {
        let passwords = Arc::new(Passwords::new(4));
        let (bad, good) = (remote("10.0.0.1"), remote("10.0.0.2"));
        let hash = passwords.hash(user(&good, "ann"), "secret".into()).await;
        let hash = hash.expect("a place").expect("a hash");
        // Nothing is computed, so the guesses fill all places that they get.
        let permits = passwords.permits.clone().acquire_many_owned(AT_ONCE as u32);
        let permits = permits.await.expect("open");
        let guesses = (0..2 * PLACES).map(|guess| {
            let (passwords, bad) = (passwords.clone(), bad.clone());
            let guess = guess.to_string();
            tokio::spawn(async move { passwords.check(user(&bad, "ann"), None, &guess).await })
        });
        let guesses: Vec<_> = guesses.collect();
        while guesses.iter().filter(|guess| guess.is_finished()).count() < PLACES {
            tokio::task::yield_now().await;
        }
        // The same user at another address, and another user at the same one.
        let users = [user(&good, "ann"), user(&bad, "bob")];
        let checks = users.map(|user| passwords.check(user, Some(&hash), "secret"));
        let checks = futures_util::future::join_all(checks);
        let (answers, ()) = tokio::join!(checks, async { drop(permits) });
        assert_eq!(answers, [Ok(true), Ok(true)]);
    }

    #[tokio::test]
    async fn another_address_or_user_overtakes_the_guesses_that_wait() {
        for (address, name) in [("10.0.0.2", "ann"), ("10.0.0.1", "bob")] {
            let passwords = Passwords::new(4);
            let (bad, good) = (remote("10.0.0.1"), remote(address));
            // One hash at a time, so that they begin in the order of the queue.
            passwords.permits.forget_permits(AT_ONCE - 1);
            let begun = Arc::new(AtomicUsize::new(0));
            let hash = |client| {
                let begun = begun.clone();
                passwords.slow(client, move || begun.fetch_add(1, Ordering::Relaxed))
            };
            let mut all: Vec<_> = (0..20).map(|_| hash(user(&bad, "ann"))).collect();
            all.push(hash(user(&good, name)));
            // None begins until all tasks have run, and stand in their queues.
            let permit = passwords.permits.acquire().await;
            let begin = async {
                for _ in 0..10 {
                    tokio::task::yield_now().await;
                }
                drop(permit);
            };
            let (all, ()) = tokio::join!(futures_util::future::join_all(all), begin);
            let before = all[20].clone().expect("a place");
            assert!(before <= 2 * AT_ONCE, "{before} guesses came first");
        }
    }

    #[tokio::test]
    async fn a_client_that_goes_away_does_not_make_room_for_more_work() {
        let passwords = Passwords::new(4);
        let client = remote("10.0.0.1");
        let (finish, finished) = std::sync::mpsc::channel::<()>();
        let work = passwords.slow(user(&client, "ann"), move || finished.recv().is_ok());
        let given_up = tokio::time::timeout(std::time::Duration::from_millis(20), work).await;
        assert!(given_up.is_err());
        assert_eq!(passwords.permits.available_permits(), AT_ONCE - 1);
        finish.send(()).expect("still at work");
        while passwords.permits.available_permits() < AT_ONCE {
            tokio::task::yield_now().await;
        }
    }
}
