//! Tests whole members on disks in memory. Every effect is carried out at once, in order, and the
//! test moves the time. The simulator tests faults; these tests state what must hold without them.

mod bit_rot;
mod costs;
mod duties;
mod failover;
mod founding;
mod harness;
mod lagging;
mod outpaced;
mod pauses;
mod restarts;
mod stalls;
mod wal_upkeep;
mod watch_history;

use std::sync::Arc;

use prost::Message as _;
use proto::error;
use proto::etcdserverpb as pb;
use proto::raftpb;
use replica::boot::{self, Params};
use replica::lost_log::PriorMembership;
use replica::snapshots::Outgoing;
use replica::{Effect, Input, MemberId, Now, Reply, Request, Ticket, housekeeping};
use storage::disk::{Disk, MemDisk};

use harness::*;

#[test]
fn a_single_member_serves_without_waiting_for_a_tick() {
    let disk = MemDisk::new();
    let mut cluster = Cluster::new(&[disk], 1);
    cluster.settle();
    assert_eq!(cluster.leader(), Some(1));
    assert_eq!(cluster.put(1, "a", "1", 0), 2);
    assert_eq!(cluster.get(1, "a").as_deref(), Some("1"));
    assert!(cluster.nodes[&1].replica.status().reads_are_local);
}

#[test]
fn a_member_publishes_itself_and_the_cluster_gets_a_version() {
    let mut cluster = Cluster::new(&[MemDisk::new()], 1);
    cluster.settle();
    cluster.tick(2);
    let view = &cluster.nodes[&1].view;
    let member = view.members().get(1).expect("a member");
    assert_eq!((member.name.as_str(), member.client_urls.len()), ("m1", 1));
    assert!(view.cluster_version().version.is_some());
}

#[test]
fn what_was_acknowledged_is_there_after_a_restart_without_warning() {
    let disk = MemDisk::new();
    let mut cluster = Cluster::new(std::slice::from_ref(&disk), 1);
    cluster.settle();
    for n in 0..500 {
        cluster.put(1, &format!("k{}", n % 50), &n.to_string(), 0);
        if n % 100 == 0 {
            cluster.tick(11);
        }
    }
    let revision = cluster.nodes[&1].view.revision();
    drop(cluster);
    let mut again = Cluster::new(&[disk], 2);
    again.settle();
    assert_eq!(again.nodes[&1].view.revision(), revision);
    assert_eq!(again.get(1, "k49").as_deref(), Some("499"));
    assert_eq!(again.put(1, "more", "x", 0), revision + 1);
}

#[test]
fn a_log_that_ends_before_the_store_is_a_fault_also_for_a_new_cluster() {
    let disk = MemDisk::new();
    let mut cluster = Cluster::new(std::slice::from_ref(&disk), 1);
    cluster.settle();
    cluster.put(1, "a", "1", 0);
    cluster.tick(11);
    drop(cluster);
    let old = params(1, 1, 2);
    let dir = old.layout.wal_dir();
    for name in disk.list(&dir).expect("a directory") {
        disk.remove(&dir.join(name)).expect("a file");
    }
    storage::wal::Wal::create(Arc::new(disk.clone()), &dir, old.wal, old.identity).expect("a log");
    for force_new_cluster in [false, true] {
        let params = Params {
            force_new_cluster,
            ..params(1, 1, 2)
        };
        let fault = boot::start(Arc::new(disk.clone()), params).err();
        let fault = fault.expect("no start").to_string();
        assert!(fault.contains("but the store has applied"), "{fault}");
    }
}

#[test]
fn three_members_agree_and_any_of_them_takes_writes() {
    let disks = [MemDisk::new(), MemDisk::new(), MemDisk::new()];
    let mut cluster = Cluster::new(&disks, 1);
    let leader = cluster.elect();
    let follower = leader % 3 + 1;
    cluster.put(leader, "a", "1", 0);
    cluster.put(follower, "b", "2", 0);
    cluster.tick(2);
    let hashes: Vec<u32> = cluster
        .nodes
        .values()
        .map(|node| node.view.hash_kv(0).expect("hash").hash)
        .collect();
    assert!(hashes.iter().all(|hash| *hash == hashes[0]), "{hashes:?}");
    assert_eq!(cluster.get(follower, "a").as_deref(), Some("1"));
    assert!(matches!(
        cluster.ask(follower, Request::ReadBarrier),
        Ok(Reply::ReadReady)
    ));
}

