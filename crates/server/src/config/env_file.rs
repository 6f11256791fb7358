//! Variables as systemd reads them from an `EnvironmentFile`, to name the line of a mistake.
//!
//! systemd reads `/etc/etcd/etcd.conf` and starts the member with the variables in it. A mistake in the file then shows only
//! as a strange value: a remark behind a value becomes part of it, and a missing quote swallows the next variable. So a member
//! compares its variables with the file. It never takes a value from there.
//!
//! Start with [`EnvFile::find`]; [`check`] is the command `quorate check-config`.
//! Source of the syntax: systemd `src/basic/env-file.c`, `parse_env_file_internal`.

use super::{Env, Exit, Outcome, hints};
use std::fmt::Write as _;

/// Names the file, for units that read another one than [`PLACES`].
const PATH: &str = "QUORATE_ENV_FILE";

/// The files that the units of distributions read: Red Hat's and ours, Debian's.
const PLACES: [&str; 2] = ["/etc/etcd/etcd.conf", "/etc/default/etcd"];

/// The file that the variables of this process came from. Without one it is empty.
#[derive(Debug, Default)]
pub struct EnvFile {
    path: String,
    lines: Vec<Assignment>,
}

/// `NAME=value` in the file.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Assignment {
    /// The line on which it begins, from 1.
    pub line: usize,
    pub name: String,
    pub value: String,
    pub slip: Option<Slip>,
}

/// A slip of the pen that makes another value than the one meant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Slip {
    /// Text behind the value, mostly a remark.
    Remark,
    /// A quote without its partner on the same line.
    Quote,
    /// The same, and the value took further lines with it, so variables are missing.
    Lines,
    /// Quotes as a web page or a text program prints them.
    Typographic,
    /// Not `NAME=value`, so systemd sets nothing.
    Ignored,
}

impl Slip {
    pub(super) fn text(self) -> &'static str {
        match self {
            Slip::Remark => {
                "the text behind the value became part of it; put remarks on lines of their own"
            }
            Slip::Quote => "a quote is missing, so the other one became part of the value",
            Slip::Lines => "a quote is missing, so the next lines became part of the value",
            Slip::Typographic => "the quotes became part of the value; use straight ones: \"",
            Slip::Ignored => "not NAME=value, so it sets nothing",
        }
    }
}

impl EnvFile {
    /// The file that the process names, or else the first place that has a variable with the value that the process got.
    pub fn find(process: &Env<'_>) -> EnvFile {
        let env = &process.env;
        let named = env.iter().find(|(name, _)| name == PATH);
        let named = named.map(|(_, path)| path.as_str());
        for path in named.into_iter().chain(PLACES) {
            let Ok(text) = (process.read_file)(path) else {
                continue;
            };
            let file = EnvFile {
                path: path.to_owned(),
                lines: parse(&text),
            };
            let mut set_here = env
                .iter()
                .filter(|(name, value)| file.line(name, value).is_some());
            if named == Some(path) || set_here.next().is_some() {
                return file;
            }
        }
        EnvFile::default()
    }

    /// The line that set a variable to this value.
    fn line(&self, name: &str, value: &str) -> Option<&Assignment> {
        let mut lines = self.lines.iter().rev();
        // systemd takes the last one.
        lines
            .find(|line| line.name == name && line.slip != Some(Slip::Ignored))
            .filter(|line| line.value == value)
    }

    /// The lines that set nothing: `line 3 of FILE: …`. Their text may be a password.
    pub(super) fn ignored(&self) -> impl Iterator<Item = String> {
        self.lines.iter().filter_map(|line| {
            let why = if line.slip == Some(Slip::Ignored) {
                Slip::Ignored.text().to_owned()
            } else {
                let meant = hints::variable_with_right_prefix(&line.name)?;
                format!("{} sets no option; did you mean {meant}?", line.name)
            };
            Some(format!("line {} of {}: {why}", line.line, self.path))
        })
    }

    /// Where a variable got this value: `line 3 of FILE`, with the slip if there is one.
    pub(super) fn origin(&self, name: &str, value: &str) -> Option<String> {
        let Assignment { line, slip, .. } = self.line(name, value)?;
        let slip = slip.map_or(String::new(), |slip| format!(": {}", slip.text()));
        Some(format!("line {line} of {}{slip}", self.path))
    }

    /// A message about a variable, with its origin.
    pub(super) fn explain(&self, name: &str, value: &str, message: String) -> String {
        match self.origin(name, value) {
            Some(origin) => format!("{message} ({origin})"),
            None => message,
        }
    }

