use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng as _, SeedableRng as _};

use super::*;
use crate::listing::Listing;
use crate::names::Address;

pub(crate) fn directory(keys: &[(&str, &str)]) -> Directory {
    let mut directory = Directory::new(Prefixes::default(), 1, usize::MAX);
    for (key, value) in keys {
        directory.put(Api::V3, key.as_bytes(), value.as_bytes(), Lifetime::Lasting);
    }
    directory
}

#[test]
fn any_history_gives_the_directory_of_its_last_keys() {
    let mut dice = ChaCha8Rng::seed_from_u64(1);
    let mut pick = |count: usize| dice.next_u32() as usize % count;
    let keys = [
        "services/a/1",
        "/services/A/1",
        "services/a/2",
        "services/a/1@10.0.0.1:80",
        "services/a/1@2",
        "services/a/1@drained",
        "services/a/1@10.0.0.1:80@drained",
        "services/b.c/1",
        "services/b",
        "/skydns/a",
        "/skydns/A",
    ];
    let values = [
        "10.0.0.1:80",
        r#"{"host":"10.0.0.1"}"#,
        r#"{"Failing":{"Addr":"10.0.0.1:80"}}"#,
        r#"{"Failing":{"Addr":"10.0.0.1:80"},"Drained":{"Reason":"own"}}"#,
        r#"{"Drained":{"Reason":"marker"}}"#,
        "x",
    ];
    let (mut changed, mut last) = (directory(&[]), BTreeMap::new());
    let facts = |directory: &Directory| {
        let counts = (
            directory.at([10, 0, 0, 1].into()).count(),
            directory.sky.len(),
            directory.has_service_below("c"),
        );
        (Listing::of(directory, None), directory.bytes, counts)
    };
    for _ in 0..1_000 {
        let key = keys[pick(keys.len())];
        if pick(3) == 0 {
            changed.remove(&Key {
                api: Api::V3,
                bytes: key.into(),
            });
            last.remove(key);
        } else {
            let (value, lifetime) = (
                values[pick(values.len())],
                Lifetime::of_lease(pick(3) as i64),
            );
            changed.put(Api::V3, key.as_bytes(), value.as_bytes(), lifetime);
            last.insert(key, (value, lifetime));
        }
        let mut fresh = directory(&[]);
        for (key, (value, lifetime)) in &last {
            fresh.put(Api::V3, key.as_bytes(), value.as_bytes(), *lifetime);
        }
        assert_eq!(facts(&changed), facts(&fresh));
    }
}

#[test]
fn keys_beyond_the_memory_are_counted_and_the_rest_is_served() {
    let mut directory = directory(&[("services/a/1", "10.0.0.1:80")]);
    directory.bytes_max = directory.bytes;
    assert!(
        directory
            .put(Api::V3, b"services/a/2", b"10.0.0.2:80", Lifetime::Lasting)
            .is_some()
    );
    let listing = Listing::of(&directory, None);
    assert_eq!(
        (listing.services[0].instances.len(), listing.left_out.len()),
        (1, 1)
    );
}

#[test]
fn a_full_directory_still_takes_a_drain_and_a_change_of_a_known_instance() {
    let mut directory = Directory::new(Prefixes::default(), 0, 100_000);
    let mut put = |key: &str, value: &str| {
        directory.put(Api::V3, key.as_bytes(), value.as_bytes(), Lifetime::Lasting)
    };
    put("services/a/1", "10.0.0.1:80");
    put("services/a/2", "10.0.0.2:80");
    let large = format!(
        r#"{{"Addr":"10.0.1.1:80","Meta":{{"a":"{}"}}}}"#,
        "x".repeat(900)
    );
    let is_skipped = |number| put(&format!("services/big/{number}"), &large).is_some();
    assert!((0..100).any(is_skipped));

    let marker = r#"{"Drained":{"Reason":"x"}}"#;
    assert_eq!(put("services/a/1@drained", marker), None);
    assert_eq!(put("services/a/2", "10.0.0.3:80"), None);
    assert_eq!(served(&directory), set(["10.0.0.3:80"]));
}

#[test]
fn a_marker_drains_only_the_instances_that_it_names() {
    let value = marker::value("why");
    for (id, expected) in [
        ("1", &["1", "1@10.0.0.2:80"][..]),
        ("1@10.0.0.1:80", &["1"]),
        ("1@10.0.0.2:80", &["1@10.0.0.2:80"]),
        ("2", &[]),
    ] {
        let key = format!("services/a/{id}@drained");
        let listing = Listing::of(
            &directory(&[
                ("services/a/1", "10.0.0.1:80"),
                ("services/a/10", "10.0.0.1:80"),
                (key.as_str(), value.as_str()),
                ("services/a/1@10.0.0.2:80", "10.0.0.2:80"),
            ]),
            None,
        );
        let instances = listing.services[0].instances.iter();
        let drained = instances.filter(|instance| instance.health == "drained");
        let ids: Vec<_> = drained.map(|instance| instance.id.as_str()).collect();
        assert_eq!(ids, expected);
        assert_eq!(listing.absent.len(), usize::from(expected.is_empty()));
        assert!(listing.left_out.is_empty());
    }
}

/// The passing addresses of the service `a`. A question mark follows an unconfirmed one.
fn served(directory: &Directory) -> BTreeSet<String> {
    let entries = directory
        .service("a")
        .into_iter()
        .flat_map(Service::entries);
    let shown = |entry: &Entry| match directory.is_unconfirmed(&entry.key) {
        true => format!("{}?", entry.instance.address),
        false => entry.instance.address.to_string(),
    };
    let passing = entries.filter(|entry| entry.instance.is_passing());
    passing.map(shown).collect()
}

