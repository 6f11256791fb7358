//! Simulates backups: members that lead, lag and crash, clocks that differ, and a store that fails.
//!
//! Whatever point a member reports must be restorable, with exactly the rows that the cluster had. So must
//! every point that once was, until retention allows it to go. Start with [`run`].

mod cluster;
mod store;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;

use backup::{
    Inventory, Options, RestoreTarget, Restored, Retention, Settings, Sizes, Store as _,
    TargetPoint, UploaderEvent,
};
use proto::etcdserverpb as pb;
use state::ReadView;
use storage::disk::MemDisk;

use crate::rng::SeededRng;
use cluster::{Cluster, with_context};
use store::FaultyStore;

/// Number of this concern for [`SeededRng::new`].
const CONCERN: u64 = 0xb0;
const STEPS: u64 = 700;
/// The largest difference of a clock.
const SKEW_MS: u64 = 8_000;

/// Runs one seed.
///
/// # Errors
/// The broken rule.
pub fn run(seed: u64) -> Result<(), String> {
    let mut rng = SeededRng::new(seed, CONCERN);
    let mut options = options(&mut rng);
    options.is_directory = seed.is_multiple_of(4);
    options.settings.reads_wal = !seed.is_multiple_of(3);
    let quirks = seed
        .is_multiple_of(2)
        .then(|| SeededRng::new(seed, CONCERN + 2));
    let store = FaultyStore::new(SeededRng::new(seed, CONCERN + 1));
    let mut cluster = Cluster::new(options, store, rng);
    if seed.is_multiple_of(5) {
        cluster.wal_budget = 40;
    }
    let outcome = disturb(&mut cluster, quirks).and_then(|()| heal(&mut cluster));
    outcome.map_err(|why| {
        format!(
            "backups: seed {seed}, entry {}: {why}",
            cluster.log.len() - 1
        )
    })
}

fn options(rng: &mut SeededRng) -> Options {
    Options {
        cluster_id: 7,
        salt: 0,
        recipients: 0,
        is_directory: false,
        previous_timeline: None,
        settings: Settings {
            interval_ms: rng.between(5_000, 60_000),
            upload_interval_ms: 800,
            explicit_retention: [true; 3],
            allows_unencrypted: false,
            reads_wal: false,
            tests_restores: rng.chance(700),
            retention: Retention {
                log_ms: rng.between(0, 60_000),
                days: rng.below(2),
                weeks: 0,
            },
        },
        sizes: Sizes {
            tail_bytes: *rng.pick(&[1 << 10, 4 << 10, 1 << 20]),
            segment_bytes: *rng.pick(&[300, 4 << 10]),
            part_bytes: *rng.pick(&[500, 1 << 20]),
            run_segments: rng.between(2, 12) as usize,
            run_bytes: *rng.pick(&[1 << 10, 1 << 20]),
            full_backup_after_bytes: *rng.pick(&[4 << 10, 1 << 30]),
        },
    }
}

fn request(rng: &mut SeededRng, revision: i64) -> pb::InternalRaftRequest {
    let (key, id) = (format!("/{}", rng.below(12)), rng.between(1, 3) as i64);
    let (value, mut request) = (rng.any().to_string(), pb::InternalRaftRequest::default());
    match rng.below(16) {
        0 => request.lease_grant = Some(pb::LeaseGrantRequest { id, ttl: 60 }),
        1 => request.lease_revoke = Some(pb::LeaseRevokeRequest { id }),
        2 => {
            request.compaction = Some(pb::CompactionRequest {
                revision: revision - rng.below(5) as i64,
                physical: false,
            });
        }
        3 => {
            request.delete_range = Some(pb::DeleteRangeRequest {
                key: key.into(),
                range_end: "/5".into(),
                prev_kv: false,
            });
        }
        4 => request.auth_role_add = Some(pb::AuthRoleAddRequest { name: key }),
        5 | 6 => {
            request = state::v2::propose(pb::Request {
                method: Some("PUT".to_owned()),
                path: Some(format!("/1{key}").into()),
                val: Some(value.into()),
                ..pb::Request::default()
            });
        }
        kind => {
            request.put = Some(pb::PutRequest {
                key: key.into(),
                value: value.into(),
                lease: id * i64::from(kind < 9),
                ..pb::PutRequest::default()
            });
        }
    }
    request
}

