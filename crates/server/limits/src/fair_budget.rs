//! Divides a scarce resource between clients, so that none of them can take all of it.
//!
//! A network may hold as much as it leaves free for others. So one greedy network gets half of it,
//! and nine get a tenth each: a newcomer always finds room. The same rule holds again between the
//! users of one network, because the clients behind a proxy share theirs. There, what a user's other
//! connections hold counts half, because several programs may log in with one name.
//!
//! Each connection waits in its own queue, so one that releases nothing blocks only itself.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{Arc, Mutex, MutexGuard};

use tokio::sync::oneshot;
use transport::client_id::{ClientId, Network};

type User = (Network, u64);

fn user_of(client: ClientId) -> User {
    (client.network, client.user)
}

/// A budget and its reservations. Memory is bounded by the number of reservations and waiters.
#[derive(Debug)]
pub struct FairBudget {
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    size: usize,
    taken: usize,
    by_network: BTreeMap<Network, usize>,
    by_user: BTreeMap<User, usize>,
    by_connection: BTreeMap<ClientId, usize>,
    /// Wanted sizes, by client and number of arrival.
    waiting: BTreeMap<(ClientId, u64), (usize, oneshot::Sender<Reservation>)>,
    arrivals: u64,
    /// The client served last. The round-robin continues after it.
    served: Option<ClientId>,
}

/// A part of the budget. Dropping it releases that part.
#[derive(Debug)]
pub struct Reservation {
    budget: Arc<FairBudget>,
    client: ClientId,
    size: usize,
}

impl FairBudget {
    pub fn new(size: usize) -> Arc<Self> {
        let state = Mutex::new(State {
            size,
            ..State::default()
        });
        Arc::new(FairBudget { state })
    }

    /// Changes the size of the budget. Existing reservations stay valid.
    pub fn resize(self: &Arc<Self>, size: usize) {
        self.change(|state| state.size = size);
    }

    /// Reserves `size`. Returns `None` if that would exceed the client's share.
    pub fn take(self: &Arc<Self>, client: ClientId, size: usize) -> Option<Reservation> {
        let is_taken = self.state().take(client, size);
        is_taken.then(|| self.reservation(client, size))
    }

    /// Waits until `size` fits into the client's share, and reserves it.
    pub async fn wait(self: &Arc<Self>, client: ClientId, size: usize) -> Reservation {
        let (sender, granted) = oneshot::channel();
        let key = self.change(|state| {
            state.arrivals += 1;
            let key = (client, state.arrivals);
            state.waiting.insert(key, (size, sender));
            key
        });
        let _waiter = Waiter { budget: self, key };
        granted
            .await
            .expect("a waiter leaves the queue with a part")
    }

    /// Changes the state, and then serves the waiters that fit.
    fn change<T>(self: &Arc<Self>, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state();
        let outcome = change(&mut state);
        let granted: Vec<_> = std::iter::from_fn(|| state.grant()).collect();
        drop(state);

        for (client, size, sender) in granted {
            // If the waiter has just left, dropping its reservation serves the next one.
            let _ = sender.send(self.reservation(client, size));
        }
        outcome
    }

    fn reservation(self: &Arc<Self>, client: ClientId, size: usize) -> Reservation {
        let budget = self.clone();
        Reservation {
            budget,
            client,
            size,
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        let state = self.state.lock();
        state.expect("no thread panics while it holds a budget")
    }
}

impl State {
    fn fits(&self, client: ClientId, size: usize) -> bool {
        let of_network = self.by_network.get(&client.network).unwrap_or(&0);
        let of_user = self.by_user.get(&user_of(client)).unwrap_or(&0);
        let of_connection = self.by_connection.get(&client).unwrap_or(&0);
        let held = self.taken + of_network + of_user.midpoint(*of_connection);
        // The new reservation would add to each of the three sums.
        held.saturating_add(size.saturating_mul(3)) <= self.size
    }

    fn take(&mut self, client: ClientId, size: usize) -> bool {
        let fits = self.fits(client, size);
        if fits && size > 0 {
            self.taken += size;
            *self.by_network.entry(client.network).or_default() += size;
            *self.by_user.entry(user_of(client)).or_default() += size;
            *self.by_connection.entry(client).or_default() += size;
        }
        fits
    }

    fn give_back(&mut self, client: ClientId, size: usize) {
        self.taken -= size;
        subtract(&mut self.by_network, client.network, size);
        subtract(&mut self.by_user, user_of(client), size);
        subtract(&mut self.by_connection, client, size);
    }

    /// Grants the oldest request of the next client for which that request fits.
    fn grant(&mut self) -> Option<(ClientId, usize, oneshot::Sender<Reservation>)> {
        let first = self.head_behind(self.served)?;
        let mut key = first;
        while !self.take(key.0, self.waiting[&key].0) {
            key = self.head_behind(Some(key.0)).filter(|key| *key != first)?;
        }
        self.served = Some(key.0);
        let (size, sender) = self.waiting.remove(&key)?;
        Some((key.0, size, sender))
    }

