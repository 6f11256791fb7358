//! Uploads that resume from the WAL.

use std::fs;
use std::time::SystemTime;

use conformance::cluster::{Parameters, Plan, admin};

use super::*;

/// A time after all writes so far, and before the next one.
fn pause() -> String {
    let seconds = || {
        SystemTime::UNIX_EPOCH
            .elapsed()
            .expect("a clock")
            .as_secs_f64()
    };
    let time = (seconds() + 0.3).ceil();
    wait::until(LIMIT, "the next second", || seconds() > time + 0.05);
    format!("@{time}")
}

#[test]
fn another_leader_uploads_the_backlog_after_all_members_have_crashed() {
    let mut repo = Repository::folder();
    let (mount, away) = (repo.path("mount"), repo.path("away"));
    fs::create_dir(&mount).unwrap();
    repo.url = format!("{mount}/backups");
    let flags = [
        format!("--backup-url={}", repo.url),
        "--snapshot-catchup-entries=1".into(),
        "--backup-verify=false".into(),
    ];
    let mut cluster = Plan::with(Parameters::plain(3))
        .flags(flags)
        .start()
        .unwrap();
    let first = cluster.leader().unwrap();
    until_stored(cluster.address(first));
    fs::rename(&mount, &away).unwrap();
    cluster.etcdctl(first, "put a 1");
    for member in 0..3 {
        cluster.wait_in_step(member, first).unwrap();
    }
    let before_mistake = pause();
    cluster.etcdctl(first, "del a");
    // Several checkpoints and WAL segments.
    let fill = |address| {
        admin::persist(LIMIT, || admin::put(address, "large", vec![b'x'; 1 << 20])).unwrap()
    };
    (0..12).for_each(|_| fill(cluster.address(first)));
    (0..3).for_each(|member| cluster.kill(member));
    fs::rename(&away, &mount).unwrap();
    let others = [(first + 1) % 3, (first + 2) % 3];
    others
        .iter()
        .for_each(|member| cluster.start(*member).unwrap());
    others
        .iter()
        .for_each(|member| cluster.wait_ready(*member).unwrap());
    let leader = cluster.address(cluster.leader().unwrap());
    until_stored(leader);
    assert!(repo.ok(&["verify"]).ends_with("The backups are intact.\n"));
    assert_eq!(repo.restored_keys(&["--at", &before_mistake]), "a 1");

    // The leader and the follower release the uploaded segments.
    cluster.start_again(first).unwrap();
    wait::until(LIMIT, "the release of the first segments", || {
        fill(leader);
        let oldest = "member/wal/0000000000000000-0000000000000001.wal";
        others
            .iter()
            .all(|member| !cluster.data_dir(*member).join(oldest).exists())
    });
}

#[test]
fn a_restore_warns_if_a_power_failure_has_lost_the_times() {
    let repo = Repository::folder();
    let mut server = repo.launch().start();
    until_logged(&server, "latest backup passed");
    put(&repo, &server, "a", "1");
    fs::rename(repo.path("backups"), repo.path("away")).unwrap();
    ok(repo.ctl(&server).run(&["put", "b", "2"]));
    server.kill();
    fs::remove_file(server.data_dir().join("member/backup-waypoints")).unwrap();
    fs::rename(repo.path("away"), repo.path("backups")).unwrap();
    let during_outage = pause();
    server.start_again().unwrap();
    until_stored(server.socket());
    let restored = repo.run(&[
        "restore",
        "--at",
        &during_outage,
        "--snapshot",
        &repo.path("db"),
    ]);
    assert!(
        restored.code == 0 && restored.err.contains("may lack writes"),
        "{restored:?}"
    );
    let index = restored
        .err
        .split(' ')
        .skip_while(|word| *word != "--index")
        .nth(1);
    assert_eq!(repo.restored_keys(&["--index", index.unwrap()]), "a 1 b 2");
}

#[test]
fn a_discarded_wal_tail_is_logged() {
    let repo = Repository::folder();
    let mut server = Server::start(&repo.quorate);
    admin::put(server.socket(), "a", vec![b'x'; 4096]).unwrap();
    server.kill();
    let path = server
        .data_dir()
        .join("member/wal/0000000000000000-0000000000000001.wal");
    let mut wal = fs::read(&path).unwrap();
    let sector = wal
        .chunks(512)
        .position(|sector| sector == [b'x'; 512])
        .unwrap();
    wal[sector * 512..].fill(0);
    fs::write(path, wal).unwrap();
    server.start_without_waiting().unwrap();
    until_logged(&server, "discarded an invalid WAL tail");
}
