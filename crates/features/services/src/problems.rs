//! The current problems of a process. `/health`, the metrics and `quorate status` only read this list.
//!
//! A problem belongs to a [`Reporter`], so it ends at the latest with the task or file that has it.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use serde::{Deserialize, Serialize};

/// [`Problems::current`] returns this many of each kind. All are counted.
const LISTED_MAX: usize = 50;
const CAUSE_CHARS_MAX: usize = 800;

/// The part of an agent that has a problem.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// Some or all lookups fail, or are stale.
    Lookup,
    /// A service file, or an entry of it, does not have its intended effect.
    File,
    /// An instance of this host is not in the cluster as it should be.
    Registration,
    Certificate,
    /// The data directory cannot be read or written.
    Disk,
    /// A file of `quorate template` is not as it should be.
    Template,
}

impl Kind {
    const ALL: [Kind; 6] = [
        Kind::Lookup,
        Kind::File,
        Kind::Registration,
        Kind::Certificate,
        Kind::Disk,
        Kind::Template,
    ];

    fn name(self) -> &'static str {
        match self {
            Kind::Lookup => "lookup",
            Kind::File => "file",
            Kind::Registration => "registration",
            Kind::Certificate => "certificate",
            Kind::Disk => "disk",
            Kind::Template => "template",
        }
    }
}

/// An item of `problems` in the catalog's `/health`. Any local user may read it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    /// The name of a [`Kind`].
    pub kind: String,
    /// A path, a key or a service. Empty if it is the whole process.
    pub subject: String,
    /// The effect.
    pub message: String,
    pub cause: String,
    pub remedy: String,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = [&self.subject, &self.message, &self.cause];
        let parts = parts.map(String::as_str).into_iter();
        let parts = Vec::from_iter(parts.filter(|part| !part.is_empty()));
        write!(f, "{}; {}", parts.join(": "), self.remedy)
    }
}

/// A handle to the list, for any thread.
#[derive(Clone, Debug, Default)]
pub struct Problems(Arc<Mutex<List>>);

#[derive(Debug, Default)]
struct List {
    by_reporter: BTreeMap<(Kind, u64), Problem>,
    reporters: u64,
}

impl Problems {
    pub fn reporter(&self, kind: Kind, subject: impl Into<String>) -> Reporter {
        let mut list = self.lock();
        list.reporters += 1;
        Reporter {
            problems: self.clone(),
            id: (kind, list.reporters),
            subject: subject.into(),
        }
    }

    /// The first problems of each kind.
    pub fn current(&self) -> Vec<Problem> {
        let list = self.lock();
        let first = |kind| list.of(kind).take(LISTED_MAX).cloned();
        Kind::ALL.into_iter().flat_map(first).collect()
    }

    pub(crate) fn all(&self) -> Vec<Problem> {
        self.lock().by_reporter.values().cloned().collect()
    }

    /// The name of each kind, and the number of its problems.
    pub(crate) fn counts(&self) -> [(&'static str, u64); Kind::ALL.len()] {
        let list = self.lock();
        Kind::ALL.map(|kind| (kind.name(), list.of(kind).count() as u64))
    }

    fn lock(&self) -> MutexGuard<'_, List> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl List {
    fn of(&self, kind: Kind) -> impl Iterator<Item = &Problem> {
        let all = self.by_reporter.range((kind, 0)..=(kind, u64::MAX));
        all.map(|(_, problem)| problem)
    }
}

/// Holds at most one problem of a subject, until it is cleared or dropped.
#[derive(Debug)]
#[must_use = "its problem ends when it is dropped"]
pub struct Reporter {
    problems: Problems,
    id: (Kind, u64),
    subject: String,
}

impl Reporter {
    /// Replaces the problem. It is logged only if `message` is new, so that a retry whose cause
    /// varies cannot fill the log.
    pub fn report(&self, message: &str, cause: &str, remedy: &str) {
        if self.record(message, cause, remedy) {
            let subject = Some(self.subject.as_str()).filter(|text| !text.is_empty());
            tracing::warn!(subject, cause, remedy, "{message}");
        }
    }

    /// Replaces a problem that its owner logs. Returns whether `message` is new.
    pub fn record(&self, message: &str, cause: &str, remedy: &str) -> bool {
        let problem = Problem {
            kind: self.id.0.name().to_owned(),
            subject: self.subject.clone(),
            message: message.to_owned(),
            cause: cause.chars().take(CAUSE_CHARS_MAX).collect(),
            remedy: remedy.to_owned(),
        };
        let old = self.problems.lock().by_reporter.insert(self.id, problem);
        old.is_none_or(|old| old.message != message)
    }

    /// Ends the problem. Returns whether there was one.
    pub fn clear(&self) -> bool {
        self.problems.lock().by_reporter.remove(&self.id).is_some()
    }
}

impl Drop for Reporter {
    fn drop(&mut self) {
        self.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_problem_ends_with_its_reporter_and_no_other() {
        let problems = Problems::default();
        let [first, second] = ["a.yaml"; 2].map(|path| problems.reporter(Kind::File, path));
        first.report("skipped", "old", "edit it");
        first.report("skipped", "new", "edit it");
        second.report("skipped", "", "edit it");
        let texts = || Vec::from_iter(problems.current().iter().map(Problem::to_string));
        assert_eq!(
            texts(),
            ["a.yaml: skipped: new; edit it", "a.yaml: skipped; edit it"]
        );

        drop(first);
        assert_eq!(texts(), ["a.yaml: skipped; edit it"]);
        assert!(second.clear() && !second.clear());
        assert!(texts().is_empty());
    }

    #[test]
    fn many_problems_of_one_kind_hide_no_other_kind() {
        let problems = Problems::default();
        let kinds = [Kind::File; 200].into_iter().chain([Kind::Disk]);
        let reporters = Vec::from_iter(kinds.map(|kind| problems.reporter(kind, "")));
        for reporter in &reporters {
            reporter.report("broken", "", "repair it");
        }

        assert_eq!(problems.current().len(), LISTED_MAX + 1);
        assert_eq!(problems.current()[LISTED_MAX].kind, "disk");
        assert!(problems.counts().contains(&("file", 200)));
    }
}
