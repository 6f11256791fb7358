//! What a migration opens. `migrate back` provides the data of etcd 3.6 and 3.7, which CI lacks.

use conformance::process;

use super::*;

const ADOPTED: &str = "recorded the cluster's lineage ID";

/// A stopped cluster of one, with the files of this etcd release.
fn stopped_etcd(release: &str) -> Cluster {
    let plan = Plan::new(&[programs::quorate().unwrap()]).wait_percent(10);
    let flag = format!("--version-for-peers={release}");
    let mut cluster = plan.flags(QUICK).flags([flag]).start().unwrap();
    cluster.put(0, "old");
    cluster.stop(0).unwrap();
    migrate(&cluster, 0, &format!("back --to {release}"));
    cluster
}

fn migrate(cluster: &Cluster, member: usize, line: &str) -> String {
    let answer =
        process::run(&mut cluster.tool(member, &format!("migrate {line} --data-dir data")));
    assert_eq!(answer.code, 0, "{answer:?}");
    answer.out
}

/// The HTTP status of a v2 write.
fn write_v2(cluster: &Cluster, member: usize) -> u16 {
    let reply = http(cluster.address(member), "POST", "/v2/keys/a?value=1", "");
    reply.expect("an answer").status
}

#[test]
fn v2_stays_off_after_etcd_3_6_also_on_a_later_member() {
    let mut cluster = stopped_etcd("3.6");
    cluster.start_again(0).unwrap();
    assert_eq!(write_v2(&cluster, 0), 404);
    cluster.wait_log(0, ADOPTED);
    assert_eq!(write_v2(&cluster, 0), 404);

    // No member with etcd's files remains.
    let ours = cluster.program(0).clone();
    let new = cluster.add(&ours, true, 0).unwrap();
    cluster.promote(new, 0).unwrap();
    cluster.lead(new).unwrap();
    cluster.remove(0, new).unwrap();
    assert_eq!(write_v2(&cluster, new), 404);
    cluster.kill(new);
    cluster.start_again(new).unwrap();
    assert_eq!(write_v2(&cluster, new), 404);

    cluster.stop(new).unwrap();
    assert!(migrate(&cluster, new, "back").contains("etcd 3.6"));
}

#[test]
fn v2_stays_off_if_the_first_start_is_forced() {
    let mut cluster = stopped_etcd("3.6");
    cluster.start_with(0, &["--force-new-cluster"]);
    cluster.wait_ready(0).unwrap();
    cluster.put(0, "new");
    assert_eq!(write_v2(&cluster, 0), 404);
}

#[test]
fn the_check_follows_the_options_in_the_members_file() {
    let cluster = stopped_etcd("3.6");
    let dir = cluster.data_dir(0);
    let options = format!(
        "data-dir: {}\nenable-v2: true\nconsole: 'off'\n",
        dir.display()
    );
    cluster[0].write("etcd.yml", options);
    let said = process::ok(&mut cluster.tool(0, "migrate check etcd.yml"));
    assert!(
        said.contains("WARNING  The options enable the v2 API"),
        "{said}"
    );
    assert!(
        !said.contains("stays off") && !said.contains("/console"),
        "{said}"
    );
}

#[test]
fn the_check_lists_what_opens_and_the_option_enables_v2() {
    for (release, has_v2) in [("3.5", true), ("3.7", false)] {
        let mut cluster = stopped_etcd(release);
        let said = migrate(&cluster, 0, "check");
        assert!(said.contains("web console (/console)"), "{said}");
        assert_eq!(said.contains("The v2 API (/v2/"), has_v2, "{said}");
        assert_eq!(said.contains("v2 API stays off"), !has_v2, "{said}");

        cluster.start_again(0).unwrap();
        cluster.wait_log(0, ADOPTED);
        assert_eq!(write_v2(&cluster, 0), if has_v2 { 201 } else { 404 });

        cluster.stop(0).unwrap();
        cluster.start_with(0, &["--enable-v2"]);
        cluster.wait_ready(0).unwrap();
        assert_eq!(write_v2(&cluster, 0), 201);
    }
}
