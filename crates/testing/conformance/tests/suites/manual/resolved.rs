//! An ordinary host: systemd-resolved, port 53, and a program that does not run as root.

use super::SUITE;
use crate::machine::{ADDRESSES, Machine};
use conformance::{need, programs};

#[test]
fn an_unprivileged_program_registers_and_is_found_through_systemd_resolved() {
    need!(SUITE, programs::peer("resolved", "root/usr/bin/resolvectl"));
    let [member, host] = need!(SUITE, Machine::self_installed(None));
    member.quorate("init");
    let token = member.insist("quorate token create --agent apps --service web");
    member.bring_peer("dnsmasq");
    member.insist(&format!(
        "systemd-run /opt/dnsmasq/bin/dnsmasq -k -u root -g root --no-resolv --host-record=other.test,{0} --local=/test/",
        ADDRESSES[0]
    ));

    host.bring_peer("resolved");
    host.insist(&format!(
        "tar -C /opt/resolved/root -c . | tar -C / -x --keep-directory-symlink
         systemd-sysusers && rm -f /etc/resolv.conf && echo nameserver 127.0.0.53 >/etc/resolv.conf
         systemctl daemon-reload && systemctl start dbus.socket dbus systemd-resolved &&
         resolvectl dns to0 {}",
        ADDRESSES[0]
    ));
    let join = format!(
        "join {} --resolved --set listen-dns=127.0.0.2:53 --set allow-users=nobody",
        token.trim()
    );
    host.quorate(&join);
    host.quorate(&join);

    // The instance has a host name, which the agent looks up through systemd-resolved.
    member.insist("systemd-run python3 -m http.server -d /usr 8080");
    host.insist("systemd-run -p User=nobody /usr/bin/quorate service register web other.test:8080 --check /");
    host.wait_for("curl -fs http://web.service.quorate:8080/ | grep bin");
    host.insist(
        "resolvectl flush-caches && getent hosts other.test && ! getent hosts missing.test",
    );
    host.insist("getent hosts web.service.quorate");
    host.insist("setpriv --reuid 65534 quorate service list | grep 'other.test:8080.* passing'");
    let refusal = host.refuse("setpriv --reuid 1001 quorate service list");
    assert!(refusal.contains("--allow-users"), "{refusal}");

    host.insist("quorate uninstall");
    assert!(!host.insist("resolvectl dns").contains("127.0.0.2"));
    host.wait_for("getent hosts other.test");
}
