//! The limits of each host that has an agent's certificate: its leases, their keys, and its rate of
//! writing. Each member counts the writes that it receives.
//!
//! The rate is what would take a day to use up the member's free room. It falls as that room does,
//! so a loop on one host never reaches the end.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;

use hosts::Owner;
use limits::Share;
use member::{Member, Overload};

const LEASES_MAX: u64 = 10_000;
/// The keys of all its leases. An agent registers at most 10,000 instances, with two keys each.
const KEYS_MAX: u64 = 25_000;
const BURST_BYTES_MIN: u64 = 256 << 10;
/// Enough for a change of health every ten seconds. A host gets it while it has used at most half of
/// its burst, so a loop does not.
const BYTES_PER_SECOND_MIN: f64 = 64.0;
const DAY_S: f64 = 86_400.0;
/// The number of accounts at which the idle ones are first dropped.
const ACCOUNTS_KEPT: usize = 1_024;

/// What a host may write now.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rate {
    burst_bytes: f64,
    bytes_per_second: f64,
}

impl Rate {
    pub(crate) fn of(member: &Member) -> Rate {
        let memory = &member.settings().memory;
        let quota = member.limits.quota_bytes.unwrap_or(u64::MAX);
        let used = member.view.load().counted_bytes();
        let in_store = state::quota::healed_bytes(quota).saturating_sub(used);
        let in_memory = memory
            .headroom()
            .saturating_sub(memory.share(Share::HostMargin));
        let burst = memory.share(Share::HostBurst).min(quota / 128);
        Rate::new(burst, in_store.min(in_memory))
    }

    fn new(burst: u64, free: u64) -> Rate {
        Rate {
            burst_bytes: burst.max(BURST_BYTES_MIN) as f64,
            bytes_per_second: free as f64 / DAY_S,
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    pub leases: u64,
    pub keys: u64,
}

struct Account {
    /// The bytes that the rate had not yet paid for at `at`.
    debt: f64,
    at: Instant,
    in_flight: Counts,
}

impl Account {
    fn debt_at(&self, now: Instant, rate: Rate) -> f64 {
        let seconds = now.saturating_duration_since(self.at).as_secs_f64();
        let bytes_per_second = match self.debt > rate.burst_bytes / 2.0 {
            true => rate.bytes_per_second,
            false => rate.bytes_per_second.max(BYTES_PER_SECOND_MIN),
        };
        (self.debt - seconds * bytes_per_second).max(0.0)
    }
}

/// The hosts that have written recently.
#[derive(Default)]
pub(crate) struct HostLimits(Mutex<Accounts>);

#[derive(Default)]
struct Accounts {
    by_owner: BTreeMap<Owner, Account>,
    /// Their number after the idle ones were last dropped.
    kept: usize,
}

/// Counts the leases and keys of a request until it is applied.
pub(crate) struct Reservation<'a> {
    limits: &'a HostLimits,
    owner: Owner,
    added: Counts,
}

impl HostLimits {
    /// Admits a request that writes `bytes`, and adds to what the host has `stored`.
    pub(crate) fn reserve(
        &self,
        owner: Owner,
        (stored, added): (Counts, Counts),
        bytes: u64,
        (now, rate): (Instant, Rate),
    ) -> Result<Reservation<'_>, Overload> {
        let mut accounts = self.accounts();
        if accounts.by_owner.len() > ACCOUNTS_KEPT.max(2 * accounts.kept) {
            (accounts.by_owner).retain(|_, one| {
                one.in_flight != Counts::default() || one.debt_at(now, rate) > 0.0
            });
            accounts.kept = accounts.by_owner.len();
        }
        let account = accounts.by_owner.entry(owner).or_insert(Account {
            debt: 0.0,
            at: now,
            in_flight: Counts::default(),
        });

        let in_flight = Counts {
            leases: account.in_flight.leases + added.leases,
            keys: account.in_flight.keys + added.keys,
        };
        if added.leases > 0 && stored.leases + in_flight.leases > LEASES_MAX {
            return Err(Overload::HostLeases);
        }
        if added.keys > 0 && stored.keys + in_flight.keys > KEYS_MAX {
            return Err(Overload::HostKeys);
        }
        // A request that exceeds the burst passes if the host has no debt.
        let debt = account.debt_at(now, rate);
        if bytes > 0 && debt > 0.0 && debt + bytes as f64 > rate.burst_bytes {
            return Err(Overload::HostWrites);
        }

