//! Recognizes names that would land beside the keys that they mean: complete keys, a tree that
//! repeats the prefix, or a directory one level too high or too low.
//!
//! Such an import creates copies. The next one counts the copies as unchanged, so the limit on
//! `--prune` would let it delete the real keys.

use std::collections::{BTreeMap, BTreeSet};

use super::{Action, Findings, ImportOptions};
use crate::diff::printable;
use crate::files::source::{Kind, without_root};
use crate::files::{Pair, Tally};

const SAMPLE_BYTES_MAX: usize = 1 << 20;
/// The memory of an entry in a sample, besides its name.
const ENTRY_BYTES: usize = 48;
/// The number of folders by which names may be displaced.
const DEPTH_MAX: usize = 8;

/// The fields of the error responses of etcd's v2 API and of its JSON gateway, in ascending order.
const ERROR_FIELDS: [&[&str]; 3] = [
    &["cause", "errorCode", "index", "message"],
    &["code", "error", "message"],
    &["code", "message"],
];

/// The first names of one side.
#[derive(Default)]
struct Sample {
    names: BTreeSet<Vec<u8>>,
    bytes: usize,
}

impl Sample {
    fn add(&mut self, name: &[u8]) {
        if self.bytes < SAMPLE_BYTES_MAX {
            self.bytes += name.len() + ENTRY_BYTES;
            self.names.insert(name.to_vec());
        }
    }

    /// The folder that has the most names of `other`, and their number.
    fn folder_with(&self, other: &Sample) -> (&[u8], usize) {
        let mut counts = BTreeMap::new();
        for name in &self.names {
            let ends = (1..name.len()).filter(|end| name[end - 1] == b'/');
            for (folder, rest) in ends.take(DEPTH_MAX).map(|end| name.split_at(end)) {
                if other.names.contains(rest) {
                    *counts.entry(folder).or_default() += 1;
                }
            }
        }
        let best = counts.into_iter().max_by_key(|(_, count)| *count);
        best.unwrap_or_default()
    }
}

pub(super) struct NameChecks<'a> {
    prefix: &'a [u8],
    kind: Kind,
    options: ImportOptions,
    in_files: Sample,
    /// Stored keys that the files lack.
    lacking: Sample,
    total: u64,
    /// Names that the cluster has, and those among them that do not repeat the prefix.
    matched: u64,
    matched_plain: u64,
    repeating: u64,
    first_repeating: Option<Vec<u8>>,
    /// The first new name that is a complete key with its leading slash.
    first_complete: Option<Vec<u8>>,
    doubled_slashes: Tally,
}

impl<'a> NameChecks<'a> {
    pub(super) fn new(prefix: &'a [u8], kind: Kind, options: ImportOptions) -> Self {
        NameChecks {
            prefix,
            kind,
            options,
            in_files: Sample::default(),
            lacking: Sample::default(),
            total: 0,
            matched: 0,
            matched_plain: 0,
            repeating: 0,
            first_repeating: None,
            first_complete: None,
            doubled_slashes: Tally::default(),
        }
    }

    pub(super) fn observe(&mut self, pair: &Pair, action: Action) {
        let name = pair.key.strip_prefix(self.prefix).unwrap_or_default();
        if pair.in_files.is_none() {
            if !pair.has_lease() {
                self.lacking.add(name);
            }
            return;
        }

        self.in_files.add(name);
        self.total += 1;
        let repeated = self.repeated_part(name);
        if !repeated.is_empty() {
            self.repeating += 1;
            self.first_repeating.get_or_insert_with(|| name.to_vec());
        }

        if action != Action::Create {
            self.matched += 1;
            self.matched_plain += u64::from(repeated.is_empty());
        } else if name.starts_with(b"/") && self.prefix.ends_with(b"/") {
            self.doubled_slashes.add(&pair.key);
            if repeated.len() > 1 && self.kind != Kind::ExportedDirectory {
                self.first_complete.get_or_insert_with(|| name.to_vec());
            }
        }
    }

