//! A replaced cluster stops when it meets its successor, and a copy or a drill stops nothing.

use std::process::Command;

use conformance::cluster::{Cluster, Parameters, Plan};
use conformance::process::ok;

fn three() -> Cluster {
    let plan = Plan::with(Parameters::plain(3)).wait_percent(10);
    let cluster = plan
        .flags(["--heartbeat-interval=50", "--election-timeout=500"])
        .start()
        .unwrap();
    cluster.put(0, "shared");
    assert!(cluster.has(1, "shared") && cluster.has(2, "shared"));
    cluster
}

#[track_caller]
fn tool(cluster: &Cluster, member: usize, line: &str, codes: &[i32], part: &str) {
    let output = cluster.run_with_options(member, line, &[]);
    assert!(
        codes.contains(&output.code) && (output.out.contains(part) || output.err.contains(part)),
        "{output:?}"
    );
}

#[track_caller]
fn stops(cluster: &mut Cluster, member: usize, reason: &str) {
    cluster[member].until_logged(reason).unwrap();
    assert_eq!(cluster.wait_end(member), Ok(1));
}

/// Copies a member's directory to a machine with other addresses.
fn copy(cluster: &mut Cluster, member: usize) -> usize {
    let copy = cluster.add_unstarted();
    cluster.pause(member).unwrap();
    ok(Command::new("cp")
        .arg("-a")
        .args([cluster.data_dir(member), cluster.data_dir(copy)]));
    cluster.resume(member).unwrap();
    copy
}

#[test]
fn an_old_majority_stops_for_good_and_the_successor_does_not_return_to_it() {
    let mut cluster = three();
    (0..3).for_each(|member| cluster.kill(member));
    tool(&cluster, 0, "recover --yes", &[0], "Recovered");
    cluster.start(0).unwrap();
    cluster.put(0, "new");
    cluster.kill(0);
    for old in [1, 2] {
        cluster.start(old).unwrap();
    }
    cluster.put(1, "old");
    tool(&cluster, 0, "rejoin --set-aside", &[1], "lacks every write");

    cluster.start(0).unwrap();
    for old in [1, 2] {
        stops(&mut cluster, old, "was replaced by cluster");
    }
    cluster.kill(0);
    cluster.start(1).unwrap();
    stops(&mut cluster, 1, "an earlier start has fenced");

    // The learner promotes itself, and a second run of the command confirms that.
    cluster.start_again(0).unwrap();
    tool(&cluster, 1, "rejoin --set-aside", &[3], "still a learner");
    cluster.start(1).unwrap();
    assert!(cluster.has(1, "new") && !cluster.has(1, "old"));
    tool(&cluster, 1, "rejoin", &[0], "Promoted");
}

#[test]
fn neither_a_clone_nor_a_recovered_copy_stops_the_original() {
    let mut cluster = three();
    let clone = copy(&mut cluster, 1);
    cluster.start(clone).unwrap();
    stops(&mut cluster, clone, "is a copy of its data");

    (0..3).for_each(|member| cluster.kill(member));
    tool(&cluster, clone, "recover --yes", &[0], "Recovered");
    cluster.start(clone).unwrap();
    cluster.put(clone, "drill");
    (0..3).for_each(|member| cluster.start(member).unwrap());
    assert!((0..3).all(|member| !cluster.has(member, "drill")));
}

#[test]
fn a_copy_of_a_sole_member_does_not_use_its_backups() {
    let mut cluster = Plan::with(Parameters {
        backups: true,
        ..Parameters::plain(1)
    })
    .start()
    .unwrap();
    cluster.put(0, "shared");
    let clone = copy(&mut cluster, 0);
    cluster.start_with(clone, &["--force-new-cluster"]);
    stops(&mut cluster, clone, "without --backup-url");
    cluster[clone].uploads_backups = false;
    cluster.start(clone).unwrap();
    assert!(cluster.has(clone, "shared"));
}

#[test]
fn a_restore_on_one_host_stops_no_working_cluster_but_keeps_a_stopped_one_down() {
    let mut cluster = three();
    let snapshot = cluster.files.text("snapshot.db");
    cluster.etcdctl(0, &format!("snapshot save {snapshot}"));
    cluster.kill(0);
    cluster.wipe(0).unwrap();
    cluster[0].ok(&format!("etcdutl snapshot restore {snapshot} --data-dir data --name m1 --initial-cluster-token other --initial-cluster {} --initial-advertise-peer-urls {}", cluster.cluster_of(&[0]), cluster[0].peer_url()));
    cluster.start(0).unwrap();
    cluster.put(0, "restored");
    cluster.wait_status(1, "CRITICAL");
    cluster.kill(2);
    cluster.start(2).unwrap();
    cluster.put(2, "production");

    (1..3).for_each(|member| cluster.kill(member));
    for old in [1, 2] {
        cluster.start(old).unwrap();
        stops(&mut cluster, old, "was replaced by cluster");
    }
}
