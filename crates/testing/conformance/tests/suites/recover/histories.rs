//! The commands that replace data, beside another lineage or a cluster that still works.

use std::io::{BufRead as _, BufReader, Write as _};

use conformance::cluster::network::Network;
use conformance::cluster::{Parameters, Plan};
use conformance::process::{ok, run};

use super::*;

#[test]
fn the_only_real_data_is_given_up_only_with_a_flag() {
    let ours = need!(SUITE, programs::quorate());
    let mut scene = Scene::new(&ours, &ours, 3, &["--wal-dir=HOME/wal"]);
    scene.cluster.stop(2).expect("it stops");
    scene.kill(&[0, 1]);
    for member in 0..2 {
        scene.cluster.wipe(member).expect("removed");
        std::fs::remove_dir_all(scene.home(member).join("wal")).expect("removed");
        scene.start(member);
    }
    scene.cluster.put(0, "refounded");

    let said = scene.run(2, "recover --yes", 1, "may lack this member's writes");
    assert!(said.contains("another lineage"), "{said}");
    scene.run(2, "rejoin --set-aside", 1, "--discard-writes");
    let aside = scene.cluster.data_dir(2).join("aside.1");
    assert!(!aside.exists());

    let said = scene.run(
        2,
        "rejoin --set-aside --discard-writes",
        0,
        "may lack every write",
    );
    if rustix::process::geteuid().is_root() {
        assert!(said.contains("/wal."), "the ownership advice: {said}");
    }
    scene.run(2, "clean", 0, "ends near revision");
    scene.run(2, "clean --yes", 1, "only copy");
    assert!(aside.exists());
    scene.run(2, "clean --yes --discard-writes", 0, "Deleted");
}

/// A stopped cluster whose last member has diverged: only it has the keys `lost-N`.
fn diverged(flags: &[&str]) -> Scene {
    let ours = need!(SUITE, programs::quorate());
    let mut scene = Scene::new(&ours, &ours, 3, flags);
    let await_backup = |scene: &Scene, member, timeline: &str| {
        if flags == BACKUPS {
            scene.await_backup_with(member, &[timeline]);
        }
    };
    let copy = |scene: &Scene, member| scene.home(member).join("copy");
    scene.kill(&[0, 1]);
    for member in 0..2 {
        ok(Command::new("cp")
            .arg("-a")
            .arg(scene.cluster.data_dir(member))
            .arg(copy(&scene, member)));
        scene.start(member);
    }
    for number in 0..10 {
        scene.cluster.put(2, &format!("lost-{number}"));
    }
    await_backup(&scene, 2, "--timeline=1");

    // The two volumes are rolled back, and their members reuse the revisions.
    scene.kill(&[0, 1]);
    scene.cluster.stop(2).expect("it stops");
    for member in 0..2 {
        scene.cluster.wipe(member).expect("removed");
        std::fs::rename(copy(&scene, member), scene.cluster.data_dir(member)).expect("renamed");
        scene.start(member);
    }
    scene.cluster.put(0, "reused");
    // A timeline conflicts with the earlier one only if it begins before that one's end.
    await_backup(&scene, 0, "--timeline=2");
    scene.start(2);
    assert!(scene.cluster.wait_end(2).is_ok_and(|status| status != 0));

    if flags == BACKUPS {
        // Their backups then end after the log of the diverged member.
        for number in 0..30 {
            scene.cluster.put(0, &format!("reused-{number}"));
        }
    }
    await_backup(&scene, 0, "--timeline=2");
    scene.kill(&[0, 1]);
    scene
}

#[test]
fn a_diverged_member_is_recovered_from_its_own_data_despite_later_backups() {
    let mut scene = diverged(&BACKUPS);
    scene.run(2, "recover --dry-run", 0, "from its own data");

    // If its writes were never uploaded, the repository has only the other members' timeline.
    let repository = scene.scratch.path().join("backups");
    for entry in repository.read_dir().expect("a repository").flatten() {
        if entry.file_name().to_string_lossy().contains("line0001") {
            std::fs::remove_dir_all(entry.path()).expect("removed");
        }
    }
    let said = scene.run(2, "recover --yes", 1, "quorate recover --from-backup --yes");
    let keep = said
        .lines()
        .find_map(|line| line.strip_prefix("  To keep this member's data: quorate "));
    ok(&mut scene.tool(keep.expect(&said)));
    scene.start(2);
    scene.has(2, "lost-9");
}

