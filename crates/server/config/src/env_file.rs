//! The environment file from which systemd took the variables, so that errors can cite their line.
//!
//! systemd reads `/etc/etcd/etcd.conf` and starts the member with the variables in it. A mistake in
//! the file then shows only as a strange or missing value, so a member compares its variables with
//! the file. It never takes a value from the file, but uses it to find where a comment begins.
//!
//! Start with [`EnvFile::find`].

use super::env_file_lints::{self, Lint};
use super::finding::{Position, Source};
use super::systemd::{self, Statement};
use super::{Env, hints, table};

/// The variable that names the file, for units that read one outside [`PLACES`].
pub(super) const PATH: &str = "QUORATE_ENV_FILE";

/// The files that the units of distributions read: Red Hat's and ours, Debian's.
pub(super) const PLACES: [&str; 2] = ["/etc/etcd/etcd.conf", "/etc/default/etcd"];

/// Maximum number of statements in a file. Each is compared with all options, and may cause a
/// message.
const STATEMENTS_MAX: usize = 2000;

/// A parsed environment file. Empty if there is none.
#[derive(Clone, Debug, Default)]
pub(super) struct EnvFile {
    /// The variables that the service gets, in the order of the file.
    pub variables: Vec<Variable>,
    pub lost: Vec<IgnoredLine>,
    /// Why no variable at all is taken from the file.
    pub refusal: Option<String>,
}

/// `NAME=value` in the file.
#[derive(Clone, Debug)]
pub(super) struct Variable {
    pub source: Source,
    /// Set if a comment follows the value.
    pub without_comment: Option<Source>,
    /// Position of the name.
    pub place: Position,
    /// Whether the value has swallowed the lines of other variables.
    pub takes_lines: bool,
}

/// A line that was meant to set an option, but has no effect.
#[derive(Clone, Debug)]
pub(super) struct IgnoredLine {
    /// `line 3 of FILE, character 1: CAUSE`. The line itself may have a password.
    pub message: String,
    /// The name as a person reads it.
    pub name: String,
    /// The value as a person reads it.
    pub value: String,
}

impl EnvFile {
    /// Reads the file that the process names, or else the first of [`PLACES`] that sets a variable
    /// to the value that the process received.
    pub(crate) fn find(process: &Env<'_>) -> EnvFile {
        let named = process.variable(PATH);
        for path in named.into_iter().chain(PLACES) {
            let Ok(bytes) = (process.read_file)(path) else {
                continue;
            };
            let file = EnvFile::new(path, &bytes);
            let mut own = process.env.iter();
            if named == Some(path) || own.any(|(name, value)| file.line(name, value).is_some()) {
                return file;
            }
        }
        EnvFile::default()
    }

    /// Reads the content of the file `path`.
    pub(crate) fn new(path: &str, bytes: &[u8]) -> EnvFile {
        let text = Text::new(path, bytes);
        let statements = systemd::statements(bytes);
        let mut file = EnvFile {
            refusal: text.refusal(&statements),
            ..EnvFile::default()
        };
        for statement in statements.iter().filter(|_| file.refusal.is_none()) {
            file.variables.extend(text.variable(statement));
            file.lost.extend(text.lost(statement));
        }
        file
    }

    /// The variables that a service gets. Of several with one name, the last counts.
    pub(crate) fn environment(&self) -> Vec<(String, String)> {
        let sources = self.variables.iter().map(|variable| &variable.source);
        let pairs = sources.map(|source| (source.name.clone(), source.text.clone()));
        let last: std::collections::BTreeMap<_, _> = pairs.collect();
        last.into_iter().collect()
    }

    /// The line that set a variable to this value.
    pub(crate) fn line(&self, name: &str, value: &str) -> Option<&Variable> {
        let last = self.variables.iter().rfind(|line| line.source.name == name);
        last.filter(|line| line.source.text == value)
    }
}

/// The bytes of a file, and the position of each.
struct Text<'a> {
    path: &'a str,
    bytes: &'a [u8],
    /// Has one more entry than `bytes`, for the end.
    places: Vec<Position>,
}

impl<'a> Text<'a> {
    fn new(path: &'a str, bytes: &'a [u8]) -> Self {
        let (mut line, mut character) = (1, 0);
        let mut places = Vec::with_capacity(bytes.len() + 1);
        for (at, byte) in bytes.iter().chain(b"\n").enumerate() {
            let continues_character = byte & 0xc0 == 0x80 && character > 0;
            character += usize::from(!continues_character);
            places.push(Position { line, character });
            if *byte == b'\n' || (*byte == b'\r' && bytes.get(at + 1) != Some(&b'\n')) {
                (line, character) = (line + 1, 0);
            }
        }
        Text {
            path,
            bytes,
            places,
        }
    }

