//! Three members: writes in flight when the leader is killed.

use super::trial::Metric::Stall;
use super::trial::Trial;
use crate::engine::DRAIN;
use crate::row::Goal::Value;
use anyhow::Result;

/// A wait that ends the series of kills, because further ones could only raise the maximum.
const WAIT_LIMIT_MS: f64 = 5_000.0;

pub(crate) fn run(trial: &mut Trial) -> Result<()> {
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
