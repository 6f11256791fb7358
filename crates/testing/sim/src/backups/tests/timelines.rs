//! Clusters that share a repository, and members that do not.

use backup::Conflict;
use state::lineage::{Change, Event, Lineage};

use super::*;

fn take_store(cluster: &mut Cluster) -> FaultyStore {
    std::mem::replace(&mut cluster.store, FaultyStore::new(SeededRng::new(0, 0)))
}

/// Lets the other cluster run on the same store.
fn hand_over(from: &mut Cluster, to: &mut Cluster) {
    (to.store, to.now_ms) = (take_store(from), from.now_ms);
}

#[test]
fn two_clusters_with_one_id_warn_and_leave_each_other_alone() {
    for is_remembered in [true, false] {
        let mut first = cluster();
        days(&mut first, 4);
        first.elect(0);
        idle(&mut first, 3);
        let (before, timeline) = (objects(&first), first.status(0).timeline);
        let mut twin = cluster_on(take_store(&mut first), 7);
        configure(&mut twin, |options| {
            options.settings.retention = KEEP_NOTHING
        });
        days(&mut twin, 2);
        assert!(objects(&twin).starts_with(&before));
        assert_eq!(twin.status(0).conflicts, 1);

        // After a gap, the first can compare its log with neither timeline.
        let twins = objects(&twin).split_off(before.len());
        hand_over(&mut twin, &mut first);
        (0..10).for_each(|_| write(&mut first));
        configure(&mut first, |options| {
            options.previous_timeline = timeline.filter(|_| is_remembered).zip(Some(u64::MAX))
        });
        work(&mut first, 30);
        let own = first.status(0).timeline.unwrap();
        assert_eq!(own.number, if is_remembered { 1 } else { 3 });
        assert!(
            inventory(&first).timelines[&twins[0].timeline]
                .objects
                .keys()
                .eq(&twins)
        );
        assert_eq!(problems_from(&first, own, 0), []);
        if is_remembered {
            assert_eq!(
                count_events(&first, |event| matches!(
                    event,
                    UploaderEvent::Conflict(Conflict::Concurrent, ..)
                )),
                1
            );
            assert!(
                index_of(&first, restore_target(TargetPoint::Newest))
                    .unwrap_err()
                    .contains("choose one")
            );
        }
    }
}

#[test]
fn a_drill_deletes_nothing_of_an_idle_source() {
    let mut source = cluster();
    days(&mut source, 4);
    let (before, timeline) = (objects(&source), source.status(0).timeline.unwrap());
    let mut drill = cluster_on(source.store, timeline.restored_cluster_id(&[1]));
    configure(&mut drill, |options| {
        options.settings.retention = KEEP_NOTHING
    });
    days(&mut drill, 3);
    assert!(objects(&drill).starts_with(&before));
}

#[test]
fn a_recovered_cluster_expires_its_origin_only_if_that_has_stopped() {
    for is_running in [false, true] {
        let mut first = cluster();
        days(&mut first, 4);
        let timeline = first.status(0).timeline.unwrap();
        let mut restored_cluster_id = cluster_on(take_store(&mut first), timeline.successor(1));
        if is_running {
            hand_over(&mut restored_cluster_id, &mut first);
            work(&mut first, 10);
            hand_over(&mut first, &mut restored_cluster_id);
        }
        configure(&mut restored_cluster_id, |options| {
            options.settings.retention = KEEP_NOTHING
        });
        assert_eq!(
            inventory(&restored_cluster_id).timelines[&timeline]
                .full_backups()
                .len(),
            if is_running { 5 } else { 2 }
        );
        assert_eq!(
            restored_cluster_id.status(0).conflicts,
            u64::from(is_running)
        );
    }
}

#[test]
fn no_restore_silently_takes_a_cluster_that_started_empty() {
    // Seconds of writes after each empty start.
    for lives in [&[0][..], &[2, 5], &[100]] {
        let mut cluster = cluster();
        work(&mut cluster, 30);
        for seconds in lives {
            cluster = cluster_on(cluster.store, 7);
            let names_it = |event: &UploaderEvent| matches!(event, UploaderEvent::Conflict(Conflict::StartedOver, timeline, _) if timeline.number == 1);
            work(&mut cluster, *seconds);
            assert_eq!(count_events(&cluster, names_it), 1);
        }
        for target in [TargetPoint::Newest, TargetPoint::Time(cluster.now_ms)] {
            let refusal = index_of(&cluster, restore_target(target)).unwrap_err();
            assert!(refusal.contains("--timeline 1"), "{refusal}");
        }
    }
}

#[test]
fn a_directory_is_stale_only_while_it_lacks_the_leaders_uploads() {
    let mut cluster = cluster();
    configure(&mut cluster, |options| options.is_directory = true);
    cluster.elect(1);
    work(&mut cluster, 30);
    assert_eq!(
        count_events(&cluster, |event| matches!(
            event,
            UploaderEvent::Unusable(_)
        )),
        0
    );
    let markers = |cluster: &Cluster| {
        objects(cluster)
            .iter()
            .filter(|object| matches!(object.kind, Kind::Stale { .. }))
            .count()
    };
    assert_eq!(markers(&cluster), 0);

    // This leader uploads nothing here.
    cluster.elect(2);
    cluster.nodes[2].leads = None;
    work(&mut cluster, 300);
    assert!(cluster.status(1).last_error.unwrap().contains("not shared"));
    assert_eq!(markers(&cluster), 1);
    for target in [TargetPoint::Newest, TargetPoint::Time(cluster.now_ms)] {
        assert!(
            index_of(&cluster, restore_target(target))
                .unwrap_err()
                .contains("stale")
        );
    }
    check_restore(&cluster, TargetPoint::Index(20)).unwrap();

    cluster.elect(0);
    days(&mut cluster, 1);
    assert_complete(&cluster);
    assert_eq!((markers(&cluster), cluster.status(1).last_error), (0, None));
}

