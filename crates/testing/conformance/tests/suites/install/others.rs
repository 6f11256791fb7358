//! Packages and installations of etcd, before and after `quorate install`.

use conformance::{need, programs};

use super::{CONF, SUITE, assert_has, process_of, snapshot};
use crate::machine::{Machine, packages};

#[track_caller]
fn assert_refused(machine: &Machine, command: &str, reason: &str) {
    let before = snapshot(machine);
    assert_has(&machine.refuse(&format!("./quorate {command}")), reason);
    assert_eq!(snapshot(machine), before);
}

/// `install` and `remove` are the commands of the package manager.
fn a_package_takes_over(machine: &Machine, install: &str, remove: &str) {
    machine.insist("./quorate install");
    let own = snapshot(machine);
    machine.insist("./quorate uninstall && userdel etcd");
    machine.insist("rm -r /etc/etcd /var/lib/etcd /var/log/etcd /var/lib/quorate-agent");
    machine.insist(install);
    assert_eq!(snapshot(machine), own, "the package sets up the same");
    machine.insist(remove);

    machine.insist("./quorate install");
    machine.quorate("init --address 127.0.0.1");
    machine.insist("etcdctl put k v");
    let options = machine.insist(&format!("cat {CONF}"));
    let process = process_of(machine, "etcd");
    machine.insist(install);
    assert_ne!(process_of(machine, "etcd"), process);
    assert_eq!(machine.insist(&format!("cat {CONF}")), options);
    assert_eq!(machine.insist("etcdctl get k"), "k\nv\n");
    // The drop-ins for a replaced etcd would lift the unit's restrictions.
    let drop_ins = machine.insist("ls /etc/systemd/system/etcd.service.d");
    assert_eq!(drop_ins, "test.conf\n");

    for command in ["install", "uninstall"] {
        assert_refused(machine, command, "belongs to the package quorate");
    }
}

#[test]
fn the_deb_sets_up_the_same_and_takes_over_a_running_member() {
    let [machine] = need!(SUITE, Machine::with_binary(None));
    need!(SUITE, packages::debs()).put_on(&machine);
    a_package_takes_over(&machine, "dpkg -i quorate_*.deb", "dpkg --purge quorate");

    machine.insist("dpkg --remove quorate && ./quorate install && dpkg --purge quorate");
    machine.insist("systemctl start etcd");
    assert_eq!(machine.insist("etcdctl get k"), "k\nv\n");
}

#[test]
#[ignore = "CI runs it with dpkg"]
fn the_rpm_sets_up_the_same_and_takes_over_a_running_member() {
    let [machine] = need!(SUITE, Machine::with_binary(None));
    need!(SUITE, packages::rpms()).put_on(&machine);
    need!(SUITE, packages::install_dnf(&machine));
    a_package_takes_over(&machine, "rpm -i quorate-*.rpm", "rpm --erase quorate");
}

#[test]
fn debians_etcd_is_never_touched() {
    let theirs = need!(SUITE, programs::peer("etcd-debs", "etcd-server.deb")).path;
    let [machine] = need!(SUITE, Machine::self_installed(None));
    machine.bring(&theirs, "/etcd-server.deb");
    machine.insist("dpkg -i etcd-server.deb && systemctl start etcd");
    let process = process_of(&machine, "etcd");

    assert_refused(&machine, "install", "belongs to the package etcd-server");
    machine.insist("quorate uninstall && test ! -e /usr/bin/quorate -a ! -L /usr/bin/etcdctl");
    assert_eq!(process_of(&machine, "etcd"), process);
    machine.insist("systemctl is-enabled etcd && systemctl restart etcd");

    // Its purge would still delete the data and the user.
    machine.insist("dpkg --remove etcd-server");
    assert_refused(&machine, "install", "belongs to the package etcd-server");
    machine.insist("dpkg --purge etcd-server && ./quorate install");
}

#[test]
fn an_etcd_without_a_package_is_never_touched() {
    let [machine] = need!(SUITE, Machine::with_binary(None));
    for (path, content) in [
        ("/usr/bin/etcd", "#!/bin/sh\n"),
        ("/usr/bin/etcdctl", "#!/bin/sh\n"),
        (
            "/usr/lib/systemd/system/etcd.service",
            "[Service]\nExecStart=/usr/bin/etcd\n",
        ),
        (
            "/etc/systemd/system/etcd.service",
            "[Service]\nExecStart=/opt/etcd\n",
        ),
    ] {
        machine.write(path, content.as_bytes());
        assert_refused(&machine, "install", path);
        machine.insist("./quorate uninstall");
        assert_eq!(machine.insist(&format!("cat {path} && rm {path}")), content);
    }

    machine.insist("systemd-run --unit etcd sleep 600");
    assert_refused(&machine, "install", "is running another program");
    machine.insist("./quorate uninstall && systemctl is-active etcd && systemctl stop etcd");

    machine.write("/usr/local/bin/etcdctl", b"#!/bin/sh\n");
    let warned = machine.insist("./quorate install 2>&1");
    assert_has(&warned, "may run /usr/local/bin/etcdctl instead");
}
