//! Reads the configuration file: YAML with the names of flags as keys. TLS and v3 discovery have
//! their own sections.
//!
//! This accepts more than etcd:
//!
//! - Durations may be Go durations (`10m`), not only integer nanoseconds.
//! - Lists may always be YAML lists or texts separated by commas.
//! - A text needs no quotes if it looks like a number or a switch.
//!
//! A key without effect gets a warning. If it would have restricted access, it stops the start.
//!
//! Start with [`read`]. Source: upstream `server/embed/config.go`, `configFromFile`.

mod keys;
mod values;

use std::collections::BTreeMap;

use go::quote;
use transport::url::Url;
use yaml::{Content, Entry, Node, ScalarType, not_yaml, strange_in_line};

use super::finding::{Position, Report};
use super::given::{Given, Origin};
use super::misplaced;
use super::table::{self, Row};
use super::{Level, LogRecord, access_options, env_file_lints};
use keys::Key;

const VARIABLES: &str = "the file contains environment variables (ETCD_NAME=...), but --config-file expects \
     YAML (`name: ...`); load variables with EnvironmentFile= in systemd, or with `set -a; . FILE` in a shell";

/// Most keys without effect in a file. Each is compared with all options.
const IDLE_MAX: usize = 1000;

/// Reads the content of the file `path`.
pub(super) fn read(path: &str, bytes: &[u8], report: &mut Report) -> Given {
    let text = machine::text_file::decode(bytes);
    let mut reader = Reader {
        path,
        given: Given::default(),
        idle: Vec::new(),
        mistakes: Vec::new(),
    };
    let documents = yaml::parse(&text);
    match documents.as_deref() {
        Ok([]) => {}
        Ok([root, later @ ..]) if root.is_null() || matches!(root.content, Content::Mapping(_)) => {
            reader.level("", root);
            for root in later {
                reader.pass_over_below("", root, Why::LaterDocument);
            }
            return reader.finish(report);
        }
        _ if has_variables(&text) => report.stop(VARIABLES.into()),
        Ok([root, ..]) => {
            let place = root.place;
            let cause = strange_in_line(&text, place.line);
            let (place, cause) = cause.unwrap_or((place, "expected `key: value`".to_owned()));
            let origin = place.in_file(path);
            report.stop(format!(
                "the configuration file must be a mapping of options ({origin}: {cause})"
            ));
        }
        Err(invalid) => report.stop(not_yaml(path, &text, invalid)),
    }
    Given::default()
}

/// Whether `text` is a file of variables, such as `/etc/etcd/etcd.conf`.
pub(super) fn has_variables(text: &str) -> bool {
    text.lines()
        .any(|line| env_file_lints::is_assignment(line.as_bytes()))
}

/// Whether `key` is an outermost key of a member's configuration file.
#[must_use]
pub fn is_member_key(key: &str) -> bool {
    !matches!(keys::find(key), Key::Unknown)
}

/// Whether a line of `text` begins with a key of the configuration file.
pub(super) fn has_keys(text: &str) -> bool {
    let mut keys = text.lines().filter_map(|line| line.split_once(':'));
    keys.any(|(key, _)| {
        let key = key.trim_matches([' ', '\t', '{', '"', '\'']);
        is_member_key(key)
    })
}

/// Why a key has no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Why {
    Unknown,
    /// etcd knows it, and we have no such option.
    NoOption,
    /// The same key stands in this line too, and wins.
    Replaced(usize),
    LaterDocument,
}

/// A key without effect.
struct Idle {
    path: String,
    entry: Entry,
    why: Why,
}

struct Reader<'a> {
    path: &'a str,
    given: Given,
    idle: Vec<Idle>,
    mistakes: Vec<(Position, String)>,
}

