//! Recognizes values that an import would lose or damage. No message contains a value.

use super::{Action, Findings, ImportOptions, syntax};
use crate::diff::{as_text, printable};
use crate::files::document::Format;
use crate::files::source::Kind;
use crate::files::{Pair, Tally};

/// A shorter value is replaced as a whole, so its size says nothing.
const LONG_VALUE_BYTES: usize = 64;
const SYNTAX_ERRORS_SHOWN: u64 = 10;
const LFS_POINTER: &[u8] = b"version https://git-lfs.github.com/spec/";

/// The part of a stored value that an update discards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    Everything,
    /// More than half of it, or everything after the middle of a line.
    Part,
}

impl Loss {
    pub fn of(pair: &Pair) -> Option<Loss> {
        let old = pair.stored_value()?.trim_ascii_end();
        let new = pair.in_files.as_deref()?;
        if !old.is_empty() && is_blank(new) {
            return Some(Loss::Everything);
        }

        let is_cut = new.len() < old.len() && old.starts_with(new) && !new.ends_with(b"\n");
        let is_shorter = is_cut || new.len() * 2 < old.len();
        (old.len() >= LONG_VALUE_BYTES && is_shorter).then_some(Loss::Part)
    }
}

pub(super) struct ValueChecks {
    kind: Kind,
    options: ImportOptions,
    /// Whether any entry of the files has a value.
    has_values: bool,
    created: u64,
    /// Keys of the files that have a stored value.
    covered: u64,
    emptied: Tally,
    shortened: Tally,
    /// Files that Git has left unfinished.
    conflicts: Tally,
    lfs_pointers: Tally,
    /// Values whose stored rest would be a comment in YAML.
    cut_at_comment: Tally,
    /// Text values that stop being text.
    turned_binary: Tally,
    /// New keys whose files have a byte order mark or CRLF line endings.
    windows_text: Tally,
    /// Existing values that gain one of these.
    converted: Tally,
    /// Values that get a final newline, which `echo` and most editors add.
    added_newlines: Tally,
    syntax_errors: Vec<String>,
    syntax_error_count: u64,
    /// The first of these errors that replaces a valid value.
    first_broken: Option<String>,
}

impl ValueChecks {
    pub(super) fn new(kind: Kind, options: ImportOptions) -> Self {
        ValueChecks {
            kind,
            options,
            has_values: false,
            created: 0,
            covered: 0,
            emptied: Tally::default(),
            shortened: Tally::default(),
            conflicts: Tally::default(),
            lfs_pointers: Tally::default(),
            cut_at_comment: Tally::default(),
            turned_binary: Tally::default(),
            windows_text: Tally::default(),
            converted: Tally::default(),
            added_newlines: Tally::default(),
            syntax_errors: Vec::new(),
            syntax_error_count: 0,
            first_broken: None,
        }
    }

    pub(super) fn observe(&mut self, pair: &Pair, action: Action) {
        let Some(new) = pair.in_files.as_deref() else {
            return;
        };
        let old = pair.stored_value();
        self.has_values |= !is_blank(new);
        self.covered += u64::from(!pair.has_lease() && old.is_some_and(|old| !is_blank(old)));
        self.created += u64::from(action == Action::Create);
        if !matches!(action, Action::Create | Action::Update) {
            return;
        }

        self.note_syntax(&pair.key, old, new);
        match Loss::of(pair) {
            Some(Loss::Everything) => return self.emptied.add(&pair.key),
            Some(Loss::Part) => self.shortened.add(&pair.key),
            None => {}
        }
        let gains = |has: fn(&[u8]) -> bool| has(new) && !old.is_some_and(has);
        if gains(has_conflict) {
            self.conflicts.add(&pair.key);
        } else if gains(|value| value.starts_with(LFS_POINTER)) {
            self.lfs_pointers.add(&pair.key);
        } else if let Some(old) = old {
            if self.kind == Kind::Document(Format::Yaml) && continues_with_comment(old, new) {
                self.cut_at_comment.add(&pair.key);
            } else if !old.is_empty() && as_text(old).is_some() && as_text(new).is_none() {
                self.turned_binary.add(&pair.key);
            }
        }

        // A document spells out such characters, so there they are no accident.
        let is_directory = matches!(self.kind, Kind::Directory | Kind::ExportedDirectory);
        if is_directory && !self.options.verbatim {
            self.note_editor_changes(&pair.key, old, new);
        }
    }

    fn note_syntax(&mut self, key: &[u8], old: Option<&[u8]>, new: &[u8]) {
        let Some(error) = syntax::regression(key, old, new) else {
            return;
        };
        let text = format!("{} would be {error}", printable(key));

        // Only its name suggests that a new key should parse. It may be a template.
        if old.is_some() && self.first_broken.is_none() {
            self.first_broken = Some(text.clone());
        }
        self.syntax_error_count += 1;
        if self.syntax_error_count <= SYNTAX_ERRORS_SHOWN {
            self.syntax_errors.push(text);
        }
    }

