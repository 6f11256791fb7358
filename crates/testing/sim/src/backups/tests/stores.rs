//! Stores that are append-only, hold objects, list late, throttle, fill up or hang.

use backup::Scope;

use super::*;

/// Writes every `every_ms`, with a new leader each day. Pages and memory are scaled to that rate.
fn thirty_append_only_days(every_ms: u64) {
    let writes = DAY_MS / every_ms;
    let objects_max = 1_000 + writes as usize / 2;
    let mut cluster = cluster();
    configure(&mut cluster, |options| options.sizes.run_segments = 16);
    cluster.store.refuses_removals.set(true);
    cluster.store.objects_max.set(objects_max);
    cluster.store.page_rows.set(writes as usize / 20);
    let mut requests = Vec::new();
    for day in 0..30 {
        cluster.elect(day % 3);
        for _ in 0..writes {
            write(&mut cluster);
            (0..5).for_each(|_| cluster.step(every_ms / 5));
        }
        requests.push(cluster.store.requests.take());
        let status = cluster.status(cluster.leader);
        assert_eq!(
            (status.failures, status.corruptions, status.last_error),
            (0, 0, None)
        );
        assert!(status.undeletable > 0 && status.unverified_ms < 2 * DAY_MS);
    }
    let (stored, peak) = (objects(&cluster).len(), cluster.store.inventory_peak.get());
    println!("{stored} objects, at most {peak} in memory; requests per day: {requests:?}");
    assert!(peak <= objects_max && stored > 5 * objects_max);
    let [early, late] = [&requests[9..16], &requests[23..]].map(|week| week.iter().sum::<u64>());
    assert!(late < early + early / 5, "{requests:?}");
    assert_complete(&cluster);

    let index = cluster.log.len() - 2 * writes as usize;
    let target = TargetPoint::Index(index as u64);
    let narrow = cluster.store.list_scope(Scope::Since(target)).unwrap();
    assert!(narrow.count() < stored as u64 / 4 && narrow.is_intact());
    let plan = backup::plan(&narrow, restore_target(target)).unwrap();
    let restored = with_context(Arc::new(MemDisk::new()), |context| {
        backup::restore(&cluster.store, &plan, context)
    });
    assert!(rows(&restored.unwrap().view()) == rows(&cluster.log[index].view));

    cluster.store.objects_max.set(usize::MAX);
    assert!(inventory(&cluster).is_intact() && full_backups(&cluster) <= 31);
    for day in [1, 15] {
        check_restore(&cluster, TargetPoint::Index(day * writes)).unwrap();
    }
}

#[test]
fn thirty_days_in_an_append_only_bucket_take_bounded_memory_and_requests() {
    thirty_append_only_days(600_000);
}

#[test]
#[ignore = "260,000 writes"]
fn thirty_busy_days_in_an_append_only_bucket() {
    thirty_append_only_days(10_000);
}

#[test]
fn held_objects_stop_no_other_deletion_and_are_not_corruption() {
    let holds: [fn(&Kind) -> bool; 5] = [
        |_| false,
        |kind| matches!(kind, Kind::Log(segment) if (segment.first..=segment.last.index).contains(&15)),
        HEAD_AND_PART[0],
        HEAD_AND_PART[1],
        |_| true,
    ];
    let mut unheld = None;
    for is_held in holds {
        let mut cluster = cluster();
        configure(&mut cluster, |options| options.settings.retention.weeks = 0);
        work(&mut cluster, 30);
        let mut held = objects(&cluster);
        held.retain(|object| is_held(&object.kind));
        // The record of the current retention never expires.
        held.retain(|object| !matches!(object.kind, Kind::Retention { .. }));
        cluster.store.held.borrow_mut().extend(&held);
        work(&mut cluster, 200);
        assert!(objects(&cluster).len() < 110 + 2 * held.len());
        for _ in 0..10 {
            days(&mut cluster, 1);
            assert!(inventory(&cluster).is_intact());
        }
        idle(&mut cluster, 300);
        let count = objects(&cluster).len();
        assert!(
            count <= *unheld.get_or_insert(count) + 2 * held.len() + 5,
            "{count} {unheld:?}"
        );
        let status = cluster.status(0);
        assert_eq!((status.failures, status.corruptions), (0, 0));
        assert_eq!(problems_from(&cluster, status.timeline.unwrap(), 0), []);
        assert_eq!(
            count_events(&cluster, |event| matches!(
                event,
                UploaderEvent::Undeletable(_)
            )),
            held.len().min(1)
        );

        cluster.store.held.take();
        days(&mut cluster, 1);
        assert!(
            objects(&cluster)
                .iter()
                .all(|object| !held.contains(object))
        );
        assert_eq!(cluster.status(0).undeletable, 0);
        assert_complete(&cluster);
    }
}

#[test]
fn a_lagging_listing_is_not_corruption() {
    for lag_ms in [2_000, 30_000, 600_000] {
        let store = FaultyStore::new(SeededRng::new(0, 0));
        store.listing_lag_ms.set(lag_ms);
        let mut cluster = cluster_on(store, 7);
        work(&mut cluster, 300);
        days(&mut cluster, 1);
        let status = cluster.status(0);
        assert_eq!(
            (status.full_backups, status.corruptions, status.failures),
            (2, 0, 0)
        );
        assert_eq!(
            count_events(&cluster, |event| *event == UploaderEvent::RestoreTested),
            2
        );
        assert_complete(&cluster);
    }
}

