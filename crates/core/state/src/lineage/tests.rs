//! Tests of the lineage through foundings, restores, forced starts and upgrades.

use std::ops::ControlFlow;

use bytes::Bytes;
use storage::catalog::Catalog;
use storage::disk::MemDisk;
use storage::segments::SegmentsOptions;

use super::*;
use crate::membership::{self, Member};
use crate::{Importer, Params};

const ROW: &str = r#"1 {"ancestry":{"former_urls":[],"replaced":[{"cluster_id":3,"revision":5}],"replaced_histories":[7],"source_members":[],"source_revision":5},"event":"recovery","id":8,"parents":[{"id":7,"revision":5}],"start_revision":105}"#;

/// An importer with the rows that a snapshot of `source` has.
fn import(source: Option<&State>) -> Importer {
    let disk = Arc::new(MemDisk::new());
    Catalog::open(disk.clone(), "store").unwrap();
    let mut importer =
        Importer::new(Params::default(), disk, "store", SegmentsOptions::default()).unwrap();
    if let Some(source) = source {
        let copied = source.view().rows(|bucket, key, value| {
            importer
                .row(bucket, key, Bytes::copy_from_slice(value))
                .unwrap();
            ControlFlow::Continue(())
        });
        copied.unwrap();
    }
    importer
}

fn create(source: Option<&State>, bump: u64) -> State {
    let mut importer = import(source);
    importer.bump(1, bump).unwrap();
    let member = Member {
        id: 1,
        ..Member::default()
    };
    importer.start_new_cluster(&[member]).unwrap();
    importer.finish().unwrap().0
}

/// Applies the request, and checks that a replay of the log gives the same lineage.
fn apply(state: &mut State, request: &impl prost::Message) {
    let entry = Entry {
        index: Some(state.applied().0 + 1),
        term: Some(2),
        data: Some(request.encode_to_vec().into()),
        ..Entry::default()
    };
    let before = state.view();
    state.apply(&entry).unwrap();
    let own = Own::new(1, &before, &[entry], true);
    assert_eq!(own.lineage(&before), state.view().lineage());
}

fn begin(state: &mut State, id: u64) {
    let ancestry = Ancestry::default();
    let request = InternalRaftRequest {
        history: Change::Begin { id, ancestry }.encode(),
        ..membership::publish(1, "a", &[])
    };
    apply(state, &request);
}

fn founded(id: u64) -> State {
    let mut state = create(None, 0);
    begin(&mut state, id);
    state
}

fn id(state: &State) -> Option<u64> {
    state.view().lineage().map(|lineage| lineage.id)
}

fn accept(one: &State, other: &State) -> bool {
    let [one, other] = [one, other].map(|state| Tag::of(state.view().lineage().as_deref()));
    assert_eq!(Tag::parse(one.to_string().as_bytes()), one);
    assert_eq!(one.accepts(other), other.accepts(one));
    one.accepts(other)
}

#[test]
fn the_first_id_wins_and_separates_two_foundings() {
    let mut state = founded(7);
    begin(&mut state, 8);
    assert_eq!(id(&state), Some(7));
    assert!(accept(&state, &create(None, 0)));
    assert!(!accept(&state, &founded(8)));
    assert_eq!(state.view().hash(), founded(8).view().hash());
}

#[test]
fn a_restored_member_accepts_only_its_origin() {
    let source = founded(7);
    let [mut first, mut second] = [(); 2].map(|()| create(Some(&source), 0));
    assert!(!accept(&first, &source));
    assert!(!accept(&first, &create(None, 0)));
    assert!(!accept(&first, &create(Some(&source), 100)));

    begin(&mut first, 8);
    assert!(accept(&first, &second));
    begin(&mut second, 9);
    assert!(!accept(&first, &second));
    assert_eq!(first.view().lineage().unwrap().fork_from(7), Some(1));
}

#[test]
fn a_forced_start_begins_a_child_that_a_joining_member_does_not_reject() {
    let mut state = founded(7);
    let joining = Own::new(2, &state.view(), &[], false);
    assert!(joining.tag(&state.view()).is_unknown());

    let ancestry = Ancestry::default();
    apply(&mut state, &Change::Force { id: 8, ancestry }.request());
    assert_eq!(state.view().lineage().unwrap().fork_from(7), Some(1));
    assert!(!accept(&state, &founded(7)));
    assert!(!accept(&state, &create(Some(&founded(7)), 0)));
}

#[test]
fn a_cluster_that_etcd_has_founded_gets_its_id_only_by_adoption() {
    let publish = membership::publish(1, "a", &[]);
    let [mut state, mut older] = [(); 2].map(|()| create(None, 0));
    apply(&mut state, &publish);
    apply(&mut older, &publish.v2.unwrap());
    assert_eq!(id(&older), None);
    begin(&mut state, 7);
    assert_eq!(id(&state), None);
    assert!(accept(&state, &founded(7)));

    for id in [8, 9] {
        apply(
            &mut state,
            &Change::Adopt(Lineage {
                id,
                ..Lineage::default()
            })
            .request(),
        );
    }
    assert_eq!(id(&state), Some(8));
}

#[test]
fn an_id_that_etcd_has_kept_is_dropped() {
    let source = founded(7);
    let mut migrated = import(Some(&source));
    migrated.adopt(&source.view(), false);
    assert_eq!(id(&migrated.finish().unwrap().0), None);

    let mut received = import(Some(&source));
    received.forget_lineage();
    assert_eq!(id(&received.finish().unwrap().0), None);
    assert_eq!(id(&import(Some(&source)).finish().unwrap().0), Some(7));
}

#[test]
fn only_a_row_that_says_so_is_without_v2_and_its_children_are_too() {
    const MIGRATED: &str = r#"1 {"ancestry":{"former_urls":[],"replaced":[],"source_members":[]},"event":"upgrade","id":7,"parents":[],"start_revision":5,"without_v2":true}"#;
    for (row, without_v2) in [(ROW, false), (MIGRATED, true)] {
        let lineage = Lineage::decode(row).unwrap();
        assert_eq!(lineage.without_v2, without_v2);
        assert_eq!(lineage.encode(), row);
        assert_eq!(Lineage::child_of(Some(&lineage), 9).without_v2, without_v2);
    }
}

#[test]
fn version_1_is_read() {
    let lineage = Lineage::decode(ROW).unwrap();
    assert_eq!(Tag::of(Some(&lineage)).to_string(), "8/7/105");
    assert_eq!(Lineage::decode(&lineage.encode()).as_ref(), Some(&lineage));

    let parent = Lineage {
        id: 7,
        ..Lineage::default()
    };
    let pending = Lineage::child_of(Some(&parent), 105);
    assert_eq!(pending.begin(8, lineage.ancestry.clone()), lineage);
    assert!(decode::<Change>(r#"1 {"begin":{"ancestry":{},"id":1}}"#).is_some());
    assert!(decode::<Change>(r#"1 {"force":{"ancestry":{},"id":1}}"#).is_some());
    assert!(decode::<Change>(&format!(r#"1 {{"adopt":{}}}"#, &ROW[2..])).is_some());
}
