//! Rolling upgrades from the last release. CI runs those of `under_load` and `too_old`.

mod agents;
mod manual;
mod too_old;
mod under_load;

use crate::discovery;
use crate::small_disks::{Sole, Wal, Writer};
use conformance::cluster::{Bootstrap, Cluster, Parameters, Plan, TIMEOUT, admin};
use conformance::dns::Dns;
use conformance::programs::{self, Program};
use conformance::server::{Server, http_with};
use conformance::{releases, wait};
use serde_json::Value;

fn current() -> Program {
    programs::quorate().unwrap()
}

fn previous() -> Program {
    Program {
        path: releases::last_binary(),
        ..current()
    }
}

/// `None` until the member has a lineage ID.
fn lineage_id(cluster: &Cluster, member: usize) -> Option<u64> {
    let path = "/console/api/overview";
    let headers = "X-Quorate-Console: 1\r\n";
    let address = cluster.address(member);
    let reply = match cluster.identity(member, "root") {
        Some(root) => root
            .http(address, &format!("GET {path}"), headers, "")
            .ok()?,
        None => http_with(address, "GET", path, headers, "").ok()?,
    };

    let overview: Value = serde_json::from_str(&reply.body).ok()?;
    let history = overview["history"].as_str()?.strip_prefix("1 ")?;
    let history: Value = serde_json::from_str(history).unwrap();
    history["id"].as_u64().filter(|id| *id != 0)
}

/// Checks the members' health and data, and returns their common lineage ID.
fn verify(cluster: &Cluster) -> u64 {
    let members = cluster.present();
    let mut ids = Vec::new();
    for &member in &members {
        cluster.wait_status(member, "Tolerates 1");
        let lines = cluster.etcdctl(member, "get k --prefix").lines().count();
        assert_eq!(lines, 2 * members.len());
        ids.push(wait::for_answer(TIMEOUT, "a lineage ID", || {
            lineage_id(cluster, member)
        }));
    }

    assert!(ids.iter().all(|id| *id == ids[0]), "{ids:?}");
    ids[0]
}

/// Upgrades one member at a time. `wiped` loses its data before `program` has ever run there.
fn upgrade(cluster: &mut Cluster, program: &Program, wiped: Option<usize>) {
    let members = cluster.present();
    for &member in members.iter().rev() {
        cluster.wait_status(member, "Tolerates 1");
        cluster.stop(member).unwrap();
        cluster.etcdctl((member + 1) % members.len(), &format!("put k{member} v"));
        cluster.switch_to(member, program);
        if wiped == Some(member) {
            cluster.wipe(member).unwrap();
        }
        cluster.start_again(member).unwrap();
    }
    let id = verify(cluster);

    for &member in &members {
        cluster.kill(member);
    }
    for &member in &members {
        cluster.start(member).unwrap();
    }
    assert_eq!(verify(cluster), id, "a restart keeps the lineage");
}

fn form_and_upgrade(parameters: Parameters) {
    let mut cluster = Plan::with(parameters).prepare().unwrap();
    for member in cluster.present() {
        cluster.switch_to(member, &previous());
    }
    cluster.form().unwrap();

    // The founder is the member most likely to found a second cluster.
    let wiped = (parameters.bootstrap != Bootstrap::Static).then_some(0);
    upgrade(&mut cluster, &current(), wiped);
}

/// Starts members that find each other by `flags`, which they keep.
fn discover(cluster: &mut Cluster, program: &Program, flags: &[String]) {
    for member in cluster.present() {
        cluster.switch_to(member, program);
        cluster[member].bootstrap_flags = flags.to_vec();
        cluster.start(member).unwrap();
    }
    for member in cluster.present() {
        cluster.wait_ready(member).unwrap();
    }
}

#[test]
#[ignore = "slow; CI upgrades one cluster"]
fn a_static_cluster_is_upgraded() {
    form_and_upgrade(Parameters::plain(3));
}

#[test]
#[ignore = "slow; CI upgrades one cluster"]
fn a_cluster_from_auto_is_upgraded() {
    form_and_upgrade(Parameters {
        bootstrap: Bootstrap::Auto,
        ..Parameters::plain(3)
    });
}

#[test]
#[ignore = "slow; CI upgrades one cluster"]
fn a_cluster_from_init_is_upgraded() {
    form_and_upgrade(Parameters::managed(3));
}

#[test]
#[ignore = "slow; CI upgrades one cluster"]
fn a_pair_with_a_witness_is_upgraded() {
    form_and_upgrade(Parameters {
        witness: true,
        ..Parameters::managed(2)
    });
}

#[test]
#[ignore = "slow; CI upgrades one cluster"]
fn a_cluster_that_grew_from_one_member_is_upgraded() {
    let mut cluster = Plan::new(&[previous()]).start().unwrap();
    for _ in 0..2 {
        let learner = cluster.add(&previous(), true, 0).unwrap();
        cluster.promote(learner, 0).unwrap();
    }
    upgrade(&mut cluster, &current(), None);
}

#[test]
#[ignore = "slow; CI upgrades one cluster"]
fn a_cluster_from_srv_records_is_upgraded() {
    let mut cluster = Cluster::unstarted(&previous(), 3);
    let dns = Dns::start(&discovery::records("etcd-server", "a.test", &cluster)).unwrap();
    discover(
        &mut cluster,
        &dns.asked_by(&previous()),
        &["--discovery-srv=a.test".into()],
    );
    upgrade(&mut cluster, &dns.asked_by(&current()), None);
}

#[test]
#[ignore = "slow; CI upgrades one cluster"]
fn a_cluster_from_a_discovery_url_is_upgraded() {
    let service = Server::start(&current());
    let url = discovery::create_list(&service, "t", 3);
    let mut cluster = Cluster::unstarted(&previous(), 3);
    discover(&mut cluster, &previous(), &[format!("--discovery={url}")]);
    upgrade(&mut cluster, &current(), None);
}

#[test]
#[ignore = "slow; CI upgrades one cluster"]
fn a_cluster_from_a_discovery_token_is_upgraded() {
    let service = Server::start(&current());
    admin::put(
        service.socket(),
        "/_etcd/registry/t/_config/size",
        "3".into(),
    )
    .unwrap();
    let flags = [
        format!("--discovery-endpoints={}", service.socket()),
        "--discovery-token=t".into(),
    ];

    let mut cluster = Cluster::unstarted(&previous(), 3);
    discover(&mut cluster, &previous(), &flags);
    upgrade(&mut cluster, &current(), None);
}

#[test]
#[ignore = "slow; CI upgrades one cluster"]
fn a_disk_that_the_previous_release_has_filled_is_freed() {
    for wal in [Wal::Elsewhere, Wal::Beside] {
        for deletes_all in [true, false] {
            let mut sole = Sole::start(&previous(), 64, wal, &[]);
            let mut writer = Writer::new(sole.server.socket());
            writer.add_until_alarm();
            sole.server.kill();
            sole.server.switch_to(&current());
            sole.server.start_without_waiting().expect("a start");

            if deletes_all {
                writer.delete_all();
                sole.add_room_for_a_commit_if_needed();
            } else {
                writer.delete_half();
                sole.add_room_if_needed();
            }
            writer.until_writes_resume();
        }
    }
}
