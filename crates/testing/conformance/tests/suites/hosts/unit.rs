//! The features and the procedures under the restrictions of the packaged `etcd.service`.

use conformance::need;

use super::{SUITE, assert_has, smoke_tests};
use crate::machine::{ADDRESSES, Machine};

/// The smoke tests run as the service, so each of their processes inherits its restrictions.
#[test]
#[ignore = "repeats the smoke tests"]
fn every_feature_works_under_the_restrictions() {
    let [machine] = need!(SUITE, Machine::installed(None));
    machine.bring(&smoke_tests(), "/opt/smoke");
    machine.edit_service(
        "smoke",
        "[Service]\nType=oneshot\nRestart=no\nExecStart=\nExecStart=/opt/smoke\nEnvironmentFile=\n\
         Environment=QUORATE_BIN=/usr/bin/quorate\nStandardOutput=append:/var/log/etcd.log\n",
    );
    machine.insist("systemctl start etcd");
    assert_has(&machine.log(), "test result: ok");
}

#[test]
#[ignore = "CI runs the procedures without systemd"]
fn members_with_different_uids_share_backups_and_are_moved_replaced_and_rewound() {
    const URL: &str = "file:///mnt/backup/prod";
    let shared = tempfile::tempdir().expect("a folder");
    let machines = need!(SUITE, Machine::installed::<3>(Some(shared.path())));
    for machine in &machines {
        // The data is on a new file system, which root owns.
        machine.insist(&format!(
            "set -e; usermod --uid 237{} etcd
            groupadd --gid 2379 etcd-backup && usermod -aG etcd-backup etcd
            chmod 755 /mnt/backup && install -d -m 770 -g etcd-backup /mnt/backup/prod
            mount -t tmpfs -o mode=755 tmpfs /var/lib/etcd && mkdir -m 700 /var/lib/etcd/lost+found",
            machine.number
        ));
    }
    let [one, two, three] = &machines;
    let options = format!(
        "--set backup-url={URL} --set audit-log=/var/log/etcd/audit --set enable-pprof=true"
    );
    one.quorate(&format!("init {options}"));
    two.join(one, &options);
    three.join(one, &format!("--name three {options}"));
    one.insist("etcdctl put a before");
    one.wait_for("test -s /var/log/etcd/audit");
    one.insist(
        "cd /var/lib/etcd/admin && curl -fsS -o /dev/null --cacert ca.crt --cert client.crt \
         --key client.key https://127.0.0.1:2379/debug/pprof/profile?seconds=1",
    );

    two.insist("ip address add 192.0.2.2/32 dev lo");
    for other in [one, three] {
        other.insist(&format!("ip route add 192.0.2.2 via {}", ADDRESSES[1]));
    }
    two.quorate("join --move --address 192.0.2.2");
    one.wait_for("etcdctl member list | grep 192.0.2.2:2380 && quorate status");

    three.insist("systemctl stop etcd && rm -r /var/lib/etcd/*");
    assert_has(
        &three.join(one, &format!("--replace three {options}")),
        "3 voters",
    );

    let time = one.insist("sleep 2; date -u +%FT%TZ; sleep 2");
    let revision = one.insist("etcdctl put a after -w fields | awk '/\"Revision/ { printf $3 }'");
    two.wait_for(&format!(
        "quorate backup restore --from {URL} --revision {revision} --data-dir /none --dry-run"
    ));
    one.wait_for("! find /mnt/backup/prod ! -group etcd-backup -o ! -perm -g+rw | grep .");
    two.quorate(&format!("recover --yes --at {}", time.trim()));
    for other in [one, three] {
        other.quorate("join --set-aside");
    }
    for machine in &machines {
        machine.wait_for("quorate status | grep '3 of 3'");
        assert_eq!(machine.insist("etcdctl get a"), "a\nbefore\n");
        assert_eq!(
            machine.insist("find /var/lib/etcd/ ! -user etcd ! -name lost+found"),
            ""
        );
    }
}
