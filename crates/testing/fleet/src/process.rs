//! The servers and tools that the benchmarks run.

use anyhow::{Context, Result, ensure};
use bench::suite::trial;
use rustix::process::{Pid, Signal, kill_process};
use std::ffi::OsStr;
use std::fs::File;
use std::path::Path;
use std::process::{Child, Command};

/// A server. It is stopped when this is dropped.
pub(crate) struct Process {
    command: Command,
    child: Child,
}

impl Process {
    pub(crate) fn start(mut command: Command, log: &Path) -> Result<Process> {
        let log = File::create(log)?;
        command.stdout(log.try_clone()?).stderr(log);
        let child = command.spawn();
        Ok(Process {
            child: child.with_context(|| format!("cannot start {command:?}"))?,
            command,
        })
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    fn stop(&mut self) -> Result<()> {
        kill_process(Pid::from_child(&self.child), Signal::TERM)?;
        self.child.wait()?;
        Ok(())
    }

    pub(crate) fn restart(&mut self) -> Result<()> {
        self.stop()?;
        self.child = self.command.spawn()?;
        Ok(())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.stop();
    }
}

/// A command whose arguments have no spaces.
pub(crate) fn command(program: impl AsRef<OsStr>, arguments: &str) -> Command {
    let mut command = Command::new(program);
    command.args(arguments.split_whitespace());
    command
}

/// Runs such a command, and returns its output.
pub(crate) fn run(program: impl AsRef<OsStr>, arguments: &str) -> Result<String> {
    trial::output(&mut command(program, arguments))
}

/// The benchmarks use fixed ports, and addresses that must lead nowhere.
pub(crate) fn require_isolation() -> Result<()> {
    let links = run("ip", "-oneline link show up")?;
    ensure!(
        links.lines().count() == 1,
        "it needs a network of its own; run it as root through scripts/isolate.sh"
    );
    Ok(())
}

/// The sum of the samples on a page of metrics whose lines begin with `name`.
pub(crate) fn metric(page: &str, name: &str) -> f64 {
    let lines = page.lines().filter(|line| line.starts_with(name));
    let values = lines.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
    values.sum()
}
