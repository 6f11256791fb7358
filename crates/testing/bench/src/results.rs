//! The saved results of the suite, with the machine and the binaries that produced them.

use crate::row::{QUORATE, Row};
use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// The name of etcd's `benchmark` in [`Setup::programs`].
pub(crate) const TOOL: &str = "benchmark";

/// The conditions that all sections of one file share.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Setup {
    pub machine: String,
    /// Distinguishes machines with the same hardware, without naming them.
    pub host: String,
    /// The [`digest`] and extra arguments of each program, by name.
    pub programs: BTreeMap<String, String>,
    pub pairs: u16,
    pub quick: bool,
}

/// The result of one section. A failed section has an error and no rows.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Measured {
    pub rows: Vec<Row>,
    pub error: Option<String>,
    pub seconds: u64,
    /// The Quorate that was measured, if it is not the one in [`Setup::programs`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub other_build: Option<String>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Results {
    pub setup: Setup,
    pub sections: BTreeMap<String, Measured>,
}

/// The first twelve digits of the SHA-256.
pub(crate) fn digest(bytes: &[u8]) -> String {
    let sum = Sha256::digest(bytes);
    sum[..6].iter().map(|byte| format!("{byte:02x}")).collect()
}

impl Setup {
    /// One line for each condition that has changed.
    fn differences(&self, now: &Setup) -> Vec<String> {
        let both = [self, now].map(|setup| {
            let mut conditions = setup.programs.clone();
            conditions.extend([
                ("machine".into(), setup.machine.clone()),
                ("host ID".into(), setup.host.clone()),
                ("--pairs".into(), setup.pairs.to_string()),
                ("--quick".into(), setup.quick.to_string()),
            ]);
            conditions
        });
        let names: BTreeSet<_> = both.iter().flat_map(BTreeMap::keys).collect();
        let line = |name: &String| {
            let values = both.each_ref().map(|all| all.get(name));
            let [saved, now] = values.map(|value| value.map_or("none", String::as_str));
            (saved != now).then(|| format!("  {name}: saved {saved}, now {now}"))
        };
        names.into_iter().filter_map(line).collect()
    }
}

impl Measured {
    pub(crate) fn table(&self, format: fn(&[Row]) -> String) -> String {
        let table = format(&self.rows);
        match (&self.error, &self.other_build) {
            (Some(_), _) => "The measurement failed.\n".into(),
            (None, Some(id)) => {
                format!("{table}\nMeasured with another build of Quorate: `{id}`.\n")
            }
            (None, None) => table,
        }
    }
}

impl Results {
    pub(crate) fn read(path: &Path) -> Result<Results> {
        serde_json::from_str(&crate::read(path)?)
            .with_context(|| format!("{} is not a complete results file", path.display()))
    }

    /// Continues the results in `path` if it exists, provided that they have the same setup.
    /// `allows_other_build` exempts Quorate's binary from that.
    pub(crate) fn resume(
        path: Option<&Path>,
        mut setup: Setup,
        allows_other_build: bool,
    ) -> Result<Results> {
        let Some(path) = path.filter(|path| path.exists()) else {
            return Ok(Results {
                setup,
                ..Results::default()
            });
        };
        let mut saved = Results::read(path)?;
        if allows_other_build && let Some(build) = saved.setup.programs.get(QUORATE) {
            setup.programs.insert(QUORATE.into(), build.clone());
        }
        // Only one section needs this tool, so either run may lack it.
        let tools = [&saved.setup, &setup].map(|setup| setup.programs.get(TOOL).cloned());
        if let [Some(tool), None] | [None, Some(tool)] = tools {
            saved.setup.programs.insert(TOOL.into(), tool.clone());
            setup.programs.insert(TOOL.into(), tool);
        }
        ensure!(
            saved.setup == setup,
            "{} has results of other binaries, settings or machines. Delete it, or choose another \
             --out.\n{}",
            path.display(),
            saved.setup.differences(&setup).join("\n")
        );
        Ok(saved)
    }

    /// Replaces the file atomically, so that an interruption loses nothing.
    pub(crate) fn save(&self, path: &Path) -> Result<()> {
        let partial = path.with_extension(format!("{}.partial", std::process::id()));
        crate::write(&partial, &(serde_json::to_string(self)? + "\n"))?;
        Ok(std::fs::rename(partial, path)?)
    }

    /// Finds a row by its section, the beginning of its workload, and its metric.
    pub(crate) fn row(&self, section: &str, workload: &str, metric: &str) -> Option<&Row> {
        let mut rows = self.sections.get(section)?.rows.iter();
        rows.find(|row| row.workload.starts_with(workload) && row.metric == metric)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_resume_only_with_the_same_binaries_and_machine() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("results.json");
        let resume = |change: fn(&mut Setup)| {
            let mut setup = Setup::default();
            change(&mut setup);
            Results::resume(Some(&path), setup, false)
        };
        let mut results = resume(|_| {}).unwrap();
        results.sections.insert("rates".into(), Measured::default());
        results.save(&path).unwrap();
        assert_eq!(resume(|_| {}).unwrap().sections.len(), 1);
        assert!(resume(|setup| setup.host.push('x')).is_err());
        assert!(resume(|setup| setup.programs.extend([("etcd".into(), digest(b""))])).is_err());
        let error = resume(|setup| setup.pairs = 5).unwrap_err().to_string();
        assert!(
            error.ends_with("--out.\n  --pairs: saved 0, now 5"),
            "{error}"
        );
    }

    #[test]
    fn the_benchmark_tool_can_be_added_or_omitted_but_not_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("results.json");
        let run = |tool: Option<&str>| {
            let mut setup = Setup::default();
            setup
                .programs
                .extend(tool.map(|id| (TOOL.into(), id.into())));
            Results::resume(Some(&path), setup, false)?.save(&path)
        };
        for tool in [None, Some("a"), None] {
            run(tool).unwrap();
        }
        assert!(run(Some("b")).is_err());
    }

    #[test]
    fn a_section_of_another_build_is_merged_only_on_request_and_names_that_build() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("results.json");
        let resume = |build: &str, allows_other_build| {
            let mut setup = Setup::default();
            setup.programs.insert(QUORATE.into(), build.into());
            Results::resume(Some(&path), setup, allows_other_build)
        };
        resume("old", false).unwrap().save(&path).unwrap();
        assert!(resume("new", false).is_err());
        assert_eq!(resume("new", true).unwrap().setup.programs[QUORATE], "old");
        let measured = Measured {
            other_build: Some("new".into()),
            ..Measured::default()
        };
        assert!(
            measured
                .table(crate::row::table)
                .contains("another build of Quorate: `new`")
        );
    }
}
