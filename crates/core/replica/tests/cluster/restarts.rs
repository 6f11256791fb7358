//! Starts of a member whose last commit of the catalog is not durable, or is lost.

use replica::workers::LogJob;
use storage::fault::FaultKind;
use storage::wal::Marker;

use super::*;

/// A killed process can leave a commit of the catalog that is readable but not durable. The next
/// start acts on that commit, for example by restarting the log after it.
#[test]
fn a_power_cut_does_not_undo_the_commit_that_a_start_has_found() {
    let (cluster, disks, leader) = with_one_behind();

    // A checkpoint appends to the catalog's file, and an installation replaces that file.
    kill_at_each_operation(&disks[2], |node| {
        node.own(vec![housekeeping::Input::Checkpoint])
    });
    kill_at_each_operation(&disks[2], |node| {
        is_installed(node, cluster.now, outgoing(&cluster, leader))
    });
}

/// Kills member 3 at each disk operation of `work`, which returns whether it has completed. Then
/// starts the member before and after a power cut, and compares the two states.
fn kill_at_each_operation(disk: &MemDisk, work: impl Fn(&mut Node) -> bool) {
    for operations in 0..1_000 {
        let disk = disk.fork();
        let mut cluster = Cluster::new(&[], 2);
        cluster.nodes.insert(3, open(&disk, 3, 3, 2));
        let checkpointed = cluster.nodes[&3].view.applied();
        cluster.settle();

        let mut node = cluster.nodes.remove(&3).expect("a member");
        disk.faults(|faults| faults.operations_left = Some(operations));
        let is_done = work(&mut node);
        drop(node);
        disk.kill();
        disk.faults(|faults| faults.operations_left = None);

        let after_kill = open(&disk, 3, 3, 3).view.applied();
        disk.crash(&mut |_: usize| 0);
        let after_power_cut = open(&disk, 3, 3, 4).view.applied();
        assert_eq!(after_power_cut, after_kill, "{operations} operations");
        if is_done {
            assert!(after_kill > checkpointed, "nothing was committed");
            return;
        }
    }
    panic!("the work never ends");
}

/// Corruption of the catalog's last commit looks like a torn write, so the store opens at the commit
/// before it. The member has acknowledged the entries in between, and must not run without them.
#[test]
fn an_empty_log_that_begins_beyond_the_store_is_a_fault() {
    // An older store that is itself a snapshot must not pass for an interrupted installation.
    for is_store_a_snapshot in [false, true] {
        let (cluster, disks, leader) = with_one_behind();
        let mut node = open(&disks[2], 3, 3, 2);
        if is_store_a_snapshot {
            let snapshot = outgoing(&cluster, leader);
            assert!(is_installed(&mut node, cluster.now, snapshot));
        }

        let view = &cluster.nodes[&leader].view;
        let (index, term) = view.applied();
        let lost_snapshot = Marker {
            index: index + 10,
            term,
            conf_state: view.members().conf_state(),
            restart: true,
        };
        let job = LogJob {
            restart: Some(Box::new(lost_snapshot)),
            ..LogJob::default()
        };
        assert!(node.log.run([job]).expect("the disk works").is_some());
        drop(node);

        let fault = boot::start(Arc::new(disks[2].clone()), params(3, 3, 3)).err();
        let fault = fault.expect("no start");
        assert_eq!(fault.kind(), FaultKind::Gap, "{fault}");
        let gap = format!("it begins with entry {}", index + 11);
        assert!(fault.to_string().contains(&gap), "{fault}");
    }
}

/// A member of etcd that joins later applies the entry, and panics if it has no header.
#[test]
fn the_entry_of_a_forced_start_has_a_header() {
    use prost::Message as _;

    let disk = MemDisk::new();
    Cluster::new(std::slice::from_ref(&disk), 1).settle();
    let mut forced = params(1, 1, 2);
    forced.force_new_cluster = true;
    let dir = forced.layout.wal_dir();
    drop(open_with(&disk, forced));

    let log = storage::wal::read(&disk, &dir).expect("a log");
    let last = log.entries.last().expect("an entry");
    let request = proto::etcdserverpb::InternalRaftRequest::decode(last.data()).expect("a request");
    assert!(!request.history.is_empty() && request.header.is_some());
}
