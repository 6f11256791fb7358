//! `status` beside another lineage and after a loss of data. The tests run its commands as printed.

use conformance::cluster::Parameters;

use super::*;

/// Waits for a finding whose kind or reason is `name`, on the member's host. Returns the health too.
fn finding(cluster: &Cluster, member: usize, name: &str) -> (Value, Value) {
    let host = &cluster[member];
    let location = if host.is_managed() {
        cluster.options(member).concat()
    } else {
        host.write_options(&cluster.options(member))
    };

    wait::for_answer(TIMEOUT, name, || {
        let line = format!("quorate status -w json --command-timeout 10s {location}");
        let answer = shell(&host.program, &line);
        let report: Value = serde_json::from_str(&answer.out).expect(&answer.err);
        println!("m{member}: {}", report["findings"]);
        let mut findings = report["findings"].as_array()?.iter();
        let found = findings.find(|it| it["kind"] == name || it["reason"] == name)?;
        Some((report["health"].clone(), found.clone()))
    })
}

fn critical(cluster: &Cluster, member: usize, name: &str) -> Value {
    let (health, found) = finding(cluster, member, name);
    assert!(
        health != "healthy" && found["severity"] == "critical",
        "{found}"
    );
    found
}

/// The only command of a choice.
fn command(choice: &Value) -> String {
    let [only]: [String; 1] = serde_json::from_value(choice["commands"].clone()).unwrap();
    only
}

fn run(cluster: &Cluster, line: &str) {
    let answer = shell(cluster.program(0), line);
    assert_eq!(answer.code, 0, "{line}: {answer:?}");
}

#[track_caller]
fn assert_needs_flag(cluster: &Cluster, line: &str) {
    let refused = shell(cluster.program(0), line);
    assert!(
        refused.code == 1 && refused.err.contains("--discard-writes"),
        "{refused:?}"
    );
}

/// A cluster whose members have the key `old`, and have stopped.
fn stopped_with_data() -> Cluster {
    let ours = programs::quorate().unwrap();
    let mut cluster = start(&[&ours; 3]);
    cluster.put(0, "old");
    cluster.etcdctl(0, &format!("snapshot save {}", cluster.files.text("db")));
    cluster.put(0, "later");
    (0..3).for_each(|member| assert!(cluster.has(member, "later")));
    for member in 0..3 {
        cluster.stop(member).unwrap();
    }
    cluster
}

#[test]
fn the_only_real_data_beside_a_new_cluster_is_critical_and_can_be_kept() {
    let mut cluster = stopped_with_data();
    for member in [0, 1] {
        cluster.wipe(member).unwrap();
        cluster.start(member).unwrap();
    }
    cluster.put(0, "new");
    cluster.start(2).unwrap();

    let theirs = critical(&cluster, 0, "rival-cluster");
    assert_eq!([&theirs["values"][2], &theirs["values"][3]], ["3", "2"]);
    assert!(command(&theirs["alternative"]).contains("--discard-writes"));
    let own = critical(&cluster, 2, "other-history");
    assert!(command(&own["alternative"]).contains("--discard-writes"));

    (0..3).for_each(|member| cluster.kill(member));
    run(&cluster, &format!("{} --yes", command(&own)));
    cluster.start_again(2).unwrap();
    assert!(cluster.has(2, "later"));
}

#[test]
fn a_member_with_authentication_names_the_other_history_and_no_lost_quorum() {
    let mut cluster = start(&[&programs::quorate().unwrap(); 3]);
    cluster.put(2, "old");
    cluster.etcdctl(2, "user add root:secret");
    cluster.etcdctl(2, "auth enable");
    for member in 0..3 {
        cluster.stop(member).unwrap();
    }
    for member in [0, 1] {
        cluster.wipe(member).unwrap();
        cluster.start(member).unwrap();
    }
    cluster.put(0, "new");
    cluster.start(2).unwrap();

    let own = critical(&cluster, 2, "other-history");
    let discard = command(&own["alternative"]);
    assert!(
        discard.contains("--discard-writes --endpoints="),
        "{discard}"
    );

    let target = format!("{} --user root:secret", cluster.address(2));
    let report = expect(cluster.program(0), &target, 2, &["member-waiting"]);
    assert_eq!(report["findings"][0]["reason"], "other-history");
}

