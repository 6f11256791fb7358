//! The default `etcd.conf` compacts only where no member has run before.

use conformance::need;

use super::{CONF, SUITE};
use crate::machine::{Machine, packages};

const ADD_DATA: &str = "mkdir /var/lib/etcd/default.etcd";

/// A package like those up to version 0.4.0, in which `etcd.conf` is a conffile.
const OLD_DEB: &str = r"set -e
mkdir -p old/DEBIAN old/etc/etcd
printf 'Package: quorate\nVersion: 0.1\nArchitecture: all\n' >old/DEBIAN/control
echo /etc/etcd/etcd.conf >old/DEBIAN/conffiles
echo ETCD_NAME=default >old/etc/etcd/etcd.conf
dpkg-deb --build old && dpkg -i old.deb";

const OLD_SPEC: &str = "Name: NAME\nVersion: 0.1\nRelease: 1\nSummary: old\nLicense: Apache-2.0
%description\n%install
mkdir -p %{buildroot}/etc/etcd && echo ETCD_NAME=default >%{buildroot}/etc/etcd/etcd.conf
%files\n%config(noreplace) /etc/etcd/etcd.conf\n";

fn compacts(machine: &Machine) -> bool {
    let options = machine.insist(&format!("cat {CONF}"));
    options.contains("\nETCD_AUTO_COMPACTION_RETENTION=")
}

#[test]
fn install_and_the_deb_give_only_a_new_member_a_retention() {
    let [machine] = need!(SUITE, Machine::self_installed(None));
    assert!(compacts(&machine));
    machine.insist(&format!("quorate uninstall && rm {CONF} && {ADD_DATA}"));
    machine.insist("./quorate install");
    assert!(!compacts(&machine));
    let without_retention = machine.insist(&format!("cat {CONF}"));

    need!(SUITE, packages::debs()).put_on(&machine);
    machine.insist(&format!(
        "quorate uninstall && rm {CONF} && dpkg -i quorate_*.deb"
    ));
    assert_eq!(machine.insist(&format!("cat {CONF}")), without_retention);
    // The file still counts as unedited.
    machine.quorate("init --address 127.0.0.1");

    machine.insist("dpkg --purge quorate && rm -r /var/lib/etcd");
    machine.insist(OLD_DEB);
    machine.insist("dpkg -i quorate_*.deb");
    assert_eq!(
        machine.insist(&format!("cat {CONF}")),
        "ETCD_NAME=default\n"
    );
}

#[test]
#[ignore = "CI runs it with dpkg"]
fn the_rpm_gives_only_a_new_member_a_retention() {
    let [machine] = need!(SUITE, Machine::with_binary(None));
    need!(SUITE, packages::rpms()).put_on(&machine);
    need!(SUITE, packages::install_dnf(&machine));
    machine.insist("rpm -i quorate-*.rpm && rpm -U --replacepkgs quorate-*.rpm");
    assert!(compacts(&machine));
    machine.insist("rpm --erase quorate");

    machine.write("/etc/dnf/dnf.conf", b"[main]\nassumeyes=1\ngpgcheck=0\n");
    for (name, upgrade) in [
        ("quorate", "rpm -U quorate-*.rpm"),
        ("etcd", "dnf install --allowerasing ./quorate-*.rpm"),
    ] {
        machine.write(
            "/old.spec",
            OLD_SPEC.replace("NAME\n", &format!("{name}\n")).as_bytes(),
        );
        machine.insist("rpmbuild --quiet -bb --define '_rpmdir /old' /old.spec");
        machine.insist(&format!("rpm -i /old/*/{name}-*.rpm && {upgrade}"));
        assert!(!compacts(&machine), "{name}");
        machine.insist("rpm -U --replacepkgs quorate-*.rpm");
        assert!(!compacts(&machine), "{name}");
        machine.insist("rpm --erase quorate && rm -r /etc/etcd");
    }

    machine.insist(&format!("{ADD_DATA} && rpm -i quorate-*.rpm"));
    assert!(!compacts(&machine));
}
