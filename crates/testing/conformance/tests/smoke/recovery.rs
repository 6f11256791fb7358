//! Backups, snapshots, the recovery from a lost quorum, and etcd's data format.

use conformance::cluster::{Cluster, Parameters, TIMEOUT, admin};
use conformance::{process, wait};

use crate::{ok, single, start};

/// Replaces the data of the only member with the result of a restore command, and starts it.
fn restore(cluster: &mut Cluster, line: &str, source: &str) {
    cluster.kill(0);
    cluster.wipe(0).expect("a directory");
    process::ok(cluster.tool(0, line).arg(source).args([
        "--data-dir=data".to_owned(),
        format!("--name={}", cluster[0].name),
        format!("--initial-advertise-peer-urls={}", cluster[0].peer_url()),
        format!("--initial-cluster={}", cluster.initial_cluster()),
    ]));
    cluster.start_again(0).expect("it serves");
}

#[test]
fn backups_undo_a_deletion_and_restore_an_earlier_revision() {
    let mut cluster = start(Parameters {
        backups: true,
        ..Parameters::plain(1)
    });
    let from = format!(
        "--from={}",
        cluster.backup_url.as_ref().expect("a repository")
    );
    cluster.put(0, "deleted");
    let revision = admin::revision(cluster.address(0)).expect("a read");
    wait::until(TIMEOUT, "the upload", || {
        cluster.metrics(0, ["quorate_backup_restorable_revision"]) == Ok([revision as f64])
    });
    cluster.etcdctl(0, "del deleted");
    cluster.put(0, "later");
    assert!(!cluster.has(0, "deleted"));

    let point = format!("--revision={revision}");
    ok(cluster.run(
        0,
        &["backup", "undo", &from, &point, "--prefix=deleted", "--yes"],
    ));
    assert!(cluster.has(0, "deleted") && cluster.has(0, "later"));

    restore(&mut cluster, &format!("backup restore {point}"), &from);
    assert!(cluster.has(0, "deleted") && !cluster.has(0, "later"));
}

#[test]
fn a_snapshot_restores_the_keys_of_its_time() {
    let mut cluster = single();
    cluster.put(0, "before");
    cluster.etcdctl(0, "snapshot save saved.db");
    cluster.put(0, "after");
    restore(&mut cluster, "etcdutl snapshot restore", "saved.db");
    assert!(cluster.has(0, "before") && !cluster.has(0, "after"));
}

#[test]
fn recover_and_rejoin_rebuild_a_cluster_that_has_lost_its_quorum() {
    let mut cluster = start(Parameters::plain(2));
    cluster.put(0, "before");
    (0..2).for_each(|member| cluster.kill(member));
    cluster.wipe(1).expect("a directory");
    ok(cluster.run_with_options(0, "recover --yes", &[]));
    cluster.start_again(0).expect("it serves alone");
    cluster.put(0, "after");

    let rejoin = cluster.run_with_options(1, "rejoin", &[]);
    // Status 3: the second voter is promoted only once it runs.
    assert_eq!(rejoin.code, 3, "{rejoin:?}");
    cluster.start(1).expect("it starts");
    cluster.promote(1, 0).expect("a voter");
    assert!(cluster.has(1, "before") && cluster.has(1, "after"));
}

#[test]
fn data_migrates_to_the_format_of_etcd_and_back() {
    let mut cluster = single();
    let backend = cluster.data_dir(0).join("member/snap/db");
    cluster.put(0, "before");
    cluster.stop(0).expect("an exit");
    cluster[0].ok("migrate back --to=3.7 --data-dir=data");
    assert!(backend.exists());
    cluster.start_again(0).expect("it migrates the directory");
    assert!(cluster.has(0, "before") && !backend.exists());
}
