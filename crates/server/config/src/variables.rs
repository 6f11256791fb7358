//! Reads `ETCD_*` variables, like etcd's `pkg/flags`.
//!
//! Unlike in etcd 3.4 and later, a flag wins over its variable, as it does up to 3.3. Start with
//! [`read`].

use go::quote;
use transport::url::Url;

use super::env_file::EnvFile;
use super::finding::{Finding, Report};
use super::given::{Given, Origin, read_value};
use super::table::{self, Row};
use super::{Level, LogRecord, NOT_SHOWN, access_options, hints, value_diagnostics};

/// Adds the options from variables to those from flags, in the order of their names.
///
/// An empty variable sets no value, and is reported as unrecognized, as in etcd. `ETCD_VERSION` has
/// no effect. Of unknown variables only the name is reported, because images put passwords into
/// them. Messages name the line of `file` that set the variable.
pub(super) fn read(
    given: &mut Given,
    env: &[(String, String)],
    file: &EnvFile,
    report: &mut Report,
) {
    let mut sorted: Vec<_> = env.iter().collect();
    sorted.sort();

    let mut unknown = Vec::new();
    for (key, text) in sorted {
        if has_taken_lines(key, text, file, report) {
            continue;
        }
        match table::find_variable(key) {
            Some(row) if row.name == "version" => {
                let note = LogRecord::new(Level::Warn, "cannot set special environment variable");
                let note = note.with("key", key.as_str()).with("value", text.as_str());
                report.notes.extend((!text.is_empty()).then_some(note));
            }
            Some(row) if given.is_given(row.name) => shadowed(given, row, text, report),
            Some(row) if !text.is_empty() => read_one(given, row, text, file, report),
            _ => unknown.push((key, text)),
        }
    }

    // Check unknown names last, when it is known which access restrictions are missing.
    for (key, text) in unknown {
        unrecognized(given, key, text, file, report);
    }
    lost_lines(given, file, report);
}

/// Reads the root password variables, which apply even with a configuration file. Bitnami's image
/// uses a file and variables together, and the store would be open without the password.
pub(super) fn beside_file(
    given: &mut Given,
    env: &[(String, String)],
    file: &EnvFile,
    report: &mut Report,
) {
    for (key, text) in env.iter().filter(|(_, text)| !text.is_empty()) {
        if let Some(row) = table::find_variable(key)
            && row.name.starts_with("root-password")
            && !given.is_given(row.name)
        {
            read_one(given, row, text, file, report);
        }
    }
}

/// Warns about the lines of `file` that set nothing, beside a configuration file.
pub(super) fn lost_beside_file(file: &EnvFile, report: &mut Report) {
    for lost in &file.lost {
        report.lint(LogRecord::new(Level::Warn, lost.message.as_str()));
    }
}

/// Fails startup if a value has swallowed the following lines, because their variables are missing,
/// perhaps including the data directory.
fn has_taken_lines(key: &str, text: &str, file: &EnvFile, report: &mut Report) -> bool {
    let Some(line) = file.line(key, text).filter(|line| line.takes_lines) else {
        return false;
    };
    let concerns_us = key.starts_with("ETCD_") || text.contains("ETCD_");
    if concerns_us {
        let finding = Finding::new("", format!("invalid value for {key}"));
        report.stop(finding.explain(Some(&line.source)));
    }
    concerns_us
}

/// Reports a variable that its flag overrides with another value. Distribution units pass
/// `--name="${ETCD_NAME}"` and leave the variable set, and some extend the value.
fn shadowed(given: &Given, row: &Row, text: &str, report: &mut Report) {
    let key = row.env();
    if access_options::stays_open(given, row, text) {
        report.stop(format!(
            "conflicting environment variable is shadowed by corresponding command-line flag \
             (either unset environment variable or disable flag): {}",
            access_options::left_open(&key)
        ));
    } else if !text.is_empty() && read_value(row, text) != Ok(given.value(row.name)) {
        let text = "recognized environment variable, but unused: shadowed by corresponding flag";
        let note = LogRecord::new(Level::Warn, text).with("environment-variable", key);
        report.notes.push(note.with("flag-name", row.name));
    }
}