    /// The slip that made this value.
    pub(super) fn slip(&self, name: &str, value: &str) -> Option<Slip> {
        self.line(name, value)?.slip
    }
}

/// `quorate check-config [FILE]`: what a member would say about a file, without starting one.
pub(super) fn check(args: &[String], process: &Env<'_>) -> Outcome {
    let named = process.env.iter().find(|(name, _)| name == PATH);
    let usual = named.map_or(PLACES[0], |(_, path)| path);
    let path = match args {
        [] => usual,
        [path] if !path.starts_with('-') => path.as_str(),
        _ => {
            let usage = format!(
                "Usage: quorate check-config [FILE]\n\nFILE: {usual}, or the one that {PATH} names\n"
            );
            let exit = match args {
                [flag] if flag == "--help" || flag == "-h" => Exit {
                    stdout: usage,
                    ..Exit::default()
                },
                _ => Exit {
                    code: 2,
                    stderr: usage,
                    ..Exit::default()
                },
            };
            return Outcome::Exit(exit);
        }
    };
    let text = match (process.read_file)(path) {
        Ok(text) => text,
        Err(why) => {
            return Outcome::Exit(Exit {
                code: 1,
                stderr: format!("{path}: {why}\n"),
                ..Exit::default()
            });
        }
    };
    let mut env = vec![(PATH.to_owned(), path.to_owned())];
    for line in parse(&text) {
        if line.name.starts_with("ETCD_") {
            env.retain(|(name, _)| *name != line.name);
            env.push((line.name, line.value));
        }
    }
    // An empty variable is no value, and common in these files.
    env.retain(|(_, value)| !value.is_empty());
    let there = Env {
        program: process.program.clone(),
        env,
        ..*process
    };
    let (code, notes) = match super::read(&[], &there) {
        Outcome::Run(config, mut notes) => {
            let not_yet = config.not_yet().into_iter();
            notes.extend(not_yet.map(|line| super::Note::new(super::Level::Warn, line)));
            let mistakes = match config.is_listed() {
                true => config.check_bootstrap(&super::resolve),
                false => Vec::new(),
            };
            let code = u8::from(!mistakes.is_empty());
            let mistakes = mistakes.into_iter();
            notes.extend(mistakes.map(|line| super::Note::new(super::Level::Fatal, line)));
            (code, notes)
        }
        Outcome::Exit(exit) => (exit.code, exit.notes),
    };
    let mut stdout = String::new();
    for note in notes.iter().filter(|note| note.level != super::Level::Info) {
        let _ = write!(stdout, "{}", note.message);
        for (name, value) in &note.fields {
            let value = value
                .as_str()
                .map_or_else(|| value.to_string(), str::to_owned);
            let _ = write!(stdout, "; {name}: {value}");
        }
        stdout.push('\n');
    }
    // Only mistakes name a line of the file. One in the data directory would start an empty member.
    let (code, verdict) = match code {
        0 if stdout.contains(&format!(" of {path}")) => {
            (1, "a member would start with it, but not as meant")
        }
        0 => (0, "a member would start with it"),
        _ => (code, "no member would start with it"),
    };
    let _ = writeln!(stdout, "{path}: {verdict}");
    Outcome::Exit(Exit {
        code,
        stdout,
        ..Exit::default()
    })
}

/// Reads a file as systemd does.
pub(super) fn parse(text: &str) -> Vec<Assignment> {
    let mut reader = Reader {
        rest: text.chars().peekable(),
        line: 1,
    };
    let mut found = Vec::new();
    while let Some(&first) = reader.rest.peek() {
        match first {
            '#' | ';' => reader.skip_remark(),
            ' ' | '\t' | '\r' | '\n' => _ = reader.next(),
            _ => found.push(reader.assignment()),
        }
    }
    found
}

struct Reader<'a> {
    rest: std::iter::Peekable<std::str::Chars<'a>>,
    line: usize,
}

