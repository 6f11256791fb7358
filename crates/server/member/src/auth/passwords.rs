//! Checks passwords against bcrypt hashes, which are slow on purpose.
//!
//! A password that was right is remembered, so a client that sends its credentials with each
//! request, or logs in often, pays once. Two hashes are computed at a time, on threads of their own;
//! some others wait, and any more are refused. The places are shared between addresses and between
//! users, and both take turns. So a client that guesses passwords keeps nobody else out.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, Hasher as _, RandomState};
use std::sync::{Arc, Mutex, Weak};

use proto::error;
use sha2::{Digest as _, Sha256};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use transport::client_id::{ClientId, Network};

use crate::calls::fair_budget::FairBudget;
use crate::error::{Error, Overload};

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

/// A network, and one of its users or all of them.
type Lane = (Network, Option<u64>);

/// Shared by all connection threads.
pub struct Passwords {
    /// Cost of new hashes.
    cost: u32,
    permits: Arc<Semaphore>,
    /// One place for each hash that is computed or waits for its turn.
    places: Arc<FairBudget>,
    /// Queues before `permits`, for each address and each of its users that has a place. They let
    /// [`AT_ONCE`] hashes pass, so no client has more before those of another one.
    lanes: Mutex<BTreeMap<Lane, Weak<Semaphore>>>,
    /// Makes the digests below worthless outside of this process.
    key: [u8; 32],
    /// Digests of hashes and the passwords that fit. Held only to look up or add.
    right: Mutex<BTreeSet<[u8; 32]>>,
}

impl Passwords {
    /// `cost` is that of new hashes, from 4 to 31.
    pub fn new(cost: u32) -> Self {
        Passwords {
            cost,
            permits: Arc::new(Semaphore::new(AT_ONCE)),
            places: FairBudget::new(PLACES),
            lanes: Mutex::default(),
            key: random_key(),
            right: Mutex::default(),
        }
    }

    /// Whether a password fits a stored hash. Takes as long without a hash, so that nobody learns
    /// which users there are.
    ///
    /// # Errors
    /// Too many others wait.
    pub async fn check(
        &self,
        client: ClientId,
        hash: Option<&str>,
        password: &str,
    ) -> Result<bool, Error> {
        let digest = hash.map(|hash| self.digest(hash, password));
        if digest.is_some_and(|digest| self.right().contains(&digest)) {
            return Ok(true);
        }
        let nobody = || format!("$2a${:02}${NOBODY}", self.cost);
        let hash = hash.map_or_else(nobody, str::to_owned);
        let password = password.to_owned();
        let fits = self.slow(client, move || {
            bcrypt::verify(password, &hash).unwrap_or(false)
        });
        let fits = fits.await?;
        Ok(match digest {
            Some(digest) if fits => {
                let mut right = self.right();
                if right.len() >= REMEMBERED_MAX {
                    right.clear();
                }
                right.insert(digest);
                true
            }
            _ => false,
        })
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
        let place = self.places.take(client, 1);
        let place = place.ok_or(Overload::Passwords)?;
        let queues = self.queues(client);
        // A task of its own, because a paused call must not stand in a queue. It ends with the call.
        let mut task = JoinSet::new();
        task.spawn(async move {
            let mut permits = Vec::new();
            for queue in queues {
                permits.push(queue.acquire_owned().await.expect("no queue is closed"));
            }
            let done = tokio::task::spawn_blocking(move || {
                // Held until the end, even if the client goes away before.
                let _held = (place, permits);
                work()
            });
            done.await
        });
        let done = task.join_next().await.expect("one task");
        // Tasks are cancelled when their thread ends.
        Ok(done.flatten().map_err(|_| &error::STOPPED)?)
    }

    /// The queues that a hash passes: of its user, of its address, and of all.
    fn queues(&self, client: ClientId) -> [Arc<Semaphore>; 3] {
        let lanes = self.lanes.lock();
        let mut lanes = lanes.expect("no thread panics while it holds the lanes");
        lanes.retain(|_, lane| lane.strong_count() > 0);
        let (address, user) = (client.network, client.user);
        let [of_user, of_address] = [Some(user), None].map(|user| {
            let known = lanes.entry((address, user)).or_default();
            let lane = known.upgrade();
            let lane = lane.unwrap_or_else(|| Arc::new(Semaphore::new(AT_ONCE)));
            *known = Arc::downgrade(&lane);
            lane
        });
        [of_user, of_address, self.permits.clone()]
    }

    fn digest(&self, hash: &str, password: &str) -> [u8; 32] {
        let digest = Sha256::new().chain_update(self.key);
        let digest = digest.chain_update((hash.len() as u64).to_be_bytes());
        let digest = digest.chain_update(hash).chain_update(password);
        digest.finalize().into()
    }

    fn right(&self) -> std::sync::MutexGuard<'_, BTreeSet<[u8; 32]>> {
        let right = self.right.lock();
        right.expect("no thread panics while it holds the digests")
    }
}

/// Drawn from the system's randomness, as hash maps draw theirs.
fn random_key() -> [u8; 32] {
    let mut key = [0; 32];
    for part in key.chunks_exact_mut(8) {
        part.copy_from_slice(&RandomState::new().build_hasher().finish().to_be_bytes());
    }
    key
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;
    use crate::calls::fair_budget::tests::remote;
    use transport::listen::Remote;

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
        assert!(passwords.right().is_empty());
        assert_eq!(passwords.check(ann, Some(&hash), "secret").await, Ok(true));
        assert_eq!(passwords.right().len(), 1);
        // Without a place nothing can be computed, so this answer comes from memory.
        let take = || passwords.places.take(user(&client, "ann"), 1);
        let _all: Vec<_> = std::iter::from_fn(take).collect();
        assert_eq!(passwords.check(ann, Some(&hash), "secret").await, Ok(true));
        let refused = passwords.check(ann, Some(&hash), "Secret").await;
        assert_eq!(refused, Err(Overload::Passwords.into()));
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
