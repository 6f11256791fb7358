//! Seeded tests of the decisions and of the replay.

use std::time::Duration;

use backup::LocalLog as _;
use bytes::Bytes;
use prost::Message as _;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use proto::mvccpb::{Event, KeyValue};
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng as _, SeedableRng as _};
use tempfile::TempDir;

use crate::decide::{Lag, Position, Seen, Serving, Snapshots, Step, Verdict, next_step, verdict};
use crate::directory::Directory;
use crate::replay::{Revision, as_root, revoke};
use crate::store::Store;
use crate::{Interruption, watch};

fn dice(seed: u64) -> impl FnMut(u64) -> u64 {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    move |bound| rng.next_u64() % bound
}

const HEALTHY: Serving = Serving {
    cluster_id: 1,
    revision: 10,
    is_leader: false,
    is_suspect: false,
    failures: 0,
};
const COPY: Option<Position> = Some(Position {
    cluster_id: 1,
    revision: Some(10),
});

#[test]
fn the_best_sound_member_is_followed_and_only_a_majority_ends_the_trial() {
    let serving = Seen::Serving;
    // The first three are sound, in order of preference.
    let kinds = [
        serving(HEALTHY),
        serving(Serving {
            is_leader: true,
            revision: 11,
            ..HEALTHY
        }),
        serving(Serving {
            failures: 1,
            ..HEALTHY
        }),
        serving(Serving {
            revision: 9,
            ..HEALTHY
        }),
        serving(Serving {
            is_suspect: true,
            ..HEALTHY
        }),
        serving(Serving {
            cluster_id: 2,
            ..HEALTHY
        }),
        Seen::Silent,
    ];
    let mut below = dice(1);
    for _ in 0..10_000 {
        let drawn: Vec<usize> = (0..=below(5)).map(|_| below(7) as usize).collect();
        let seen: Vec<Seen> = drawn.iter().map(|kind| kinds[*kind]).collect();
        let are_most = |some: &[usize]| {
            2 * drawn.iter().filter(|kind| some.contains(kind)).count() > drawn.len()
        };
        let expected = match (0..3).find_map(|sound| drawn.iter().position(|kind| *kind == sound)) {
            Some(number) => Step::Follow(number),
            None if are_most(&[3, 4]) => Step::Restored,
            None if are_most(&[5]) => Step::Replaced(2),
            None => Step::Wait,
        };
        assert_eq!(next_step(COPY, &seen), expected, "{drawn:?}");
    }
    assert_eq!(next_step(None, &[kinds[1], kinds[0]]), Step::Snapshot(1));
    assert_eq!(next_step(None, &[kinds[0], kinds[5]]), Step::Mixed);
    assert_eq!(next_step(COPY, &[Seen::Silent, Seen::Denied]), Step::Denied);
    assert_eq!(
        next_step(COPY, &[kinds[3], Seen::Duplicate]),
        Step::Restored
    );
}

#[test]
fn one_member_of_three_cannot_condemn_the_copy() {
    for (equal, different, expected) in [
        (0, 0, Verdict::Unknown),
        (1, 0, Verdict::Verified),
        (2, 1, Verdict::Verified),
        (0, 1, Verdict::Disputed),
        (1, 1, Verdict::Disputed),
        (1, 2, Verdict::Outvoted),
        (0, 2, Verdict::Mismatch),
    ] {
        assert_eq!(verdict(equal, different, &[Seen::Silent; 3]), expected);
    }
}

#[test]
fn a_crash_loop_takes_about_one_snapshot_an_hour() {
    const DAY_MS: u64 = 86_400_000;
    let (mut snapshots, mut count) = (Snapshots::default(), 0);
    for now_ms in (DAY_MS..2 * DAY_MS).step_by(10_000) {
        if snapshots.wait(now_ms).is_zero() {
            snapshots.began(now_ms);
            count += 1;
        }
    }
    assert!((24..40).contains(&count), "{count}");
    assert!(snapshots.wait(0).is_zero(), "a clock that went back");
    snapshots.began(3 * DAY_MS);
    let first_pause = Duration::from_secs(4)..=Duration::from_secs(5);
    assert!(first_pause.contains(&snapshots.wait(3 * DAY_MS)));
}

#[test]
fn the_lag_grows_behind_a_poll_and_without_polls() {
    let mut lag = Lag::default();
    lag.polled(1_000, 5);
    lag.polled(1_500, 7);
    lag.reached(6);
    assert_eq!(lag.ms(1_600), 600);
    lag.reached(7);
    assert_eq!((lag.ms(1_700), lag.ms(9_500)), (0, 8_000));
}

fn open(dir: &TempDir) -> Store {
    Store::open(Directory::open(dir.path()).expect("a directory"), 1 << 20).expect("a store")
}