impl Reader<'_> {
    fn next(&mut self) -> Option<char> {
        let next = self.rest.next();
        self.line += usize::from(next == Some('\n'));
        next
    }

    /// A remark ends with its line. Before systemd 254 a backslash at its end took the next line, too.
    fn skip_remark(&mut self) {
        while self.next().is_some_and(|c| c != '\n') {}
    }

    fn assignment(&mut self) -> Assignment {
        let line = self.line;
        let mut name = String::new();
        let mut has_value = false;
        while let Some(letter) = self.next().filter(|letter| *letter != '\n') {
            if letter == '=' {
                has_value = true;
                break;
            }
            name.push(letter);
        }
        let name = name.trim().to_owned();
        let (value, slip) = if has_value {
            self.value()
        } else {
            Default::default()
        };
        let is_name = name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        let slip = if has_value && is_name {
            slip
        } else {
            Some(Slip::Ignored)
        };
        Assignment {
            line,
            name,
            value,
            slip,
        }
    }

    /// Quoted parts and plain text up to the end of the line. Spaces between the parts vanish.
    fn value(&mut self) -> (String, Option<Slip>) {
        let mut value = String::new();
        let mut slip = None;
        let mut was_quoted = false;
        while let Some(next) = self.next() {
            match next {
                '\n' => break,
                ' ' | '\t' | '\r' => {}
                quote @ ('"' | '\'') => {
                    if self.quoted(quote, &mut value) {
                        slip = Some(Slip::Lines);
                    }
                    was_quoted = true;
                }
                first => {
                    let plain = self.plain(first);
                    if slip.is_none() {
                        slip = slip_of(&plain, was_quoted);
                    }
                    value.push_str(&plain);
                    break;
                }
            }
        }
        (value, slip)
    }

    /// Reads up to the closing quote. Returns whether it stands on another line, or nowhere.
    fn quoted(&mut self, quote: char, value: &mut String) -> bool {
        let line = self.line;
        while let Some(next) = self.next() {
            match next {
                end if end == quote => return self.line != line,
                '\\' if quote == '"' => match self.next() {
                    Some('\n') | None => {}
                    Some(escaped @ ('"' | '\\' | '`' | '$')) => value.push(escaped),
                    Some(other) => value.extend(['\\', other]),
                },
                other => value.push(other),
            }
        }
        true
    }

    /// Text without quotes, up to the end of the line. Quotes in it are letters.
    fn plain(&mut self, first: char) -> String {
        let mut text = String::new();
        let mut next = Some(first);
        while let Some(letter) = next.filter(|letter| *letter != '\n') {
            match letter {
                '\\' => text.extend(self.next().filter(|escaped| *escaped != '\n')),
                _ => text.push(letter),
            }
            next = self.next();
        }
        text.truncate(text.trim_end().len());
        text
    }
}

fn slip_of(plain: &str, was_quoted: bool) -> Option<Slip> {
    let is_remark = was_quoted || plain.contains(" #") || plain.contains("\t#");
    if is_remark {
        Some(Slip::Remark)
    } else if plain.contains(['"', '\'']) {
        Some(Slip::Quote)
    } else if plain.starts_with(['“', '”', '„', '‘', '’']) {
        Some(Slip::Typographic)
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Vec<(usize, String, String, Option<Slip>)> {
        let lines = parse(text).into_iter();
        lines
            .map(|found| (found.line, found.name, found.value, found.slip))
            .collect()
    }

    #[test]
    fn a_file_is_read_as_systemd_reads_it() {
        for (text, value, slip) in [
            ("A=b", "b", None),
            (" A = \"b c\" \n", "b c", None),
            ("A='b\\n'", "b\\n", None),
            ("A=\"b\\\"c\\d\"", "b\"c\\d", None),
            ("A=b \\\n c", "b  c", None),
            (
                "A=http://h:1 ## remark",
                "http://h:1 ## remark",
                Some(Slip::Remark),
            ),
            ("A=\"b\" ##remark", "b##remark", Some(Slip::Remark)),
            ("A=b\"", "b\"", Some(Slip::Quote)),
            ("A=“b”", "“b”", Some(Slip::Typographic)),
            ("A=\"b\nB=\"c\"", "b\nB=c\"", Some(Slip::Lines)),
            ("A=\"b", "b", Some(Slip::Lines)),
        ] {
            let expected = (1, "A".to_owned(), value.to_owned(), slip);
            assert_eq!(read(text), [expected], "{text:?}");
        }
    }

    #[test]
    fn remarks_are_passed_over_and_lines_that_set_nothing_are_marked() {
        let ignored = Some(Slip::Ignored);
        let expected = [
            (3, "B: 2", "", ignored),
            (5, "C", "3", None),
            (6, "export D", "4", ignored),
            (7, "E", "", None),
        ];
        let expected =
            expected.map(|(line, name, value, slip)| (line, name.into(), value.into(), slip));
        assert_eq!(
            read("# A=1\n;A=2\nB: 2\n\n  C=3\nexport D=4\nE=\n"),
            expected
        );
    }
}