fn write(cluster: &mut Cluster) {
    let revision = cluster.log.last().expect("the empty state").view.revision();
    let request = request(&mut cluster.rng, revision);
    cluster.commit(&request);
}

/// Restarts all members from recent checkpoints, each with some of its waypoints.
fn power_failure(cluster: &mut Cluster) {
    for node in 0..cluster.nodes.len() {
        let checkpoint = cluster.nodes[node]
            .applied
            .saturating_sub(cluster.rng.below(8) as usize);
        let synced = *cluster.rng.pick(&[0, 5, usize::MAX]);
        cluster.cut_power(node, checkpoint, synced);
    }
}

/// Sometimes changes one of the ways in which a working store is imperfect.
fn vary_store(store: &FaultyStore, rng: &mut SeededRng) {
    let is_on = rng.chance(300);
    match rng.below(200) {
        0 => store.refuses_removals.set(is_on),
        1 => store.throttles_listings.set(is_on),
        2 => store.hangs.set(is_on),
        3 => store
            .capacity_bytes
            .set(is_on.then(|| store.bytes() + rng.below(2_000))),
        4 => {
            let objects = store.objects.borrow();
            store
                .held
                .borrow_mut()
                .extend(objects.keys().filter(|_| rng.chance(100)));
        }
        _ => {}
    }
}

fn disturb(cluster: &mut Cluster, mut quirks: Option<SeededRng>) -> Result<(), String> {
    if let Some(rng) = &mut quirks {
        cluster.store.listing_lag_ms.set(*rng.pick(&[0, 2_000]));
    }
    let (mut promised, mut is_busy) = (BTreeSet::new(), true);
    for step in 0..STEPS {
        if let Some(rng) = &mut quirks {
            vary_store(&cluster.store, rng);
        }
        let rng = &mut cluster.rng;
        let (node, any, elapsed_ms) = (rng.below(3) as usize, rng.any(), rng.between(1, 400));
        let is_leader = node == cluster.leader;
        match rng.below(250) {
            0..3 => cluster.elect(node),
            3..6 => {
                cluster.nodes[cluster.leader].is_cut_off = true;
                cluster.elect(node);
            }
            6..12 => cluster.nodes[node].is_cut_off = false,
            12..14 => cluster.restart(
                node,
                cluster.nodes[node]
                    .applied
                    .saturating_sub(any as usize % 30),
            ),
            14 if !is_leader => cluster.catch_up(node, true),
            15 => cluster.nodes[node].skew_ms = (any % (2 * SKEW_MS)) as i64 - SKEW_MS as i64,
            16..19 => cluster.store.is_gone.set(any.is_multiple_of(3)),
            19..22 => cluster
                .store
                .faults_per_mille
                .set([0, 20, 200][any as usize % 3]),
            22..25 => cluster.lag_ms = [0, 300, 3_000][any as usize % 3],
            25..28 => is_busy = !any.is_multiple_of(3),
            28 if cluster.options.settings.reads_wal => power_failure(cluster),
            _ if is_busy => (0..any % 3).for_each(|_| write(cluster)),
            _ => {}
        }
        cluster.step(elapsed_ms);
        check_reports(cluster, &mut promised)?;
        if step % 100 == 99 {
            let index = promised.iter().nth(any as usize % promised.len().max(1));
            index.map_or(Ok(()), |index| {
                check_restore(cluster, TargetPoint::Index(*index)).map(drop)
            })?;
        }
    }
    Ok(())
}

fn inventory(cluster: &Cluster) -> Inventory {
    cluster.store.aside(FaultyStore::list).expect("no faults")
}

/// `promised` has the indexes that could be restored, and that retention must still keep.
fn check_reports(cluster: &Cluster, promised: &mut BTreeSet<u64>) -> Result<(), String> {
    let inventory = inventory(cluster);
    let spans = inventory
        .timelines
        .values()
        .flat_map(backup::History::spans);
    let there: BTreeSet<u64> = spans
        .flat_map(|span| span.from.index..=span.to.index)
        .collect();
    let oldest_ms = cluster.now_ms + 2 * SKEW_MS - cluster.options.settings.retention.log_ms;
    promised.extend(&there);
    promised.retain(|index| cluster.log[*index as usize].time_ms > oldest_ms);
    if let Some(lost) = promised.difference(&there).next() {
        return Err(format!("the entry {lost} can't be restored any more"));
    }
    for (number, node) in cluster.nodes.iter().enumerate() {
        let status = cluster.status(number);
        let Some(point) = status.restorable else {
            continue;
        };
        let newest = there.last().filter(|newest| **newest >= point.index);
        let newest = newest.ok_or_else(|| format!("{point:?} is reported, but not there"))?;
        let [own, stored] = [node.applied, *newest as usize].map(|index| &cluster.log[index].view);
        let is_behind = *newest < node.applied as u64 && own.differs_from(stored);
        // It may have applied the change just now.
        if is_behind && status.behind_ms == 0 && node.applied_ms < cluster.now_ms {
            return Err(format!(
                "nothing is reported as missing after {newest}: {status:?}"
            ));
        }
    }
    Ok(())
}