/// A stopped cluster whose last member was restored as a cluster of its own.
fn restored_alone() -> Cluster {
    let mut cluster = stopped_with_data();
    cluster.wipe(2).unwrap();
    let restored = &cluster[2];
    restored.ok(&format!(
        "etcdutl snapshot restore {} --data-dir {} --name {} --initial-cluster {} --initial-advertise-peer-urls {}",
        cluster.files.text("db"),
        restored.data_dir().display(),
        restored.name,
        cluster.cluster_of(&[2]),
        restored.peer_url()
    ));
    cluster
}

#[test]
fn a_restored_member_whose_options_name_no_peers_reports_the_waiting_members() {
    let mut cluster = restored_alone();
    let alone = format!("--initial-cluster={}", cluster.cluster_of(&[2]));
    cluster.start_with(2, &[&alone]);
    cluster.put(2, "restored");
    cluster.start(0).unwrap();
    cluster.start(1).unwrap();

    let waiting = critical(&cluster, 0, "beside-restore");
    let theirs = critical(&cluster, 2, "older-cluster");

    // The restore has given up the later writes.
    let rejoin = command(&waiting["alternative"]);
    for line in [&rejoin, &command(&theirs)] {
        assert!(!line.contains("--discard-writes"), "{line}");
    }
    (0..2).for_each(|member| cluster.kill(member));
    // The second voter stays a learner until it is started.
    run(&cluster, &format!("{rejoin}; [ $? = 3 ]"));
}

#[test]
fn a_restored_member_is_critical_while_the_old_members_wait() {
    let mut cluster = restored_alone();
    cluster.start_again(2).unwrap();
    cluster.start(0).unwrap();
    cluster.start(1).unwrap();

    let waiting = critical(&cluster, 0, "beside-restore");
    let theirs = critical(&cluster, 2, "older-cluster");
    assert_eq!([&theirs["values"][2], &theirs["values"][3]], ["≤3", "2"]);
    assert!(command(&theirs["alternative"]).contains("--discard-writes"));

    run(&cluster, &command(&waiting));
    assert!(cluster.has(0, "later"));
    critical(&cluster, 0, "newer-cluster");
}

#[test]
fn a_member_that_a_copy_has_overwritten_gets_a_rejoin_that_works() {
    let mut cluster = stopped_with_data();
    cluster.wipe(2).unwrap();
    let [original, copy] = [1, 2].map(|member| cluster.data_dir(member).display().to_string());
    run(&cluster, &format!("cp -aT {original} {copy}"));
    cluster.start(0).unwrap();
    cluster.start(1).unwrap();
    cluster.put(0, "new");
    cluster.start(2).unwrap();
    assert_eq!(cluster.wait_end(2), Ok(1));
    cluster.kill(2);

    let (_, found) = finding(&cluster, 2, "copy");
    run(&cluster, &command(&found["alternative"]));
    cluster.start_again(2).unwrap();
    assert!(cluster.has(2, "new") && cluster.has(1, "later"));
}

#[test]
fn an_outdated_original_neither_stops_nor_removes_the_copy_that_completes_the_quorum() {
    let mut cluster = stopped_with_data();
    cluster.wipe(0).unwrap();
    let [original, copy] = [1, 0].map(|member| cluster.data_dir(member).display().to_string());
    run(&cluster, &format!("cp -aT {original} {copy}"));
    cluster.start(2).unwrap();
    cluster.start(0).unwrap();
    cluster.put(2, "new");
    cluster.lead(2).unwrap();
    cluster.put(0, "acknowledged");

    cluster.start(1).unwrap();
    assert!(cluster.wait_end(1).is_ok_and(|status| status != 0));
    cluster.kill(1);
    cluster.put(0, "after the original has stopped");

    let file = cluster[1].write_options(&cluster.options(1));
    let rejoin = format!("quorate rejoin --set-aside {file}");
    let refused = shell(cluster.program(0), &rejoin);
    assert!(
        refused.code == 1 && refused.err.contains("which is not its address"),
        "{refused:?}"
    );
    cluster.put(0, "after the refusal");

    // As both messages advise.
    cluster.stop(0).unwrap();
    cluster.wipe(1).unwrap();
    run(&cluster, &format!("mv -T {copy} {original}"));
    cluster.start(1).unwrap();
    assert!(cluster.has(1, "after the refusal"));
}

