//! The membership follows the replica count of a StatefulSet, and nothing else.

use std::process::Command;

use conformance::cluster::admin;
use conformance::programs::{self, Program};
use conformance::{need, process, wait};

use super::SUITE;
use super::api_server::ApiServer;
use super::hosts::{Hosts, LIMIT};

pub fn three_pods(quorate: Program) -> (Hosts, ApiServer, Vec<u64>) {
    let mut pods = Hosts::new(quorate, 0..5);
    let api = ApiServer::start(&mut pods);
    api.respond(403, "{}");
    pods.start(0..3);
    pods.await_reason(0, "get statefulsets/scale");
    api.scale(3);
    let ids = pods.verify(3);
    (pods, api, ids)
}

#[test]
fn scaling_from_3_to_5_to_1_to_3_keeps_all_writes_and_all_old_volumes() {
    let (mut pods, api, old) = three_pods(need!(SUITE, programs::quorate()));
    pods.start(3..5);
    pods.await_reason(4, "beyond the StatefulSet's replica count");
    api.scale(5);
    assert_eq!(pods.verify(5)[..3], old);

    // These two miss their removal, and were a majority of the first three.
    pods.kill(1..3);
    api.scale(1);
    pods.terminate(3..5);
    pods.await_exit(3..5);
    assert_eq!(pods.verify(1), old[..1]);

    pods.kill(0..1);
    api.scale(3);
    pods.start(1..3);
    pods.await_log(1, "serving peer traffic");
    pods.await_log(2, "serving peer traffic");
    assert!(admin::put(pods.cluster.address(1), "stale", Vec::new()).is_err());
    pods.start(0..1);
    let new = pods.verify(3);
    for pod in 1..3 {
        assert_ne!(new[pod], old[pod]);
        assert!(
            pods.cluster
                .data_dir(pod)
                .join("aside.1/member/wal")
                .exists()
        );
    }
}

#[test]
fn restarts_zero_replicas_and_api_errors_never_change_the_membership() {
    let (mut pods, api, ids) = three_pods(need!(SUITE, programs::quorate()));
    for (status, body) in [(200, r#"{"spec":{}}"#), (404, r#"{"spec":{"replicas":1}}"#)] {
        api.respond(status, body);
        api.await_poll();
        pods.terminate(0..3);
        pods.await_exit(0..3);
        pods.start(0..3);
        assert_eq!(pods.verify(3), ids);
    }
    api.respond(503, "");
    pods.wipe(0..1);
    pods.start(0..1);
    assert_eq!(pods.verify(3)[1..], ids[1..]);
}

#[test]
fn a_scale_down_waits_for_the_remaining_pod_and_old_volumes_prevent_a_bootstrap() {
    let (mut pods, api, ids) = three_pods(need!(SUITE, programs::quorate()));
    pods.wipe(0..1);
    api.scale(1);
    pods.terminate(1..3);
    wait::until(LIMIT, "the leader waits", || {
        (1..3).any(|pod| {
            pods.cluster[pod]
                .last_log()
                .contains("would have no quorum")
        })
    });
    pods.start(0..1);
    pods.await_exit(1..3);
    // The last voter crashes before any further write.
    pods.kill(0..1);
    pods.start(0..1);
    assert_ne!(pods.verify(1), ids[..1]);

    let copies = (1..=8).map(|number| pods.cluster.data_dir(1).join(format!("aside.{number}")));
    copies.for_each(|dir| std::fs::create_dir(dir).expect("a directory"));
    api.scale(2);
    pods.start(1..2);
    pods.await_reason(1, "exec db-1 -- quorate clean --yes");
    pods.wipe(0..1);
    pods.start(0..1);
    pods.await_reason(0, "has old data");
    assert!(pods.cluster.data_dir(1).join("member").exists());
}

#[test]
fn the_empty_pods_of_an_old_statefulset_wait_until_it_is_created_again() {
    let mut pods = Hosts::new(need!(SUITE, programs::quorate()), 0..5);
    let api = ApiServer::start(&mut pods);
    let set_age = |minutes: u32| {
        let ago = format!("--date={minutes} minutes ago");
        let date = process::run(Command::new("date").args(["-u", &ago, "+%FT%TZ"]));
        let created = date.out.trim();
        let metadata = format!(r#""metadata":{{"creationTimestamp":"{created}"}}"#);
        api.respond(200, &format!(r#"{{{metadata},"spec":{{"replicas":3}}}}"#));
    };

    set_age(61);
    pods.start(0..3);
    pods.await_reason(0, "kubectl delete statefulset db");
    assert!(!pods.cluster.data_dir(0).join("member").exists());
    set_age(50);
    let ids = pods.verify(3);

    // The age does not keep a pod from replacing its member.
    set_age(61);
    pods.wipe(0..1);
    pods.start(0..1);
    assert_eq!(pods.verify(3)[1..], ids[1..]);
}

#[test]
fn a_pod_that_is_lost_as_a_learner_does_not_block_a_replacement() {
    let (mut pods, api, _) = three_pods(need!(SUITE, programs::quorate()));
    api.scale(4);
    api.await_poll();
    let add = || admin::member_add(pods.cluster.address(0), &pods.cluster[3].peer_url(), true);
    admin::persist(LIMIT, add).expect("a learner");
    pods.wipe(1..2);
    pods.start(1..2);
    pods.await_reason(1, "is still a learner");
    pods.verify(3);
}