fn set<const N: usize>(addresses: [&str; N]) -> BTreeSet<String> {
    addresses.map(str::to_owned).into()
}

#[test]
fn an_instance_is_served_until_its_grace_period_ends_and_a_failed_check_applies_at_once() {
    const GRACE_MS: u64 = 15;
    for seed in 0..100 {
        let mut dice = ChaCha8Rng::seed_from_u64(seed);
        let mut directory = directory(&[]);
        // For each host: whether it passes, and the end of its grace period.
        let mut model = BTreeMap::<u32, (bool, Option<u64>)>::new();
        for now_ms in 0..300 {
            let host = dice.next_u32() % 6;
            let key = Key::v3(format!("services/a/{host}").into());
            let grace = (dice.next_u32().is_multiple_of(2)).then_some(now_ms + GRACE_MS);
            match dice.next_u32() % 4 {
                0 => {
                    directory.end_grace(now_ms);
                    model.retain(|_, (_, end)| end.is_none_or(|end_ms| end_ms > now_ms));
                }
                1 => {
                    directory.vanish(&key, grace);
                    if let Some((_, end @ None)) = model.get_mut(&host) {
                        *end = grace;
                        model.retain(|other, (_, end)| *other != host || end.is_some());
                    }
                }
                kind => {
                    let address = format!(r#"{{"Addr":"10.0.0.{host}:80"}}"#);
                    let failing = format!(r#"{{"Failing":{address}}}"#);
                    let value = if kind == 2 { address } else { failing };
                    let lease = Lifetime::Lease(1 + i64::from(dice.next_u32() % 2));
                    directory.replace(&key.bytes, value.as_bytes(), lease, grace);
                    model.insert(host, (kind == 2, None));
                }
            }

            let passing = model.iter().filter(|(_, (passes, _))| *passes);
            let expected = passing.map(|(host, (_, end))| {
                format!("10.0.0.{host}:80{}", if end.is_some() { "?" } else { "" })
            });
            assert_eq!(served(&directory), expected.collect(), "seed {seed}");
            let ends = model.values().filter_map(|(_, end)| *end);
            assert_eq!(directory.next_grace_end_ms(), ends.min(), "seed {seed}");
        }
    }
}

#[test]
fn neither_a_lasting_key_nor_a_drained_or_forbidden_one_gets_grace() {
    let mut directory = directory(&[("services/a/1", "10.0.0.1:80")]);
    for id in [2, 3] {
        let (key, value) = (format!("services/a/{id}"), format!("10.0.0.{id}:80"));
        directory.put(
            Api::V3,
            key.as_bytes(),
            value.as_bytes(),
            Lifetime::Lease(7),
        );
    }
    for key in directory.keys_except(Api::V3, None, |_| false) {
        directory.vanish(&key, Some(100));
    }
    assert_eq!(served(&directory), set(["10.0.0.2:80?", "10.0.0.3:80?"]));

    let value = marker::value("why");
    directory.replace(
        b"services/a/2@drained",
        value.as_bytes(),
        Lifetime::Lasting,
        None,
    );
    assert_eq!(served(&directory), set(["10.0.0.3:80?"]));
    directory.retain(Api::V3, None, |_| false);
    assert_eq!(directory.next_grace_end_ms(), None);
    assert_eq!(directory.stored().count(), 0);
}

#[test]
fn instances_that_share_an_id_can_return_in_any_order() {
    let mut directory = directory(&[]);
    let mut put = |key: &str, value: &str, lease| {
        directory.replace(
            key.as_bytes(),
            value.as_bytes(),
            Lifetime::Lease(lease),
            None,
        )
    };
    put("services/a/x", "10.0.0.1:80", 1);
    put("services/a/x@10.0.0.2:80", "10.0.0.2:80", 2);
    for key in directory.keys_except(Api::V3, None, |_| false) {
        directory.vanish(&key, Some(100));
    }

    directory.replace(b"services/a/x", b"10.0.0.2:80", Lifetime::Lease(3), None);
    assert_eq!(served(&directory), set(["10.0.0.1:80?", "10.0.0.2:80"]));
    directory.replace(
        b"services/a/x@10.0.0.1:80",
        b"10.0.0.1:80",
        Lifetime::Lease(4),
        None,
    );
    assert_eq!(served(&directory), set(["10.0.0.1:80", "10.0.0.2:80"]));
}

#[test]
fn an_own_check_overrides_the_stored_health_of_its_address_only() {
    let failing = r#"{"Failing":{"Addr":"10.0.0.2:80"}}"#;
    let mut directory = directory(&[
        ("services/a/1", "10.0.0.1:80"),
        ("services/a/2", failing),
        ("services/a/3", "10.0.0.9:80"),
    ]);
    let checks = [(1, false), (2, true), (3, false), (4, true)].map(|(id, passes)| {
        let check = OwnCheck {
            address: Address::parse(&format!("10.0.0.{id}:80")).expect("an address"),
            failing: (!passes).then(|| "down".to_owned()),
        };
        (format!("services/a/{id}").into(), check)
    });

    let index = directory.index_of("a");
    directory.set_own_checks(checks.into());
    assert_eq!(served(&directory), set(["10.0.0.2:80", "10.0.0.9:80"]));
    assert!(directory.index_of("a") > index);
    directory.set_own_checks(BTreeMap::new());
    assert_eq!(served(&directory), set(["10.0.0.1:80", "10.0.0.9:80"]));
}
