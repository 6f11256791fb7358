//! Recognizes files that have lost their end.
//!
//! JSON fails to parse then, and an exported YAML file lacks its last line. In other files, a
//! truncation looks like an edit, so this refuses the edits that a truncation would explain.

use super::{Action, Loss};
use crate::diff::printable;
use crate::files::document::{END_LINE, Format};
use crate::files::source::Kind;
use crate::files::{Pair, Source, Tally};

#[derive(Default)]
pub(super) struct Truncation {
    /// Values that are the beginning of the stored ones, and end where their file does.
    cut: Tally,
    deleted: Tally,
    /// The deletions that no later line of the document sorts after.
    deleted_at_end: Tally,
    /// The number of entries that have a stored key, and the position of the latest one.
    known: u64,
    position: u64,
    is_unsorted: bool,
    /// The key of the document's last entry.
    last: String,
}

impl Truncation {
    /// `pair` has the value that `source` has returned last, if it has any.
    pub(super) fn observe(&mut self, pair: &Pair, action: Action, source: &Source) {
        if action == Action::Delete {
            self.deleted.add(&pair.key);
            self.deleted_at_end.add(&pair.key);
        }
        if pair.in_files.is_none() {
            return;
        }

        if action == Action::Update && is_cut(pair, source) {
            self.cut.add(&pair.key);
        }
        if source.position == source.count {
            self.last = printable(&pair.key);
        }

        // A new key may have been added anywhere, so it says nothing about the order.
        let is_in_order = source.position > self.position;
        if is_in_order {
            self.deleted_at_end = Tally::default();
        }
        if pair.stored.is_some() {
            self.is_unsorted |= !is_in_order;
            self.position = source.position;
            self.known += 1;
        }
    }

    /// The reason to refuse the import.
    pub(super) fn problem(&self, source: &Source) -> Option<String> {
        if source.kind != Kind::Document(Format::Yaml) {
            return self.cut.summary().map(|keys| {
                format!(
                    "files may be truncated, because they have only the beginning of the stored \
                     value: {keys}. If that is intended, add --force"
                )
            });
        }

        let outline = &source.outline;
        let remedy =
            format!("If it is complete, end it with the line \"{END_LINE}\", or add --force");
        if outline.label.is_some() && !outline.has_end {
            let last = &self.last;
            return Some(format!(
                "the export is truncated: it stops at {last}, without its last line. {remedy}"
            ));
        }
        if let Some(key) = self.cut.summary() {
            return Some(format!(
                "the file may be truncated: it ends with the beginning of the stored value of \
                 {key}. {remedy}"
            ));
        }

        // Only the order of the names can show that a missing key did not follow the last line.
        let is_sorted = self.known > 1 && !self.is_unsorted;
        let unexplained = if is_sorted {
            &self.deleted_at_end
        } else {
            &self.deleted
        };
        let keys = unexplained.summary().filter(|_| !outline.has_end)?;
        Some(format!(
            "the file may be truncated: nothing marks its end, and --prune would delete {keys}. \
             {remedy}"
        ))
    }
}

fn is_cut(pair: &Pair, source: &Source) -> bool {
    let old = pair.stored_value().unwrap_or_default().trim_ascii_end();
    let new = pair.in_files.as_deref().unwrap_or_default();

    // A block adds a line break of its own.
    let start = new.trim_ascii_end();
    if start.len() >= old.len() || !old.starts_with(start) {
        return false;
    }

    match source.kind {
        Kind::Document(Format::Yaml) => {
            source.position == source.count && source.outline.is_last_value_open
        }
        Kind::Directory | Kind::ExportedDirectory => {
            // `printf 100` over `10000` is an ordinary edit, and so is deleting the last lines.
            let is_mid_line = Loss::of(pair) == Some(Loss::Part) && !new.ends_with(b"\n");
            match &source.shortened {
                Some(keys) => keys.contains(&pair.key) && (is_mid_line || new.is_empty()),
                None => is_mid_line,
            }
        }
        Kind::Document(Format::Json) | Kind::Dump | Kind::Prefix => false,
    }
}
