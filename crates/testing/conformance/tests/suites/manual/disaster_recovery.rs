//! Runs every procedure of `docs/repair/disaster-recovery.md` on the three hosts of `docs/operate/clusters.md`.

use super::{SUITE, blocks, is_backed_up};
use crate::machine::{ADDRESSES, LOG, Machine, packages};
use conformance::{need, programs};

const NAMES: [&str; 3] = ["one", "two", "three"];
const CONF: &str = "/etc/etcd/etcd.conf";
const BACKUP_URL: &str = "file:///mnt/backup/prod";
const EXAMPLE_TIME: &str = "2026-12-26 14:03:07 +01:00";

/// The page's table of substitutions, applied in this order. Here `$CONF` holds the flags.
const WITHOUT_SYSTEMD: &[(&str, &str)] = &[
    (
        "quorate recover --yes",
        "systemctl stop etcd\nquorate recover --yes\nsystemctl start etcd",
    ),
    ("systemctl kill --signal=KILL etcd", "kill -9 $(cat /pid)"),
    (
        "systemctl stop etcd",
        "if kill $(cat /pid); then timeout 120 tail -s 0.05 --pid $(cat /pid) -f /dev/null; fi",
    ),
    (
        "systemctl start etcd",
        "systemctl start --no-block etcd
         timeout 120 sh -c 'until quorate etcdctl endpoint status; do sleep 0.1; done'",
    ),
    (
        "systemctl start --no-block etcd",
        "quorate $(cat $CONF) >>/var/log/etcd.log 2>&1 & echo $! >/pid",
    ),
    ("quorate rejoin", "quorate rejoin $(cat $CONF)"),
    ("quorate recover", "quorate recover $(cat $CONF)"),
    ("ETCD_BACKUP_URL", "--backup-url"),
    ("etcd:etcd", "root:root"),
];

#[test]
#[ignore = "CI runs it without systemd"]
fn every_procedure_recovers_the_data_with_systemd() {
    let packages = need!(SUITE, packages::debs());
    let shared = tempfile::tempdir().expect("a directory");
    let machines = need!(SUITE, Machine::connected(Some(shared.path())));
    for machine in &machines {
        packages.put_on(machine);
        machine.insist("dpkg -i quorate_*.deb && rm *.deb && chown etcd /mnt/backup");
        machine.edit_service("log", LOG);
        machine.write(CONF, configuration(machine).as_bytes());
    }
    run_procedures(&machines, &[]);
}

#[test]
fn every_procedure_recovers_the_data_without_systemd() {
    let quorate = need!(SUITE, programs::quorate());
    let shared = tempfile::tempdir().expect("a directory");
    let machines = need!(SUITE, Machine::connected(Some(shared.path())));
    let flag = |line: &str| line.replace("ETCD_", "--").replace('_', "-").to_lowercase();
    for machine in &machines {
        machine.bring(&quorate.path, "/usr/bin/quorate");
        machine.write(CONF, flag(&configuration(machine)).as_bytes());
    }
    run_procedures(&machines, WITHOUT_SYSTEMD);
}

fn configuration(machine: &Machine) -> String {
    let [example, _compose, _ansible] = blocks("operate/clusters.md");
    let own_address = format!("URLS=http://{}", ADDRESSES[machine.number]);
    let example = example.replace(&format!("URLS=http://{}", ADDRESSES[0]), &own_address);
    format!(
        "{}ETCD_BACKUP_URL={BACKUP_URL}\n",
        with_name(&example, machine)
    )
}

fn with_name(text: &str, machine: &Machine) -> String {
    text.replace("NAME=one", &format!("NAME={}", NAMES[machine.number]))
}

