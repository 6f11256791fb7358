//! Consul's standalone checks: those outside a service's definition, and often in another file.
//!
//! An instance passes only if all checks that name it pass, so it fails while one of them cannot
//! run. [`after`] gives the checks of one file, and [`Index::of`] those of one service.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use serde::{Deserialize, Serialize};

use super::service::{Pairs, Service};
use crate::names::quoted;
use crate::register::Registration;

pub(super) const PER_FILE_MAX: usize = 1_000;
const PER_SERVICE_MAX: usize = 64;

/// The name of the pairs that stand for the standalone checks of an instance.
pub(super) const MARK: &str = "standalone-check";

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(super) struct Check {
    /// The ID of its service. `None`: it applies to all services of the host.
    pub service: Option<String>,
    pub id: Option<String>,
    /// The `check` flags of a registration. `None`: it is invalid. Empty: see [`Check::is_skipped`].
    pub pairs: Option<Pairs>,
}

/// A check as its file has it now.
#[derive(Debug)]
pub(super) struct Entry {
    pub check: Check,
    /// The reason why it is invalid.
    pub cause: Option<String>,
}

impl Check {
    /// The check as a service of its own at `address`.
    pub(super) fn at(&self, address: &str) -> Service {
        let own = [("name", "check"), ("address", address), ("consul", "true")];
        let own = own.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let pairs = self.pairs.iter().flatten().cloned();
        Service(own.into_iter().chain(pairs).collect())
    }

    pub(super) fn is_valid(&self) -> bool {
        self.pairs.is_some()
    }

    /// Whether its services are served without it until it is corrected. Release 0.6.0 has saved
    /// this for the checks that were invalid at its first start.
    pub(super) fn is_skipped(&self) -> bool {
        self.pairs.as_ref().is_some_and(|pairs| pairs.is_empty())
    }

    /// Whether both are versions of one check.
    pub(super) fn is_same(&self, other: &Check) -> bool {
        self.service == other.service && self.id == other.id
    }

    /// Whether this invalid check may be `old` with a typo in its ID or in the key `service_id`.
    fn resembles(&self, old: &Check) -> bool {
        self.service == old.service || self.service.is_none() && self.id == old.id
    }

    /// The pairs of a TTL check, by which a program finds it.
    fn ttl_pairs(&self) -> impl Iterator<Item = &(String, String)> {
        let pairs = self.pairs.iter().flatten();
        pairs.filter(|(name, _)| name == "check-ttl" || name == "check-id")
    }
}

/// The checks of a file after an edit: first one for each entry, in its last valid version. If a
/// typo may hide checks, those that went missing follow.
pub(super) fn after(old: &[Check], entries: &[Entry], may_hide_checks: bool) -> Vec<Check> {
    let new = || entries.iter().map(|entry| &entry.check);
    let is_missing = |old: &&Check| !new().any(|new| new.is_valid() && new.is_same(old));
    let mut missing = Vec::from_iter(old.iter().filter(is_missing));

    let mut next = Vec::new();
    for check in new() {
        let earlier = (missing.iter().position(|old| check.is_same(old)))
            .or_else(|| missing.iter().position(|old| check.resembles(old)))
            .filter(|_| !check.is_valid())
            .map(|at| missing.remove(at));
        next.push(
            earlier
                .filter(|old| old.is_valid())
                .unwrap_or(check)
                .clone(),
        );
    }
    if may_hide_checks {
        let valid = missing.into_iter().filter(|old| old.is_valid());
        next.extend(valid.take(PER_FILE_MAX).cloned());
    }
    next
}

/// The values of `service_id` in JSON or HCL that may have syntax errors.
pub(super) fn service_ids_in(text: &str) -> BTreeSet<String> {
    let is_word = |c: char| c.is_ascii_alphanumeric() || c == '_';
    let mut ids = BTreeSet::new();
    for line in text.lines() {
        let mut rest = line.trim_start();
        if rest.starts_with(['#', '/']) {
            continue;
        }
        while !rest.is_empty() && ids.len() < PER_FILE_MAX {
            let word = rest.trim_start_matches(|c| !is_word(c));
            rest = word.trim_start_matches(is_word);
            let word = &word[..word.len() - rest.len()];
            if word.eq_ignore_ascii_case("service_id") || word.eq_ignore_ascii_case("serviceid") {
                ids.extend(value_in(rest).map(str::to_owned));
            }
        }
    }
    ids
}

/// The quoted value in the text that follows a key.
fn value_in(text: &str) -> Option<&str> {
    let text = text.trim_start_matches(['"', ' ', '\t']);
    let text = text.strip_prefix([':', '='])?.trim_start();
    let (value, _) = text.strip_prefix('"')?.split_once('"')?;
    Some(value)
}

