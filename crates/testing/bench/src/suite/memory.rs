//! The memory of connections, watch streams and data, and survival under a memory limit.

use super::trial::{Trial, mib};
use crate::cgroup::MemoryCgroup;
use crate::engine::Client;
use crate::load::messages;
use crate::row::Goal::{Ratio, Value};
use crate::servers::Server;
use crate::transport::http2::Method;
use crate::workload::{self, Options, Workload};
use anyhow::Result;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

const STREAMS_PER_CONNECTION: u64 = 100;

pub(crate) fn footprint(trial: &mut Trial) -> Result<()> {
    let connection = growth_kb(trial, trial.size(5_000), |client| {
        client
            .call(Method::Range, |o| messages::range(o, b"x", &[], false))
            .map(drop)
    })?;
    trial
        .record("Idle connection", "memory, KB", connection)
        .target(Value(6.0));
    let mut keys = (0u64..).map(|number| format!("watched/{number}"));
    let streams = growth_kb(trial, trial.size(100), |client| {
        keys.by_ref()
            .take(STREAMS_PER_CONNECTION as usize)
            .try_for_each(|key| client.watch(key.as_bytes()))
    })?;
    let stream = (streams - connection) / STREAMS_PER_CONNECTION as f64;
    trial
        .record("Idle watch stream", "memory, KB", stream)
        .target(Value(3.0));

    let server = trial.server("")?;
    workload::fill(&trial.options_for(&server))?;
    record(trial, "Small keys just written", &server)?;
    drop(server);

    let server = trial.server("")?;
    let mut options = trial.options_for(&server);
    (options.keys.count, options.value_bytes) = (trial.size(3_000), 5_600);
    for _ in 0..12 {
        options.seed += 1;
        workload::fill(&options)?;
    }
    workload::compact(&options.target)?;
    trial.sleep(10.0);
    record(trial, "Large values rewritten and compacted", &server)?;
    let mut client = workload::client(&options.target)?;
    client.call(Method::DeleteRange, messages::delete_all)?;
    workload::compact(&options.target)?;
    client.call(Method::Defragment, |_| {})?;
    trial.sleep(10.0);
    record(trial, "All deleted and defragmented", &server)
}

fn record(trial: &mut Trial, title: &str, server: &Server) -> Result<()> {
    trial
        .record(
            title,
            "anonymous memory, MiB",
            mib(server.usage()?.rss_anon),
        )
        .target(Ratio(0.6));
    Ok(())
}

/// The anonymous memory that each of `count` connections adds to a new server.
fn growth_kb(
    trial: &Trial,
    count: u64,
    mut prepare: impl FnMut(&mut Client) -> Result<()>,
) -> Result<f64> {
    let (server, mut clients) = (trial.server("")?, Vec::new());
    let mut connect = |count| -> Result<u64> {
        for _ in 0..count {
            let mut client = workload::client(&server.target())?;
            prepare(&mut client)?;
            clients.push(client);
        }
        trial.sleep(10.0);
        Ok(server.usage()?.rss_anon)
    };
    // The first connections also pay for one-time initialization.
    let before = connect(count / 10)?;
    Ok(connect(count)?.saturating_sub(before) as f64 / count as f64 / 1e3)
}

/// Large puts and a restart in a small cgroup. The kernel may kill the server at any time.
pub(crate) fn limited(trial: &mut Trial) -> Result<()> {
    let group = MemoryCgroup::create(192 << 20)?;
    // Declared after the group, so it exits before the group is removed.
    let mut server = Server::start(&group.contain(trial.spec), trial.dir)?;
    let mut options = Options {
        clients: 200,
        connections: 20,
        value_bytes: 20_000,
        ..trial.options(server.target(), &[])
    };
    options.keys.count = trial.size(4_000);
    let report = std::thread::scope(|scope| {
        let ((_running, finished), server) = (mpsc::channel::<()>(), &server);
        // A server without memory may thrash forever.
        scope.spawn(move || {
            if finished.recv_timeout(Duration::from_secs(120)) == Err(RecvTimeoutError::Timeout) {
                let _ = server.signal(rustix::process::Signal::KILL);
            }
        });
        workload::run(Workload::Preload, &options)
    })?;
    let acknowledged = report.ops as f64 / options.keys.count as f64;
    let restarted = f64::from(server.restart().is_ok());
    for (metric, share) in [
        ("acknowledged, %", acknowledged),
        ("restarted, %", restarted),
    ] {
        trial
            .record("20 KB puts in 192 MiB", metric, share * 100.0)
            .maximize()
            .target(Value(100.0));
    }
    Ok(())
}