    fn message(&self, offset: usize, cause: &str) -> String {
        format!("{}: {cause}", self.places[offset].in_file(self.path))
    }

    fn refusal(&self, statements: &[Statement]) -> Option<String> {
        if let Some(statement) = statements.get(STATEMENTS_MAX) {
            let cause = format!("more than {STATEMENTS_MAX} settings; is this the right file?");
            return Some(self.message(statement.span.start, &cause));
        }
        let (offset, cause) = match self.bytes.iter().position(|byte| *byte == 0) {
            Some(at) => (at, "a NUL byte, as in UTF-16"),
            None => (
                statements.iter().find_map(Statement::invalid_byte)?,
                "invalid UTF-8 outside a comment",
            ),
        };
        let cause = format!("{cause}, so systemd ignores the whole file; save it as UTF-8");
        Some(self.message(offset, &cause))
    }

    fn variable(&self, statement: &Statement) -> Option<Variable> {
        let name = statement.variable()?;
        let row = table::find_variable(name);
        let is_secret = row.is_some_and(|row| row.secret);
        let lint =
            |statement: &Statement| env_file_lints::of_value(self.bytes, statement, is_secret);
        let source = |statement: &Statement| Source {
            path: self.path.to_owned(),
            name: name.to_owned(),
            text: String::from_utf8_lossy(&statement.bytes()).into_owned(),
            start: self.places[statement.value_start],
            places: statement
                .value
                .iter()
                .map(|letter| self.places[letter.offset])
                .collect(),
            lint: lint(statement).map(|(offset, lint)| (self.places[offset], lint.text())),
        };

        let takes_lines = lint(statement).is_some_and(|(_, lint)| lint.takes_lines());
        // An unknown variable may hold a bucket's credentials.
        let bare =
            env_file_lints::without_comment(self.bytes, statement, is_secret || row.is_none());
        Some(Variable {
            place: self.places[statement.span.start],
            takes_lines,
            source: source(statement),
            without_comment: bare.as_ref().filter(|_| !takes_lines).map(source),
        })
    }

    fn lost(&self, statement: &Statement) -> Option<IgnoredLine> {
        let line = String::from_utf8_lossy(&self.bytes[statement.span.clone()]);
        let is_blank =
            |letter: char| letter.is_whitespace() || machine::text_file::is_invisible(letter);
        let line = line.trim_matches(is_blank);
        let of_unit = line
            .strip_prefix("Environment=")
            .filter(|rest| rest.contains("ETCD_"));
        let line = of_unit.map_or(line, |rest| rest.trim_start_matches(['"', '\'']));

        let (offset, cause) = match (statement.variable(), statement.continued_remark) {
            (Some(name), Some(backslash)) if name.starts_with("ETCD_") => {
                (backslash, Lint::ContinuedRemark.text())
            }
            _ if of_unit.is_some() => (statement.span.start, Lint::OfUnit.text()),
            (Some(name), _) => {
                let meant = hints::variable_with_right_prefix(name)?;
                let cause = format!("{name} is not an option; did you mean {meant}?");
                (statement.span.start, cause)
            }
            (None, _) => {
                let taken = statement.name.as_ref().and_then(|_| {
                    let lint = env_file_lints::of_value(self.bytes, statement, true);
                    lint.filter(|(_, lint)| lint.takes_lines())
                });
                // A byte order mark before a comment makes it a statement, which systemd skips.
                if taken.is_none() && (line.is_empty() || line.starts_with(['#', ';'])) {
                    return None;
                }
                let (offset, lint) =
                    taken.unwrap_or_else(|| env_file_lints::of_name(self.bytes, statement));
                (offset, lint.text())
            }
        };

        let (name, value) = line.split_once(['=', '＝', ':']).unwrap_or((line, ""));
        let name = name.trim_matches(is_blank).rsplit(is_blank).next();
        let value = value.trim_matches(|c| is_blank(c) || "\"'“”".contains(c));
        Some(IgnoredLine {
            message: self.message(offset, &cause),
            name: name.unwrap_or_default().to_owned(),
            value: value.to_owned(),
        })
    }
}