#[test]
fn after_a_recovery_from_a_diverged_member_the_others_writes_need_a_flag() {
    let mut scene = diverged(&[]);
    let said = scene.run(2, "recover --yes", 0, "since they were rolled back");
    scene.start(2);
    scene.has(2, "lost-9");
    let rejoin = printed_command(&said, &scene.cluster.members[0].name);
    let without_flag = rejoin.strip_suffix(" --discard-writes").expect(&said);
    scene.run(0, without_flag, 1, "--discard-writes");
    assert!(!scene.cluster.data_dir(0).join("aside.1").exists());
    scene.run(0, rejoin, 3, "Moved its data");
}

#[test]
fn after_a_recovery_from_the_backups_of_a_wiped_cluster_the_new_writes_need_a_flag() {
    let ours = need!(SUITE, programs::quorate());
    let mut scene = Scene::new(&ours, &ours, 3, &BACKUPS);
    for number in 0..10 {
        scene.cluster.put(0, &format!("old-{number}"));
    }
    scene.await_backup(0);
    scene.kill(&[0, 1, 2]);
    for member in 0..3 {
        scene.cluster.wipe(member).expect("removed");
        scene.start(member);
    }
    scene.cluster.put(1, "new");

    scene.kill(&[0, 1, 2]);
    let recover = "recover --yes --from-backup --timeline 1";
    let said = scene.run(0, recover, 0, "the backups are of another lineage");
    scene.start(0);
    scene.has(0, "old-9");
    let rejoin = printed_command(&said, &scene.cluster.members[1].name);
    let without_flag = rejoin.strip_suffix(" --discard-writes").expect(&said);
    scene.run(1, without_flag, 1, "--discard-writes");
    assert!(!scene.cluster.data_dir(1).join("aside.1").exists());
    scene.run(1, rejoin, 3, "Moved its data");
}

#[test]
fn a_discarded_recovery_returns_the_backups() {
    let ours = need!(SUITE, programs::quorate());
    let mut scene = Scene::new(&ours, &ours, 3, &BACKUPS);
    scene.await_backup(0);
    scene.kill(&[0, 1, 2]);
    scene.run(0, "recover --yes", 0, "Recovered");
    scene.start(0);
    scene.await_backup(0);
    scene.kill(&[0]);

    (1..3).for_each(|member| scene.start(member));
    scene.cluster.put(1, "kept");
    scene.cluster.wait_status(1, "v1-line0002");
    scene.run(
        0,
        "rejoin --set-aside --discard-recovery",
        0,
        "timeline 2 as discarded",
    );
    scene.await_backup(1);
    scene.kill(&[1, 2]);
    scene.run(1, "recover --dry-run", 0, "timeline 1 ends");
}

#[test]
fn a_cluster_that_uploads_behind_a_partition_is_not_replaced() {
    let network = need!(SUITE, Network::create());
    let plan = Plan::with(Parameters {
        backups: true,
        ..Parameters::plain(3)
    });
    let mut cluster = plan
        .network(network)
        .flags([BACKUPS[1]])
        .start()
        .expect("a cluster");
    cluster.put(0, "shared");
    cluster.stop(0).expect("it stops");
    for other in 1..3 {
        cluster
            .network()
            .expect("a network")
            .set_unreachable(0, other, true)
            .expect("a route");
    }
    cluster.put(1, "later");
    let revision = admin::revision(cluster.address(1)).expect("a revision");
    wait::until(TIMEOUT, "its upload", || {
        (1..3).any(|member| {
            conformance::server::metric(
                cluster.address(member),
                "quorate_backup_restorable_revision",
            ) >= revision.unsigned_abs()
        })
    });

    let mut command = cluster.tool(0, "recover --yes");
    command.args(cluster.options(0));
    let network = cluster.network().expect("a network");
    // A thread inherits the namespace of the one that starts it.
    let recovery = network.within(0, move || std::thread::spawn(move || run(&mut command)));
    while !recovery.is_finished() {
        cluster.put(1, "meanwhile");
    }
    let output = recovery.join().expect("no panic");
    assert!(
        output.code == 1 && output.err.contains("still uploading"),
        "{output:?}"
    );
    assert!(!cluster.data_dir(0).join("aside.1").exists());
}

