//! Runs the procedure for a forgotten root password in `docs/operate/security.md`.

use super::{SUITE, blocks, sections};
use crate::machine::{ADDRESSES, LOG, Machine};
use conformance::{need, programs};

/// On a busy machine, hashing a password exceeds the default timeouts.
const ETCDCTL: &str = "etcdctl --dial-timeout=60s --command-timeout=60s";

/// Starts a member of `docs/operate/clusters.md` with the packaged unit, without building a package.
fn start_member(machine: &Machine, name: &str) {
    let unit = programs::repository().join("packaging/etcd.service");
    machine.bring(&unit, "/etc/systemd/system/etcd.service");
    machine.bring(&need!(SUITE, programs::quorate()).path, "/usr/bin/etcd");
    machine.insist("ln -sf etcd /usr/bin/etcdctl && { id etcd || useradd -r etcd; }");
    machine.edit_service("log", LOG);

    let [template, _compose, _ansible] = blocks("operate/clusters.md");
    let urls = |number: usize| format!("URLS=http://{}", ADDRESSES[number]);
    let conf = template
        .replace(&urls(0), &urls(machine.number))
        .replace("NAME=one", &format!("NAME={name}"))
        + "ETCD_ROOT_PASSWORD=forgotten\nETCD_BCRYPT_COST=4\n";
    machine.write("/etc/etcd/etcd.conf", conf.as_bytes());
    machine.insist("systemctl start --no-block etcd");
}

#[test]
fn a_forgotten_root_password_is_reset_on_all_members() {
    let machines = need!(SUITE, Machine::connected::<3>(None));
    for (machine, name) in machines.iter().zip(["one", "two", "three"]) {
        start_member(machine, name);
    }
    for machine in &machines {
        machine.wait_for(&format!("{ETCDCTL} --user root:forgotten put a b"));
    }
    let [one, two, _] = &machines;
    one.write("/etc/etcd/etcdctl.conf", b"ETCDCTL_USER=root:wrong\n");

    let mut sections = sections("operate/security.md").into_iter();
    let (_, blocks) = sections.find(|(heading, _)| heading == "Users").unwrap();
    let [_enable, trust, reset, finish] = blocks.try_into().expect("four blocks");
    one.insist(&format!("set -e\n{trust}"));
    // Authentication stays on, and the other members keep serving.
    two.wait_for("etcdctl get a 2>&1 | grep 'user name is empty'");
    one.refuse("setpriv --reuid=65534 --regid=65534 --clear-groups cat /run/etcd-reset/root.key");
    let output = one.insist(&format!(
        "cd /run/etcd-reset; printf 'new\\nnew\\n' | {reset}"
    ));
    assert!(output.contains("Password updated"), "{output}");
    one.insist(&format!("set -e\n{finish}"));

    for machine in &machines {
        machine.wait_for(&format!("{ETCDCTL} --user root:new get a | grep -x b"));
        let error = machine.refuse(&format!("{ETCDCTL} --user root:forgotten get a"));
        assert!(error.contains("authentication failed"), "{error}");
    }
    assert!(!one.insist("ss -ltn").contains(":12379"));
}
