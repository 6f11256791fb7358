//! Some members return to older copies of their directories, while another keeps running.

use std::path::PathBuf;
use std::process::Command;

use conformance::cluster::{Cluster, Parameters, Plan, TIMEOUT, admin};
use conformance::wait;

fn put(cluster: &Cluster, value: &str) {
    let put = || admin::put(cluster.address(0), "k", value.into());
    admin::persist(TIMEOUT, put).expect("a write");
}

fn assert_reads(cluster: &Cluster, member: usize, value: &'static str) {
    let read = admin::persist(TIMEOUT, || admin::get(cluster.address(member), "k"));
    assert_eq!(read.expect("a read"), Some(value.into()));
}

fn copy_of(cluster: &Cluster, member: usize) -> PathBuf {
    cluster.data_dir(member).with_extension("copy")
}

fn copy(cluster: &Cluster, member: usize) {
    let paths = [cluster.data_dir(member), copy_of(cluster, member)];
    let copied = Command::new("cp").arg("-a").args(paths).status();
    assert!(copied.expect("cp starts").success());
}

fn copy_while_paused(cluster: &Cluster, member: usize) {
    cluster.pause(member).expect("it pauses");
    copy(cluster, member);
    cluster.resume(member).expect("it resumes");
}

/// Restores the copies of the members before `survivor`. Only the survivor may stop.
fn roll_back(cluster: &mut Cluster, survivor: usize) {
    for _ in 0..100 {
        put(cluster, "lost");
    }
    assert_reads(cluster, survivor, "lost");
    let term = |cluster: &Cluster, member| {
        admin::status(cluster.address(member))
            .expect("a status")
            .raft_term
    };
    let survivor_term = term(cluster, survivor);
    cluster.pause(survivor).expect("it pauses");
    for member in 0..survivor {
        cluster.kill(member);
        cluster.wipe(member).expect("its data is removed");
        std::fs::rename(copy_of(cluster, member), cluster.data_dir(member)).expect("restored");
    }
    for member in 0..survivor {
        cluster.start(member).expect("it starts");
    }
    put(cluster, "new");
    // With a higher term, the survivor would lead.
    while survivor > 1 && term(cluster, 0) < survivor_term {
        let leader = admin::status(cluster.address(0)).expect("a status").leader;
        let leader = usize::from(leader != cluster.id_by(0, 0).expect("an ID"));
        cluster.kill(leader);
        cluster.start_again(leader).expect("it serves");
    }

    cluster.resume(survivor).expect("it resumes");
    wait::until(TIMEOUT, "the diverged member stops", || {
        let read = admin::get(cluster.address(survivor), "k");
        assert!(read.is_err(), "a stale read: {read:?}");
        cluster.has_ended(survivor)
    });
    cluster.wait_log(survivor, "has diverged from its cluster");
    cluster.kill(0);
    cluster.start_again(0).expect("it is not fenced");
    assert_reads(cluster, 0, "new");
}

fn voter_and_replica() -> Cluster {
    let parameters = Parameters {
        read_replicas: 1,
        ..Parameters::plain(1)
    };
    Plan::with(parameters).start().expect("a cluster")
}

fn three_with_copies_of_two() -> Cluster {
    let cluster = Plan::with(Parameters::plain(3)).start().expect("a cluster");
    cluster.lead(0).expect("a transfer");
    for member in 0..2 {
        put(&cluster, "kept");
        assert_reads(&cluster, member, "kept");
    }
    for member in 0..2 {
        copy_while_paused(&cluster, member);
    }
    cluster
}

#[test]
fn a_voter_stops_when_the_other_two_were_rolled_back() {
    roll_back(&mut three_with_copies_of_two(), 2);
}

#[test]
fn a_read_replica_stops_when_its_voter_was_rolled_back() {
    let mut cluster = voter_and_replica();
    copy_while_paused(&cluster, 0);
    roll_back(&mut cluster, 1);
}

#[test]
fn a_read_replica_stops_when_its_voter_uses_a_term_twice() {
    let mut cluster = voter_and_replica();
    cluster.stop(0).expect("it stops");
    copy(&cluster, 0);
    cluster.start_again(0).expect("it serves");
    roll_back(&mut cluster, 1);
}

/// The other two elect a leader of their own in the survivor's term.
#[test]
fn a_leader_stops_when_the_other_two_were_rolled_back_to_before_its_election() {
    let mut cluster = three_with_copies_of_two();
    cluster.lead(2).expect("a transfer");
    roll_back(&mut cluster, 2);
}
