//! One whole agent that has joined with a token, and its template process.

use crate::process::{self, Process, command};
use anyhow::Result;
use bench::procfs;
use bench::suite::trial::{self, until};
use std::path::{Path, PathBuf};

const CATALOG: &str = "127.0.0.1:8500";

pub(crate) struct Agent {
    _template: Process,
    process: Process,
    dir: PathBuf,
}

impl Agent {
    pub(crate) fn start(program: &Path, parent: &Path, token: &str) -> Result<Agent> {
        let dir = parent.join("agent");
        let mut join = command(program, &format!("join {token} --name whole --dir"));
        join.arg(&dir);
        let process = Process::start(join, &parent.join("agent.log"))?;
        Agent::wait_for_sync()?;

        let text = "{% for one in service('s0') %}{{ one.address }}\n{% endfor %}";
        std::fs::write(parent.join("list.j2"), text)?;
        let mut template = command(program, "template list.j2 list --agent-data-dir agent");
        template.env("QUORATE_ETCDCTL_CONF", dir.join("agent.conf"));
        template.current_dir(parent);
        Ok(Agent {
            _template: Process::start(template, &parent.join("template.log"))?,
            process,
            dir,
        })
    }

    fn wait_for_sync() -> Result<()> {
        let has_synced = || Agent::metric("quorate_services_syncs_total").is_ok_and(|it| it > 0.0);
        until("the agent to be in sync", || Ok(has_synced()))
    }

    fn metric(name: &str) -> Result<f64> {
        Ok(process::metric(
            &trial::http(CATALOG, "GET /metrics", "")?,
            name,
        ))
    }

    /// Returns the number of times that the new process has read all keys.
    pub(crate) fn restart(&mut self) -> Result<f64> {
        self.process.restart()?;
        Agent::wait_for_sync()?;
        Agent::metric("quorate_services_syncs_total{kind=\"load\"}")
    }

    pub(crate) fn resident_bytes(&self) -> Result<u64> {
        Ok(procfs::usage(&[self.process.pid()])?.rss)
    }

    /// Each byte of the journal is later paid for again, when the cache file is rewritten.
    pub(crate) fn written_bytes(&self) -> Result<u64> {
        let journal = self.dir.join("services.journal").metadata();
        Ok(procfs::io(self.process.pid())?.to_disk + journal.map_or(0, |file| file.len()))
    }
}
