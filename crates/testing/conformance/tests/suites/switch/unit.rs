//! `etcd.service` for old releases of systemd, which no package archive in reach has.
//!
//! The tables say what release 219 knows. Source: systemd `src/core/load-fragment-gperf.gperf.m4` and
//! `load-fragment.c`. It passes over other settings, and over every group of system calls.

use super::SUITE;
use crate::machine::{LOG, Machine, packages};
use conformance::need;

const UNIT: &str = include_str!("../../../../../../packaging/etcd.service");
const AGENT: &str = include_str!("../../../../../../packaging/quorate-agent.service");
const TEMPLATE: &str = include_str!("../../../../../../packaging/quorate-template.service");
const DROP_INS: [&str; 2] = [
    include_str!("../../../../../../packaging/drop-ins/00-etcd-access.conf"),
    include_str!("../../../../../../packaging/drop-ins/00-etcd-debian.conf"),
];

/// Settings that 219 knows.
const KNOWN: &str = "After CapabilityBoundingSet Description Environment EnvironmentFile ExecReload ExecStart Group \
    InaccessibleDirectories LimitNOFILE NoNewPrivileges PermissionsStartOnly PrivateDevices PrivateTmp ProtectHome ProtectSystem \
    Restart RestartPreventExitStatus RestartSec RestrictAddressFamilies RuntimeDirectory SystemCallArchitectures \
    SystemCallErrorNumber SystemCallFilter TimeoutStartSec Type UMask User WantedBy Wants WorkingDirectory";
/// Settings that came later.
const LATER: &str = "AmbientCapabilities LockPersonality LogsDirectory LogsDirectoryMode \
    MemoryDenyWriteExecute ProtectClock ProtectControlGroups ProtectHostname ProtectKernelLogs \
    ProtectKernelModules ProtectKernelTunables ProtectProc RemoveIPC RestrictNamespaces RestrictRealtime \
    RestrictSUIDSGID RuntimeDirectoryPreserve StateDirectory StateDirectoryMode";

#[test]
fn systemd_219_reads_each_line_as_it_is_meant_or_passes_over_it() {
    let lines = DROP_INS
        .into_iter()
        .chain([UNIT, AGENT, TEMPLATE])
        .flat_map(str::lines);
    let settings = lines.filter(|line| !line.starts_with('#'));
    for (name, value) in settings.filter_map(|line| line.split_once('=')) {
        let is_fine = match name {
            // It adds the time to the clock, so "infinity" lies in the past.
            "TimeoutStartSec" => value == "0",
            // A list of allowed groups would allow nothing.
            "SystemCallFilter" => value.starts_with('~') || follows_deny_list(value),
            "ProtectSystem" => ["no", "yes", "full"].contains(&value),
            "ProtectHome" => ["no", "yes", "read-only"].contains(&value),
            "Type" => value == "notify",
            "ExecStart" | "WorkingDirectory" => value.is_empty() || value.starts_with('/'),
            _ => is_in(KNOWN, name) || is_in(LATER, name),
        };
        assert!(is_fine, "{name}={value}");
    }
}

/// Today's systemd runs the unit, without the settings that 219 passes over, and with unknown groups.
#[test]
fn the_service_starts_with_only_what_systemd_219_knows() {
    let ours = need!(SUITE, packages::debs());
    let machine = need!(SUITE, Machine::one());
    ours.put_on(&machine);
    machine.insist("groupadd --system etcd && dpkg -i quorate_*.deb");
    machine.insist("zcat /usr/share/doc/quorate/changelog.Debian.gz | grep -F \"($(dpkg-deb -f quorate_*.deb Version))\"");
    machine.insist("echo ETCD_AUDIT_LOG=/var/log/etcd/audit >>/etc/etcd/etcd.conf");
    let is_read = |line: &&str| {
        line.split_once('=')
            .is_none_or(|(name, _)| !is_in(LATER, name))
    };
    let old: Vec<_> = UNIT.lines().filter(is_read).collect();
    let old = old.join("\n").replace('@', "@unknown-");
    machine.write("/etc/systemd/system/etcd.service", old.as_bytes());
    machine.edit_service("log", LOG);
    machine.insist("systemctl start etcd");
    machine.wait_for("etcdctl put k v && test -s /var/log/etcd/audit");

    the_agent_registers_a_file(&machine);
    a_template_is_rendered_with_the_settings_of_the_agent(&machine);
    the_defaults_of_etcdctl_are_found(&machine);
}

fn the_agent_registers_a_file(machine: &Machine) {
    let service = b"{name: web, address: '127.0.0.1:2379', check: /health}";
    machine.write("/etc/etcd/services.d/web.yaml", service);
    machine.insist("chmod 644 /etc/etcd/services.d/web.yaml && systemctl start quorate-agent");
    machine.wait_for("quorate service list --endpoints 127.0.0.1:23790 | grep passing");
    // The first write of a process moves the keys of its journal into the file.
    machine.insist("systemctl restart quorate-agent");
    machine.wait_for("grep services/web /var/lib/quorate-agent/services.copy");
}

fn a_template_is_rendered_with_the_settings_of_the_agent(machine: &Machine) {
    let source = b"{{ service('web')[0].address }} {{ env('FROM_AGENT_CONF') }}";
    machine.write("/etc/etcd/templates.d/web.j2", source);
    let definition = b"{source: web.j2, dest: /etc/web.conf, reload: cp /etc/web.conf /loaded}";
    machine.write("/etc/etcd/templates.d/web.yaml", definition);
    machine.insist("echo FROM_AGENT_CONF=yes >>/etc/etcd/agent.conf");

    machine.insist("systemctl start quorate-template");
    machine.wait_for("grep -x '127.0.0.1:2379 yes' /loaded");

    machine.insist("echo '{{ typo(' >>/etc/etcd/templates.d/web.j2");
    machine.refuse("systemctl reload quorate-template");
    machine.wait_for("quorate host list --problems | grep 'a template is not rendered'");
    machine.write("/etc/etcd/templates.d/web.j2", b"{{ services() | join }}");
    machine.insist("systemctl reload quorate-template");
    machine.wait_for("grep -x web /loaded");
}

/// Only a machine of its own can have a file in `/etc`.
fn the_defaults_of_etcdctl_are_found(machine: &Machine) {
    machine.insist("echo ETCDCTL_HEX=true >/etc/etcd/etcdctl.conf");
    assert_eq!(machine.insist("etcdctl get k"), "\\x6b\n\\x76\n");
    machine.write("/root/.config/etcd/etcdctl.conf", b"ETCDCTL_HEX=false");
    assert_eq!(machine.insist("etcdctl get k"), "k\nv\n");
    machine.insist("chmod 600 /etc/etcd/etcdctl.conf");
    assert_eq!(
        machine.insist("runuser -u etcd etcdctl get k 2>&1"),
        "warning: open /etc/etcd/etcdctl.conf: permission denied; its defaults are not used\nk\nv\n"
    );
}

/// After a deny list, a list without `~` names exceptions.
fn follows_deny_list(value: &str) -> bool {
    let found = UNIT.split_once(&format!("\nSystemCallFilter={value}\n"));
    found.is_some_and(|(before, _)| before.contains("\nSystemCallFilter=~")) && !value.contains('@')
}

fn is_in(table: &str, name: &str) -> bool {
    table.split_whitespace().any(|known| known == name)
}
