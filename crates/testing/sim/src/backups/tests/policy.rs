//! Leaders whose encryption or retention differs from the repository's.

use super::*;

/// Restarts a member with the cluster's current options, and lets it lead.
fn lead(cluster: &mut Cluster, node: usize) {
    cluster.restart(node, cluster.log.len() - 5);
    cluster.elect(node);
    work(cluster, 30);
}

#[test]
fn a_leader_with_no_key_or_another_one_pauses_until_the_change_is_deliberate() {
    for recipients in [0, 6] {
        let mut cluster = cluster();
        configure(&mut cluster, |options| {
            (options.recipients, options.settings.reads_wal) = (5, true)
        });
        work(&mut cluster, 10);
        idle(&mut cluster, 60);
        let before = objects(&cluster);
        cluster.options.recipients = recipients;
        lead(&mut cluster, 1);
        assert_eq!(objects(&cluster), before);
        assert!(cluster.status(1).last_error.unwrap().contains("paused"));
        // A majority suffices for a new key, but not for none.
        lead(&mut cluster, 2);
        assert_eq!(objects(&cluster) == before, recipients == 0);
        cluster.options.settings.allows_unencrypted = true;
        lead(&mut cluster, 2);
        assert_complete(&cluster);
        assert_eq!(cluster.status(2).gap, None);
    }
}

#[test]
fn neither_an_empty_repository_nor_a_restore_drops_encryption() {
    for is_restore in [false, true] {
        let mut cluster = cluster();
        configure(&mut cluster, |options| options.recipients = 5);
        work(&mut cluster, 10);
        if is_restore {
            let id = cluster
                .status(0)
                .timeline
                .unwrap()
                .restored_cluster_id(&[1]);
            cluster = cluster_on(cluster.store, id);
        } else {
            cluster.store = FaultyStore::new(SeededRng::new(0, 0));
            cluster.options.recipients = 0;
            lead(&mut cluster, 0);
        }
        assert!(cluster.status(0).last_error.unwrap().contains("no key"));
        assert_eq!(inventory(&cluster).timelines.len(), usize::from(is_restore));
    }
}

#[test]
fn retention_is_shortened_only_when_every_voter_sets_it() {
    let mut cluster = cluster();
    days(&mut cluster, 4);
    cluster.options.settings.retention = KEEP_NOTHING;
    lead(&mut cluster, 1);
    assert_eq!(full_backups(&cluster), 5);
    // The only member with the longer retention is down.
    cluster.nodes[0].is_cut_off = true;
    lead(&mut cluster, 2);
    assert_eq!(full_backups(&cluster), 5);
    // Its replacement has the shorter one by default.
    cluster.options.settings.explicit_retention = [false; 3];
    lead(&mut cluster, 0);
    assert_eq!(full_backups(&cluster), 5);
    assert_eq!(cluster.status(0).retention_override.unwrap().days, 7);
    cluster.options.settings.explicit_retention = [true; 3];
    lead(&mut cluster, 0);
    assert_eq!(
        (full_backups(&cluster), cluster.status(0).retention_override),
        (2, None)
    );
}

#[test]
fn an_expired_full_backup_that_reappears_is_no_corruption_but_a_daily_one_must_be_whole() {
    for daily in [0, 7] {
        let mut cluster = cluster();
        configure(&mut cluster, |options| {
            options.settings.interval_ms = 5_000;
            options.settings.retention = Retention {
                days: daily,
                ..KEEP_NOTHING
            };
        });
        work(&mut cluster, 12);
        let head = newest(&cluster, HEAD_AND_PART[0]);
        let content = cluster.store.objects.borrow()[&head].0.clone();
        work(&mut cluster, 120);
        assert!(!objects(&cluster).contains(&head));

        // A delayed duplicate of the upload arrives.
        (cluster.store.put(head.timeline, head.kind, content)).unwrap();
        assert_eq!(problems_from(&cluster, head.timeline, 0), []);

        if daily > 0 {
            let mut stored = objects(&cluster).into_iter();
            let oldest_part = stored.find(|it| HEAD_AND_PART[1](&it.kind)).unwrap();
            cluster.store.remove(&oldest_part).unwrap();
            let problems = problems_from(&cluster, head.timeline, 0);
            assert!(problems[0].what.contains("lacks 1 of its parts"));
        }
    }
}
