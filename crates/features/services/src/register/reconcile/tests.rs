use std::collections::BTreeMap;

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng as _, SeedableRng as _};

use super::*;

const KEY: &str = "services/web/a";

#[derive(Clone, Default)]
struct Store {
    revision: i64,
    keys: BTreeMap<Bytes, Seen>,
}

impl Store {
    fn get(&self, key: &[u8]) -> Seen {
        self.keys.get(key).cloned().unwrap_or(Seen::Missing)
    }

    fn put(&mut self, key: Bytes, value: Bytes, lease: i64) {
        self.revision += 1;
        let stored = Seen::Stored {
            value,
            lease,
            mod_revision: self.revision,
        };
        self.keys.insert(key, stored);
    }

    fn commit(&mut self, write: &Write) -> bool {
        let holds = |guard: &(Bytes, i64)| {
            self.get(&guard.0).guard(guard.0.clone()).as_ref() == Some(guard)
        };
        if !write.guards.iter().all(holds) {
            return false;
        }
        self.keys.retain(|key, _| !write.deletes.contains(key));
        for Written { key, value, lease } in write.put.iter().chain(&write.more).cloned() {
            self.put(key, value, lease);
        }
        true
    }

    /// Expires all other leases.
    fn keep_leases(&mut self, leases: &[i64]) {
        self.keys.retain(|_, seen| {
            matches!(seen, Seen::Stored { lease, .. } if *lease == 0 || leases.contains(lease))
        });
    }

    fn instances_of(&self, wanted: i64) -> Vec<Instance> {
        let own = self.keys.values().filter_map(|seen| match seen {
            Seen::Stored { value, lease, .. } if *lease == wanted => Instance::parse(value).ok(),
            _ => None,
        });
        own.collect()
    }
}

struct Host {
    claim: Claim,
    desired: Option<Desired>,
    lease: i64,
}

fn desired(number: u32, is_failing: bool) -> Desired {
    let address = Address::parse(&format!("10.0.0.{number}:80")).expect("an address");
    let mut instance = Instance::at(address);
    instance.failing = is_failing.then(|| "down".to_owned());
    Desired {
        ttl_s: 10,
        instance,
        alias: None,
    }
}

impl Host {
    fn new(number: u32) -> Host {
        Host {
            claim: Claim::new(KEY.into()),
            desired: Some(desired(number, false)),
            lease: 1 + i64::from(number),
        }
    }

    /// Decides by `seen`, which may be outdated. Returns whether it has tried to write.
    fn step(&mut self, seen: &Store, store: &mut Store, gets_response: bool) -> bool {
        let relevant = self
            .claim
            .relevant_keys(self.desired.as_ref(), self.lease, &|key| {
                Some(seen.get(key))
            });
        let look = |key: &[u8]| relevant.iter().any(|one| one == key).then(|| seen.get(key));
        match (self.claim).next_step(self.desired.as_ref(), self.lease, &look) {
            Step::Read(keys) => panic!("{keys:?} are not among the relevant keys"),
            Step::Done(stored) => {
                if seen.keys == store.keys {
                    self.claim.settle(stored);
                }
                false
            }
            Step::Write(write) => {
                write.put.iter().for_each(|put| _ = self.claim.attempt(put));
                if store.commit(&write) && gets_response {
                    self.claim.settle(write.put);
                }
                true
            }
        }
    }
}