#[test]
fn the_leadership_moves_on_request() {
    let (mut cluster, leader) = three_with_a_write();
    let target = leader % 3 + 1;
    assert!(matches!(
        cluster.ask(
            leader,
            Request::MoveLeader {
                target: MemberId(target)
            }
        ),
        Ok(Reply::LeaderMoved)
    ));
    assert_eq!(cluster.leader(), Some(target));
    cluster.put(target, "a", "2", 0);
}

#[test]
fn members_do_not_wait_for_a_leader_whose_process_has_ended() {
    let (mut cluster, gone) = three_with_a_write();
    cluster.nodes.remove(&gone);
    for node in cluster.nodes.values_mut() {
        node.inbox.push_back(Input::PeerGone(MemberId(gone)));
    }
    let waited = (0..50).find(|_| {
        cluster.tick(1);
        cluster.leader().is_some()
    });
    // The random timeout is one to two election timeouts long. The report replaces the first of
    // them.
    assert!(waited.expect("a new leader") < ELECTION_TICKS, "{waited:?}");
    let leader = cluster.elect();
    cluster.put(leader, "a", "2", 0);
}

#[test]
fn a_leader_that_is_wrongly_called_gone_keeps_its_term() {
    let (mut cluster, leader) = three_with_a_write();
    let term = cluster.nodes[&leader].replica.status().term;
    for _ in 0..10 {
        let misled = leader % 3 + 1;
        let node = cluster.nodes.get_mut(&misled).expect("a member");
        node.inbox.push_back(Input::PeerGone(MemberId(leader)));
        cluster.tick(3);
    }
    assert_eq!(cluster.leader(), Some(leader));
    assert_eq!(cluster.nodes[&leader].replica.status().term, term);
}

#[test]
fn a_lease_expires_with_its_keys_and_not_while_it_is_kept_alive() {
    let mut cluster = Cluster::new(&[MemDisk::new()], 1);
    cluster.settle();
    let grant = pb::LeaseGrantRequest { id: 7, ttl: 3 };
    cluster.propose(
        1,
        pb::InternalRaftRequest {
            lease_grant: Some(grant),
            ..Default::default()
        },
    );
    cluster.put(1, "a", "1", 7);
    for _ in 0..5 {
        cluster.tick(20);
        assert!(matches!(
            cluster.ask(1, Request::LeaseRenew { id: 7 }),
            Ok(Reply::LeaseRenewed { ttl_s: Some(3) })
        ));
    }
    cluster.tick(29);
    assert!(cluster.get(1, "a").is_some());
    cluster.tick(4);
    assert!(cluster.get(1, "a").is_none());
    assert!(matches!(
        cluster.ask(1, Request::LeaseRenew { id: 7 }),
        Ok(Reply::LeaseRenewed { ttl_s: None })
    ));
}

#[test]
fn the_log_is_cut_only_behind_a_checkpoint_and_a_restart_finds_the_rest() {
    let disk = MemDisk::new();
    let mut cluster = Cluster::new(std::slice::from_ref(&disk), 1);
    cluster.settle();
    for n in 0..2_000 {
        cluster.put(1, "k", &format!("{n:0200}"), 0);
        if n % 50 == 0 {
            cluster.tick(11);
        }
    }
    drop(cluster);
    let names = disk.list("data/member/wal".as_ref()).expect("lists");
    assert!(names.len() < 8, "segments are recycled: {names:?}");
    let again = Cluster::new(&[disk], 2);
    assert_eq!(again.nodes[&1].view.members().list().len(), 1);
}

