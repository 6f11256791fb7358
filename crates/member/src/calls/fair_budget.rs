//! Divides something scarce between clients that have not shown who they are, so that none of them
//! can take all of it.
//!
//! A client may hold as much as it leaves free for others. So one greedy client gets half of it, and
//! nine get a tenth each: a newcomer always finds room. The same rule holds again between the users
//! of one address, because the clients behind a proxy share theirs.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex, MutexGuard};

use transport::listen::Remote;

/// The part of an IPv6 address that a network gets. A client chooses the rest of it freely.
const NETWORK_BITS: u32 = 64;

/// The whole, and the parts that are taken. Memory is bounded by the number of parts.
#[derive(Debug)]
pub struct FairBudget {
    size: usize,
    state: Mutex<State>,
    /// Makes the numbers of users, whose names may be long.
    names: RandomState,
}

#[derive(Debug)]
struct State {
    free: usize,
    /// The taken parts, by address (`None`: Unix sockets) and user.
    taken: BTreeMap<(Option<IpAddr>, u64), usize>,
}

/// A part. Dropping it gives it back.
#[derive(Debug)]
pub struct Reservation {
    shares: Arc<FairBudget>,
    client: (Option<IpAddr>, u64),
    size: usize,
}

impl FairBudget {
    pub fn new(size: usize) -> Arc<Self> {
        let state = State {
            free: size,
            taken: BTreeMap::new(),
        };
        Arc::new(FairBudget {
            size,
            state: Mutex::new(state),
            names: RandomState::new(),
        })
    }

    /// Size of the whole.
    pub fn size(&self) -> usize {
        self.size
    }

    /// Takes a part for a client that says it is `user`. `None`: the client has its share already.
    pub fn take(self: &Arc<Self>, remote: &Remote, user: &str, size: usize) -> Option<Reservation> {
        let address = remote.address.map(|address| network(address.ip()));
        let mut share = Reservation {
            shares: self.clone(),
            client: (address, self.names.hash_one(user)),
            size: 0,
        };
        share.grow(size).then_some(share)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        let state = self.state.lock();
        state.expect("no thread panics while it holds the shares")
    }
}

impl Reservation {
    pub fn size(&self) -> usize {
        self.size
    }

    /// The address that counts for it, and a number for its user.
    pub fn client(&self) -> (Option<IpAddr>, u64) {
        self.client
    }

    /// Takes more. Returns `false`, and takes nothing, if the client has its share already.
    pub fn grow(&mut self, more: usize) -> bool {
        let mut state = self.shares.state();
        let (address, _) = self.client;
        let of_address = state.taken.range((address, 0)..=(address, u64::MAX));
        let by_address = more + of_address.map(|(_, taken)| taken).sum::<usize>();
        let by_user = more + state.taken.get(&self.client).copied().unwrap_or(0);
        let free = state.free.checked_sub(more);
        let for_others = free.and_then(|free| free.checked_sub(by_address));
        if for_others.is_none_or(|for_other_users| for_other_users < by_user) {
            return false;
        }
        state.free -= more;
        *state.taken.entry(self.client).or_default() += more;
        self.size += more;
        true
    }

    /// Gives back all but `size`.
    pub fn shrink_to(&mut self, size: usize) {
        let less = self.size.saturating_sub(size);
        self.size -= less;
        let mut state = self.shares.state();
        state.free += less;
        if let Some(taken) = state.taken.get_mut(&self.client) {
            *taken -= less;
            if *taken == 0 {
                state.taken.remove(&self.client);
            }
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.shrink_to(0);
    }
}

fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => {
            let kept = u128::from(address) >> NETWORK_BITS << NETWORK_BITS;
            Ipv6Addr::from(kept).into()
        }
        address => address,
    }
}

#[cfg(test)]
pub mod tests {
    use super::*;

    /// A client at this address.
    pub fn remote(address: &str) -> Remote {
        let address: IpAddr = address.parse().expect("an address");
        Remote {
            address: Some((address, 1).into()),
            ..Remote::default()
        }
    }

    /// Takes parts of size 1 until one is refused.
    fn take_all(shares: &Arc<FairBudget>, address: &str, user: &str) -> Vec<Reservation> {
        let client = remote(address);
        std::iter::from_fn(|| shares.take(&client, user, 1)).collect()
    }

    #[test]
    fn greedy_clients_leave_room_for_others_and_give_everything_back() {
        let shares = FairBudget::new(120);
        let one = take_all(&shares, "10.0.0.1", "root");
        assert_eq!(one.len(), 40);
        // Other users of the same address, and other addresses.
        let same_address = take_all(&shares, "10.0.0.1", "ann");
        let other_address = take_all(&shares, "10.0.0.2", "root");
        assert!(same_address.len() >= 10, "{}", same_address.len());
        assert!(other_address.len() >= 10, "{}", other_address.len());
        for address in 3..20 {
            let few = take_all(&shares, &format!("10.0.0.{address}"), "root");
            assert!(!few.is_empty(), "{address}");
        }
        drop((one, same_address, other_address));
        let state = shares.state();
        assert_eq!((state.free, state.taken.len()), (120, 0));
    }

    #[test]
    fn many_names_and_many_addresses_of_one_network_are_one_client() {
        let shares = FairBudget::new(120);
        let names = (0..1000).map(|name| ("10.0.0.1".to_owned(), name.to_string()));
        let hosts = (0..1000).map(|host| (format!("2001:db8::{host:x}"), String::new()));
        let take = |(address, user): (String, String)| shares.take(&remote(&address), &user, 1);
        let by_names: Vec<Reservation> = names.filter_map(take).collect();
        assert!(by_names.len() <= 60, "{}", by_names.len());
        drop(by_names);
        let by_hosts: Vec<Reservation> = hosts.filter_map(take).collect();
        assert!(by_hosts.len() <= 60, "{}", by_hosts.len());
        assert_eq!(shares.state().taken.len(), 1);
    }

    #[test]
    fn a_share_that_cannot_grow_stays_as_it_was() {
        let shares = FairBudget::new(100);
        let mut share = shares.take(&remote("::1"), "", 10).expect("a part");
        assert!(!share.grow(91));
        assert!(!share.grow(usize::MAX / 4));
        assert!(share.grow(20));
        assert_eq!(shares.state().free, 70);
    }
}
