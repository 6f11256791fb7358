//! The commands that a new user tries on a single host with the package.

use conformance::need;

use super::SUITE;
use crate::machine::{ADDRESSES, Machine};

const CONF: &str = "/etc/etcd/etcd.conf";
const OWN: &str = ADDRESSES[0];
const KEY: &str = "age1pyqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqq8r66x";

fn installed() -> Result<Machine, String> {
    let [machine] = Machine::installed(None)?;
    machine.insist(&format!("ip address add {OWN}/32 dev lo"));
    machine.insist("install -d -o etcd /backups");
    Ok(machine)
}

#[track_caller]
fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "no {part:?} in:\n{text}");
}

fn restart_with(machine: &Machine, lines: &str) {
    machine.insist(&format!(
        "printf '%s\\n' {lines} >>{CONF} && timeout 90 systemctl restart etcd"
    ));
}

#[test]
fn clients_find_the_member_or_say_what_to_do() {
    let machine = &need!(SUITE, installed());
    let status = machine.refuse("quorate status -w json");
    assert_has(&status, "This host has no member");
    assert!(!status.contains("systemctl"), "{status}");

    // The v2 commands also try port 4001, in random order.
    restart_with(
        machine,
        "ETCD_LISTEN_CLIENT_URLS=http://0.0.0.0:2379 ETCD_ADVERTISE_CLIENT_URLS=http://0.0.0.0:2379",
    );
    machine.wait_for("etcdctl cluster-health");
    machine.insist("for run in $(seq 20); do etcdctl cluster-health || exit; done");
    machine.insist("etcdctl --endpoints 127.0.0.1:4001,127.0.0.1:2379 endpoint health --cluster");
    assert_has(
        &machine.insist(&format!("curl -s {OWN}:2379/console/")),
        "quorate console --endpoints",
    );

    restart_with(
        machine,
        &format!("ETCD_LISTEN_CLIENT_URLS=http://{OWN}:2379"),
    );
    let status = machine.quorate("status --command-timeout 30s");
    assert_has(&status, "The cluster is healthy");
    assert_has(
        &status,
        &format!("--endpoints=http://{OWN}:2379, which etcdctl needs"),
    );
}

#[test]
fn a_restored_directory_belongs_to_the_service() {
    let machine = &need!(SUITE, installed());
    machine.insist("mkdir /data && install -d -o etcd /data/etcd /data/wal");
    restart_with(
        machine,
        "ETCD_DATA_DIR=/data/etcd ETCD_WAL_DIR=/data/wal ETCD_BACKUP_URL=file:///backups",
    );
    machine.insist("etcdctl put key value");
    machine.wait_for("quorate backup restore --from file:///backups --revision 2 --snapshot /db");
    machine.insist("systemctl stop etcd && rm -r /data/etcd /data/wal && chown -R root /backups");

    machine
        .quorate("backup restore --from file:///backups --data-dir /data/etcd --wal-dir /data/wal");
    machine.insist("chown -R etcd /backups && timeout 90 systemctl start etcd");
    assert_has(&machine.insist("etcdctl get key"), "value");
    assert_eq!(machine.insist("find /data ! -user etcd"), "/data\n");

    // A drill elsewhere stays private. It is refused until the new timeline has its full backup.
    machine.wait_for("quorate backup restore --from file:///backups --timeline 2 --snapshot /db2");
    machine.quorate("backup restore --from file:///backups --data-dir /drill");
    assert_eq!(machine.insist("find /drill ! -user root"), "");
}

#[test]
fn options_beside_a_configuration_file_are_named_and_backups_stay_encrypted() {
    let machine = &need!(SUITE, installed());
    let yaml = "/etc/etcd/etcd.yml";
    machine.write(
        yaml,
        b"data-dir: /var/lib/etcd/yaml\nbackup-url: file:///backups\n",
    );
    restart_with(
        machine,
        &format!(
            "ETCD_CONFIG_FILE={yaml} ETCD_AUTO_COMPACTION_RETENTION=2h ETCD_BACKUP_RECIPIENTS=mistyped"
        ),
    );

    let warning = "ETCD_AUTO_COMPACTION_RETENTION has no effect with a configuration file";
    assert_has(&machine.refuse("quorate check-config"), warning);
    machine.wait_for(&format!("grep '{warning}' /var/log/etcd.log"));
    let status = machine.refuse("quorate status -w json --command-timeout 30s");
    for part in [
        "remove them: ETCD_DATA_DIR, ETCD_AUTO_COMPACTION_RETENTION",
        "auto-compaction-retention: 1h",
        "backups are off",
    ] {
        assert_has(&status, part);
    }
    assert_eq!(machine.insist("ls /backups"), "");

    restart_with(machine, &format!("ETCD_BACKUP_RECIPIENTS={KEY}"));
    machine.wait_for("quorate status -w json | grep '\"isEncrypted\":true'");
}
