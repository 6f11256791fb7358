//! Recognizes files that have lost their end.
//!
//! JSON fails to parse then, and an exported YAML file lacks its last line. In other files, a
//! truncation looks like an edit, so this refuses the edits that a truncation would explain.

use super::{Action, Loss};
use crate::diff::printable;
use crate::files::document::{Continuation, END_LINE, Format};
use crate::files::source::Kind;
use crate::files::{Pair, Source, Tally};

#[derive(Default)]
pub(super) struct Truncation {
    /// Values that end where their file does, and seem incomplete.
    cut: Tally,
    deleted: Tally,
    /// The key of the document's last entry.
    last: String,
}

impl Truncation {
    /// `pair` has the value that `source` has returned last, if it has any.
    pub(super) fn observe(&mut self, pair: &Pair, action: Action, source: &Source) {
        match action {
            Action::Delete => self.deleted.add(&pair.key),
            Action::Create | Action::Update if is_cut(pair, source) => self.cut.add(&pair.key),
            _ => {}
        }
        if pair.in_files.is_some() && source.position == source.count {
            self.last = printable(&pair.key);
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
            let sign = match outline.continuation {
                Continuation::MidLine => "no line break follows",
                _ => "it ends with what may be only the beginning of",
            };
            return Some(format!(
                "the file may be truncated: {sign} the value of {key}. {remedy}"
            ));
        }

        // The order of the names proves nothing, because people append keys to sorted files.
        let is_complete = outline.has_end && !outline.is_extended;
        let keys = self.deleted.summary().filter(|_| !is_complete)?;
        Some(format!(
            "the file may be truncated: nothing marks its end, and --prune would delete {keys}. \
             {remedy}"
        ))
    }
}

fn is_cut(pair: &Pair, source: &Source) -> bool {
    let old = pair.stored_value().unwrap_or_default();
    let new = pair.in_files.as_deref().unwrap_or_default();

    // A block adds a line break of its own.
    let start = new.trim_ascii_end();
    let rest = old.strip_prefix(start).unwrap_or_default();

    match source.kind {
        Kind::Document(Format::Yaml) if source.position == source.count => {
            match source.outline.continuation {
                Continuation::None => false,
                Continuation::MidLine => true,
                // Only a tag or the header of a block is left.
                _ if new.is_empty() => true,
                Continuation::Lines => !rest.is_empty() && new.len() < old.len(),
                // A line break within the value becomes whitespace, and cannot be its end.
                Continuation::Words => {
                    rest.first().is_some_and(u8::is_ascii_whitespace)
                        && !rest.trim_ascii().is_empty()
                }
            }
        }
        Kind::Directory | Kind::ExportedDirectory if !rest.trim_ascii().is_empty() => {
            // `printf 100` over `10000` is an ordinary edit, and so is deleting the last lines.
            let is_mid_line = Loss::of(pair) == Some(Loss::Part) && !new.ends_with(b"\n");
            match &source.shortened {
                Some(keys) => keys.contains(&pair.key) && (is_mid_line || new.is_empty()),
                None => is_mid_line,
            }
        }
        _ => false,
    }
}
