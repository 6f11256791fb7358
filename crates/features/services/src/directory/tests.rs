use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng as _, SeedableRng as _};

use super::*;
use crate::listing::Listing;
use crate::marker::Marker;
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
        "/services/a/1@A",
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
        r#"{"Addr":"10.0.0.1:80","Meta":{"quorate_host":"g/h"}}"#,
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
            directory.find_on_host("h").map(|found| found.len()),
            directory.has_service_below("c"),
        );
        (Listing::of(directory, None, None), directory.used(), counts)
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

/// Adds instances with so many bytes of metadata.
fn fill(directory: &mut Directory, name: &str, ids: std::ops::Range<usize>, bytes: usize) {
    let value = format!(
        r#"{{"Addr":"10.0.1.1:80","Meta":{{"a":"{}"}}}}"#,
        "x".repeat(bytes)
    );
    for id in ids {
        let key = format!("services/{name}/{id}");
        directory.put(Api::V3, key.as_bytes(), value.as_bytes(), Lifetime::Lasting);
    }
}

fn count(directory: &Directory, name: &str) -> Result<usize, Unknown> {
    Ok(directory.find(name, |_| true)?.len())
}

#[test]
fn a_full_directory_fails_only_its_largest_service_in_any_order() {
    let services = [
        ("a", 3, 0),
        ("big", 100, 900),
        ("middle", 20, 900),
        ("z", 1, 0),
    ];
    for first in 0..services.len() {
        let mut directory = Directory::new(Prefixes::default(), 0, 100_000);
        let load = |directory: &mut Directory| {
            directory.begin_retry();
            for (name, count, bytes) in services.iter().cycle().skip(first).take(services.len()) {
                fill(directory, name, 0..*count, *bytes);
                assert!(directory.used() <= directory.bytes_max);
            }
            directory.end_retry();
        };
        load(&mut directory);
        if directory.has_room_for_evicted() {
            load(&mut directory);
        }

        let counts = ["a", "big", "middle", "z", "none"].map(|name| count(&directory, name));
        assert_eq!(counts, [Ok(3), Err(Unknown::Full), Ok(20), Ok(1), Ok(0)]);
        assert!(!directory.has_room_for_evicted());
        let listing = Listing::of(&directory, None, None);
        assert_eq!(
            (listing.services.len(), listing.incomplete),
            (3, Some(Unknown::Full))
        );
        assert!(listing.left_out[0].reason.starts_with("100 more keys"));
        assert_eq!(Listing::of(&directory, Some("A"), None).left_out, []);
    }
}

#[test]
fn a_service_that_was_evicted_before_a_larger_one_arrived_takes_its_place() {
    let mut directory = Directory::new(Prefixes::default(), 0, 100_000);
    for round in 0..2 {
        directory.begin_retry();
        fill(&mut directory, "first", 0..22, 900);
        fill(&mut directory, "second", 0..35, 900);
        directory.end_retry();
        assert_eq!(
            Vec::from_iter(directory.evicted()),
            [["first", "second"][round]]
        );
        assert_eq!(directory.has_room_for_evicted(), round == 0);
    }
}

#[test]
fn a_flood_of_small_services_displaces_none_and_leaves_room_for_changes() {
    let mut directory = Directory::new(Prefixes::default(), 0, 1 << 20);
    let put = |directory: &mut Directory, key: &str, value: &str| {
        directory.put(Api::V3, key.as_bytes(), value.as_bytes(), Lifetime::Lasting)
    };
    put(&mut directory, "services/a/1", "10.0.0.1:80");
    put(&mut directory, "services/a/2", "10.0.0.2:80");
    (0..3_000).for_each(|number| fill(&mut directory, &format!("job{number}"), 0..1, 0));

    put(
        &mut directory,
        "services/a/1@drained",
        r#"{"Drained":{"Reason":"x"}}"#,
    );
    put(&mut directory, "services/a/2", "10.0.0.3:80");
    put(&mut directory, "services/a/3", "10.0.0.4:80");
    assert_eq!(served(&directory), set(["10.0.0.3:80", "10.0.0.4:80"]));
    assert_eq!(directory.evicted().count(), 1_001);
    for number in 0..3_000 {
        assert_ne!(count(&directory, &format!("job{number}")), Ok(0));
    }
}

#[test]
fn a_name_is_absent_only_if_all_its_folders_are_readable() {
    let prefixes = Prefixes::parse("services,user.rpc").expect("prefixes");
    let readable = |folders: &str| {
        let mut directory = Directory::new(prefixes.clone(), 0, usize::MAX);
        fill(&mut directory, "web", 0..1, 0);
        let spans = folders
            .split(' ')
            .map(|start| Span::below(start.as_bytes()));
        let gaps = Gap::denied(&prefixes.spans(), &Vec::from_iter(spans));
        directory.set_gaps(|_| true, gaps);
        ["web", "db", "db2", "user.rpc"].map(|name| count(&directory, name).ok())
    };

    let [one, none] = [Some(1), Some(0)];
    assert_eq!(
        readable("services/ /services/ user.rpc/ /user.rpc/"),
        [one, none, none, none]
    );
    assert_eq!(readable("services/ user.rpc/"), [one, None, None, None]);
    assert_eq!(
        readable("services/db/ /services/db/ user.rpc/ /user.rpc/"),
        [one, none, None, None]
    );
    assert_eq!(
        readable("services/ /services/ user.rpc/user.rpc/ /user.rpc/"),
        [one, None, None, None]
    );
}

