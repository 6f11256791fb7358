//! A member with wrong data, and a store that keeps all objects.

use backup::{Failure, Verdict};
use pb::alarm_request::AlarmAction;

use super::*;

type Request = pb::InternalRaftRequest;

fn put(key: &str, value: &str) -> Request {
    Request {
        put: Some(pb::PutRequest {
            key: key.to_owned().into(),
            value: value.to_owned().into(),
            ..Default::default()
        }),
        ..Default::default()
    }
}

/// For each part of the data, two requests with different effects.
fn differences() -> [[Request; 2]; 4] {
    let v2 = |value: &'static str| {
        state::v2::propose(pb::Request {
            method: Some("PUT".to_owned()),
            path: Some("/1/flipped".into()),
            val: Some(value.into()),
            ..Default::default()
        })
    };
    let role = |name: &str| Request {
        auth_role_add: Some(pb::AuthRoleAddRequest { name: name.into() }),
        ..Default::default()
    };
    let lease = |id| Request {
        lease_grant: Some(pb::LeaseGrantRequest { id, ttl: 60 }),
        ..Default::default()
    };
    [
        ["a", "b"].map(|value| put("flipped", value)),
        ["a", "b"].map(v2),
        ["a", "b"].map(role),
        [77, 78].map(lease),
    ]
}

/// Raises the alarm for a node, and clears it in the same batch.
fn alarm(cluster: &mut Cluster, node: u64) {
    for action in [AlarmAction::Activate, AlarmAction::Deactivate] {
        cluster.commit(&Request {
            alarm: Some(pb::AlarmRequest {
                action: action as i32,
                member_id: node + 1,
                alarm: pb::AlarmType::Corrupt as i32,
            }),
            ..Default::default()
        });
    }
}

/// Writes once a second, and returns the last index.
fn puts(cluster: &mut Cluster, seconds: u64) -> u64 {
    for _ in 0..seconds {
        cluster.commit(&put("other", "1"));
        idle(cluster, 1);
    }
    cluster.log.len() as u64 - 1
}

/// Node 0 leads with wrong data, and has taken a full backup. With `has_older`, a correct one
/// precedes it. Returns the index of the wrong full backup.
fn with_wrong_full_backup([right, wrong]: &[Request; 2], has_older: bool) -> (Cluster, u64) {
    let mut cluster = cluster();
    cluster.options.settings.tests_restores = false;
    if !has_older {
        cluster.store.objects.borrow_mut().clear();
        cluster.store.is_gone.set(true);
    }
    (0..3).for_each(|node| cluster.restart(node, 1));
    puts(&mut cluster, 3);
    cluster.commit(right);
    cluster.diverge(0, wrong);
    cluster.store.is_gone.set(false);
    cluster.step(DAY_MS);
    puts(&mut cluster, 12);
    assert_eq!(full_backups(&cluster), 1 + usize::from(has_older));
    let index = cluster.status(0).full_backup.unwrap().index;
    (cluster, index)
}

fn verified(cluster: &Cluster) -> backup::Report {
    let inventory = inventory(cluster);
    let history = inventory.timelines.values().next().unwrap();
    let verify = |context: &mut backup::RestoreContext<'_>| {
        backup::verify(&cluster.store, history, 0, context)
    };
    with_context(Arc::new(MemDisk::new()), verify).unwrap()
}

#[test]
fn a_member_that_differs_stores_the_log_but_no_full_backup() {
    let mut cluster = cluster();
    puts(&mut cluster, 3);
    cluster.nodes[0].verdict = Verdict::Differs;
    let count = |cluster: &Cluster| objects(cluster).len() - segments(cluster).len();
    let before = count(&cluster);
    cluster.step(DAY_MS);
    puts(&mut cluster, 40);
    assert_eq!(count(&cluster), before);
    assert_complete(&cluster);
    let status = cluster.status(0);
    assert!(
        status.full_backup_overdue_ms > 30_000 && status.last_error.unwrap().contains("may differ")
    );
    assert!(!cluster.events.contains(&UploaderEvent::Recovered));
    cluster.nodes[0].verdict = Verdict::Agrees;
    idle(&mut cluster, 10);
    assert_eq!(
        (
            full_backups(&cluster),
            cluster.status(0).full_backup_overdue_ms
        ),
        (2, 0)
    );
}

