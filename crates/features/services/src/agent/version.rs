//! Decides which services a file has after an edit that leaves some of its entries invalid.
//!
//! An invalid entry keeps the service that it was before. Where that is in doubt, it keeps every
//! service that it could have been. Start with [`Version::after`].

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::definition::{Definitions, Invalid};
use super::service::{Identity, Service};
use super::standalone::{self, Check};

/// The services and standalone checks of one file, each in its last valid version.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Version {
    /// The valid entries.
    pub current: Vec<Service>,
    /// The services of entries that are now invalid.
    pub kept: Vec<Service>,
    /// The fingerprint of each invalid entry, and whether it keeps a service. An entry that never
    /// was valid must not keep the services that are removed beside it.
    invalid: BTreeMap<u32, bool>,
    /// In the order of [`standalone::after`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub checks: Vec<Check>,
}

/// An earlier service that no valid entry describes.
struct Missing<'a> {
    service: &'a Service,
    identity: Identity,
    was_kept: bool,
}

impl Version {
    /// The version after an edit that leaves the file with these definitions.
    pub(super) fn after(&self, read: &Definitions) -> Version {
        let entries = &read.entries;
        let mut next = Version {
            current: entries.iter().flatten().cloned().collect(),
            checks: standalone::after(&self.checks, &read.checks, read.may_hide_checks),
            ..Version::default()
        };
        let missing = self.missing_in(&next);
        let invalid = Vec::from_iter(entries.iter().filter_map(|entry| entry.as_ref().err()));
        let keys = missing.iter().map(|one| one.identity.key());
        let by_key: BTreeMap<_, _> = keys.zip(0..).collect();
        let exact = |entry: &Invalid| by_key.get(&entry.identity.key()).copied();
        let certain: BTreeSet<usize> = invalid.iter().filter_map(|entry| exact(entry)).collect();

        let mut kept = certain.clone();
        let open = Vec::from_iter((0..missing.len()).filter(|index| !certain.contains(index)));
        for entry in invalid {
            let mut keeps = exact(entry).is_some();
            if !keeps {
                let guesses = self.guesses(entry, &missing, &open);
                keeps = !guesses.is_empty();
                kept.extend(guesses);
            }
            *next.invalid.entry(entry.fingerprint).or_default() |= keeps;
        }
        next.kept = Vec::from_iter(kept.iter().map(|index| missing[*index].service.clone()));
        next.add_hidden_checks(&read.hidden_ids);
        next
    }

    /// Adds an invalid check for each service of another file that an unreadable part of this one
    /// names, unless it has a check here already.
    pub(super) fn add_hidden_checks(&mut self, service_ids: &BTreeSet<String>) {
        let checked = self.checks.iter().filter_map(|it| it.service.as_deref());
        let known = BTreeSet::from_iter(self.services().map(Service::consul_id).chain(checked));
        let hidden = service_ids.iter().filter(|id| !known.contains(id.as_str()));
        let room = (3 * standalone::PER_FILE_MAX).saturating_sub(self.checks.len());
        let hidden = Vec::from_iter(hidden.take(room).map(|id| Check {
            service: Some(id.clone()),
            id: None,
            pairs: None,
        }));
        self.checks.extend(hidden);
    }

    /// Those of the `open` services that an entry could have been.
    fn guesses(&self, entry: &Invalid, missing: &[Missing<'_>], open: &[usize]) -> Vec<usize> {
        let mut possible = open.to_vec();
        if let Some(keeps) = self.invalid.get(&entry.fingerprint) {
            possible.retain(|index| *keeps && missing[*index].was_kept);
        }
        let is_similar = |index: &usize| {
            let (new, old) = (&entry.identity, &missing[*index].identity);
            new.name == old.name || new.address == old.address
        };
        if possible.iter().any(is_similar) {
            possible.retain(is_similar);
        }
        possible
    }

    fn missing_in(&self, next: &Version) -> Vec<Missing<'_>> {
        let identities = Vec::from_iter(next.services().map(Service::identity));
        let keys = BTreeSet::from_iter(identities.iter().map(Identity::key));
        let all = self.services().enumerate().map(|(index, service)| Missing {
            service,
            identity: service.identity(),
            was_kept: index >= self.current.len(),
        });
        all.filter(|one| !keys.contains(&one.identity.key()))
            .collect()
    }

    pub(super) fn services(&self) -> impl Iterator<Item = &Service> {
        self.current.iter().chain(&self.kept)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.services().next().is_none() && self.checks.is_empty()
    }

    pub(super) fn keeps(&self, entry: &Invalid) -> bool {
        self.invalid.get(&entry.fingerprint) == Some(&true)
    }

    /// Whether `next` lacks an instance or a check of this version.
    pub(super) fn loses_in(&self, next: &Version) -> bool {
        let is_lost = |old: &Check| !next.checks.iter().any(|new| new.is_same(old));
        !self.missing_in(next).is_empty() || self.checks.iter().any(is_lost)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agent::definition;

    /// The services after each of the edits, which are separated by `;`.
    fn after(edits: &str) -> String {
        let version = edits.split(';').fold(Version::default(), |version, edit| {
            let items = edit.split_whitespace().map(|item| {
                let (name, port) = item.trim_end_matches('?').split_once(':').unwrap();
                let typo = if item.ends_with('?') { "chek" } else { "check" };
                format!("{{name: '{name}', port: '{port}', {typo}: tcp}}")
            });
            let text = format!("[{}]", Vec::from_iter(items).join(","));
            version.after(&definition::read("a", text.as_bytes()).unwrap())
        });
        let names = version.services().map(|service| {
            let identity = service.identity();
            identity.name.unwrap() + &identity.address.unwrap()
        });
        Vec::from_iter(BTreeSet::from_iter(names)).join(" ")
    }

    #[test]
    fn an_invalid_entry_keeps_its_own_service_while_the_others_change() {
        assert_eq!(after("a:1 b:2 c:3; a:1? b:4 d:5"), "a:1 b:4 d:5");
        assert_eq!(after("a:1 a:2; a:1?"), "a:1");
        assert_eq!(after("a:1 b:2; a:x"), "a:1");
        assert_eq!(after("a:1 b:2; a!:1"), "a:1");
    }

    #[test]
    fn an_unrecognizable_entry_keeps_all_that_went_missing_with_it() {
        assert_eq!(after("a:1 b:2 c:3; a!:x c:3"), "a:1 b:2 c:3");
        assert_eq!(after("a:1 c:3; a!:x c:3; a!:x c:4"), "a:1 c:4");
        assert_eq!(after("a:1; a!:x; a!!:y"), "a:1");
    }

    #[test]
    fn an_entry_that_never_was_valid_keeps_nothing() {
        assert_eq!(after("a:1 b:2 s:9?; a:1 s:9?"), "a:1");
        assert_eq!(after("a:1 s:9?; a:1? s:9?; s:9?"), "");
    }

    #[test]
    fn a_kept_service_ends_with_its_entry() {
        assert_eq!(after("a:1 b:2; a:1? b:2; b:2"), "b:2");
        assert_eq!(after("a:1; a:x; a:2"), "a:2");
    }
}