    fn note_editor_changes(&mut self, key: &[u8], old: Option<&[u8]>, new: &[u8]) {
        let Some(old) = old else {
            if has_bom(new) || has_crlf(new) {
                self.windows_text.add(key);
            } else if is_one_line(new) {
                self.added_newlines.add(key);
            }
            return;
        };
        if as_text(old).is_none() {
            return;
        }

        if has_bom(new) && !has_bom(old) || has_crlf(new) && !has_crlf(old) {
            self.converted.add(key);
        } else if new.ends_with(b"\n") && !old.ends_with(b"\n") {
            self.added_newlines.add(key);
        }
    }

    pub(super) fn conclude(self, findings: &mut Findings) {
        if let Some(problem) = self.damage().filter(|_| !self.options.force) {
            findings.refuse(format!("{problem}. If that is intended, add --force"));
        }
        if let Some(keys) = self.converted.summary() {
            findings.refuse(format!(
                "the import would add a byte order mark or CRLF line endings to {keys}. Save the \
                 files as plain UTF-8 with LF line endings, or add --verbatim"
            ));
        }
        // This comes last, because each problem above can be its cause.
        if let Some(error) = self.first_broken.filter(|_| !self.options.force) {
            findings.refuse(format!(
                "a valid value stops parsing: {error}. If that is intended, add --force"
            ));
        }

        let windows = "a byte order mark or CRLF line endings become part of the value";
        for (text, tally) in [
            ("the value becomes empty", &self.emptied),
            ("much of the value is lost", &self.shortened),
            ("the value is no longer UTF-8 text", &self.turned_binary),
            (windows, &self.windows_text),
            (
                "a final newline is added to the value",
                &self.added_newlines,
            ),
        ] {
            let warning = tally.summary().map(|keys| format!("{text}: {keys}"));
            findings.warnings.extend(warning);
        }
        if self.kind == Kind::Dump && !self.has_values && self.created > 0 {
            let warning = "no entry has a value, so the new keys are empty";
            findings.warnings.push(warning.to_owned());
        }

        findings.warnings.extend(self.syntax_errors);
        if let more @ 1.. = self.syntax_error_count.saturating_sub(SYNTAX_ERRORS_SHOWN) {
            let warning = format!("further values with a syntax error: {more}");
            findings.warnings.push(warning);
        }
    }

    /// A change of values that is probably a mistake.
    fn damage(&self) -> Option<String> {
        if let Some(keys) = self.emptied.summary() {
            let emptied = self.emptied.count();
            if !self.has_values && (self.kind == Kind::Dump || emptied > 1) {
                return Some(format!(
                    "no entry has a value, as in a listing from --keys-only, so the import would \
                     empty {keys}"
                ));
            }
            if emptied > 1 && emptied * 2 > self.covered {
                let covered = self.covered;
                return Some(format!(
                    "the import would empty {emptied} of {covered} values: {keys}"
                ));
            }
        }
        if let Some(keys) = self.conflicts.summary() {
            return Some(format!(
                "the import would store the markers of a merge conflict in {keys}"
            ));
        }
        if let Some(keys) = self.cut_at_comment.summary() {
            return Some(format!(
                "the import would cut {keys} at a #, which begins a comment in YAML unless the \
                 value is in quotes"
            ));
        }
        self.lfs_pointers.summary().map(|keys| {
            format!("without `git lfs pull`, the import would store Git LFS pointers in {keys}")
        })
    }
}

fn is_blank(value: &[u8]) -> bool {
    value.trim_ascii().is_empty()
}

fn continues_with_comment(old: &[u8], new: &[u8]) -> bool {
    let rest = old.strip_prefix(new).unwrap_or_default();
    matches!(rest, [b' ' | b'\t', ..]) && rest.trim_ascii_start().starts_with(b"#")
}

fn is_one_line(value: &[u8]) -> bool {
    let line = value.strip_suffix(b"\n").and_then(as_text);
    line.is_some_and(|line| !line.contains('\n'))
}

fn has_conflict(value: &[u8]) -> bool {
    let mut lines = value.split(|byte| *byte == b'\n');
    ["<<<<<<< ", "=======", ">>>>>>> "]
        .iter()
        .all(|marker| lines.any(|line| line.starts_with(marker.as_bytes())))
}

fn has_bom(value: &[u8]) -> bool {
    encoding_rs::Encoding::for_bom(value).is_some()
}

fn has_crlf(value: &[u8]) -> bool {
    value.contains(&b'\r') && as_text(value).is_some_and(|text| text.contains("\r\n"))
}
