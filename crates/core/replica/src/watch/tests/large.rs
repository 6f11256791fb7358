//! Revisions and previous versions that exceed what the hub may hold.

use super::*;

fn key(number: usize) -> String {
    format!("k{number:02}")
}

fn with_previous(request: WatchCreateRequest) -> WatchCreateRequest {
    WatchCreateRequest {
        prev_kv: true,
        ..request
    }
}

/// A hub with slices of ten events, over `k00` to `k99` at revision 2. Stream 1 is open.
fn bed(value: &str, limits: Limits) -> Bed {
    let mut store = Store::new();
    store.txn(&(0..100).map(|n| put(&key(n), value)).collect::<Vec<_>>());
    let limits = Limits {
        slice_events: 10,
        ..limits
    };
    let mut bed = Bed::over(store, limits);
    bed.open(1);
    bed
}

/// Deletes all keys at revision 3, and publishes nothing.
fn delete_all(bed: &mut Bed) {
    let deletions: Vec<Op> = (0..100).map(|n| delete(&key(n))).collect();
    bed.store.txn(&deletions);
}

/// A bed whose stream 1 has these watchers, after it has learned of the deletion.
fn after_deletion(limits: Limits, requests: impl IntoIterator<Item = WatchCreateRequest>) -> Bed {
    let mut bed = bed("v", limits);
    requests.into_iter().for_each(|each| bed.create(1, each));
    bed.lines(1);
    delete_all(&mut bed);
    bed.publish_jump();
    bed
}

fn first_unread(bed: &Bed) -> DeferredEvents {
    let unread = bed.queues[&StreamId(1)][0].unread.clone();
    *unread.expect("the events are unread")
}

#[test]
fn a_large_revision_is_measured_in_turns_and_each_watcher_gets_its_part_as_one_message() {
    let no_delete = WatchCreateRequest {
        filters: vec![1],
        ..all()
    };
    let requests = [
        with_previous(range("k09", "k11")),
        on("k99"),
        on("z"),
        no_delete,
    ];
    let mut bed = after_deletion(Limits::default(), requests);
    bed.progress(1);
    for _ in 0..10 {
        assert_eq!(bed.queued(1), 0);
        bed.step(Input::Tick);
    }
    assert_eq!((bed.hub.stats().behind, bed.store.gets.get()), (0, 0));
    assert_eq!(
        bed.lines(1),
        [
            "events 0 @3: k09 deleted was v #3, k10 deleted was v #3",
            "events 1 @3: k99 deleted #3",
            "progress -1 @3",
        ]
    );
}

#[test]
fn an_unread_message_counts_for_a_bounded_size_and_its_fragments_are_small() {
    let mut bed = bed(&"v".repeat(50_000), Limits::default());
    let request = WatchCreateRequest {
        fragment: true,
        ..with_previous(all())
    };
    bed.create(1, request);
    bed.lines(1);
    delete_all(&mut bed);
    bed.publish_jump();
    bed.settle();
    assert!(first_unread(&bed).len() > 5_000_000);
    assert!(bed.hub.stats().outstanding_bytes < 1_100_000);
    let messages = bed.read(1, 1);
    assert!(messages.iter().all(|part| part.events.len() <= 256 << 10));
    let whole: Vec<bool> = messages.iter().map(|part| !part.fragment).collect();
    assert_eq!(whole, [vec![false; 19], vec![true]].concat());
}

#[test]
fn a_batch_reads_previous_versions_only_within_its_budget() {
    let limits = Limits {
        message_bytes: 1000,
        ..Limits::default()
    };
    let mut bed = bed(&"v".repeat(500), limits);
    bed.create(1, with_previous(all()));
    bed.create(1, all());
    bed.lines(1);
    delete_all(&mut bed);
    bed.publish();
    assert_eq!(bed.store.gets.get(), 4);
    let messages = bed.read(1, 2);
    assert_eq!(bed.unread_count, 1, "the other watcher got shared bytes");
    let events = events_of(&messages[0]);
    assert_eq!(events.iter().flat_map(|e| &e.prev_kv).count(), 100);
}

