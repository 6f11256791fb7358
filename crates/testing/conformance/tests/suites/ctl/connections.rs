//! Connection errors as `etcdctl` reports them, and addresses in brackets.

use std::process::{Command, Stdio};

use conformance::certs::CertSpec;
use conformance::proxies::until;
use conformance::server::free_ports;
use conformance::tls::World;

use super::*;

const SUITE: &str = "connection errors";

#[test]
fn every_command_says_why_it_cannot_connect() {
    let (ours, world) = (need!(SUITE, programs::quorate()), World::default());
    let expired = CertSpec {
        from: -9,
        until: -2,
        ..CertSpec::default()
    };
    world
        .folder
        .put_pair("old", &world.authority.issue(&expired));
    let server = Launch::new(&ours).https().flags(world.closed()).start();
    let [closed] = free_ports();
    let check = |line: &str, endpoint: &str, reason: &str| {
        let scratch = tempfile::tempdir().expect("a directory");
        let log = scratch.path().join("stderr");
        let mut child = Command::new(&ours.path)
            .args(["etcdctl", "--endpoints", endpoint])
            .args(world.ctl_flags(Some("old")))
            .args(line.split(' '))
            .current_dir(&scratch)
            .stdout(Stdio::null())
            .stderr(std::fs::File::create(&log).expect("a file"))
            .spawn()
            .expect("it starts");
        let found = std::panic::catch_unwind(|| {
            until(line, || {
                std::fs::read_to_string(&log)
                    .ok()
                    .filter(|text| text.contains(reason))
            })
        });
        child.kill().and_then(|()| child.wait()).expect("it ends");
        assert!(found.is_ok(), "{line}: {:?}", std::fs::read_to_string(&log));
    };
    let cases = [
        (format!("127.0.0.1:{closed}"), "connection refused"),
        (server.address(), "expired certificate"),
    ];
    std::thread::scope(|scope| {
        for (endpoint, reason) in &cases {
            for line in [
                "endpoint health",
                "endpoint status",
                "endpoint hashkv",
                "defrag",
                "snapshot save s.db",
                "watch a",
                "lease keep-alive 1",
                "lock a",
            ] {
                scope.spawn(move || check(line, endpoint, reason));
            }
        }
    });
}

#[test]
fn members_listen_and_connect_with_ipv4_addresses_in_brackets() {
    let ours = need!(SUITE, programs::quorate());
    let [a, b, peer_a, peer_b] = free_ports().map(|port| format!("http://[127.0.0.1]:{port}"));
    let scratch = tempfile::tempdir().expect("a directory");
    let _members = [("a", &a, &peer_a), ("b", &b, &peer_b)].map(|(name, client, peer)| {
        Launch::new(&ours)
            .bare()
            .flags([
                format!("--name={name}"),
                format!("--data-dir={}", scratch.path().join(name).display()),
                format!("--listen-client-urls={client}"),
                format!("--advertise-client-urls={client}"),
                format!("--listen-peer-urls={peer}"),
                format!("--initial-advertise-peer-urls={peer}"),
                format!("--initial-cluster=a={peer_a},b={peer_b}"),
            ])
            .spawn()
    });
    let ctl = Ctl::ours(&ours, a);
    until("both are healthy", || {
        (ctl.run(&["endpoint", "health", "--cluster"]).code == 0).then_some(())
    });
    // Member ids are hashes of the URLs as they were written.
    assert!(ctl.run(&["member", "list"]).out.contains(&peer_b));
}