impl Reader<'_> {
    /// Reads a mapping whose keys continue `prefix`. They take effect in the order of their bytes,
    /// as in etcd's JSON. That decides between keys that differ only in case.
    fn level(&mut self, prefix: &str, node: &Node) {
        let entries = match &node.content {
            Content::Mapping(entries) => entries,
            _ if node.is_null() => return,
            _ => {
                let (section, origin) =
                    (prefix.trim_end_matches('.'), node.place.in_file(self.path));
                let text = format!("invalid {section} ({origin}: expected `key: value` below it)");
                return self.mistakes.push((node.place, text));
            }
        };
        let mut last = BTreeMap::new();
        for entry in entries {
            // To replace a merged entry is the purpose of merging.
            if let Some(earlier) = last.insert(&entry.key, entry).filter(|old| !old.is_merged) {
                self.pass_over(prefix, earlier, Why::Replaced(entry.place.line));
            }
        }
        for entry in last.into_values() {
            let path = format!("{prefix}{}", entry.key);
            match keys::find(&path) {
                Key::Option(row) => self.option(row, &path, &entry.value),
                Key::Section => self.level(&format!("{path}."), &entry.value),
                Key::WithoutEffect if entry.value.is_null() => {}
                Key::WithoutEffect => self.pass_over(prefix, entry, Why::NoOption),
                Key::Unknown => self.pass_over(prefix, entry, Why::Unknown),
            }
        }
    }

    /// Reads one option. A key without a value keeps the default, as in Go's JSON.
    fn option(&mut self, row: &'static Row, key: &str, node: &Node) {
        if node.is_null() {
            return;
        }
        let row = match (row.name, &node.content) {
            // A list in 3.4.
            ("log-output", Content::Sequence(_)) => table::find("log-outputs").unwrap_or(row),
            _ => row,
        };
        let source = values::source(self.path, key, row, node);
        match values::convert(row, node) {
            Ok(value) => {
                // Another key for the same option may have restricted access.
                let earlier = self.given.value(row.name).to_string();
                let was_given = self.given.is_given(row.name);
                self.given.set(row, value, Origin::File);
                if was_given && access_options::stays_open(&self.given, row, &earlier) {
                    let what = access_options::left_open(&format!("another key for {}", row.yaml));
                    let origin = node.place.in_file(self.path);
                    self.mistakes
                        .push((node.place, format!("{what} ({origin}: this overrides it)")));
                }
                self.given.set_source(row, Some(source));
            }
            Err(finding) => self
                .mistakes
                .push((node.place, finding.explain(Some(&source)))),
        }
    }

    /// Notes that an entry has no effect, or else the entries below it.
    fn pass_over(&mut self, prefix: &str, entry: &Entry, why: Why) {
        let path = format!("{prefix}{}", entry.key);
        let holds_anchor = entry.value.is_aliased.get() && entry.value.place > entry.place;
        // People make up keys to hold anchors. A misspelled key may have an anchor too.
        let is_made_up = || holds_anchor && !keys::is_misspelled(prefix, &entry.key);
        if self.idle.len() > IDLE_MAX || (why == Why::Unknown && is_made_up()) {
            return;
        }
        if !self.pass_over_below(&format!("{path}."), &entry.value, why) {
            let entry = entry.clone();
            self.idle.push(Idle { path, entry, why });
        }
    }

    /// Notes that the entries in `node` have no effect. Returns whether there are any.
    fn pass_over_below(&mut self, prefix: &str, node: &Node, why: Why) -> bool {
        let mut has_entries = false;
        match &node.content {
            Content::Scalar(_) => {}
            Content::Sequence(items) => {
                for item in items.iter().filter(|item| !item.is_aliased.get()) {
                    has_entries |= self.pass_over_below(prefix, item, why);
                }
            }
            Content::Mapping(entries) => {
                for entry in entries {
                    self.pass_over(prefix, entry, why);
                    has_entries = true;
                }
            }
        }
        has_entries
    }

    /// Reports in file order. Only now is it known which access restrictions are missing.
    fn finish(mut self, report: &mut Report) -> Given {
        let mut idle = std::mem::take(&mut self.idle);
        if idle.len() > IDLE_MAX {
            report.stop(format!(
                "more than {IDLE_MAX} keys of {} have no effect",
                self.path
            ));
            idle.clear();
        }
        idle.sort_by_key(|idle| idle.entry.place);
        for idle in &idle {
            self.judge(idle, report);
        }
        self.mistakes.sort();
        for (_, text) in self.mistakes {
            report.stop(text);
        }
        self.given
    }

    fn judge(&mut self, idle: &Idle, report: &mut Report) {
        let Idle { path, entry, why } = idle;
        // In `{key:value}`, without a space, all is the key.
        let glued = path
            .split_once([':', '：', '='])
            .filter(|_| entry.value.is_null());
        let name = glued.map_or(path.as_str(), |(name, _)| name);
        let value = |row: &Row| match glued {
            Some((_, value)) => value.trim().to_owned(),
            None => values::as_flag(row, &entry.value),
        };
        let meant = match keys::find(name) {
            Key::Option(row) => vec![row],
            Key::WithoutEffect => Vec::new(),
            _ => keys::meant_by(name),
        };
        let is_key = misplaced::is_key(name) || meant.iter().any(|row| misplaced::is_key(row.name));
        if let Some(row) = table::find("backup-recipients")
            .filter(|_| is_key && !keys::is_of_another_program(name))
        {
            let text = Some(value(row)).filter(|text| !text.is_empty());
            report.ignored_key = text
                .map(|text| (name.to_owned(), text))
                .or(report.ignored_key.take());
        }

        let peers_use_tls = self.given.urls("listen-peer-urls").iter().any(Url::is_tls);
        let mut doors = meant
            .iter()
            .copied()
            .take(if peers_use_tls { 2 } else { 1 });
        let access_option =
            doors.find(|row| access_options::stays_open(&self.given, row, &value(row)));
        let is_off = entry.value.meaning() == Some(ScalarType::Bool(false));
        let access_option = access_option.or_else(|| {
            let is_judged = meant
                .iter()
                .any(|row| access_options::ACCESS_OPTIONS.contains(&row.name));
            let row = keys::demanded_by(name).filter(|_| !is_judged && !is_off)?;
            let is_unknown = *why != Why::NoOption;
            (is_unknown && access_options::stays_open(&self.given, row, &value(row))).then_some(row)
        });
        let access_option = access_option.filter(|_| !keys::is_of_another_program(name));
        let origin = entry.place.in_file(self.path);
        let cause = match why {
            Why::Unknown => match machine::text_file::strange_character(&entry.key) {
                Some((_, cause)) => Some(cause),
                None => {
                    let row = access_option.or(meant.first().copied());
                    let row = row.filter(|row| !row.yaml.is_empty());
                    row.map(|row| format!("did you mean {}?", row.yaml))
                }
            },
            Why::NoOption => Some("Quorate has no such option".to_owned()),
            Why::Replaced(line) => Some(format!("line {line} has the same key and overrides it")),
            Why::LaterDocument => {
                Some("only the first document is read; remove the `---` above".into())
            }
        };
        if access_option.is_some() {
            let what = access_options::left_open(&format!("the key {}", quote(name)));
            let cause = cause.map_or(String::new(), |cause| format!(": {cause}"));
            return self
                .mistakes
                .push((entry.place, format!("{what} ({origin}{cause})")));
        }
        let text = match why {
            Why::Unknown => "unknown key in the configuration file is ignored",
            _ => "key in the configuration file is ignored",
        };
        let mut note = LogRecord::new(Level::Warn, text)
            .with("key", name)
            .with("set-by", origin);
        if let Some(cause) = cause {
            note = note.with("hint", cause);
        }
        match why {
            Why::NoOption => report.notes.push(note),
            _ => report.lint(note),
        }
    }
}