#[test]
fn overlapping_ranges_are_encoded_only_within_the_budget_of_the_batch() {
    let limits = Limits {
        message_bytes: 1000,
        ..Limits::default()
    };
    let mut bed = bed("v", limits);
    (0..50).for_each(|n| bed.create(1, range(&key(n), "l")));
    bed.lines(1);
    delete_all(&mut bed);
    bed.publish();
    let queue = &bed.queues[&StreamId(1)];
    assert!(queue.iter().map(|m| m.events.len()).sum::<usize>() <= 8000);
    for message in bed.read(1, 50) {
        assert_eq!(events_of(&message).len() as i64, 100 - message.watch_id);
    }
}

#[test]
fn watchers_without_credit_cause_no_second_scan() {
    let limits = Limits {
        stream_messages: 1,
        ..Limits::default()
    };
    let mut bed = after_deletion(limits, (0..5).map(|n| on(&key(n))));
    bed.settle();
    for _ in 0..5 {
        assert_eq!(bed.read(1, 9).len(), 1);
        bed.step(Input::Tick);
    }
    assert_eq!(bed.hub.stats().behind, 0);
}

#[test]
fn a_watcher_that_arrives_during_the_scan_gets_its_events_and_not_those_of_one_that_left() {
    let mut bed = after_deletion(Limits::default(), [on("k00"), on("k50")]);
    bed.step(Input::Tick);
    bed.cancel(1, 0);
    bed.create(1, from(3, on("k01")));
    assert_eq!(
        bed.lines(1)[2..],
        ["events 1 @3: k50 deleted #3", "events 2 @3: k01 deleted #3"]
    );
}

#[test]
fn watchers_at_other_revisions_do_not_wait_for_the_scan() {
    let mut bed = after_deletion(Limits::default(), [all()]);
    bed.txn(&[put("z", "1")]);
    bed.open(2);
    bed.create(2, from(4, on("z")));
    bed.step(Input::Tick);
    bed.step(Input::Tick);
    assert_eq!((bed.queued(1), bed.queued(2)), (0, 2));
}

#[test]
fn a_compaction_during_the_scan_takes_the_previous_versions_of_the_whole_revision() {
    let mut bed = after_deletion(Limits::default(), [with_previous(range("k09", "k11"))]);
    bed.step(Input::Tick);
    bed.compact(3);
    assert_eq!(
        bed.lines(1),
        ["events 0 @3: k09 deleted #3, k10 deleted #3"]
    );
}

#[test]
fn a_compaction_fails_the_rest_of_a_message_only_if_it_takes_something_of_it() {
    for (prev_kv, compacted, is_readable) in [
        (true, 2, true),
        (true, 3, false),
        (false, 3, true),
        (false, 4, false),
    ] {
        let request = WatchCreateRequest { prev_kv, ..all() };
        let mut bed = after_deletion(Limits::default(), [request]);
        bed.settle();
        let mut unread = first_unread(&bed);
        unread.read_on(&bed.store.view()).expect("a first piece");
        bed.txn(&[put("z", "1")]);
        bed.compact(compacted);
        let chunk = unread.read_on(&bed.store.view());
        assert_eq!(chunk.is_ok(), is_readable, "{prev_kv} {compacted}");
    }
}

#[test]
fn a_message_whose_events_have_changed_never_ends_and_the_next_watcher_measures_again() {
    let mut bed = after_deletion(Limits::default(), [range("k00", "k03")]);
    bed.compact(3);
    bed.settle();
    let mut unread = first_unread(&bed);
    bed.store.log.borrow_mut().remove(101);
    assert!(unread.read_on(&bed.store.view()).is_err());
    bed.open(2);
    bed.create(2, from(3, range("k00", "k03")));
    assert_eq!(
        bed.lines(2)[1],
        "events 0 @3: k00 deleted #3, k02 deleted #3"
    );
}

#[test]
fn a_client_that_is_still_reading_a_long_message_has_not_stalled() {
    let limits = Limits {
        hard_bytes: 1000,
        small_bytes: 100,
        ..Limits::default()
    };
    let mut bed = after_deletion(limits.clone(), [all()]);
    bed.settle();
    bed.open(2);
    bed.create(2, from(3, all()));
    bed.lines(2);
    let wait = |bed: &mut Bed, us| {
        bed.now.monotonic_us += us;
        bed.step(Input::Tick);
    };
    for _ in 0..4 {
        wait(&mut bed, limits.stall_us / 2);
        bed.step(Input::Credit {
            stream: StreamId(1),
            messages: 0,
            bytes: 0,
        });
    }
    assert_eq!(bed.stalled, []);
    wait(&mut bed, limits.stall_us);
    assert_eq!(bed.stalled, [StreamId(1)]);
}
