//! Validates service files for `quorate check-config`, with the code that the agent reads them with.

use std::path::Path;
use std::time::Instant;

use serde_json::Value;

use super::definition::CORRECT;
use super::files::{Fault, Files, NO_SERVICE};
use super::folder::{self, Listing};
use super::host::Location;
use super::service::ANY_HOST;
use super::{definition, document};
use crate::layout::{PREFIX, Prefixes};

/// Service files that one agent would read together.
#[derive(Debug, Default)]
pub struct Validation {
    listing: Listing,
    /// Without a directory, the service of a standalone check may be in a file that is not given.
    has_folder: bool,
}

#[derive(Debug)]
pub struct Verdict {
    /// The number of instances that an agent would register.
    pub services: usize,
    /// One line for each problem that an agent would have.
    pub errors: Vec<String>,
    pub warnings: Vec<String>,
}

impl Validation {
    /// Adds a file, which may have any name.
    pub fn add_file(&mut self, path: &str, bytes: Vec<u8>) {
        self.listing.insert(path.to_owned(), Ok(bytes));
    }

    pub fn add_folder(&mut self, path: &Path) {
        self.has_folder = true;
        match folder::read(path, |_| false) {
            Ok(listing) => self.listing.extend(listing),
            Err(skip) => _ = self.listing.insert(path.display().to_string(), Err(skip)),
        }
    }

    /// The result does not depend on this host's address, so any host can validate a file.
    pub fn finish(self) -> Verdict {
        let mut files = Files::new("", Prefixes::parse(PREFIX).expect("a constant"));
        files.update(Instant::now(), Ok(self.listing), || Location {
            address: Some(ANY_HOST.to_owned()),
            ..Location::default()
        });
        let line = |fault: &Fault| match fault.remedy {
            CORRECT => format!("{}: {}", fault.path, fault.cause),
            remedy => format!("{}: {}; {remedy}", fault.path, fault.cause),
        };
        let (errors, doubts): (Vec<_>, Vec<_>) =
            (files.faults().iter()).partition(|it| self.has_folder || it.message != NO_SERVICE);
        let warnings = (files.ignored.iter())
            .map(|(path, fields)| format!("{path}: these fields have no effect: {fields}"));
        Verdict {
            services: files.wanted().len(),
            errors: errors.into_iter().map(line).collect(),
            warnings: warnings.chain(doubts.into_iter().map(line)).collect(),
        }
    }
}

/// The outermost keys of a file, which distinguish a service file from other YAML. A list counts as the key
/// `services`, and so does Consul's HCL.
pub fn outer_keys(bytes: &[u8]) -> Vec<String> {
    let text = machine::text_file::decode(bytes);
    let documents = document::read("", bytes).ok();
    let documents: Option<Vec<_>> =
        documents.and_then(|all| all.into_iter().map(Result::ok).collect());
    let keys = |document: Value| match document {
        Value::Object(fields) => fields.into_iter().map(|(key, _)| key).collect(),
        Value::Array(_) => vec!["services".to_owned()],
        _ => Vec::new(),
    };
    match documents {
        _ if definition::is_hcl(&text) => vec!["services".to_owned()],
        Some(documents) => documents.into_iter().flat_map(keys).collect(),
        None => keys_in_broken(&text),
    }
}

/// Guesses the keys of a text with a syntax error: those of the least indented lines that have any.
fn keys_in_broken(text: &str) -> Vec<String> {
    let indent = |line: &str| line.len() - line.trim_start_matches([' ', '\t', '-']).len();
    let lines = text.lines().filter(|line| line.contains(':'));
    let lines = lines.filter(|line| !line.trim_start().starts_with('#'));
    let least = lines.clone().map(indent).min();
    let parts = lines
        .filter(|line| Some(indent(line)) == least)
        .flat_map(|line| line.split([',', '{']));
    let keys = parts.filter_map(|part| Some(part.split_once(':')?.0));
    keys.map(|key| key.trim_matches([' ', '\t', '-', '"', '\'']).to_owned())
        .collect()
}