/// Three members. The third one lacks more entries than the others have kept.
fn with_one_behind() -> (Cluster, [MemDisk; 3], u64) {
    let disks = [MemDisk::new(), MemDisk::new(), MemDisk::new()];
    let mut cluster = Cluster::new(&disks, 1);
    cluster.elect();
    cluster.tick(3);
    cluster.nodes.remove(&3);
    let leader = cluster.elect();
    cluster.tick(30);
    let leader = cluster.leader().unwrap_or(leader);
    for n in 0..60 {
        cluster.put(leader, &format!("k{}", n % 7), &"v".repeat(300), 0);
        cluster.tick(1);
    }
    (cluster, disks, leader)
}

#[test]
fn a_member_that_fell_behind_is_brought_back_by_a_snapshot() {
    let (mut cluster, disks, leader) = with_one_behind();
    let behind = open(&disks[2], 3, 3, 2);
    let before = behind.view.applied().0;
    cluster.nodes.insert(3, behind);
    cluster.tick(20);
    let (there, here) = (cluster.nodes[&leader].view.clone(), &cluster.nodes[&3].view);
    assert!(
        here.applied().0 > before + 60,
        "not from the log: it is cut"
    );
    assert_eq!(here.applied(), there.applied());
    assert_eq!(here.hash().expect("sound"), there.hash().expect("sound"));
    // The member continues from the snapshot, also after a restart, and as leader.
    cluster.put(leader, "k1", "after", 0);
    assert_eq!(cluster.get(3, "k1").as_deref(), Some("after"));
    cluster.nodes.remove(&3);
    cluster.nodes.insert(3, open(&disks[2], 3, 3, 3));
    cluster.tick(20);
    let leader = cluster.elect();
    let moved = cluster.ask(
        leader,
        Request::MoveLeader {
            target: MemberId(3),
        },
    );
    assert!(
        leader == 3 || matches!(moved, Ok(Reply::LeaderMoved)),
        "{moved:?}"
    );
    cluster.put(3, "k2", "led", 0);
    assert_eq!(cluster.get(1, "k2").as_deref(), Some("led"));
}

/// The snapshot that the leader would send to the third member now.
fn outgoing(cluster: &Cluster, leader: u64) -> Outgoing {
    let leading = &cluster.nodes[&leader];
    let message = raftpb::Message {
        r#type: Some(raftpb::MessageType::MsgSnap as i32),
        to: Some(3),
        from: Some(leader),
        term: Some(leading.replica.status().term),
        snapshot: Some(raftpb::Snapshot::default()),
        ..Default::default()
    };
    Outgoing::new(leading.view.clone(), message)
}

/// Receives and installs a snapshot step by step, until the disk refuses; the member is then dead.
/// True if the disk never refused.
fn is_installed(node: &mut Node, now: Now, mut outgoing: Outgoing) -> bool {
    let Ok(Some(mut incoming)) = node.scheduler.receive(outgoing.message().clone()) else {
        return false;
    };
    let mut is_taken = true;
    while outgoing
        .rows(1_000, |bucket, key, value| {
            let value = value.to_vec().into();
            is_taken = is_taken && incoming.row(bucket, key, value).is_ok();
        })
        .expect("readable")
    {
        if !is_taken {
            return false;
        }
    }
    let Ok((received, message)) = incoming.finish(outgoing.count()) else {
        return false;
    };
    let mut effects = Vec::new();
    let received_input = Input::SnapshotReceived(Box::new(message));
    node.replica.step(now, [received_input], &mut effects);
    let is_wanted = |effect: &Effect| matches!(effect, Effect::InstallSnapshot);
    assert!(effects.iter().any(is_wanted), "{effects:?}");
    let received = housekeeping::Input::Received(Box::new(received));
    if !node.own(vec![received, housekeeping::Input::Install]) {
        return false;
    }
    effects.clear();
    node.replica.step(now, node.inbox.drain(..), &mut effects);
    for effect in effects {
        let Effect::Persist(job) = effect else {
            continue;
        };
        let Ok(Some(done)) = node.log.run([job]) else {
            return false;
        };
        let persisted = Input::Persisted {
            number: done.number,
        };
        node.replica.step(now, [persisted], &mut Vec::new());
    }
    true
}

