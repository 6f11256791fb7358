//! Random seeds, and the failures that other backup tools have had.

use backup::{Kind, LogSegment, Object, Occurrence, Problem, Refusal, Timeline};
use state::membership::Member;
use state::{Params, State};
use storage::catalog::Catalog;

use super::*;

mod corruption;
mod policy;
mod resume;
mod stores;
mod timelines;

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;
const FOUND_BUGS: [u64; 5] = [515, 579, 918, 1306, 1902];

#[test]
fn every_reported_point_can_be_restored() {
    let seeds = std::env::var("QUORATE_SEEDS").map_or(25, |seeds| seeds.parse().unwrap());
    let seeds = (1..=seeds).chain(FOUND_BUGS);
    let failures: Vec<String> = seeds.filter_map(|seed| run(seed).err()).collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

fn cluster_on(store: FaultyStore, cluster_id: u64) -> Cluster {
    let options = Options {
        cluster_id,
        salt: 0,
        recipients: 0,
        is_directory: false,
        previous_timeline: None,
        settings: Settings {
            interval_ms: DAY_MS,
            upload_interval_ms: 800,
            explicit_retention: [true; 3],
            allows_unencrypted: false,
            reads_wal: false,
            tests_restores: true,
            retention: Retention {
                log_ms: DAY_MS,
                days: 7,
                weeks: 5,
            },
        },
        sizes: Sizes::default(),
    };
    let rng = SeededRng::new(cluster_id + store.requests.get(), CONCERN);
    let mut cluster = Cluster::new(options, store, rng);
    idle(&mut cluster, 3);
    cluster
}

fn cluster() -> Cluster {
    cluster_on(FaultyStore::new(SeededRng::new(0, 0)), 7)
}

fn idle(cluster: &mut Cluster, seconds: u64) {
    (0..10 * seconds).for_each(|_| cluster.step(100));
}

/// Writes once a second.
fn work(cluster: &mut Cluster, seconds: u64) {
    for _ in 0..seconds {
        write(cluster);
        idle(cluster, 1);
    }
}

/// Restarts all members with other options.
fn configure(cluster: &mut Cluster, change: impl FnOnce(&mut Options)) {
    change(&mut cluster.options);
    (0..3).for_each(|node| cluster.restart(node, cluster.log.len() - 1));
    idle(cluster, 3);
}

fn count_events(cluster: &Cluster, is_kind: fn(&UploaderEvent) -> bool) -> usize {
    cluster.events.iter().filter(|event| is_kind(event)).count()
}

/// Half a minute of writes on each day.
fn days(cluster: &mut Cluster, count: u64) {
    for _ in 0..count {
        cluster.step(DAY_MS);
        work(cluster, 30);
    }
}

const KEEP_NOTHING: Retention = Retention {
    log_ms: 0,
    days: 0,
    weeks: 0,
};

fn assert_complete(cluster: &Cluster) {
    let index = check_restore(cluster, TargetPoint::Newest).unwrap();
    assert!(
        !cluster
            .log
            .last()
            .unwrap()
            .view
            .differs_from(&cluster.log[index].view)
    );
}

fn objects(cluster: &Cluster) -> Vec<Object> {
    cluster.store.objects.borrow().keys().copied().collect()
}

fn segments(cluster: &Cluster) -> Vec<(Object, LogSegment)> {
    let segments = objects(cluster)
        .into_iter()
        .filter_map(|object| match object.kind {
            Kind::Log(segment) => Some((object, segment)),
            _ => None,
        });
    segments.collect()
}

fn full_backups(cluster: &Cluster) -> usize {
    inventory(cluster)
        .timelines
        .values()
        .map(|history| history.full_backups().len())
        .sum()
}

fn restore_target(target: TargetPoint) -> RestoreTarget {
    RestoreTarget {
        target,
        timeline: None,
        occurrence: None,
    }
}

fn index_of(cluster: &Cluster, restore_target: RestoreTarget) -> Result<usize, String> {
    restore(cluster, restore_target, Arc::new(MemDisk::new()))
        .map(|restored| restored.at.index as usize)
}

#[test]
fn the_overlap_of_two_leaders_can_be_restored() {
    let mut cluster = cluster();
    cluster.store.is_gone.set(true);
    work(&mut cluster, 5);
    cluster.nodes[0].is_cut_off = true;
    cluster.elect(1);
    write(&mut cluster);
    cluster.store.is_gone.set(false);
    work(&mut cluster, 10);
    let segments = segments(&cluster);
    assert!(
        segments
            .windows(2)
            .any(|pair| pair[1].1.first <= pair[0].1.last.index)
    );
    for index in 1..cluster.log.len() - 3 {
        assert_eq!(
            check_restore(&cluster, TargetPoint::Index(index as u64)),
            Ok(index)
        );
    }
    assert_eq!(full_backups(&cluster), 1);
}

#[test]
fn the_name_of_a_full_backup_has_the_revision_of_its_rows() {
    let mut cluster = cluster();
    (cluster.options.settings.interval_ms, cluster.lag_ms) = (1_000, 2_000);
    cluster.restart(0, 0);
    work(&mut cluster, 60);
    let inventory = inventory(&cluster);
    let full_backups = inventory.timelines.values().next().unwrap().full_backups();
    assert!(full_backups.len() > 3);
    for full_backup in full_backups {
        let restored = restore(
            &cluster,
            restore_target(TargetPoint::Index(full_backup.at.index)),
            Arc::new(MemDisk::new()),
        );
        assert_eq!(restored.unwrap().view().revision(), full_backup.at.revision);
    }
}

/// Corrupts a log segment in the middle, and waits for the next restore test.
fn assert_found_early(corruption: impl Fn(&Cluster, Object, LogSegment), finding: &str) {
    let mut cluster = cluster();
    work(&mut cluster, 30);
    let (object, segment) = segments(&cluster)[10];
    corruption(&cluster, object, segment);
    assert!(
        index_of(&cluster, restore_target(TargetPoint::Newest))
            .unwrap_err()
            .contains(finding)
    );
    assert!(check_restore(&cluster, TargetPoint::Index(segment.first - 1)).is_ok());
    cluster.step(DAY_MS);
    idle(&mut cluster, 10);
    let found = cluster.events.iter().find_map(|event| match event {
        UploaderEvent::Corrupt(problem) => Some(problem),
        _ => None,
    });
    assert!(found.unwrap().what.contains(finding), "{found:?}");
    assert!(found.unwrap().good.unwrap().index <= segment.last.index);
    work(&mut cluster, 3);
    assert_complete(&cluster);
    assert_eq!(cluster.status(0).corruption, None);
    let refusal = index_of(
        &cluster,
        restore_target(TargetPoint::Index(segment.last.index + 1)),
    )
    .unwrap_err();
    assert!(refusal.contains(finding), "{refusal}");
}

#[test]
fn a_hole_is_found_before_the_day_of_the_restore() {
    let remove = |cluster: &Cluster, object, _| cluster.store.remove(&object).unwrap();
    assert_found_early(remove, "a gap");
}

#[test]
fn a_short_or_changed_object_is_found_before_the_day_of_the_restore() {
    let change = |cluster: &Cluster, object, keeps: usize| {
        let mut objects = cluster.store.objects.borrow_mut();
        let (bytes, _) = objects.get_mut(&object).unwrap();
        *bytes = [&bytes[..bytes.len() - 2], &b"??"[..keeps]].concat().into();
    };
    assert_found_early(
        |cluster, object, _| change(cluster, object, 0),
        "bytes instead of",
    );
    assert_found_early(|cluster, object, _| change(cluster, object, 2), "checksum");
}

#[test]
fn a_log_that_leads_to_another_revision_is_found_before_the_day_of_the_restore() {
    let rename = |cluster: &Cluster, object: Object, mut segment: LogSegment| {
        let (bytes, _) = cluster.store.objects.borrow_mut().remove(&object).unwrap();
        segment.last.revision += 1;
        cluster
            .store
            .put(object.timeline, Kind::Log(segment), bytes)
            .unwrap();
    };
    assert_found_early(rename, "restores revision");
}

/// Runs for two days, which yields two full backups with a log after each.
fn two_days() -> Cluster {
    let mut cluster = cluster();
    work(&mut cluster, 10);
    cluster.step(DAY_MS);
    work(&mut cluster, 10);
    idle(&mut cluster, 3);
    assert_eq!(full_backups(&cluster), 2);
    cluster
}

fn newest(cluster: &Cluster, is_kind: fn(&Kind) -> bool) -> Object {
    let mut objects = objects(cluster).into_iter();
    objects.rfind(|object| is_kind(&object.kind)).unwrap()
}

fn problems_from(cluster: &Cluster, timeline: Timeline, first: u64) -> Vec<Problem> {
    let (history, disk) = (
        &inventory(cluster).timelines[&timeline],
        Arc::new(MemDisk::new()),
    );
    let report = with_context(disk, |context| {
        backup::verify(&cluster.store, history, first, context)
    });
    report.unwrap().problems
}

const HEAD_AND_PART: [fn(&Kind) -> bool; 2] = [
    |kind| matches!(kind, Kind::FullBackup { .. }),
    |kind| matches!(kind, Kind::Part { .. }),
];

#[test]
fn a_full_backup_that_has_lost_an_object_is_replaced_once() {
    for is_kind in HEAD_AND_PART {
        let mut cluster = two_days();
        cluster.store.remove(&newest(&cluster, is_kind)).unwrap();
        assert!(!inventory(&cluster).is_intact());
        cluster.step(DAY_MS);
        for _ in 0..4 {
            work(&mut cluster, 10);
            cluster.step(HOUR_MS);
        }
        let status = cluster.status(0);
        assert_eq!((status.corruptions, status.corruption), (1, None));
        // The log continues past the corruption, but later restore tests do not cover it.
        let (timeline, first) = (status.timeline.unwrap(), status.full_backup.unwrap().index);
        assert_eq!(problems_from(&cluster, timeline, first), []);
    }
}

#[test]
fn verify_goes_on_past_corruption_and_names_each_object() {
    let cluster = two_days();
    let (part, segments) = (newest(&cluster, HEAD_AND_PART[1]), segments(&cluster));
    let ((one, segment), (other, _)) = (segments[segments.len() - 4], segments[segments.len() - 2]);
    for object in [part, one, other] {
        let mut objects = cluster.store.objects.borrow_mut();
        let (bytes, _) = objects.get_mut(&object).unwrap();
        *bytes = vec![0; bytes.len()].into();
    }
    let problems = problems_from(&cluster, part.timeline, 0);
    assert_eq!(problems.len(), 3, "{problems:?}");
    for (problem, object) in problems.iter().zip([one, part, other]) {
        assert!(
            problem.what.starts_with(&object.to_string()),
            "{problems:?}"
        );
        assert_eq!(problem.good.unwrap().index, segment.first - 1);
    }
}

#[test]
fn a_timeline_that_has_lost_its_full_backup_is_not_passed_over() {
    for is_kind in HEAD_AND_PART {
        let mut first = cluster();
        work(&mut first, 10);
        let (timeline, before) = (first.status(0).timeline.unwrap(), first.log[8].time_ms);
        let mut restored_cluster_id = cluster_on(first.store, timeline.restored_cluster_id(&[1]));
        restored_cluster_id.step(HOUR_MS);
        work(&mut restored_cluster_id, 10);
        restored_cluster_id
            .store
            .remove(&newest(&restored_cluster_id, is_kind))
            .unwrap();
        let timeline_of = |restore_target| {
            backup::plan(&inventory(&restored_cluster_id), restore_target).map(|plan| plan.timeline)
        };
        for target in [
            TargetPoint::Newest,
            TargetPoint::Time(restored_cluster_id.now_ms),
        ] {
            let refusal = timeline_of(restore_target(target)).unwrap_err();
            assert!(matches!(refusal, Refusal::Newer(_, Some(_), older) if older == timeline));
            let chosen = RestoreTarget {
                timeline: Some(1),
                ..restore_target(target)
            };
            assert_eq!(timeline_of(chosen), Ok(timeline));
        }
        assert_eq!(
            timeline_of(restore_target(TargetPoint::Time(before))),
            Ok(timeline)
        );
    }
}

#[test]
fn an_hour_of_small_writes_leaves_few_objects() {
    let mut cluster = cluster();
    work(&mut cluster, 3_600);
    assert!(objects(&cluster).len() < 200, "{}", objects(&cluster).len());
    assert_complete(&cluster);
}

#[test]
fn an_idle_cluster_writes_nothing_and_asks_little() {
    let mut cluster = cluster();
    work(&mut cluster, 10);
    idle(&mut cluster, 60);
    let before = objects(&cluster);
    for _ in 0..23 {
        cluster.store.requests.set(0);
        for _ in 0..360 {
            cluster.commit(&pb::InternalRaftRequest {
                lease_checkpoint: Some(pb::LeaseCheckpointRequest::default()),
                ..Default::default()
            });
            cluster.step(10_000);
        }
        assert!(cluster.store.requests.get() <= 2);
    }
    assert_eq!(objects(&cluster), before);
}

#[test]
fn restarts_and_new_leaders_upload_nothing_again() {
    let mut cluster = cluster();
    for round in 0..6 {
        work(&mut cluster, 5);
        cluster.restart(round % 3, cluster.log.len() - 4);
        cluster.elect((round + round / 3) % 3);
    }
    work(&mut cluster, 5);
    assert_eq!(
        (full_backups(&cluster), inventory(&cluster).timelines.len()),
        (1, 1)
    );
    assert!(
        segments(&cluster)
            .windows(2)
            .all(|pair| pair[1].1.first == pair[0].1.last.index + 1)
    );
    assert_complete(&cluster);
}

#[test]
fn retention_goes_by_age_whoever_has_uploaded() {
    let mut cluster = cluster();
    for round in 0..60 * 4 {
        // A member that knows nothing of the earlier ones.
        cluster.restart(round % 3, cluster.log.len() - 2);
        cluster.elect(round % 3);
        work(&mut cluster, 8);
        idle(&mut cluster, 25);
        cluster.step(6 * HOUR_MS);
    }
    let inventory = inventory(&cluster);
    let history = inventory.timelines.values().next().unwrap();
    let ages = history
        .full_backups()
        .into_iter()
        .map(|full_backup| (cluster.now_ms - full_backup.at.time_ms) / DAY_MS);
    let ages: Vec<u64> = ages.collect();
    assert!((28..36).contains(&ages[0]) && ages.len() <= 13, "{ages:?}");
    assert!((1..6).all(|day| ages.contains(&day)), "{ages:?}");
    assert!(
        ages.windows(2).all(|pair| pair[0] - pair[1] <= 8),
        "{ages:?}"
    );
    assert!(history.spans().last().unwrap().from.time_ms < cluster.now_ms - DAY_MS);
    assert_eq!(
        inventory.gaps(*inventory.timelines.keys().next().unwrap()),
        []
    );
    assert!(inventory.is_intact() && objects(&cluster).len() < 150);
    for full_backup in history.full_backups() {
        check_restore(&cluster, TargetPoint::Index(full_backup.at.index)).unwrap();
    }
}

#[test]
fn a_store_that_is_gone_for_long_costs_a_gap_and_a_new_full_backup() {
    let mut cluster = cluster();
    cluster.options.sizes.tail_bytes = 200;
    cluster.restart(0, 0);
    work(&mut cluster, 5);
    cluster.store.is_gone.set(true);
    work(&mut cluster, 100);
    assert!(cluster.status(0).behind_ms > 95_000 && cluster.status(0).last_error.is_some());
    cluster.store.is_gone.set(false);
    idle(&mut cluster, 40);
    assert_complete(&cluster);
    assert_eq!(
        (cluster.status(0).behind_ms, cluster.status(0).last_error),
        (0, None)
    );
    assert!(
        cluster
            .events
            .iter()
            .any(|event| matches!(event, UploaderEvent::Gap(_)))
    );
    let refusal = index_of(&cluster, restore_target(TargetPoint::Index(50))).unwrap_err();
    assert!(refusal.contains("between two retained points"), "{refusal}");
    assert!(!refusal.contains("corruption"), "{refusal}");
}

#[test]
fn another_cluster_writes_nothing_and_an_heir_begins_a_timeline() {
    let mut first = cluster();
    work(&mut first, 10);
    let (before, timeline) = (objects(&first), first.status(0).timeline.unwrap());
    let mut stranger = cluster_on(first.store, 8);
    work(&mut stranger, 10);
    assert!(
        stranger
            .status(0)
            .last_error
            .unwrap()
            .contains("backups of cluster 7")
    );
    assert_eq!(objects(&stranger), before);

    let mut restored_cluster_id = cluster_on(stranger.store, timeline.restored_cluster_id(&[1]));
    work(&mut restored_cluster_id, 10);
    assert_eq!(restored_cluster_id.status(0).timeline.unwrap().number, 2);
    assert!(objects(&restored_cluster_id).starts_with(&before));
    assert_complete(&restored_cluster_id);
}

#[test]
fn a_cluster_that_begins_again_empty_does_not_hide_its_old_data() {
    let mut first = cluster();
    work(&mut first, 30);
    let mut again = cluster_on(first.store, 7);
    work(&mut again, 3);
    let refusal = index_of(&again, restore_target(TargetPoint::Newest)).unwrap_err();
    assert!(
        refusal.contains("--timeline 1") && refusal.contains("--timeline 2"),
        "{refusal}"
    );
}

#[test]
fn a_time_names_the_entries_up_to_it_or_asks_which_is_meant() {
    let mut cluster = cluster();
    work(&mut cluster, 30);
    let time_ms = cluster.log[20].time_ms + 500;
    assert_eq!(
        index_of(&cluster, restore_target(TargetPoint::Time(time_ms))),
        Ok(20)
    );
    let early = index_of(&cluster, restore_target(TargetPoint::Time(1))).unwrap_err();
    assert!(early.contains("the oldest is"), "{early}");

    cluster.nodes[1].skew_ms = -20_000;
    cluster.elect(1);
    work(&mut cluster, 30);
    let at = |occurrence| {
        let restore_target = restore_target(TargetPoint::Time(time_ms));
        index_of(
            &cluster,
            RestoreTarget {
                occurrence,
                ..restore_target
            },
        )
    };
    assert!(at(None).unwrap_err().contains("occurs twice"));
    assert_eq!(at(Some(Occurrence::Earlier)), Ok(20));
    assert_eq!(at(Some(Occurrence::Later)), Ok(41));
}

#[test]
fn a_clock_that_leaps_ahead_removes_nothing() {
    let mut cluster = cluster();
    for _ in 0..4 {
        cluster.step(DAY_MS);
        work(&mut cluster, 30);
    }
    let before = full_backups(&cluster);
    cluster.nodes[0].skew_ms = 400 * DAY_MS as i64;
    cluster.step(7 * HOUR_MS);
    work(&mut cluster, 60);
    assert_eq!(full_backups(&cluster), before);
}

#[test]
fn a_founded_store_opens_with_the_same_keys() {
    let mut cluster = cluster();
    work(&mut cluster, 300);
    let members = [Member {
        id: 9,
        ..Member::default()
    }];
    for bump in [0, 1 << 40] {
        let disk = Arc::new(MemDisk::new());
        let restored =
            restore(&cluster, restore_target(TargetPoint::Newest), disk.clone()).unwrap();
        let before = restored.view();
        let last = restored.at.revision;
        let (mut importer, mut catalog) = restored.into_rows().unwrap();
        importer.bump(last, bump).unwrap();
        importer.start_new_cluster(&members).unwrap();
        importer.finish().unwrap().1.run(&mut catalog).unwrap();
        let (_, stored) = Catalog::open(disk.clone(), "restored").unwrap();
        let state = State::open(
            Params::default(),
            stored.unwrap(),
            disk,
            "restored",
            Default::default(),
        );
        let after = state.unwrap().view();
        assert_eq!(
            (after.applied(), after.revision()),
            ((1, 1), before.revision() + bump as i64)
        );
        assert!(after.members().members.keys().eq([&9]));
        let facts = |view: &ReadView| {
            let all = pb::RangeRequest {
                key: vec![0].into(),
                range_end: vec![0].into(),
                ..Default::default()
            };
            let mut rows = rows(view);
            rows.retain(|(bucket, ..)| {
                ["lease", "authRoles"].contains(bucket) || *bucket == "key" && bump == 0
            });
            (
                view.range(&all).unwrap().kvs,
                rows,
                view.v2().value(b"/1/3").map(<[u8]>::to_vec),
            )
        };
        assert_eq!(facts(&after), facts(&before));
        assert!(facts(&after).2.is_some());
        assert!(bump > 0 || after.live_bytes() <= before.live_bytes() + 500);
    }
}

#[test]
fn other_keys_call_for_a_new_full_backup() {
    let mut cluster = cluster();
    for (recipients, expected) in [(0, 1), (5, 2), (5, 2), (6, 3)] {
        configure(&mut cluster, |options| options.recipients = recipients);
        assert_eq!(full_backups(&cluster), expected);
    }
}

#[test]
fn hashes_show_that_the_end_of_the_log_is_gone() {
    let mut cluster = cluster();
    work(&mut cluster, 30);
    for (object, _) in segments(&cluster) {
        cluster.store.remove(&object).unwrap();
    }
    assert!(
        index_of(&cluster, restore_target(TargetPoint::Newest))
            .unwrap_err()
            .contains("are missing")
    );
}
