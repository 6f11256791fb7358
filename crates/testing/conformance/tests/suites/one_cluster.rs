//! A replaced cluster stops when it meets its successor, and a copy, a drill or a leftover stops nothing.
//! A fence or a wait ends with its cause.

use std::process::Command;

use conformance::cluster::{Cluster, Parameters, Plan, TIMEOUT};
use conformance::process::ok;
use conformance::wait;

const WAITS: &str = "so that it does not undo the restore";

fn founded(size: usize) -> Cluster {
    let plan = Plan::with(Parameters::plain(size)).wait_percent(10);
    let cluster = plan
        .flags(["--heartbeat-interval=50", "--election-timeout=500"])
        .start()
        .unwrap();
    cluster.put(0, "shared");
    assert!((0..size).all(|member| cluster.has(member, "shared")));
    cluster
}

fn three() -> Cluster {
    founded(3)
}

/// Three members, of which the first has only itself in its options.
fn grown() -> Cluster {
    let mut cluster = founded(1);
    let program = cluster.program(0).clone();
    for _ in 0..2 {
        let added = cluster.add(&program, false, 0).unwrap();
        assert!(cluster.has(added, "shared"));
    }
    cluster
}

fn save(cluster: &Cluster) -> String {
    let snapshot = cluster.files.text("snapshot.db");
    cluster.etcdctl(0, &format!("snapshot save {snapshot}"));
    snapshot
}

/// Restores `members` as one cluster, and starts them. Their former data is in `data.old`.
fn restore(cluster: &mut Cluster, snapshot: &str, members: &[usize], token: &str) {
    for &member in members {
        cluster.kill(member);
        let one = &cluster[member];
        std::fs::rename(one.data_dir(), one.path("data.old")).unwrap();
        one.ok(&format!(
            "etcdutl snapshot restore {snapshot} --data-dir data --name {} --initial-cluster-token {token} \
             --initial-cluster {} --initial-advertise-peer-urls {}",
            one.name,
            cluster.cluster_of(members),
            one.peer_url()
        ));
    }
    members
        .iter()
        .for_each(|member| cluster.start(*member).unwrap());
    cluster.put(members[0], "restored");
    assert!(
        members
            .iter()
            .all(|member| cluster.has(*member, "restored"))
    );
}

fn wipe(cluster: &mut Cluster, member: usize) {
    cluster.kill(member);
    cluster.wipe(member).unwrap();
}

