//! `quorate template` for one service of a large catalog.

use super::services::{Process, address, call, pair, put_all};
use super::trial::{Trial, mib, until};
use crate::procfs;
use crate::row::Goal::Value;
use anyhow::{Context, Result, ensure};
use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

const INSTANCES: u64 = 50_000;
const PER_SERVICE: u32 = 100;
const CHANGES: u32 = 30;
const OTHER_CHANGES: u32 = 1_000;
const DEBOUNCE: Duration = Duration::from_millis(200);
const SOURCE: &str = r#"{% for i in service("s0") %}server {{ i.address }} weight={{ i.weight }};
{% endfor %}client_max_body_size {{ key("/config/max-body", "1m") }};
"#;

pub(crate) fn run(trial: &mut Trial) -> Result<()> {
    let instances = trial.size(INSTANCES) as u32;
    let server = trial.server("")?;
    let key = |instance| format!("services/s{}/{instance}", instance / PER_SERVICE);
    put_all(&server, instances, |instance| {
        (key(instance), format!("{}:80", address(instance)))
    })?;

    let dir = tempfile::tempdir_in(trial.dir)?;
    fs::write(dir.path().join("source"), SOURCE)?;
    let process = Process::start(
        Command::new(trial.spec.program()?.canonicalize()?)
            .args([
                "template",
                "source",
                "dest",
                "--endpoints",
                &server.endpoint(),
            ])
            .arg(format!("--debounce={DEBOUNCE:?}"))
            .current_dir(&dir),
    )?;
    let pid = process.0.id();
    let contains = |text: &str| {
        fs::read_to_string(dir.path().join("dest")).is_ok_and(|file| file.contains(text))
    };
    until("the first file", || Ok(contains(":80 ")))?;

    let mut slowest = Duration::ZERO;
    let mut worker_bytes = 0;
    for change in 0..CHANGES {
        let value = format!("10.0.0.1:{}", 1_000 + change);
        call(&server, "kv/put", &pair(&key(0), &value))?;
        let begun = Instant::now();
        // A worker lives for a few milliseconds, so the interval must not grow.
        while !contains(&value) {
            ensure!(begun.elapsed().as_secs() < 60, "a change was not rendered");
            worker_bytes = worker_bytes.max(own_bytes_of_worker(pid).unwrap_or(0));
            std::thread::sleep(Duration::from_micros(500));
        }
        slowest = slowest.max(begun.elapsed());
    }

    // The pauses are longer than the debounce time, so each batch could cause a rendering.
    let mut renderings = 0;
    for batch in 0..10 {
        let before = faults_of_children(pid)?;
        for change in 0..OTHER_CHANGES / 10 {
            let put = pair(
                &key(PER_SERVICE + change),
                &format!("10.0.0.2:{}", batch + 1),
            );
            call(&server, "kv/put", &put)?;
        }
        std::thread::sleep(DEBOUNCE * 2);
        renderings += u32::from(faults_of_children(pid)? != before);
    }

    let title = format!("{PER_SERVICE} of {instances} instances");
    let delay_ms = slowest.saturating_sub(DEBOUNCE).as_secs_f64() * 1e3;
    let peak = mib(procfs::usage(&[pid])?.rss_max + worker_bytes);
    for (metric, value, limit) in [
        (
            "slowest change after the debounce time, ms",
            delay_ms,
            100.0,
        ),
        ("renderings for other services", renderings.into(), 0.0),
        (
            "peak memory with the catalog and the worker, MiB",
            peak,
            128.0,
        ),
    ] {
        trial.record(&title, metric, value).target(Value(limit));
    }
    Ok(())
}

/// The memory of a running worker, without the program's pages, which it shares with its parent.
fn own_bytes_of_worker(pid: u32) -> Option<u64> {
    let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).ok()?;
    let child = children.split_whitespace().next()?.parse().ok()?;
    // Until it has executed the program, it shows its parent's memory.
    let name = fs::read_to_string(format!("/proc/{child}/comm")).ok()?;
    (name == "exe\n").then_some(procfs::usage(&[child]).ok()?.rss_anon)
}

/// `cminflt`, which grows whenever a worker has ended.
fn faults_of_children(pid: u32) -> Result<u64> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let field = stat
        .rsplit(") ")
        .next()
        .and_then(|rest| rest.split(' ').nth(8));
    Ok(field.context("a short /proc/PID/stat")?.parse()?)
}