/// The power may fail at every operation of the disk. The next start finds either the old state or
/// the complete new one, and the member rejoins the others from both. This includes a crash when
/// the catalog already names the new store and the log has not restarted.
#[test]
fn a_crash_anywhere_in_an_installation_leaves_one_state_or_the_other() {
    let mut seen = (0, 0);
    for operations in 0.. {
        assert!(operations < 1_000, "the installation never ends");
        for style in 0..3 {
            let (mut cluster, disks, leader) = with_one_behind();
            let mut node = open(&disks[2], 3, 3, 2);
            let before = node.view.applied().0;
            let outgoing = outgoing(&cluster, leader);
            let after = cluster.nodes[&leader].view.applied().0;
            disks[2].faults(|faults| faults.operations_left = Some(operations));
            let is_done = is_installed(&mut node, cluster.now, outgoing);
            drop(node);
            let mut dice = operations;
            disks[2].crash(&mut |options| match style {
                0 => 0,
                1 => options - 1,
                _ => {
                    dice = dice.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                    (dice >> 33) as usize % options
                }
            });
            let node = open(&disks[2], 3, 3, 3);
            let found = node.view.applied().0;
            assert!(
                found == after || (found == before && !is_done),
                "entry {found} after a crash {operations} operations into an installation of {after} over {before}"
            );
            seen.0 += u64::from(found == before);
            seen.1 += u64::from(found == after && !is_done);
            cluster.nodes.insert(3, node);
            cluster.put(leader, "k1", "after", 0);
            cluster.tick(20);
            assert_eq!(cluster.get(3, "k1").as_deref(), Some("after"));
            if is_done && style == 2 {
                assert!(seen.0 > 0 && seen.1 > 0, "not both were met: {seen:?}");
                return;
            }
        }
    }
}

#[test]
fn a_learner_joins_empty_catches_up_and_is_promoted_then_not_before() {
    use raftpb::ConfChangeType::{ConfChangeAddLearnerNode as Learner, ConfChangeAddNode as Voter};
    let (mut cluster, disks, leader) = with_one_behind();
    let other = 3 - leader;
    let added = cluster.change(leader, Learner, 4, false).expect("added");
    assert_eq!(added.len(), 4);
    let again = cluster.change(leader, Learner, 5, false);
    assert_eq!(again, Err(error::TOO_MANY_LEARNERS.text));
    // The learner lags as long as it has not started.
    let early = cluster.change(leader, Voter, 4, true);
    assert_eq!(early, Err(error::LEARNER_NOT_READY.text));
    let elsewhere = cluster.change(other, Voter, 4, true);
    assert_eq!(elsewhere, Err(error::NOT_LEADER.text));
    let unknown = cluster.change(leader, Voter, 9, true);
    assert_eq!(unknown, Err(error::MEMBER_NOT_FOUND.text));

    let disk = MemDisk::new();
    cluster.nodes.insert(4, open(&disk, 4, 0, 2));
    cluster.tick(20);
    assert_eq!(
        cluster.nodes[&4].view.applied(),
        cluster.nodes[&leader].view.applied()
    );
    assert!(cluster.nodes[&4].replica.status().is_learner);
    let promoted = cluster.change(leader, Voter, 4, true).expect("in sync");
    assert!(promoted.iter().all(|member| !member.is_learner));
    let twice = cluster.change(leader, Voter, 4, true);
    assert_eq!(twice, Err(error::MEMBER_NOT_LEARNER.text));
    // Its vote counts: three of four are a quorum, and the third founder is still down.
    cluster.put(leader, "k1", "four", 0);
    cluster.nodes.remove(&4);
    cluster.nodes.insert(4, open(&disk, 4, 0, 3));
    cluster.tick(5);
    cluster.nodes.insert(3, open(&disks[2], 3, 3, 2));
    cluster.tick(20);
    for id in 1..=4 {
        assert_eq!(
            cluster.get(id, "k1").as_deref(),
            Some("four"),
            "member {id}"
        );
    }
}