        *account = Account {
            debt: debt + bytes as f64,
            at: now,
            in_flight,
        };
        Ok(Reservation {
            limits: self,
            owner,
            added,
        })
    }

    fn accounts(&self) -> MutexGuard<'_, Accounts> {
        let accounts = self.0.lock();
        accounts.expect("no thread panics while it holds the accounts")
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        if let Some(account) = self.limits.accounts().by_owner.get_mut(&self.owner) {
            account.in_flight.leases -= self.added.leases;
            account.in_flight.keys -= self.added.keys;
        }
    }
}

/// The hosts that have a turn to load the catalog, or wait for one. None can occupy all turns.
#[derive(Clone, Default)]
pub(crate) struct LoadingHosts(Arc<Mutex<BTreeSet<Owner>>>);

/// The place of one host in [`LoadingHosts`].
pub(crate) struct Loading(LoadingHosts, Owner);

impl LoadingHosts {
    /// `None`: the host has a place already.
    pub(crate) fn enter(&self, owner: Owner) -> Option<Loading> {
        let is_new = self.owners().insert(owner);
        is_new.then(|| Loading(self.clone(), owner))
    }

    fn owners(&self) -> MutexGuard<'_, BTreeSet<Owner>> {
        let owners = self.0.lock();
        owners.expect("no thread panics while it holds the owners")
    }
}

impl Drop for Loading {
    fn drop(&mut self) {
        self.0.owners().remove(&self.1);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const NOTHING: (Counts, Counts) =
        (Counts { leases: 0, keys: 0 }, Counts { leases: 0, keys: 0 });

    fn owner(number: usize) -> Owner {
        let id = hosts::HostId::new(Some("apps"), &format!("h{number}"));
        id.unwrap().owner().unwrap()
    }

    #[test]
    fn a_loop_through_three_members_does_not_fill_the_store_in_a_month() {
        let (quota, start) = (2 << 30, Instant::now());
        for bytes in [100_000, 1_500_000] {
            let members: [HostLimits; 3] = Default::default();
            let (mut used, mut now) = (0, start);
            for _ in 0..30 * 24 * 6 {
                now += Duration::from_secs(600);
                let free = state::quota::healed_bytes(quota).saturating_sub(used);
                let at = (now, Rate::new(quota / 128, free));
                for member in &members {
                    while member.reserve(owner(1), NOTHING, bytes, at).is_ok() {
                        used += bytes;
                    }
                    assert!(member.reserve(owner(2), NOTHING, 1_000, at).is_ok());
                    assert!(member.reserve(owner(1), NOTHING, 0, at).is_ok());
                }
            }
            assert!((quota / 2..quota - quota / 50).contains(&used), "{used}");
        }
    }

    #[test]
    fn requests_in_flight_count_and_a_host_at_its_limit_can_still_change_its_keys() {
        let (limits, at) = (HostLimits::default(), (Instant::now(), Rate::new(0, 0)));
        let stored = Counts {
            leases: LEASES_MAX - 1,
            keys: KEYS_MAX - 1,
        };
        let add = |leases, keys| limits.reserve(owner(1), (stored, Counts { leases, keys }), 1, at);
        let last = add(1, 1).unwrap();
        assert_eq!(add(1, 0).err(), Some(Overload::HostLeases));
        assert_eq!(add(0, 1).err(), Some(Overload::HostKeys));
        assert!(add(0, 0).is_ok());
        drop(last);
        assert!(add(1, 1).is_ok());
    }

    #[test]
    fn idle_accounts_are_dropped() {
        let (limits, start) = (HostLimits::default(), Instant::now());
        for number in 0..3 * ACCOUNTS_KEPT {
            let at = (start + Duration::from_secs(number as u64), Rate::new(0, 0));
            drop(limits.reserve(owner(number), NOTHING, 64, at).unwrap());
        }
        assert!(limits.accounts().by_owner.len() <= ACCOUNTS_KEPT + 1);
    }
}