fn new_store() -> (TempDir, Store) {
    let dir = tempfile::tempdir().expect("a directory");
    let store = open(&dir);
    let grant = pb::LeaseGrantRequest { id: 7, ttl: 9 };
    store
        .apply_all([as_root(|request| request.lease_grant = Some(grant))])
        .expect("a lease");
    (dir, store)
}

fn key(number: u64) -> Bytes {
    format!("{number:05}").into()
}

fn put(number: u64, lease: i64) -> Request {
    Request::RequestPut(pb::PutRequest {
        key: key(number),
        lease,
        ..Default::default()
    })
}

fn delete(from: u64, count: u64) -> Request {
    Request::RequestDeleteRange(pb::DeleteRangeRequest {
        key: key(from),
        range_end: key(from + count),
        prev_kv: false,
    })
}

fn txn(requests: impl IntoIterator<Item = Request>) -> Vec<u8> {
    let success = requests
        .into_iter()
        .map(Some)
        .map(|request| pb::RequestOp { request })
        .collect();
    as_root(|request| {
        request.txn = Some(pb::TxnRequest {
            success,
            ..Default::default()
        })
    })
}

fn events_after(store: &Store, revision: i64) -> Vec<Event> {
    let from = state::Revision {
        main: revision + 1,
        sub: 0,
    };
    let page = store
        .view()
        .events(from, i64::MAX, usize::MAX, usize::MAX)
        .expect("events");
    let convert = |event: state::Event| Event {
        r#type: (event.kind == state::EventKind::Delete).into(),
        kv: KeyValue::decode(event.kv).ok(),
        prev_kv: None,
    };
    page.events.into_iter().map(convert).collect()
}

fn deliver(
    copy: &Store,
    pending: &mut Option<Revision>,
    events: Vec<Event>,
    fragment: bool,
) -> Result<(), Interruption> {
    let message = pb::WatchResponse {
        events,
        fragment,
        ..Default::default()
    }
    .encode_to_vec();
    copy.write(|writer| watch::apply(writer, pending, message.into()))
}

#[test]
fn fragments_and_crashes_leave_whole_revisions_and_a_complete_outbox() {
    for seed in 0..10 {
        let mut below = dice(seed);
        let ((_dir, source), (dir, mut copy)) = (new_store(), new_store());
        for _ in 0..300 {
            let ops = (0..=below(6)).map(|_| match below(3) {
                0 => delete(below(12), 1 + below(3)),
                _ => put(below(12), 7 * below(2) as i64),
            });
            source.apply_all([txn(ops)]).expect("a transaction");
        }
        while copy.revision() < source.revision() {
            let (mut events, mut pending) = (events_after(&source, copy.revision()), None);
            while !events.is_empty() && below(40) > 0 {
                let part = events
                    .drain(..events.len().min(1 + below(20) as usize))
                    .collect();
                deliver(&copy, &mut pending, part, !events.is_empty()).expect("a replay");
                let hash =
                    |store: &Store| store.view().hash_kv(copy.revision()).expect("a hash").hash;
                assert_eq!(hash(&copy), hash(&source), "seed {seed}");
                if events.is_empty() || below(20) == 0 {
                    copy.checkpoint().expect("a checkpoint");
                }
            }
            drop(copy);
            copy = open(&dir);
        }
        let last = copy.outbox.waypoints().last().expect("a waypoint").at;
        let log = copy.outbox.read(1, &last).expect("no gap");
        assert_eq!(log.len() as u64, copy.view().applied().0);
    }
}

#[test]
fn mass_deletions_become_small_entries() {
    let ((_a, source), (_b, copy)) = (new_store(), new_store());
    let puts = txn((0..6_000).map(|number| put(number, 7 * (number % 2) as i64)));
    source
        .apply_all([puts.clone()])
        .and(copy.apply_all([puts]))
        .expect("puts");
    for deletion in [revoke(7), txn([delete(10, 5_000)])] {
        source.apply_all([deletion]).expect("a deletion");
        let mut revision = Revision::after(copy.view());
        for event in events_after(&source, copy.revision()) {
            revision.add(event).expect("an event");
        }
        let entry = revision.finish();
        assert!(entry.len() < 100, "{} bytes", entry.len());
        copy.apply_all([entry]).expect("a replay");
        assert_eq!(events_after(&copy, 1), events_after(&source, 1));
    }
}

#[test]
fn a_skipped_revision_or_another_history_changes_nothing() {
    let ((_a, source), (_b, copy)) = (new_store(), new_store());
    source
        .apply_all([txn([put(1, 0)]), txn([put(3, 0), delete(1, 1)])])
        .expect("writes");
    let replay = || deliver(&copy, &mut None, events_after(&source, 2), false);
    assert!(matches!(replay(), Err(Interruption::Unavailable(_))));
    copy.apply_all([txn([put(2, 0)])]).expect("a put");
    assert!(matches!(replay(), Err(Interruption::Contradicts(_))));
    assert_eq!((copy.revision(), copy.view().key_count()), (2, 1));
}