#[test]
fn a_removed_member_stops_and_does_not_start_again_and_the_others_go_on() {
    use raftpb::ConfChangeType::ConfChangeRemoveNode as Remove;
    let disks = [MemDisk::new(), MemDisk::new(), MemDisk::new()];
    let mut cluster = Cluster::new(&disks, 1);
    // Remove the leader. It has to stay until the others know that.
    let leader = cluster.elect();
    cluster.tick(12);
    let left = cluster
        .change(leader, Remove, leader, false)
        .expect("removed");
    assert_eq!(left.len(), 2);
    cluster.tick(5);
    assert!(!cluster.nodes[&leader].is_removed, "not at once");
    cluster.tick(20);
    let gone = cluster.nodes.remove(&leader).expect("a member");
    assert!(gone.is_removed);
    drop(gone);
    let disk: Arc<dyn Disk> = Arc::new(disks[leader as usize - 1].clone());
    let refused = boot::start(disk, params(leader, 3, 2)).err();
    let why = refused.map(|fault| fault.to_string()).unwrap_or_default();
    assert!(
        why.contains("permanently removed from the cluster"),
        "{why}"
    );
    let next = (0..50)
        .find_map(|_| {
            cluster.tick(1);
            cluster.leader()
        })
        .expect("two of two lead on");
    cluster.put(next, "a", "two", 0);
    let again = cluster.change(next, Remove, leader, false);
    assert_eq!(again, Err(error::MEMBER_NOT_FOUND.text));
}

/// In etcd the leader's heartbeat causes a panic (#20269, #3504).
#[test]
#[should_panic(expected = "but its log ends at entry 3: its data directory was emptied")]
fn a_member_that_comes_back_with_an_empty_disk_is_told_what_to_do() {
    let disks = [MemDisk::new(), MemDisk::new(), MemDisk::new()];
    let mut cluster = Cluster::new(&disks, 1);
    let leader = cluster.elect();
    let wiped = if leader == 3 { 2 } else { 3 };
    cluster.put(leader, "a", "1", 0);
    cluster.tick(3);
    cluster.nodes.remove(&wiped);
    cluster
        .nodes
        .insert(wiped, open(&MemDisk::new(), wiped, 3, 2));
    cluster.tick(20);
}

/// Two members of three with some history. The third one starts after that, and knows nothing.
fn with_a_late_one() -> (Cluster, u64) {
    let disks = [MemDisk::new(), MemDisk::new(), MemDisk::new()];
    let mut cluster = Cluster::new(&disks, 1);
    cluster.nodes.remove(&3);
    let leader = cluster.elect();
    cluster.tick(3);
    cluster.put(leader, "a", "1", 0);
    let params = Params {
        past: PriorMembership::Unknown,
        ..params(3, 3, 2)
    };
    cluster.nodes.insert(3, open_with(&MemDisk::new(), params));
    (cluster, leader)
}

#[test]
fn a_member_with_an_empty_log_asks_before_it_answers_anybody_with_a_past() {
    let (mut cluster, leader) = with_a_late_one();
    cluster.tick(30);
    let here = cluster.nodes[&3].replica.status();
    assert_eq!((here.leader, here.committed), (0, 3), "it has heard nobody");
    assert!(cluster.asked_past.contains(&3));
    assert!(
        cluster.asked_past.len() <= 4,
        "once a second: {:?}",
        cluster.asked_past
    );
    // First too few members have answered. Then enough have, and the member is new.
    for past in [PriorMembership::Unknown, PriorMembership::Nothing] {
        let node = cluster.nodes.get_mut(&3).expect("a member");
        node.inbox.push_back(Input::PriorMembership(past));
        cluster.tick(20);
        let knows = cluster.get(3, "a").is_some();
        assert_eq!(knows, past == PriorMembership::Nothing);
    }
    assert_eq!(cluster.leader(), Some(leader));
}

#[test]
#[should_panic(expected = "this member (3) has started before")]
fn a_member_that_has_lost_its_disk_stops_when_it_hears_of_its_past() {
    let (mut cluster, _) = with_a_late_one();
    let node = cluster.nodes.get_mut(&3).expect("a member");
    node.inbox
        .push_back(Input::PriorMembership(PriorMembership::Started));
    cluster.tick(1);
}

