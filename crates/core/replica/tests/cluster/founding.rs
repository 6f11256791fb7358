//! The first election of a cluster, during which a founder must not be mistaken for a member that
//! has lost its log.

use super::*;

/// Lets only member 1 reach its election timeout. Returns once it has sent its requests for votes.
fn begin_first_election(cluster: &mut Cluster) {
    cluster.settle();
    for _ in 0..3 * ELECTION_TICKS {
        let candidate = cluster.nodes.get_mut(&1).expect("a member");
        candidate.inbox.push_back(Input::Tick);
        cluster.step(1);
        if cluster.nodes[&1].replica.status().term > replica::lost_log::BOOTSTRAP_TERM {
            return;
        }
        cluster.step(2);
    }
    panic!("no election");
}

/// Whether member 2 lists `member` as started.
fn is_published(cluster: &Cluster, member: u64) -> bool {
    let members = cluster.nodes[&2].view.members();
    let listed = members.get(member).expect("a founder");
    !listed.client_urls.is_empty()
}

/// The followers commit without the leader's disk. If its write then failed, it would restart with
/// an empty log, and they would report that it has started before.
#[test]
fn the_first_leader_publishes_itself_only_once_its_own_disk_has_its_entry() {
    let mut cluster = Cluster::new(&[MemDisk::new(), MemDisk::new(), MemDisk::new()], 1);
    begin_first_election(&mut cluster);
    cluster.hang(&[1]);
    cluster.tick(5);
    assert_eq!(cluster.leader(), Some(1));
    assert!(is_published(&cluster, 2));
    assert!(!is_published(&cluster, 1));

    cluster.wake();
    cluster.tick(1);
    assert!(is_published(&cluster, 1));
}

/// The response may show only what the founder has published since it asked.
#[test]
fn a_founder_with_an_entry_of_a_leader_ignores_a_late_report_that_it_has_started() {
    let mut cluster = Cluster::new(&[MemDisk::new(), MemDisk::new(), MemDisk::new()], 1);
    let unsure = Params {
        past: PriorMembership::Unknown,
        ..params(2, 3, 2)
    };
    cluster.nodes.insert(2, open_with(&MemDisk::new(), unsure));
    begin_first_election(&mut cluster);

    // It votes, and stores the leader's first entry. The report precedes any further message.
    for member in [2, 1, 2] {
        cluster.step(member);
    }
    let founder = cluster.nodes.get_mut(&2).expect("a member");
    let report = Input::PriorMembership(PriorMembership::Started);
    founder.inbox.push_back(report);
    cluster.step(2);

    cluster.tick(1);
    cluster.put(2, "a", "1", 0);
}
