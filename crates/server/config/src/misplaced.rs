//! Options that were given where they have no effect.
//!
//! Each one beside a configuration file is named. The backups' key is used wherever it stands,
//! because ignoring it would upload the data in plain text.

use super::env_file::EnvFile;
use super::finding::Report;
use super::given::{Given, Origin, read_value};
use super::table::{self, Row, Status};
use super::value::Value;
use super::{Level, LogRecord, access_options};

const KEY: &str = "backup-recipients";

/// A flag or a variable, as it was given.
pub(super) struct Passed {
    row: &'static Row,
    /// `--data-dir` or `ETCD_DATA_DIR`.
    name: String,
    text: String,
}

/// The flags, followed by the variables that are not empty.
pub(super) fn passed(flags: &Given, env: &[(String, String)]) -> Vec<Passed> {
    let of_flags = table::rows().filter(|row| flags.is_given(row.name));
    let of_flags = of_flags.map(|row| Passed {
        row,
        name: format!("--{}", row.name),
        text: flags.value(row.name).to_string(),
    });
    let of_env = env.iter().filter(|(_, text)| !text.is_empty());
    let of_env = of_env.filter_map(|(name, text)| {
        Some(Passed {
            row: table::find_variable(name)?,
            name: name.clone(),
            text: text.clone(),
        })
    });
    of_flags.chain(of_env).collect()
}

/// Whether `name` is, or may be a misspelling of, the option for the backups' key.
pub(super) fn is_key(name: &str) -> bool {
    let name = name.strip_prefix("ETCD_").unwrap_or(name);
    access_options::letters(name).contains("backuprecipient")
        || access_options::meant_by(name).is_some_and(|row| row.name == KEY)
}

/// If `given` has no key for the backups, sets one that was overridden or misspelled.
pub(super) fn adopt_key(
    given: &mut Given,
    passed: &[Passed],
    env: &[(String, String)],
    file: &EnvFile,
    report: &mut Report,
) {
    if !given.text(KEY).is_empty() {
        return;
    }

    let in_yaml = report.ignored_key.take();
    let overridden = passed.iter().filter(|option| option.row.name == KEY);
    let overridden = overridden.map(|option| (&option.name, &option.text));
    let variables = env
        .iter()
        .filter(|(name, _)| name.starts_with("ETCD_") && table::find_variable(name).is_none());
    let variables = variables.map(|(name, text)| (name, text));
    let lost = file.lost.iter().map(|line| (&line.name, &line.value));
    let found = overridden
        .chain(in_yaml.iter().map(|(name, text)| (name, text)))
        .chain(variables.chain(lost).filter(|(name, _)| is_key(name)))
        .find(|(_, text)| !text.is_empty());

    if let Some((name, text)) = found {
        let row = table::find(KEY).expect("the table has it");
        given.set(row, Value::Text(text.clone()), Origin::Env);
        given.has_misplaced_key = true;
        report.warn(format!(
            "--{KEY} is not set; using the key in {name}, so that backups are encrypted"
        ));
    }
}

/// Warns about each option whose value a configuration file has overridden, and records its name.
pub(super) fn name_ignored(
    given: &mut Given,
    passed: &[Passed],
    file: &EnvFile,
    report: &mut Report,
) {
    for Passed { row, name, text } in passed {
        let has_no_effect = matches!(row.status, Status::Ignored(_)) || row.name == "config-file";
        if has_no_effect || read_value(row, text) == Ok(given.value(row.name)) {
            continue;
        }

        let is_access_option = access_options::stays_open(given, row, text);
        let what = if is_access_option {
            access_options::left_open(name)
        } else {
            format!("{name} has no effect")
        };
        let advice = match row.yaml {
            "" => "remove it".to_owned(),
            key => format!("set `{key}` there instead"),
        };
        let mut note = LogRecord::new(
            Level::Warn,
            format!("{what} with a configuration file; {advice}"),
        );

        let line = file.line(name, text);
        if let Some(line) = line {
            note = note.with("set-by", line.place.in_file(&line.source.path));
        }
        // Other variables may be the defaults of a distribution's unit.
        if is_access_option || line.is_some() || name.starts_with("--") {
            report.lint(note);
        } else {
            report.notes.push(note);
        }
        given.ignored.push(name.clone());
    }
}
