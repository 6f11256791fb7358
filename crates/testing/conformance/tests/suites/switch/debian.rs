//! Debian's own packages of etcd, replaced with `apt` and with `dpkg`.

use super::{DEBIAN, SUITE, commands, identity_and_keys, running_program};
use crate::machine::{LOG, Machine, packages};
use conformance::{need, programs};

/// An option by variable and one by flag, each of which the test would miss.
const OPTIONS: &str = r#"
ETCD_LISTEN_CLIENT_URLS="http://127.0.0.1:2379,http://127.0.0.1:4001"
ETCD_ADVERTISE_CLIENT_URLS="http://127.0.0.1:4001"
DAEMON_ARGS="--listen-metrics-urls http://127.0.0.1:2381"
"#;

/// Makes the folder `/archive` the only source of packages.
const ARCHIVE: &str = r#"set -e
cd /archive
for file in *.deb; do
    dpkg-deb --field $file
    printf 'Filename: ./%s\nSize: %s\nSHA256: %s\n\n' $file $(stat -c %s $file) $(sha256sum <$file | cut -c -64)
done >Packages
echo 'deb [trusted=yes] file:/archive ./' >/etc/apt/sources.list
echo 'APT::Get::Assume-Yes "true";' >/etc/apt/apt.conf.d/yes
apt-get update"#;

#[test]
fn apt_replaces_etcd_server_whose_purge_then_takes_nothing_and_there_is_a_way_back() {
    let machine = need!(SUITE, with_etcd_server());
    let [switch, clean, back] = commands(DEBIAN);
    let before = identity_and_keys(&machine, "etcdctl");
    machine.insist(&switch);
    is_the_same_member(&machine, &before, "quorate");
    machine.insist("grep '^#ETCD_AUTO_COMPACTION_RETENTION=' /etc/etcd/etcd.conf");
    let said = machine.insist("quorate check-config");
    assert!(said.ends_with("/etc/default/etcd: a member would start with it\n"));
    let said = machine
        .run("quorate check-config /etc/etcd/etcd.conf")
        .stdout;
    let said = String::from_utf8_lossy(&said);
    assert!(said.contains("does not read this file, but /etc/default/etcd"));
    assert!(said.contains("but /var/lib/etcd/default has one"), "{said}");

    machine.insist("apt purge etcd-server && etcdctl put k2 since");
    let before = identity_and_keys(&machine, "etcdctl");
    machine.insist(&clean);
    machine.insist("systemctl daemon-reload && systemctl restart etcd");
    is_the_same_member(&machine, &before, "quorate");

    machine.insist(&back);
    is_the_same_member(&machine, &before, "etcd");
    machine.insist("apt purge quorate && systemctl restart etcd");
    is_the_same_member(&machine, &before, "etcd");
    assert_eq!(machine.insist("dpkg-divert --list /etc/default/etcd"), "");
}

#[test]
#[ignore = "CI runs it with apt"]
fn dpkg_replaces_etcd_server_and_an_upgrade_changes_no_option() {
    let machine = need!(SUITE, with_etcd_server());
    // Our own unit forbids writing there.
    machine.insist(
        "systemctl stop etcd && mv /var/lib/etcd/default /usr/local/data && \
         echo ETCD_DATA_DIR=/usr/local/data >>/etc/default/etcd && systemctl start etcd",
    );
    let before = identity_and_keys(&machine, "etcdctl");
    machine.insist("dpkg -i quorate_*.deb");
    is_the_same_member(&machine, &before, "quorate");
    machine.insist("systemctl disable etcd && systemctl enable etcd");
    assert!(!machine.insist("dpkg --verify quorate").contains("service"));
    machine.insist("dpkg -i quorate_*.deb");
    is_the_same_member(&machine, &before, "quorate");

    // Earlier packages of ours left etcd-server's script as it was, and read their own file.
    machine.insist(
        "systemctl stop etcd && rm /etc/systemd/system/etcd.service.d/00-* && systemctl daemon-reload && \
         sed -i /Quorate/d /var/lib/dpkg/info/etcd-server.postrm && systemctl start etcd && etcdctl put k own",
    );
    let own = identity_and_keys(&machine, "etcdctl");
    assert_ne!(own, before);
    machine.insist("dpkg -i quorate_*.deb && dpkg -r quorate && dpkg -i quorate_*.deb");
    machine.insist("dpkg --purge etcd-server");
    assert_eq!(identity_and_keys(&machine, "etcdctl"), own);

    // The service stays down: a restart would make the directory anew, and serve an empty store.
    machine.insist("rm -r /var/lib/etcd");
    machine.wait_for("systemctl is-failed etcd");
    assert!(machine.log().contains("was deleted, moved or replaced"));
}

/// Up to Debian 11 and Ubuntu 22.04 the removal of etcd-server masks the service.
#[test]
fn a_switch_that_purges_at_once_keeps_the_data_and_lifts_the_mask_of_older_packages() {
    let machine = need!(SUITE, with_etcd_server());
    let before = identity_and_keys(&machine, "etcdctl");
    machine.insist(
        "echo '[ $1 != remove ] || deb-systemd-helper mask etcd.service' >>/var/lib/dpkg/info/etcd-server.postrm",
    );
    machine.write(
        "/usr/sbin/policy-rc.d",
        b"#!/bin/sh\n[ $2 = stop ] || exit 101\n",
    );
    machine.insist("chmod +x /usr/sbin/policy-rc.d && apt install --purge ./quorate_*.deb");
    assert!(
        machine
            .refuse("dpkg -s etcd-server")
            .contains("not installed")
    );
    assert_eq!(machine.refuse("systemctl is-active etcd"), "inactive\n");
    machine.insist("systemctl start etcd");
    is_the_same_member(&machine, &before, "quorate");
}

fn is_the_same_member(machine: &Machine, before: &str, program: &str) {
    let etcdctl = "etcdctl --endpoints 127.0.0.1:4001";
    assert_eq!(identity_and_keys(machine, etcdctl), before);
    assert_eq!(running_program(machine), format!("/usr/bin/{program}\n"));
    machine.insist("curl -fsS 127.0.0.1:2381/metrics && systemctl is-enabled etcd");
}

/// A machine on which etcd runs and has a key.
fn with_etcd_server() -> Result<Machine, String> {
    let theirs = programs::peer("etcd-debs", "etcd-server.deb")?.path;
    let ours = packages::debs()?;
    let machine = Machine::one()?;
    ours.put_on(&machine);
    machine.bring(theirs.parent().expect("a folder"), "/archive");
    machine.edit_service("log", LOG);
    machine.insist(ARCHIVE);
    machine.insist("dpkg -i /archive/*.deb");
    machine.insist(&format!("echo '{OPTIONS}' >>/etc/default/etcd"));
    machine.insist("systemctl restart etcd");
    machine.wait_for("etcdctl put k v && etcdctl member list | grep 4001");
    Ok(machine)
}