#[test]
fn a_snapshot_is_shown_and_another_clusters_needs_a_flag() {
    let ours = need!(SUITE, programs::quorate());
    let [mut scene, other] = [(); 2].map(|()| Scene::new(&ours, &ours, 1, &[]));
    other.cluster.put(0, "foreign");
    other.cluster.etcdctl(0, "del before");
    let [own, foreign] = [&scene, &other].map(|scene| {
        let file = scene.home(0).join("snapshot.db").display().to_string();
        scene.cluster.etcdctl(0, &format!("snapshot save {file}"));
        format!("recover --yes --snapshot-file={file}")
    });
    let revision = admin::revision(other.cluster.address(0)).expect("a revision");
    scene.kill(&[0]);

    scene.run(0, &format!("{own} --dry-run"), 0, "this cluster's lineage");
    let said = scene.run(0, &foreign, 1, "--allow-other-cluster");
    assert!(
        said.contains(&format!("revision {revision}, 1 key,")),
        "{said}"
    );
    assert!(said.contains(&other.cluster[0].peer_url()), "{said}");
    scene.run(
        0,
        &format!("{foreign} --allow-other-cluster"),
        0,
        "Recovered",
    );
}

#[test]
fn a_restored_directory_refuses_the_old_wal() {
    let ours = need!(SUITE, programs::quorate());
    let mut scene = Scene::new(&ours, &ours, 1, &["--wal-dir=HOME/wal"]);
    let file = scene.home(0).join("snapshot.db").display().to_string();
    scene.cluster.etcdctl(0, &format!("snapshot save {file}"));
    scene.cluster.put(0, "later");
    scene.kill(&[0]);
    scene.cluster.wipe(0).expect("removed");

    let dir = scene.cluster.data_dir(0);
    let url = scene.cluster[0].peer_url();
    let restore = format!(
        "etcdutl snapshot restore {file} --name=m0 --initial-cluster=m0={url} --initial-advertise-peer-urls={url} --data-dir"
    );
    ok(scene.tool(&restore).arg(&dir));
    scene.start(0);
    scene
        .cluster
        .wait_log(0, "does not belong to data directory");
    assert_ne!(scene.cluster.wait_end(0).expect("an exit"), 0);

    // A copy of the right WAL works, although its original is left behind.
    let wal_dir = scene.home(0).join("wal");
    std::fs::remove_dir_all(&wal_dir).expect("removed");
    ok(Command::new("cp")
        .arg("-aT")
        .args([dir.join("member/wal"), wal_dir]));
    for _ in 0..2 {
        scene.start(0);
        assert!(scene.cluster.has(0, "before") && !scene.cluster.has(0, "later"));
        scene.cluster.stop(0).expect("it stops");
    }
}

#[test]
fn a_return_to_a_snapshot_yields_if_another_member_stops_meanwhile() {
    let ours = need!(SUITE, programs::quorate());
    let mut scene = Scene::new(&ours, &ours, 2, &[]);
    let file = scene.home(0).join("snapshot.db").display().to_string();
    scene.cluster.etcdctl(0, &format!("snapshot save {file}"));
    scene.kill(&[0]);

    // At a terminal, the prompt separates the two assessments.
    let recover = scene.command(0, &format!("recover --snapshot-file={file}"));
    let words = std::iter::once(recover.get_program()).chain(recover.get_args());
    let line: String = words.map(|word| format!("{word:?} ")).collect();
    let mut script = Command::new("script");
    script
        .args(["-qec", &line, "/dev/null"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped());
    let mut child = script.spawn().expect("it starts");
    let mut lines = BufReader::new(child.stdout.take().expect("piped"))
        .lines()
        .map_while(Result::ok);
    assert!(lines.any(|line| line.contains("one host only")));

    scene.kill(&[1]);
    child
        .stdin
        .as_mut()
        .expect("piped")
        .write_all(b"y\n")
        .expect("it reads");
    let said: String = lines.collect();
    assert_eq!(child.wait().expect("it ends").code(), Some(1), "{said}");
    assert!(said.contains("another member has stopped"), "{said}");
}

#[test]
fn a_member_leaves_through_its_own_address() {
    let ours = need!(SUITE, programs::quorate());
    let scene = Scene::new(&ours, &ours, 3, &[]);
    // An advertised virtual address leads there on the host that holds it.
    let line = format!("leave --endpoints={}", scene.cluster.address(2));
    scene.run(2, &line, 0, "Removed member");
}
