//! Finds the services that a file cannot have as they are now, and what it can have of each. Pure:
//! the caller renders and checks each candidate.
//!
//! It first tries everything. If that fails, it finds a candidate that passes with less of every
//! changed service, and then adds the changes by halves. So `k` bad services among `n` changed ones
//! cost about `2k log2(n/k)` attempts.

#[cfg(test)]
mod tests;

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

use services::selection::{Answer, Answers, Query, Target};

use crate::Failure;
use crate::written::Words;

/// The services that are still undecided then wait for the next update.
pub(crate) const ATTEMPTS_MAX: usize = 128;
/// New services that are each tried as the only one of a list.
const SAMPLES_MAX: usize = 8;

/// The part of a service's changes that a candidate has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Level {
    Old,
    /// The withdrawals, except from a list that they would empty.
    Trimmed,
    /// All changes, except to a list that they would empty. A service has one list for each tag.
    Filled,
    Withdrawn,
    New,
}

/// By the lowercase name of a service. One that is missing is [`Level::New`].
pub(crate) type Choice = BTreeMap<String, Level>;

/// The answers at each level.
pub(crate) struct Versions {
    new: Answers,
    /// Only the services that have changed.
    changes: BTreeMap<String, Change>,
}

#[derive(Default)]
struct Change {
    /// The old, the withdrawn and the new answer of each of its queries that has changed.
    answers: BTreeMap<Query, [Answer; 3]>,
    /// Whether the list of services had it, if that has changed.
    was_listed: Option<bool>,
    /// Whether the file has never had one of those queries.
    has_no_past: bool,
    /// The reason why its instances are unknown.
    fault: Option<String>,
}

fn instances(answer: &Answer) -> Option<&[Target]> {
    match answer {
        Answer::Instances(all) => Some(all),
        Answer::Absent { .. } => Some(&[]),
        _ => None,
    }
}

impl Versions {
    /// `written` is the record of `file`. Without a check, only the template can allow an empty list.
    pub(crate) fn new(
        mut new: Answers,
        written: &Answers,
        file: &str,
        has_check: bool,
    ) -> Versions {
        let (words, mut changes) = (LazyCell::new(|| Words::of(file)), BTreeMap::new());
        for (query, answer) in &mut new {
            let Some(name) = query.service() else {
                continue;
            };
            let is_known = matches!(answer, Answer::Instances(_)) || written.contains_key(query);
            let empty = match &*answer {
                _ if has_check && is_known => Answer::Instances([].into()),
                absent @ Answer::Absent { .. } => absent.clone(),
                _ => Answer::Absent { similar: None },
            };
            let settled = |answer: Answer| match instances(&answer) {
                Some([]) => empty.clone(),
                _ => answer,
            };
            *answer = settled(answer.clone());
            let old = written.get(query).cloned();
            let old = settled(old.unwrap_or_else(|| words.shown_of(answer)));
            if old == *answer {
                continue;
            }

            let change: &mut Change = changes.entry(name).or_default();
            change.has_no_past |= !written.contains_key(query) && instances(&old) == Some(&[]);
            change.fault = change.fault.take().or(answer.fault(query));
            let withdrawn = match instances(&old).zip(instances(answer)) {
                Some((old, new)) => {
                    let present = BTreeSet::from_iter(new.iter().map(|it| &it.address));
                    let left = old.iter().filter(|it| present.contains(&it.address));
                    settled(Answer::Instances(left.cloned().collect()))
                }
                None => old.clone(),
            };
            change
                .answers
                .insert(query.clone(), [old, withdrawn, answer.clone()]);
        }

        if let Some(list @ Answer::Names(names)) = new.get(&Query::Services) {
            let old = written.get(&Query::Services).cloned();
            if let Answer::Names(old) = old.unwrap_or_else(|| words.shown_of(list)) {
                let [old, names] = [&old, names].map(BTreeSet::from_iter);
                for name in old.symmetric_difference(&names) {
                    let change = changes.entry(String::clone(name)).or_default();
                    change.was_listed = Some(old.contains(name));
                }
            }
        }
        Versions { new, changes }
    }

    pub(crate) fn is_listed_otherwise(&self, name: &str) -> bool {
        (self.changes.get(name)).is_some_and(|change| change.was_listed.is_some())
    }