/// Restarts every member that exits, as `Restart=on-failure` does, until all serve.
fn supervise(cluster: &mut Cluster) {
    wait::until(TIMEOUT, "all members serve", || {
        for member in 0..3 {
            if !cluster[member].is_started() || cluster.has_ended(member) {
                cluster.kill(member);
                cluster.start(member).unwrap();
            }
        }
        (0..3).all(|member| {
            cluster[member]
                .last_log()
                .contains("ready to serve client requests")
        })
    });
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
fn a_majority_that_has_worked_beside_a_restored_member_survives_a_power_failure() {
    let mut cluster = three();
    let snapshot = save(&cluster);
    restore(&mut cluster, &snapshot, &[0], "other");
    cluster.put(2, "production");
    cluster.wait_status(1, "CRITICAL");
    wait::until(TIMEOUT, "the record", || {
        cluster.data_dir(1).join("member/restores").exists()
    });

    (1..3).for_each(|member| cluster.kill(member));
    (1..3).for_each(|member| cluster.start(member).unwrap());
    assert!(cluster.has(1, "production") && !cluster.has(2, "restored"));
}

#[test]
fn an_old_majority_waits_beside_its_restored_founder_and_never_stops_it() {
    let mut cluster = grown();
    let snapshot = save(&cluster);
    (1..3).for_each(|member| cluster.kill(member));
    restore(&mut cluster, &snapshot, &[0], "etcd-cluster");
    for old in [1, 2] {
        cluster.start(old).unwrap();
        cluster[old].until_logged(WAITS).unwrap();
    }

    // One override releases both.
    tool(&cluster, 1, "clean --fence --yes", &[0], "Deleted");
    cluster.put(2, "old");
    cluster.wait_status(0, "CRITICAL");
    assert!(cluster.has(0, "restored") && !cluster.has(0, "old"));
}

#[test]
fn a_leftover_of_a_recovered_cluster_does_not_stop_a_new_one() {
    let mut cluster = three();
    (0..3).for_each(|member| cluster.kill(member));
    tool(&cluster, 0, "recover --yes", &[0], "Recovered");
    (1..3).for_each(|member| wipe(&mut cluster, member));
    (1..3).for_each(|member| cluster.start(member).unwrap());
    cluster.put(1, "new");
    assert!(cluster.has(2, "new"));

    cluster.start_again(0).unwrap();
    cluster.wait_status(1, "CRITICAL");
    cluster.kill(2);
    cluster.start(2).unwrap();
    assert!(cluster.has(2, "new") && !cluster.has(1, "shared"));
}

#[test]
fn empty_members_found_no_cluster_beside_a_restored_one_until_all_are_wiped() {
    let mut cluster = three();
    let snapshot = save(&cluster);
    restore(&mut cluster, &snapshot, &[0, 1, 2], "other");
    cluster.put(2, "all are published");
    (0..2).for_each(|member| wipe(&mut cluster, member));
    (0..2).for_each(|member| cluster.start(member).unwrap());
    (0..2).for_each(|member| stops(&mut cluster, member, "has already been bootstrapped"));

    wipe(&mut cluster, 2);
    supervise(&mut cluster);
    assert!((0..3).all(|member| !cluster.has(member, "shared")));
}

#[test]
fn a_restore_can_be_undone_one_host_at_a_time() {
    let mut cluster = three();
    let snapshot = save(&cluster);
    cluster.put(0, "later");
    restore(&mut cluster, &snapshot, &[0, 1, 2], "other");

    for member in 0..3 {
        wipe(&mut cluster, member);
        std::fs::rename(cluster[member].path("data.old"), cluster.data_dir(member)).unwrap();
        cluster.start(member).unwrap();
        if member == 0 {
            cluster[0].until_logged(WAITS).unwrap();
        }
    }
    assert!((0..3).all(|member| cluster.has(member, "later") && !cluster.has(member, "restored")));
}

#[test]
fn the_former_host_of_a_moved_member_stays_out_even_if_it_boots_first() {
    let mut cluster = three();
    let id = cluster.id(2).unwrap();
    let moved = cluster.add_unstarted();
    cluster.kill(2);
    ok(Command::new("cp")
        .arg("-a")
        .args([cluster.data_dir(2), cluster.data_dir(moved)]));
    cluster.etcdctl(
        0,
        &format!(
            "member update {id:x} --peer-urls={}",
            cluster[moved].peer_url()
        ),
    );
    cluster.put(0, "moved");
    cluster.put(1, "synced");
    (0..2).for_each(|member| cluster.kill(member));

    cluster.start(2).unwrap();
    cluster[2].until_logged("no other member responds").unwrap();
    (0..2).for_each(|member| cluster.start(member).unwrap());
    cluster[2]
        .until_logged("the other members now list member")
        .unwrap();
    cluster.start(moved).unwrap();
    stops(&mut cluster, 2, "is a copy of its data");
    assert!(!cluster[2].last_log().contains("started stream reader"));
    assert!(cluster.has(moved, "moved"));
}

#[test]
fn a_founder_repairs_its_catalog_from_peers_of_its_own_history_only() {
    let corrupt_catalog = |cluster: &Cluster| {
        for file in std::fs::read_dir(cluster.data_dir(0).join("member/store")).unwrap() {
            let file = file.unwrap();
            if file.file_name().to_string_lossy().starts_with("catalog-") {
                let mut bytes = std::fs::read(file.path()).unwrap();
                bytes[17] ^= 1;
                std::fs::write(file.path(), bytes).unwrap();
            }
        }
    };
    let mut cluster = grown();
    cluster.stop(0).unwrap();
    corrupt_catalog(&cluster);
    cluster.start(0).unwrap();
    cluster[0].until_logged("copied the store").unwrap();
    assert!(cluster.has(0, "shared"));

    // A forced start keeps the cluster ID.
    (0..3).for_each(|member| cluster.kill(member));
    for member in [1, 2] {
        cluster.start_with(member, &["--force-new-cluster"]);
        cluster.wait_ready(member).unwrap();
    }
    corrupt_catalog(&cluster);
    cluster.start(0).unwrap();
    stops(&mut cluster, 0, "cluster history mismatch");
}

#[test]
fn the_commands_find_the_peers_of_a_founder_that_has_lost_its_store() {
    let mut cluster = grown();
    let dir = cluster.data_dir(0).join("member");
    wait::until(TIMEOUT, "the founder records a peer", || {
        std::fs::read_to_string(dir.join("last-known")).is_ok_and(|text| text.contains("http"))
    });
    cluster.stop(0).unwrap();
    std::fs::remove_dir_all(dir.join("store")).unwrap();
    cluster.put(1, "later");

    tool(&cluster, 0, "recover --yes", &[1], "a quorum is alive");
    tool(&cluster, 0, "rejoin --set-aside", &[0], "Start it");
    cluster.start(0).unwrap();
    assert!(cluster.has(0, "later"));
}