#[test]
fn a_member_that_has_lost_its_disk_does_not_start_if_it_is_known_before() {
    let disk = MemDisk::new();
    let params = Params {
        past: PriorMembership::Started,
        ..params(3, 3, 2)
    };
    let Err(refused) = boot::start(Arc::new(disk.clone()), params) else {
        panic!("it has a past")
    };
    assert_eq!(
        refused.diagnosis(),
        Some(storage::fault::Diagnosis::LogLost)
    );
    assert!(!disk.exists("data/member".as_ref()).expect("works"));
}

/// etcd #5317: if a snapshot takes longer than the log is kept, the follower then needs the next
/// snapshot, and so on.
#[test]
fn what_is_written_while_a_snapshot_travels_needs_no_second_one() {
    let (mut cluster, disks, leader) = with_one_behind();
    cluster.held = Some(Vec::new());
    cluster.nodes.insert(3, open(&disks[2], 3, 3, 2));
    cluster.tick(5);
    assert_eq!(cluster.snapshots_sent, 1);
    let write = |cluster: &mut Cluster, count: u64| {
        for n in 0..count {
            cluster.put(leader, &format!("k{n}"), &"w".repeat(300), 0);
            cluster.tick(1);
        }
    };
    // More than the log keeps (4 KiB), over several checkpoints.
    write(&mut cluster, 40);
    let (from, mut outgoing) = cluster.held.take().expect("held").remove(0);
    cluster.deliver_snapshot(from, 3, &mut outgoing);
    cluster.settle();
    // The member has the snapshot, but not yet the entries after it.
    cluster.deaf = Some(3);
    write(&mut cluster, 8);
    cluster.deaf = None;
    cluster.tick(20);
    let (there, here) = (&cluster.nodes[&leader].view, &cluster.nodes[&3].view);
    assert_eq!(here.applied(), there.applied());
    assert_eq!(cluster.snapshots_sent, 1, "it needed another one");
}

/// Proposals that raft would drop during a leadership transfer go to the next leader.
#[test]
fn a_write_during_a_transfer_waits_for_the_new_leader() {
    let disks = [MemDisk::new(), MemDisk::new(), MemDisk::new()];
    let mut cluster = Cluster::new(&disks, 1);
    let leader = cluster.elect();
    cluster.tick(3);
    let target = leader % 3 + 1;
    // The target has not answered yet when the write arrives.
    cluster.deaf = Some(target);
    cluster.put(leader, "a", "1", 0);
    let node = cluster.nodes.get_mut(&leader).expect("a member");
    let moved = Request::MoveLeader {
        target: MemberId(target),
    };
    node.inbox.push_back(Input::Client(Ticket(900), moved));
    let put = cluster.begin_put(leader, "b", "2");
    cluster.settle();
    assert_eq!(cluster.get(leader, "b"), None, "raft takes none now");
    cluster.deaf = None;
    cluster.tick(3);
    let answers = &mut cluster.nodes.get_mut(&leader).expect("a member").answers;
    assert!(matches!(
        answers.remove(&Ticket(900)),
        Some(Ok(Reply::LeaderMoved))
    ));
    assert!(matches!(answers.remove(&put), Some(Ok(Reply::Applied(_)))));
    assert_eq!(cluster.get(target, "b").as_deref(), Some("2"));
}

