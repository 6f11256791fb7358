//! The .rpm in the place of a package like that of CentOS 7, with the real `rpm` and `dnf`. `etcd.spec`
//! says how that package is made.

use super::{RED_HAT, SUITE, commands, identity_and_keys, running_program};
use crate::machine::{LOG, Machine, packages};
use conformance::{need, programs};

const SET_UP: &str = r#"set -e
rpmbuild --quiet -bb --define '_rpmdir /archive' /etcd.spec && createrepo_c --quiet /archive
printf '[main]\nassumeyes=1\ngpgcheck=0\n[archive]\nname=archive\nbaseurl=file:///archive\n' >/etc/dnf/dnf.conf
dnf install etcd
sed -i 's|localhost:2379|&,http://localhost:4001|' /etc/etcd/etcd.conf
systemctl enable --now etcd"#;

#[test]
#[ignore = "CI runs it with apt"]
fn one_transaction_replaces_the_package_and_another_brings_it_back() {
    let etcd = need!(SUITE, programs::etcd("etcd-3.3")).path;
    let ours = need!(SUITE, packages::rpms());
    let machine = need!(SUITE, Machine::one());
    let [switch, v2, back] = commands(RED_HAT);
    ours.put_on(&machine);
    need!(SUITE, packages::install_dnf(&machine));
    machine.bring(etcd.parent().expect("a folder"), "/etcd-3.3");
    machine.write("/etcd.spec", include_bytes!("etcd.spec"));
    machine.edit_service("log", LOG);
    machine.insist(SET_UP);
    machine.wait_for("etcdctl set /old 1 && ETCDCTL_API=3 etcdctl put k v");
    let options = machine.insist("cat /etc/etcd/etcd.conf");
    let members = machine.insist("etcdctl member list");
    let etcdctl = "etcdctl --endpoints localhost:4001";
    let is_the_same_member = |before: &str, program: &str| {
        assert_eq!(identity_and_keys(&machine, etcdctl), before);
        assert_eq!(running_program(&machine), format!("/usr/bin/{program}\n"));
        assert_eq!(machine.insist("ETCDCTL_API=2 etcdctl get /old"), "1\n");
        assert_eq!(machine.insist("cat /etc/etcd/etcd.conf"), options);
        machine.insist("systemctl is-enabled etcd");
    };

    let before = identity_and_keys(&machine, etcdctl);
    let (swap, rest) = switch.split_at(switch.find("systemctl").expect("a start"));
    machine.insist(&format!(
        "{swap}systemctl is-active etcd | grep ^activ\n{rest}"
    ));
    is_the_same_member(&before, "quorate");
    machine.insist("rpm --query --file /etc/etcd | grep quorate");
    machine.insist("etcdctl put k2 since");
    let before = identity_and_keys(&machine, etcdctl);

    let process = machine.insist("systemctl show -P MainPID etcd");
    machine.insist("rpm --upgrade --replacepkgs quorate-*.rpm");
    is_the_same_member(&before, "quorate");
    assert_ne!(machine.insist("systemctl show -P MainPID etcd"), process);

    let said = machine.insist(&v2);
    assert!(said.ends_with(&members), "{said}");
    machine.insist(&back);
    is_the_same_member(&before, "etcd");
    machine.insist("rpm --erase etcdctl-v2 && test ! -e /etc/etcd/etcdctl.conf");

    // In two transactions, the first one renames the options.
    machine.insist("rpm --erase etcd && test -f /etc/etcd/etcd.conf.rpmsave");
    machine.insist("rpm --install quorate-*.rpm && systemctl enable --now etcd");
    is_the_same_member(&before, "quorate");
}
