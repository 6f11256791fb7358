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
use super::source::Kind;
use super::{Comparison, Pair, Source, Tally};
use crate::error::{Error, Result};
use crate::plan::Plan;

#[derive(Clone, Copy, Default)]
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

/// Judges an import while its keys are compared.
pub struct Checks<'a> {
    options: ImportOptions,
    names: NameChecks<'a>,
    values: ValueChecks,
    truncation: Truncation,
    /// Deleted keys whose files or entries were skipped.
    left_out: Tally,
    import: Import,
}

impl<'a> Checks<'a> {
    pub fn new(comparison: &Comparison<'a, impl Client>, options: ImportOptions) -> Self {
        let kind = comparison.source.kind;
        Checks {
            options,
            names: NameChecks::new(comparison.snapshot.prefix, kind, options),
            values: ValueChecks::new(kind, options),
            truncation: Truncation::default(),
            left_out: Tally::default(),
            import: Import {
                path: comparison.source.path.clone(),
                counts: Default::default(),
                findings: Findings::default(),
            },
        }
    }

    /// Takes each pair of the comparison, before the next one is read.
    pub fn observe(&mut self, pair: &Pair, source: &mut Source) -> Result<Action> {
        let action = Action::of(pair, self.options.prune);
        self.import.counts[action as usize] += 1;

        self.names.observe(pair, action);
        self.values.observe(pair, action);
        self.truncation.observe(pair, action, source);
        if action == Action::Delete && source.left_out.contains(&pair.key)? {
            self.left_out.add(&pair.key);
        }
        Ok(action)
    }

    pub fn conclude(self, source: &Source) -> Import {
        let mut import = self.import;
        if !source.has_exact_keys {
            self.names.conclude(&mut import.findings);
        }
        if !self.options.force {
            if let Some(problem) = self.truncation.problem(source) {
                import.findings.refuse(problem);
            }
            if let Some(keys) = self.left_out.summary() {
                import.findings.refuse(format!(
                    "--prune would delete {keys}, which the files have, but the import ignores. {}. \
                     To delete the keys, add --force",
                    left_out_remedy(source.kind)
                ));
            }
        }
        import.check_deletions(self.options);
        self.values.conclude(&mut import.findings);
        import
    }
}

fn left_out_remedy(kind: Kind) -> &'static str {
    match kind {
        Kind::Directory | Kind::ExportedDirectory => {
            "To import such a file, escape its name, as in %2Eenv for .env or a%2Ebak for a.bak"
        }
        _ => "It leaves out entries with leases, and Consul's folders",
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
        if comparison.source.count == 0 {
            let path = &comparison.source.path;
            return Err(Error::invalid(path, "it has no keys; check the path"));
        }

        let mut checks = Checks::new(&comparison, options);
        while let Some(pair) = comparison.next_pair().await? {
            let action = checks.observe(&pair, &mut comparison.source)?;
            report(&pair, action, checks.import.count(action))?;

            if let Some(plan) = &mut plan
                && matches!(action, Action::Create | Action::Update | Action::Delete)
            {
                plan.add(pair.change())?;
            }
        }
        Ok(checks.conclude(&comparison.source))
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
