//! A member whose data is wrong or unreadable.

use std::fs;
use std::os::unix::fs::FileExt as _;

use conformance::cluster::{Cluster, admin};
use conformance::snapshots::{self, Tool, json};
use conformance::values::noise;

use super::*;

/// Three members that are not started yet. The last one has the second value for `key`, the others the first.
pub(crate) fn diverged(quorate: &Program, key: &str, values: [&str; 2]) -> Cluster {
    let folder = tempfile::tempdir().expect("a scratch folder");
    let files = snapshots::diverged(quorate, folder.path(), |number, server| {
        ok(Ctl::ours(quorate, server.address()).run(&["put", key, values[number]]));
    });
    let cluster = Cluster::unstarted(quorate, 3);
    let initial = cluster.initial_cluster();
    for (one, file) in cluster.members.iter().zip([0, 0, 1]) {
        let (url, dir) = (one.peer_url(), one.data_dir());
        let mut args = vec!["snapshot", "restore", text(&files[file])];
        args.extend(["--name", &one.name, "--data-dir", text(&dir)]);
        args.extend(["--initial-cluster", &initial]);
        args.extend(["--initial-advertise-peer-urls", &url]);
        ok(Tool::ours(quorate).run(&args));
    }
    cluster
}

#[test]
fn no_restore_has_the_data_of_a_leader_that_differs() {
    let repo = Repository::folder();
    let mut cluster = diverged(&repo.quorate, "k", ["right", "wrong"]);
    let initial = format!("--initial-cluster={}", cluster.initial_cluster());
    // The wrong member most likely leads first.
    for (member, timeout) in [(2, "500"), (0, "5000"), (1, "5000")] {
        let flags = [
            &initial,
            "--backup-url",
            &repo.url,
            "--election-timeout",
            timeout,
        ];
        cluster.start_with(member, &flags);
    }
    cluster.wait_log(2, "it no longer serves clients");
    let later = || admin::put(cluster.members[0].socket(), "later", b"1".into());
    admin::persist(LIMIT, later).expect("a put");
    let is_complete = |member: usize| {
        let socket = cluster.members[member].socket();
        metric(socket, "quorate_backup_restorable_revision") >= 3 && age(socket) == 0.0
    };
    wait::until(LIMIT, "complete backups", || (0..2).any(is_complete));
    drop(cluster);
    assert_eq!(repo.restored_keys(&[]), "k right later 1");

    let listed = json(&repo.run(&["list", "-w", "json"]));
    let line = &listed["timelines"][0];
    let oldest = line["fullBackups"][0]["index"].to_string();
    let file = repo.path("oldest");
    let restored = repo.run(&["restore", "--index", &oldest, "--snapshot", &file]);
    match fs::read(&file) {
        Ok(bytes) => assert!(!bytes.windows(5).any(|found| found == b"wrong")),
        Err(_) => assert!(restored.err.contains("--allow-unverified"), "{restored:?}"),
    }
}

#[test]
fn a_corrupt_record_fails_the_base_but_neither_the_member_nor_the_log() {
    let repo = Repository::folder();
    let flags = ["--backup-interval=1s", "--backup-verify=false"];
    let mut server = repo
        .launch()
        .flags(flags)
        .flags(["--memory-limit=134217728"])
        .start();
    for number in 0..4 {
        admin::put(
            server.socket(),
            &format!("large/{number}"),
            noise(number, 900_000),
        )
        .expect("a put");
    }
    wait::until(LIMIT, "a base with all values", || {
        let listed = repo.run(&["list"]).out;
        listed.contains("(revision 5, ") && listed.contains(", 4 keys")
    });
    // So that the values are only in the file.
    server.stop_with_checkpoint();
    server.start_again().expect("it starts");
    let head = noise(3, 16);
    let files = fs::read_dir(server.data_dir().join("member/store")).expect("a folder");
    let damaged = files.flatten().find_map(|file| {
        let bytes = fs::read(file.path()).ok()?;
        let at = bytes.windows(16).position(|found| found == head)?;
        let file = fs::File::options().write(true).open(file.path()).ok()?;
        file.write_at(&[bytes[at + 100] ^ 1], at as u64 + 100).ok()
    });
    damaged.expect("the value is in a file");

    wait::until(LIMIT, "a base that fails", || {
        put(&repo, &server, "a", "1");
        server.log().contains("cannot take a full backup")
    });
    assert!(server.log().contains("`quorate backup restore`"));
    let overdue =
        |server: &Server| metric_as::<f64>(server.socket(), "quorate_backup_base_overdue_seconds");
    assert!(overdue(&server) > 0.0);
    wait::until(LIMIT, "no parts of the failed base", || {
        let index_of =
            |file: &PathBuf| Some(file.file_name()?.to_str()?.split('-').nth(1)?.to_owned());
        let bases: Vec<_> = repo.files("base").iter().map(index_of).collect();
        (repo.files("part").iter()).all(|part| bases.contains(&index_of(part)))
    });
    let revision = put(&repo, &server, "b", "2");
    let restored = repo.boot(Launch::new(&repo.quorate), &["--bump-revision=0"]);
    let found = admin::keys_at(restored.socket(), revision as i64).expect("the keys");
    assert!(found.len() == 6 && found[5].value == noise(3, 900_000));

    ok(repo.ctl(&server).run(&["del", "large/3"]));
    put(&repo, &server, "c", "3");
    admin::compact_all(server.socket()).expect("a compaction");
    wait::until(LIMIT, "a new base", || overdue(&server) == 0.0);
    assert!(server.is_running());
}
