//! The measurements of the suite [`EDGE`](crate::figures::EDGE) that need servers of their own:
//! memory, the longest stall while a store is filled, and large puts with little memory.
//!
//! Memory is that of all processes of the server together.

use crate::compare::{MILLION_KEY_BYTES, Run, say};
use crate::engine::Client;
use crate::figures::{
    CONNECTION, FILLING, Figure, LIMITED, Metric, REWRITTEN, STREAM, Sizes, WRITTEN, mib,
};
use crate::load::messages;
use crate::memory_group::MemoryGroup;
use crate::servers::Server;
use crate::transport::http2::Method;
use crate::workload::{self, Options, Workload};
use anyhow::Result;
use rustix::process::Signal;
use std::ops::Range;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

/// Watch streams on one connection.
const STREAMS_EACH: usize = 100;
/// Memory of the server in [`limited`].
const LIMIT: u64 = 192 << 20;
/// Bytes of a value there.
const LARGE_BYTES: usize = 20_000;
/// A server without memory may do nothing but read its own program again and again. It is killed
/// after this time, which is many times what the puts need.
const LIMITED_TIME: Duration = Duration::from_secs(120);
/// Time limit of a request outside of the loads. A compaction of etcd takes many seconds.
const TIMEOUT: Duration = Duration::from_secs(300);

/// Memory of a connection whose client has read one key and then rests.
pub fn connections(run: &mut Run<'_>, side: usize) -> Result<()> {
    let settings = run.settings;
    let count = settings.sizes.connections;
    let server = Server::start(&settings.servers[side], &settings.dir)?;
    // The first connections also pay for what the server sets up once.
    let mut clients = connect(&server, count / 10)?;
    std::thread::sleep(settings.sizes.settle);
    let before = server.usage()?.rss_anon;
    clients.extend(connect(&server, count)?);
    std::thread::sleep(settings.sizes.settle);
    each(run, &CONNECTION, side, before, &server, count)
}

/// Memory of a watch stream without events. Each has a key of its own.
pub fn streams(run: &mut Run<'_>, side: usize) -> Result<()> {
    let settings = run.settings;
    let sizes = settings.sizes;
    let server = Server::start(&settings.servers[side], &settings.dir)?;
    // As above, the first streams are not counted.
    let first = sizes.streams / 10;
    let all = first + sizes.streams;
    let mut clients = connect(&server, all.div_ceil(STREAMS_EACH))?;
    watch(&mut clients, 0..first)?;
    std::thread::sleep(sizes.settle);
    let before = server.usage()?.rss_anon;
    watch(&mut clients, first..all)?;
    std::thread::sleep(sizes.settle);
    each(run, &STREAM, side, before, &server, sizes.streams)
}

/// Opens watch streams with these numbers, [`STREAMS_EACH`] on a connection.
fn watch(clients: &mut [Client], numbers: Range<usize>) -> Result<()> {
    for number in numbers {
        let key = format!("watched/{number}");
        clients[number / STREAMS_EACH].watch(key.as_bytes())?;
    }
    Ok(())
}

/// Connections that have each carried one request.
fn connect(server: &Server, count: usize) -> Result<Vec<Client>> {
    let connect = |_| -> Result<Client> {
        let mut client = Client::connect(&server.endpoint(), None, TIMEOUT)?;
        client.call(Method::Range, |o| messages::range(o, b"x", &[], false))?;
        Ok(client)
    };
    (0..count).map(connect).collect()
}

/// Takes the growth of the server's memory since `before` as that of `count` equal things.
fn each(
    run: &mut Run<'_>,
    figure: &Figure,
    side: usize,
    before: u64,
    server: &Server,
    count: usize,
) -> Result<()> {
    let grown = server.usage()?.rss_anon.saturating_sub(before);
    let each = grown as f64 / count as f64 / 1e3;
    say(&format!(
        "{}: {each:.1} KB for {}",
        run.settings.servers[side].name, figure.title
    ));
    run.sample(figure.name, Metric::MemoryEach, side, each);
    Ok(())
}

/// Memory right after the last of many small keys was put.
pub fn written(run: &mut Run<'_>, side: usize) -> Result<()> {
    let settings = run.settings;
    let server = Server::start(&settings.servers[side], &settings.dir)?;
    let options = run.options(&server, settings.sizes.keys, settings.sizes.key_bytes);
    let report = workload::fill(&options)?;
    run.others.extend(report.others_cores);
    memory(run, &WRITTEN, side, &server)
}

/// Memory of a store whose keys are put again and again, after a compaction. Then the same after
/// all keys are deleted, the deletions compacted and the store defragmented.
pub fn rewritten(run: &mut Run<'_>, side: usize) -> Result<()> {
    let settings = run.settings;
    let sizes = settings.sizes;
    let server = Server::start(&settings.servers[side], &settings.dir)?;
    let options = Options {
        value_bytes: Sizes::REWRITTEN_BYTES,
        ..run.options(&server, sizes.rewritten, sizes.key_bytes)
    };
    for round in 0..Sizes::ROUNDS {
        let seed = round as u64 + 1;
        workload::fill(&Options {
            seed,
            ..options.clone()
        })?;
    }
    let mut client = Client::connect(&server.endpoint(), None, TIMEOUT)?;
    compact(&mut client)?;
    std::thread::sleep(sizes.settle);
    memory(run, &REWRITTEN[0], side, &server)?;

    client.call(Method::DeleteRange, messages::delete_all)?;
    compact(&mut client)?;
    client.call(Method::Defragment, |_| {})?;
    std::thread::sleep(sizes.settle);
    memory(run, &REWRITTEN[1], side, &server)
}

