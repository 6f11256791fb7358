//! The trial's load on its source.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};

use super::*;

const FROM_SNAPSHOT: &str = "replayed the missed revisions from the snapshot";
const EVENTS: &str = "etcd_debugging_mvcc_events_total";
const SLOW_WATCHERS: &str = "etcd_debugging_mvcc_slow_watcher_total";

fn write(server: &Server, count: usize, bytes: usize) {
    for number in 0..count {
        txn(server, [put_op(number.to_string(), vec![7; bytes], 0)]).expect("a put");
    }
}

#[test]
fn a_large_backlog_comes_from_a_snapshot_and_leaves_no_gap() {
    let (repo, server) = (Repository::folder(), etcd());
    let events = || metric_as::<i64>(server.socket(), EVENTS);
    once(&repo, &server.address(), BACKUPS, VERIFIED);
    grant(&server, 1, 700);
    etcdctl(&repo, &server, "put a 1 --lease=1; put b 2; del b");
    let expected = pairs(&server);
    write(&server, 8, 1_000_000);
    wait::until(LIMIT, "etcd's commit", || {
        admin::status(server.socket()).is_ok_and(|status| status.db_size_in_use > 8_000_000)
    });

    let report = once(&repo, &server.address(), BACKUPS, (0, FROM_SNAPSHOT));
    assert_eq!((events(), &report["gaps"]), (0, &json!(0)));
    assert_eq!(spans(&repo), [1]);
    let old = restored(&repo, &repo.quorate, "--revision=4");
    assert_eq!(pairs(&old), expected);
    assert!(etcdctl(&repo, &old, "lease timetolive 1").contains("TTL(700s)"));
}

#[test]
fn a_paused_trial_closes_its_watch_instead_of_reading_the_backlog() {
    let (repo, server) = (Repository::folder(), etcd());
    let metric = |name| metric_as::<i64>(server.socket(), name);
    let mut trial = Trial::start(&repo, &server.address(), "--command-timeout=60s");
    trial.until("No migration blocker");

    trial.signal(Signal::STOP);
    write(&server, 8, 1_000_000);
    write(&server, 300, 1);
    assert_eq!(metric(SLOW_WATCHERS), 1);
    // A shorter pause leaves the watch open.
    std::thread::sleep(Duration::from_millis(1_100));
    trial.signal(Signal::CONT);

    trial.until(FROM_SNAPSHOT);
    trial.until_metric("quorate_trial_revision", revision(&server));
    assert_eq!(metric(SLOW_WATCHERS), 0);
    assert!(metric(EVENTS) < 200, "{} events", metric(EVENTS));
}

/// Relays only the first 500 kB of responses on each connection, and then calls `at_limit`.
fn limited_link(upstream: SocketAddr, at_limit: fn(&TcpStream)) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("a port");
    std::thread::spawn(move || -> io::Result<()> {
        loop {
            let mut client = listener.accept()?.0;
            let member = TcpStream::connect(upstream)?;
            let (mut from, mut to) = (client.try_clone()?, member.try_clone()?);
            std::thread::spawn(move || {
                let _ = io::copy(&mut from, &mut to);
                to.shutdown(Shutdown::Both)
            });
            std::thread::spawn(move || {
                io::copy(&mut member.take(500_000), &mut client)?;
                at_limit(&client);
                io::Result::Ok(())
            });
        }
    });
    address
}

#[test]
fn a_snapshot_during_which_a_member_failed_goes_to_no_other_even_after_a_restart() {
    let (repo, (mut cluster, _)) = (Repository::folder(), members::cluster());
    admin::put(cluster.address(1), "a", vec![7_u8; 1_000_000]).expect("a put");
    let failing = limited_link(cluster.address(1), |client| {
        let _ = client.shutdown(Shutdown::Both);
    });
    let endpoints = format!("{failing},{},{}", cluster.address(2), cluster.address(0));
    let refusal = format!("{failing} stalled or failed during the same request");

    let log = Trial::start(&repo, &endpoints, "").until(&refusal);
    assert_eq!(log.matches("taking a snapshot").count(), 1, "{log}");
    cluster.kill(1);
    let log = Trial::start(&repo, &endpoints, "--command-timeout=2s").until(&refusal);
    assert!(!log.contains("taking a snapshot"), "{log}");
}

#[test]
fn a_member_that_was_not_compared_is_not_verified() {
    let (repo, (cluster, _)) = (Repository::folder(), members::cluster());
    admin::put(cluster.address(0), "a", vec![7_u8; 1_000_000]).expect("a put");
    let leader = limited_link(cluster.address(0), |client| {
        let _ = client.shutdown(Shutdown::Both);
    });
    let followers = [1, 2].map(|member| cluster.address(member).to_string());
    let endpoints = format!("{},{leader}", followers.join(","));

    let report = once(&repo, &endpoints, "", (1, "was not compared"));
    assert_eq!(report["result"], "unverified");
    assert_eq!(report["compared"], json!(followers));
}