/// A cluster with the ID 7 and this history, which has not reached a repository yet.
fn with_history(id: u64) -> Cluster {
    let mut cluster = cluster();
    cluster.elect(0);
    cluster.commit(
        &Change::Adopt(Lineage {
            id,
            ..Lineage::default()
        })
        .request(),
    );
    take_store(&mut cluster);
    (0..3).for_each(|node| cluster.restart(node, cluster.log.len() - 1));
    cluster
}

#[test]
fn two_histories_that_start_together_never_share_a_timeline() {
    for head_start in 0..12 {
        let [mut one, mut two] = [1, 2].map(with_history);
        for step in 0..100 {
            write(&mut one);
            one.step(100);
            hand_over(&mut one, &mut two);
            if step >= head_start {
                write(&mut two);
                two.step(100);
            }
            hand_over(&mut two, &mut one);
        }

        let timelines = [&one, &two].map(|cluster| cluster.status(0).timeline.unwrap());
        assert_ne!(timelines[0], timelines[1], "{head_start}");
        for timeline in timelines {
            assert_eq!(problems_from(&one, timeline, 0), [], "{head_start}");
        }
        assert_eq!(full_backups(&one), 2, "{head_start}");
    }
}

#[test]
fn a_history_that_has_overtaken_another_does_not_continue_its_timeline() {
    // The first gets its ID after its timeline, as in an upgrade.
    let mut first = cluster();
    first.elect(0);
    work(&mut first, 3);
    first.commit(
        &Change::Adopt(Lineage {
            id: 1,
            ..Lineage::default()
        })
        .request(),
    );
    idle(&mut first, 3);
    let mut second = with_history(2);
    (0..100).for_each(|_| write(&mut second));
    hand_over(&mut first, &mut second);
    configure(&mut second, |_| {});
    assert_eq!(second.status(0).timeline.unwrap().number, 2);
}

#[test]
fn a_cluster_that_replaces_a_lost_id_keeps_its_timeline() {
    // Only the event distinguishes it from another lineage.
    for (event, number) in [(Event::Upgrade, 1), (Event::Founding, 2)] {
        let mut cluster = cluster();
        cluster.elect(0);
        work(&mut cluster, 3);
        idle(&mut cluster, 3);
        let timeline = cluster.status(0).timeline.unwrap();
        let lost_id = Kind::Owner { lineage: 1 };
        backup::Store::put(&cluster.store, timeline, lost_id, bytes::Bytes::new()).unwrap();

        let history = Lineage {
            id: 2,
            event,
            ..Lineage::default()
        };
        cluster.commit(&Change::Adopt(history).request());
        work(&mut cluster, 3);
        idle(&mut cluster, 10);
        assert_eq!(cluster.status(0).timeline.unwrap().number, number);
    }
}

#[test]
fn a_forced_start_reports_lost_writes_although_it_has_overtaken_them() {
    for missed in [0, 1] {
        let mut original = with_history(1);
        original.elect(0);
        (0..5 + missed).for_each(|_| write(&mut original));
        idle(&mut original, 10);

        let mut forced = with_history(1);
        forced.elect(0);
        (0..5).for_each(|_| write(&mut forced));
        let ancestry = Default::default();
        forced.commit(&Change::Force { id: 2, ancestry }.request());
        (0..3).for_each(|_| forced.elect(0));
        (0..10).for_each(|_| write(&mut forced));
        hand_over(&mut original, &mut forced);
        configure(&mut forced, |_| {});
        idle(&mut forced, 10);

        let status = forced.status(0);
        assert_eq!(status.timeline.unwrap().number, 2);
        let lost = status.lost.map(|(timeline, _)| timeline.number);
        assert_eq!(lost, (missed > 0).then_some(1));
    }
}

#[test]
fn a_forced_start_reports_lost_writes_while_its_former_cluster_continues() {
    let mut original = with_history(1);
    original.elect(0);
    (0..5).for_each(|_| write(&mut original));
    idle(&mut original, 10);

    let mut forced = with_history(1);
    forced.elect(0);
    (0..5).for_each(|_| write(&mut forced));
    let ancestry = Default::default();
    forced.commit(&Change::Force { id: 2, ancestry }.request());
    forced.elect(0);
    hand_over(&mut original, &mut forced);
    configure(&mut forced, |_| {});
    idle(&mut forced, 10);
    assert!(forced.status(0).lost.is_none());

    hand_over(&mut forced, &mut original);
    work(&mut original, 20);
    idle(&mut original, 10);

    hand_over(&mut original, &mut forced);
    configure(&mut forced, |_| {});
    idle(&mut forced, 10);
    let lost = forced.status(0).lost.map(|(timeline, _)| timeline.number);
    assert_eq!(lost, Some(1));
}

#[test]
fn an_idle_leader_notices_an_exchanged_directory() {
    let mut cluster = cluster();
    work(&mut cluster, 5);
    let share = take_store(&mut cluster);
    configure(&mut cluster, |options| options.is_directory = true);
    work(&mut cluster, 5);
    idle(&mut cluster, 120);

    cluster.store = share;
    idle(&mut cluster, 10);
    assert_complete(&cluster);
}