fn run_procedures(machines: &[Machine; 3], substitutions: &[(&str, &str)]) {
    let [variables, replace, rest @ ..] = blocks::<14>("repair/disaster-recovery.md");
    let [compare, recover, stop, rejoin_second, rest @ ..] = rest;
    let [move_aside, restore, start, rest @ ..] = rest;
    let [list, recover_at, restore_at, restore_snapshot, verify] = rest;
    let rejoin_second = match substitutions {
        [] => rejoin_second,
        _ => format!(
            "{} || [ $? = 3 ]\nsystemctl start etcd\nquorate rejoin\n",
            rejoin_second.trim_end()
        ),
    };
    let script = |machine: &Machine, block: &str| {
        let script = format!("set -e\n{}{block}", with_name(&variables, machine));
        (substitutions.iter()).fold(script, |script, (from, to)| script.replace(from, to))
    };
    let run = |machine: &Machine, block: &str| machine.insist(&script(machine, block));
    let run_everywhere = |blocks: &[&str]| {
        for block in blocks {
            for machine in machines {
                run(machine, block);
            }
        }
    };
    let lose = "systemctl kill --signal=KILL etcd\nsystemctl stop etcd\nrm -r $DATA_DIR";
    let [one, two, three] = machines;
    let assert_recovered = |value: &str| {
        for machine in machines {
            assert_serves(machine, value);
        }
        one.wait_for(&script(one, &verify));
    };
    run_everywhere(&["systemctl start --no-block etcd"]);
    assert_recovered("");

    put(one, "before-member-loss");
    one.insist("quorate etcdctl snapshot save /mnt/backup/snapshot.db");
    run(one, lose);
    run(one, &replace);
    assert_recovered("before-member-loss");

    put(two, "before-quorum-loss");
    run(one, lose);
    // This host keeps its old data, as after a long outage.
    run(three, &stop);
    assert!(run(two, &compare).contains("What may be lost"));
    run(two, &recover);
    run(one, &stop);
    run(three, &stop);
    run(three, &rejoin_second);
    run(one, &replace);
    assert_recovered("before-quorum-loss");

    one.wait_for(&is_backed_up(BACKUP_URL, put(one, "before-total-loss")));
    run_everywhere(&[lose, &move_aside, &restore, &start]);
    assert_recovered("before-total-loss");

    one.wait_for(&is_backed_up(BACKUP_URL, put(one, "before-mistake")));
    let time = one.insist("date '+%F %T.%N %:z'");
    one.wait_for(&is_backed_up(BACKUP_URL, put(one, "mistake")));
    run(one, &list);
    run_everywhere(&[
        &move_aside,
        &restore_at.replace(EXAMPLE_TIME, time.trim()),
        &start,
    ]);
    assert_recovered("before-mistake");

    one.wait_for(&is_backed_up(BACKUP_URL, put(one, "second-mistake")));
    run(two, &stop);
    run(two, &recover_at.replace(EXAMPLE_TIME, time.trim()));
    run(two, "systemctl start etcd");
    run(one, &stop);
    run(three, &stop);
    run(three, &rejoin_second);
    run(one, &replace);
    assert_recovered("before-mistake");

    run_everywhere(&[
        "cp /mnt/backup/snapshot.db .",
        &move_aside,
        &restore_snapshot,
        &start,
    ]);
    assert_recovered("before-member-loss");
    one.wait_for(&is_backed_up(
        &format!("{BACKUP_URL}-restored-1"),
        put(one, "last"),
    ));
}

/// Writes the test's key, and returns the revision. Retries if an election interferes.
fn put(machine: &Machine, value: &str) -> u64 {
    machine.wait_for(&format!(
        "quorate etcdctl put key {value} -w json >/put.json"
    ));
    let response: serde_json::Value = machine.insist("cat /put.json").parse().expect("JSON");
    response["header"]["revision"].as_u64().expect("a revision")
}

/// Asserts that the member is one of three voters, and that the test's key has this value.
fn assert_serves(machine: &Machine, value: &str) {
    machine.wait_for("quorate etcdctl get key --print-value-only >/value");
    assert_eq!(machine.insist("cat /value").trim(), value);
    machine.wait_for("quorate etcdctl member list >/members");
    let members = machine.insist("cat /members");
    let voters: Vec<_> = members
        .lines()
        .map(|line| line.ends_with(", false"))
        .collect();
    assert_eq!(voters, [true; 3], "{members}");
}
