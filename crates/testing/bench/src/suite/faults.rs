//! Three members: a broken link, and writes in flight when the leader is killed.

use super::trial::Metric::Stall;
use super::trial::{self, Trial};
use crate::cluster::Cluster;
use crate::engine::DRAIN;
use crate::row::Goal::Value;
use anyhow::Result;
use std::time::{Duration, Instant};

const LINK_LIMIT_S: f64 = 20.0;
/// A wait that ends the series of kills, because further ones could only raise the maximum.
const WAIT_LIMIT_MS: f64 = 5_000.0;

pub fn run(trial: &mut Trial) -> Result<()> {
    let start = |_| Cluster::start_relayed(trial.spec, trial.dir, 3, Duration::ZERO);
    let clusters: Result<Vec<_>> = (0..trial.settings.pairs).map(start).collect();
    trial.sleep(2.0);
    let metric = format!("until all take writes, s (capped at {LINK_LIMIT_S})");
    for seconds in trial::concurrently(clusters?, break_link)? {
        let row = trial.record("Broken link from leader to follower", &metric, seconds);
        row.target(Value(10.0));
    }

    let (mut cluster, mut longest) = (trial.cluster()?, 0.0);
    let kills = trial.size(20).max(2);
    for _ in 0..kills {
        let leader = cluster.agreed_leader()?;
        let options = trial.options(cluster.target_without(Some(leader)), &[]);
        let report = trial.probe(options, 0.3, DRAIN, || cluster.kill(leader))?;
        longest = Stall.of(&report)?.max(longest);
        if longest > WAIT_LIMIT_MS {
            break;
        }
        cluster.start_again(leader)?;
    }
    let title = format!("`kill -9` of the leader, {kills} times");
    let row = trial.record(&title, "longest wait of a put, ms", longest);
    row.target(Value(2_000.0));
    Ok(())
}

/// Returns the seconds until every member takes writes again.
fn break_link(cluster: Cluster) -> Result<f64> {
    let (leader, start) = (cluster.agreed_leader()?, Instant::now());
    cluster.cut(leader, (leader + 1) % 3);
    while start.elapsed().as_secs_f64() < LINK_LIMIT_S {
        std::thread::sleep(Duration::from_millis(100));
        if cluster.all_take_writes() {
            break;
        }
    }
    Ok(start.elapsed().as_secs_f64().min(LINK_LIMIT_S))
}