#[test]
fn hosts_that_share_an_id_converge_after_any_faults_and_then_write_nothing() {
    let marker_key = Bytes::from(format!("{KEY}@10.0.0.0:80@drained"));
    for seed in 0..300 {
        let mut dice = ChaCha8Rng::seed_from_u64(seed);
        let mut hosts = [0, 1, 2].map(Host::new);
        let mut store = Store::default();
        let mut past = vec![store.clone()];
        for round in 10..70 {
            let number = dice.next_u32() % 3;
            let host = &mut hosts[number as usize];
            let old = past[dice.next_u32() as usize % past.len()].clone();
            match dice.next_u32() % 12 {
                0 => host.desired = Some(desired(number, dice.next_u32().is_multiple_of(2))),
                1 => host.desired = None,
                2 => host.lease = round,
                3 => store.keys = old.keys,
                4 => store.put(marker_key.clone(), Marker::new("why").to_value(), 0),
                5 => _ = store.keys.remove(&marker_key),
                6 => host.claim.may_move = true,
                7 => _ = host.step(&old, &mut store, true),
                kind => _ = host.step(&store.clone(), &mut store, kind != 8),
            }
            past.push(store.clone());
        }

        // A restore can bring back keys that a host no longer knows. They end with their leases.
        for (host, lease) in hosts.iter_mut().zip(100..) {
            host.lease = lease;
        }
        let mut settle = |store: &mut Store| {
            hosts.iter_mut().for_each(|host| host.claim.may_move = true);
            let writes = hosts
                .iter_mut()
                .map(|host| host.step(&store.clone(), store, true));
            writes.filter(|has_written| *has_written).count()
        };
        settle(&mut store);
        store.keep_leases(&[100, 101, 102]);
        assert!((0..4).any(|_| settle(&mut store) == 0), "seed {seed}");

        for (number, host) in hosts.iter().enumerate() {
            let is_drained = number == 0 && store.keys.contains_key(&marker_key);
            let expected = host.desired.iter().map(|desired| Instance {
                is_drainable: true,
                drained: is_drained.then(|| "why".into()),
                ..desired.instance.clone()
            });
            let expected = Vec::from_iter(expected);
            assert_eq!(store.instances_of(host.lease), expected, "seed {seed}");
        }
        let is_wanted = hosts.iter().any(|host| host.desired.is_some());
        assert_eq!(
            store.keys.contains_key(KEY.as_bytes()),
            is_wanted,
            "seed {seed}"
        );
    }
}

#[test]
fn a_restored_health_is_corrected_under_the_same_lease() {
    let (mut host, mut store) = (Host::new(0), Store::default());
    host.step(&store.clone(), &mut store, true);
    let snapshot = store.clone();
    host.desired = Some(desired(0, true));
    host.step(&store.clone(), &mut store, true);

    let mut store = snapshot;
    assert!(host.step(&store.clone(), &mut store, true));
    assert_eq!(store.instances_of(host.lease)[0].health(), "failing");

    host.desired = None;
    assert!(host.step(&store.clone(), &mut store, true));
    assert!(store.keys.is_empty());
}

#[test]
fn a_restored_key_of_an_earlier_lease_is_replaced() {
    let (mut host, mut store) = (Host::new(0), Store::default());
    host.step(&store.clone(), &mut store, true);
    let snapshot = store.clone();
    host.lease = 7;
    host.step(&store.clone(), &mut store, true);

    let mut store = snapshot;
    host.lease = 8;
    host.desired = Some(desired(0, true));
    assert!(host.step(&store.clone(), &mut store, true));
    assert_eq!(store.keys.len(), 1);
    assert_eq!(store.instances_of(8)[0].health(), "failing");
}

#[test]
fn a_user_who_may_not_read_writes_after_a_change_or_a_doubt_only() {
    let mut claim = Claim::new(KEY.into());
    let writes = |claim: &mut Claim, is_failing| {
        let step = claim.next_step(Some(&desired(0, is_failing)), 7, &|_| Some(Seen::Hidden));
        let Step::Write(write) = step else {
            return false;
        };
        assert!(write.guards.is_empty());
        claim.settle(write.put);
        true
    };
    let outcomes = [false, false, true, true].map(|is_failing| writes(&mut claim, is_failing));
    assert_eq!(outcomes, [true, false, true, false]);
    claim.doubt();
    assert!(writes(&mut claim, true));
    assert!(!writes(&mut claim, true));
}