    /// All that is new of one service.
    pub(crate) fn news_of(&self, name: &str) -> Vec<Answer> {
        let change = self.changes.get(name).into_iter();
        let news = change.flat_map(|change| change.at(Level::New));
        news.map(|(_, answer)| answer.clone()).collect()
    }

    pub(crate) fn answers(&self, choice: &Choice) -> Answers {
        let mut answers = self.new.clone();
        for (name, level) in choice.iter().filter(|(_, level)| **level != Level::New) {
            let change = &self.changes[name];
            answers.extend((change.at(*level)).map(|(query, it)| (query.clone(), it.clone())));
            if let Some(Answer::Names(names)) = answers.get_mut(&Query::Services) {
                match (names.binary_search(name), change.is_listed_at(*level)) {
                    (Ok(at), Some(false)) => _ = names.remove(at),
                    (Err(at), Some(true)) => names.insert(at, name.clone()),
                    _ => {}
                }
            }
        }
        answers
    }

    /// The one name for each different content of a service.
    fn normal(&self, name: &str, level: Level) -> Level {
        let change = &self.changes[name];
        let is_same = |other: &Level| {
            *other == level
                || change.is_listed_at(*other) == change.is_listed_at(level)
                    && change.at(*other).eq(change.at(level))
        };
        let preferred = [Level::New, Level::Old, Level::Withdrawn, Level::Trimmed];
        preferred.into_iter().find(is_same).unwrap_or(level)
    }
}

impl Change {
    fn at(&self, level: Level) -> impl Iterator<Item = (&Query, &Answer)> {
        self.answers
            .iter()
            .map(move |(query, [old, withdrawn, new])| {
                let answer = match level {
                    Level::Old => old,
                    Level::Trimmed | Level::Withdrawn => withdrawn,
                    Level::Filled | Level::New => new,
                };
                let is_kept = level < Level::Withdrawn && instances(answer) == Some(&[]);
                (query, if is_kept { old } else { answer })
            })
    }

    /// `None`: that has not changed.
    fn is_listed_at(&self, level: Level) -> Option<bool> {
        Some(match self.was_listed? {
            true => level < Level::Withdrawn,
            false => matches!(level, Level::Filled | Level::New),
        })
    }
}

/// A service that a file does not have as it is now.
#[derive(Clone, Debug)]
pub(crate) struct Held {
    pub cause: Failure,
    /// False: its own changes were not tried alone.
    pub is_proven: bool,
    pub withdraws: bool,
}

/// Renders and checks a candidate. The outer error ends the search.
pub(crate) trait Judge {
    type Stop;

    async fn attempt(&mut self, choice: &Choice) -> Result<Result<(), Failure>, Self::Stop>;

    fn has_time(&self) -> bool;
}

struct Search<'a, J> {
    versions: &'a Versions,
    judge: &'a mut J,
    /// The last candidate that has passed.
    choice: Choice,
    failed: BTreeMap<Choice, Failure>,
    attempts: usize,
}

/// The last attempt that passes is the result. The services of `known` have failed before as they are
/// now, and stay as the file has them. Those of `suspects` are tried alone.
pub(crate) async fn search<J: Judge>(
    versions: &Versions,
    known: BTreeMap<String, Held>,
    suspects: &BTreeSet<String>,
    judge: &mut J,
) -> Result<Result<BTreeMap<String, Held>, Failure>, J::Stop> {
    let (mut held, mut open) = (BTreeMap::new(), Vec::new());
    for (name, change) in &versions.changes {
        let unknown = change.fault.clone().map(|fault| Held {
            cause: Failure::Rendering(fault),
            is_proven: true,
            withdraws: false,
        });
        match unknown.or_else(|| known.get(name).cloned()) {
            Some(why) => _ = held.insert(name.clone(), why),
            None => open.push(name),
        }
    }
    let mut search = Search {
        versions,
        judge,
        choice: held.keys().map(|name| (name.clone(), Level::Old)).collect(),
        failed: BTreeMap::new(),
        attempts: 0,
    };
    let Err(first) = search.attempt(&open, |_| Level::New).await? else {
        return Ok(Ok(held));
    };

    if !search.find_base(&open).await? {
        return Ok(Err(first));
    }

    search
        .raise(&open, suspects, Level::Trimmed, &first)
        .await?;
    let stuck = search
        .raise(&open, suspects, Level::Withdrawn, &first)
        .await?;
    for (name, mut why) in search.raise(&open, suspects, Level::New, &first).await? {
        why.withdraws = !stuck.contains_key(&name);
        held.insert(name, why);
    }
    open.retain(|name| versions.normal(name, Level::Filled) == Level::Filled);
    search.raise(&open, suspects, Level::Filled, &first).await?;
    Ok(Ok(held))
}

