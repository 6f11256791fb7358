//! The v2 proxy and the gRPC proxy, each under many watchers.

use super::trial::Metric::{Cpu, EventP99, Memory};
use super::trial::{self, Trial, mib};
use crate::load::Watched;
use crate::polls::Polls;
use crate::row::Goal::{Ratio, Value};
use crate::servers::{Server, Spec};
use crate::workload::{self, Options, Workload};
use anyhow::Result;

pub(crate) fn v2(trial: &mut Trial) -> Result<()> {
    let member = trial.server("--enable-v2")?;
    let proxy = member.start_proxy(trial.dir)?;
    let polls = Polls::open(
        &proxy.endpoint(),
        &member.endpoint(),
        trial.size(1000) as usize,
    )?;
    trial.sleep(10.0);
    trial
        .record("Long polls", Memory.label(), mib(proxy.usage()?.rss))
        .target(Ratio(0.33));
    polls.answer()
}

/// Every proxy runs in front of a Quorate member.
pub(crate) fn grpc(trial: &mut Trial) -> Result<()> {
    for (title, watchers, watched, target) in [
        (
            "Watchers of one prefix",
            10_000,
            Watched::Prefix,
            Some(0.33),
        ),
        ("Watchers of distinct keys", 5_000, Watched::OwnKey, None),
    ] {
        let member = Server::start(&Spec::new("the member", &trial.settings.quorate), trial.dir)?;
        let (endpoint, own) = (member.endpoint(), "127.0.0.1:{client}");
        let flags = format!("--listen-addr={own} --advertise-client-url={own}");
        let proxy = trial.server(&format!("grpc-proxy start --endpoints={endpoint} {flags}"))?;
        let options = Options {
            rate: Some(5.0),
            warmup: trial.time(2.0),
            ..trial.options_for(&proxy)
        };
        let load = Workload::Watch {
            watchers: trial.size(watchers) as u32,
            watch_connections: 100,
            watched,
        };
        let (plan, mut upstream) = (workload::plan(load, &options)?, 0.0);
        let report = workload::measure_during(plan, &options.pids, || {
            upstream = trial::gauge(&member, "etcd_debugging_mvcc_watcher_total")?;
            Ok(())
        })?;
        trial.report(
            title,
            &report,
            &[(Cpu, target), (Memory, target), (EventP99, None)],
        )?;
        let ranges = if watched == Watched::Prefix {
            1
        } else {
            watchers
        };
        trial
            .record(title, "watches on the member", upstream)
            .target(Value(ranges as f64));
        trial.record(
            title,
            "member's peak memory, MiB",
            mib(member.usage()?.rss_max),
        );
    }
    Ok(())
}
