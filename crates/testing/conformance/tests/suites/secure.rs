//! Clusters that `quorate init` and `quorate join` create, with their tokens and certificates.

mod access;
mod agents;
mod certificates;
mod clients;
mod conversion;
mod ended_access;
mod interrupted;
mod issuing;
mod joining;
mod membership;
mod recovery;
mod renewal;
mod replacement;
mod service;
mod stopped;
mod year;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

use conformance::cluster::{Member, Parameters, Plan};
use conformance::identity::{self, Identity};
use conformance::process::{Process, ok, run};
use conformance::{need, programs, wait};
use serde_json::{Value, json};

const SUITE: &str = "secure clusters";
const LIMIT: Duration = Duration::from_secs(90);

#[track_caller]
fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "no {part:?} in:\n{text}");
}

/// Members at 127.0.0.1, 127.0.0.2 and so on. `flags` are for `init`.
fn cluster<const N: usize>(flags: &str) -> [Member; N] {
    let plan = Plan::with(Parameters::managed(N)).init_arguments(flags);
    let mut members = plan.start().expect("a cluster").members.into_iter();
    std::array::from_fn(|_| members.next().expect("a member"))
}

#[track_caller]
fn read(path: impl AsRef<Path>) -> String {
    fs::read_to_string(&path).unwrap_or_else(|why| panic!("{:?}: {why}", path.as_ref()))
}

/// The contents of a file, or of all files below a directory.
fn files(path: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    match fs::read_dir(path) {
        Ok(entries) => entries
            .flatten()
            .flat_map(|entry| files(&entry.path()))
            .collect(),
        Err(_) if path.extension().is_some_and(|it| it == "sock") => BTreeMap::new(),
        Err(_) => [(path.into(), fs::read(path).expect("a file"))].into(),
    }
}

/// The output of `quorate status -w json`.
fn status(node: &Member) -> Value {
    let answer = run(&mut node.quorate("status --dir m -w json --command-timeout 30s"));
    serde_json::from_str(&answer.out).expect(&answer.err)
}

/// The kind and the remedy of each finding, one per line.
fn findings(node: &Member) -> String {
    let status = status(node);
    let findings = status["findings"].as_array().expect("findings").iter();
    let lines = findings
        .map(|finding| format!("{} {}\n", finding["kind"], finding["remedy"]).replace('"', ""));
    lines.collect()
}

/// An `etcdctl watch` of `/NAME/` with the files in `dir`, once it has received an event.
fn watcher(node: &Member, name: &str, dir: &str) -> Process {
    node.ctl(&format!("put /{name}/first seen"));
    let line = format!(
        "etcdctl watch --prefix /{name}/ --rev 1 --dial-timeout 30s {}",
        node.client_flags(dir)
    );
    let mut process = Process::spawn(&mut node.quorate(&line));
    process.until("seen").expect("it watches");
    process
}

/// Finishes a rotation as soon as no client prevents that.
fn finish_rotation(node: &Member) {
    wait::until(LIMIT, "the end of the rotation", || {
        let answer = run(&mut node.quorate("cert rotate-ca --finish --dir m"));
        assert!(
            answer.code == 0 || answer.err.contains("old CA"),
            "{answer:?}"
        );
        answer.code == 0
    });
}

fn now() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().expect("a clock").as_secs()
}

/// Waits until everything that was issued so far with this lifetime has expired.
fn outlast(seconds: u64) {
    let end = now() + seconds;
    wait::until(LIMIT, "the expiry", || now() > end);
}
