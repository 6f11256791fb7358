//! Common mistakes in a first installation: a pasted file, and members that were created alone.

use conformance::need;

use super::SUITE;
use crate::machine::{ADDRESSES, Machine};

const SEPARATE: &str = "is a separate cluster";

/// Writes the file for a cluster of `count` members, with a comment after each value.
fn paste(machine: &Machine, count: usize) {
    let (number, own) = (machine.number, ADDRESSES[machine.number]);
    let members = (0..count).map(|number| format!("m{number}=http://{}:2380", ADDRESSES[number]));
    let members = Vec::from_iter(members).join(",");
    let file = format!(
        r#"ETCD_DATA_DIR="/var/lib/etcd/default.etcd"
ETCD_LISTEN_PEER_URLS="http://{own}:2380"
ETCD_LISTEN_CLIENT_URLS="http://0.0.0.0:2379"
ETCD_NAME="m{number}"
ETCD_INITIAL_ADVERTISE_PEER_URLS="http://{own}:2380"
ETCD_ADVERTISE_CLIENT_URLS="http://0.0.0.0:2379"
ETCD_INITIAL_CLUSTER="{members}"
"#
    );
    machine.write(
        "/etc/etcd/etcd.conf",
        file.replace('\n', " \u{3000}##修改\r\n").as_bytes(),
    );
}

#[track_caller]
fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "no {part:?} in:\n{text}");
}

/// The commands that `check-config` prints. The log and `status` must print the same.
fn remedy(machine: &Machine) -> String {
    let check = machine.refuse("quorate check-config");
    assert_has(&check, SEPARATE);
    let commands = check.split('`').nth(1).expect(&check);
    machine.wait_for(&format!("grep -F '{commands}' /var/log/etcd.log"));
    let list = commands.replace("; ", "\",\"");
    machine.wait_for(&format!("quorate status -w json | grep -F '[\"{list}\"]'"));
    commands.to_owned()
}

/// Follows the remedy, and keeps the data of the first machine in use.
fn join_first(machines: &[Machine]) {
    let (first, others) = machines.split_first().expect("machines");
    let endpoints = ADDRESSES[..machines.len()].join(",");
    let status = format!("quorate status -w json --endpoints {endpoints}");
    first.wait_for(&format!(
        "{status} | grep 'unavailable' | grep rival-cluster | grep join-one-cluster"
    ));

    let remedies: Vec<_> = others.iter().map(remedy).collect();
    for machine in others {
        machine.insist("systemctl stop etcd");
    }
    for (machine, commands) in others.iter().zip(remedies) {
        println!("{}", machine.insist(&format!("exec 2>&1; {commands}")));
        // The member starts as a learner, which lists no members until its promotion.
        machine.wait_for("etcdctl get k | grep from-0");
        assert_eq!(
            machine.insist("etcdctl member list | wc -l").trim(),
            (machine.number + 1).to_string()
        );
        machine.insist("quorate check-config");
    }
    first.wait_for(&status);
}

#[test]
fn a_pasted_file_waits_for_its_peer_and_serves_a_third_host() {
    let [first, second, client] = &need!(SUITE, Machine::installed::<3>(None));
    paste(first, 2);
    paste(second, 2);
    let warning = "in lines 1, 2, 3, 4, 5, 6, 7 of /etc/etcd/etcd.conf";
    assert_has(&first.quorate("check-config"), warning);

    first.insist("systemctl start --no-block etcd");
    let missing = format!("waiting for m1 at http://{}:2380", ADDRESSES[1]);
    let remote = format!("--endpoints http://{}:2379", ADDRESSES[0]);
    first.wait_for(&format!("grep '{missing}' /var/log/etcd.log"));
    for (machine, flags) in [(first, ""), (client, &remote)] {
        machine.wait_for(&format!(
            "quorate status -w json {flags} | grep '{missing}' | grep -v recover"
        ));
    }
    assert_eq!(first.log().matches(warning).count(), 1);

    second.insist("systemctl start etcd");
    first.insist("systemctl start etcd && test -d /var/lib/etcd/default.etcd/member");
    for command in [
        format!("quorate status {remote} | grep 'healthy. 2 of 2 members up'"),
        format!("quorate status {remote} | grep 'Anyone who can reach'"),
        format!("quorate top --once {remote}"),
        format!("etcdctl {remote} endpoint health --cluster"),
        format!("ETCDCTL_API=2 etcdctl {remote} cluster-health"),
        format!("ETCDCTL_API=2 etcdctl {remote} set /a 1"),
    ] {
        client.wait_for(&command);
    }
    let status = first.quorate("status --command-timeout 30s");
    for part in [
        "Anyone who can reach",
        "compaction is disabled",
        "/2 GiB",
        "/usr/share/doc/quorate/docs",
    ] {
        assert_has(&status, part);
    }
    for file in [
        "docs/operate/security.md",
        "examples/python/follow.py",
        "packaging/agent-alerts.yaml",
        "packaging/helm/quorate/files/dashboard.json",
        "crates/core/proto/protos/rpc.proto",
    ] {
        first.insist(&format!("test -f /usr/share/doc/quorate/{file}"));
    }

    paste(client, 2);
    client.insist(r#"echo 'ETCD_PROXY="on" ##修改' >>/etc/etcd/etcd.conf"#);
    client.insist("quorate check-config && systemctl start etcd");
    client.wait_for("curl -fsS 127.0.0.1:2379/v2/keys/a");

    // A cluster that has shrunk is not split, and neither is one member at two addresses.
    first.wait_for(
        "etcdctl member remove 168ae043a1f52da5; test $(etcdctl member list | wc -l) = 1",
    );
    first.insist("quorate check-config && systemctl restart etcd && quorate check-config");
    first.wait_for(&format!("quorate status {remote},127.0.0.1:2379"));
    assert!(!first.log().contains(SEPARATE));
}

#[test]
fn members_that_started_before_the_edit_are_reported_and_joined() {
    let machines = need!(SUITE, Machine::installed::<2>(None));
    for machine in &machines {
        let number = machine.number;
        machine.insist(&format!(
            "systemctl start etcd && etcdctl put k from-{number}"
        ));
        paste(machine, 2);
        assert_has(&machine.refuse("quorate check-config"), SEPARATE);
        machine.insist("systemctl restart etcd");
    }
    let second = &machines[1];
    second.wait_for(&format!(
        "quorate status --endpoints {} | grep '{SEPARATE}'",
        ADDRESSES[0]
    ));
    join_first(&machines);

    // The second member's old data still starts.
    second.insist(
        "systemctl stop etcd && systemd-run etcd --data-dir /var/lib/etcd/default.etcd/aside.*",
    );
    second.wait_for("etcdctl get k | grep from-1");
}

#[test]
fn members_that_were_restored_without_a_member_list_are_reported_and_joined() {
    let shared = tempfile::tempdir().expect("a directory");
    let machines = need!(SUITE, Machine::installed::<3>(Some(shared.path())));
    machines[0].insist(
        "systemctl start etcd && etcdctl put k from-0 && etcdctl snapshot save /mnt/backup/db \
         && systemctl stop etcd && rm -r /var/lib/etcd/default.etcd",
    );
    for machine in &machines {
        paste(machine, 3);
        machine.insist(
            "etcdutl snapshot restore /mnt/backup/db --data-dir /var/lib/etcd/default.etcd \
             && chown -R etcd: /var/lib/etcd && systemctl start etcd",
        );
    }

    let ambiguous = machines[2].refuse("quorate rejoin --set-aside");
    assert_has(&ambiguous, "the other members run as separate clusters");
    join_first(&machines);
}
