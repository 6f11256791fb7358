//! `init`, `join`, `leave` and `recover` with the real package and systemd.

use super::*;
use crate::machine::{ADDRESSES, LOG, Machine, packages};

#[test]
fn two_machines_form_a_cluster_with_one_command_each_once_the_firewall_allows_it() {
    let packages = need!(SUITE, packages::debs());
    let machines = need!(SUITE, Machine::connected::<2>(None));
    for machine in &machines {
        packages.put_on(machine);
        machine.insist("dpkg --install quorate_*.deb");
        machine.edit_service("test", LOG);
    }
    let [one, two] = &machines;
    let said = one.insist("timeout 90 quorate init");
    assert_has(&said, ADDRESSES[0]);
    let join = said
        .lines()
        .find(|line| line.starts_with("  quorate join "));
    let join = format!("timeout 90 {}", join.expect(&said));

    for (from, port, cause) in [
        (one, 2380, "cannot connect back"),
        (two, 2380, "firewall allows its peer port"),
        (two, 2379, "cannot reach the client port"),
    ] {
        let rule = format!(
            "to {} ipproto tcp dport {port} prohibit",
            ADDRESSES[1 - from.number]
        );
        from.insist(&format!("ip rule add {rule}"));
        assert_has(&two.refuse(&join), cause);
        assert_eq!(one.insist("etcdctl member list").lines().count(), 1);
        from.insist(&format!("ip rule del {rule}"));
    }
    for _ in 0..2 {
        assert_has(&two.insist(&join), "2 voters");
    }
    assert_eq!(one.insist("etcdctl put a b"), "OK\n");
    for machine in &machines {
        assert_eq!(machine.insist("etcdctl get a"), "a\nb\n");
        machine.insist("systemctl is-enabled etcd");
        machine.wait_for("quorate status");
        assert_eq!(machine.insist("find /var/lib/etcd/ ! -user etcd"), "");
    }
    let stranger = "setpriv --reuid 65534 --regid 65534 --clear-groups";
    assert_has(
        &one.refuse(&format!("{stranger} quorate token create")),
        "as root",
    );
    assert_has(
        &one.refuse(&format!("{stranger} cat /var/lib/etcd/admin/client.key")),
        "denied",
    );
    // The service must be able to write its certificates.
    two.insist("quorate cert rotate-ca && quorate cert rotate-ca --finish");
    two.insist("quorate cert issue shop --readwrite /shop/ --out shop/");

    one.insist("timeout 90 quorate leave");
    one.refuse("systemctl is-enabled etcd || systemctl is-active etcd");
    one.insist(&format!(
        "timeout 90 quorate join {}",
        two.insist("quorate token create")
    ));
    two.insist("systemctl stop etcd");
    assert_has(
        &one.insist("timeout 90 quorate recover --yes"),
        "Started etcd.service",
    );
    assert_eq!(one.insist("etcdctl get a"), "a\nb\n");
}
