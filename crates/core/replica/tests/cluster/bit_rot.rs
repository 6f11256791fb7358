//! Members that start with corrupt records in their newest segments.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use proto::etcdserverpb as pb;
use replica::housekeeping::Input;
use storage::catalog::Catalog;
use storage::disk::{self, Disk as _, MemDisk, Open};
use storage::fault::Fault;
use storage::segments::{self, Donor, Record, Revision, SegmentsView};

use crate::harness::*;

const STORE: &str = "data/member/store";

/// The stores of the other members.
struct Peers(Vec<SegmentsView>);

impl Donor for Peers {
    fn corrupt(&self, _: &Fault) {}

    fn fetch(
        &self,
        from: Revision,
        to: Revision,
        _: bool,
        take: &mut dyn FnMut(Vec<Record>) -> bool,
    ) {
        let mut peers = self.0.iter();
        let _ = peers.any(|peer| take(peer.donate(from, to, usize::MAX)));
    }
}

/// Flips a bit of `text` in the only segment.
fn flip(disk: &MemDisk, text: &str) {
    let names = disk.list(Path::new(STORE)).expect("a store");
    let name = names.iter().find(|name| name.starts_with("seg-"));
    let path = PathBuf::from(STORE).join(name.expect("a segment"));
    let file = disk.open(&path, Open::Read).expect("a file");
    let mut bytes = vec![0; file.len().expect("a length") as usize];
    disk::read_exact_at(&*file, 0, &mut bytes).expect("readable");

    let mut windows = bytes.windows(text.len());
    let at = windows.position(|found| found == text.as_bytes());
    assert!(disk.flip_bit(&path, at.expect("it is stored") as u64, 1));
}

fn corruption(disk: &MemDisk) -> Vec<Fault> {
    let store = Catalog::inspect(disk, Path::new(STORE)).expect("a catalog");
    let ends = store.expect("a checkpoint").segments;
    segments::verify(Arc::new(disk.clone()), Path::new(STORE), &ends, 0, |_| {}).corruption
}

/// Lets each member copy records from the others.
fn let_donate(cluster: &Cluster) {
    for (id, node) in &cluster.nodes {
        let others = cluster.nodes.iter().filter(|(other, _)| *other != id);
        let stores = others.map(|(_, other)| other.view.segments().clone());
        let peers = Peers(stores.collect());
        node.view.segments().repair_from(Arc::new(peers));
    }
}

#[test]
fn three_members_with_different_corrupt_records_start_and_repair_each_other() {
    let disks = [MemDisk::new(), MemDisk::new(), MemDisk::new()];
    let mut cluster = Cluster::new(&disks, 1);
    let leader = cluster.elect();
    for number in 0..3 {
        cluster.put(
            leader,
            &format!("key-{number}"),
            &format!("value-{number}"),
            0,
        );
    }
    cluster.tick(30);
    drop(cluster);
    for (disk, text) in disks.iter().zip(["value-0", "key-1", "value-2"]) {
        flip(disk, text);
        assert_eq!(corruption(disk).len(), 1);
    }

    let mut cluster = Cluster::new(&disks, 2);
    let_donate(&cluster);
    cluster.elect();
    for (id, disk) in (1..).zip(&disks) {
        cluster
            .nodes
            .get_mut(&id)
            .expect("a member")
            .must_own(Input::Tend);
        assert_eq!(corruption(disk), []);
        for number in 0..3 {
            let value = cluster.get(id, &format!("key-{number}"));
            assert_eq!(value, Some(format!("value-{number}")));
        }
    }
}

#[test]
fn two_members_apply_an_entry_that_needs_a_record_that_only_the_other_has() {
    let disks = [MemDisk::new(), MemDisk::new()];
    let mut cluster = Cluster::new(&disks, 1);
    let leader = cluster.elect();
    let pairs = [("a", "value-a"), ("b", "value-b")];
    for (key, value) in pairs {
        cluster.put(leader, key, value, 0);
    }
    cluster.tick(30);
    drop(cluster);
    for (disk, (_, value)) in disks.iter().zip(pairs) {
        flip(disk, value);
    }

    let mut cluster = Cluster::new(&disks, 2);
    let_donate(&cluster);
    let leader = cluster.elect();
    let has_value = |(key, value): (&'static str, &'static str)| pb::Compare {
        key: key.into(),
        target: pb::compare::CompareTarget::Value.into(),
        target_union: Some(pb::compare::TargetUnion::Value(value.into())),
        ..Default::default()
    };
    let write = put("both", "intact", 0).put;
    let txn = pb::TxnRequest {
        compare: pairs.map(has_value).into(),
        success: vec![pb::RequestOp {
            request: write.map(pb::request_op::Request::RequestPut),
        }],
        ..Default::default()
    };
    let request = pb::InternalRaftRequest {
        txn: Some(txn),
        ..Default::default()
    };
    cluster.propose(leader, request);
    cluster.tick(3);

    for id in [1, 2] {
        assert_eq!(cluster.get(id, "both").as_deref(), Some("intact"));
    }
}