    /// The first waiter of the next client after `client`, wrapping around at the end.
    fn head_behind(&self, client: Option<ClientId>) -> Option<(ClientId, u64)> {
        let from = client.map_or(Bound::Unbounded, |it| Bound::Excluded((it, u64::MAX)));
        let mut circle = self
            .waiting
            .range((from, Bound::Unbounded))
            .chain(&self.waiting);
        circle.next().map(|(key, _)| *key)
    }
}

fn subtract<K: Ord>(sums: &mut BTreeMap<K, usize>, key: K, size: usize) {
    let sum = sums
        .get_mut(&key)
        .expect("only a part that was taken comes back");
    *sum -= size;
    if *sum == 0 {
        sums.remove(&key);
    }
}

/// Leaves the queue when it is dropped.
struct Waiter<'a> {
    budget: &'a Arc<FairBudget>,
    key: (ClientId, u64),
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        if self.budget.state().waiting.remove(&self.key).is_some() {
            // The client's next waiter may want less, and fit now.
            self.budget.change(|_| ());
        }
    }
}

impl Reservation {
    pub fn size(&self) -> usize {
        self.size
    }

    /// Releases all but `size`.
    pub fn shrink_to(&mut self, size: usize) {
        let less = self.size.saturating_sub(size);
        if less > 0 {
            self.size = size;
            self.budget
                .change(|state| state.give_back(self.client, less));
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.shrink_to(0);
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use futures_util::FutureExt as _;
    use transport::listen::Remote;

    use super::*;

    /// A client at this address.
    fn remote(address: &str) -> Remote {
        let address: IpAddr = address.parse().expect("an address");
        Remote {
            address: Some((address, 1).into()),
            ..Remote::default()
        }
    }

    /// Takes parts of size 1 until one is refused.
    fn take_all(shares: &Arc<FairBudget>, address: &str, user: &str) -> Vec<Reservation> {
        let client = ClientId::claimed(&remote(address), user);
        std::iter::from_fn(|| shares.take(client, 1)).collect()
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
        assert_eq!(
            (state.taken, state.by_network.len(), state.by_user.len()),
            (0, 0, 0)
        );
    }

    #[test]
    fn a_connection_that_gives_nothing_back_leaves_room_for_its_user() {
        let budget = FairBudget::new(360);
        let on = |connection| ClientId {
            connection,
            ..ClientId::claimed(&remote("10.0.0.1"), "app")
        };
        let fill = |connection| std::iter::from_fn(|| budget.take(on(connection), 1)).collect();
        let stalled: Vec<_> = fill(1);
        assert_eq!(stalled.len(), 120);
        let mut blocked = Box::pin(budget.wait(on(1), 1));
        assert!(blocked.as_mut().now_or_never().is_none());
        assert!(budget.wait(on(2), 20).now_or_never().is_some());

        // More connections do not give a user all of its network's half.
        let others: Vec<Vec<_>> = (2..100).map(fill).collect();
        assert!(take_all(&budget, "10.0.0.1", "ann").len() >= 24);
        drop((blocked, stalled, others));
        assert!(budget.state().by_connection.is_empty());
    }

    #[test]
    fn many_names_and_many_addresses_of_one_network_are_one_client() {
        let shares = FairBudget::new(120);
        let names = (0..1000).map(|name| ("10.0.0.1".to_owned(), name.to_string()));
        let hosts = (0..1000).map(|host| (format!("2001:db8::{host:x}"), String::new()));
        let take = |(address, user): (String, String)| {
            shares.take(ClientId::claimed(&remote(&address), &user), 1)
        };
        let by_names: Vec<Reservation> = names.filter_map(take).collect();
        assert!(by_names.len() <= 60, "{}", by_names.len());
        drop(by_names);
        let by_hosts: Vec<Reservation> = hosts.filter_map(take).collect();
        assert!(by_hosts.len() <= 60, "{}", by_hosts.len());
        assert_eq!(shares.state().by_user.len(), 1);
    }

    #[test]
    fn a_refused_part_takes_nothing_and_a_larger_budget_has_room_for_it() {
        let (budget, client) = (FairBudget::new(100), ClientId::claimed(&remote("::1"), ""));
        let _part = budget.take(client, 10).expect("a part");
        assert!(budget.take(client, 91).is_none() && budget.take(client, usize::MAX).is_none());
        assert_eq!(budget.state().taken, 10);
        let mut waiting = Box::pin(budget.wait(client, 91));
        assert!(waiting.as_mut().now_or_never().is_none());
        budget.resize(1000);
        assert!(waiting.now_or_never().is_some());
    }

    #[test]
    fn a_user_that_gives_nothing_back_holds_up_only_itself() {
        let budget = FairBudget::new(120);
        let of = |user| ClientId::claimed(&remote("10.0.0.1"), user);
        let (greedy, mut other) = (
            take_all(&budget, "10.0.0.1", "a"),
            take_all(&budget, "10.0.0.1", "b"),
        );
        let mut waiting = ["a", "a", "b"].map(|user| Box::pin(budget.wait(of(user), 1)));
        assert!(
            waiting
                .iter_mut()
                .all(|one| one.as_mut().now_or_never().is_none())
        );
        other.pop();
        let [mut first, cancelled, of_other] = waiting;
        assert!(of_other.now_or_never().is_some() && first.as_mut().now_or_never().is_none());
        drop((cancelled, greedy));
        assert!(first.now_or_never().is_some());
        assert!(budget.state().waiting.is_empty());
    }
}
