//! Hosts with an old glibc or systemd, and with a disk for the data alone.

use conformance::{need, programs};

use super::{SUITE, assert_has, snapshot};
use crate::machine::{Machine, packages};

/// Before 235, systemd ignores these settings, and `systemctl show` omits them.
const SYSTEMD_219: &str = "[Service]\nStateDirectory=\nLogsDirectory=\n";

fn mount_new_disk(machine: &Machine) {
    machine.insist(
        "mkdir -p /var/lib/etcd && mount -t tmpfs -o mode=755 tmpfs /var/lib/etcd && \
         mkdir -m 700 /var/lib/etcd/lost+found",
    );
}

fn with_systemd_219() -> Machine {
    let [machine] = need!(SUITE, Machine::with_binary(None));
    machine.edit_service("219", SYSTEMD_219);
    machine
}

#[test]
fn a_binary_that_was_started_through_the_loader_is_not_installed() {
    let loader = need!(SUITE, programs::loader());
    let [machine] = need!(SUITE, Machine::with_binary(None));
    let install = format!("{} ./quorate install", loader.display());
    let before = snapshot(&machine);
    assert_has(&machine.refuse(&install), "was started through");
    assert_eq!(snapshot(&machine), before);

    machine.insist("./quorate install");
    assert_has(&machine.refuse(&install), "was started through");
    machine.insist("cmp quorate /usr/bin/quorate");
}

#[test]
fn a_dedicated_disk_works_under_systemd_219_if_mounted_before_the_installation() {
    let machine = with_systemd_219();
    mount_new_disk(&machine);
    machine.insist("./quorate install");
    assert_eq!(
        machine.insist("stat -c '%U:%G %a' /var/lib/etcd"),
        "etcd:etcd 700\n"
    );
    machine.quorate("init --address 127.0.0.1");
    machine.insist("etcdctl put k v");

    // A directory with files has the owner that the operator chose.
    machine.insist("chown root /var/lib/etcd");
    assert_has(&machine.insist("./quorate install"), "already installed");
}

#[test]
fn a_dedicated_disk_works_under_systemd_219_if_mounted_after_the_installation() {
    let machine = with_systemd_219();
    machine.insist("./quorate install");
    mount_new_disk(&machine);
    machine.quorate("init --address 127.0.0.1");
    machine.insist("etcdctl put k v");
}

#[test]
fn the_deb_takes_over_a_dedicated_disk_under_systemd_219() {
    let machine = with_systemd_219();
    need!(SUITE, packages::debs()).put_on(&machine);
    mount_new_disk(&machine);
    machine.insist("dpkg -i quorate_*.deb && systemctl start etcd && etcdctl put k v");
}
