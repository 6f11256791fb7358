//! No command, join or shutdown stops a working cluster.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::scope;
use std::time::Duration;

use conformance::cluster::disk::Disk;
use conformance::cluster::{Cluster, Plan, TIMEOUT, admin};
use conformance::grpc::{self, Failure, Grpc};
use conformance::programs::{self, Program};
use conformance::server::free_ports;
use conformance::{need, wait};
use proto::error;
use proto::etcdserverpb as pb;

use crate::auto::api_server::ApiServer;
use crate::auto::hosts::Hosts;

const SUITE: &str = "quorum safety";
const SMALL_QUOTA: &str = "--quota-backend-bytes=300000";
const OVER_QUOTA: &str = "exceeds this member's quota";

fn plan(program: Program, members: usize) -> Plan {
    Plan::new(&vec![program; members]).wait_percent(2)
}

#[track_caller]
fn write(cluster: &Cluster, member: usize, bytes: usize) {
    let put = || admin::put(cluster.address(member), "key", vec![1; bytes]);
    admin::persist(TIMEOUT, put).expect("the cluster accepts writes");
}

fn add_voter(through: SocketAddr) -> Result<(), Failure> {
    let [port] = free_ports();
    add_voter_at(through, format!("http://127.0.0.1:{port}"))
}

/// Waits until the strict check passes on each member: only then is a duplicate URL noticed.
fn until_connections_are_healthy(cluster: &Cluster) {
    for through in cluster.addresses() {
        wait::until(TIMEOUT, "healthy connections", || {
            add_voter_at(through, cluster[0].peer_url())
                .is_err_and(|why| why.message().contains("Peer URLs already exists"))
        });
    }
}

fn add_voter_at(through: SocketAddr, url: String) -> Result<(), Failure> {
    let request = pb::MemberAddRequest {
        peer_ur_ls: vec![url],
        is_learner: false,
    };
    admin::call(through, grpc::MEMBER_ADD, &request)
}

fn remove(through: SocketAddr, id: u64) -> Result<(), Failure> {
    admin::call(
        through,
        grpc::MEMBER_REMOVE,
        &pb::MemberRemoveRequest { id },
    )
}

/// Makes the calls at once, and returns the messages of those that fail.
fn refusals(count: usize, call: impl Fn(usize) -> Result<(), Failure> + Sync) -> Vec<String> {
    let call = &call;
    scope(|scope| {
        let calls: Vec<_> = (0..count)
            .map(|number| scope.spawn(move || call(number)))
            .collect();
        let failures = calls
            .into_iter()
            .filter_map(|call| call.join().expect("no panic").err());
        failures.map(|why| why.message().to_owned()).collect()
    })
}

/// Writes through member 0 until the preallocated WAL of `member` is used up.
fn block_log(cluster: &Cluster, member: usize) {
    cluster.fill_disk(member).expect("a full disk");
    wait::until(TIMEOUT, "the WAL is blocked", || {
        write(cluster, 0, 1 << 20);
        cluster
            .log(member)
            .contains("the disk is full: writes wait")
    });
}

fn has_alarm(cluster: &Cluster) -> bool {
    cluster.etcdctl(0, "alarm list").contains("NOSPACE")
}

/// Adds a voter through member 0, without starting it.
fn announce(cluster: &mut Cluster) -> usize {
    let new = cluster.add_unstarted();
    let add = || admin::member_add(cluster.address(0), &cluster[new].peer_url(), false);
    admin::persist(TIMEOUT, add).expect("an addition");
    let all = cluster.initial_cluster();
    cluster[new].set_initial_cluster(&all, "existing");
    new
}

#[test]
fn concurrent_additions_and_removals_through_all_members_keep_the_quorum() {
    let cluster = plan(need!(SUITE, programs::quorate()), 3)
        .start()
        .expect("a cluster");
    cluster.lead(0).expect("a leader");
    until_connections_are_healthy(&cluster);
    let addresses = cluster.addresses();
    let refused = refusals(9, |number| add_voter(addresses[number % 3]));
    assert_eq!(refused, [error::NOT_ENOUGH_STARTED_MEMBERS.text; 7]);
    let mut unstarted = admin::member_list(addresses[0]).expect("a quorum");
    unstarted.retain(|member| member.name.is_empty());
    assert_eq!(unstarted.len(), 2);
    remove(addresses[0], unstarted[0].id).expect("a removal");

    // Three of four voters run, so only one of them may go.
    let ids = [1, 2].map(|member| cluster.id(member).expect("an ID"));
    let refused = refusals(2, |number| remove(addresses[0], ids[number]));
    assert_eq!(refused, [error::NOT_ENOUGH_STARTED_MEMBERS.text]);
    write(&cluster, 0, 1);
}

