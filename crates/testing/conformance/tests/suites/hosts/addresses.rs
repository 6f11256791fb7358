//! `init` and `join` behind NAT, and with temporary IPv6 addresses.

use conformance::need;

use super::{SUITE, assert_has};
use crate::machine::{ADDRESSES, Machine};

/// Others reach the machine only at 192.0.2.NUMBER, where its own packets are dropped.
fn put_behind_nat(machine: &Machine) {
    let (own, other) = (machine.number + 1, 2 - machine.number);
    let (private, cable) = (ADDRESSES[machine.number], 1 - machine.number);
    machine.bring_peer("iptables");
    machine.insist(&format!(
        "set -e; PATH=/opt/iptables/bin:$PATH
        ip route add 192.0.2.0/24 via {gateway} dev to{cable}
        iptables -t nat -A PREROUTING -d 192.0.2.{own} -j DNAT --to {private}
        iptables -t nat -A POSTROUTING -d 192.0.2.{other} -j SNAT --to 192.0.2.{own}
        iptables -A OUTPUT -d 192.0.2.{own},{gateway} -j DROP
        echo 192.0.2.2 two.test >/etc/hosts",
        gateway = ADDRESSES[cable]
    ));
}

#[test]
#[ignore = "waits for dropped connections"]
fn members_that_cannot_reach_their_own_addresses_form_and_manage_a_cluster() {
    let machines = need!(SUITE, Machine::installed::<2>(None));
    machines.iter().for_each(put_behind_nat);
    let [one, two] = &machines;
    let said = one.quorate("init --address 192.0.2.1");
    assert_has(&said, "Assuming NAT");
    let join = said
        .lines()
        .find_map(|line| line.strip_prefix("  quorate join "))
        .expect(&said);
    assert_has(&two.refuse(&format!("quorate join {join}")), "Behind NAT");
    assert_has(
        &two.quorate(&format!("join {join} --address two.test")),
        "2 voters",
    );
    for machine in &machines {
        machine.wait_for("quorate status");
        machine.insist("etcdctl put a b && quorate token create");
    }
    two.insist("quorate cert rotate-ca && quorate cert rotate-ca --finish");
    two.quorate("join --move --address 192.0.2.2");
    one.wait_for("etcdctl member list | grep 192.0.2.2:2380 && quorate status");
    one.quorate("leave");
    one.join(two, "--address 192.0.2.1");
    two.insist("systemctl stop etcd");
    one.quorate("recover --yes");
    two.quorate("join --set-aside");
    assert_eq!(two.insist("etcdctl get a"), "a\nb\n");
}

#[test]
#[ignore = "boots two machines"]
fn init_and_join_advertise_the_stable_ipv6_address() {
    let machines = need!(SUITE, Machine::installed::<2>(None));
    for machine in &machines {
        let (host, cable) = (machine.number + 1, format!("to{}", 1 - machine.number));
        // The setting belongs to the machine's own network namespace.
        machine.insist(&format!(
            "set -e; ip -4 address flush dev {cable}
            unshare --mount-proc sh -c 'echo 2 >/proc/sys/net/ipv6/conf/{cable}/use_tempaddr'
            ip address add fd00::{host}/64 dev {cable} mngtmpaddr nodad
            ip address add fd00::1:{host}/64 dev {cable} preferred_lft 0 nodad"
        ));
        machine.wait_for("ip -6 address show temporary -tentative | grep fd00");
        machine.refuse(&format!("ip route get fd00::9 | grep 'src fd00::{host} '"));
    }
    let [one, two] = &machines;
    assert_has(&one.quorate("init"), "https://[fd00::1]:2379");
    assert_has(&two.join(one, ""), "https://[fd00::2]:2379");
}