#[test]
fn a_store_that_loses_everything_gets_full_backups_less_and_less_often() {
    let mut cluster = cluster();
    for _ in 0..900 {
        work(&mut cluster, 1);
        cluster.store.objects.take();
    }
    let status = cluster.status(0);
    assert!((3..12).contains(&status.full_backups), "{status:?}");
}

#[test]
fn throttled_listings_back_off_and_stop_no_upload() {
    let mut cluster = cluster();
    configure(&mut cluster, |options| {
        options.settings.interval_ms = 100_000
    });
    cluster.store.throttles_listings.set(true);
    work(&mut cluster, 600);
    assert!(cluster.store.listings.get() < 20);
    let status = cluster.status(0);
    assert!(status.full_backups >= 5 && status.last_error.unwrap().contains("SlowDown"));
    assert_complete(&cluster);
    cluster.store.throttles_listings.set(false);
    work(&mut cluster, 600);
    assert_eq!(cluster.status(0).last_error, None);
    assert_eq!(
        count_events(&cluster, |event| *event == UploaderEvent::Recovered),
        1
    );
}

#[test]
fn a_full_backup_that_does_not_fit_leaves_the_space_to_the_log() {
    let mut cluster = cluster();
    configure(&mut cluster, |options| options.sizes.part_bytes = 4_000);
    for key in 0..50 {
        let value: Vec<u8> = (0..4_000).map(|_| cluster.rng.any() as u8).collect();
        let put = Some(pb::PutRequest {
            key: format!("large/{key}").into(),
            value: value.into(),
            ..Default::default()
        });
        cluster.commit(&pb::InternalRaftRequest {
            put,
            ..Default::default()
        });
    }
    idle(&mut cluster, 3);
    cluster
        .store
        .capacity_bytes
        .set(Some(cluster.store.bytes() + 100_000));
    cluster.step(DAY_MS);
    // With jitter, the sixth pause ends after 252 to 315 seconds.
    work(&mut cluster, 240);
    assert_complete(&cluster);
    let status = cluster.status(0);
    assert!(
        status.failures < 8 && status.full_backup_overdue_ms > 230_000,
        "{status:?}"
    );
    assert!(status.last_error.unwrap().contains("does not fit"));
    assert_eq!(newest(&cluster, HEAD_AND_PART[1]), objects(&cluster)[1]);
    cluster.store.capacity_bytes.set(None);
    idle(&mut cluster, 120);
    assert_eq!(
        (full_backups(&cluster), cluster.status(0).last_error),
        (2, None)
    );
}

#[test]
fn backups_resume_at_once_after_a_hang() {
    // The hang begins in each of the tasks that a new day brings.
    for (steps, hang_ms) in (0..12).zip([32_000, 8 * HOUR_MS].into_iter().cycle()) {
        let mut cluster = cluster();
        work(&mut cluster, 5);
        cluster.step(DAY_MS);
        (0..steps).for_each(|_| cluster.step(100));
        cluster.store.hangs.set(true);
        work(&mut cluster, 5);
        cluster.step(hang_ms);
        work(&mut cluster, 5);
        // Drops the entries in memory, as an overflow does.
        write(&mut cluster);
        cluster.catch_up(0, true);
        cluster.store.hangs.set(false);
        idle(&mut cluster, 3);
        assert_eq!(cluster.status(0).behind_ms, 0, "{steps}");
        assert_complete(&cluster);
    }
}

#[test]
fn a_longer_upload_interval_saves_requests_and_loses_nothing_in_a_failover() {
    let mut cluster = cluster();
    configure(&mut cluster, |options| {
        options.settings.upload_interval_ms = 120_000
    });
    cluster.store.requests.set(0);
    for _ in 0..1_150 {
        work(&mut cluster, 1);
        assert!(cluster.status(0).behind_ms <= 121_000);
    }
    assert!(
        cluster.store.requests.get() < 22,
        "{:?}",
        cluster.store.requests
    );
    assert_eq!(
        count_events(&cluster, |event| matches!(event, UploaderEvent::Slow(_))),
        0
    );
    cluster.elect(1);
    idle(&mut cluster, 2);
    assert_complete(&cluster);
    assert_eq!(full_backups(&cluster), 1);
}

#[test]
fn a_follower_reports_a_repository_that_it_cannot_use() {
    let mut cluster = cluster();
    cluster.store.is_gone.set(true);
    cluster.restart(1, cluster.log.len() - 1);
    idle(&mut cluster, 10);
    assert!(cluster.status(1).last_error.is_some());
    assert_eq!(
        count_events(&cluster, |event| matches!(
            event,
            UploaderEvent::Unusable(_)
        )),
        1
    );
    cluster.store.is_gone.set(false);
    idle(&mut cluster, 10);
    assert_eq!(cluster.status(1).last_error, None);
}
