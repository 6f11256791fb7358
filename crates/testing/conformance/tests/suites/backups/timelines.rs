//! Clusters that share a repository, and members that do not.

use std::fs;

use conformance::cluster::{Parameters, Plan, admin};
use conformance::server::free_ports;
use rustix::process::Signal;

use super::*;

/// A sole member. All of them have the same cluster ID.
fn twin(launch: Launch, data_dir: &str, peer_port: u16) -> Server {
    let peer = format!("http://127.0.0.1:{peer_port}");
    let launch = launch.data_dir(std::path::Path::new(data_dir));
    launch
        .flags(["--name=twin", "--initial-advertise-peer-urls", &peer])
        .flags([format!("--initial-cluster=twin={peer}")])
        .start()
}

#[test]
fn a_member_that_starts_empty_warns_and_the_original_keeps_its_timeline() {
    let (repo, [port]) = (Repository::folder(), free_ports());
    let start = |launch, name| twin(launch, &repo.path(name), port);
    let mut first = start(repo.launch(), "first");
    put(&repo, &first, "a", "1");
    first.stop(Signal::TERM).expect("it stops");

    let mut empty = start(repo.launch(), "empty");
    until_logged(&empty, "quorate backup restore --timeline 1");
    until_stored(empty.socket());
    assert_eq!(
        metric(empty.socket(), "quorate_backup_conflicting_timelines"),
        1
    );
    empty.stop(Signal::TERM).expect("it stops");
    repo.refuses(&["restore", "--dry-run"], "choose one");
    repo.refuses(&["restore", "--dry-run", "--at", "now"], "choose one");

    // Without the WAL, a run without backups leaves a gap, so the logs can't be compared.
    let mut first = start(Launch::new(&repo.quorate), "first");
    ok(repo.ctl(&first).run(&["put", "b", "2"]));
    first.stop_with_checkpoint();
    let mut first = start(repo.launch().flags(["--backup-max-wal-bytes=0"]), "first");
    until_logged(&first, "the backups have a gap");
    until_stored(first.socket());
    assert_eq!(repo.restored_keys(&["--timeline", "1"]), "a 1 b 2");
    let recent = repo.run(&["verify"]);
    assert_eq!(recent.out.matches("GAP").count(), 1, "{recent:?}");
    assert!(
        recent.code == 3 && recent.err.contains("1 gap") && !recent.out.contains("are intact"),
        "{recent:?}"
    );
    until_status(&repo, &first, "The backups have a gap");
    first.stop(Signal::TERM).expect("it stops");

    // The log around the gap stays, because it follows the last two full backups.
    let _first = start(repo.launch().flags(["--backup-keep-log=1s"]), "first");
    wait::until(LIMIT, "the gap is older than the retention", || {
        let old = repo.run(&["verify"]);
        old.code == 0 && old.out.contains("the 1 gap(s) are older")
    });
}

#[test]
fn an_old_copy_that_overtakes_the_backups_does_not_continue_their_timeline() {
    let (repo, [port]) = (Repository::folder(), free_ports());
    let start = |launch, name| twin(launch, &repo.path(name), port);
    for key in ["a", "b", "c"] {
        let mut first = start(repo.launch(), "first");
        put(&repo, &first, key, "1");
        until_logged(&first, "v1-line0001");
        first.stop(Signal::TERM).expect("it stops");
        if key == "a" {
            let mut copy = std::process::Command::new("cp");
            copy.args(["-a", &repo.path("first"), &repo.path("copy")]);
            assert!(copy.status().expect("it starts").success());
        }
    }
    // Without the repository it passes the revision and the index of the backups.
    let mut copy = start(Launch::new(&repo.quorate), "copy");
    (0..20).for_each(|_| _ = ok(repo.ctl(&copy).run(&["put", "x", "2"])));
    copy.stop_with_checkpoint();
    let mut copy = start(repo.launch(), "copy");
    until_logged(&copy, "quorate backup restore --timeline 1");
    until_stored(copy.socket());
    copy.stop(Signal::TERM).expect("it stops");
    repo.refuses(&["restore", "--dry-run"], "choose one");
    // Now it has passed their term too, and its hint names the original's timeline again.
    let hint = |name| format!("{}/member/backup-timeline", repo.path(name));
    let original = fs::read_to_string(hint("first")).expect("a hint");
    let url = original.lines().next().expect("a URL");
    fs::write(hint("copy"), format!("{url}\n2\n")).expect("written");
    let own = url
        .trim_start_matches("file://")
        .replace("line0001", "line0002");
    fs::remove_dir_all(own).expect("removed");
    start(Launch::new(&repo.quorate), "copy").stop_with_checkpoint();
    let copy = start(repo.launch(), "copy");
    put(&repo, &copy, "x", "3");
    assert_eq!(repo.restored_keys(&["--timeline", "1"]), "a 1 b 1 c 1");
}