impl<J: Judge> Search<'_, J> {
    fn level_of(&self, name: &str) -> Level {
        self.choice.get(name).copied().unwrap_or(Level::New)
    }

    fn with(&self, names: &[&String], level: impl Fn(&str) -> Level) -> Choice {
        let mut choice = self.choice.clone();
        for name in names {
            choice.insert(String::clone(name), self.versions.normal(name, level(name)));
        }
        choice
    }

    async fn attempt(
        &mut self,
        names: &[&String],
        level: impl Fn(&str) -> Level,
    ) -> Result<Result<(), Failure>, J::Stop> {
        let choice = self.with(names, level);
        if let Some(why) = self.failed.get(&choice) {
            return Ok(Err(why.clone()));
        }
        self.attempts += 1;
        let result = self.judge.attempt(&choice).await?;
        match &result {
            Ok(()) => self.choice = choice,
            Err(why) => _ = self.failed.insert(choice, why.clone()),
        }
        Ok(result)
    }

    /// Returns whether any candidate passes with few changes of these services.
    async fn find_base(&mut self, names: &[&String]) -> Result<bool, J::Stop> {
        let versions = self.versions;
        let is_added = |name: &str| versions.changes[name].was_listed == Some(false);
        let levels = [Level::Withdrawn, Level::Trimmed, Level::Old];
        for level in levels {
            if self.attempt(names, |_| level).await?.is_ok() {
                return Ok(true);
            }
        }

        // A file may need instances of a service that it has never had, or any service in its list.
        let added = Vec::from_iter(names.iter().filter(|name| is_added(name)));
        let samples = added
            .iter()
            .step_by(added.len().div_ceil(SAMPLES_MAX).max(1));
        for sample in [None]
            .into_iter()
            .chain(samples.map(|name| Some(name.as_str())))
        {
            let is_needed = |name: &str| {
                Some(name) == sample || versions.changes[name].has_no_past && !is_added(name)
            };
            for level in levels {
                let level = |name: &str| {
                    if is_needed(name) { Level::New } else { level }
                };
                if self.judge.has_time() && self.attempt(names, level).await?.is_ok() {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Raises as many services to `level` as pass, and returns the others.
    async fn raise(
        &mut self,
        names: &[&String],
        suspects: &BTreeSet<String>,
        level: Level,
        first: &Failure,
    ) -> Result<BTreeMap<String, Held>, J::Stop> {
        let is_lower = |name: &&String| self.level_of(name) < self.versions.normal(name, level);
        let lower = names.iter().copied().filter(is_lower);
        let (alone, others): (Vec<_>, Vec<_>) = lower.partition(|name| suspects.contains(*name));
        let mut groups = Vec::from_iter(alone.chunks(1));
        groups.extend((!others.is_empty()).then_some(&others[..]));

        let mut held = BTreeMap::new();
        while let Some(group) = groups.pop() {
            let is_tried = self.failed.contains_key(&self.with(group, |_| level))
                || self.attempts < ATTEMPTS_MAX && self.judge.has_time();
            let result = match is_tried {
                true => self.attempt(group, |_| level).await?,
                false => Err(first.clone()),
            };
            match (result, group.split_at(group.len() / 2)) {
                (Ok(()), _) => {}
                (Err(_), (left @ [_, ..], right)) if is_tried => groups.extend([right, left]),
                (Err(cause), _) => {
                    let why = Held {
                        cause,
                        is_proven: is_tried,
                        withdraws: false,
                    };
                    held.extend(group.iter().map(|name| (String::clone(name), why.clone())));
                }
            }
        }
        Ok(held)
    }
}