#[test]
fn no_command_or_shutdown_counts_on_a_voter_with_a_full_disk() {
    let plan = plan(need!(SUITE, programs::quorate()), 3).disk(Disk::Memory(256));
    let mut cluster = need!(SUITE, plan.start());
    cluster.lead(0).expect("a leader");
    let [healthy, full] = [1, 2].map(|member| cluster.id(member).expect("an ID"));
    until_connections_are_healthy(&cluster);
    block_log(&cluster, 2);
    for through in [cluster.address(0), cluster.address(1)] {
        for outcome in [remove(through, healthy), add_voter(through)] {
            assert_eq!(
                outcome.expect_err("a refusal").message(),
                error::UNHEALTHY.text
            );
        }
    }
    let left = cluster.run_with_options(1, "leave", &[]);
    assert!(
        left.code == 1 && format!("{left:?}").contains("would have no quorum"),
        "{left:?}"
    );
    write(&cluster, 0, 1);

    cluster.kill(1);
    cluster.wait_log(0, "peer became inactive");
    cluster.stop(0).expect("a shutdown");
    let transfer = format!(r#""transferee-member-id":"{full:x}""#);
    assert!(!cluster.log(0).contains(&transfer), "{}", cluster.tail(0));

    (0..2).for_each(|member| cluster.start(member).expect("a restart"));
    cluster
        .remove(2, 0)
        .expect("the full member can be removed");
    write(&cluster, 0, 1);
}

#[test]
fn a_learner_with_a_full_disk_is_not_promoted() {
    let quorate = need!(SUITE, programs::quorate());
    let mut cluster = need!(
        SUITE,
        plan(quorate.clone(), 1).disk(Disk::Memory(256)).start()
    );
    // With these, the learner keeps 90% of the log.
    (0..100).for_each(|_| write(&cluster, 0, 1));
    let learner = cluster.add(&quorate, true, 0).expect("a learner");
    cluster.wait_in_step(learner, 0).expect("it catches up");
    let id = cluster.id(learner).expect("an ID");
    block_log(&cluster, learner);
    let refusal = admin::member_promote(cluster.address(0), id).expect_err("a refusal");
    assert_eq!(refusal.message(), error::LEARNER_NOT_READY.text);
    write(&cluster, 0, 1);
    cluster.free_disk(learner).expect("free space");
    cluster.promote(learner, 0).expect("a promotion");
}

#[test]
fn a_surplus_pod_drains_its_clients_and_votes_until_a_full_disk_has_room() {
    let plan = plan(need!(SUITE, programs::quorate()), 3).disk(Disk::Memory(256));
    let mut pods = Hosts::with_plan(plan, 0..3);
    let api = ApiServer::start(&mut pods);
    api.scale(3);
    pods.start(0..3);
    pods.verify(3);
    pods.cluster.lead(0).expect("a leader");
    block_log(&pods.cluster, 1);
    api.scale(2);
    pods.terminate(2..3);
    pods.await_log(2, "running until this member is removed");
    assert!(
        std::net::TcpStream::connect(pods.cluster.address(2)).is_err(),
        "it accepts clients"
    );
    wait::until(TIMEOUT, "the leader waits", || {
        (0..3).any(|pod| pods.cluster.log(pod).contains("would have no quorum"))
    });
    write(&pods.cluster, 0, 1);
    pods.cluster.free_disk(1).expect("free space");
    pods.await_exit(2..3);
    write(&pods.cluster, 0, 1);
    assert_eq!(
        admin::member_list(pods.cluster.address(0))
            .expect("a quorum")
            .len(),
        2
    );
}

#[test]
fn a_removed_member_fails_its_open_calls_instead_of_letting_them_hang() {
    let mut cluster = plan(need!(SUITE, programs::quorate()), 3)
        .start()
        .expect("a cluster");
    cluster.lead(0).expect("a leader");

    grpc::block_on(async {
        let client = Grpc::connect(cluster.address(2))
            .await
            .expect("a connection");
        let mut calls = Vec::new();
        for _ in 0..8 {
            calls.push(client.open(grpc::PUT).await.expect("a stream"));
        }
        // A response on the same connection shows that the member has seen those streams.
        client.put("key", "value").await.expect("a write");

        // The member reads the requests only after its removal, so none of them can commit.
        cluster.pause(2).expect("a pause");
        let request = grpc::put_request("key", "late");
        for call in &mut calls {
            call.send(&request).await.expect("a request");
            call.close_sending().expect("its end");
        }
        tokio::task::block_in_place(|| {
            cluster.remove(2, 0).expect("a removal");
            write(&cluster, 0, 1);
        });
        cluster.resume(2).expect("it continues");

        for mut call in calls {
            let failure = call.next::<pb::PutResponse>().await.expect_err("no commit");
            assert_eq!(failure.message(), error::STOPPED.text);
        }
    });
}

#[test]
fn an_automatic_learner_with_a_small_quota_stops_before_its_promotion() {
    let mut hosts = Hosts::new(need!(SUITE, programs::quorate()), 0..1);
    hosts.start(0..1);
    (0..3).for_each(|_| write(&hosts.cluster, 0, 200_000));
    hosts.listed = 0..2;
    hosts.flags = vec![SMALL_QUOTA.to_owned()];
    hosts.start(1..2);
    wait::until(TIMEOUT, "the learner stops", || {
        assert!(!has_alarm(&hosts.cluster));
        hosts.cluster.has_ended(1)
    });
    assert_eq!(hosts.cluster.wait_end(1), Ok(1));
    hosts.cluster.wait_log(1, OVER_QUOTA);
    write(&hosts.cluster, 0, 1);
    hosts.flags.clear();
    hosts.start(1..2);
    hosts.await_ready(1..2);
}

#[test]
fn a_new_voter_with_a_small_quota_raises_no_alarm_and_stops_once_it_can_be_spared() {
    let mut cluster = plan(need!(SUITE, programs::quorate()), 1)
        .start()
        .expect("a cluster");
    (0..3).for_each(|_| write(&cluster, 0, 200_000));
    let small = announce(&mut cluster);
    cluster.start_with(small, &[SMALL_QUOTA]);
    cluster.wait_log(small, "the quorum needs this member");
    let marker = cluster.data_dir(small).join("member/over-quota");
    assert_eq!(std::fs::read(&marker).expect("a marker"), b"1\n");
    cluster.stop(small).expect("a shutdown");
    cluster.start_with(small, &[SMALL_QUOTA]);
    cluster.wait_ready(small).expect("a restart");
    let refusal = admin::put(cluster.address(small), "key", Vec::new()).expect_err("no room");
    assert_eq!(refusal.message(), error::NO_SPACE.text);
    write(&cluster, 0, 1);

    let third = announce(&mut cluster);
    cluster.start(third).expect("a start");
    assert_eq!(cluster.wait_end(small), Ok(1));
    write(&cluster, 0, 1);
    assert!(!has_alarm(&cluster));

    // Once the data has fitted, its quota applies as any other voter's does.
    cluster.start_with(small, &["--quota-backend-bytes=1500000"]);
    wait::until(TIMEOUT, "the marker is removed", || !marker.exists());
    wait::until(TIMEOUT, "an alarm", || {
        let _ = admin::put(cluster.address(0), "key", vec![1; 500_000]);
        has_alarm(&cluster)
    });
}

#[test]
#[ignore = "waits for a stalled disk"]
fn a_stalled_data_disk_does_not_make_a_small_quota_acceptable() {
    let mut cluster = plan(need!(SUITE, programs::quorate()), 1)
        .start()
        .expect("a cluster");
    (0..3).for_each(|_| write(&cluster, 0, 200_000));
    let small = announce(&mut cluster);

    let is_stalled = Arc::new(AtomicBool::new(false));
    let stalls = is_stalled.clone();
    let delay = move |call: &slow_syncs::Call| {
        let is_store = call
            .path()
            .unwrap_or_default()
            .iter()
            .any(|part| part == "store");
        if is_store && stalls.load(Ordering::Relaxed) {
            TIMEOUT
        } else {
            Duration::ZERO
        }
    };
    slow_syncs::with(delay, || cluster.start_with(small, &[SMALL_QUOTA])).expect("a filter");
    cluster.wait_log(small, "the quorum needs this member");

    // The quota is suspended several seconds before this report.
    is_stalled.store(true, Ordering::Relaxed);
    cluster.wait_log(small, "the disk of the data directory is stalled");
    assert!(cluster.data_dir(small).join("member/over-quota").exists());
}