#[test]
fn a_directory_on_each_machine_is_reported_and_restores_no_stale_data() {
    let places = [(); 3].map(|()| Repository::folder());
    // The last member can't use its directory at all.
    fs::write(places[2].path("backups"), "").expect("a file");
    let mut cluster = Plan::with(Parameters::plain(3))
        .prepare()
        .expect("three members");
    for (member, repo) in cluster.members.iter_mut().zip(&places) {
        member.environment = repo.environment();
    }
    cluster.form().expect("a cluster");
    let address = |member| cluster.address(member);
    // Repeats the transfer, because a loaded machine may cause an election at any time.
    let lead_until = |member: usize, what: &str, is_done: &dyn Fn() -> bool| {
        wait::for_answer(LIMIT, what, || {
            let status = admin::status(address(member)).ok()?;
            let id = status.header?.member_id;
            if status.leader != id {
                (0..3).find(|from| admin::move_leader(address(*from), id).is_ok())?;
            }
            is_done().then_some(())
        });
    };
    for (member, key) in [(0, "a"), (1, "b")] {
        let socket = address(member);
        lead_until(member, "a put", &|| {
            admin::put(socket, key, b"1".to_vec()).is_ok()
        });
        lead_until(member, "an upload", &|| {
            metric(socket, "quorate_backup_restorable_revision")
                == metric(socket, "etcd_debugging_mvcc_current_revision")
        });
    }
    lead_until(1, "both warnings", &|| {
        cluster[0].log().contains("not shared")
            && cluster[2].log().contains("could not continue the backups")
            && metric(address(0), "quorate_backup_follower_check_failed") == 1
            && places[0].run(&["list"]).out.contains("STALE")
    });
    drop(cluster);
    places[0].refuses(&["restore", "--dry-run"], "give all of them with --from");
    places[0].refuses(&["verify"], "stale");
    assert_eq!(
        places[0].restored_keys(&["--from", &places[1].url]),
        "a 1 b 1"
    );
}

#[test]
fn a_share_that_is_mounted_late_is_reported_and_gets_the_newest_point() {
    let repo = Repository::folder();
    let [port] = free_ports();
    let start = || twin(repo.launch(), &repo.path("data"), port);
    let rename = |from, to| fs::rename(repo.path(from), repo.path(to)).expect("renamed");
    let mut server = start();
    put(&repo, &server, "a", "1");
    until_logged(&server, "v1-line0001");
    server.stop(Signal::TERM).expect("it stops");

    rename("backups", "share");
    let server = start();
    put(&repo, &server, "b", "2");
    until_status(&repo, &server, "earlier backups");

    rename("backups", "mount-point");
    rename("share", "backups");
    let revision = put(&repo, &server, "c", "3");
    assert!(
        repo.ok(&["restore", "--dry-run"])
            .contains(&format!("revision {revision},"))
    );
    assert_eq!(repo.restored_keys(&[]), "a 1 b 2 c 3");
}
