//! Checks a history: is there one order of all changes that explains every answer?
//!
//! No search is needed. In etcd each change has its own revision, and each answer carries the
//! revision at which it was given. The remaining checks take one pass or one sort each:
//!
//! 1. the log of changes is contiguous, and a revision changes each key at most once;
//! 2. *attribution*: each revision belongs to exactly one call (or to the end of one lease), and
//!    each acknowledged write has its revision;
//! 3. *real time*: no answer is older than what was known before the call, or newer than what
//!    existed at the answer;
//! 4. *content*: replayed in the checker's own model, every call gives the answer that was seen;
//! 5. compaction: a request is refused where it must be, and only where it may be;
//! 6. leases: none ends early, none is used after its end, and all its keys disappear at once;
//! 7. watches: ordered, unique, atomic, reliable, resumable, bookmarkable, with the right previous
//!    values;
//! 8. lists of members: each existed, and none is older than what was known;
//! 9. v2 keys: rules 2 to 4 by their own index; none expires early, and a watcher gets the first
//!    event from its index on.
//!
//! The checker never looks at the implementation. Start with [`check`]. The guarantees are those of
//! etcd's documentation ("KV API guarantees"). The names of the watch rules are those of upstream
//! `tests/robustness/validate`.

mod compaction;
mod deletions;
pub mod history;
mod leases;
mod members;
pub mod model;
mod real_time;
mod replay;
mod v2;
mod watch;

use std::fmt;

use history::History;

/// A violated rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// Name of the rule.
    pub rule: &'static str,
    /// The observed and the expected behaviour.
    pub detail: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.rule, self.detail)
    }
}

/// Violations found so far. All are collected, because the first is often a consequence of another.
#[derive(Debug, Default)]
struct Findings(Vec<Violation>);

/// Violations reported at most; more add nothing new.
const FINDINGS_MAX: usize = 50;

impl Findings {
    fn add(&mut self, rule: &'static str, detail: impl Into<String>) {
        if self.0.len() < FINDINGS_MAX {
            self.0.push(Violation {
                rule,
                detail: detail.into(),
            });
        }
    }
}

/// All violations in a history; empty if it is correct.
///
/// Takes O(n log n) for n calls, changes and watch events together.
#[must_use]
pub fn check(history: &History) -> Vec<Violation> {
    let mut findings = Findings::default();
    check_log(history, &mut findings);
    if !findings.0.is_empty() {
        return findings.0;
    }
    let floors = real_time::check(history, &mut findings);
    let replayed = replay::check(history, &mut findings);
    compaction::check(history, &floors, &replayed.model, &mut findings);
    leases::check(history, &replayed.ends, &mut findings);
    watch::check(history, &replayed.model, &mut findings);
    members::check(history, &mut findings);
    v2::check(history, &mut findings);
    findings.0
}

/// Checks rule 1.
fn check_log(history: &History, findings: &mut Findings) {
    let mut last_us = 0;
    for (revision, number) in history.log.iter().zip(2..) {
        if revision.number != number {
            return findings.add(
                "log",
                format!(
                    "revision {} stands where {number} should be",
                    revision.number
                ),
            );
        }
        if revision.changes.is_empty() {
            findings.add("log", format!("revision {number} changes nothing"));
        }
        if revision.seen_us < last_us {
            findings.add(
                "log",
                format!("revision {number} was seen before the one before it"),
            );
        }
        last_us = revision.seen_us;
        let mut keys: Vec<_> = revision.changes.iter().map(|change| &change.key).collect();
        keys.sort_unstable();
        if keys.windows(2).any(|pair| pair[0] == pair[1]) {
            findings.add("log", format!("revision {number} changes a key twice"));
        }
    }
}

/// The changes of a revision, if it exists.
fn revision_of(history: &History, number: i64) -> Option<&history::Revision> {
    usize::try_from(number - 2)
        .ok()
        .and_then(|place| history.log.get(place))
}

/// The last revision.
fn last_of(history: &History) -> i64 {
    history.log.len() as i64 + 1
}