#[test]
fn writes_that_a_forced_start_has_lost_are_given_up_only_with_a_flag() {
    let mut cluster = stopped_with_data();
    cluster.start(1).unwrap();
    cluster.start(2).unwrap();
    // After a crash, only the WAL has this write.
    cluster.put(2, "missed");
    cluster.kill(2);
    cluster.kill(1);
    cluster.start_with(0, &["--force-new-cluster"]);
    cluster.put(0, "forced");
    cluster.start(2).unwrap();
    cluster.wait_end(2).unwrap();
    cluster.kill(2);

    let own = critical(&cluster, 2, "other-history");
    assert!(
        own["message"].to_string().contains("after revision 3"),
        "{own}"
    );
    let discard = command(&own["alternative"]);
    assert_needs_flag(&cluster, &discard.replace(" --discard-writes", ""));
    assert!(!cluster.data_dir(2).join("aside.1").exists());

    // The second voter stays a learner until it is started.
    run(&cluster, &format!("{discard}; [ $? = 3 ]"));
    let file = cluster[2].write_options(&cluster.options(2));
    let kept = shell(cluster.program(0), &format!("quorate clean --yes {file}"));
    assert!(kept.err.contains("--discard-writes"), "{kept:?}");
}

#[test]
fn lost_writes_still_need_the_flag_after_a_second_forced_start() {
    let mut cluster = stopped_with_data();
    cluster.start(1).unwrap();
    cluster.start(2).unwrap();
    cluster.put(2, "missed");
    cluster.kill(2);
    cluster.kill(1);
    cluster.start_with(0, &["--force-new-cluster"]);
    cluster.put(0, "forced");

    // The flag has no effect on a cluster of one.
    cluster.stop(0).unwrap();
    cluster.start_with(0, &[]);
    cluster.put(0, "without the flag");
    let url = cluster[1].peer_url();
    cluster.etcdctl(0, &format!("member add m1 --peer-urls={url}"));
    cluster.stop(0).unwrap();
    cluster.start_with(0, &["--force-new-cluster"]);
    cluster.put(0, "forced again");
    assert!(!cluster.etcdctl(0, "member list").contains("unstarted"));

    let file = cluster[2].write_options(&cluster.options(2));
    assert_needs_flag(&cluster, &format!("quorate rejoin --set-aside {file}"));
}

#[test]
fn a_forced_member_that_crashed_before_a_checkpoint_needs_the_flag_to_return() {
    let mut cluster = stopped_with_data();
    cluster.start_with(0, &["--force-new-cluster"]);
    cluster.put(0, "forced");
    cluster.kill(0);
    cluster.start(1).unwrap();
    cluster.start(2).unwrap();
    // Their log becomes the longer one, so only the history shows the loss.
    (0..30).for_each(|_| cluster.put(1, "resumed"));

    let file = cluster[0].write_options(&cluster.options(0));
    let rejoin = format!("quorate rejoin --set-aside {file}");
    assert_needs_flag(&cluster, &rejoin);
}

#[test]
fn requests_that_changed_nothing_need_no_flag_after_a_forced_start() {
    let mut cluster = start(&[&programs::quorate().unwrap(); 3]);
    cluster.put(0, "old");
    cluster.etcdctl(2, "del missing");
    assert!(cluster.has(0, "old"));
    (0..3).for_each(|member| cluster.kill(member));
    cluster.start_with(0, &["--force-new-cluster"]);
    cluster.put(0, "forced");

    // The second voter stays a learner until it is started.
    let file = cluster[2].write_options(&cluster.options(2));
    run(
        &cluster,
        &format!("quorate rejoin --set-aside {file}; [ $? = 3 ]"),
    );
}

#[test]
fn a_member_that_has_not_run_since_the_others_were_rolled_back_needs_the_flag() {
    let mut cluster = stopped_with_data();
    let dirs = [0, 1].map(|member| cluster.data_dir(member).display().to_string());
    for dir in &dirs {
        run(&cluster, &format!("cp -a {dir} {dir}.old"));
    }
    (0..3).for_each(|member| cluster.start(member).unwrap());
    (0..30).for_each(|_| cluster.put(2, "missed"));
    for member in 0..3 {
        cluster.stop(member).unwrap();
    }
    for (member, dir) in dirs.iter().enumerate() {
        run(&cluster, &format!("rm -r {dir} && mv {dir}.old {dir}"));
        cluster.start(member).unwrap();
    }
    cluster.put(0, "new");

    let file = cluster[2].write_options(&cluster.options(2));
    let rejoin = format!("quorate rejoin --set-aside {file}");
    assert_needs_flag(&cluster, &rejoin);
    run(&cluster, &format!("{rejoin} --discard-writes"));
}

#[test]
fn an_abandoned_recovery_is_reported_before_its_member_starts() {
    let mut cluster = stopped_with_data();
    let file = cluster[2].write_options(&cluster.options(2));
    run(&cluster, &format!("quorate recover --yes {file}"));
    cluster.start(0).unwrap();
    cluster.start(1).unwrap();
    cluster.put(0, "resumed");

    let own = critical(&cluster, 2, "other-history");
    assert!(own["message"].to_string().contains("would stop"), "{own}");
    run(&cluster, &command(&own["alternative"]));
    cluster.start_again(2).unwrap();
    assert!(cluster.has(2, "resumed"));
}

