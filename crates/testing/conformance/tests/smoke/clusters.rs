//! The ways to form a cluster, and to survive the loss of a member.

use conformance::cluster::{Bootstrap, Parameters, TIMEOUT, admin};
use conformance::wait;

use crate::{assert_has, plan, start};

#[test]
fn writes_survive_a_failover_and_a_restart_and_status_reports_the_failure() {
    let mut cluster = start(Parameters::plain(3));
    cluster.put(0, "before");
    cluster.wait_status(0, "3 of 3 members up");
    let leader = cluster.leader().expect("a leader");
    let follower = (leader + 1) % 3;
    cluster.kill(leader);
    cluster.put(follower, "after");
    cluster.wait_status(follower, "2 of 3 members up");

    (0..3).for_each(|member| cluster.kill(member));
    (0..3).for_each(|member| cluster.start(member).expect("it starts"));
    assert!(cluster.has(leader, "before") && cluster.has(leader, "after"));
    cluster.compare_hashes(&[0, 1, 2]).expect("equal data");
}

#[test]
fn members_replicate_over_tls_and_require_a_certificate_on_both_ports() {
    let cluster = start(Parameters {
        tls: true,
        ..Parameters::plain(2)
    });
    cluster.etcdctl(0, "put a b");
    assert_eq!(cluster.etcdctl(1, "get a"), "a\nb\n");
    let root = cluster.identity(0, "root").expect("a certificate");
    for port in [cluster[0].socket(), cluster[0].peer_socket()] {
        assert_eq!(root.status(port, "GET /version"), Some(200));
        assert_eq!(root.anonymous(&[]).status(port, "GET /version"), None);
    }
}

#[test]
fn init_and_join_create_a_cluster_that_issues_and_revokes_certificates() {
    let cluster = start(Parameters::managed(2));
    assert_eq!(cluster[1].member_count(), 2);
    let shop = cluster[0].issue("shop");
    admin::persist(TIMEOUT, || shop.put(&cluster[1], "/shop/a")).expect("its own prefix");
    let denied = shop.put(&cluster[1], "a").expect_err("another prefix");
    assert_has(denied.message(), "permission denied");
    cluster[0].ok("cert revoke shop --dir m");
    wait::until(TIMEOUT, "the revocation", || {
        shop.is_locked_out(&cluster[1])
    });
}

#[test]
fn auto_replaces_a_member_that_has_lost_its_data() {
    let mut cluster = start(Parameters {
        bootstrap: Bootstrap::Auto,
        ..Parameters::plain(3)
    });
    cluster.put(0, "before");
    let old_id = cluster.id(2).expect("an ID");
    cluster.kill(2);
    cluster.wipe(2).expect("a directory");
    cluster.start_again(2).expect("it serves");
    assert!(cluster.has(2, "before"));
    assert_ne!(cluster.id(2).expect("an ID"), old_id);
}

#[test]
fn one_of_two_members_continues_with_a_witness() {
    let plan = plan(Parameters {
        witness: true,
        ..Parameters::plain(2)
    });
    // A follower that lags by most of this timeout may not take over, and the machine may be busy.
    let mut cluster = plan
        .flags(["--election-timeout=2000"])
        .start()
        .expect("a cluster");
    cluster.put(0, "before");
    let (leader, follower) = cluster.wait_protected();
    cluster.kill(leader);
    cluster.put(follower, "alone");
    assert!(cluster.has(follower, "before"));
    cluster.start_again(leader).expect("it serves");
    assert!(cluster.has(leader, "alone"));
}

#[test]
fn a_read_replica_serves_current_data_and_does_not_vote() {
    let mut cluster = start(Parameters {
        read_replicas: 1,
        ..Parameters::plain(1)
    });
    cluster.put(0, "a");
    assert!(cluster.has(1, "a"));
    cluster.kill(1);
    cluster.put(0, "without the replica");
}