/// Compacts all revisions below the newest.
fn compact(client: &mut Client) -> Result<()> {
    let answer = client.call(Method::Range, |o| messages::range(o, b"x", &[], false))?;
    let revision = messages::header_revision(&answer);
    client.call(Method::Compact, |o| messages::compact(o, revision, true))?;
    Ok(())
}

/// The longest put while a million keys are put as fast as possible, and their memory.
pub fn filling(run: &mut Run<'_>, side: usize) -> Result<()> {
    let settings = run.settings;
    let sizes = settings.sizes;
    let server = Server::start(&settings.servers[side], &settings.dir)?;
    let report = workload::fill(&run.options(&server, sizes.million, MILLION_KEY_BYTES))?;
    say(&format!(
        "{}: {:.0} put/s while filling, longest put {:.1} ms",
        settings.servers[side].name,
        report.ops_per_s,
        report.latency_us.map_or(0.0, |q| q.max / 1e3)
    ));
    run.others.extend(report.others_cores);
    let metrics = [
        Metric::Throughput,
        Metric::CpuPerOp,
        Metric::LatencyP99,
        Metric::LatencyP999,
        Metric::Stall,
    ];
    run.sample_each(FILLING[0].name, &metrics, side, &report);
    std::thread::sleep(sizes.settle);
    memory(run, &FILLING[1], side, &server)
}

fn memory(run: &mut Run<'_>, figure: &Figure, side: usize, server: &Server) -> Result<()> {
    let usage = server.usage()?;
    say(&format!(
        "{}: {:.0} MiB resident, {:.0} of it anonymous: {}",
        run.settings.servers[side].name,
        mib(usage.rss),
        mib(usage.rss_anon),
        figure.title
    ));
    run.sample(figure.name, Metric::Memory, side, mib(usage.rss));
    run.sample(figure.name, Metric::MemoryAnon, side, mib(usage.rss_anon));
    Ok(())
}

/// Large puts by 200 clients to a server that may use [`LIMIT`] bytes, and its next start under the
/// same limit. The server may be killed at any moment; that is what is measured.
pub fn limited(run: &mut Run<'_>, side: usize) -> Result<()> {
    let settings = run.settings;
    let spec = &settings.servers[side];
    let group = match MemoryGroup::create(LIMIT) {
        Ok(group) => group,
        Err(why) => {
            let note = format!("{}: {} was skipped: {why:#}", spec.name, LIMITED.name);
            say(&note);
            run.notes.push(note);
            return Ok(());
        }
    };
    // Declared after the group, so it ends before the group is removed.
    let mut server = Server::start(&group.contain(spec), &settings.dir)?;
    let puts = settings.sizes.large_puts;
    let options = Options {
        clients: 200,
        connections: 20,
        value_bytes: LARGE_BYTES,
        // A process that has been killed has no usage.
        pids: Vec::new(),
        ..run.options(&server, puts, settings.sizes.key_bytes)
    };
    let (done, ended) = mpsc::channel::<()>();
    let report = std::thread::scope(|scope| {
        let server = &server;
        scope.spawn(move || {
            if ended.recv_timeout(LIMITED_TIME) == Err(RecvTimeoutError::Timeout) {
                let _ = server.signal(Signal::KILL);
            }
        });
        let report = workload::plan(Workload::Preload, &options)
            .and_then(|plan| workload::measure(plan, &options.pids));
        drop(done);
        report
    })?;
    run.note_errors(LIMITED.name, side, &report);
    let answered = report.ops as f64 / puts as f64 * 100.0;
    run.sample(LIMITED.name, Metric::Answered, side, answered);
    if report.ops == puts {
        run.sample(LIMITED.name, Metric::Throughput, side, report.ops_per_s);
    }

    // A killed process closes its connections a moment before it has ended.
    std::thread::sleep(Duration::from_millis(200));
    let survived = !server.has_ended()?;
    if survived {
        server.stop()?;
    } else {
        server.kill()?;
    }
    let begin = Instant::now();
    server.start_again()?;
    let started = server.wait_ready();
    let ready = begin.elapsed().as_secs_f64() * 1e3;
    say(&format!(
        "{}: {} of {puts} puts answered under {:.0} MiB, {}; the next start {}",
        spec.name,
        report.ops,
        mib(LIMIT),
        if survived { "alive" } else { "killed" },
        match &started {
            Ok(()) => format!("took {ready:.0} ms"),
            Err(_) => "failed".into(),
        }
    ));
    if started.is_ok() {
        run.sample(LIMITED.name, Metric::Restart, side, ready);
    }
    let starts = if started.is_ok() { 100.0 } else { 0.0 };
    run.sample(LIMITED.name, Metric::Starts, side, starts);
    Ok(())
}
