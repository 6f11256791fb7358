//! Members with equal cluster and member IDs, but different lineages, exchange no traffic.

use std::path::Path;

use conformance::cluster::network::Network;
use conformance::cluster::{Cluster, Parameters, Plan, TIMEOUT};
use conformance::{programs, wait};
use serde_json::Value;

fn plan() -> Plan {
    Plan::with(Parameters::plain(3)).flags(["--heartbeat-interval=50", "--election-timeout=500"])
}

/// Waits until these members report one lineage, and returns it.
fn common_lineage(cluster: &Cluster, members: &[usize]) -> Value {
    wait::for_answer(TIMEOUT, "one lineage ID", || {
        let first = lineage(cluster, members[0]).filter(|lineage| lineage["id"] != 0)?;
        let agrees = |member: &usize| lineage(cluster, *member).as_ref() == Some(&first);
        members.iter().all(agrees).then_some(first)
    })
}

fn lineage(cluster: &Cluster, member: usize) -> Option<Value> {
    let reply = conformance::server::http_get(cluster[member].peer_socket(), "/members").ok()?;
    serde_json::from_str(reply.header("x-quorate-history")?.strip_prefix("1 ")?).ok()
}

/// Restores members 0 and 1 with their original options, and starts them.
fn restore_majority(cluster: &mut Cluster, file: &Path) {
    for member in 0..2 {
        cluster.kill(member);
        cluster.wipe(member).unwrap();
        let one = &cluster[member];
        one.ok(&format!(
            "etcdutl snapshot restore {} --data-dir data --name {} --initial-cluster {} --initial-advertise-peer-urls {}",
            file.display(),
            one.name,
            cluster.initial_cluster(),
            one.peer_url()
        ));
    }
    (0..2).for_each(|member| cluster.start(member).unwrap());
    (0..2).for_each(|member| cluster.wait_ready(member).unwrap());
}

#[test]
fn a_running_member_with_a_higher_term_cannot_undo_a_restore() {
    let mut cluster = plan().network(Network::create().unwrap()).start().unwrap();
    let old = common_lineage(&cluster, &[0, 1, 2]);
    let old_member_id = cluster.id(0);
    let file = cluster[0].path("saved.db");
    cluster.put(0, "before");
    cluster.etcdctl(0, &format!("snapshot save {}", file.display()));
    for leader in [0, 1, 2, 0, 1, 2] {
        cluster.lead(leader).unwrap();
    }
    cluster.put(2, "bad");

    cluster.network().unwrap().isolate(2).unwrap();
    restore_majority(&mut cluster, &file);
    assert_eq!(cluster.id(0), old_member_id);
    cluster.put(0, "after");
    let new = common_lineage(&cluster, &[0, 1]);
    assert_ne!(new["id"], old["id"]);
    assert_eq!(new["parents"][0]["id"], old["id"]);

    // The restart forces an election, which the old member's log would win.
    cluster.network().unwrap().heal().unwrap();
    (0..2).for_each(|member| cluster.kill(member));
    (0..2).for_each(|member| cluster.start(member).unwrap());
    for member in 0..2 {
        cluster.wait_ready(member).unwrap();
        assert!(cluster.has(member, "before") && cluster.has(member, "after"));
        assert!(!cluster.has(member, "bad"));
    }
    assert_ne!(cluster.run(0, &["status"]).code, 0);
}

#[test]
fn a_migrated_cluster_gets_an_id_and_keeps_it_through_a_members_rollback() {
    let etcd = programs::peer("etcd-late", "etcd").unwrap();
    let quorate = programs::quorate().unwrap();
    let mut cluster = Plan::new(&vec![etcd.clone(); 2])
        .wait_percent(10)
        .start()
        .unwrap();
    let switch = |cluster: &mut Cluster, member: usize, program: &programs::Program| {
        cluster.stop(member).unwrap();
        if program.name == etcd.name {
            let line = "migrate back --data-dir data --to 3.5";
            conformance::process::ok(&mut cluster.tool(member, line));
        }
        cluster.switch_to(member, program);
        cluster.start_again(member).unwrap();
    };

    switch(&mut cluster, 0, &quorate);
    cluster.put(0, "mixed");
    assert_eq!(lineage(&cluster, 0), None);
    switch(&mut cluster, 1, &quorate);
    let adopted = common_lineage(&cluster, &[0, 1]);
    assert_eq!(adopted["event"], "upgrade");

    switch(&mut cluster, 1, &etcd);
    cluster.put(0, "rolled-back");
    switch(&mut cluster, 1, &quorate);
    assert_eq!(common_lineage(&cluster, &[0, 1]), adopted);
}
