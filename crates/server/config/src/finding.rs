//! Problems in a configuration, with their position in a file and their severity.
//!
//! A rule creates a [`Finding`] about an option. The option's [`Source`] adds the line and the
//! character. A [`Report`] collects the results, for the startup log and for `check-config`.

pub(super) use yaml::Position;

use super::{Level, LogRecord};

/// A value as it is written in a file.
#[derive(Clone, Debug)]
pub(super) struct Source {
    pub path: String,
    /// The variable or key.
    pub name: String,
    pub text: String,
    /// Position of the value, also of an empty one.
    pub start: Position,
    /// Position of each byte of `text`.
    pub places: Vec<Position>,
    /// A syntax mistake in the file that made the value differ from the intended one.
    pub lint: Option<(Position, String)>,
}

/// The part of a value that a finding is about.
#[derive(Clone, Debug)]
enum Part {
    Offset(usize),
    /// The first occurrence of this text.
    Text(String),
}

/// A message about an option.
#[derive(Clone, Debug)]
pub struct Finding {
    /// Flag names. The message cites the line of the first one that a file has set.
    pub(super) options: Vec<String>,
    /// The message, in etcd's wording if etcd has one.
    text: String,
    part: Part,
    cause: Option<String>,
}

impl Finding {
    /// A message about the value of the option with this flag.
    pub fn new(option: &str, text: impl Into<String>) -> Self {
        Finding {
            options: vec![option.to_owned()],
            text: text.into(),
            part: Part::Offset(0),
            cause: None,
        }
    }

    /// Adds an option whose line is cited if no file has set the earlier ones.
    pub fn or(mut self, option: &str) -> Self {
        self.options.push(option.to_owned());
        self
    }

    /// Points at this part of the value.
    pub fn at(mut self, part: impl ToString) -> Self {
        self.part = Part::Text(part.to_string());
        self
    }

    /// Adds the cause or the remedy.
    pub fn because(mut self, cause: impl Into<String>) -> Self {
        self.cause = Some(cause.into());
        self
    }

    /// Adds a cause, if one is known, and points at its offset in the value.
    pub(super) fn caused_by(mut self, cause: Option<Cause>) -> Self {
        if let Some((offset, cause)) = cause {
            self.part = Part::Offset(offset);
            self.cause = Some(cause);
        }
        self
    }

    /// The whole message: `TEXT (line 3 of FILE, character 7: CAUSE)`. A lint in the file takes
    /// precedence over other causes, because they result from it.
    pub(super) fn explain(&self, source: Option<&Source>) -> String {
        let lint = source.and_then(|source| source.lint.as_ref());
        let cause = lint.map(|(_, cause)| cause).or(self.cause.as_ref());
        let origin = source.map(|source| {
            let offset = match &self.part {
                Part::Offset(offset) => *offset,
                Part::Text(part) => source.text.find(part).unwrap_or(0),
            };
            let place = lint.map(|(place, _)| place).or(source.places.get(offset));
            place.unwrap_or(&source.start).in_file(&source.path)
        });
        match (origin, cause) {
            (Some(origin), Some(cause)) => format!("{} ({origin}: {cause})", self.text),
            (Some(origin), None) => format!("{} ({origin})", self.text),
            (None, Some(cause)) => format!("{} ({cause})", self.text),
            (None, None) => self.text.clone(),
        }
    }
}

/// An offset in a value, and what is wrong there.
pub(super) type Cause = (usize, String);

/// All results of reading and checking a configuration.
#[derive(Debug, Default)]
pub struct Report {
    /// Lines for the log.
    pub(super) notes: Vec<LogRecord>,
    /// Reasons why no member starts.
    pub(super) mistakes: Vec<String>,
    /// Whether one of the notes says that a member would not run as meant.
    pub(super) has_lints: bool,
    /// Whether to check the remaining options after an invalid variable.
    pub(super) is_exhaustive: bool,
    /// The options whose variables are invalid.
    pub(super) rejected: Vec<&'static str>,
    /// Whether the values were read without the comments after them.
    pub(super) ignores_comments: bool,
    /// The name and value of an ignored YAML key that was meant to encrypt the backups.
    pub(super) ignored_key: Option<(String, String)>,
}

impl Report {
    /// The reasons why no member starts.
    pub fn into_mistakes(self) -> Vec<String> {
        self.mistakes
    }

    /// Adds a reason why no member starts.
    pub fn stop(&mut self, text: String) {
        self.mistakes.push(text);
    }

    /// Adds a warning that leaves the verdict of `check-config` as it is.
    pub fn warn(&mut self, text: String) {
        self.notes.push(LogRecord::new(Level::Warn, text));
    }

    /// Adds a warning that a member starts, but not as meant.
    pub fn lint(&mut self, note: LogRecord) {
        self.has_lints = true;
        self.notes.push(note);
    }
}
