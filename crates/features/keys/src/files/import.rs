//! Plans an import, and refuses those that are probably mistakes.

mod name_checks;
mod syntax;
mod truncation;
mod value_checks;

use std::path::PathBuf;

use client::Client;

use self::name_checks::NameChecks;
pub use self::syntax::{is_same_yaml, yaml_error};
use self::truncation::Truncation;
pub use self::value_checks::Loss;
use self::value_checks::ValueChecks;
use super::{Comparison, Pair};
use crate::error::{Error, Result};
use crate::plan::Plan;

#[derive(Clone, Copy)]
pub struct ImportOptions {
    /// Delete the keys that the files lack.
    pub prune: bool,
    /// Allow that for more than half of the keys.
    pub force_prune: bool,
    /// Byte order marks and line endings are intended.
    pub verbatim: bool,
    /// Names and values that look like a mistake are intended, and the files are complete.
    pub force: bool,
}

/// The effect of an import on one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Create,
    Update,
    Delete,
    Unchanged,
    /// Only the cluster has the key, and it stays.
    Keep,
    /// The key would change, but belongs to the holder of its lease.
    SkipLeased,
    /// Its deletion would send traffic to a drained instance.
    SkipDrainMarker,
}

impl Action {
    fn of(pair: &Pair, prune: bool) -> Action {
        let action = match (&pair.stored, &pair.in_files) {
            (None, _) => Action::Create,
            (_, None) if !prune => return Action::Keep,
            (_, None) if pair.is_drain_marker() => Action::SkipDrainMarker,
            (_, None) => Action::Delete,
            _ if pair.differs() => Action::Update,
            _ => return Action::Unchanged,
        };
        if pair.has_lease() {
            Action::SkipLeased
        } else {
            action
        }
    }
}

/// The results of the checks.
#[derive(Default)]
struct Findings {
    warnings: Vec<String>,
    /// The first refusal, which is the most specific.
    refusal: Option<String>,
}

impl Findings {
    fn refuse(&mut self, problem: String) {
        self.refusal.get_or_insert(problem);
    }
}

/// The counts and findings that the user sees before confirming an import.
pub struct Import {
    path: PathBuf,
    counts: [u64; 7],
    findings: Findings,
}

impl Import {
    /// Reads all files, and fills `plan` if there is one. Execute it only if [`Import::check`]
    /// passes. `report` gets each key, its action, and the number of keys with that action so far.
    pub async fn prepare(
        mut comparison: Comparison<'_, impl Client>,
        options: ImportOptions,
        mut plan: Option<&mut Plan>,
        report: &mut dyn FnMut(&Pair, Action, u64) -> Result<()>,
    ) -> Result<Import> {
        let path = comparison.source.path.clone();
        if comparison.source.count == 0 {
            return Err(Error::invalid(&path, "it has no keys; check the path"));
        }

        let kind = comparison.source.kind;
        let mut names = NameChecks::new(comparison.snapshot.prefix, kind, options);
        let mut values = ValueChecks::new(kind, options);
        let mut import = Import {
            path,
            counts: Default::default(),
            findings: Findings::default(),
        };
        let mut truncation = Truncation::default();

        while let Some(pair) = comparison.next_pair().await? {
            let action = Action::of(&pair, options.prune);
            import.counts[action as usize] += 1;
            report(&pair, action, import.count(action))?;

            names.observe(&pair, action);
            values.observe(&pair, action);
            truncation.observe(&pair, action, &comparison.source);

            if let Some(plan) = &mut plan
                && matches!(action, Action::Create | Action::Update | Action::Delete)
            {
                plan.add(pair.change())?;
            }
        }

        if !comparison.source.has_exact_keys {
            names.conclude(&mut import.findings);
        }
        let truncated = truncation.problem(&comparison.source);
        if let Some(problem) = truncated.filter(|_| !options.force) {
            import.findings.refuse(problem);
        }
        import.check_deletions(options);
        values.conclude(&mut import.findings);
        Ok(import)
    }

    pub fn count(&self, action: Action) -> u64 {
        self.counts[action as usize]
    }

    pub fn warnings(&self) -> &[String] {
        &self.findings.warnings
    }

    /// # Errors
    /// The import is probably a mistake.
    pub fn check(self) -> Result<()> {
        match self.findings.refusal {
            Some(problem) => Err(Error::invalid(&self.path, problem)),
            None => Ok(()),
        }
    }

    fn check_deletions(&mut self, options: ImportOptions) {
        let deleted = self.count(Action::Delete);
        let existing = deleted + self.count(Action::Update) + self.count(Action::Unchanged);
        if deleted * 2 > existing && !options.force_prune {
            self.findings.refuse(format!(
                "--prune would delete {deleted} of {existing} keys, so the path or the prefix may \
                 be wrong. If both are right, add --force-prune"
            ));
        }
    }
}