/// Under load the apply worker applies all waiting jobs as one batch. A job never counted as done
/// would leave the member busy for good.
#[test]
fn jobs_that_were_applied_as_one_batch_are_all_done() {
    let mut cluster = Cluster::new(&[MemDisk::new()], 1);
    cluster.settle();
    cluster.tick(2);
    let now = cluster.now;
    let node = cluster.nodes.get_mut(&1).expect("a member");
    let mut jobs = Vec::new();
    for n in 0..2 {
        let id = node.ids.next();
        let request = pb::InternalRaftRequest {
            header: Some(pb::RequestHeader {
                id,
                ..Default::default()
            }),
            put: Some(pb::PutRequest {
                key: "a".into(),
                ..Default::default()
            }),
            ..Default::default()
        };
        let data = request.encode_to_vec();
        let mut inputs = vec![Input::Client(
            Ticket(100 + n),
            Request::Propose { id, data },
        )];
        while !inputs.is_empty() {
            let mut effects = Vec::new();
            node.replica.step(now, inputs.drain(..), &mut effects);
            for effect in effects {
                match effect {
                    Effect::Persist(job) => {
                        let done = node.log.run([job]).expect("the disk works");
                        let number = done.expect("the disk has room").number;
                        inputs.push(Input::Persisted { number });
                    }
                    Effect::Apply(job) => jobs.push(job),
                    _ => {}
                }
            }
        }
    }
    assert_eq!(jobs.len(), 2);
    let batch = jobs.into_iter().map(housekeeping::Input::Apply);
    assert!(node.own(batch.collect()));
    node.replica
        .step(now, node.inbox.drain(..), &mut Vec::new());
    assert!(node.replica.is_idle());
}

/// A leader whose disk is full or hangs answers no writes and renews no leases, while the others go
/// on without it.
#[test]
fn a_leader_whose_disk_hangs_makes_way_within_an_election_timeout_and_comes_back_in_step() {
    let disks = [MemDisk::new(), MemDisk::new(), MemDisk::new()];
    let mut cluster = Cluster::new(&disks, 1);
    let stuck = cluster.elect();
    cluster.tick(3);
    cluster.hang(&[stuck]);
    let first = cluster.begin_put(stuck, "a", "1");
    cluster.settle();
    let waited = (1..=30).find(|_| {
        cluster.tick(1);
        cluster.leader().is_some_and(|leader| leader != stuck)
    });
    assert_eq!(waited, Some(ELECTION_TICKS + 1));
    let next = cluster.leader().expect("a leader");
    let third = 6 - stuck - next;
    assert_eq!(cluster.get(next, "a").as_deref(), Some("1"));
    cluster.put(next, "b", "2", 0);
    cluster.put(third, "c", "3", 0);
    cluster.tick(40);
    assert_eq!(cluster.leader(), Some(next), "it keeps the lead");
    // It rejects at once what it could answer only after its disk writes again.
    let read = cluster.ask(stuck, Request::ReadBarrier);
    assert_eq!(read.err(), Some(&error::TIMEOUT_WAIT_APPLIED_INDEX));
    // The server rejects the writes of clients. Its own, such as the cleanup of a lock, go through.
    let put = cluster.begin_put(stuck, "cleanup", "1");
    cluster.tick(1);
    assert!(matches!(
        cluster.answer(stuck, put),
        Some(Err(&error::TIMEOUT_WAIT_APPLIED_INDEX))
    ));
    assert_eq!(cluster.get(next, "cleanup").as_deref(), Some("1"));

    // Its disk could not store a vote, so it neither leads nor votes. It does both once the disk
    // has room.
    cluster.nodes.remove(&next);
    cluster.tick(50);
    assert_eq!(cluster.leader(), None);
    cluster.wake();
    let answers = &mut cluster.nodes.get_mut(&stuck).expect("a member").answers;
    let told = answers.remove(&first);
    assert!(
        matches!(told, Some(Err(&error::TIMEOUT_WAIT_APPLIED_INDEX))),
        "it has timed out: {told:?}"
    );
    let leader = cluster.elect();
    cluster.put(leader, "d", "4", 0);
    cluster.tick(2);
    for (key, value) in [("a", "1"), ("b", "2"), ("c", "3"), ("d", "4")] {
        assert_eq!(cluster.get(stuck, key).as_deref(), Some(value));
    }
}

