//! `quorate keys export`, `diff` and `import`, against `etcdctl get --prefix` plus `cp -r`.

use super::backups::measure;
use super::trial::{self, Trial, mib};
use crate::load::keys::{KEY_BYTES_MIN, Keyspace};
use crate::row::Goal::{Ratio, Value};
use crate::workload::Options;
use anyhow::Result;
use std::process::{Command, Stdio};

/// Measures `1 / divisor` of a large store, with values of 1 KiB and 1,000 files in each folder.
pub(crate) fn run(trial: &mut Trial, divisor: u64) -> Result<()> {
    let quorate = trial.spec.program()?;
    let etcdctl = match &trial.settings.etcdctl {
        Some(path) => path.clone(),
        None => trial.etcd()?.program()?.with_file_name("etcdctl"),
    };
    let dir = tempfile::tempdir_in(trial.dir)?;
    let count = trial.many_keys().count / divisor;

    // Each format imports its own copy.
    let server = trial.server("--quota-backend-bytes=8589934592")?;
    trial::load(&Options {
        keys: Keyspace {
            count,
            key_bytes: KEY_BYTES_MIN,
        },
        value_bytes: 1024,
        ..trial.options_for(&server)
    })?;

    let connection = ["--command-timeout=5m", "--endpoints", &server.endpoint()];
    let timed = |command: &mut Command| -> Result<(f64, u64)> {
        // No command pays for the writes of the one before it.
        trial.wait_idle(&[server.pid()])?;
        rustix::fs::sync();
        measure(command.env("TMPDIR", dir.path()).stdout(Stdio::null()))
    };

    // The diff reads the imported copy, so its exit status verifies the round trip.
    let mut results = Vec::new();
    for (format, name) in [
        ("directory", "tree"),
        ("JSON", "keys.json"),
        ("YAML", "keys.yaml"),
    ] {
        let copy = format!("/{format}/");
        let steps: [&[&str]; 3] = [
            &["export", "/bench/"],
            &["import", "--yes", &copy],
            &["diff", &copy],
        ];
        for step in steps {
            let mut command = Command::new(&quorate);
            command
                .arg("keys")
                .args(step)
                .arg(dir.path().join(name))
                .args(connection);
            results.push((
                format!("{count} keys, {format}"),
                step[0].to_owned(),
                timed(&mut command)?,
            ));
        }
    }

    let (get, _) = timed(
        Command::new(etcdctl)
            .args(["get", "--prefix", "/bench/"])
            .args(connection),
    )?;
    let (copy, _) = timed(
        Command::new("cp")
            .args(["-r", "tree", "copy"])
            .current_dir(&dir),
    )?;
    for (title, step, (seconds, peak)) in results {
        trial
            .record(&title, &format!("{step}, s"), seconds)
            .add("get and cp", get + copy)
            .target(Ratio(3.0));
        trial
            .record(&title, &format!("{step}'s peak memory, MiB"), mib(peak))
            .target(Value(128.0));
    }
    Ok(())
}