#[test]
fn a_marker_drains_only_the_instances_that_it_names() {
    let value = Marker::new("why").to_value();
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
                (key.as_str(), str::from_utf8(&value).expect("JSON")),
                ("services/a/1@10.0.0.2:80", "10.0.0.2:80"),
            ]),
            None,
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
        .find("a", |_| true)
        .expect("it is known")
        .into_iter();
    let shown = |entry: &Rc<Entry>| match directory.is_unconfirmed(&entry.key) {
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

    let value = Marker::new("why").to_value();
    directory.replace(b"services/a/2@drained", &value, Lifetime::Lasting, None);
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
fn the_old_key_of_a_failing_instance_gets_no_grace() {
    let mut directory = directory(&[]);
    let (old, failing) = (
        "services/a/x@10.0.0.2:80",
        br#"{"Failing":{"Addr":"10.0.0.2:80"}}"#,
    );
    directory.replace(old.as_bytes(), b"10.0.0.2:80", Lifetime::Lease(1), None);
    directory.replace(b"services/a/x", failing, Lifetime::Lease(2), None);
    assert_eq!(served(&directory), set(["10.0.0.2:80"]));

    directory.vanish(&Key::v3(old.into()), Some(100));
    assert_eq!(served(&directory), set([]));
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
    directory.forget_ended_checks(u64::MAX);
    assert_eq!(served(&directory), set(["10.0.0.1:80", "10.0.0.9:80"]));
}

#[test]
fn an_instance_that_is_removed_or_moved_stays_withdrawn_until_the_cluster_has_more_to_say() {
    let (name, address) = ("services/a/1", "10.0.0.1:80");
    let checks = |address: &str, failing: Option<&str>| {
        let check = OwnCheck {
            address: Address::parse(address).expect("an address"),
            failing: failing.map(str::to_owned),
        };
        BTreeMap::from([(name.into(), check)])
    };
    let after = |event: &dyn Fn(&mut Directory)| {
        [BTreeMap::new(), checks("10.0.0.2:80", None)].map(|next| {
            let mut directory = directory(&[]);
            directory.put(
                Api::V3,
                name.as_bytes(),
                address.as_bytes(),
                Lifetime::Lease(1),
            );
            directory.set_time(100);
            directory.set_own_checks(checks(address, Some("down")));
            directory.set_own_checks(next);
            event(&mut directory);
            served(&directory).len()
        })
    };

    assert_eq!(after(&|it| it.forget_ended_checks(100)), [0, 0]);
    assert_eq!(after(&|it| it.forget_ended_checks(101)), [1, 1]);
    let in_grace = |it: &mut Directory| {
        it.vanish(&Key::v3(name.into()), Some(200));
        it.forget_ended_checks(101);
    };
    assert_eq!(after(&in_grace), [0, 0]);
    let registered_again = |it: &mut Directory| {
        it.put(
            Api::V3,
            name.as_bytes(),
            address.as_bytes(),
            Lifetime::Lease(2),
        );
    };
    assert_eq!(after(&registered_again), [1, 1]);
    assert_eq!(
        after(&|it| it.set_own_checks(checks(address, None))),
        [1, 1]
    );
}

#[test]
fn an_instance_that_fails_at_its_new_address_is_withdrawn_at_the_old_one_also_after_a_restart() {
    let keys = [
        ("services/a/1", "10.0.0.1:80"),
        ("services/a/2", "10.0.0.2:80"),
    ];
    let address = |text| Address::parse(text).expect("an address");
    let mut first = directory(&keys);
    for (at, failing, count) in [
        ("10.0.0.1:80", None, 2),
        ("10.0.0.3:80", None, 2),
        ("10.0.0.3:80", Some("down"), 1),
        ("10.0.0.3:80", None, 1),
    ] {
        let check = OwnCheck {
            address: address(at),
            failing: failing.map(str::to_owned),
        };
        // The second key belongs to another host with the same ID.
        first.set_own_checks(keys.map(|(key, _)| (key.into(), check.clone())).into());
        assert_eq!(served(&first).len(), count, "{check:?}");
    }

    let mut saved = Vec::from_iter(first.withdrawn().map(|(key, at)| (key.clone(), at.clone())));
    saved.push((Key::v3(keys[1].0.into()), address("10.0.0.3:80")));
    let mut second = directory(&keys);
    second.restore_withdrawals(saved);
    assert_eq!(served(&second), set(["10.0.0.2:80"]));
}

#[test]
fn an_alias_stands_for_its_original_only_where_that_is_missing() {
    let alias = ("services/a/1@A", "10.0.0.1:80");
    for keys in [&[alias][..], &[alias, ("services/A/1", "10.0.0.1:80")]] {
        let directory = directory(keys);
        let found = directory.find("a", |_| true).expect("it is known");
        let found = found
            .iter()
            .map(|entry| (&*entry.spelling, &*entry.id, entry.original.is_some()));
        assert_eq!(Vec::from_iter(found), [("A", "1", keys.len() == 1)]);
    }
}