fn read_one(given: &mut Given, row: &'static Row, text: &str, file: &EnvFile, report: &mut Report) {
    let key = row.env();
    let shown = if row.secret { NOT_SHOWN } else { text };
    let source = file.line(&key, text).map(|line| &line.source);
    match read_value(row, text) {
        Ok(value) => {
            given.set(row, value, Origin::Env);
            given.set_source(row, source.cloned());
            let note = LogRecord::new(Level::Info, "recognized and used environment variable");
            let note = note.with("variable-name", key);
            report.notes.push(note.with("variable-value", shown));
        }
        Err(why) => {
            let words = format!("invalid value {} for {key}: {why}", quote(shown));
            let finding =
                Finding::new(row.name, words).caused_by(value_diagnostics::of_refusal(row, text));
            report.stop(finding.explain(source));
            report.rejected.push(row.name);
        }
    }
}

fn unrecognized(given: &Given, key: &str, text: &str, file: &EnvFile, report: &mut Report) {
    let line = file.line(key, text).filter(|_| !text.is_empty());
    let origin = line.map(|line| line.place.in_file(&line.source.path));
    let Some(name) = key.strip_prefix("ETCD_") else {
        // `lost_lines` reports such names if they come from the file.
        let meant = hints::variable_with_right_prefix(key).filter(|_| line.is_none());
        if let Some(row) = meant.as_deref().and_then(table::find_variable)
            && access_options::stays_open(given, row, text)
        {
            report.stop(misspelled(key, row, None));
        }
        return;
    };

    // Kubernetes sets seven of these for each service whose name begins with etcd.
    let is_of_a_service = name.contains("_PORT") || name.ends_with("_SERVICE_HOST");
    // Scripts use this one for the API server's `--etcd-cafile`.
    let has_tls = || given.urls("listen-client-urls").iter().any(Url::is_tls);
    let is_of_a_script = name == "CAFILE" && !has_tls();
    let may_be_lint = line.is_some() || !(is_of_a_service || is_of_a_script);
    let meant = may_be_lint
        .then(|| access_options::meant_by(name))
        .flatten();
    if let Some(row) = meant.filter(|row| access_options::stays_open(given, row, text)) {
        return report.stop(misspelled(key, row, origin));
    }

    let mut note = LogRecord::new(Level::Warn, "unrecognized environment variable");
    note = note.with("environment-variable", key);
    if let Some(origin) = origin {
        note = note.with("set-by", origin);
    }
    let nearest = || may_be_lint.then(|| table::find(hints::nearest_flag(name)?))?;
    let nearest = meant.or_else(nearest);
    if let Some(row) = nearest.filter(|_| !text.is_empty()) {
        note = note.with("did-you-mean", row.env());
    }

    match line {
        Some(_) => report.lint(note),
        None => report.notes.push(note),
    }
}

fn misspelled(key: &str, meant: &Row, origin: Option<String>) -> String {
    let origin = origin.map_or(String::new(), |origin| origin + ": ");
    let what = access_options::left_open(&format!("the unrecognized environment variable {key}"));
    format!("{what} ({origin}did you mean {}?)", meant.env())
}

/// Reports the lines of the file that set nothing.
fn lost_lines(given: &Given, file: &EnvFile, report: &mut Report) {
    for lost in &file.lost {
        let name = hints::variable_with_right_prefix(&lost.name).unwrap_or(lost.name.clone());
        let meant = access_options::meant_by(name.strip_prefix("ETCD_").unwrap_or(&name));
        match meant.filter(|row| access_options::stays_open(given, row, &lost.value)) {
            Some(row) => report.stop(format!(
                "{} ({})",
                access_options::left_open(&row.env()),
                lost.message
            )),
            None => report.lint(LogRecord::new(Level::Warn, lost.message.as_str())),
        }
    }
}
