//! `quorate recover` to an earlier point, in clusters with static members.

use conformance::witness::{Pair, Store};

use super::*;

#[test]
fn a_running_cluster_returns_to_an_earlier_point_and_then_to_another() {
    let ours = need!(SUITE, programs::quorate());
    let mut scene = Scene::new(&ours, &ours, 3, &BACKUPS);
    scene.await_backup(0);
    scene.cluster.etcdctl(0, "put mistake made");
    scene.await_backup(0);
    let late = admin::revision(scene.cluster.address(0)).expect("a revision");
    let key: serde_json::Value = scene
        .cluster
        .etcdctl(0, "get mistake -w json")
        .parse()
        .expect("JSON");
    let early = key["kvs"][0]["create_revision"]
        .as_i64()
        .expect("a revision")
        - 1;
    let rewind = format!("recover --revision={early}");
    for (line, code, text) in [
        ("recover --yes --at=", 2, "--at"),
        ("recover --yes --revision=2 --revision=3", 2, "give it once"),
        (
            "recover --yes --revision=999",
            1,
            "do not contain this point",
        ),
        (
            "recover --yes --at=2099-01-01T00:00:00Z",
            1,
            "in the future",
        ),
        (
            "recover --yes --revision=2 --skip-backups",
            1,
            "needs the backups",
        ),
        (&format!("{rewind} --dry-run"), 0, "The cluster is running"),
    ] {
        scene.run(0, line, code, text);
    }
    scene.cluster.stop(0).expect("it stops");
    scene.run(0, &rewind, 1, "add --yes");
    let said = scene.run(
        0,
        &format!("{rewind} --yes"),
        0,
        &format!("All writes after revision {early},"),
    );
    scene.start(0);
    for (member, code) in [(1, 3), (2, 0)] {
        scene.wait_replaced(member);
        scene
            .cluster
            .wait_log(member, &format!("lacks revisions {} to {late}", early + 1));
        scene.run(
            member,
            printed_command(&said, &format!("m{member}")),
            code,
            "Start it",
        );
        scene.start(member);
        scene.has(member, "before");
        assert_eq!(scene.cluster.etcdctl(member, "get mistake"), "");
    }

    // This point is in the timeline of the first cluster, but it is the second that must stop.
    scene.await_backup(0);
    scene.cluster.stop(1).expect("it stops");
    scene.run(
        1,
        &format!("recover --yes --revision={late}"),
        0,
        "cluster of one",
    );
    scene.start(1);
    scene.has(1, "mistake");
    scene.wait_replaced(0);
    scene.wait_replaced(2);
    scene.await_backup(1);
}

#[test]
fn a_partner_that_serves_alone_loses_the_witness_and_stops() {
    let backups = tempfile::tempdir().expect("a directory");
    let url = format!("--backup-url={}", backups.path().display());
    let mut pair = Pair::start(Store::quorate(), &[&url, BACKUPS[1]]);
    let (partner, own) = pair.wait_protected();
    pair.put(partner, "before");
    let revision = admin::revision(pair.cluster.address(partner)).expect("a revision");
    let rewind = format!("recover --revision={revision}");
    wait::until(TIMEOUT, "the backup", || {
        pair.cluster
            .run_with_options(own, &rewind, &["--dry-run"])
            .code
            == 0
    });
    pair.cluster.kill(own);
    pair.put(partner, "mistake");
    let done = pair.run_with_options(own, &rewind, &["--yes"]);
    assert!(
        done.code == 0 && done.out.contains("Retired the witness"),
        "{done:?}"
    );
    pair.cluster.start(own).expect("it starts");
    assert_eq!(pair.cluster.wait_end(partner), Ok(1));
    assert!(pair.has(own, "before") && !pair.has(own, "mistake"));
}
