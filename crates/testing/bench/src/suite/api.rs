//! The cost of each kind of request on one member.

use super::trial::Metric::{Cpu, EventP50, EventP99, P99, Throughput};
use super::trial::{self, Metrics, Trial};
use crate::load::Watched;
use crate::load::messages::User;
use crate::row::Goal::Value;
use crate::workload::{self, Options, Workload};
use anyhow::Result;

const GET: Workload = Workload::Range {
    serializable: false,
};
const THIRD_OF_THE_CPU: Metrics = &[(Throughput, None), (Cpu, Some(0.33))];

pub(crate) fn requests(trial: &mut Trial) -> Result<()> {
    let server = trial.server("")?;
    let mut options = trial.options_for(&server);
    let watch = Workload::Watch {
        watchers: 100,
        watch_connections: 10,
        watched: Watched::Prefix,
    };
    let prefix = Workload::RangePrefix {
        serializable: false,
    };
    let expiry = Workload::LeaseExpiry { ttl_s: 3 };
    let cases: [(Workload, u32, u32, Metrics); 9] = [
        (GET, 512, 16, &[(Throughput, Some(7.0)), (Cpu, Some(0.11))]),
        (
            Workload::Put,
            512,
            16,
            &[(Throughput, Some(5.0)), (Cpu, Some(0.14))],
        ),
        (Workload::Page, 16, 4, &[(Cpu, Some(0.06))]),
        (prefix, 16, 4, THIRD_OF_THE_CPU),
        (watch, 32, 2, THIRD_OF_THE_CPU),
        (Workload::JsonPut, 64, 64, THIRD_OF_THE_CPU),
        (Workload::JsonRange, 64, 64, THIRD_OF_THE_CPU),
        (Workload::Swap, 16, 16, &[(P99, None)]),
        (expiry, 500, 4, &[(EventP50, None), (EventP99, Some(0.1))]),
    ];
    for (load, clients, connections, metrics) in cases {
        (options.clients, options.connections) = (clients, connections);
        trial.run(load.name(), load, &options, metrics)?;
    }
    trial
        .row(expiry.name(), EventP50.label())
        .target(Value(20.0));
    Ok(())
}

pub(crate) fn listing(trial: &mut Trial) -> Result<()> {
    let server = trial.server("")?;
    let options = Options {
        value_bytes: 5_000,
        rate: Some(100.0),
        measure: trial.time(15.0),
        ..trial.options_for(&server)
    };
    trial::load(&options)?;
    trial.settle(&options.pids)?;
    trial.run(
        "Puts during full lists",
        Workload::PutBesideList,
        &options,
        &[(P99, Some(0.33))],
    )
}

pub(crate) fn auth(trial: &mut Trial) -> Result<()> {
    let server = trial.server("")?;
    let user = User {
        name: "root".into(),
        password: "correct horse".into(),
    };
    let mut options = trial.options_for(&server);
    let requests = |trial: &mut Trial, options: &Options, suffix| {
        [GET, Workload::Put].into_iter().try_for_each(|load| {
            trial.run(
                &format!("{} {suffix}", load.name()),
                load,
                options,
                &[(Cpu, None)],
            )
        })
    };
    requests(trial, &options, "without authentication")?;
    workload::secure(&options.target, &user)?;
    options.target.token = Some(workload::authenticate(&options.target, &user)?);
    requests(trial, &options, "with a token")?;
    // Not scaled by --quick: etcd needs seconds for the first 64 password hashes.
    options.measure = std::time::Duration::from_secs(10);
    (options.target.token, options.user) = (None, Some(user));
    trial.run(
        "login",
        Workload::Login,
        &options,
        &[(Throughput, Some(50.0))],
    )
}

pub(crate) fn v2(trial: &mut Trial) -> Result<()> {
    let server = trial.server("--enable-v2")?;
    let options = trial.options_for(&server);
    trial.run("v2-get", Workload::V2Get, &options, THIRD_OF_THE_CPU)?;
    trial.run("v2-set", Workload::V2Set, &options, THIRD_OF_THE_CPU)
}
