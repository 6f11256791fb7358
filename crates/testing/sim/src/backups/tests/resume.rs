//! Uploads that resume from the WAL, after power failures and outages of the repository.

use super::*;

fn cluster_with_wal() -> Cluster {
    let mut cluster = cluster();
    configure(&mut cluster, |options| {
        options.settings.reads_wal = true;
        options.sizes.tail_bytes = 400;
        options.sizes.segment_bytes = 300;
    });
    cluster
}

/// Returns the restored index, and whether the restore warns.
fn restore_time(cluster: &Cluster, time_ms: u64) -> (usize, bool) {
    let target = restore_target(TargetPoint::Time(time_ms));
    let plan = backup::plan(&inventory(cluster), target).unwrap();
    let restored = restore(cluster, target, Arc::new(MemDisk::new())).unwrap();
    let index = restored.at.index as usize;
    assert_eq!(rows(&restored.view()), rows(&cluster.log[index].view));
    let late = backup::late_writes(&cluster.store, &plan, &restored.at).unwrap();
    (index, late.is_some())
}

#[test]
fn every_time_restores_its_writes_or_warns_after_power_failures_and_outages() {
    let (mut incomplete, mut silent) = (0, 0);
    for seed in 0..12 {
        let mut cluster = cluster_with_wal();
        cluster.rng = SeededRng::new(seed, CONCERN);
        let start_ms = cluster.now_ms;
        for _ in 0..25 {
            work(&mut cluster, 3);
            write(&mut cluster);
            let node = cluster.rng.below(3) as usize;
            match cluster.rng.below(4) {
                0 => cluster.store.is_gone.set(node > 0),
                1 => cluster.elect(node),
                2 => {
                    cluster.now_ms += 5_000;
                    power_failure(&mut cluster);
                }
                _ => {}
            }
        }
        heal(&mut cluster).unwrap();
        let status = cluster.status(cluster.leader);
        assert_eq!(
            (status.gap, full_backups(&cluster)),
            (None, 1),
            "seed {seed}"
        );
        for time_ms in (start_ms + 500..cluster.log.last().unwrap().time_ms).step_by(3_000) {
            let (index, warns) = restore_time(&cluster, time_ms);
            let expected = cluster
                .log
                .iter()
                .rposition(|entry| entry.time_ms <= time_ms)
                .unwrap();
            let lacks_writes = cluster.log[expected]
                .view
                .differs_from(&cluster.log[index].view);
            assert!(
                index <= expected && (warns || !lacks_writes),
                "seed {seed}: {index}, {expected}"
            );
            incomplete += usize::from(lacks_writes);
            silent += usize::from(!warns);
        }
    }
    assert!(incomplete > 0 && silent > 0, "{incomplete}, {silent}");
}

#[test]
fn waypoints_preserve_the_times_across_a_restart() {
    let mut cluster = cluster_with_wal();
    cluster.store.is_gone.set(true);
    work(&mut cluster, 30);
    cluster.now_ms += HOUR_MS;
    (0..3).for_each(|node| cluster.cut_power(node, 20, usize::MAX));
    heal(&mut cluster).unwrap();
    for index in 5..30 {
        assert_eq!(
            restore_time(&cluster, cluster.log[index].time_ms + 500).0,
            index
        );
    }
}

#[test]
fn a_backlog_beyond_the_budget_is_a_gap_that_every_leader_reports() {
    let mut cluster = cluster_with_wal();
    cluster.wal_budget = 20;
    work(&mut cluster, 5);
    cluster.store.is_gone.set(true);
    work(&mut cluster, 60);
    heal(&mut cluster).unwrap();
    let gap = cluster.status(0).gap.unwrap();
    cluster.elect(1);
    work(&mut cluster, 5);
    assert_eq!(cluster.status(1).gap, Some(gap));
    days(&mut cluster, 1);
    assert_eq!(cluster.status(1).gap, None);
}
