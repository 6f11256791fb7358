//! Budgets follow a memory limit that changes while the process runs.

use std::net::SocketAddr;

use conformance::cluster::{Cluster, admin};
use conformance::server::{free_ports, http_get, metric};
use conformance::{need, programs, wait};

use super::capped::{self, MemoryHigh};
use super::loads::put;
use super::{SUITE, TIMEOUT, TOO_MANY, status};

fn change(high: &MemoryHigh, member: SocketAddr, limit: u64) {
    high.set(limit);
    wait::until(TIMEOUT, "the new limit", || {
        metric(member, "quorate_memory_limit_bytes") == limit
    });
}

#[test]
fn a_limit_that_changes_counts_and_a_member_that_is_short_says_so() {
    let program = need!(SUITE, programs::quorate());
    let (launch, high) = need!(SUITE, capped::memory_high(&program, 32 << 20));
    let server = launch.start();
    let member = server.socket();
    let long_key = |number: usize| format!("{number:06}{}", "k".repeat(100_000));
    let refused = (0..1_000).find_map(|number| put(member, &long_key(number), 0).err());
    assert_eq!(refused.expect("100 MB do not fit").message(), TOO_MANY);

    change(&high, member, 4 << 20);
    wait::until(TIMEOUT, "the metric", || {
        metric(member, "quorate_memory_short") == 1
    });
    assert!(status(member).errors.concat().contains("memory is short"));

    high.set(1 << 30);
    wait::until(TIMEOUT, "room for puts", || put(member, "key", 10).is_ok());
    assert_eq!(metric(member, "quorate_memory_short"), 0);
    assert_eq!(status(member).errors, [""; 0]);
}

#[test]
fn the_log_for_a_stopped_follower_shrinks_with_a_lowered_limit() {
    let program = need!(SUITE, programs::quorate());
    let (_, high) = need!(SUITE, capped::memory_high(&program, 4 << 30));
    let mut cluster = Cluster::unstarted(&high.around(&program), 3);
    cluster.bootstrap(&[]);
    let leader = cluster.leader().expect("a leader");
    cluster.kill((leader + 1) % 3);
    let member = cluster.address(leader);
    change(&high, member, 128 << 20);

    for _ in 0..70 {
        admin::persist(TIMEOUT, || put(member, "key", 1_000_000)).expect("a put");
    }
    // Under the first limit, the log alone would keep 64 MiB.
    wait::until(TIMEOUT, "a short log", || {
        metric(member, "quorate_memory_used_bytes") < 60 << 20
    });
}

#[test]
fn the_read_cache_and_new_segments_shrink_with_a_lowered_limit() {
    let program = need!(SUITE, programs::quorate());
    let (launch, high) = need!(SUITE, capped::memory_high(&program, 8 << 30));
    let server = launch.start();
    let member = server.socket();
    change(&high, member, 160 << 20);

    let key = |number: usize| format!("key-{number}");
    for number in 0..60 {
        put(member, &key(number), 1_000_000).expect("a put");
    }
    // A record is cached at its third read.
    for number in (0..60).flat_map(|number| [number; 3]) {
        admin::get(member, &key(number)).expect("a get");
    }

    // The first limit allows segments of 24 MiB, and a cache for all values.
    let store = server.data_dir().join("member/store");
    let segments = || {
        let files = std::fs::read_dir(&store).expect("a store").flatten();
        files
            .filter(|file| file.file_name().to_string_lossy().starts_with("seg-"))
            .count()
    };
    wait::until(TIMEOUT, "small segments", || segments() >= 8);
    wait::until(TIMEOUT, "a small cache", || {
        metric(member, "quorate_memory_used_bytes") < 60 << 20
    });
}

#[test]
fn services_that_found_no_room_are_served_after_the_limit_is_raised() {
    let program = need!(SUITE, programs::quorate());
    let (launch, high) = need!(SUITE, capped::memory_high(&program, 96 << 20));
    let catalog = SocketAddr::from(([127, 0, 0, 1], free_ports::<1>()[0]));
    let server = launch
        .flags([format!("--listen-catalog={catalog}")])
        .start();
    let member = server.socket();
    let padding = "x".repeat(15_000);
    for number in 0..1_000 {
        let value = format!(
            r#"{{"Addr":"10.0.0.1:{}","padding":"{padding}"}}"#,
            1000 + number
        );
        admin::put(member, &format!("/services/s{number}/1"), value.into()).expect("a put");
    }
    let reply = || http_get(catalog, "/services/s999").expect("a response");
    wait::until(TIMEOUT, "a full catalog", || {
        reply().body.contains("raise the memory limit")
    });

    change(&high, member, 1 << 30);
    wait::until(TIMEOUT, "all services", || reply().status == 200);
    assert!(reply().body.contains("1999"));
}
