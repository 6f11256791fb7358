//! The console's cost to a member: opening a prefix, and searching during puts.

use super::trial::Metric::{Cpu, P99};
use super::trial::{self, Trial};
use crate::row::Goal::Ratio;
use crate::servers::Server;
use crate::workload::{self, Options, Workload};
use anyhow::{Result, ensure};

pub(crate) fn run(trial: &mut Trial) -> Result<()> {
    let (small, _) = loaded(trial, 1_000)?;
    let (large, puts) = loaded(trial, trial.many_keys().count)?;
    trial.settle(&puts.pids)?;
    let count = trial.size(500);
    for prefix in ["/", "/bench/00000000/"] {
        let call = format!("level?prefix={prefix}");
        let cpu_us = |server: &Server| {
            let open = || (0..count).try_for_each(|_| get(server, &call, "\"count\""));
            trial::cpu_s(&[server.pid()], open).map(|((), cpu)| cpu * 1e6 / count as f64)
        };
        let row = trial.record(&format!("Opening {prefix}"), Cpu.label(), cpu_us(&large)?);
        row.add("1,000 keys", cpu_us(&small)?).target(Ratio(2.0));
    }
    let p99 = || {
        let report = workload::run(Workload::Put, &puts)?;
        ensure!(report.succeeded(), "puts failed: {:?}", report.errors);
        P99.of(&report)
    };
    let alone = p99()?;
    let during = std::thread::scope(|scope| {
        let putting = scope.spawn(p99);
        while !putting.is_finished() {
            get(
                &large,
                "search?text=nowhere-at-all&values=true",
                "\"end\":true",
            )?;
        }
        putting.join().expect("the puts do not panic")
    })?;
    trial
        .record("Puts during searches", P99.label(), during)
        .add("no searches", alone)
        .target(Ratio(2.0));
    Ok(())
}

fn loaded(trial: &Trial, keys: u64) -> Result<(Server, Options)> {
    let server = trial.server("")?;
    let mut options = Options {
        value_bytes: 1_000,
        rate: Some(100.0),
        measure: trial.time(20.0),
        ..trial.options_for(&server)
    };
    options.keys.count = keys;
    trial::load(&options)?;
    Ok((server, options))
}

fn get(server: &Server, call: &str, expected: &str) -> Result<()> {
    let response = trial::http(&server.endpoint(), &format!("GET /console/api/{call}"), "")?;
    ensure!(response.contains(expected), "{call}: {response}");
    Ok(())
}
