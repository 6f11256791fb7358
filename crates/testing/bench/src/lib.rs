//! `quorate-bench`: a load generator for any etcd endpoint, and the benchmark suite built on it.
//!
//! It never links a server. It connects over the network, and gets a server's CPU time and memory
//! from Linux. Both usually share a machine, so the clients in [`transport`] are minimal.
//!
//! Start with [`workload::run`] for one load ([`engine`] is its event loop). `suite` starts servers
//! and compares them, and `page` writes the results into the documentation.

#![cfg(target_os = "linux")]

mod args;
mod cgroup;
pub mod cluster;
pub mod engine;
pub mod load;
mod page;
pub mod polls;
pub mod procfs;
mod relay;
mod report;
mod results;
pub mod row;
pub mod servers;
pub mod stats;
pub mod suite;
pub mod transport;
pub mod workload;

use anyhow::{Context, Result};
use clap::{FromArgMatches, Subcommand};
use std::path::Path;
use std::process::ExitCode;
use workload::Workload;

/// Runs the command line.
pub fn run() -> Result<ExitCode> {
    let matches = args::command().get_matches();
    let (name, own) = matches.subcommand().expect("a command is required");
    raise_open_files();
    if suite::Command::has_subcommand(name) {
        return suite::Command::from_arg_matches(&matches)?.run();
    }
    let (workload, common) = (
        Workload::from_arg_matches(&matches)?,
        args::Common::from_arg_matches(own)?,
    );
    let mut options = common.options();
    if let Some(user) = &options.user
        && workload != Workload::Login
    {
        options.target.token = Some(workload::authenticate(&options.target, user)?);
    }
    let result = workload::run(workload, &options)?;
    let json = serde_json::to_string_pretty(&result)? + "\n";
    if let Some(path) = &common.out {
        write(path, &json)?;
    }
    print!(
        "{}",
        if common.json {
            json
        } else {
            report::text(&result)
        }
    );
    Ok(ExitCode::from(if result.succeeded() { 0 } else { 2 }))
}

fn read(path: &Path) -> Result<String> {
    std::fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))
}

fn write(path: &Path, content: &str) -> Result<()> {
    std::fs::write(path, content).with_context(|| format!("cannot write {}", path.display()))
}

/// Thousands of connections need more descriptors than most shells allow by default.
pub fn raise_open_files() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let limit = getrlimit(Resource::Nofile);
    let _ = setrlimit(
        Resource::Nofile,
        Rlimit {
            current: limit.maximum,
            maximum: limit.maximum,
        },
    );
}
