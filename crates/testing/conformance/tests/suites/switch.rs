//! Quorate takes the place of etcd on a machine, and gives it back. The commands are those of
//! `docs/migrate/migration.md`.

mod debian;
mod red_hat;
mod unit;

use crate::machine::Machine;
use crate::manual::sections;

const SUITE: &str = "switch";
const PAGE: &str = "migrate/migration.md";

/// The headings of the page that have commands. A test takes all blocks of its heading.
const DEBIAN: &str = "Debian and Ubuntu";
const RED_HAT: &str = "Red Hat, CentOS and Fedora";
/// `chart/test_migration.py` runs these two under a kubelet.
const KUBEADM: &str = "kubeadm";
const STATEFUL_SET: &str = "A StatefulSet";

#[test]
fn the_page_has_no_commands_that_no_test_runs() {
    for (heading, blocks) in sections(PAGE) {
        let is_run = [DEBIAN, RED_HAT, KUBEADM, STATEFUL_SET].contains(&heading.as_str());
        assert_eq!(!blocks.is_empty(), is_run, "{heading}");
    }
}

/// The blocks of commands under a heading, as scripts that end at the first failure.
fn commands<const COUNT: usize>(heading: &str) -> [String; COUNT] {
    let found = sections(PAGE).into_iter().find(|(name, _)| name == heading);
    let blocks = found.expect("the page has this heading").1;
    let blocks: [String; COUNT] = blocks.try_into().expect("the test runs each block");
    blocks.map(|block| format!("set -e\n{block}"))
}

/// What must be the same before and after a switch: the ids, the members with their addresses, and the keys with
/// their revisions. `etcdctl` is the command with its flags.
fn identity_and_keys(machine: &Machine, etcdctl: &str) -> String {
    let etcdctl = format!("ETCDCTL_API=3 {etcdctl}");
    machine.wait_for(&format!("{etcdctl} get k"));
    let ask = |command: &str| -> serde_json::Value {
        let answer = machine.insist(&format!("{etcdctl} {command} -w json"));
        serde_json::from_str(&answer).expect("JSON")
    };
    let (keys, members) = (ask("get k --prefix"), ask("member list"));
    assert!(keys["kvs"][0].is_object(), "{keys}");
    let header = &keys["header"];
    let (cluster, member) = (&header["cluster_id"], &header["member_id"]);
    format!("{cluster} {member} {} {}", members["members"], keys["kvs"])
}

/// The file of the program that `etcd.service` runs.
fn running_program(machine: &Machine) -> String {
    machine.insist("readlink /proc/$(systemctl show -P MainPID etcd)/exe")
}
