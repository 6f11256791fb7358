//! The timing of a merging hub.

use super::*;

fn fleet(streams: u64) -> Bed {
    let mut bed = Bed::merging(Limits::default());
    for stream in 1..=streams {
        bed.open(stream);
        bed.create(stream, on("a"));
        bed.lines(stream);
    }
    bed
}

#[test]
fn the_first_event_is_sent_at_once_and_later_ones_together_despite_a_compaction() {
    let mut bed = fleet(200);
    bed.txn(&[put("other", "1")]);
    bed.txn(&[put("a", "1")]);
    assert_eq!(bed.lines(1), ["events 0 @3: a=1 #3", "progress -1 @3"]);

    bed.txn(&[put("a", "2")]);
    bed.txn(&[put("a", "3")]);
    bed.compact(5);
    bed.progress(1);
    bed.wait(249_999);
    assert_eq!(bed.queued(1), 0);
    assert_eq!(bed.hub.next_deadline(), Some(Now::at(250_000)));

    bed.wait(1);
    assert_eq!(
        bed.lines(1),
        ["events 0 @5: a=2 #4, a=3 #5", "progress -1 @5"]
    );
}

#[test]
fn a_few_streams_hardly_wait() {
    let mut bed = fleet(2);
    bed.txn(&[put("a", "1")]);
    bed.wait(5_000);
    bed.txn(&[put("a", "2")]);
    assert_eq!(bed.queued(1), 4);
}

#[test]
fn many_bytes_end_the_pause() {
    let mut bed = fleet(200);
    bed.txn(&[put("a", "1")]);
    bed.txn(&[put("other", &"x".repeat(3 << 20))]);
    assert_eq!(bed.hub.revision(), 3);
}