#[test]
fn a_recovery_that_gives_up_a_later_timeline_prints_the_flag_for_its_members() {
    let parameters = Parameters {
        backups: true,
        ..Parameters::plain(3)
    };
    let mut cluster = Plan::with(parameters).start().unwrap();
    cluster.put(2, "old");
    cluster.wait_status(0, "revision 2, 0 s behind");
    for member in 0..3 {
        cluster.stop(member).unwrap();
    }
    for member in [0, 1] {
        cluster.wipe(member).unwrap();
        cluster.start(member).unwrap();
    }
    (0..2).for_each(|_| cluster.put(0, "new"));
    cluster.wait_status(0, "revision 3, 0 s behind");
    (0..2).for_each(|member| cluster.kill(member));

    let file = cluster[2].write_options(&cluster.options(2));
    let refused = shell(cluster.program(0), &format!("quorate recover --yes {file}"));
    assert!(refused.err.contains("without its data"), "{refused:?}");
    let (_, keep) = refused.err.split_once("give up its writes: ").unwrap();
    let recovered = shell(cluster.program(0), keep.trim());
    let mut lines = recovered.out.lines();
    let rejoin = lines.find(|line| line.contains("quorate rejoin"));
    assert!(
        rejoin.is_some_and(|line| line.ends_with("--discard-writes")),
        "{recovered:?}"
    );
    cluster.start_again(2).unwrap();
    assert!(cluster.has(2, "old"));
}

#[test]
fn a_loss_of_data_is_reported_with_the_command_that_restores_it() {
    let parameters = Parameters {
        backups: true,
        ..Parameters::plain(1)
    };
    let mut cluster = Plan::with(parameters).start().unwrap();
    cluster.put(0, "old");
    cluster.wait_status(0, "revision 2, 0 s behind");
    cluster.stop(0).unwrap();
    cluster.wipe(0).unwrap();
    cluster.start_again(0).unwrap();

    let (health, lost) = finding(&cluster, 0, "data-lost");
    assert_eq!(health, "degraded");
    cluster.stop(0).unwrap();
    run(&cluster, &format!("{} --yes", command(&lost)));
    cluster.start_again(0).unwrap();
    assert!(cluster.has(0, "old"));
    let text = cluster.wait_status(0, "0 s behind");
    assert!(text.contains("The cluster is healthy"), "{text}");
}

#[test]
fn members_that_have_all_moved_get_a_recovery_that_works() {
    let mut cluster = stopped_with_data();
    (0..3).for_each(|member| cluster[member].change_ports());
    let members = cluster.initial_cluster();
    cluster[0].set_initial_cluster(&members, "new");
    cluster.start(0).unwrap();

    finding(&cluster, 0, "peer-url-outdated");
    let line = command(&critical(&cluster, 0, "no-quorum"));
    assert!(line.contains("--moved"), "{line}");
    cluster.stop(0).unwrap();
    run(&cluster, &format!("{line} --yes"));
    cluster.start_again(0).unwrap();
    assert!(cluster.has(0, "later"));
}

#[test]
fn clusters_that_a_ca_rotation_keeps_apart_are_critical_on_both_sides() {
    let mut cluster = Plan::with(Parameters::managed(3)).start().unwrap();
    (0..3).for_each(|member| cluster.kill(member));
    cluster[0].ok("recover --yes --dir m");
    cluster[0].restart();
    cluster[0].ok("cert rotate-ca --dir m");
    cluster[0].ok("cert rotate-ca --finish --dir m");
    cluster[0].ctl("put k new");
    cluster[1].spawn_as_service("");
    cluster[2].spawn_as_service("");

    critical(&cluster, 0, "untrusted-cluster");
    let line = command(&critical(&cluster, 1, "ca-retired"));

    cluster.kill(1);
    cluster.kill(2);
    let line = line
        .replace("<its directory>", "m")
        .replace("NAME", &cluster[1].name)
        .replace("TOKEN", &cluster[0].token());
    let mut join = cluster[1].quorate(line.strip_prefix("quorate ").unwrap());
    cluster[1].spawn_command(&mut join).unwrap();
    cluster[1].ready();
    assert_eq!(cluster[1].ctl("get k"), "k\nnew\n");
    cluster.wait_status(0, "The cluster is healthy");
}