#[test]
fn a_leader_whose_disk_stays_slow_hands_over_and_keeps_serving() {
    let (mut cluster, slow) = three_with_a_write();
    for _ in 0..12 {
        cluster.hang(&[slow]);
        let put = cluster.begin_put(slow, "a", "2");
        cluster.settle();
        cluster.tick(2);
        cluster.wake();
        let answers = &mut cluster.nodes.get_mut(&slow).expect("a member").answers;
        assert!(matches!(answers.remove(&put), Some(Ok(Reply::Applied(_)))));
    }
    assert!(cluster.leader().is_some_and(|leader| leader != slow));
    assert_eq!(
        cluster.nodes[&slow].replica.status().disk,
        replica::DiskHealth::Slow
    );
}

#[test]
fn a_stall_that_begins_with_a_change_of_leader_is_detected() {
    let (mut cluster, leader) = three_with_a_write();
    let (next, stalled) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    cluster.hang(&[stalled]);
    cluster.hand_in(
        leader,
        Request::MoveLeader {
            target: MemberId(next),
        },
    );
    cluster.tick(5 * ELECTION_TICKS + 1);
    assert_eq!(
        cluster.nodes[&stalled].replica.status().disk,
        replica::DiskHealth::Stalled
    );
}

#[test]
fn writes_that_arrive_during_a_round_share_the_next_one_without_a_timer() {
    let (mut cluster, leader) = three_with_a_write();
    cluster.hang(&[1, 2, 3]);
    for key in ["b", "c", "d"] {
        cluster.begin_put(leader, key, "1");
        cluster.settle();
        assert_eq!(cluster.waiting.len(), 3, "one job for each member");
    }
    cluster.cost.syncs = 0;
    cluster.wake();
    assert_eq!(cluster.get(leader, "d").as_deref(), Some("1"));
    assert_eq!(cluster.cost.syncs, 6);
}

#[test]
fn a_leader_whose_disk_is_briefly_slow_keeps_the_lead() {
    let (mut cluster, leader) = three_with_a_write();
    for _ in 0..5 {
        cluster.hang(&[leader]);
        let put = cluster.begin_put(leader, "a", "2");
        cluster.tick(ELECTION_TICKS - 1);
        cluster.wake();
        let answers = &mut cluster.nodes.get_mut(&leader).expect("a member").answers;
        assert!(matches!(answers.remove(&put), Some(Ok(Reply::Applied(_)))));
        assert_eq!(cluster.leader(), Some(leader));
    }
}

#[test]
fn a_leader_that_nobody_relieves_leads_on_and_tries_again() {
    let (mut cluster, stuck) = three_with_a_write();
    cluster.tick(3);
    cluster.hang(&[stuck]);
    let other = stuck % 3 + 1;
    cluster.put(other, "a", "2", 0);
    cluster.tick(ELECTION_TICKS - 1);
    // The target does not receive the request to take over, or the votes for it.
    cluster.deaf = Some(other);
    cluster.tick(ELECTION_TICKS);
    assert_eq!(cluster.leader(), Some(stuck));
    cluster.deaf = None;
    let waited = (1..=50).find(|_| {
        cluster.tick(1);
        cluster.leader().is_some_and(|leader| leader != stuck)
    });
    assert!(
        waited.expect("another leader") <= 3 * ELECTION_TICKS,
        "{waited:?}"
    );
}

/// No other member could do better, and an election would interrupt the reads too.
#[test]
fn while_all_disks_are_full_the_leader_stays_and_answers_reads() {
    let (mut cluster, leader) = three_with_a_write();
    cluster.tick(3);
    cluster.hang(&[1, 2, 3]);
    let put = cluster.begin_put(leader, "a", "2");
    cluster.tick(5 * ELECTION_TICKS);
    assert_eq!(cluster.leader(), Some(leader));
    for id in 1..=3 {
        let read = cluster.ask(id, Request::ReadBarrier);
        assert!(matches!(read, Ok(Reply::ReadReady)), "{id}: {read:?}");
        assert_eq!(cluster.get(id, "a").as_deref(), Some("1"));
    }
    cluster.wake();
    let answers = &mut cluster.nodes.get_mut(&leader).expect("a member").answers;
    assert!(matches!(answers.remove(&put), Some(Ok(Reply::Applied(_)))));
    assert_eq!(cluster.leader(), Some(leader));
}
