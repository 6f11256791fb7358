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
    assert_eq!(machine.insist("dpkg-divert --list '*etcd*'"), "");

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

/// A machine with Debian's packages of etcd as files, after `quorate install`.
fn beside_debians_packages() -> Machine {
    let [machine] = need!(SUITE, Machine::self_installed(None));
    for name in ["etcd-server.deb", "etcd-client.deb"] {
        let theirs = need!(SUITE, programs::peer("etcd-debs", name)).path;
        machine.bring(&theirs, &format!("/{name}"));
    }
    machine
}

/// Installs `etcd-server` over an installation of version 0.5, which had no diversions.
fn overwrite_with_debians_etcd(machine: &Machine) {
    machine.insist("dpkg-divert --no-rename --remove /usr/bin/etcd && dpkg -i etcd-server.deb");
}

#[test]
fn debians_packages_neither_replace_an_installation_nor_purge_its_data() {
    let machine = beside_debians_packages();
    machine.quorate("init --address 127.0.0.1");
    machine.insist("etcdctl put k v");
    // The running member changes its own files.
    let installed = || {
        let paths = snapshot(&machine);
        let others = paths.lines().filter(|line| !line.contains("/etcd/data/"));
        Vec::from_iter(others.map(str::to_owned))
    };
    let before = installed();

    for name in ["etcd-server", "etcd-client"] {
        for install in ["dpkg -i", "apt-get install --yes"] {
            let refusal = machine.refuse(&format!("{install} ./{name}.deb"));
            assert_has(&refusal, "run-quorate-uninstall-first");
        }
        machine.insist(&format!("dpkg --purge {name}"));
    }
    assert_eq!(installed(), before);
    assert_eq!(machine.insist("dpkg --audit"), "");
    machine.insist("systemctl daemon-reload && systemctl restart etcd");
    assert_eq!(machine.insist("etcdctl get k"), "k\nv\n");

    machine.insist("quorate uninstall && dpkg -i etcd-server.deb etcd-client.deb");
}

#[test]
fn the_advice_for_an_overwritten_installation_brings_its_member_back() {
    let machine = beside_debians_packages();
    machine.quorate("init --address 127.0.0.1");
    machine.insist("etcdctl put k v");
    overwrite_with_debians_etcd(&machine);

    let refusal = machine.refuse("quorate install");
    assert_has(&refusal, "has a member's data");
    assert_has(&refusal, "`apt remove`");
    machine.insist("apt-get remove --yes etcd-server");
    assert_has(&machine.insist("quorate install"), "enable --now etcd");
    machine.insist("systemctl enable --now etcd");
    assert_eq!(machine.insist("etcdctl get k"), "k\nv\n");

    machine.insist("dpkg --purge etcd-server && systemctl restart etcd");
    assert_eq!(machine.insist("etcdctl get k"), "k\nv\n");
}

#[test]
fn debians_etcd_is_never_touched() {
    let machine = beside_debians_packages();
    overwrite_with_debians_etcd(&machine);
    machine.insist("systemctl start etcd");
    let process = process_of(&machine, "etcd");

    assert_refused(&machine, "install", "belongs to the package etcd-server");
    machine.insist("quorate uninstall && test ! -e /usr/bin/quorate -a ! -L /usr/bin/etcdctl");
    assert_eq!(process_of(&machine, "etcd"), process);
    machine.insist("systemctl is-enabled etcd && systemctl restart etcd");

    // Its data and options are still there, and only a migration would use them.
    machine.insist("dpkg --remove etcd-server");
    assert_refused(&machine, "install", "belongs to the package etcd-server");
    assert_refused(&machine, "install", "move the contents of /var/lib/etcd");
    machine.insist("mv /var/lib/etcd/default /root && ./quorate install");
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