    /// The start of a name that repeats the prefix, or at least its final slash. Usually empty.
    fn repeated_part<'n>(&self, name: &'n [u8]) -> &'n [u8] {
        let stem = without_root(self.prefix);
        let is_word = |byte: Option<&u8>| byte.is_some_and(u8::is_ascii_alphanumeric);
        match without_root(name).strip_prefix(stem) {
            // The prefix `app` is not repeated in `apple`.
            Some(rest) if !(stem.is_empty() || is_word(stem.last()) && is_word(rest.first())) => {
                &name[..name.len() - rest.len()]
            }
            _ if name.starts_with(b"/") && self.prefix.ends_with(b"/") => &name[..1],
            _ => &[],
        }
    }

    pub(super) fn conclude(self, findings: &mut Findings) {
        if self.is_error_response() && !self.options.force {
            let problem = "it looks like a server's error response, so a download may have failed. \
                           If these are the keys, add --force";
            findings.refuse(problem.to_owned());
        }
        match self.misplaced_name() {
            Some(_) if self.options.force => {}
            Some(name) => findings.refuse(format!(
                "{}. If that key is intended, add --force",
                self.repetition(name)
            )),
            None => self.check_others(findings),
        }
    }

    fn is_error_response(&self) -> bool {
        let has_exactly = |fields: &&[&str]| {
            let fields = fields.iter().map(|field| field.as_bytes());
            self.in_files.names.iter().map(Vec::as_slice).eq(fields)
        };
        matches!(self.kind, Kind::Document(_))
            && self.matched == 0
            && ERROR_FIELDS.iter().any(has_exactly)
    }

    /// A name that repeats the prefix, if that is probably a mistake.
    fn misplaced_name(&self) -> Option<&Vec<u8>> {
        // The stored keys are the best evidence.
        let twins = Vec::from_iter(self.in_files.names.iter().filter(|name| {
            let length = self.repeated_part(name).len();
            length > 0 && self.lacking.names.contains(&name[length..])
        }));
        if twins.len() as u64 > self.matched_plain {
            return Some(twins[0]);
        }

        let is_unconfirmed = self.matched == 0 && self.kind != Kind::ExportedDirectory;
        let all = self.first_repeating.as_ref();
        let all = all.filter(|_| self.repeating == self.total && is_unconfirmed);
        self.first_complete.as_ref().or(all)
    }

    fn repetition(&self, name: &[u8]) -> String {
        let repeated = self.repeated_part(name);
        let key = printable(&[self.prefix, name].concat());
        let effect = format!(
            "names are relative to the prefix, so {} becomes the key {key}",
            printable(name)
        );
        if repeated == b"/" && self.prefix != b"/" {
            let folder = self.in_files.folder_with(&self.lacking).0;
            let folder = if folder.starts_with(b"/") {
                folder
            } else {
                repeated
            };
            let folder = printable(folder);
            format!("{effect}. To remove a common start, name it, as in --strip-prefix {folder}")
        } else {
            let repeated = printable(repeated);
            format!("{effect}. To remove the repetition, add --strip-prefix {repeated}")
        }
    }

    fn check_others(&self, findings: &mut Findings) {
        if let Some(keys) = self.doubled_slashes.summary() {
            let warning = format!("new keys have a doubled slash: {keys}");
            findings.warnings.push(warning);
        } else if let Some(name) = &self.first_repeating
            && self.repeating * 2 > self.total
            && self.matched == 0
        {
            findings.warnings.push(self.repetition(name));
        }

        let Some((displacement, count)) = self.displacement() else {
            return;
        };
        let ImportOptions {
            prune,
            force_prune,
            force,
            ..
        } = self.options;
        let is_most = count * 2 > self.in_files.names.len().max(self.lacking.names.len());
        // The marker of an export shows that the directory is the right one.
        if prune && is_most && !force_prune && !force && self.kind != Kind::ExportedDirectory {
            findings.refuse(format!(
                "{displacement}. If --prune should delete those keys, add --force-prune"
            ));
        } else if prune || self.matched < self.total {
            findings.warnings.push(displacement);
        }
    }

    /// Describes a folder by which the names differ from the stored keys that the files lack, and
    /// counts the affected names.
    fn displacement(&self) -> Option<(String, usize)> {
        let (extra, in_extra) = self.in_files.folder_with(&self.lacking);
        let (missing, in_missing) = self.lacking.folder_with(&self.in_files);
        // Stored keys that repeat the prefix are the copies from an earlier mistake.
        let are_copies = !self.repeated_part(missing).is_empty();
        let in_missing = if are_copies { 0 } else { in_missing };

        let count = in_extra.max(in_missing);
        if count * 2 <= self.in_files.names.len().min(self.lacking.names.len()) {
            return None;
        }

        let text = if in_extra >= in_missing {
            format!(
                "the path may be wrong, because its folder {} matches the keys of {}",
                printable(extra),
                printable(self.prefix)
            )
        } else {
            format!(
                "the prefix may be wrong, because the names match the keys of {}",
                printable(&[self.prefix, missing].concat())
            )
        };
        Some((text, count))
    }
}