/// The checks of all files by service. Identical ones count once, as during a rename.
#[derive(Default)]
pub(super) struct Index<'a> {
    of_host: BTreeMap<&'a Check, Origin<'a>>,
    of_service: BTreeMap<&'a str, BTreeMap<&'a Check, Origin<'a>>>,
}

struct Origin<'a> {
    path: &'a str,
    /// Stands for the check's content, which would be too large to copy for each service.
    hash: u64,
}

/// The standalone checks of one service.
pub(super) struct Attached<'a> {
    checks: Vec<(&'a Check, u64)>,
    /// The reason why the service fails without being checked.
    obstacle: Option<Obstacle>,
}

enum Obstacle {
    /// The path of an invalid check's file, which has a fault already.
    Invalid(String),
    Conflict(String),
}

impl<'a> Index<'a> {
    pub(super) fn add(&mut self, path: &'a str, check: &'a Check) {
        let mut hasher = DefaultHasher::new();
        check.hash(&mut hasher);
        let hash = hasher.finish();
        let checks = match check.service.as_deref() {
            Some(id) => self.of_service.entry(id).or_default(),
            None => &mut self.of_host,
        };
        checks.entry(check).or_insert(Origin { path, hash });
    }

    pub(super) fn of(&self, service: &Service) -> Attached<'a> {
        match self.runnable(service) {
            Ok(checks) => Attached {
                checks,
                obstacle: None,
            },
            Err(obstacle) => Attached {
                checks: Vec::new(),
                obstacle: Some(obstacle),
            },
        }
    }

    fn runnable(&self, service: &Service) -> Result<Vec<(&'a Check, u64)>, Obstacle> {
        let own = self.of_service.get(service.consul_id());
        let all = self.of_host.iter().chain(own.into_iter().flatten());
        let mut takes_reports = service
            .value("check-ttl")
            .or(service.value("reports"))
            .is_some();
        let mut ttl_id = service.value("check-id");

        let mut checks = Vec::new();
        for (&check, origin) in all.filter(|(check, _)| !check.is_skipped()) {
            if !check.is_valid() {
                return Err(Obstacle::Invalid(origin.path.to_owned()));
            }
            if let Some((_, id)) = check.ttl_pairs().find(|(name, _)| name == "check-id") {
                // A check that moves to another file is in both for a moment.
                if ttl_id.replace(id) == Some(id.as_str()) {
                    continue;
                }
                if std::mem::replace(&mut takes_reports, true) {
                    let path = origin.path;
                    let why = format!("it can have only one ttl check, and {path} has another");
                    return Err(Obstacle::Conflict(why));
                }
            }
            if checks.len() == PER_SERVICE_MAX {
                let why = format!("it has more than {PER_SERVICE_MAX} standalone checks");
                return Err(Obstacle::Conflict(why));
            }
            checks.push((check, origin.hash));
        }
        Ok(checks)
    }
}

impl Attached<'_> {
    /// The reason why valid checks cannot run for the service.
    pub(super) fn conflict(&self) -> Option<&str> {
        match &self.obstacle {
            Some(Obstacle::Conflict(why)) => Some(why),
            _ => None,
        }
    }

    /// The reason that the failing instance publishes.
    fn failure(&self) -> Option<String> {
        self.obstacle.as_ref().map(|obstacle| match obstacle {
            Obstacle::Invalid(path) => {
                let name = path.rsplit('/').next().unwrap_or(path);
                format!("its check in {} is invalid", quoted(name))
            }
            Obstacle::Conflict(_) => "its checks conflict; see `quorate status`".to_owned(),
        })
    }

    /// The pairs of the registration on `host`, and others that change whenever the checks do.
    pub(super) fn pairs(&self, service: &Service, host: &str) -> Pairs {
        let mut pairs = service.on(host);
        for (check, hash) in &self.checks {
            pairs.extend(check.ttl_pairs().cloned());
            pairs.push((MARK.to_owned(), hash.to_string()));
        }
        pairs.extend(self.failure().map(|reason| (MARK.to_owned(), reason)));
        pairs
    }

    /// # Errors
    /// As [`Service::registration`].
    pub(super) fn registration(
        &self,
        service: &Service,
        host: &str,
    ) -> Result<Registration, String> {
        if let Some(reason) = self.failure() {
            let mut failing = service.clone();
            failing.0.push(("maintenance".to_owned(), reason));
            return failing.registration(host);
        }
        let address = service.value("address").unwrap_or_default();
        let mut registration = service.registration(host)?;
        for (check, _) in &self.checks {
            registration.add_checks(check.at(address).registration(host)?);
        }
        Ok(registration)
    }
}

/// Whether two results of [`Attached::pairs`] differ only in checks that take no reports.
pub(super) fn have_same_reports(old: &Pairs, new: &Pairs) -> bool {
    let is_own = |(name, _): &&(String, String)| name != MARK;
    old.iter().filter(is_own).eq(new.iter().filter(is_own))
}
