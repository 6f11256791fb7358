//! Clusters that `quorate init` and `quorate join` create, with their tokens and certificates.

mod access;
mod certificates;
mod clients;
mod identity;
mod interrupted;
mod joining;
mod node;
mod operator;
mod recovery;
mod renewal;
mod service;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

use conformance::ctl::Answer;
use conformance::{need, programs, wait};
use serde_json::{Value, json};

use identity::Identity;
use node::{Node, Process, cluster};

const SUITE: &str = "secure clusters";
const LIMIT: Duration = Duration::from_secs(90);

#[track_caller]
fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "no {part:?} in:\n{text}");
}

/// The standard output of a command that must succeed.
#[track_caller]
fn ok(command: &mut Command) -> String {
    let answer = run(command);
    assert_eq!(answer.code, 0, "{command:?}: {answer:?}");
    answer.out
}

fn run(command: &mut Command) -> Answer {
    command.output().expect("it starts").into()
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
        Err(_) => [(path.into(), fs::read(path).expect("a file"))].into(),
    }
}

fn now() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().expect("a clock").as_secs()
}

/// Waits until everything that was issued so far with this lifetime has expired.
fn outlast(seconds: u64) {
    let end = now() + seconds;
    wait::until(LIMIT, "the expiry", || now() > end);
}