#[test]
fn a_slow_download_is_canceled_before_the_quota() {
    let repo = Repository::folder();
    let server = launch(&release("etcd-late"))
        .flags(["--quota-backend-bytes=20000000"])
        .start();
    write(&server, 100, 100_000);
    let link = limited_link(server.socket(), |_| {});
    let mut trial = Trial::start(&repo, &link.to_string(), "--keepalive-timeout=60s");
    trial.until("taking a snapshot");

    // Each compaction copies a page with large values, and etcd cannot reuse the old one.
    let mut key = 0_u32;
    wait::until(LIMIT, "the cancellation", || {
        key = (key + 3) % 100;
        txn(&server, [put_op(key.to_string(), "", 0)]).expect("a put");
        admin::compact_all(server.socket()).expect("a compaction");
        std::thread::sleep(Duration::from_millis(30));
        trial.process.log().contains("could reach its quota")
    });
    write(&server, 2, 100_000);
    assert!(
        admin::status(server.socket())
            .expect("a status")
            .errors
            .is_empty()
    );
}

/// Relays the responses of each connection at 500 kB/s at most.
fn slow_link(upstream: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("a port");
    std::thread::spawn(move || -> io::Result<()> {
        loop {
            let mut client = listener.accept()?.0;
            let mut member = TcpStream::connect(upstream)?;
            let (mut from, mut to) = (client.try_clone()?, member.try_clone()?);
            std::thread::spawn(move || {
                let _ = io::copy(&mut from, &mut to);
                to.shutdown(Shutdown::Both)
            });
            std::thread::spawn(move || {
                let mut buffer = [0; 10_000];
                while let Ok(length @ 1..) = member.read(&mut buffer) {
                    client.write_all(&buffer[..length])?;
                    std::thread::sleep(Duration::from_micros(2 * length as u64));
                }
                client.shutdown(Shutdown::Both)
            });
        }
    });
    address
}

#[test]
fn a_download_is_canceled_in_time_while_the_watch_fills_the_link() {
    let repo = Repository::folder();
    let server = launch(&release("etcd-late"))
        .flags(["--quota-backend-bytes=33554432"])
        .start();
    let status = || admin::status(server.socket()).expect("a status");
    let mut count = 0;
    let mut write_and_compact = || {
        txn(&server, [put_op("a".to_owned(), vec![7; 200_000], 0)]).expect("a put");
        count += 1;
        if count % 45 == 0 {
            let compaction = pb::CompactionRequest {
                revision: (revision(&server) - 45).max(1),
                physical: true,
            };
            admin::call::<_, ()>(server.socket(), grpc::COMPACT, &compaction)
                .expect("a compaction");
        }
    };
    (0..90).for_each(|_| write_and_compact());

    // A poll that waits for a minute does not end the download by its timeout.
    let link = slow_link(server.socket()).to_string();
    let mut trial = Trial::start(&repo, &link, "--command-timeout=60s");
    trial.until("taking a snapshot");

    // The writes outpace the link, so the watch falls behind.
    wait::until(LIMIT, "the cancellation", || {
        write_and_compact();
        std::thread::sleep(Duration::from_millis(100));
        trial.process.log().contains("could reach its quota")
    });
    // The cancellation reaches etcd, and ends its read transaction.
    wait::until(LIMIT, "the end of the snapshot", || {
        metric_as::<i64>(
            server.socket(),
            "etcd_disk_backend_snapshot_duration_seconds_count",
        ) > 0
    });
    write_and_compact();
    assert_eq!(status().errors, [""; 0]);
}

#[test]
fn the_trial_leaves_a_reserve_on_its_disk() {
    let (repo, server) = (Repository::folder(), etcd());
    let disk = conformance::cluster::disk::Disk::Memory(16).mount(repo.dir.path());
    let disk = disk.expect("root").expect("a mount");
    let mut trial = Trial::start(&repo, &server.address(), "--dir=disk/trial");
    assert!(trial.until(VERIFIED.1).contains("keep --dir off its disk"));

    for seed in 0..20 {
        admin::put(
            server.socket(),
            "a",
            conformance::values::noise(seed, 1_000_000),
        )
        .expect("a put");
    }
    trial.ends(1, "to other programs");
    std::fs::write(disk.folder().join("other"), vec![0_u8; 7 << 20]).expect("the reserve");
}