/// Lets the hosts write until they agree, and returns the health of each.
fn converge(hosts: &mut [&mut Host], store: &mut Store) -> Vec<&'static str> {
    let is_quiet = (0..8).any(|_| {
        hosts.iter_mut().for_each(|host| host.claim.may_move = true);
        let writes = hosts
            .iter_mut()
            .map(|host| host.step(&store.clone(), store, true));
        writes.filter(|has_written| *has_written).count() == 0
    });
    assert!(is_quiet);
    let health = |host: &&mut Host| store.instances_of(host.lease)[0].health();
    hosts.iter().map(health).collect()
}

/// A store in which host 0 has the ID, and is drained by it.
fn drained(has_address: bool) -> (Host, Store) {
    let (mut host, mut store) = (Host::new(0), Store::default());
    let marker = Marker {
        address: has_address.then(|| desired(0, false).instance.address),
        ..Marker::new("why")
    };
    store.put(format!("{KEY}@drained").into(), marker.to_value(), 0);
    assert_eq!(converge(&mut [&mut host], &mut store), ["drained"]);
    (host, store)
}

#[test]
fn a_drain_spares_instances_that_start_beside_the_drained_one_even_after_it_ends() {
    let ((mut old, mut store), mut new, mut third) = (drained(true), Host::new(1), Host::new(2));
    let health = converge(&mut [&mut new, &mut third, &mut old], &mut store);
    assert_eq!(health, ["passing", "passing", "drained"]);

    store.keep_leases(&[]);
    let (mut old, mut new) = (Host::new(0), Host::new(1));
    assert_eq!(
        converge(&mut [&mut new, &mut old], &mut store),
        ["passing", "drained"]
    );
}

#[test]
fn a_drain_follows_the_id_after_a_crash_until_another_instance_joins() {
    let ((_, mut store), mut moved) = (drained(true), Host::new(1));
    assert_eq!(converge(&mut [&mut moved], &mut store), ["drained"]);
    store.keep_leases(&[moved.lease]);
    assert_eq!(converge(&mut [&mut moved], &mut store), ["drained"]);

    for other in [0, 2] {
        let (mut store, mut moved, mut host) = (store.clone(), Host::new(1), Host::new(other));
        let health = converge(&mut [&mut moved, &mut host], &mut store);
        // The address that the operator has drained keeps the drain.
        assert_eq!(health[usize::from(other == 0)], "drained");
        assert!(health.contains(&"passing"));
    }
}

#[test]
fn a_marker_without_an_address_drains_every_instance_with_its_id() {
    let ((mut old, mut store), mut new) = (drained(false), Host::new(1));
    assert_eq!(
        converge(&mut [&mut new, &mut old], &mut store),
        ["drained"; 2]
    );
}

#[test]
fn an_alias_follows_its_instance_until_it_is_denied() {
    let alias = Alias::of("services/Web/a", "Web", "a");
    let (mut host, mut store) = (Host::new(0), Store::default());
    host.claim = Claim::new("services/Web/a".into()).with_alias(alias);
    let health = |host: &mut Host, store: &mut Store| {
        while host.step(&store.clone(), store, true) {}
        Vec::from_iter(store.instances_of(host.lease).iter().map(Instance::health))
    };
    assert_eq!(health(&mut host, &mut store), ["passing"; 2]);

    let mut instance = store.instances_of(host.lease).remove(0);
    instance.drained = Some("why".into());
    store.put(
        "services/Web/a".into(),
        instance.to_value().into(),
        host.lease,
    );
    store.put(
        "services/Web/a@drained".into(),
        Marker::new("why").to_value(),
        0,
    );
    assert_eq!(health(&mut host, &mut store), ["drained"; 2]);

    let desired = host.desired.take();
    assert!(health(&mut host, &mut store).is_empty());
    host.desired = desired;
    assert!(host.claim.note_denial());
    assert_eq!(health(&mut host, &mut store), ["drained"]);
    assert!(!host.claim.note_denial());
}
