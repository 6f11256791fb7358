//! The manual's procedure that moves an existing cluster to managed certificates.

use conformance::cluster::Cluster;
use conformance::server::http;

use super::*;

/// Runs the commands as printed, on the hosts and ports of the old members.
fn convert(old: &mut Cluster) {
    let mut sections = crate::manual::sections("operate/certificates.md").into_iter();
    let (_, blocks) = sections
        .find(|(heading, _)| heading == "Convert an existing cluster")
        .expect("the section");
    let text = blocks.concat();
    let lines: Vec<_> = text
        .lines()
        .filter_map(|line| line.trim().strip_prefix("quorate "))
        .collect();
    let [save, restore, init, token, join, issue] = lines[..] else {
        panic!("the test uses every command: {lines:?}");
    };
    old.etcdctl(0, "get any");
    old.etcdctl(0, save.strip_prefix("etcdctl ").expect(save));
    for member in 0..3 {
        old.stop(member).expect("it stops");
        old[member].program = programs::quorate().expect("the program");
    }
    old[0].ok(restore);
    old[0].start(init);
    for member in 1..3 {
        let line = join.replace("TOKEN", old[0].ok(token).trim());
        old[member].start(&format!("{line} --name m{member}"));
    }
    old[0].ok(issue);
    old[0].until_healthy();
    assert_eq!(old[0].member_count(), 3);
}

#[test]
fn three_members_keep_their_keys_leases_and_users() {
    check_conversion(false);
}

#[test]
#[ignore = "repeats the conversion with another source"]
fn three_etcd_members_with_tls_and_users_are_converted() {
    need!(SUITE, programs::etcd_reference());
    check_conversion(true);
}

fn check_conversion(has_etcd: bool) {
    let parameters = Parameters {
        tls: has_etcd,
        users: has_etcd,
        etcd_members: if has_etcd { 3 } else { 0 },
        ..Parameters::plain(3)
    };
    let mut cluster = Plan::with(parameters).start().expect("a cluster");
    let granted = cluster.etcdctl(0, "lease grant 900");
    let lease = granted.split(' ').nth(1).expect("an ID");
    cluster.etcdctl(1, &format!("put /shop/a b --lease {lease}"));
    cluster.etcdctl(2, "user add ann:secret");
    if !has_etcd {
        let reply = http(cluster.address(0), "PUT", "/v2/keys/old?value=1", "");
        assert_eq!(reply.expect("a response").status, 201);
    }
    convert(&mut cluster);
    for node in &cluster.members {
        assert_has(
            &node.ctl(&format!("lease timetolive {lease} --keys")),
            "/shop/a",
        );
        assert_eq!(node.ctl("user list"), "ann\nroot\nshop\n");
        cluster[0]
            .identity("shop")
            .put(node, "/shop/b")
            .expect("its new files");
    }
    assert_eq!(
        status(&cluster[0]).to_string().contains("has v2 keys"),
        !has_etcd
    );
}