#[test]
fn after_an_alarm_every_point_is_restored_from_a_right_full_backup() {
    for difference in differences() {
        let (mut cluster, wrong) = with_wrong_full_backup(&difference, true);
        alarm(&mut cluster, 0);
        cluster.elect(1);
        let last = puts(&mut cluster, 5);
        assert_eq!(full_backups(&cluster), 3);
        for index in (wrong..last).step_by(3) {
            let restored = check_restore(&cluster, TargetPoint::Index(index));
            assert_eq!(restored, Ok(index as usize));
        }
        assert_complete(&cluster);
        let report = verified(&cluster);
        assert!(
            report
                .full_backups
                .iter()
                .all(|full_backup| full_backup.from.index != wrong)
        );
        let [problem] = &report.problems[..] else {
            panic!("{report:?}");
        };
        assert!(problem.what.contains("can't be trusted"), "{problem:?}");
        check_restore(&cluster, TargetPoint::Index(problem.good.unwrap().index)).unwrap();
    }
}

#[test]
fn a_wrong_full_backup_that_nothing_replaces_is_refused() {
    let (mut cluster, wrong) = with_wrong_full_backup(&differences()[0], false);
    // The cluster is lost before another member has led.
    cluster.nodes[0].verdict = Verdict::Differs;
    alarm(&mut cluster, 0);
    idle(&mut cluster, 3);
    assert!(cluster.status(0).behind_ms > 0);
    for target in [TargetPoint::Newest, TargetPoint::Index(wrong)] {
        let refusal = index_of(&cluster, restore_target(target)).unwrap_err();
        assert!(refusal.contains("member 1 was found"), "{refusal}");
    }
    let report = verified(&cluster);
    assert!(report.full_backups.is_empty() && report.problems[0].good.is_none());

    let mut plan = backup::plan(&inventory(&cluster), restore_target(TargetPoint::Newest)).unwrap();
    plan.is_checked = false;
    let restore =
        |context: &mut backup::RestoreContext<'_>| backup::restore(&cluster.store, &plan, context);
    assert!(with_context(Arc::new(MemDisk::new()), restore).is_ok());

    // A leader that has never seen the alarm learns of it from the store.
    cluster.restart(1, cluster.log.len() - 1);
    cluster.elect(1);
    idle(&mut cluster, 5);
    assert_eq!(full_backups(&cluster), 2);
    assert_complete(&cluster);
}

#[test]
fn the_hashes_of_the_next_leader_show_a_wrong_full_backup_without_an_alarm() {
    for has_older in [false, true] {
        let (mut cluster, wrong) = with_wrong_full_backup(&differences()[0], has_older);
        cluster.elect(1);
        puts(&mut cluster, 30);
        let plan = backup::plan(
            &inventory(&cluster),
            restore_target(TargetPoint::Index(wrong)),
        )
        .unwrap();
        let restore = |context: &mut backup::RestoreContext<'_>| {
            backup::restore(&cluster.store, &plan, context)
        };
        let early = with_context(Arc::new(MemDisk::new()), restore);
        assert!(matches!(early, Err(Failure::Wrong(_))));
        match has_older {
            true => assert_complete(&cluster),
            false => assert!(index_of(&cluster, restore_target(TargetPoint::Newest)).is_err()),
        }
        let report = verified(&cluster);
        let named = report.problems.iter().filter_map(|problem| problem.good);
        assert!(!report.problems.is_empty() && named.clone().all(|good| good.index < wrong));
    }
}

#[test]
fn an_alarm_for_another_member_costs_one_full_backup_and_no_point() {
    for verdict in [Verdict::Agrees, Verdict::Unknown] {
        let mut cluster = cluster();
        cluster.nodes[0].verdict = verdict;
        puts(&mut cluster, 3);
        cluster.step(DAY_MS);
        let before = puts(&mut cluster, 10);
        alarm(&mut cluster, 2);
        puts(&mut cluster, 10);
        cluster.elect(1);
        puts(&mut cluster, 10);
        assert_eq!(
            (full_backups(&cluster), cluster.status(1).behind_ms),
            (3, 0)
        );
        check_restore(&cluster, TargetPoint::Index(before)).unwrap();
        assert_eq!(verified(&cluster).problems, []);
    }
}

#[test]
fn a_store_that_refuses_removals_is_listed_rarely_and_in_bounded_memory() {
    const OBJECTS_MAX: usize = 400;
    let mut cluster = cluster();
    cluster.store.objects_max.set(OBJECTS_MAX);
    cluster.store.refuses_removals.set(true);
    puts(&mut cluster, 3_000);
    assert!(cluster.store.listings.get() < 20);
    let listed = inventory(&cluster);
    let kept: usize = listed.timelines.values().map(|h| h.objects.len()).sum();
    assert!(kept <= OBJECTS_MAX && listed.count() > 3_000 && listed.omitted.horizon.is_none());
    assert_complete(&cluster);
    assert_eq!(
        (full_backups(&cluster), cluster.status(0).corruptions),
        (1, 0)
    );

    cluster.store.refuses_removals.set(false);
    cluster.step(HOUR_MS);
    idle(&mut cluster, 900);
    assert!(objects(&cluster).len() < OBJECTS_MAX);
    assert_complete(&cluster);
}