fn rows(view: &ReadView) -> Vec<(&'static str, Vec<u8>, Vec<u8>)> {
    let mut rows = Vec::new();
    let visited = view.all_rows(|bucket, key, value| {
        rows.push((bucket, key.to_vec(), value.to_vec()));
        ControlFlow::Continue(())
    });
    visited.expect("sound data");
    rows
}

fn restore(
    cluster: &Cluster,
    restore_target: RestoreTarget,
    disk: Arc<MemDisk>,
) -> Result<Restored, String> {
    let time = |time_ms: u64| time_ms.to_string();
    let plan = backup::plan(&inventory(cluster), restore_target).map_err(|why| why.text(&time))?;
    let restore =
        |store: &FaultyStore| with_context(disk, |context| backup::restore(store, &plan, context));
    cluster
        .store
        .aside(restore)
        .map_err(|failure| match failure {
            backup::Failure::Broken(problem) | backup::Failure::Wrong(problem) => {
                problem.text(&time)
            }
            other => format!("{other:?}"),
        })
}

/// Restores a point from the newest timeline that has it, and compares the rows. Returns its index.
fn check_restore(cluster: &Cluster, target: TargetPoint) -> Result<usize, String> {
    let mut outcome = Err("the store is empty".to_owned());
    for timeline in inventory(cluster).timelines.keys().rev() {
        let restore_target = RestoreTarget {
            target,
            timeline: Some(timeline.number),
            occurrence: None,
        };
        outcome = outcome.or_else(|_| restore(cluster, restore_target, Arc::new(MemDisk::new())));
    }
    let restored = outcome?;
    let index = restored.at.index as usize;
    match rows(&restored.view()) == rows(&cluster.log[index].view) {
        true => Ok(index),
        false => Err(format!("{target:?} has other rows than the entry {index}")),
    }
}

/// Without faults, the backups must become complete and sound.
fn heal(cluster: &mut Cluster) -> Result<(), String> {
    cluster.store.is_gone.set(false);
    cluster.store.faults_per_mille.set(0);
    cluster.store.throttles_listings.set(false);
    cluster.store.hangs.set(false);
    cluster.store.capacity_bytes.set(None);
    cluster.lag_ms = 0;
    cluster
        .nodes
        .iter_mut()
        .for_each(|node| node.is_cut_off = false);
    (0..200).for_each(|_| cluster.step(400));
    let (index, status) = (
        check_restore(cluster, TargetPoint::Newest)?,
        cluster.status(cluster.leader),
    );
    let newest = &cluster.log.last().expect("the empty state").view;
    if newest.differs_from(&cluster.log[index].view) || status.behind_ms > 0 {
        return Err(format!("the backups stay at the entry {index}: {status:?}"));
    }
    if let Some(event) = cluster
        .events
        .iter()
        .find(|event| matches!(event, UploaderEvent::Corrupt(_)))
    {
        return Err(format!("a false alarm: {event:?}"));
    }
    let inventory = inventory(cluster);
    let with_data = inventory
        .timelines
        .values()
        .filter(|history| !history.full_backups().is_empty());
    let [history] = with_data.collect::<Vec<_>>()[..] else {
        return Err(format!(
            "one history has the lines {:?}",
            inventory.timelines.keys()
        ));
    };
    let verify = |context: &mut backup::RestoreContext<'_>| {
        backup::verify(&cluster.store, history, 0, context)
    };
    match with_context(Arc::new(MemDisk::new()), verify).map(|report| report.problems) {
        Ok(problems) if problems.is_empty() => Ok(()),
        problems => Err(format!("the backups are not sound: {problems:?}")),
    }
}
